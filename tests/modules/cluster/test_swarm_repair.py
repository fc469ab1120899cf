"""`swarm.member` on damaged memberships, with four real daemons and a real Consul; F.. are rows of faults.yaml.

salt-call runs in each node's network and UTS namespaces, because addresses are checked.
"""

import contextlib
import shutil
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from consul_server import ConsulServer
from dockerds import Dockerds, missing
from swarm_site import Site

from omega.cluster.consul import client as consul_client
from omega.cluster.swarm.api import Engine
from omega.cluster.swarm.member import loop, roles
from omega.cluster.swarm.member import run as member_run
from omega.cluster.swarm.record import NODES, PREFIX, RECORD, SwarmStore
from omega.system.polling import until

pytestmark = [pytest.mark.long, pytest.mark.skipif(bool(missing()), reason=missing() or "runs")]

ROLES = {"pi1": "manager", "pi2": "manager", "pi3": "manager", "pi4": "worker"}


@pytest.fixture(scope="module")
def dockerds():
    with Dockerds(list(ROLES)) as started:
        yield started


@pytest.fixture(scope="module")
def consul(dockerds):
    with ConsulServer(acl=True, address=f"{dockerds.subnet}.1") as server:
        yield server


@pytest.fixture(scope="module")
def kv(consul):
    return consul.client()


@pytest.fixture(scope="module")
def started(dockerds, consul, tmp_path_factory):
    return Site(dockerds, ROLES, consul, tmp_path_factory.mktemp("site"), inside=True)


@pytest.fixture
def site(started, kv):
    """Four fresh daemons and nothing in Consul."""
    for daemon in started.dockerds:
        started.set_node(daemon.name, address=daemon.address)
    started.restore()
    kv.delete(PREFIX, recurse=True)
    for name in ROLES:
        set_alive(kv, started, name)
    return started


@pytest.fixture
def formed(site):
    """The finished swarm: three managers and a worker."""
    site.form()
    return site


def set_alive(kv, site, name, status="passing"):
    """Let Consul's catalog see a node as a member of its own: only the server itself runs here."""
    check = {"CheckID": "serfHealth", "Name": "Serf Health Status", "Status": status}
    kv.request(
        "put", "/v1/catalog/register", data={"Node": name, "Address": site.dockerds[name].address, "Check": check}
    )


@contextlib.contextmanager
def announced(kv, site, statuses):
    """While the block runs Consul's catalog holds these {name: status}: it drops after a minute what no agent keeps."""
    over = threading.Event()

    def announce():
        while True:
            for name, status in dict(statuses).items():
                set_alive(kv, site, name, status)
            if over.wait(1):
                return

    thread = threading.Thread(target=announce)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


def engine(site, name):
    return Engine(site.dockerds[name].base_url)


def reachable(site, seen_by="pi1"):
    return sorted(node.hostname for node in engine(site, seen_by).nodes() if node.reachable)


def refused(site, name, *words, **arguments):
    """Assert that the state fails with all `words`, and writes to neither the daemon nor Consul."""
    before = {each: site.dockerds[each].writes() for each in ROLES}
    for test in (True, False):
        result = site.apply(name, test=test, **arguments)[name]
        assert (result["result"], result["changes"]) == (False, {}), result
        assert not [word for word in words if word not in result["comment"]], result["comment"]
    assert {each: site.dockerds[each].writes() for each in ROLES} == before
    return result


# -- F30: demotions -----------------------------------------------------------------------------------------


def test_f30_concurrent_demotions_preserve_the_quorum(site, consul, monkeypatch):
    """The engine enforces this (swarmkit: CanRemoveMember); a worker may write no Consul lock."""
    site.set_role("pi4", "manager")
    site.tokens["pi4"] = site._token(consul, "pi4")
    site.form()
    site.dockerds["pi4"].stop(signal.SIGKILL)
    until(lambda: reachable(site) == ["pi1", "pi2", "pi3"], 60, "pi4 to be seen as unreachable")
    both, step_down = threading.Barrier(2), roles.step_down
    decided = set()

    def together(run, facts):
        if run.spec.node not in decided:
            decided.add(run.spec.node)
            both.wait(60)
        step_down(run, facts)

    monkeypatch.setattr(roles, "step_down", together)
    for name in ("pi2", "pi3"):
        site.set_role(name, "worker")
    timeouts = member_run.Timeouts(promote=20)
    runs = [run_of(site, name, timeouts) for name in ("pi2", "pi3")]
    with ThreadPoolExecutor(2) as pool:
        results = list(pool.map(loop.apply, runs))
    assert sorted(result for result, _ in results) == [False, True], results
    late, (_, comment) = next(pair for pair in zip(("pi2", "pi3"), results) if not pair[1][0])
    assert "quorum" in comment
    assert reachable(site) == sorted(["pi1", late])
    site.dockerds["pi4"].start()
    until(lambda: "pi4" in reachable(site), 60, "pi4 to be back")
    result, comment = loop.apply(run_of(site, late))
    assert result is True, comment
    assert reachable(site) == ["pi1", "pi4"]


# -- F41: daemons restarted in the middle of a promotion ----------------------------------------------------


def test_f41_daemons_killed_in_the_middle_of_a_promotion(formed, kv):
    formed.set_role("pi3", "worker")
    assert formed.apply("pi3")["pi3"]["result"] is True
    formed.set_role("pi3", "manager")
    waiting = formed.member("pi3")
    until(lambda: kv.get(f"{NODES}pi3").session, 60, "pi3 to wait for its promotion")
    promoting = formed.member("pi1")
    until(lambda: engine(formed, "pi2").find("pi3").role == "manager", 60, "pi1 to promote pi3")
    for name in ("pi3", "pi1"):
        formed.dockerds[name].stop(signal.SIGKILL)
    for name in ("pi3", "pi1"):
        formed.dockerds[name].start()
    for run in (waiting, promoting):
        result = run.result()
        assert result["result"] is True, result["comment"]
    until(lambda: reachable(formed) == ["pi1", "pi2", "pi3"], 60, "three reachable managers")
    assert sorted(node.hostname for node in engine(formed, "pi1").nodes()) == sorted(ROLES)


def test_an_engine_that_asks_the_managers_only_once_is_restarted(formed):
    """It starts as a pending manager while no manager admits it."""
    pi3, port = formed.dockerds["pi3"], ("-p", "tcp", "--dport", "2377", "-j", "REJECT", "--reject-with", "tcp-reset")
    pi3.stop()
    for role in ("worker", "manager"):  # so the others expect it as a new member of their Raft
        roles.set_role(engine(formed, "pi1"), engine(formed, "pi1").find("pi3").id, role)
    shutil.rmtree(pi3.root / "data/swarm/raft")
    pi3.run("iptables", "-I", "OUTPUT", *port)
    pi3.start()
    until(lambda: "refused" in engine(formed, "pi3").local().error, 60, "the engine to give up")
    pi3.run("iptables", "-D", "OUTPUT", *port)
    run = run_of(formed, "pi3", timeouts=member_run.Timeouts(join=35), restart=lambda node: pi3.restart())
    result, comment = loop.apply(run)
    assert (result, run.restarted) == (True, True), comment
    until(lambda: reachable(formed) == ["pi1", "pi2", "pi3"], 60, "three reachable managers")


# -- F23: quorum lost ---------------------------------------------------------------------------------------


def leaderless(site, name):
    until(lambda: engine(site, name).local().leaderless, 90, f"{name} to have no leader")


def run_of(site, name, timeouts=None, restart=None, **allowed):
    """A run of `swarm.member` in this process, which reaches all nodes."""
    store = SwarmStore(consul_client.connect(site.consul_url, site.tokens[name]), name)
    spec = member_run.member_spec(site.pillar["rpiomega"], name, **allowed)
    given = {"timeouts": timeouts, "restart": restart}
    return member_run.MemberRun(
        engine(site, name), store, spec, **{key: value for key, value in given.items() if value}
    )


def test_f23_permanent_quorum_loss(formed, kv):
    own = kv.get(RECORD).json()
    lost = {name: kv.get(NODES + name).json()["node_id"] for name in ("pi2", "pi3")}
    refusal(formed, "pi1", "has a leader", own["cluster_id"])
    for name in lost:
        formed.dockerds[name].stop(signal.SIGKILL)
    leaderless(formed, "pi1")
    refusal(formed, "pi1", "confirm is", "another")
    with announced(kv, formed, dict.fromkeys(ROLES, "passing")):
        refusal(formed, "pi1", "pi2, pi3 alive in Consul", own["cluster_id"])
    with announced(kv, formed, {"pi1": "passing", "pi2": "critical", "pi3": "critical"}):
        done = formed.call("pi1", "swarm.force_new_cluster", own["cluster_id"]).result()
    assert (done["cluster_id"], done["fence"]["new"] > own["fence"]) == (own["cluster_id"], True)
    assert (set(done["lost_managers"]), done["removed"], done["left"]) == (set(lost.values()), ["pi2", "pi3"], [])
    assert reachable(formed) == ["pi1"]
    until(lambda: engine(formed, "pi1").find("pi4").ready, 60, "the worker to have found its only manager")

    formed.dockerds["pi3"].start()
    formed.dockerds["pi2"].wipe()
    refused(formed, "pi3", "removed as a manager", "docker swarm leave --force")
    formed.dockerds["pi3"].wipe()
    runs = {name: formed.member(name) for name in lost}
    until(lambda: all(kv.get(NODES + name).session for name in lost), 60, "both to be on their way")
    helped = formed.apply("pi1")["pi1"]
    assert sorted(helped["changes"]["promoted"]) == ["pi2", "pi3"], helped["comment"]
    for run in runs.values():
        result = run.result()
        assert result["result"] is True, result["comment"]
    assert reachable(formed) == ["pi1", "pi2", "pi3"]
    assert formed.clusters() == {own["cluster_id"]}


def refusal(site, name, words, cluster_id):
    before = site.dockerds[name].writes()
    with pytest.raises(AssertionError, match=words):
        site.call(name, "swarm.force_new_cluster", cluster_id).result()
    assert site.dockerds[name].writes() == before


def test_f23_an_autolocked_swarm_is_not_forced(formed, kv):
    cluster_id = kv.get(RECORD).json()["cluster_id"]
    engine(formed, "pi1").update_swarm(lambda spec: {**spec, "EncryptionConfig": {"AutoLockManagers": True}})
    for name in ("pi2", "pi3"):
        formed.dockerds[name].stop(signal.SIGKILL)
    leaderless(formed, "pi1")
    refusal(formed, "pi1", "autolock is on", cluster_id)
