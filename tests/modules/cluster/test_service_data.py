"""A service with node-local data runs only where its data is, with real engines.

The engines share this machine's files, so a bind mount is on all of them: tests/unit/stacks/test_stack_data.py has
those.
"""

import shutil
import signal
import subprocess
from pathlib import Path

import pytest
import stack_site
import swarm_site
import tiny_image
from dockerds import Dockerds, missing
from swarm_minion import Minion
from swarm_site import Site, until

from omega.apps.records.record_store import StackRecord
from omega.cluster.consul import client as consul_client
from omega.cluster.services import service_states as services
from omega.cluster.services import view
from omega.cluster.swarm import network_mtu, overlay_mtu, probe
from omega.cluster.swarm.api import Engine, SwarmError
from omega.cluster.swarm.record import SwarmStore
from omega.plans import stack_volumes
from omega.plans.cluster import Cluster, SiteFacts
from omega.stacks.run import StackDeployment
from omega.system import dockerd
from omega.system.errors import Refused
from omega.system.service_data import HERE, MISSING, VOLUME, Data

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(bool(missing()), reason=missing() or "runs")]
consul = swarm_site.consul
ROLES = {"pi1": "manager", "pi2": "worker", "pi3": "worker"}
# As most servers do, it ends with exit code 0 at SIGTERM.
SERVER = ["/bin/sh", "-c", "trap 'exit 0' TERM; /bin/sleep 1000 & wait"]


def on(node):
    """Return the `deploy` of a service that names its node."""
    return {"placement": {"constraints": [f"node.hostname == {node}"]}, "restart_policy": {"delay": "1s"}}


class Swarm:
    """One manager and two workers, so that a node can die."""

    def __init__(self, site):
        self.site, self.daemons = site, site.dockerds
        self.minion, self.engine = Minion(site, "pi1", file_client="remote"), Engine(site.dockerds["pi1"].base_url)

    def deploy(self, stack, compose, **options):
        done = stack_site.deploy(self.minion, stack, compose, **options)
        assert done["result"] or options, done
        return done

    def service(self, name):
        return next(one for one in view.read_view(self.engine).services.values() if one.name == name)

    def nodes(self, name):
        """Return the hostnames of the nodes on which a service runs."""
        return sorted(self.engine.find(task["NodeID"]).hostname for task in self.service(name).running_tasks())

    def labelled(self, data):
        return {node.hostname: node.labels[data.label] for node in self.engine.nodes() if data.label in node.labels}

    def volume(self, node, name):
        """Return the directory of a volume, which is created if it is missing."""
        return Path(self.daemons[node].client().api.create_volume(name)["Mountpoint"])

    def mounted(self, node, service, target):
        """Return the directory that a service's running container has at `target`."""
        (container,) = self.daemons[node].client().api.containers(filters={"name": service})
        name = next(mount["Name"] for mount in container["Mounts"] if mount["Destination"] == target)
        return self.volume(node, name)

    def load_image(self, node):
        client = self.daemons[node].client(timeout=60)
        client.api.tag(tiny_image.build(client), stack_site.REPOSITORY, "1")


def compose(volumes=(), **specs):
    """Return a compose file of these services, each given by its own keys."""
    found = stack_site.small()
    common = {**found["services"]["app"], "command": SERVER}
    services = {name: {**common, **spec} for name, spec in specs.items()}
    return {**found, "services": services, "volumes": {name: {} for name in volumes}}


@pytest.fixture(scope="module")
def formed(consul, tmp_path_factory):
    with Dockerds(list(ROLES)) as daemons:
        swarm = Swarm(Site(daemons, ROLES, consul, tmp_path_factory.mktemp("site")))
        for name in ROLES:
            check = {"CheckID": "serfHealth", "Name": "Serf Health Status", "Status": "passing"}
            body = {"Node": name, "Address": daemons[name].address, "Check": check}
            consul.client().request("put", "/v1/catalog/register", data=body)
            swarm.load_image(name)
        swarm.site.form()
        swarm.site.vouch()
        swarm.engine.update_swarm(lambda spec: {**spec, "Dispatcher": {"HeartbeatPeriod": 2 * 10**9}})
        yield swarm


@pytest.fixture
def swarm(formed):
    yield formed
    for service in formed.engine.services():
        formed.engine.remove("services", service["ID"])


def test_a_service_with_data_names_its_node_and_moves_only_with_its_data(swarm):
    data = Data(VOLUME, "a_db")
    cache = {"volumes": ["cache:/data"], "deploy": {"labels": {"rpiomega.data": "disposable"}}}
    stack = compose(["db", "cache"], db={"volumes": ["db:/data"]}, cache=cache)
    for test in (True, False):
        assert swarm.deploy("a", stack, test=test)["result"] is False
    assert swarm.engine.services() == []

    stack["services"]["db"]["deploy"] = on("pi2")
    assert swarm.deploy("a", stack, test=True)["result"] is None
    assert swarm.labelled(data) == {}
    swarm.deploy("a", stack)
    assert swarm.labelled(data) == {"pi2": HERE}
    assert swarm.service("a_cache").template["ContainerSpec"]["Labels"]["rpiomega.data"] == "disposable"
    assert swarm.deploy("a", stack)["changes"] == {}

    stack["services"]["db"]["deploy"] = on("pi3")
    assert swarm.deploy("a", stack, wait=True)["result"] is False
    assert swarm.nodes("a_db") == ["pi2"]

    # The move of docs/how-to/apps.md.
    subprocess.run(
        ["docker", "-H", swarm.engine.base_url, "node", "update", "--label-rm", data.label, "pi2"], check=True
    )
    until(lambda: not swarm.nodes("a_db"), 60, "the service to stop")
    assert swarm.deploy("a", stack, wait=True)["result"] is False
    (swarm.volume("pi3", "a_db") / "rows").write_text("copied")
    swarm.deploy("a", stack)
    assert (swarm.mounted("pi3", "a_db", "/data") / "rows").read_text() == "copied"


class DirectCluster(Cluster):
    """A stand-in for the transport: calls run in this process, on their node's engine, and no record is saved."""

    def __init__(self, swarm, monkeypatch):
        super().__init__(SiteFacts({name: swarm.daemons[name].address for name in ROLES}, ["pi1"]), None, None)
        self._real = swarm
        self._patch = monkeypatch

    def call(self, node, function, /, *args):
        self._patch.setattr(dockerd, "SOCKET", self._real.daemons[node].base_url.removeprefix("unix://"))
        return function(*args)

    query = call

    def query_all(self, nodes, function, /, *args):
        return {node: self.call(node, function, *args) for node in nodes}

    def deploy_services(self, name, record, wait):
        # The running container still has its files, and writes until Swarm replaces it.
        self.in_task(name, "read row < /state/rows && echo $row late > /state/rows")
        self._real.deploy(name, record.compose)

    def in_task(self, name, script):
        (node,) = self._real.nodes(f"{name}_db")
        (container,) = self._real.daemons[node].client().containers.list(filters={"name": f"{name}_db"})
        assert container.exec_run(["/bin/sh", "-c", script]).exit_code == 0

    def say(self, *lines):
        pass


def test_a_running_task_keeps_the_data_in_its_images_volume(swarm, monkeypatch):
    for daemon in map(swarm.daemons.__getitem__, ROLES):
        daemon.client().api.import_image_from_data(tiny_image.root(), "declares", "1", changes=["VOLUME /state"])
    on_a_worker = {"placement": {"constraints": ["node.role == worker"]}}
    old = StackRecord(0, 0, compose=compose(db={"image": "declares:1", "deploy": on_a_worker}))
    monkeypatch.setattr(StackDeployment, "is_recorded", True)  # from files, the state would refuse it
    swarm.deploy("v", old.compose)
    (node,) = swarm.nodes("v_db")
    cluster = DirectCluster(swarm, monkeypatch)
    cluster.in_task("v", "echo early > /state/rows")
    declared = stack_volumes.read_declared(cluster, [old])

    other = swarm.volume(node, "v_db_state") / "other"
    other.write_text("of an earlier stack")
    with pytest.raises(Refused, match="has data too"):
        stack_volumes.preserve_running(cluster, "v", old, declared)
    other.unlink()

    preserved = stack_volumes.preserve_running(cluster, "v", old, declared)
    new = stack_volumes.with_declared("v", old, declared, preserved)
    assert new == preserved
    new.services["db"]["environment"] = {"RELEASE": "2"}
    swarm.deploy("v", new.compose)
    swarm.daemons[node].client().containers.prune()
    assert swarm.labelled(Data(VOLUME, "v_db_state")) == {node: HERE}
    assert (swarm.mounted(node, "v_db", "/state") / "rows").read_text() == "early late\n"


@pytest.mark.long
def test_an_anonymous_volume_outlasts_a_maintenance(swarm):
    swarm.deploy("c", compose(app={"volumes": ["/state"], "deploy": on("pi2")}))
    (swarm.mounted("pi2", "c_app", "/state") / "note").write_text("kept")
    assert "c_app" in swarm.minion.call("swarm.drain", "pi2")["waits"]
    swarm.minion.call("swarm.undrain", "pi2")
    until(lambda: swarm.nodes("c_app") == ["pi2"], 60, "its next task")
    assert (swarm.mounted("pi2", "c_app", "/state") / "note").read_text() == "kept"


@pytest.mark.long
def test_an_apply_restarts_a_service_that_swarm_considers_complete(swarm):
    policy = {"restart_policy": {"condition": "on-failure"}, "placement": {"constraints": ["node.hostname == pi2"]}}
    stack = compose(server={"deploy": policy})
    swarm.deploy("d", stack)
    (container,) = swarm.daemons["pi2"].client().containers.list(filters={"name": "d_server"})
    container.stop()
    until(lambda: swarm.service("d_server").ended(), 60, "its task to be complete")
    assert list(swarm.deploy("d", stack, test=True)["changes"]) == ["task of d_server"]
    assert list(swarm.deploy("d", stack)["changes"]) == ["task of d_server"]
    assert swarm.nodes("d_server") == ["pi2"]


@pytest.fixture
def remote(swarm):
    """Make pi3 a remote node that has just joined, and yield the manager's Store."""
    node_id = swarm.engine.find("pi3").id
    swarm.site.set_node("pi3", remote=True)
    swarm.engine.update_node(node_id, lambda spec: {**spec, "Availability": "drain", "Labels": {}})
    yield SwarmStore(consul_client.connect(swarm.site.consul_url, swarm.site.tokens["pi1"]), "pi1")
    swarm.site.set_node("pi3", remote=None)
    swarm.engine.update_node(node_id, lambda spec: {**spec, "Availability": "active", "Labels": {}})
    swarm.site.vouch()


@pytest.mark.long
def test_the_ingress_network_is_recreated_for_the_tunnel_even_after_an_interruption(swarm, remote, monkeypatch):
    def current(node="pi1"):
        return [item for item in swarm.daemons[node].client().api.networks() if item["Ingress"]]

    def interrupted(self, request):
        raise KeyboardInterrupt

    (before,) = current()
    change = {"ingress MTU": {"old": 1500, "new": 1380}}
    assert swarm.minion.state("swarm.cluster", "omega", test=True)["changes"] == change
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(Engine, "create_network", interrupted)
        swarm.minion.state("swarm.cluster", "omega")
    assert not current()
    assert swarm.minion.state("swarm.cluster", "omega")["changes"] == change
    (after,) = current()
    assert (overlay_mtu.of_network(after), after["IPAM"]["Config"]) == (1380, before["IPAM"]["Config"])
    assert swarm.minion.state("swarm.cluster", "omega")["changes"] == {}
    assert remote.client.get(network_mtu.REMOVED) is None
    until(lambda: list(map(overlay_mtu.of_network, current("pi2"))) == [1380], 60, "a worker to use the new network")


def test_a_stack_gets_the_tunnels_mtu_before_the_first_remote_node_joins(swarm):
    swarm.deploy("home", compose(web={"networks": ["default"], "deploy": {"endpoint_mode": "dnsrr"}}))
    assert overlay_mtu.of_network(swarm.daemons["pi1"].client().api.inspect_network("home_default")) == 1380


@pytest.mark.long
def test_the_probe_activates_a_node_runs_a_task_and_removes_it(swarm, remote):
    def run(image):
        return probe.probe_node(swarm.engine, remote, swarm.site.pillar["rpiomega"], "pi3", image, 120)

    api = swarm.daemons["pi3"].client(timeout=60).api
    api.import_image_from_data(tiny_image.root(bin_consul="/bin/true"), stack_site.REPOSITORY, "probe")
    assert run(f"{stack_site.REPOSITORY}:probe")["task"]
    with pytest.raises(SwarmError, match="No such image"):
        run(f"{stack_site.REPOSITORY}:missing")
    assert swarm.engine.services() == []
    swarm.site.set_node("pi3", availability="pause")
    try:
        assert run("unused")["task"] == ""
    finally:
        swarm.site.set_node("pi3", availability=None)


@pytest.mark.long
def test_a_database_waits_for_its_dead_node_and_for_its_data_on_the_replacement(swarm):
    stack, data = compose(["db"], db={"volumes": ["db:/data"], "deploy": on("pi2")}), Data(VOLUME, "e_db")
    swarm.deploy("e", stack)
    (node,) = swarm.nodes("e_db")
    daemon = swarm.daemons[node]

    def waits():
        tasks = swarm.service("e_db").desired_tasks
        return [
            task for task in tasks if not task.get("NodeID") and "no suitable node" in task["Status"].get("Err", "")
        ]

    daemon.stop(signal.SIGKILL)
    until(waits, 120, "the swarm to find no other node for it")
    (entry,) = swarm.engine.listed("services", status=True)
    seen = services.service(entry, swarm.engine.listed("tasks"), swarm.engine.raw_nodes())
    assert (entry["ServiceStatus"]["RunningTasks"], seen.running, seen.desired) == (1, 0, 1)
    assert swarm.minion.call("swarm.removal", node)["data"] == {"e_db": str(data)}

    for folder in ("swarm", "volumes/e_db", "containers"):
        shutil.rmtree(daemon.root / "data" / folder, ignore_errors=True)
    daemon.start()
    swarm.site.form()
    assert swarm.minion.state("swarm.nodes_managed", "omega")["warnings"]
    assert (swarm.labelled(data), bool(waits())) == ({node: MISSING}, True)
    assert swarm.deploy("e", stack, wait=False)["changes"] == {}, "an apply does not start it empty"

    (swarm.volume(node, "e_db") / "rows").write_text("restored")
    swarm.minion.state("swarm.nodes_managed", "omega")
    assert swarm.labelled(data) == {node: HERE}
    until(lambda: swarm.nodes("e_db") == [node], 60, "it to run again")
