"""Swarm states while an engine rejects requests, hangs or restarts: two real daemons and a real Consul."""

import contextlib
import json
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import failing_engine
import pytest
import swarm_site
from dockerds import Dockerds, missing
from swarm_minion import Minion
from swarm_site import Site, until

from omega.cluster.consul import client as consul_client
from omega.cluster.services.drain import Drain
from omega.cluster.swarm import absent, maintenance, removal, settings, waits
from omega.cluster.swarm.api import Engine, SwarmError
from omega.cluster.swarm.member import loop
from omega.cluster.swarm.member import run as member_run
from omega.cluster.swarm.record import PREFIX, RECORD, TOKEN, SwarmStore
from omega.stacks import run as stack_run
from omega.system.dockerd import STACK_NAME

pytestmark = [pytest.mark.long, pytest.mark.skipif(bool(missing()), reason=missing() or "runs")]

ROLES = {"pi1": "manager", "pi2": "worker"}


consul = swarm_site.consul


@pytest.fixture(scope="module")
def started(consul, tmp_path_factory):
    with Dockerds(list(ROLES)) as dockerds:
        yield Site(dockerds, ROLES, consul, tmp_path_factory.mktemp("site"))


@pytest.fixture
def kv(consul):
    return consul.client()


@pytest.fixture
def site(started, kv):
    """Fresh daemons, nothing in Consul."""
    started.restore()
    kv.delete(PREFIX, recurse=True)
    return started


@pytest.fixture(scope="module")
def fresh(started):
    """Daemons in no swarm, for tests that change nothing."""
    started.restore()
    return started


def engine_of(site, name):
    return Engine(site.dockerds[name].base_url)


def member(site, name, engine=None, **timeouts):
    """A run of swarm.member in this process."""
    store = SwarmStore(consul_client.connect(site.consul_url, site.tokens[name]), name)
    spec = member_run.member_spec(site.pillar["rpiomega"], name)
    return member_run.MemberRun(engine or engine_of(site, name), store, spec, member_run.Timeouts(gather=0, **timeouts))


def made(run):
    result, comment = loop.apply(run) if isinstance(run, member_run.MemberRun) else run.run()
    assert result is True, comment


@contextlib.contextmanager
def taken(daemon, port):
    """While the block runs the node's port belongs to a socket that does not listen."""
    code = f"import socket; s = socket.socket(); s.bind(('', {port})); print(flush=True); input()"
    argv = [*daemon.keeper.enter("net"), sys.executable, "-c", code]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        process.stdout.readline()
        yield
        process.communicate("\n")


# -- the engine rejects requests or hangs ---------------------------------------------------------------------


def test_a_rejected_init_is_reported_with_the_engines_error(site, kv):
    with taken(site.dockerds["pi1"], 2377):
        result, comment = loop.apply(member(site, "pi1"))
    assert (result, "0.0.0.0:2377: bind: address already in use" in comment) == (False, True), comment
    assert kv.get(RECORD).json()["state"] == "vacant"


class Late(Engine):
    """An engine that carries out the first request to initialise only when the second one comes."""

    asked = 0

    def init(self, *args, **kwargs):
        self.asked += 1
        if self.asked == 1:
            raise SwarmError("timeout", "no answer in time")
        super().init(*args, **kwargs)
        super().init(*args, **kwargs)


def test_an_unanswered_init_remains_the_nodes_own_attempt(site, kv, monkeypatch):
    written, write = [], SwarmStore.write_record

    def noted(store, lock, state, *args, **kwargs):
        written.append(state)
        return write(store, lock, state, *args, **kwargs)

    monkeypatch.setattr(SwarmStore, "write_record", noted)
    made(member(site, "pi1", Late(site.dockerds["pi1"].base_url)))
    assert written == ["initializing", "initializing", "ready"]
    assert site.clusters() == {kv.get(RECORD).json()["cluster_id"]}


def test_a_rejected_join_is_retried_with_the_current_token(site, kv):
    made(member(site, "pi1"))
    pi2, right = site.dockerds["pi2"], kv.get(TOKEN).json()
    prefix, version, digest, secret = right["token"].split("-")
    stale = "-".join((prefix, version, digest[:-1] + ("a" if digest[-1] != "a" else "b"), secret))  # of another CA
    kv.put(TOKEN, {**right, "token": stale})
    with ThreadPoolExecutor(1) as pool:
        run = pool.submit(made, member(site, "pi2"))
        until(lambda: any("/swarm/join" in line for line in pi2.writes()), 30, "an attempt to join")
        kv.put(TOKEN, right)
        run.result()
    assert sum("/swarm/join" in line for line in pi2.writes()) == 2


class Restarting(Engine):
    """An engine that restarts right before its `count`th request of one sort."""

    def __init__(self, daemon, what, count=1):
        super().__init__(daemon.base_url)
        self.daemon, self.what, self.count = daemon, what, count

    def _call(self, what, *args, **kwargs):
        self.count -= what == self.what
        if self.count == 0:
            self.count = -1
            self.daemon.stop()
            self.daemon.start(wait=False)
        return super()._call(what, *args, **kwargs)


def test_polling_continues_while_the_engine_restarts(site):
    made(member(site, "pi1"))
    made(member(site, "pi2"))
    stores = {name: SwarmStore(consul_client.connect(site.consul_url, site.tokens[name]), name) for name in ROLES}
    pi1, store, settled = site.dockerds["pi1"], stores["pi1"], engine_of(site, "pi1")
    node_id = settled.find("pi2").id
    made(absent.LeaveRun(Restarting(site.dockerds["pi2"], "reading /info"), stores["pi2"]))
    until(lambda: settled.find(node_id).state == "down", 30, "pi2 to be down")
    dropped = removal.drop(Restarting(pi1, "listing the nodes", 2), store, "pi2")
    assert (dropped, [node.hostname for node in settled.nodes()]) == ([node_id], ["pi1"])

    template = {"ContainerSpec": {"Image": "none:1"}, "RestartPolicy": {"Condition": "none"}}
    settled.api.create_service(template, name="web_app", labels={STACK_NAME: "web"})
    made(stack_run.StackRemoval(Restarting(pi1, "listing the tasks"), store, "web", 30))

    engine = Restarting(pi1, "inspecting the swarm")
    made(settings.SettingsRun(engine, store, site.pillar["rpiomega"], {"task_history": 3}))
    assert settled.cluster()["Spec"]["Orchestration"]["TaskHistoryRetentionLimit"] == 3


def test_removing_a_node_clears_its_maintenance_record(site):
    made(member(site, "pi1"))
    made(member(site, "pi2"))
    stores = {name: SwarmStore(consul_client.connect(site.consul_url, site.tokens[name]), name) for name in ROLES}
    engine = engine_of(site, "pi1")
    Drain(engine, stores["pi1"], "pi2", {"reason": "a new fan"}, 60).run()
    assert list(maintenance.records(stores["pi1"].client)) == ["pi2"]
    made(absent.LeaveRun(engine_of(site, "pi2"), stores["pi2"]))
    removal.drop(engine, stores["pi1"], "pi2")
    assert maintenance.records(stores["pi1"].client) == {}


def test_a_consul_error_is_not_retried_like_an_engine_error():
    calls = []

    def act():
        calls.append(1)
        raise consul_client.ConsulError("unreachable", "no agent")

    with pytest.raises(consul_client.ConsulError):
        waits.retried(act, Engine("unix:///no/docker.sock"))
    assert calls == [1]


# -- test mode before the prerequisites exist -----------------------------------------------------------------

NO_DOCKER = {"swarm.docker_url": "unix:///no/docker.sock"}
NO_CONSUL = {"rpiomega.consul_url": "http://127.0.0.1:1"}
COMPOSE = {"compose": {"version": "3.8", "services": {"app": {"image": "x"}}}}


def test_manager_consensus_timeouts_are_retried_and_reported():
    said = "rpc error: code = DeadlineExceeded desc = context deadline exceeded"  # on a network that loses packets
    swarm = {"ID": "s", "Version": {"Index": 1}, "Spec": {}}
    failing = pytest.raises(SwarmError, match="rotating the worker token: .*DeadlineExceeded.*`rpiomega doctor`")
    with failing_engine.serve(known={"/swarm": swarm}, says=said) as url, failing as caught:
        Engine(url).rotate_token("worker")
    assert (caught.value.kind, caught.value.transient) == ("timeout", True)


@pytest.mark.parametrize(
    ("function", "lacks", "said"),
    [
        ("swarm.initialized", NO_DOCKER, "once Docker"),
        ("swarm.joined", NO_CONSUL, "once Consul"),
        ("swarm.member", NO_DOCKER, "once Docker"),
        ("swarm.member", NO_CONSUL, "once Consul"),
        ("swarm.worker_token_published", NO_DOCKER, "once Docker"),
        ("swarm.join_tokens_rotated", NO_DOCKER, "once Docker"),
        ("swarm.nodes_managed", NO_DOCKER, "once Docker"),
        ("swarm.absent", NO_DOCKER, "once Docker"),
        ("swarm.absent", NO_CONSUL, "once Consul"),
        ("swarm.cluster", NO_DOCKER, "once Docker"),
        ("swarm.stack", NO_DOCKER, "once Docker"),
        ("swarm.stack", {}, "swarm.member"),
        ("swarm.stack_absent", {}, "swarm.member"),
    ],
)
def test_test_mode_on_a_new_node_assumes_the_preceding_states(fresh, function, lacks, said):
    began = time.monotonic()
    more = COMPOSE if function == "swarm.stack" else {}
    result = Minion(fresh, "pi1", **lacks).state(function, "web", test=True, **more)
    assert (result["result"], result["changes"], said in result["comment"]) == (None, {}, True), result
    assert time.monotonic() - began < 20, "the state waited for a missing service: RETRY_TIMEOUT is 30 s"
    assert fresh.dockerds["pi1"].writes() == []


# -- force-new-cluster ----------------------------------------------------------------------------------------


def test_force_new_cluster_keeps_the_managers_addresses(site):
    pi1, engine = site.dockerds["pi1"], engine_of(site, "pi1")
    pi1.run("ip", "address", "add", "192.0.2.1/24", "dev", "eth0")
    file = pi1.root / "data" / "swarm" / "docker-state.json"
    engine.api.init_swarm(pi1.address, listen_addr=pi1.address, data_path_addr="192.0.2.1", data_path_port=4790)
    engine.force_new_cluster(engine.local())
    after = json.loads(file.read_text())
    assert {key: after[key] for key in ("ListenAddr", "AdvertiseAddr", "DataPathAddr", "DataPathPort")} == {
        "ListenAddr": f"{pi1.address}:2377",
        "AdvertiseAddr": f"{pi1.address}:2377",
        "DataPathAddr": "192.0.2.1",
        "DataPathPort": 4790,
    }
