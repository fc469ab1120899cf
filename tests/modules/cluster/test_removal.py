"""Removal of a dead node from Consul and from the master's secrets, on three real servers."""

import uuid
from dataclasses import asdict

import failing_engine
import pytest
import tiny_image
from consul_server import ConsulCluster, wait_voters

from omega.board.docker import engine as docker_engine
from omega.board.network import wireguard
from omega.cluster.consul import acl, policies, servers
from omega.cluster.consul import client as consul_client
from omega.cluster.consul.client import ConsulError
from omega.cluster.swarm.removal import SwarmRemains
from omega.master import removal
from omega.system import systemctl
from omega.system.polling import until


@pytest.fixture(scope="module")
def cluster():
    with ConsulCluster(3, acl=True) as cluster:
        client = cluster.leader().client()
        wait_voters(client)
        for server in cluster.servers:
            acl.ensure_policy(client, policies.policy_name(server.name), 'node_prefix "" { policy = "read" }')
            description = f"rpiomega node {server.name}"
            names = [policies.policy_name(server.name)]
            acl.ensure_token(client, str(uuid.uuid4()), str(uuid.uuid4()), description, names)
        yield cluster


def test_f30_a_dead_server_is_removed_unless_the_quorum_needs_it(cluster, tmp_path):
    dead, living = cluster.followers()[0], cluster.leader()
    other = next(server for server in cluster.followers() if server is not dead)
    client = living.client()
    for name in (dead.name, other.name):
        (tmp_path / "consul/nodes" / name).mkdir(parents=True)
        (tmp_path / "consul/nodes" / name / "token").write_text("secret")
    with pytest.raises(ConsulError) as alive:
        removal.forget(client, dead.name, tmp_path)
    assert alive.value.kind == "conflict"
    dead.kill()
    until(lambda: removal.member_state(client, dead.name) == "failed", 60, f"{dead.name} to be seen as failed")
    until(lambda: not servers.find(servers.read(client), dead.name).healthy, 60, f"{dead.name} to be unhealthy")

    assert removal.gather_facts(client, {}, other.name, tmp_path).refused
    seen = asdict(removal.gather_facts(client, {}, dead.name, tmp_path))
    assert seen.pop("address").startswith("127.")
    assert seen == {
        "state": "failed",
        "refused": "",
        "token": True,
        "policy": True,
        "secrets": True,
        "endpoint": "",
    }
    assert removal.forget(client, dead.name, tmp_path)
    assert sorted(server.name for server in servers.read(client)) == sorted([living.name, other.name])
    assert sorted(path.name for path in (tmp_path / "consul/nodes").iterdir()) == [other.name]
    assert removal.tokens(client, other.name)
    until(lambda: removal.member_state(client, dead.name) == "absent", 60, f"{dead.name} to be forgotten")
    assert removal.forget(client, dead.name, tmp_path) == []
    left = removal.gather_facts(client, {}, dead.name, tmp_path)
    assert not (left.token or left.policy or left.secrets)


@pytest.mark.parametrize("name", ["", "pi4/", "..", ".", "a/../b", "pi4\n", None])
def test_only_a_node_name_selects_secrets(cluster, tmp_path, name):
    kept = [tmp_path / "consul" / path for path in ("ca-key.pem", "nodes/pi4/token", "nodes/pi5/token")]
    for path in kept:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("secret")
    for call in (lambda: removal.forget(cluster.leader().client(), name, tmp_path),
                 lambda: removal.gather_facts(cluster.leader().client(), {}, name, tmp_path)):  # fmt: skip
        with pytest.raises(ConsulError) as caught:
            call()
        assert caught.value.kind == "bad_request"
    assert all(path.exists() for path in kept)


def test_a_remote_node_is_found_at_its_address_in_the_tunnel(cluster, tmp_path):
    site = {"nodes": {"far": {"remote": {"host": "vps.example"}}}, "wireguard": {"network": "10.9.0.0/16"}}
    wireguard.write_peer(str(tmp_path), "far", wireguard.TunnelPeer("A" * 43 + "=", "203.0.113.7"))
    left = removal.gather_facts(cluster.leader().client(), site, "far", str(tmp_path))
    assert (left.address, left.endpoint) == (wireguard.tunnel_address("far", "10.9.0.0/16"), "203.0.113.7")


def peer(name, good=True):
    return servers.Server(name, "", True, False, good, 0)


def test_f30_server_removal_needs_a_majority_before_and_after():
    two, three = [peer("a"), peer("b")], [peer("a"), peer("b"), peer("c")]
    assert removal.quorum_problem(two, "b") == removal.quorum_problem(three, "c") == ""
    assert removal.quorum_problem(three, "no server") == ""
    assert removal.quorum_problem([peer("a"), peer("b", False)], "b")  # nobody could write it down
    assert removal.quorum_problem([peer("a")], "a")


def test_a_node_without_secrets_in_its_pillar_uses_its_agents_token(tmp_path):
    config = tmp_path / "consul.json"
    config.write_text('{"acl": {"tokens": {"agent": "of the agent"}}}')
    given = {"rpiomega_secrets": {"consul": {"token": "of the pillar"}}}
    assert removal.own_token(given, config) == "of the pillar"
    assert removal.own_token({}, config) == "of the agent"
    assert removal.own_token({}, tmp_path / "none") is None


@pytest.fixture
def agent():
    """A container that takes the agent's place, on this machine's engine."""
    engine = docker_engine.connect()
    name = f"rpiomega-test-{uuid.uuid4().hex[:8]}"
    policy = {"Name": "always"}
    with tiny_image.on_host(engine) as image:
        agent = engine.containers.run(
            image, name=name, entrypoint=["sleep"], command=["60"], detach=True, restart_policy=policy
        )
        yield agent
        agent.remove(force=True)


def test_an_agent_that_could_not_leave_is_still_started_after_a_reboot(agent):
    nobody = consul_client.connect("http://127.0.0.1:9")
    with pytest.raises(ConsulError) as caught:
        removal.leave_consul(nobody, agent.name)
    assert caught.value.kind == "unreachable"
    agent.reload()
    assert agent.attrs["HostConfig"]["RestartPolicy"]["Name"] == "always"


@pytest.mark.parametrize("found", [True, False])
def test_an_engine_that_fails_while_a_node_leaves_is_one_line(found):
    running = {"Id": "0123456789ab", "State": {"Status": "running"}}
    known = {"/containers/rpiomega-consul/json": running, "/containers/0123456789ab/json": running} if found else {}
    with failing_engine.serve(known=known) as url, pytest.raises(docker_engine.EngineError) as caught:
        removal.leave_consul(consul_client.connect("http://127.0.0.1:9"), "rpiomega-consul", url)
    assert "no space left on device" in str(caught.value)
    assert "container rpiomega-consul" in str(caught.value)


@pytest.fixture
def commands(monkeypatch):
    """The arguments of each systemctl command, none of which is run."""
    commands = []
    monkeypatch.setattr(systemctl, "run", lambda *arguments: commands.append(arguments))
    return commands


def test_a_removed_node_waits_for_no_clock_sync_nor_does_one_without_a_timeout(tmp_path, commands):
    ours = [tmp_path / "docker.service.d/rpiomega-clock.conf", tmp_path / "chrony-wait.service.d/rpiomega.conf"]
    owners = tmp_path / "docker.service.d/override.conf"
    for path in [*ours, owners]:
        path.parent.mkdir(exist_ok=True)
        path.write_text("[Unit]\n")
    for _ in range(2):
        removal.leave_clock(str(tmp_path))
    assert [path for path in tmp_path.rglob("*") if path.is_file()] == [owners]
    assert commands == [("disable", "chrony-wait.service")]


def test_a_removed_node_stops_backups_and_keeps_no_key(tmp_path, commands):
    units, folder = tmp_path / "units", tmp_path / "etc"
    ours = [units / f"rpiomega-backup{part}" for part in (".timer", ".service", "-drill.timer", "-drill.service")]
    edited = units / "rpiomega-backup.timer.d/override.conf"
    secrets = [folder / name for name in ("password", "aws", "maintenance/nodes/pi4/password")]
    owners = [units / "backup-of-mine.timer", folder / "notes"]
    for path in [*ours, *secrets, *owners, edited]:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("x")
    timers, services = ([f"rpiomega-backup-drill.{kind}", f"rpiomega-backup.{kind}"] for kind in ("timer", "service"))
    removal.leave_backup(str(units), str(folder))
    assert commands == [(verb, name) for name in [*timers, *services] for verb in ("stop", "disable")]
    assert sorted(path for path in tmp_path.rglob("*") if path.is_file()) == sorted(owners)
    removal.leave_backup(str(units), str(folder))
    (folder / "notes").unlink()
    removal.leave_backup(str(units), str(folder))
    removal.leave_backup(str(units), str(folder))
    assert not folder.exists()


@pytest.mark.parametrize("function", ["swarm.removal", "swarm.drop"])
def test_a_node_with_a_numeric_name_is_found(load_modules, monkeypatch, function):
    """Salt's command line converts the name to a number."""
    asked = []
    monkeypatch.setattr(
        f"omega.cluster.swarm.removal.{'inspect' if 'removal' in function else 'drop'}",
        lambda *a: asked.append(a) or SwarmRemains(),
    )
    load_modules()[function](3)
    assert asked[0][2] == "3"
