"""The eviction of a running, hostile worker from a real swarm and from a real Consul cluster."""

import contextlib
import json

import docker
import pytest
import swarm_site
import tiny_registry
from consul_site import ConsulSite, refusal
from consul_site import until as consul_until
from dockerds import Dockerds, missing
from swarm_site import Site

from omega.apps.images import registry as node_registry
from omega.apps.images.built_registry import renew_service_logins
from omega.apps.model import built_images
from omega.board.docker import containers
from omega.cluster.consul import transfer
from omega.cluster.swarm import removal
from omega.cluster.swarm.api import Engine
from omega.cluster.swarm.record import NODES, SwarmStore
from omega.master import removal as removal_node
from omega.system import dockerd

pytestmark = pytest.mark.skipif(bool(missing()), reason=missing() or "runs")
consul, kv = swarm_site.consul, swarm_site.kv


@pytest.mark.long
def test_a_worker_that_lies_and_has_joined_twice_is_removed_from_the_swarm(consul, kv, tmp_path):
    with Dockerds(["pi1", "pi2", "second"]) as dockerds:
        Site(dockerds, {"pi1": "manager", "pi2": "worker"}, consul, tmp_path).form()
        engine, store, client = Engine(dockerds["pi1"].base_url), SwarmStore(kv, "pi1"), dockerds["pi1"].client(40)
        manager, second, token = f"{dockerds['pi1'].address}:2377", dockerds["second"], engine.worker_token()
        second.client(40).swarm.join([manager], token, advertise_addr=second.address)
        kv.put(NODES + "pi2", {"node_id": engine.local().node_id})
        used = client.secrets.create(name="used", data=b"1")
        client.secrets.create(name="unused", data=b"2")
        reference = docker.types.SecretReference(used.id, "used")
        client.services.create("none", name="app", secrets=[reference], constraints=["node.hostname==second"])
        swarm_site.until(lambda: any(task.get("NodeID") for task in engine.listed("tasks")), 60, "a task")

        label = "rpiomega.volume.db"
        engine.update_node(engine.find("pi2").id, lambda spec: {**spec, "Labels": {label: "here", "disk": "ssd"}})

        site = {"pi1": dockerds["pi1"].address}
        exposure = removal.exposure(engine, store, site, manager=False)
        assert (exposure["seen"], exposure["others"]) == (["secret used"], ["secret unused"])
        assert removal.exposure(engine, store, site, manager=True)["seen"] == ["secret unused", "secret used"]
        assert len(removal.evict(engine, store, "pi2", site)) == 2
        assert [node.hostname for node in engine.nodes()] == ["pi1"]
        assert kv.get(NODES + "pi2") is None
        assert store.snapshot().token != engine.worker_token()
        removal.restore_labels(engine, store, "pi1", exposure["labels"])
        assert engine.find("pi1").labels == {label: "missing"}
        second.client(60).swarm.leave(force=True)
        with pytest.raises(docker.errors.APIError):
            second.client(40).swarm.join([manager], token, advertise_addr=second.address)


@pytest.mark.cluster
def test_services_get_the_new_pull_password_without_a_restart(monkeypatch):
    def set_password(password):
        registry.passwords = dict.fromkeys(("web", "job", "waiting"), password)
        monkeypatch.setattr(
            node_registry, "own_logins", lambda: {registry.host: {"auth": tiny_registry.auth(password)}}
        )

    def create(name, seconds, **task):
        registry.publish(name, Env=[f"NAME={name}"])
        container = {"Image": f"{registry.host}/{name}:latest", "Command": ["/bin/sleep", seconds]}
        spec = {"Name": name, "TaskTemplate": {"ContainerSpec": container, **task}}
        headers = node_registry.auth_header(node_registry.own_logins()[registry.host])
        client.api._raise_for_status(client.api._post_json(client.api._url("/services/create"), spec, headers=headers))

    def tasks(name):
        return {task["ID"]: task["Status"]["State"] for task in client.api.tasks({"service": name})}

    dockerds = Dockerds(["pi1"])
    daemon = dockerds["pi1"]
    (daemon.root / "daemon.json").write_text(json.dumps({"insecure-registries": [f"{dockerds.subnet}.0/24"]}))
    with dockerds:
        client = daemon.client(40)
        client.swarm.init(advertise_addr=daemon.address)
        with contextlib.closing(tiny_registry.Registry(f"{dockerds.subnet}.1", client.version()["Arch"])) as registry:
            monkeypatch.setitem(built_images.PORTS, "pull", registry.server_port)
            monkeypatch.setattr(dockerd, "SOCKET", str(daemon.socket))
            set_password("old")
            create("web", "1000")
            create("job", "0", RestartPolicy={"Condition": "none"})
            create("waiting", "1000", Placement={"Constraints": ["node.labels.data==here"]})
            swarm_site.until(
                lambda: [*tasks("web").values(), *tasks("job").values()] == ["running", "complete"], 90, "tasks"
            )
            before = tasks("web"), tasks("job")

            set_password("new")
            renew_service_logins()
            engine = Engine(daemon.base_url)
            engine.update_node(engine.local().node_id, lambda spec: {**spec, "Labels": {"data": "here"}})
            swarm_site.until(lambda: "running" in tasks("waiting").values(), 90, "a pull with the new password")
            assert (tasks("web"), tasks("job")) == before


def test_a_running_agent_loses_its_token_and_never_learns_the_new_gossip_key(states, monkeypatch):
    with ConsulSite({"pi1": ["master", "manager"], "pi2": ["worker"], "pi3": ["worker"]}) as site:
        site.apply()
        master, stolen, late = site["pi1"], site["pi2"], site["pi3"]
        thief, secrets = stolen.client(), str(site.store.root)
        late.stop()
        del site.site["nodes"]["pi2"]
        assert removal_node.revoke(master.management(), "pi2", secrets) is False
        assert refusal(lambda: thief.put(NODES + "pi2", "x")).kind == "denied"

        removal_node.rotate_secrets(master.management, False, secrets)
        for agent in (master, late):
            monkeypatch.setattr(containers, "absent", lambda *_, agent=agent: agent.stop() or {"result": True})
            done = agent.configure(states)
            assert (done["result"], agent.process) == (True, None), done
            agent.start()
            agent.client().wait_ready(120)
        assert master.configure(states)["changes"] == {}
        members = consul_until(lambda: master.management().request("get", "/v1/agent/members")[1], "the members")
        assert sorted(member["Name"] for member in members) == ["pi1", "pi3"]
        assert master.settings()["encrypt"] != stolen.settings()["encrypt"]


def test_the_keys_reach_a_rebuilt_cluster(kv, tmp_path):
    kv.put("mine/binary", b"\xff\x00", flags=7)
    kv.put("mine/empty", b"")
    transfer.export_keys(lambda: kv, str(tmp_path))
    kv.delete("mine/", recurse=True)
    transfer.export_keys(lambda: kv, str(tmp_path))  # a resumed eviction
    transfer.import_keys(kv, str(tmp_path))
    assert [(entry.key, entry.value) for entry in kv.list("mine/")] == [
        ("mine/binary", b"\xff\x00"),
        ("mine/empty", b""),
    ]
    assert list(tmp_path.iterdir()) == []
