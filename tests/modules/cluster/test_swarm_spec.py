"""`swarm.cluster` and the rotation of the join tokens and the CA, on real daemons and a real Consul."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
import swarm_site
from consul_server import ConsulServer
from dockerds import Dockerds, missing
from salt.exceptions import CommandExecutionError
from swarm_catalog import Catalog
from swarm_minion import Minion
from swarm_site import Site, until

from omega.cluster.swarm import record as swarm_record
from omega.cluster.swarm import settings
from omega.cluster.swarm.api import Engine
from omega.cluster.swarm.record import RECORD, TOKEN, SwarmStore

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(bool(missing()), reason=missing() or "runs")]

ROLES = {"pi1": "manager", "pi2": "manager", "pi3": "worker"}
POOL = ["10.55.0.0/16"]


consul = swarm_site.consul


@pytest.fixture(scope="module")
def site(consul, tmp_path_factory):
    """One swarm for all tests here; each gives its settings back by `swarm`."""
    with Dockerds(list(ROLES)) as dockerds, Catalog(consul, dockerds) as catalog:
        site = Site(dockerds, ROLES, consul, tmp_path_factory.mktemp("site"))
        for name in ROLES:
            catalog.set(name)
        site.form(address_pool=tuple(POOL))
        yield site


@pytest.fixture(scope="module")
def minions(site):
    return {name: Minion(site, name) for name in ROLES}


@pytest.fixture(scope="module")
def engines(site):
    return {name: Engine(url) for name, url in site.sockets().items()}


@pytest.fixture(scope="module")
def first_spec(engines):
    return engines["pi1"].cluster()["Spec"]


@pytest.fixture
def swarm(site, engines, minions, first_spec):
    """The minions of a swarm with its first settings."""
    yield minions
    engines["pi1"].update_swarm(lambda spec: {**first_spec, "CAConfig": {**first_spec["CAConfig"], **_counter(spec)}})


def _counter(spec):
    counter = spec["CAConfig"].get("ForceRotate")
    return {"ForceRotate": counter} if counter else {}


def spec_of(engines, node="pi1"):
    return engines[node].cluster()["Spec"]


def apply(minion, **kwargs):
    return minion.state("swarm.cluster", "omega", **kwargs)


# -- settings -------------------------------------------------------------------------------------------------


def test_a_concurrent_change_is_preserved_and_the_update_retried(swarm, engines, monkeypatch):
    merged, others = settings.merged, [1, 2]

    def interrupted(spec, desired):
        if others:
            engines["pi2"].update_swarm(lambda spec: {**spec, "Labels": {"by": f"other-{others.pop()}"}})
        return merged(spec, desired)

    monkeypatch.setattr(settings, "merged", interrupted)
    ours = apply(swarm["pi1"], task_history=7)
    assert ours["result"] is True, ours["comment"]
    assert spec_of(engines)["Labels"] == {"by": "other-1"}
    assert spec_of(engines)["Orchestration"]["TaskHistoryRetentionLimit"] == 7


def test_only_one_of_concurrent_managers_applies_the_change(swarm):
    with ThreadPoolExecutor(3) as pool:
        results = list(pool.map(lambda name: apply(swarm[name], task_history=4, cert_expiry="40d"), ROLES))
    assert [result["result"] for result in results] == [True] * 3, results
    assert [result["changes"] for result in results if result["changes"]] == [
        {"task_history": {"old": 5, "new": 4}, "cert_expiry": {"old": "7776000s", "new": "3456000s"}}
    ]


def test_test_mode_matches_the_real_run_and_writes_nothing(site, swarm):
    desired = {"task_history": 0, "dispatcher_heartbeat": "7s"}
    written = site.dockerds["pi1"].writes()
    predicted = apply(swarm["pi1"], test=True, **desired)
    assert (predicted["result"], site.dockerds["pi1"].writes()) == (None, written)
    done = apply(swarm["pi1"], **desired)
    assert (done["result"], done["changes"]) == (True, predicted["changes"]), done["comment"]
    assert apply(swarm["pi1"], test=True, **desired)["changes"] == {}


@pytest.mark.parametrize("desired", [{"cert_expiry": "30m"}, {"cert_expiry": "soon"}, {"task_history": "many"}])
def test_a_wrong_setting_fails_and_nothing_is_changed(swarm, engines, desired):
    before = spec_of(engines)
    refused = apply(swarm["pi1"], **desired)
    assert (refused["result"], refused["changes"], spec_of(engines)) == (False, {}, before)


def test_the_address_pool_is_set_at_init_and_later_drift_is_reported(swarm, engines):
    assert engines["pi1"].cluster()["DefaultAddrPool"] == POOL
    assert engines["pi1"].cluster()["SubnetSize"] == 24
    assert not apply(swarm["pi1"], default_addr_pool=POOL).get("warnings")
    done = apply(swarm["pi1"], default_addr_pool=["10.56.0.0/16"])
    assert (done["result"], done["changes"], POOL[0] in done["warnings"][0]) == (True, {}, True)


# -- tokens and CA --------------------------------------------------------------------------------------------


def test_consul_follows_a_rotated_worker_token_and_learns_no_manager_token(site, swarm, engines, consul, caplog):
    caplog.set_level("DEBUG")
    kv, before = consul.client(), engines["pi1"].api.inspect_swarm()["JoinTokens"]
    assert swarm["pi1"].call("swarm.rotate_tokens", "worker") is True
    assert swarm["pi2"].call("swarm.rotate_tokens", "manager") is True
    after = engines["pi1"].api.inspect_swarm()["JoinTokens"]
    assert (before["Worker"] != after["Worker"], before["Manager"] != after["Manager"]) == (True, True)
    assert kv.get(TOKEN).json()["token"] == after["Worker"]
    assert not [entry.key for entry in kv.list("") if after["Manager"] in entry.text()]

    engines["pi1"].rotate_token("worker")  # as by hand: `docker swarm join-token --rotate worker`
    healed = swarm["pi2"].state("swarm.worker_token_published", "omega")
    assert healed["changes"] == {"worker token": {"old": "outdated", "new": "published"}}
    assert kv.get(TOKEN).json()["token"] == engines["pi1"].worker_token()
    assert "SWMTKN" not in json.dumps(healed) + site.logs() + caplog.text


def test_no_token_and_no_ca_is_rotated_without_a_consul_to_publish_it(site, swarm, consul):
    kv, written = consul.client(), site.dockerds["pi1"].writes()
    server = ConsulServer("alone", servers=2)
    with server.leaderless():
        alone = Minion(site, "pi1", **{**swarm["pi1"].changed, "rpiomega.consul_url": server.url})
        for call in (("swarm.rotate_tokens", "worker"), ("swarm.rotate_ca",)):
            with pytest.raises(CommandExecutionError, match="pi1: .*leader"):
                alone.call(*call)
    record = kv.get(RECORD)
    kv.put(RECORD, {**record.json(), "cluster_id": "another"})
    try:
        for call in (("swarm.rotate_tokens", "worker"), ("swarm.rotate_ca",)):
            with pytest.raises(CommandExecutionError, match="recorded in Consul"):
                swarm["pi1"].call(*call)
    finally:
        kv.put(RECORD, record.json())
    assert site.dockerds["pi1"].writes() == written


def test_a_token_is_rotated_by_one_manager_at_a_time(site, swarm, engines, consul, monkeypatch):
    kv, before = consul.client(), engines["pi1"].worker_token()
    monkeypatch.setattr(swarm_record, "ROTATION_WAIT", 1)
    with (
        SwarmStore(kv, "pi2").hold_rotation(),
        pytest.raises(CommandExecutionError, match="held by pi2"),
    ):
        swarm["pi1"].call("swarm.rotate_tokens", "worker")
    assert engines["pi1"].worker_token() == kv.get(TOKEN).json()["token"] == before


@pytest.mark.long  # a node is seen as down only after its heartbeats have failed
def test_the_ca_is_not_rotated_while_a_node_is_down(site, swarm, engines):
    site.dockerds["pi3"].stop()
    try:
        until(lambda: not engines["pi1"].find("pi3").ready, 60, "pi3 to be seen as down")
        before = spec_of(engines)
        with pytest.raises(CommandExecutionError, match="pi3"):
            swarm["pi1"].call("swarm.rotate_ca")
        assert spec_of(engines) == before
    finally:
        site.dockerds["pi3"].start()
