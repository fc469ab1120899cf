"""The plans of `deploy`, `update`, `restore app` and `rm`, on a simulated cluster."""

from dataclasses import replace

import pytest
from simulated_apps import (
    APP,
    ERROR,
    FAULTS,
    FOLDER,
    INTERRUPT,
    NEW,
    OLD,
    PHOTOS,
    TAG,
    TIMEOUT,
    Call,
    Interrupted,
    SimulatedCluster,
    bind,
    failing_runs,
    record_of,
    version_of,
)

from omega.apps.data.libraries import UNDECIDED
from omega.apps.images.images import Resolution
from omega.apps.images.registry_errors import NOT_FOUND, UNREACHABLE, RegistryProblem
from omega.apps.model.ownership import LIBRARY, OWN
from omega.apps.records.placement_history import Assignment
from omega.apps.records.record_store import StackRecord
from omega.apps.run.preflight import NodeReport
from omega.apps.run.release import Activation
from omega.apps.run.replicas import AUTO
from omega.plans.approval import admit, restored_record
from omega.plans.deploy import (
    DeployFacts,
    ask_uses,
    describe_changes,
    guess_libraries,
    paths_without_use,
    plan_deploy,
    with_data_plan,
    with_known_uses,
    with_removed,
)
from omega.plans.facts import read_running_state, reconcile, resolve_images, with_declared_volumes
from omega.plans.remove import RemovalFacts, plan_removal
from omega.plans.restore import AppRestoreOptions, prepare
from omega.plans.update import UpdateOptions, gather_app, gather_stack, plan_update
from omega.system import routes
from omega.system.errors import Failure, Refused
from omega.system.service_data import LABEL, VOLUME, Data

NEW_RECORD = record_of(version_of(NEW), route="store")
SOURCES = {f"{FOLDER}/changed": b"1", f"{FOLDER}/unchanged": b"2"}


def deployed(**fields):
    return SimulatedCluster(record_of(version_of(**fields)))


def assert_runs(cluster, image):
    """The node, the master and the swarm agree on the version."""
    assert cluster.running == {"a": image}
    assert cluster.record.version == cluster.nodes["a"].installed
    assert cluster.record.images == {TAG: image}
    assert cluster.record.routes == cluster.supervisor
    assert cluster.placement.holder(APP) == "a"


def writers(node):
    return {write.image for write in node.data[FOLDER]}


def notes(error):
    return "\n".join(getattr(error, "__notes__", []))


# -- deploy ------------------------------------------------------------------------------------------------


def deploy(cluster, record=NEW_RECORD, to_send=(f"{FOLDER}/changed",)):
    installed = cluster.nodes["a"].installed
    report = NodeReport(files_to_send=list(to_send), installed=installed.id if installed else "")
    plan = plan_deploy(
        DeployFacts(cluster.site, cluster.placement, record, cluster.record, report, SOURCES, upload=cluster.upload)
    )
    assert "hunter2" not in str(plan.notes + plan.phrases())
    plan.run(cluster)


@pytest.mark.parametrize("create", [SimulatedCluster, deployed])
def test_a_deployment_sends_the_changed_files_and_runs_its_version(create):
    cluster = create()
    deploy(cluster)
    assert_runs(cluster, NEW)
    assert cluster.record == NEW_RECORD
    assert cluster.nodes["a"].uploads == {f"{FOLDER}/changed": b"1"}
    assert Call("m", "deploy_supervisor") in cluster.calls


def test_only_a_new_app_or_a_new_data_path_requests_a_first_backup():
    cluster = SimulatedCluster()
    for binds in ([], [], [bind(PHOTOS)]):
        deploy(cluster, record_of(version_of(OLD, binds)))
    (_, first), (node, second) = cluster.backup_requests
    assert FOLDER in first.new
    assert (node, second.new) == ("a", [PHOTOS]) and FOLDER in second.volumes


@pytest.mark.parametrize("former", ["a", "b"])
def test_the_first_backup_knows_whether_a_removed_app_was_on_another_node(former):
    cluster = SimulatedCluster()
    cluster.assignments = [Assignment(former)]
    facts = DeployFacts(cluster.site, cluster.placement, NEW_RECORD, None, NodeReport())
    plan_deploy(with_removed(cluster, facts)).run(cluster)
    assert [request.was_elsewhere for _, request in cluster.backup_requests] == [former != "a"]


@pytest.mark.parametrize("change", [{}, {"image": NEW}, {"environment": {"MIGRATE": "yes"}}])
def test_a_deployment_saves_the_data_if_a_service_changes(change):
    cluster = deployed()
    old = cluster.record.version
    services = {name: service | change for name, service in old.services.items()}
    record = record_of(replace(old, compose=old.compose | {"services": services}))
    facts = DeployFacts(cluster.site, cluster.placement, record, cluster.record, NodeReport())
    plan_deploy(with_data_plan(cluster, facts)).run(cluster)
    assert bool(cluster.store_read_all(cluster.nodes["a"], APP)) == bool(change)


@pytest.mark.parametrize("fault", FAULTS)
def test_after_any_fault_of_a_good_update_no_write_is_lost_and_the_master_learns_the_version(fault):
    for cluster in failing_runs(deployed, update, fault):
        cluster.repair()
        reconcile(cluster, "a", cluster.record)
        assert_runs(cluster, cluster.running["a"])
        assert cluster.nodes["a"].data[FOLDER] == cluster.writes


@pytest.mark.parametrize("fields", [{"route": "store"}, {"permissions": {"privileged": ""}}])
def test_a_node_cannot_bring_back_a_version_with_other_routes_or_more_permissions(fields):
    cluster = deployed()
    cluster.save_earlier_record(APP, record_of(version_of(NEW), **fields))
    cluster.nodes["a"].installed = version_of(NEW)
    assert reconcile(cluster, "a", cluster.record).version == version_of(OLD)


@pytest.mark.parametrize("dry_run", [False, True])
def test_the_next_command_finishes_an_interrupted_deployment_with_its_routes_and_permissions(dry_run):
    cluster = deployed()
    record = replace(NEW_RECORD, permissions={"privileged": ""})
    cluster.faults[Call("m", "deploy_supervisor")] = INTERRUPT
    with pytest.raises(Interrupted):
        deploy(cluster, record)
    expected = cluster.record if dry_run else record
    cluster.dry_run = dry_run
    assert reconcile(cluster, "a", cluster.record) == record
    assert (cluster.record, cluster.supervisor) == (expected, expected.routes)


def test_a_node_cannot_finish_a_deployment_that_has_failed():
    cluster = deployed()
    cluster.crashing_images.add(NEW)
    with pytest.raises(Refused):
        deploy(cluster)
    cluster.nodes["a"].installed = NEW_RECORD.version
    assert reconcile(cluster, "a", cluster.record).version == version_of(OLD)


def with_uses(cluster, version, old):
    version = with_known_uses(version, old)
    return ask_uses(cluster, version, paths_without_use(version), guess_libraries(cluster, "a", version))


@pytest.mark.parametrize(
    ("answer", "photos", "rows"), [(None, LIBRARY, UNDECIDED), (True, LIBRARY, LIBRARY), (False, OWN, UNDECIDED)]
)
def test_the_owner_is_asked_once_whether_a_host_path_is_a_library(answer, photos, rows):
    cluster = SimulatedCluster()
    cluster.answer = answer
    first = with_uses(cluster, version_of(), None)
    second = with_uses(cluster, version_of(NEW, [bind(PHOTOS), bind("/mnt/rows")]), first)
    assert second.uses == {PHOTOS: photos, "/mnt/rows": rows}
    assert len(cluster.questions) == 2


@pytest.mark.parametrize(("earlier", "label"), [({}, OWN), ({PHOTOS: LIBRARY}, OWN), ({PHOTOS: OWN}, LIBRARY)])
def test_a_label_replaces_the_question_and_an_earlier_answer(earlier, label):
    cluster = SimulatedCluster()
    version = version_of()
    version.services["web"]["labels"][LABEL] = f"{label}:{PHOTOS}"
    assert with_uses(cluster, version, version_of(uses=earlier)).uses == {PHOTOS: label}
    assert not cluster.questions


def test_a_deployment_without_changes_only_starts_the_app():
    cluster = deployed()
    cluster.nodes["a"].running = None
    deploy(cluster, replace(cluster.record, created=2.0), to_send=[])
    assert_runs(cluster, OLD)
    assert [call.function for call in cluster.calls] == ["release_activate", "url_probe_request_all"]
    assert "up to date" in cluster.output[0]


@pytest.mark.parametrize(("route", "to_send"), [("store", []), ("shop", list(SOURCES))])
def test_a_changed_route_or_file_is_a_change(route, to_send):
    cluster = deployed()
    deploy(cluster, record_of(version_of(), route), to_send)
    assert "up to date" not in cluster.output[0]
    assert f"https://{route}.local" in cluster.output[1]


def test_a_deployment_replaces_a_lost_supervisor():
    cluster = deployed()
    cluster.supervisor = None
    deploy(cluster, cluster.record)
    assert_runs(cluster, OLD)


def test_a_remote_node_gets_no_label():
    cluster = SimulatedCluster()
    cluster.site = replace(cluster.site, remote=["a"])
    deploy(cluster)
    assert not cluster.labels


def test_a_first_version_that_is_only_slow_gets_its_supervisor_without_a_wait():
    cluster = SimulatedCluster()
    cluster.release_activate = lambda *arguments: Activation("timed out")
    with pytest.raises(Refused, match="timed out"):
        deploy(cluster)
    assert cluster.calls[-1] == Call("m", "submit_supervisor")


def test_a_first_version_with_a_failing_service_stays_and_shows_its_url():
    cluster = SimulatedCluster()
    cluster.release_activate = lambda *_: Activation("agent has ended", states={"web": "running", "agent": "down"})
    with pytest.raises(Refused):
        deploy(cluster)
    assert cluster.record == NEW_RECORD
    assert "https://store.local" in cluster.output[-1]


@pytest.mark.parametrize(("rejecting", "result"), [({NEW}, OLD), ({OLD, NEW}, NEW)])
def test_status_400_fails_a_deployment_and_rolls_back_to_a_version_without_it(rejecting, result):
    cluster = deployed()
    cluster.rejecting_images = rejecting
    with pytest.raises(Refused) as refusal:
        deploy(cluster, record_of(version_of(NEW)))
    assert refusal.value.kind == "rejected"
    assert "untrusted proxy" in cluster.logs[-1]
    assert_runs(cluster, result)


def test_a_rollback_keeps_a_service_stopped():
    cluster = deployed()
    cluster.nodes["a"].stopped = ["web"]
    cluster.silent_images.add(NEW)
    with pytest.raises(Refused):
        deploy(cluster)
    assert not cluster.running


def test_a_replicated_app_is_copied_and_keeps_running_if_that_fails():
    record = record_of(version_of(NEW, replicate=AUTO))
    cluster = deployed()
    cluster.faults[Call("a", "control_call_replica")] = ERROR
    with pytest.raises(Failure):
        deploy(cluster, record)
    assert_runs(cluster, NEW)
    deploy(cluster, record)
    assert cluster.nodes["b"].staged


@pytest.mark.parametrize(("mounts", "warns"), [([], True), ([bind(PHOTOS)], False), ([bind("/mnt")], False)])
def test_the_owner_is_warned_of_data_that_no_service_mounts_any_more(mounts, warns):
    lines = describe_changes(version_of(mounts=[bind(PHOTOS)]), version_of(mounts=mounts), "a", {})
    assert any(PHOTOS in line for line in lines) == warns


def test_the_changes_name_services_and_keys_without_values():
    old = version_of()
    new = version_of(replicate=AUTO)
    old.compose["services"]["cache"] = old.services["web"]
    new.compose["services"]["db"] = old.services["web"]
    new.services["web"]["environment"] = {"PASSWORD": "other"}
    new.services["web"]["user"] = "root"
    expected = ["~ replication: auto", "- service cache", "+ service db", "~ service web: environment, user"]
    assert list(describe_changes(old, new, "a", {})) == expected


@pytest.mark.parametrize(("backed_up", "expected"), [(["a"], f"backup of {PHOTOS}"), ([], "no backup")])
def test_the_owner_learns_whether_new_data_has_a_backup(backed_up, expected):
    cluster = deployed(mounts=[])
    cluster.site = replace(cluster.site, backed_up=backed_up)
    deploy(cluster)
    assert expected in str(cluster.output)


def test_a_failed_first_deployment_leaves_no_app_without_a_supervisor_and_no_data_without_a_label():
    for cluster in failing_runs(SimulatedCluster, deploy, ERROR):
        assert bool(cluster.running) == bool(cluster.supervisor)
        if cluster.writes:
            assert cluster.placement.holder(APP) == "a"


# -- update ------------------------------------------------------------------------------------------------


def update(cluster, options=None):
    options = options or UpdateOptions(TIMEOUT)
    plan = plan_update(gather_app(cluster, APP, cluster.record, options), options)
    plan.run(cluster)
    return plan


def test_an_update_follows_a_checkpoint_and_keeps_the_volumes_of_the_new_image():
    cluster = deployed()
    cluster.declared_volumes = {NEW: ["/cache"]}
    update(cluster)
    assert_runs(cluster, NEW)
    assert any("cache" in path for path in cluster.record.version.data_paths())
    assert update(cluster).is_empty
    assert len(cluster.nodes["a"].checkpoints) == 1


def test_an_update_does_not_start_an_app_whose_data_is_missing():
    cluster = deployed()
    cluster.nodes["a"].running = None
    cluster.nodes["a"].data.clear()
    with pytest.raises(Failure):
        update(cluster)
    assert not cluster.running


def test_a_stopped_app_is_not_updated():
    cluster = deployed()
    cluster.nodes["a"].stopped = ["web"]
    assert update(cluster).is_empty
    assert not cluster.nodes["a"].images


def test_a_dry_run_shows_the_update_and_pulls_nothing():
    cluster = deployed()
    cluster.dry_run = True
    options = UpdateOptions(TIMEOUT)
    plan = plan_update(gather_app(cluster, APP, cluster.record, options), options)
    assert not plan.is_empty
    assert "latest@222222222222" in str(plan.notes)
    assert "previous version and data if" in str(plan.phrases())
    assert "supervisor" not in str(plan.phrases())
    assert not cluster.nodes["a"].images


def test_an_image_that_was_not_pulled_keeps_the_volumes_of_its_predecessor():
    old = version_of().with_images({}, {OLD: ["/cache"]})
    assert with_declared_volumes(version_of(NEW), {}, old).paths() == old.paths()


def test_an_update_runs_where_the_app_is_after_a_failover():
    cluster = deployed(replicate=AUTO)
    cluster.record = replace(cluster.record, node="b")
    update(cluster)
    assert_runs(cluster, NEW)


def test_a_registry_must_answer_unless_it_never_had_the_image():
    registry = {TAG: Resolution(problem=RegistryProblem(UNREACHABLE, "no route"), is_local=True)}
    cluster = deployed()
    cluster.registry = registry
    with pytest.raises(Refused, match="no route"):
        update(cluster)

    cluster = deployed(image=TAG)
    cluster.registry = registry
    assert update(cluster).is_empty


def test_a_withdrawn_tag_keeps_its_pin_although_the_node_has_an_image_of_that_name():
    cluster = deployed()
    cluster.registry = {TAG: Resolution(problem=RegistryProblem(NOT_FOUND, "not found"), is_local=True)}
    with pytest.raises(Refused) as failure:
        update(cluster)
    assert failure.value.kind == NOT_FOUND
    assert_runs(cluster, OLD)


def test_each_image_is_pinned_or_has_an_error():
    cluster = deployed()
    cluster.registry["local"] = Resolution(problem=RegistryProblem(NOT_FOUND, "not found"), is_local=True)
    resolved = resolve_images(cluster, "a", [TAG, OLD, "local", "unknown"], {})
    assert resolved.pins == {TAG: NEW, OLD: OLD, "local": "local"}
    assert resolved.errors.keys() == {"local", "unknown"}


def test_a_stack_is_updated_after_a_backup_of_all_its_nodes():
    cluster = SimulatedCluster()
    stack = {"services": {"web": {"image": OLD}, "built": {"image": "built"}}}
    record = StackRecord(1.0, TIMEOUT, images={TAG: OLD}, compose=stack)

    def update_stack(*nodes):
        plan_update(gather_stack(cluster, APP, record, nodes, cluster.back_up), UpdateOptions(TIMEOUT)).run(cluster)

    cluster.backup_errors["a"] = "the bucket is full"
    for node in ("a", "without backups"):
        with pytest.raises(Refused):
            update_stack(node)
    assert not cluster.record

    cluster.backup_errors.clear()
    update_stack("a", "b")
    assert [backup.name for backup in cluster.backups] == ["a", "b"]
    assert cluster.record.compose == {"services": {"web": {"image": NEW}, "built": {"image": "built"}}}


@pytest.mark.parametrize("defect", ["crashing_images", "silent_images"])
@pytest.mark.parametrize("replicate", ["", AUTO])
@pytest.mark.parametrize("command", [deploy, update])
def test_a_failed_version_is_rolled_back_and_its_data_only_by_an_update(command, replicate, defect):
    cluster = deployed(replicate=replicate)
    supervisor = cluster.supervisor
    getattr(cluster, defect).add(NEW)
    with pytest.raises(Refused) as failure:
        command(cluster)
    assert_runs(cluster, OLD)
    assert cluster.supervisor == supervisor
    assert Call("m", "submit_supervisor") not in cluster.calls
    assert "rolled back" in notes(failure.value)
    if command is update:
        assert writers(cluster.nodes["a"]) == {OLD}
        assert "restore" not in notes(failure.value)
    else:
        assert cluster.nodes["a"].data[FOLDER] == cluster.writes


def test_a_failed_update_keeps_the_logs_out_of_the_error():
    cluster = deployed()
    cluster.crashing_images.add(NEW)
    with pytest.raises(Refused) as failure:
        update(cluster)
    assert "hunter2" in str(cluster.logs)
    assert "hunter2" not in f"{failure.value} {notes(failure.value)} {cluster.output}"


def test_an_update_whose_rollback_fails_too_says_so():
    cluster = deployed()
    cluster.silent_images.add(NEW)
    cluster.faults[Call("a", "release_roll_back")] = ERROR
    with pytest.raises(Refused) as failure:
        update(cluster)
    assert "release_roll_back" in notes(failure.value)


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("command", [deploy, update])
def test_after_a_failure_at_any_call_the_app_runs_with_all_its_data(command, fault):
    for cluster in failing_runs(deployed, command, fault):
        node = cluster.nodes["a"]
        assert cluster.error
        assert node.running
        assert node.data[FOLDER] == cluster.writes
        if fault == ERROR and not node.checkpoints:  # after a checkpoint, a version that is ready stays
            assert_runs(cluster, OLD)
        if command is update and not node.checkpoints:
            assert writers(node) == {OLD}

        cluster.repair()
        if cluster.record.version != node.installed:
            with pytest.raises(Refused):
                read_running_state(cluster, "a", cluster.record.version)
        deploy(cluster)
        assert_runs(cluster, NEW)


# -- restore app -------------------------------------------------------------------------------------------


def updated():
    cluster = deployed()
    cluster.back_up(["a"])
    update(cluster)
    cluster.calls.clear()
    return cluster


def restore(cluster, **options):
    plan = prepare(cluster, APP, AppRestoreOptions(TIMEOUT, **options))
    assert plan.needs_confirmation
    plan.run(cluster)


@pytest.mark.parametrize("is_new_card", [False, True])
def test_a_restore_starts_the_version_that_wrote_the_data(is_new_card):
    cluster = updated()
    if is_new_card:
        cluster.labels.clear()
    restore(cluster, node="a")
    assert_runs(cluster, OLD)
    assert writers(cluster.nodes["a"]) == {OLD}
    assert not cluster.warnings


def test_a_backup_that_lacks_a_path_needs_the_owners_word_and_leaves_that_path():
    cluster = updated()
    node = cluster.nodes["a"]
    del cluster.backups[0].data[PHOTOS]
    with pytest.raises(Refused, match=PHOTOS):
        restore(cluster)
    assert node.data[FOLDER] == cluster.writes
    restore(cluster, incomplete=True)
    assert writers(node) == {OLD}
    assert node.data[PHOTOS] == cluster.writes


def test_the_current_version_can_start_on_a_backup_whose_image_is_gone():
    cluster = updated()
    later = cluster.writes[-1]
    cluster.faults[Call("a", "images_pull")] = ERROR
    with pytest.raises(Failure) as failure:
        restore(cluster)
    assert "--current-version" in notes(failure.value)
    restore(cluster, current_version=True)
    assert_runs(cluster, NEW)
    assert later not in cluster.nodes["a"].data[FOLDER]


def test_a_dry_run_of_a_restore_names_its_paths_and_changes_nothing():
    cluster = updated()
    cluster.dry_run = True
    assert f"replace {FOLDER}, {PHOTOS} " in str(prepare(cluster, APP, AppRestoreOptions(TIMEOUT)).phrases())
    assert not {"release_settle", "images_pull", "store_open_incoming"} & {call.function for call in cluster.calls}


def test_a_restore_without_that_version_starts_the_current_one_with_a_warning():
    cluster = updated()
    cluster.history.clear()
    restore(cluster)
    assert_runs(cluster, NEW)
    assert cluster.warnings


@pytest.mark.parametrize("defect", ["crashing_images", "silent_images"])
def test_a_restored_version_that_fails_gives_way_to_the_current_version_and_data(defect):
    cluster = updated()
    before = list(cluster.writes)
    getattr(cluster, defect).add(OLD)
    with pytest.raises(Refused):
        restore(cluster)
    assert_runs(cluster, NEW)
    assert cluster.nodes["a"].data[FOLDER] == [
        write for write in cluster.writes if write in before or write.image == NEW
    ]


@pytest.mark.parametrize("defect", ["crashing_images", "silent_images"])
def test_on_a_new_card_a_restored_version_that_fails_is_not_replaced_by_the_newer_one(defect):
    cluster = updated()
    cluster.labels.clear()
    getattr(cluster, defect).add(OLD)
    with pytest.raises(Refused):
        restore(cluster, node="a")
    assert_runs(cluster, OLD)
    assert writers(cluster.nodes["a"]) == {OLD}


@pytest.mark.parametrize("fault", FAULTS)
def test_no_failure_of_a_restore_stops_the_app_loses_a_write_or_starts_the_newer_version_on_restored_data(fault):
    for cluster in failing_runs(updated, restore, fault):
        node = cluster.nodes["a"]
        assert cluster.error
        if cluster.running["a"] == OLD:
            assert writers(node) == {OLD}
        else:
            assert node.data[FOLDER] == cluster.writes
        cluster.repair()
        restore(cluster)
        assert_runs(cluster, OLD)
        kept = [write for _, data in node.checkpoints for write in data[FOLDER]]
        assert {*node.data[FOLDER], *kept} == set(cluster.writes)


@pytest.mark.parametrize(("at", "image"), [(0, OLD), (200, NEW)])
def test_a_repeated_restore_continues_with_its_backup_unless_the_owner_chooses_another(at, image):
    cluster = updated()
    cluster.faults[Call("a", "calls_stage")] = ERROR
    with pytest.raises(Failure):
        restore(cluster)
    cluster.back_up(["a"])
    restore(cluster, at=at)
    assert_runs(cluster, image)


@pytest.mark.parametrize("shared", [[], ["public:blog"], ["public:shop"], ["public:shop", "public:blog"]])
def test_a_restore_keeps_the_current_placement_and_publishes_no_route_again(shared):
    label = "traefik.http.routers.shop.entryPoints"
    earlier = record_of(version_of(), permissions={"public:shop": "", "privileged": ""})
    earlier.routes.entries[0]["public"] = True
    earlier.routes.labels[label] = routes.PUBLIC_HTTPS
    placed = {"replicate": AUTO, "disks": {PHOTOS: "/mnt"}}
    current = record_of(version_of(NEW, **placed), node="b", permissions=dict.fromkeys(shared, ""))

    if "public:shop" in shared:
        current = replace(current, routes=earlier.routes)

    record = admit(SimulatedCluster(), current, restored_record(earlier, current)).record

    assert (record.node, record.version) == ("b", version_of(**placed).rejecting(current.version.digests))
    assert "privileged" in record.permissions
    if "public:shop" in shared:
        assert (record.routes, record.permissions) == (earlier.routes, earlier.permissions)
    else:
        assert "public" not in record.to_text()


# -- rm ----------------------------------------------------------------------------------------------------


def with_old_copy():
    cluster = deployed()
    cluster.nodes["b"].data[FOLDER] = list(cluster.writes)
    return cluster


def remove(cluster, with_data=False):
    data = {name: {FOLDER: 1} if FOLDER in node.data else {} for name, node in cluster.nodes.items()}
    mounts = {f"bind mount {FOLDER}": ["a"], f"bind mount {PHOTOS}": ["a"]}
    facts = RemovalFacts(APP, bool(cluster.record), holder=cluster.placement.holder(APP), mounts=mounts, data=data)
    plan = plan_removal(facts, with_data, TIMEOUT)
    plan.run(cluster)
    return plan


def assert_data_is_kept(cluster):
    assert cluster.nodes["a"].data[FOLDER] == cluster.writes
    assert cluster.nodes["b"].data
    assert cluster.placement.holder(APP) == "a"
    assert cluster.history


def assert_all_is_deleted(cluster):
    assert not cluster.record
    assert not cluster.history
    assert not cluster.labels
    for node in cluster.nodes.values():
        assert FOLDER not in node.data
        assert not node.installed


@pytest.mark.parametrize("is_reachable", [True, False])
def test_a_removal_keeps_the_data_and_does_not_need_its_node(is_reachable):
    cluster = with_old_copy()
    cluster.nodes["a"].is_reachable = is_reachable
    assert "DELETE" not in str(remove(cluster).phrases())
    assert not cluster.record
    assert bool(cluster.nodes["a"].installed) != is_reachable
    assert bool(cluster.warnings) != is_reachable
    assert f"{FOLDER} on a" in str(cluster.output)
    assert f"rpiomega rm {APP} --volumes" in str(cluster.output)
    assert_data_is_kept(cluster)


def test_a_removal_with_data_announces_all_that_it_deletes_and_keeps():
    cluster = with_old_copy()
    phrases = remove(cluster, with_data=True).phrases()
    assert_all_is_deleted(cluster)
    assert [phrase.split()[0] for phrase in phrases if FOLDER in phrase] == ["DELETE", "DELETE"]
    assert [phrase.split()[0] for phrase in phrases if PHOTOS in phrase] == ["keep"]
    assert Call("m", "storage_delete") not in cluster.calls


@pytest.mark.parametrize("with_data", [False, True])
def test_a_removal_with_data_names_a_library_in_the_apps_folder(with_data):
    library = f"{FOLDER}/photos"
    facts = RemovalFacts(APP, is_deployed=True, version=version_of(NEW, [bind(library)], uses={library: LIBRARY}))
    assert (library in str(plan_removal(facts, with_data, TIMEOUT).notes)) == with_data


def test_an_app_whose_data_is_lost_is_removed_from_its_node_too():
    cluster = deployed()
    cluster.nodes["a"].data.clear()
    remove(cluster, with_data=True)
    assert_all_is_deleted(cluster)


def test_the_volumes_of_a_stack_are_deleted_with_their_labels():
    cluster = SimulatedCluster()
    for volume in ("shop_db", "blog_db"):
        cluster.nodes["a"].data[volume] = []
        cluster.labels[Data(VOLUME, volume).label] = "a"
    facts = RemovalFacts(APP, is_deployed=False, data={"a": {"shop_db": 1}})
    plan_removal(facts, True, TIMEOUT).run(cluster)
    assert list(cluster.nodes["a"].data) == ["blog_db"]
    assert list(cluster.labels) == [Data(VOLUME, "blog_db").label]


@pytest.mark.parametrize("fault", FAULTS)
def test_a_failed_removal_deletes_nothing_unasked_and_the_same_command_finishes_it(fault):
    for cluster in failing_runs(with_old_copy, remove, fault):
        assert_data_is_kept(cluster)
    for cluster in failing_runs(with_old_copy, lambda cluster: remove(cluster, with_data=True), fault):
        assert cluster.error
        cluster.repair()
        remove(cluster, with_data=True)
        assert_all_is_deleted(cluster)
