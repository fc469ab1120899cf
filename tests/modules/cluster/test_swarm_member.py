"""`swarm.member` on four real daemons and a real Consul; F01.. are rows of the list of faults."""

import functools
import json
import signal

import engine_log
import pytest
import swarm_site
from dockerds import Dockerds, missing
from swarm_catalog import Catalog
from swarm_minion import Minion
from swarm_site import Site, until

from omega.cluster.consul.client import ConsulError
from omega.cluster.swarm.api import Engine, SwarmError
from omega.cluster.swarm.member import loop
from omega.cluster.swarm.member import run as member_run
from omega.cluster.swarm.member.gather import gather_facts
from omega.cluster.swarm.record import PREFIX, RECORD, TOKEN, SwarmMembership, SwarmStore, snapshot_of

pytestmark = [pytest.mark.long, pytest.mark.skipif(bool(missing()), reason=missing() or "runs")]

ROLES = {"pi1": "manager", "pi2": "manager", "pi3": "manager", "pi4": "worker"}
MANAGERS = ["pi1", "pi2", "pi3"]
SHORT_LOCK = (
    "import omega.cluster.consul.lock as l; hold = l.hold; "
    "l.hold = lambda *a, **k: hold(*a, ttl=10, renew=3, lock_delay=0, **k)"
)


consul, kv = swarm_site.consul, swarm_site.kv


@pytest.fixture(scope="module")
def started(consul, tmp_path_factory):
    with Dockerds(list(ROLES)) as dockerds, Catalog(consul, dockerds) as catalog:
        site = Site(dockerds, ROLES, consul, tmp_path_factory.mktemp("site"))
        site.catalog = catalog
        yield site


@pytest.fixture
def site(started, kv):
    """Four fresh daemons, nothing in Consul, all nodes alive."""
    started.restore()
    kv.delete(PREFIX, recurse=True)
    for name in ROLES:
        started.catalog.set(name)
    return started


@pytest.fixture
def formed(site):
    """The finished swarm: three managers and a worker."""
    site.form()
    return site


def comments(results):
    return {name: (result["result"], result["comment"]) for name, result in results.items()}


def changed_by(results, state, key):
    """Return the nodes on which a state of `Site.apply_sls` reported the change `key`."""
    return [name for name, states in results.items() if key in states.get(state, {}).get("changes", {})]


def state_of(kv):
    """All that Consul holds for the swarm, and its sessions."""
    sessions = kv.request("get", "/v1/session/list")[1]
    return [(entry.key, entry.value, entry.modify_index) for entry in kv.list(PREFIX)], sessions


def writes(site):
    return {name: site.dockerds[name].writes() for name in ROLES}


# -- forming ------------------------------------------------------------------------------------------------


def test_each_certificate_of_a_new_swarm_has_the_sites_lifetime(site):
    site.form(cert_expiry="3650d")
    until(lambda: site.roles_now("pi1") == ROLES, 30, "every node in its role")
    nodes = [Engine(site.dockerds[name].base_url).local() for name in ROLES]
    assert [(node.expires - node.begins).days for node in nodes] == [3650] * len(ROLES)


def test_f01_all_nodes_at_once_form_one_swarm_and_a_second_run_changes_nothing(site, kv):
    """Through the states that salt/swarm/init.sls lists; the other tests call `swarm.member` alone."""
    site.set_node("pi4", availability="drain")
    for name, availability in zip(MANAGERS, ("pause", "pause", "keep")):
        site.set_node(name, availability=availability)
    predicted = site.apply_sls(test=True)
    assert (kv.list(PREFIX), writes(site)) == ([], {name: [] for name in ROLES})
    assert set(predicted["pi1"]["initialized"]["changes"]) == {"swarm"}
    assert set(predicted["pi4"]["joined"]["changes"]) == {"swarm", "published"}
    assert [predicted["pi4"][state]["result"] for state in ("initialized", "joined", "member")] == [None, None, True]

    results = site.apply_sls()
    assert [ret for states in results.values() for ret in states.values() if ret["result"] is not True] == []
    cluster = kv.get(RECORD).json()["cluster_id"]
    assert site.clusters() == {cluster}
    until(lambda: site.roles_now("pi1") == ROLES, 30, "every node in its role")
    (winner,) = changed_by(results, "initialized", "swarm")
    assert winner == kv.get(RECORD).json()["by"]
    assert changed_by(results, "joined", "swarm") == [name for name in ROLES if name != winner]
    assert changed_by(results, "join_tokens_rotated", "rotated")
    availability = {node.hostname: node.availability for node in Engine(site.dockerds["pi1"].base_url).nodes()}
    assert availability == {"pi1": "pause", "pi2": "pause", "pi3": "active", "pi4": "drain"}
    # A second apply.
    before = state_of(kv)[0], writes(site)
    again = site.apply_sls()
    returns = [ret for states in again.values() for ret in states.values()]
    assert [ret for ret in returns if (ret["result"], ret["changes"]) != (True, {})] == []
    assert (state_of(kv)[0], writes(site)) == before
    for name in ROLES:
        site.set_node(name, availability=None)

    logged = len(site.dockerds["pi2"].log.read_text())
    assert Minion(site, "pi2").state("swarm.member", "omega")["changes"] == {}
    asked = [one.path for one in engine_log.requests(site.dockerds["pi2"].log.read_text()[logged:])]
    assert [path.rpartition("/")[2] for path in asked] == ["_ping", "info"], asked

    client = Engine(site.dockerds["pi1"].base_url)
    client.rotate_token("worker")  # as `docker swarm join-token --rotate worker` does
    publish = functools.partial(Minion(site, winner).state, "swarm.worker_token_published", "omega")
    dry_run, published, repeated = publish(test=True), publish(), publish()
    assert [ret["result"] for ret in (dry_run, published, repeated)] == [None, True, True]
    assert (dry_run["changes"], set(published["changes"]), repeated["changes"]) == (
        published["changes"],
        {"worker token"},
        {},
    )

    tokens = client.api.inspect_swarm()["JoinTokens"]
    said = json.dumps([predicted, results, again, dry_run, published]) + site.logs()
    assert "SWMTKN" not in said
    stored = {entry.key: entry.text() for entry in kv.list("")}
    assert not any(tokens["Manager"] in text for text in stored.values())
    assert [key for key, text in stored.items() if "SWMTKN" in text] == [TOKEN]
    assert json.loads(stored[TOKEN])["token"] == tokens["Worker"]


# -- interrupted --------------------------------------------------------------------------------------------


def test_an_intent_of_a_lost_node_is_abandoned_only_by_name(site, kv):
    kv.put(RECORD, {"state": "initializing", "by": "pi1", "fence": 1, "cluster_id": None, "at": ""})
    site.catalog.set("pi1", "critical")
    refused = site.apply("pi2")["pi2"]
    assert (refused["result"], refused["seconds"] < 20) == (False, True), refused
    assert "pi1 may have a swarm" in refused["comment"]
    wrong = site.call("pi2", "swarm.bootstrap_takeover", "pi3")
    with pytest.raises(AssertionError, match="belongs to pi1"):
        wrong.result()
    assert site.call("pi2", "swarm.bootstrap_takeover", "pi1").result()["new"]["state"] == "vacant"
    assert site.apply("pi2", timeouts={"gather": 0})["pi2"]["result"] is True


def test_the_same_swarm_is_recorded_again_after_consul_loses_its_keys(formed, kv):
    own = formed.clusters()
    kv.delete(PREFIX, recurse=True)
    formed.dockerds["pi3"].stop(signal.SIGKILL)
    results = formed.apply("pi1", "pi2", "pi4")
    assert [result["result"] for result in results.values()] == [True] * 3, comments(results)
    assert {kv.get(RECORD).json()["cluster_id"]} == own


def test_a_new_manager_does_not_initialise_beside_an_unrecorded_swarm(formed, kv):
    kv.delete(PREFIX, recurse=True)
    formed.dockerds["pi3"].wipe()
    result = formed.apply("pi3", timeouts={"bootstrap": 1})["pi3"]
    assert result["result"] is False
    assert "pi1, pi2" in result["comment"]
    assert formed.dockerds["pi3"].info()["LocalNodeState"] == "inactive"


# -- joining ------------------------------------------------------------------------------------------------


def test_f28_a_worker_of_another_swarm_is_reported_too(formed):
    pi3, pi4 = formed.dockerds["pi3"], formed.dockerds["pi4"]
    pi3.wipe()
    pi4.wipe()
    pi3.client(60).swarm.init(advertise_addr=pi3.address)
    foreign, token = pi3.info()["Cluster"]["ID"], pi3.client().swarm.attrs["JoinTokens"]["Worker"]
    pi4.client(40).swarm.join([f"{pi3.address}:2377"], token, advertise_addr=pi4.address)
    result = formed.apply("pi4")["pi4"]
    assert (result["result"], foreign in result["comment"]) == (False, True), result["comment"]


def paused(folder, module, function):
    """(patch, reached, go_on): the run touches `reached` when it calls the function and waits for `go_on` to exist."""
    reached, go_on = folder / "reached", folder / "go_on"
    patch = (
        f"import {module.rpartition('.')[0]}, pathlib, time; real = {module}.{function}; "
        f"stop = lambda: (pathlib.Path({str(reached)!r}).touch(), "
        f"[time.sleep(.05) for _ in iter(pathlib.Path({str(go_on)!r}).exists, True)]); "
        f"{module}.{function} = lambda *a, **k: (stop(), real(*a, **k))[1]"
    )
    return patch, reached, go_on


def test_a_stale_decision_to_initialise_is_not_executed(site, tmp_path):
    patch, reached, go_on = paused(tmp_path, "omega.cluster.swarm.record.SwarmStore", "hold")
    run = site.member("pi2", patch=patch)
    until(reached.exists, 60, "pi2 to decide")
    assert site.apply("pi1", timeouts={"gather": 0, "promote": 0})["pi1"]["result"] is True
    own = site.clusters()
    go_on.touch()
    assert site.apply("pi1")["pi1"]["result"] is True
    result = run.result()
    assert result["result"] is True, result["comment"]
    assert site.clusters() == own


def test_f17_a_holder_that_was_frozen_past_its_lock_does_not_initialise(site, kv, tmp_path):
    patch, reached, go_on = paused(tmp_path, "omega.cluster.swarm.record.SwarmStore", "write_record")
    run = site.member("pi1", patch=f"{SHORT_LOCK}; {patch}", timeouts={"promote": 0})
    until(reached.exists, 60, "pi1 to hold the lock")
    run.process.send_signal(signal.SIGSTOP)
    assert site.apply("pi2", timeouts={"gather": 0})["pi2"]["result"] is True
    record = kv.get(RECORD).value
    go_on.touch()
    run.process.send_signal(signal.SIGCONT)
    assert "waiting to be promoted" in run.result()["comment"]
    assert kv.get(RECORD).value == record
    assert not [line for line in site.dockerds["pi1"].writes() if line.endswith("/swarm/init")]
    assert len(site.clusters()) == 1


# -- presence -----------------------------------------------------------------------------------------------


def present(kv):
    return snapshot_of(kv.list(PREFIX)).published["pi2"].present


@pytest.fixture
def store(consul, kv):
    """A factory for the Store of a run on pi2 that publishes its presence; cleaned up after the test."""
    runs = []

    def begin():
        runs.append(SwarmStore(consul.client(), "pi2"))
        runs[-1].show_presence()
        runs[-1].publish(SwarmMembership(address="192.0.2.2"))
        return runs[-1]

    yield begin
    for run in runs:
        run.end_presence()
    kv.delete(PREFIX, recurse=True)


def test_a_runs_presence_outlives_the_session_of_a_killed_predecessor(kv, store):
    killed, again = store()._session, store()
    kv.session_destroy(killed)  # as its TTL does, at the latest
    assert present(kv)
    again.end_presence()
    assert not present(kv)


def test_a_stalled_run_restores_its_presence(kv, store):
    run = store()
    kv.session_destroy(run._session)
    assert not present(kv)
    run.publish(SwarmMembership(role_now="worker"))
    assert present(kv)


def test_presence_is_published_after_an_initial_consul_failure(site, kv, consul):
    spec = member_run.member_spec(site.pillar["rpiomega"], "pi2")
    run = member_run.MemberRun(Engine(site.dockerds["pi2"].base_url), SwarmStore(consul.client(), "pi2"), spec)
    facts = gather_facts(run)
    with consul.frozen(), pytest.raises(ConsulError):
        loop._show_presence(run, facts)
    loop._show_presence(run, facts)
    assert present(kv)
    run.store.end_presence()


# -- roles ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("before", "changed"),
    [
        ("mmmw", {"pi2": "worker", "pi3": "worker"}),
        ("mwww", {"pi1": "worker", "pi2": "manager"}),
    ],
    ids=["3 managers to 1", "swap the only manager"],
)
def test_g02_a_role_swap_completes_in_one_apply(site, before, changed):
    for name, letter in zip(ROLES, before):
        site.set_role(name, {"m": "manager", "w": "worker"}[letter])
    site.form()
    ids = {node.hostname: node.id for node in Engine(site.dockerds["pi1"].base_url).nodes()}
    for name, role in changed.items():
        site.set_role(name, role)
    wanted = {name: entry["roles"][0] for name, entry in site.pillar["rpiomega"]["nodes"].items()}
    down = [name for name, role in changed.items() if role == "worker"]
    ahead = site.apply(*down, test=True)
    assert {name: ret["changes"]["role"]["new"] for name, ret in ahead.items()} == dict.fromkeys(down, "worker"), ahead
    results = site.apply()
    assert [result["result"] for result in results.values()] == [True] * 4, comments(results)
    manager = next(name for name, role in wanted.items() if role == "manager")
    until(lambda: site.roles_now(manager) == wanted, 60, "every node in its role")
    assert {node.hostname: node.id for node in Engine(site.dockerds[manager].base_url).nodes()} == ids
    again = site.apply()
    assert [(ret["result"], ret["changes"]) for ret in again.values()] == [(True, {})] * 4, comments(again)


# -- the execution module -----------------------------------------------------------------------------------


def test_module_errors_include_the_nodes_swarm_state(site):
    site.apply("pi1", "pi4", timeouts={"gather": 0})
    engine = Engine(site.dockerds["pi4"].base_url)
    with pytest.raises(SwarmError) as caught:
        engine.nodes()
    assert caught.value.kind == "not_manager"
    with pytest.raises(SwarmError) as caught:
        Engine(site.dockerds["pi2"].base_url).nodes()
    assert caught.value.kind == "inactive"
    with pytest.raises(SwarmError) as caught:
        Engine("unix:///nowhere/docker.sock").nodes()
    assert caught.value.kind == "no_daemon"
