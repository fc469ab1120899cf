"""`history` and `rollback`, and the questions of `update` and `deploy`, on a simulated cluster."""

from dataclasses import replace

import pytest
from simulated_apps import (
    APP,
    FOLDER,
    INTERRUPT,
    NEW,
    OLD,
    PHOTOS,
    TAG,
    TIMEOUT,
    TREES,
    Call,
    Interrupted,
    record_of,
    version_of,
)
from test_app_plan_move import move
from test_app_plans import assert_runs, deploy, deployed, restore, update, writers

from omega.apps.data.model import COPY, FAILED, Checkpoint, DataPlan
from omega.apps.images.images import Resolution
from omega.apps.model.ownership import LIBRARY, OWN
from omega.apps.records import history, record_store
from omega.apps.run.preflight import NodeReport
from omega.plans import kept
from omega.plans.deploy import DeployFacts, plan_deploy, with_removed
from omega.plans.facts import read_images
from omega.plans.rollback import RollbackRequest, gather_rollback, plan_rollback, read_versions
from omega.plans.update import UpdateOptions, gather_app
from omega.system.errors import BadInput, Refused

NEWEST = f"{TAG}@sha256:{'3' * 64}"


@pytest.fixture
def cluster():
    """Version 1 is OLD, and the tag names NEW."""
    cluster = deployed()
    deploy(cluster, cluster.record)
    return cluster


def roll_back(cluster, version="", **options):
    request = RollbackRequest(TIMEOUT, version, **options)
    plan_rollback(gather_rollback(cluster, APP, request), request).run(cluster)


def restore_kept(cluster, **options):
    """Restore the newest entry."""
    kept.prepare_restore(cluster, APP, kept.list_kept(cluster)[-1].name, TIMEOUT, **options).run(cluster)


def publish(cluster, image):
    cluster.registry[TAG] = Resolution(image.partition("@")[2])


def refusal(command, cluster, *arguments, **options):
    """Return the kind of a refusal, which must come before anything stops."""
    cluster.calls.clear()
    with pytest.raises(Refused) as failure:
        command(cluster, *arguments, **options)
    assert not [
        call for call in cluster.calls if call.function.startswith("release_") and call.function != "release_settle"
    ]
    return failure.value.kind


def test_the_plan_names_each_path_that_keeps_its_current_data(cluster):
    update(cluster)
    data_plan = DataPlan(COPY, untouched={"/srv/shared": "it is shared"}, unsaved={"/srv/removed": "it was not saved"})
    cluster.data_plans_for_checkpoint = lambda *_: data_plan
    request = RollbackRequest(TIMEOUT, with_data=True)
    notes = "\n".join(plan_rollback(gather_rollback(cluster, APP, request), request).notes)
    assert notes.count("/srv/removed") == notes.count("/srv/shared") == 1


def test_data_that_cannot_be_saved_needs_the_owners_word(cluster):
    cluster.data_plans_for_update = lambda *_: DataPlan(problem="no space")
    assert refusal(update, cluster) == "no_checkpoint"
    update(cluster, UpdateOptions(TIMEOUT, with_backup=False))
    assert refusal(roll_back, cluster) == "no_checkpoint"
    cluster.answer = True
    roll_back(cluster)
    assert_runs(cluster, OLD)


def test_a_checkpoint_that_lacks_some_of_the_apps_own_data_needs_the_owners_word(cluster):
    cluster.data_plans_for_update = lambda *_: DataPlan(COPY, trees=TREES, unsaved={"/mnt/rows": "it is excluded"})
    assert refusal(update, cluster) == "partial_checkpoint"
    cluster.answer = True
    update(cluster)
    assert "/mnt/rows" in cluster.questions[-1]
    assert cluster.nodes["a"].checkpoints


@pytest.mark.parametrize("go_back", [roll_back, restore, restore_kept])
def test_a_library_stays_one_in_an_earlier_version(cluster, go_back):
    deploy(cluster, record_of(version_of(uses={PHOTOS: OWN})))
    cluster.back_up(["a"])
    update(cluster)
    cluster.record = record_of(version_of(NEW, uses={PHOTOS: LIBRARY}))
    go_back(cluster)
    assert_runs(cluster, OLD)
    assert cluster.record.version.uses == {PHOTOS: LIBRARY}


def test_a_restore_can_be_undone(cluster):
    cluster.back_up(["a"])
    update(cluster)
    written = set(cluster.writes)
    restore(cluster)
    restore_kept(cluster)
    assert_runs(cluster, NEW)
    assert written <= set(cluster.nodes["a"].data[FOLDER])


def test_the_copy_of_an_unfinished_restore_is_never_started(cluster):
    cluster.store_open_incoming(cluster.nodes["a"], APP, TREES, "a")
    assert refusal(restore_kept, cluster) == "no_data"


def test_d11_a_rollback_does_not_take_the_data_of_an_earlier_run_of_the_same_version(cluster):
    cluster.back_up(["a"])
    update(cluster)
    roll_back(cluster)
    restore(cluster)
    changed = version_of()
    changed.services["web"]["environment"]["MODE"] = "other"
    deploy(cluster, record_of(changed))
    assert refusal(roll_back, cluster, with_data=True) == "no_data"
    roll_back(cluster, "1", with_data=True)
    assert writers(cluster.nodes["a"]) == {OLD}


def test_a_moved_data_path_needs_its_own_option(cluster):
    cluster.declared_volumes = {OLD: [PHOTOS], NEW: ["/library"]}
    assert refusal(update, cluster, UpdateOptions(TIMEOUT, with_backup=False, retry=True)) == "data_path"
    update(cluster, UpdateOptions(TIMEOUT, new_data_path=True))
    assert_runs(cluster, NEW)


@pytest.mark.parametrize("is_removed", [False, True])
def test_a_deployment_asks_about_a_moved_data_path_also_after_rm(cluster, is_removed):
    cluster.declared_volumes = {OLD: [PHOTOS], NEW: ["/library"]}
    cluster.last_writer = cluster.record.version.id
    previous = None if is_removed else cluster.record
    record = record_of(version_of(NEW))
    known = read_images(cluster, "a", record.version, previous and previous.version)
    facts = DeployFacts(cluster.site, cluster.placement, record, previous, NodeReport(has_data=True), images=known)
    assert refusal(plan_deploy(with_removed(cluster, facts)).run, cluster) == "data_path"


@pytest.mark.parametrize("go_back", [roll_back, restore])
def test_a_rollback_stays_until_the_owner_asks_or_the_tag_moves_on(cluster, go_back):
    cluster.back_up(["a"])
    update(cluster)
    go_back(cluster)
    assert update(cluster).is_empty
    assert refusal(deploy, cluster) == "rolled_back"
    publish(cluster, NEWEST)
    update(cluster)
    assert_runs(cluster, NEWEST)
    publish(cluster, NEW)
    assert update(cluster).is_empty
    update(cluster, UpdateOptions(TIMEOUT, retry=True))
    assert_runs(cluster, NEW)
    assert not cluster.record.version.rejected


def test_each_rollback_goes_further_back_and_keeps_the_data(cluster):
    update(cluster)
    publish(cluster, NEWEST)
    update(cluster)
    for image in (NEW, OLD):
        roll_back(cluster)
        assert_runs(cluster, image)
    assert cluster.nodes["a"].data[FOLDER] == cluster.writes
    with pytest.raises(BadInput):
        roll_back(cluster)


def test_a_rollback_with_data_can_be_undone(cluster):
    update(cluster)
    written = set(cluster.writes)
    roll_back(cluster, with_data=True)
    assert writers(cluster.nodes["a"]) == {OLD}
    roll_back(cluster, "2", with_data=True)
    assert_runs(cluster, NEW)
    assert written <= set(cluster.nodes["a"].data[FOLDER])
    assert not cluster.record.version.rejected


@pytest.mark.parametrize("with_data", [False, True])
@pytest.mark.parametrize("defect", ["crashing_images", "silent_images"])
def test_a_failed_rollback_returns_the_current_version_and_data(cluster, defect, with_data):
    update(cluster)
    before = list(cluster.writes)
    getattr(cluster, defect).add(OLD)
    with pytest.raises(Refused):
        roll_back(cluster, with_data=with_data)
    assert_runs(cluster, NEW)
    later = [write for write in cluster.writes[len(before) :] if write.image == NEW]
    assert cluster.nodes["a"].data[FOLDER] == before + later
    assert not cluster.record.version.rejected


def test_after_a_move_a_rollback_names_the_node_of_its_checkpoint(cluster):
    update(cluster)
    move(cluster, "b")
    with pytest.raises(Refused) as refused:
        roll_back(cluster, with_data=True)
    commands = f"rpiomega move {APP} --to a && rpiomega rollback {APP} 1 --with-data && rpiomega move {APP} --to b"
    assert commands in refused.value.hint
    move(cluster, "a")
    roll_back(cluster, version="1", with_data=True)
    move(cluster, "b")
    assert writers(cluster.nodes["b"]) == {OLD}


def test_a_rollback_starts_neither_on_other_data_than_was_asked_for_nor_on_none(cluster):
    deploy(cluster)
    assert refusal(roll_back, cluster, with_data=True) == "no_data"
    for report in (NodeReport(has_data=False), NodeReport(has_data=True, new_paths=[PHOTOS])):
        cluster.preflight_inspect = lambda *_, report=report: report
        assert refusal(roll_back, cluster) == "cannot_roll_back"


@pytest.mark.parametrize("go_back", [roll_back, restore, restore_kept])
def test_d9_no_way_back_returns_a_permission_or_a_public_route_unasked(cluster, go_back):
    wide = record_of(version_of(), permissions={"privileged": "", "public:shop": ""})
    wide.routes.entries[0]["public"] = True
    deploy(cluster, wide)
    cluster.back_up(["a"])
    update(cluster)
    deploy(cluster)
    assert refusal(go_back, cluster) == "permission"
    go_back(cluster, allow=["privileged"])
    assert_runs(cluster, OLD)
    assert list(cluster.record.permissions) == ["privileged"]
    assert "public" not in str(cluster.supervisor)


@pytest.mark.parametrize("defect", ["crashing_images", "silent_images"])
def test_the_history_has_failed_attempts_and_a_rollback_skips_them(cluster, defect):
    getattr(cluster, defect).add(NEW)
    with pytest.raises(Refused):
        update(cluster, UpdateOptions(TIMEOUT, origin=history.AUTOMATIC))
    publish(cluster, NEWEST)
    update(cluster)
    rows = [(row.origin, row.outcome, row.is_current, row.data_time is not None) for row in read_versions(cluster, APP)]
    assert rows == [("deploy", "ok", False, True), ("automatic", "failed", False, False), ("update", "ok", True, False)]
    with pytest.raises(BadInput):
        roll_back(cluster, "2")
    roll_back(cluster)
    assert_runs(cluster, OLD)


def test_the_history_says_where_the_data_of_a_failed_version_is(cluster):
    cluster.crashing_images.add(NEW)
    with pytest.raises(Refused):
        update(cluster)
    entry = cluster.read_history(APP)[-1]
    failed = Checkpoint(APP, "1", COPY, entry.version, 1.0, location="/kept", reason=FAILED, release=entry.time)
    cluster.store_read_all = lambda node, app: [failed]
    assert [row.kept_data for row in read_versions(cluster, APP)] == ["", "/kept"]


def test_an_update_that_the_node_has_finished_alone_is_listed_and_can_be_rolled_back(cluster):
    cluster.calls.clear()
    cluster.faults[Call("m", "save_record")] = INTERRUPT
    with pytest.raises(Interrupted):
        update(cluster)
    first, last = read_versions(cluster, APP)
    assert (first.is_current, last.is_current, last.outcome) == (False, True, history.UNCONFIRMED)
    read_state = cluster.control_read_state
    cluster.control_read_state = lambda *args: replace(read_state(*args), deployed=last.time + 1)
    assert read_versions(cluster, APP)[-1].outcome == history.OK
    roll_back(cluster, with_data=True)
    assert update(cluster).is_empty
    assert_runs(cluster, OLD)


def test_failures_do_not_displace_a_working_version_from_the_history(cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(record_store, "HISTORY_LENGTH", 2)
    for time, outcome in enumerate([history.OK, history.UNCONFIRMED, history.FAILED, history.FAILED]):
        history.append(str(tmp_path), APP, replace(cluster.entries[0], time=time, outcome=outcome), "other")
        record_store.save(str(tmp_path), APP, cluster.record.to_text())
    assert [entry.number for entry in history.read(str(tmp_path), APP)] == [1, 3, 4]
    assert not record_store.read_earlier(str(tmp_path), APP, f"../{APP}.json")


def test_an_update_knows_that_its_image_has_failed_or_was_rolled_back(cluster):
    def facts():
        return gather_app(cluster, APP, cluster.record, UpdateOptions(TIMEOUT))

    cluster.crashing_images = {NEW}
    with pytest.raises(Refused):
        update(cluster)
    assert facts().earlier_failure.number == 2

    publish(cluster, NEWEST)
    assert (facts().earlier_failure, facts().has_rejected) == (None, False)
    update(cluster)
    roll_back(cluster)
    assert facts().has_rejected
