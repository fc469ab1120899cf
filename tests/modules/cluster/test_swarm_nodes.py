"""`swarm.nodes_managed` and `swarm.absent` on real daemons: three managers, a worker, and an unknown machine, pi9."""

import copy
import json
import signal
from concurrent.futures import ThreadPoolExecutor

import nodes_site
import pytest
import salt.config
import salt.loader
import swarm_site
from consul_server import ConsulServer
from dockerds import missing
from nodes_site import (
    MANAGERS,
    UNKNOWN,
    join,
    label,
    pi_url,
    published,
    reconcile,
    reconciler,
    rotator,
    run_all,
    spec_of,
    wipe,
    writes,
)
from swarm_minion import Minion
from swarm_site import until

from omega.cluster.consul import client as consul_client
from omega.cluster.swarm import waits
from omega.cluster.swarm.api import Engine, SwarmError
from omega.cluster.swarm.nodes import plan
from omega.cluster.swarm.nodes import run as nodes_run
from omega.cluster.swarm.record import NODES, PREFIX, TOKEN, SwarmStore
from omega.cluster.swarm.tokens import ROTATION

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(bool(missing()), reason=missing() or "runs")]
consul, kv, formed, site = swarm_site.consul, swarm_site.kv, nodes_site.formed, nodes_site.site


def tasks_on(site, node_id):
    client = site.dockerds["pi1"].client()
    try:
        return client.api.tasks({"node": node_id})
    finally:
        client.close()


def serve(site, name):
    """A service with one task on every node that may have one; returns its API client and ID. No image is needed."""
    api = site.dockerds["pi1"].client().api
    template = {"ContainerSpec": {"Image": "none:1"}, "RestartPolicy": {"Condition": "none"}}
    return api, api.create_service(template, name=name, mode={"Global": {}})["ID"]


# -- availability and labels --------------------------------------------------------------------------------


def test_availability_and_labels_are_applied_and_manual_ones_preserved(site, kv):
    label(site, "pi4", color="green")
    site.set_node("pi4", availability="drain", labels={"disk": "ssd", "slots": 2})
    before = writes(site), kv.list(PREFIX)
    state = "swarm.nodes_managed", "omega"
    ahead = {name: site.call(name, "state.single", *state, test=True) for name in ("pi1", "pi4")}
    ahead = {name: run.result() for name, run in ahead.items()}
    assert (writes(site), kv.list(PREFIX)) == before
    assert (ahead["pi4"]["result"], ahead["pi4"]["changes"]) == (True, {})
    done = site.call("pi1", "state.single", *state).result()
    assert (ahead["pi1"]["result"], done["result"]) == (None, True), done["comment"]
    assert ahead["pi1"]["changes"] == done["changes"]
    assert done["changes"]["pi4"]["availability"] == {"old": "active", "new": "drain"}
    assert spec_of(site, "pi4") == ("drain", {"color": "green", "disk": "ssd", "slots": "2"})

    again = reconcile(site, *MANAGERS)
    assert [run.changes for run in again] == [{}, {}, {}]
    site.set_node("pi4", availability=None, labels={"slots": 3})
    reconcile(site, *MANAGERS)
    assert spec_of(site, "pi4") == ("drain", {"color": "green", "slots": "3"})


@pytest.mark.long
def test_a_corrupt_record_of_the_rotation_is_reported(site, kv):
    kv.put(ROTATION, "[1]")
    try:
        result, comment = reconciler(site, "pi1", timeout=0).run()
    finally:
        kv.delete(ROTATION)
    assert result is False and f"{ROTATION}: expected a JSON object" in comment
    reconcile(site, "pi1")
    run_all(rotator(site, "pi1"))


def test_replace_keeps_only_the_sites_labels(site):
    label(site, "pi4", color="green")
    site.pillar["rpiomega"]["swarm"] = {"labels": "replace"}
    site.set_node("pi4", labels={"disk": "ssd"})
    reconcile(site, "pi2")
    assert spec_of(site, "pi4") == ("active", {"disk": "ssd"})
    assert reconcile(site, "pi2").changes == {}


@pytest.mark.long
def test_the_reactor_call_uses_the_current_site_file_not_the_cached_pillar(site, monkeypatch, tmp_path):
    opts = salt.config.minion_config(str(site.root / "pi1" / "minion"))
    opts.update(cachedir=str(tmp_path), grains={}, pillar={**copy.deepcopy(site.first), **site.secrets("pi1")})
    loaded = salt.loader.minion_mods(opts)
    site.set_node("pi4", labels={"disk": "ssd"})
    assert loaded["swarm.reconcile_nodes"]()["changes"]["pi4"]["labels"]["new"]["disk"] == "ssd"
    assert spec_of(site, "pi4") == ("active", {"disk": "ssd"})
    assert loaded["swarm.reconcile_nodes"]()["changes"] == {}

    def broken(_run):
        raise SwarmError("refused", "no way")

    monkeypatch.setattr(nodes_run.Reconciler, "gather_facts", broken)
    failed = loaded["swarm.reconcile_nodes"]()
    assert (failed["result"], failed["comment"]) == (False, "pi1: no way")


# -- unknown machines ------------------------------------------------------------------------------------------


def test_f39_an_unknown_machine_with_a_leaked_token_is_paused_and_reported_and_the_token_rotated(site, kv):
    leaked = kv.get(TOKEN).json()["token"]
    unknown = join(site, UNKNOWN)
    ahead = reconciler(site, "pi1")
    assert ahead.run(test=True)[0] is None
    runs = reconcile(site, *MANAGERS)
    changes = {key: value for run in runs for key, value in run.changes.items()}
    assert changes == ahead.changes
    assert spec_of(site, unknown)[0] == "pause"
    line = next(line for line in runs[0].warnings if unknown in line)
    assert f"docker node rm {unknown}" in line

    dry_run = rotator(site, "pi1")
    assert (dry_run.run(test=True)[0], kv.get(TOKEN).json()["token"]) == (None, leaked)
    rotations = run_all(*(rotator(site, name) for name in MANAGERS))
    assert [run.changes for run in rotations if run.changes] == [dry_run.changes] == [{"rotated": ["worker"]}]
    runs += rotations
    assert kv.get(TOKEN).json()["token"] != leaked
    assert kv.get(TOKEN).json()["token"] == Engine(site.dockerds["pi1"].base_url).worker_token()
    assert "SWMTKN" not in json.dumps([run.changes for run in runs]) + str([run.comment for run in runs])
    api, service = serve(site, "secretive")
    try:
        until(lambda: len(api.tasks({"service": service})) >= 4, 20, "tasks on the four nodes of the site")
        assert tasks_on(site, unknown) == []
    finally:
        api.remove_service(service)
    assert [run.changes for run in reconcile(site, *MANAGERS)] == [{}, {}, {}]

    # It is released only after it is added to the site.
    site.set_node(UNKNOWN, address=site.dockerds[UNKNOWN].address, roles=["worker"])
    assert reconcile(site, "pi3").changes == {}
    kv.put(NODES + UNKNOWN, {"node_id": unknown, "role_now": "worker", "address": ""})
    freed = reconcile(site, "pi2")
    assert freed.changes[UNKNOWN]["availability"] == {"old": "pause", "new": "active"}
    assert spec_of(site, unknown) == ("active", {})
    kv.delete(NODES + UNKNOWN)


@pytest.mark.long
def test_f39_another_machine_with_a_sites_hostname_is_an_unknown_machine_too(site, kv):
    pi9 = site.dockerds[UNKNOWN]
    pi9.stop()
    pi9.run("hostname", "pi4")
    pi9.start()
    try:
        unknown = join(site, UNKNOWN)
        own = published(kv, "pi4")["node_id"]
        run = reconcile(site, "pi1")
        assert spec_of(site, unknown)[0] == "drain"
        assert spec_of(site, own)[0] == "active"
        assert any(f"docker node rm {unknown}" in line for line in run.warnings), run.comment

        # It is not removed as an old entry of pi4 either, as long as it answers.
        kv.put(NODES + "pi4", {**published(kv, "pi4"), "previous": [unknown]})
        run = reconcile(site, "pi1")
        assert any(f"second entry {unknown}" in line for line in run.warnings), run.comment
        assert {node.id for node in Engine(pi_url(site)).nodes()} >= {unknown, own}
    finally:
        wipe(site, UNKNOWN)
        pi9.stop()
        pi9.run("hostname", UNKNOWN)
        pi9.start()
        kv.put(NODES + "pi4", {**published(kv, "pi4"), "previous": []})


@pytest.mark.long
def test_a_joining_node_known_to_consul_is_paused_without_a_warning_until_it_publishes(site, kv):
    """pi9 becomes a node of the site: Consul's agent runs there with its token, `swarm.member` is running."""
    site.set_node(UNKNOWN, address=site.dockerds[UNKNOWN].address, roles=["worker"])
    kv.delete(NODES + UNKNOWN)
    joiner = join(site, UNKNOWN)
    site.catalog.set(UNKNOWN)
    token = kv.get(TOKEN).json()["token"]
    ahead = reconciler(site, "pi1")
    result, comment = ahead.run(test=True)
    assert (result, [change["availability"]["new"] for change in ahead.changes.values()]) == (None, ["pause"])
    assert "pi9 has joined" in comment

    # A manager waits for it, and the wave ends when it publishes.
    pi2 = site.dockerds["pi2"].log
    seen = pi2.read_text(errors="replace").count("/nodes")
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(reconcile, site, "pi2", gather=60)
        until(lambda: pi2.read_text(errors="replace").count("/nodes") > seen + 2, 30, "pi2 to look again and again")
        assert kv.get(TOKEN).json()["token"] == token
        kv.put(NODES + UNKNOWN, {"node_id": joiner, "role_now": "worker", "address": ""})
        run = waiting.result()
    assert (run.changes[UNKNOWN]["labels"]["new"]["rpiomega.member"], run.warnings) == ("true", []), run.comment
    (rotation,) = run_all(rotator(site, "pi2"))
    assert (rotation.changes, rotation.warnings) == ({"rotated": ["worker"]}, [])
    assert spec_of(site, joiner)[0] == "active"
    assert kv.get(TOKEN).json()["token"] != token
    kv.delete(NODES + UNKNOWN)
    site.catalog.forget(UNKNOWN)


def test_a_node_removed_from_the_site_file_is_drained_and_restored_when_added_back(site):
    label(site, "pi4", availability="pause", color="green")
    entry = site.pillar["rpiomega"]["nodes"].pop("pi4")
    site.write_pillar()
    runs = reconcile(site, *MANAGERS)
    assert spec_of(site, "pi4") == ("drain", {"color": "green"})
    assert any("rpiomega remove pi4" in line for line in runs[0].warnings)
    assert [run.changes for run in reconcile(site, *MANAGERS)] == [{}, {}, {}]
    assert len(Engine(pi_url(site)).nodes()) == 4
    site.set_node("pi4", **entry)
    reconcile(site, *MANAGERS)
    assert spec_of(site, "pi4") == ("pause", {"color": "green"})


# -- tokens -------------------------------------------------------------------------------------------------


@pytest.mark.long
def test_f39_a_node_that_cannot_join_does_not_block_token_rotation(site, kv):
    site.set_node("pi5", address="10.9.9.9", roles=["worker"])
    site.catalog.set("pi5", address="10.9.9.9")
    try:
        leaked = kv.get(TOKEN).json()["token"]
        unknown = join(site, UNKNOWN)
        run_all(rotator(site, "pi1", defer_while_joining=True))
        assert kv.get(TOKEN).json()["token"] == leaked, "the reactor's call leaves the rotation to an apply"
        assert any(unknown in line for line in reconcile(site, "pi1", gather=2).warnings)
        ahead = rotator(site, "pi1")
        assert ahead.run(test=True)[0] is None
        (run,) = run_all(rotator(site, "pi1"))
        assert (ahead.changes, ahead.warnings) == (run.changes, run.warnings)
        assert kv.get(TOKEN).json()["token"] == Engine(pi_url(site)).worker_token() != leaked
        assert [line.partition(":")[0] for line in run.warnings] == ["pi5"]
        (again,) = run_all(rotator(site, "pi2"))
        assert (again.changes, again.warnings) == ({}, [])
    finally:
        site.catalog.forget("pi5")


# -- who may reconcile ---------------------------------------------------------------------------------------


@pytest.mark.long
def test_nothing_is_reconciled_without_the_clusters_record_or_a_leader_in_consul(site, kv, consul):
    record = kv.get(PREFIX + "record")
    before = writes(site)
    kv.put(record.key, {**record.json(), "cluster_id": "another"})
    result, comment = reconciler(site, "pi1").run()
    assert (result, "swarm another" in comment) == (False, True)
    kv.delete(record.key)
    assert reconciler(site, "pi1").run()[0] is False
    kv.put(record.key, record.json())
    with consul.frozen():
        result, comment = reconciler(site, "pi1", timeout=1).run()
    assert (result, "Consul" in comment) == (False, True)
    alone = reconciler(site, "pi1")
    with ConsulServer("alone", servers=2).leaderless() as server:
        alone.store = SwarmStore(consul_client.connect(server.url), "pi1")
        for result, comment in (alone.run(test=True), alone.run()):
            assert result is True, comment
    assert "no leader" in alone.warnings[0]
    assert writes(site) == before


@pytest.mark.long
def test_an_election_is_waited_for_and_a_lost_quorum_reported(site, kv, monkeypatch):
    for name in ("pi2", "pi3"):
        site.dockerds[name].stop(signal.SIGKILL)
    try:
        engine = Engine(pi_url(site))
        until(lambda: engine.local().leaderless, 90, "pi1 to have no leader")
        before = writes(site), kv.list(PREFIX)
        lost, waiting, ahead = (reconciler(site, "pi1", timeout=timeout) for timeout in (2, 120, 120))
        result, comment = lost.run()
        assert (result, "no leader" in comment) == (False, True), comment
        monkeypatch.setattr(waits, "RETRY_TIMEOUT", 120)
        minion = Minion(site, "pi1")
        states = (("swarm.absent", "omega"), ("swarm.stack_absent", "web"))
        with ThreadPoolExecutor(5) as pool:
            runs = [pool.submit(waiting.run), pool.submit(ahead.run, test=True)]
            others = [pool.submit(minion.state, *state) for state in states]
            until(
                lambda: waiting._retries.failing_since and ahead._retries.failing_since, 60, "both to wait for a leader"
            )
            site.dockerds["pi2"].start()
            leaving, stack = (run.result() for run in others)
            assert (leaving["result"], "1 of 2" in leaving["comment"]) == (False, True)
            assert (stack["result"], stack["changes"]) == (True, {})
            assert [run.result()[0] for run in runs] == [True, True], [run.result() for run in runs]
        assert (writes(site), kv.list(PREFIX)) == before
    finally:
        for name in ("pi2", "pi3"):
            site.dockerds[name].stop()
            site.dockerds[name].start()
        until(lambda: all(node.ready for node in Engine(pi_url(site)).nodes()), 90, "all nodes to be back")


@pytest.mark.long
def test_f38_a_malformed_node_key_blocks_no_other_node(site, kv):
    key, own = NODES + "pi4", consul_client.connect(site.consul_url, site.tokens["pi4"])
    before = published(kv, "pi4")
    odd = {**before, "node_id": {"a": 1}, "address": 5, "role_now": "manager", "previous": [{}, 5]}
    for junk in (b"\xff", b"[]", b"[" * 20000, odd):
        own.put(key, junk)
        for name, state in (("pi1", "swarm.nodes_managed"), ("pi2", "swarm.member")):
            result = Minion(site, name).state(state, "omega")
            assert (result["result"], result["changes"]) == (True, {}), result
    assert Minion(site, "pi4").state("swarm.member", "omega")["changes"] == {
        "published": {"old": "manager", "new": "worker"}
    }
    assert {**published(kv, "pi4"), "at": before["at"]} == before


# -- hostnames and NodeIDs that disagree with the keys in Consul ----------------------------------------------


def nodes(site):
    return Engine(pi_url(site)).nodes()


def hostname(site, name, new):
    """Give a machine another hostname, as `hostnamectl` does, and wait until the swarm has seen it."""
    node_id = site.dockerds[name].info()["NodeID"]
    site.dockerds[name].run("hostname", new)
    until(lambda: any((node.id, node.hostname) == (node_id, new) for node in nodes(site)), 60, f"the hostname {new}")


@pytest.mark.long
def test_g09_a_known_node_is_released_from_a_hold_and_a_manual_pause_stays(site, kv):
    hostname(site, "pi4", "kitchen")
    try:
        node_id = published(kv, "pi4")["node_id"]
        Engine(pi_url(site)).update_node(node_id, plan.spec.hold("pause"))
        assert spec_of(site, node_id)[0] == "pause"
        assert reconcile(site, "pi1").changes["pi4"]["availability"] == {"old": "pause", "new": "active"}
        for availability in ("pause", "drain"):
            label(site, node_id, availability)
            assert reconcile(site, "pi1").changes == {}
            assert spec_of(site, node_id)[0] == availability
    finally:
        hostname(site, "pi4", "pi4")
    assert reconcile(site, "pi1").changes == {}
    assert spec_of(site, "pi4")[0] == "drain"


@pytest.mark.long
def test_hostnames_are_case_insensitive(site, kv):
    hostname(site, "pi4", "PI4")
    try:
        run = reconcile(site, "pi1")
        assert (run.changes, run.warnings) == ({}, []), run.comment
    finally:
        hostname(site, "pi4", "pi4")


@pytest.mark.long
def test_a_removed_nodes_key_with_the_same_nodeid_is_deleted_and_drains_no_node(site, kv):
    kv.put(NODES + "former", published(kv, "pi4"))
    run = reconcile(site, "pi1")
    assert run.changes == {"forgotten in Consul": ["former"]}, run.comment
    assert spec_of(site, "pi4")[0] == "active"


@pytest.mark.long
def test_claiming_another_nodes_nodeid_grants_nothing(site, kv):
    own, other = published(kv, "pi4"), published(kv, "pi3")["node_id"]
    kv.put(NODES + "pi4", {**own, "node_id": other, "previous": [own["node_id"]]})
    try:
        site.set_node("pi4", labels={"is": "pi4"})
        reconcile(site, "pi1")
        assert spec_of(site, "pi3") == ("active", {})
        assert {node.id for node in nodes(site)} >= {other, own["node_id"]}
    finally:
        kv.put(NODES + "pi4", own)


# -- leaving ------------------------------------------------------------------------------------------------


def absent(site, name, **arguments):
    return site.call(name, "state.single", "swarm.absent", "omega", **arguments).result()


@pytest.mark.long
def test_f30_a_manager_needed_for_the_quorum_refuses_to_leave(site):
    site.dockerds["pi2"].stop(signal.SIGKILL)
    try:
        seen = Engine(pi_url(site))
        until(lambda: not seen.find("pi2").reachable, 60, "pi2 to be seen as unreachable")
        before = writes(site)
        result = absent(site, "pi3")
        assert (result["result"], result["changes"]) == (False, {}), result["comment"]
        assert "1 of 2" in result["comment"]
        assert writes(site) == before
    finally:
        site.dockerds["pi2"].start()
        until(lambda: Engine(pi_url(site)).find("pi2").reachable, 60, "pi2 to be back")


@pytest.mark.long
def test_a_manager_with_remaining_tasks_does_not_leave_and_reports_that_it_is_drained(site, monkeypatch):
    monkeypatch.setattr(Engine, "running_tasks", lambda self, node_id: ["stubborn"])
    result = Minion(site, "pi3").state("swarm.absent", "omega", drain_timeout=0.1)
    assert (result["result"], "stubborn" in result["comment"]) == (False, True), result
    assert result["changes"] == {"availability": {"old": "active", "new": "drain"}}


@pytest.mark.long
def test_f30_a_manager_and_a_worker_leave_gracefully_and_their_entries_are_removed(site, kv):
    old = {name: published(kv, name)["node_id"] for name in ("pi3", "pi4")}
    before = writes(site), kv.list(PREFIX)
    ahead = absent(site, "pi3", test=True)
    assert ahead["result"] is None, ahead["comment"]
    assert (writes(site), kv.list(PREFIX)) == before
    begin = len(site.dockerds["pi3"].writes())
    for name, node_id in old.items():
        result = absent(site, name)
        assert result["result"] is True, result["comment"]
        assert name == "pi4" or result["changes"] == ahead["changes"]
        assert site.dockerds[name].info()["LocalNodeState"] == "inactive"
        assert (published(kv, name)["node_id"], published(kv, name)["previous"][-1]) == (None, node_id)
    steps = [line.split("?")[0].rpartition("/")[2] for line in site.dockerds["pi3"].writes()[begin:]]
    assert steps == ["update", "update", "leave"]

    seen = Engine(pi_url(site))
    until(lambda: {node.hostname for node in seen.nodes() if node.state == "down"} == {*old}, 40, "both to be down")
    del site.pillar["rpiomega"]["nodes"]["pi4"]
    runs = reconcile(site, "pi1", "pi2")
    assert sorted(node.hostname for node in seen.nodes()) == ["pi1", "pi2"]
    assert kv.list(NODES + "pi4") == []
    assert published(kv, "pi3")["node_id"] is None
    assert [run.changes for run in reconcile(site, "pi1", "pi2")] == [{}, {}], runs[0].comment
    again = absent(site, "pi3")
    assert (again["result"], again["changes"]) == (True, {})
    assert not [line for log in writes(site).values() for line in log if "force=1" in line or "force=true" in line]

    # The last one stays.
    assert absent(site, "pi2")["result"] is True
    result = absent(site, "pi1")
    assert (result["result"], "last manager" in result["comment"]) == (False, True)
    assert site.dockerds["pi1"].info()["LocalNodeState"] == "active"
