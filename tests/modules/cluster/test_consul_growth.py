"""Changing the set of servers: growing, shrinking, recovery of the peers, and total loss with a snapshot."""

import functools
import json
from pathlib import Path

import failing_engine
import pytest
import tiny_image
from consul_server import ConsulCluster, ConsulServer, wait_voters
from consul_site import ConsulSite, until
from dockerds import missing

from omega.board.docker import engine as docker_engine
from omega.cluster.consul import agent as consul_agent
from omega.cluster.consul import client as consul_client
from omega.cluster.consul import recover, snapshot
from omega.cluster.consul import servers as consul_servers

pytestmark = pytest.mark.skipif(bool(missing()), reason=missing())
SERVERS = ("pi1", "pi2", "pi3")
MASTER, MANAGER, WORKER = ["master", "manager"], ["manager"], ["worker"]
RECORD, VALUE = "rpiomega/swarm/record", {"state": "ready", "cluster_id": "c1"}


def peers(agent):
    """{name: whether it votes} by Raft."""
    return {server.name: server.voter for server in consul_servers.read(agent)}


@pytest.mark.long
def test_one_server_grows_to_three_without_data_loss_and_shrinks_only_on_request(states):
    """All three restart at the same moment, as `state.apply` on all nodes makes them."""
    with ConsulSite({"pi1": MASTER, "pi2": WORKER, "pi3": WORKER}) as site:
        site.apply()
        management = site["pi1"].management()
        assert peers(management) == {"pi1": True}
        management.put(RECORD, VALUE)
        tokens = {agent.name: agent.secrets()["consul"]["token"] for agent in site}

        site.set_roles(pi2=MANAGER, pi3=MANAGER)
        for agent in site:  # one after the other: Salt's loader is not for threads
            assert agent.configure(states)["changes"]["files"] == grown(agent)
        results = site.together(lambda agent: agent.restart_with_lock())
        assert {name: problem for name, (problem, _) in results.items()} == dict.fromkeys(SERVERS)
        site.tokens()
        wait_voters(management, SERVERS, 60)
        assert {agent.name: agent.secrets()["consul"]["token"] for agent in site} == tokens
        for agent in site:
            until(lambda agent=agent: agent.client().get(RECORD).json() == VALUE, f"{agent.name} reads the record")
            assert agent.configure(states)["changes"] == {}
        assert consul_servers.failure_tolerance(consul_servers.read(management)) == 1

        shrink(site, states)


def grown(agent):
    """The files that change when a site of one server gets three: new servers need another certificate, too."""
    return ["consul.json"] if agent.name == "pi1" else ["consul.json", "tls/cert.pem", "tls/key.pem"]


def shrink(site, states):
    """Three servers to one, by the site file: refused on each without the option, and not while another is down."""
    site.set_roles(pi2=WORKER, pi3=WORKER)
    before = site["pi3"].settings()
    for test in (True, False):
        refused = site["pi3"].configure(states, test=test)
        assert refused["result"] is False
        assert "consul_retire: pi3" in refused["comment"]
        assert refused["changes"] == {}
    assert site["pi3"].settings() == before
    other = site["pi3"].configure(states, consul_retire="pi2")
    assert other["result"] is False, "the flag names another node"

    site["pi2"].stop()
    until(lambda: not _healthy(site, "pi2"), "pi2 is known to be down")
    unsure = site["pi3"].configure(states, consul_retire="pi3")
    assert unsure["result"] is False
    assert "pi2" in unsure["comment"]
    site["pi2"].start()
    wait_voters(site["pi1"].management(), SERVERS, 60)

    for name, left in (("pi3", {"pi1": True, "pi2": True}), ("pi2", {"pi1": True})):
        done = site[name].configure(states, consul_retire=name)
        assert done["result"] is True, done
        until(lambda left=left: peers(site["pi1"].management()) == left, f"{name} is out")
        site[name].client().wait_ready(30)
        assert site[name].configure(states)["changes"] == {}
    assert site["pi1"].client().get(RECORD).json() == VALUE
    assert not site["pi3"].settings()["server"]


def _healthy(site, name):
    return consul_servers.find(consul_servers.read(site["pi1"].management()), name).healthy


def test_peers_are_written_only_next_to_server_data(tmp_path):
    with pytest.raises(consul_client.ConsulError) as caught:
        recover.write_peers(str(tmp_path), "10.0.0.1")
    assert str(tmp_path) in str(caught.value)
    assert not list(tmp_path.iterdir())


LOGS = ("raft/raft.db", "raft/wal/wal-meta.db")  # where a server keeps its log, in older releases and today


def server_data(folder, *logs):
    """Create the files that distinguish a Consul server's data from a client's or an empty directory."""
    for file, text in (("consul.json", '{"bind_addr": "10.0.0.1"}'), ("node-id", "abc"), *((log, "") for log in logs)):
        (folder / file).parent.mkdir(parents=True, exist_ok=True)
        (folder / file).write_text(text)


@pytest.mark.parametrize("logs", [LOGS[:1], LOGS[1:], LOGS])
def test_peers_are_written_for_every_log_store(tmp_path, logs):
    server_data(tmp_path, *logs)
    path = recover.write_peers(str(tmp_path), "10.0.0.1")
    assert json.loads(Path(path).read_text()) == [{"id": "abc", "address": "10.0.0.1:8300", "non_voter": False}]


def test_an_uninitialized_log_is_not_server_data(tmp_path):
    server_data(tmp_path)
    (tmp_path / "raft/wal").mkdir(parents=True)
    with pytest.raises(consul_client.ConsulError, match="wal-meta.db"):
        recover.write_peers(str(tmp_path), "10.0.0.1")
    assert not (tmp_path / "raft/peers.json").exists()


@pytest.fixture(params=LOGS)
def survivor(request, load_modules, tmp_path, monkeypatch):
    """recover(): `consul.recover_peers` beside a server without a leader; its data and configuration: tmp_path."""
    server_data(tmp_path, request.param)
    monkeypatch.setattr(recover, "POLL_INTERVAL", 0)
    with ConsulServer(servers=3).leaderless() as server:
        modules = load_modules(**{"rpiomega.consul_url": server.url})
        yield functools.partial(modules["consul.recover_peers"], confirm="pi1")


@pytest.mark.parametrize("known", [True, False])
def test_an_engine_error_during_recovery_is_one_line_and_writes_nothing(survivor, tmp_path, monkeypatch, known):
    places = (consul_agent.CONFIG_DIR, consul_agent.DATA_DIR)
    mounts = [{"Destination": place, "Source": str(tmp_path)} for place in places]
    answers = {"/containers/rpiomega-consul/json": {"Id": "a1", "Mounts": mounts}} if known else {}
    with failing_engine.serve(known=answers) as url:
        monkeypatch.setattr(docker_engine, "connect", functools.partial(docker_engine.connect, url))
        answer = survivor()
    assert (answer["res"], answer["success"]) == (False, False)
    assert "no space left on device" in answer["message"]
    assert "container rpiomega-consul" in answer["message"]
    assert not (tmp_path / "raft/peers.json").exists()


def test_a_recovery_that_cannot_be_written_leaves_the_agent_running(survivor, tmp_path):
    (tmp_path / "raft/peers.json").mkdir()  # in the file's place
    engine = docker_engine.connect()
    places = (consul_agent.CONFIG_DIR, consul_agent.DATA_DIR)
    volumes = [f"{tmp_path}:{place}" for place in places]
    with tiny_image.on_host(engine) as image:
        agent = engine.containers.run(
            image, entrypoint=["sleep", "600"], volumes=volumes, stop_signal="KILL", detach=True
        )
        try:
            before = agent.attrs["State"]["StartedAt"]
            answer = survivor(container=agent.name)
            agent.reload()
        finally:
            agent.remove(force=True)
    assert (answer["res"], answer["success"]) == (False, False)
    assert f"{tmp_path}/raft/peers.json" in answer["message"]
    assert agent.status == "running"
    assert agent.attrs["State"]["StartedAt"] != before


@pytest.mark.long
def test_a_snapshot_restores_record_and_tokens_after_a_total_loss():
    """All data directories gone; the secrets on the master are not. Restored: keys, policies and the nodes' tokens."""
    with ConsulSite({"pi1": MASTER, "pi2": WORKER}) as site:
        site.apply()
        site["pi1"].management().put(RECORD, VALUE)
        info = snapshot.rotate(site["pi1"].management(), str(site.root / "snapshots"), keep=2)
        for agent in site:
            agent.stop(kill=True)
            agent.wipe()
        (site.root / "marker").unlink()  # as in docs/how-to/restore.md, "Restore a Consul snapshot"
        site["pi1"].write()
        site["pi1"].start()
        site["pi2"].start()
        management = site["pi1"].management()
        management.wait_ready(60)
        assert management.get(RECORD) is None
        snapshot.restore(management, info["path"])
        until(lambda: management.get(RECORD).json() == VALUE, "the record is back")
        for agent in site:
            agent.client().wait_ready(30)
            until(lambda agent=agent: agent.client().get(RECORD).json() == VALUE, f"{agent.name} reads the record")


@pytest.mark.cluster
def test_a_snapshot_can_be_saved_directly_after_a_change_of_the_servers(tmp_path):
    with ConsulCluster(3) as cluster:
        client = cluster.leader().client()
        wait_voters(client)
        follower = f"127.0.0.1:{cluster.followers()[0].ports['server']}"
        client.request("delete", "/v1/operator/raft/peer", [("address", follower)])
        assert snapshot.save(client, str(tmp_path / "consul.snap"))["index"]


def test_only_complete_snapshots_rotate_out_old_ones(consul_server, tmp_path, monkeypatch):
    client, folder = consul_server.client(), tmp_path / "snapshots"
    names = []
    for second in range(3):
        monkeypatch.setattr(snapshot, "NAME_FORMAT", f"consul-20260101T00000{second}Z.snap")
        answer = snapshot.rotate(client, str(folder), keep=2)
        names.append(answer["path"])
    (folder / "mine.snap").write_text("somebody's own")
    assert answer["removed"] == ["consul-20260101T000000Z.snap"]
    assert sorted(map(str, folder.glob("consul-*"))) == names[1:]
    assert folder.stat().st_mode & 0o777 == 0o700
    assert {path.stat().st_mode & 0o777 for path in folder.glob("consul-*")} == {0o600}
    monkeypatch.setattr(snapshot, "NAME_FORMAT", "consul-20260101T000009Z.snap")
    with pytest.raises(consul_client.ConsulError), consul_server.frozen():
        snapshot.rotate(client, str(folder), keep=1, timeout=1)
    assert sorted(map(str, folder.glob("consul-*"))) == names[1:], "nothing was deleted"
    for keep, token_file in ((0, None), (1, str(tmp_path / "no token"))):
        with pytest.raises(consul_client.ConsulError) as caught:
            snapshot.rotate(client, str(folder), keep, token_file)
        assert caught.value.kind == "bad_request"
