"""The plans of `kept` and `start --without-quorum`, and the routes of an app without a quorum."""

import pytest
from simulated_apps import ADDRESSES, APP, NEW, OLD, TIMEOUT, SimulatedCluster, record_of, version_of

from omega.apps.data.kept import KeptData
from omega.apps.data.model import NODE, REPLACED
from omega.apps.run import saved_routes
from omega.apps.run.replicas import AUTO, PoolState, Replicas, ReplicaState
from omega.backup.restore.calls import UndoReport
from omega.plans import kept
from omega.plans.cluster import SiteFacts
from omega.plans.move_replica import SwitchPrimary
from omega.plans.override import plan_override
from omega.replication import direct_routes
from omega.system.errors import BadInput, Refused

SITE = SiteFacts(ADDRESSES, managers=list(ADDRESSES), has_pools=True)
LABELS = {
    "traefik.http.routers.shop.rule": "Host(`shop.local`)",
    "traefik.http.routers.shop.service": "Web",
    "traefik.http.routers.shop.entryPoints": "websecure,public",
    "traefik.http.services.Web.loadbalancer.server.port": "8000",
}


def replicas_of(nodes, **fields):
    return Replicas({node: PoolState(apps={APP: ReplicaState(2, "a", "b", **fields)}) for node in nodes})


def cluster_with_snapshot(holders, mode=AUTO, leased=True, **fields):
    cluster = SimulatedCluster(record_of(version_of(NEW, replicate=mode)))
    cluster.site = SITE
    cluster.replicas = replicas_of(ADDRESSES, leased=leased)
    old = record_of(version_of(OLD, replicate=AUTO), **fields)
    cluster.history[old.version.id] = old
    snapshot = KeptData(APP, "kept-1", 1.0, "/pool", version=old.version.id)
    cluster.kept_read_all = lambda node: [snapshot] if node.name in holders else []
    cluster.replicas_primaries = lambda node: [APP] if node.name == "a" else []
    return cluster


@pytest.mark.parametrize(("stage", "warnings"), [("off", 1), ("booting", 1), ("comparing", 1), ("done", 0)])
def test_an_empty_list_comes_with_a_warning_until_the_former_primary_has_compared_its_data(stage, warnings):
    cluster = cluster_with_snapshot("")
    if stage == "off":
        del cluster.replicas.pools["b"]
    elif stage == "booting":
        cluster.replicas.pools["b"] = PoolState("the pool is not mounted")
    elif stage == "comparing":
        cluster.replicas_primaries = lambda node: [APP] if node.name in "ab" else []
    assert kept.list_kept(cluster, APP) == []
    assert len(cluster.warnings) == warnings


@pytest.mark.parametrize(("holder", "leased", "moves"), [("a", True, False), ("b", True, True), ("b", False, False)])
def test_a_restore_runs_the_snapshots_version_on_its_node(holder, leased, moves):
    plan = kept.prepare_restore(cluster_with_snapshot(holder, leased=leased), APP, "kept-1", TIMEOUT)
    record = plan.operations[-1].release.record
    assert (record.node, record.version.images) == (holder, [OLD])
    assert plan.needs_confirmation
    assert any(isinstance(operation, SwitchPrimary) for operation in plan.operations) == moves


def test_d9_a_snapshots_version_gets_no_permission_back_unasked():
    cluster = cluster_with_snapshot("b", permissions={"privileged": ""})
    plan = kept.prepare_restore(cluster, APP, "kept-1", TIMEOUT)
    cluster.calls.clear()
    with pytest.raises(Refused, match="privileged"):
        plan.run(cluster)
    assert not cluster.calls
    assert not kept.prepare_restore(cluster, APP, "kept-1", TIMEOUT, ["privileged"]).questions


def test_a_plain_app_is_not_restored():
    with pytest.raises(Refused):
        kept.prepare_restore(cluster_with_snapshot("b", mode=""), APP, "kept-1", TIMEOUT)


def test_an_ambiguous_name_deletes_nothing():
    cluster = cluster_with_snapshot("ab")
    with pytest.raises(BadInput):
        kept.prepare_deletion(cluster, APP, "kept-1")
    assert kept.prepare_deletion(cluster, APP, "b:kept-1").operations[0].item.node == "b"


def test_a_copy_of_an_earlier_release_is_listed_and_deleted_under_the_name_of_its_node():
    cluster = cluster_with_snapshot("")
    replaced = KeptData("", "before-restore-1", 1.0, "/home/pi.before-restore-1", REPLACED)
    cluster.kept_read_all = lambda node: [replaced] if node.name == "b" else []
    deleted = []
    cluster.kept_delete_replaced = lambda node, name: deleted.append((node.name, name))
    with pytest.raises(Refused):
        kept.prepare_restore(cluster, "b", replaced.name, TIMEOUT)
    kept.prepare_deletion(cluster, "b", replaced.name).run(cluster)
    assert deleted == [("b", replaced.name)]


def test_a_nodes_checkpoint_is_restored_and_deleted_on_that_node():
    cluster = cluster_with_snapshot("")
    replaced = KeptData("", "replaced-7", 7.0, "/kept/7", REPLACED, checkpoint="7", is_of_node=True)
    cluster.kept_read_all = lambda node: [replaced] if node.name == "b" else []
    changes = []

    def undo_restore(node, checkpoint_id, dry_run):
        if not dry_run:
            changes.append((node.name, checkpoint_id))
        return UndoReport(["restart shop_web"], [])

    cluster.calls_undo_restore = undo_restore
    cluster.kept_delete = lambda node, *arguments: changes.append((node.name, *arguments))
    plan = kept.prepare_restore(cluster, "b", replaced.name, TIMEOUT)
    assert (plan.operations[0].describe(), changes) == (["restart shop_web"], [])
    plan.run(cluster)
    kept.prepare_deletion(cluster, "b", replaced.name).run(cluster)
    assert changes == [("b", "7"), ("b", NODE, "7")]


@pytest.mark.parametrize(("nodes", "kind"), [("", "no_node"), ("bm", "not_alone"), ("m", "no_copy")])
def test_an_override_is_only_for_a_last_manager_with_data(nodes, kind):
    with pytest.raises(Refused) as raised:
        plan_override(SITE, replicas_of(nodes, copy_age=60), APP, TIMEOUT)
    assert raised.value.kind == kind


def test_a_direct_route_is_private():
    http = direct_routes.configuration(APP, LABELS, {"8000": 4711})["http"]
    (router,) = http["routers"].values()
    assert router["entryPoints"] == ["websecure"]
    assert http["services"][router["service"]]["loadBalancer"]["servers"] == [{"url": "http://127.0.0.1:4711"}]


@pytest.mark.parametrize(("option", "is_served"), [("tls", True), ("Middlewares", False), ("tls.options", False)])
def test_an_app_is_not_served_without_the_protection_of_any_router(tmp_path, monkeypatch, option, is_served):
    monkeypatch.setattr(saved_routes, "PATH", str(tmp_path / "services.json"))
    labels = {**LABELS, f"traefik.http.routers.admin.{option}": "true"}
    saved_routes.save([{"Spec": {"Name": f"{APP}_supervisor", "Labels": labels}}])
    assert bool(saved_routes.urls(APP)) == is_served
