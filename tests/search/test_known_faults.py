"""
Sequences that once lost data. Each step checks all invariants, so a test asserts only what is particular to it.

D1 to D14 were found by hand, and the last sections by trials and by the search.
"""

import functools
from pathlib import Path
from unittest import mock

import pytest

from omega.apps.migrate import answers, originals
from omega.apps.records import record_store
from omega.system import files, layout
from omega.system.errors import Failure
from tests.search import owner
from tests.search.home import MASTER, STORAGE, WORKER, volume_of
from tests.search.household import Cut, household
from tests.search.mutations import MUTATIONS
from tests.search.oracle import Violation
from tests.search.owner import Command, Compose

FILMS = "/srv/films"
PHOTOS = f"{STORAGE}/photos"


def done(command):
    assert not command.error, command.output
    return command


def cut(command):
    assert command.cut_at, command.output


def kept(home, reason):
    return [entry.name for entry in owner.kept_ls(home.world) if entry.reason == reason]


@pytest.mark.parametrize("mounts", [{FILMS: "shared"}, {FILMS: "ro"}, {}])
def test_d1_a_rollback_leaves_a_path_that_the_app_has_given_up(home, mounts):
    home.deploy("films", {FILMS: "own"})
    home.update("films")
    home.deploy("films", mounts)
    added = home.add_files()
    done(home.run("rollback films 1 --with-data"))
    assert {file for file in added if file.path.startswith(FILMS)} <= home.files_in(FILMS)


@pytest.mark.parametrize("has_bucket", [True, False])
def test_d2_a_rollback_leaves_a_disk_that_was_mounted_since(home, has_bucket):
    home.set_bucket(has_bucket)
    home.deploy("films", {FILMS: "own"})
    home.update("films")
    home.mount_disk(MASTER, f"{FILMS}/disk2")
    done(home.run("rollback films --with-data"))
    assert home.files_in(f"{FILMS}/disk2")


def test_d2_rm_does_not_empty_a_disk_in_the_folder(home):
    home.deploy("films")
    home.mount_disk(MASTER, f"{volume_of('films')}/disk2")
    assert home.run("rm films --volumes").error
    assert home.is_running("films")


def test_d3_a_cut_between_the_paths_of_a_restore_is_finished_and_not_backed_up(home):
    home.deploy("photos", {PHOTOS: "own"})
    monday = home.last_write("photos")
    home.run("backup now pi1")
    home.update("photos")
    cut(home.run("restore app photos", cut=Cut("os.rename /srv/rpiomega-data/photos/volumes", then="backup")))
    assert home.started_on("photos") == monday
    assert len(owner.backup_list(home.world)["photos"]) == 1


def test_d4_a_restore_leaves_an_app_inside_its_mount(home):
    home.deploy("films", {STORAGE: "own"})
    home.deploy("photos", {PHOTOS: "own"})
    home.run("backup now pi1")
    assert any(PHOTOS in line for line in done(home.run("restore app films")).plan)


@pytest.mark.parametrize("line", ["restore app films", "rollback films --with-data"])
def test_d4_nor_one_that_reaches_its_directory_through_a_bind_mount(home, line):
    home.world.nodes[MASTER].bind(f"{FILMS}/photos", "/mnt/photos")
    home.deploy("films", {FILMS: "own"})
    home.deploy("photos", {"/mnt/photos": "own"})
    home.run("backup now pi1")
    home.update("films")
    assert any(f"{FILMS}/photos" in line for line in done(home.run(line)).plan)


def test_d5_a_failed_update_returns_a_path_inside_another_apps_mount(home):
    home.deploy("films", {STORAGE: "own"})
    home.deploy("photos", {PHOTOS: "own"})
    before = home.last_write("photos")
    home.update("photos", is_bad=True)
    assert home.started_on("photos") == before


def test_d6_photos_from_during_a_failed_update_are_counted_and_never_expire(home):
    home.deploy("photos", {PHOTOS: "own"})
    update = home.update("photos", is_bad=True, is_uploading=True)
    home.pass_days(400)
    assert f"2 files in {PHOTOS}" in update.output[-1]
    done(home.run(f"kept restore photos {kept(home, 'displaced')[0]}"))
    assert len([file for file in home.files_in(PHOTOS) if file.path.endswith(".jpg")]) == 2  # one for each start


def test_d6_nor_do_the_files_that_a_failed_version_has_accepted_into_a_volume(home):
    home.deploy("photos")
    before = home.files_in(volume_of("photos"))
    home.update("photos", is_bad=True)
    home.pass_days(400)
    (entry,) = [entry for entry in owner.kept_ls(home.world) if entry.reason == "displaced"]
    accepted = {file for place, file in home.oracle.scan(MASTER).items() if place.startswith(entry.path)}
    assert accepted
    assert not accepted & before


def test_d6_photos_from_before_a_rollback_never_expire(home):
    home.deploy("photos", {PHOTOS: "own"})
    home.update("photos")
    home.add_files()
    done(home.run("rollback photos --with-data"))
    home.pass_days(400)
    assert [entry.reason for entry in owner.kept_ls(home.world)] == ["before-rollback", "displaced"]


def test_d7_rm_leaves_the_volume_from_before_rpiomega(home):
    with home.world.nodes[MASTER].entered():
        Path(home.world.engine.add_volume("films_db")["Mountpoint"], "diary").write_text("from Compose")
    deployment = done(home.deploy("films"))
    done(home.run("rm films --volumes"))
    with home.world.nodes[MASTER].entered():
        (original,) = home.world.engine.volumes.values()
        assert Path(original["Mountpoint"], "diary").read_text() == "from Compose"
    assert any(original["Name"] in line for line in deployment.output)


@pytest.mark.parametrize("grant", ["socket", "public"])
@pytest.mark.parametrize("line", ["restore app films", "rollback films 1", "kept restore films {}"])
def test_d9_no_way_back_grants_anything_unasked(home, line, grant):
    home.deploy("films", grants=(grant,))
    home.run("backup now pi1")
    home.deploy("films", image="good")
    command = home.run(line.format(*kept(home, "before-update")))
    assert any("--allow=" in text for text in command.output)
    assert not home.oracle.grants_of("films")


def test_d11_a_rollback_does_not_take_the_data_of_an_earlier_run_of_its_version(home):
    home.deploy("films")
    home.update("films")
    done(home.run("rollback films"))
    home.run("backup now pi1")
    done(home.run("restore app films"))
    home.deploy("films", variable=1, with_backup=False)
    assert home.run("rollback films --with-data").error.kind == "no_data"


def test_k5_a_changed_variable_can_be_undone_with_its_data(home):
    home.deploy("films")
    home.deploy("films", variable=1)
    done(home.run("rollback films --with-data"))


@pytest.mark.parametrize("step", ["os.rename /srv/films/", "compose up of films"])
def test_d12_a_move_whose_target_loses_power_is_named_and_can_go_back(home, step):
    home.deploy("films", {FILMS: "own"})
    cut(home.run("move films --to pi2", cut=Cut(step, WORKER)))
    assert "rpiomega move films" in home.finding_of("films").hint
    done(home.run("move films --to pi1"))
    assert home.node_of("films") == MASTER
    assert not owner.status(home.world)


def run_meanwhile(home, command, when):
    """Run a second command between two calls of the next one, as soon as `when` is true."""

    def between_calls():
        if when() and not command.output:
            owner.execute(home.world, command, lambda: None)

    home.between_calls = between_calls
    return command


def test_d13_restart_starts_nothing_during_a_move(home):
    home.deploy("films", {FILMS: "own"})
    restart = run_meanwhile(home, owner.Command("restart films"), lambda: not home.is_running("films"))
    done(home.run("move films --to pi2"))
    assert restart.error.kind == "locked"


def test_d13_nor_after_the_command_of_the_move_has_ended(home):
    home.deploy("films", {FILMS: "own"})
    cut(home.run("move films --to pi2", cut=Cut("call .*release.receive", "workstation")))
    assert home.run("restart films").error
    assert not home.is_running("films")
    home.repair()


def test_d13_the_second_of_two_deployments_at_once_asks_about_nested_mounts(home):
    home.publish("photos")
    second = owner.Command("deploy photos --node pi1", owner.Compose({PHOTOS: "own"}))
    run_meanwhile(home, second, lambda: home.node_of("films"))
    done(home.deploy("films", {STORAGE: "own"}))
    assert "--allow=" in second.error.hint
    assert not home.is_running("photos")


def test_d14_a_rollback_leaves_a_path_that_another_app_now_writes(home):
    home.deploy("films", {FILMS: "own"})
    home.update("films")
    home.deploy("photos", {FILMS: "own"})
    done(home.run("rollback films --with-data --allow=all"))


def test_d14_the_return_of_data_waits_for_its_disk(home):
    home.deploy("photos", {PHOTOS: "own"})
    before = home.last_write("photos")
    cut(home.update("photos", is_bad=True, cut=Cut(f"write {PHOTOS}", then="no disk")))
    assert not home.is_running("photos")
    home.repair()
    assert home.started_on("photos") == before


def test_d14_a_rollback_never_takes_the_data_of_a_failed_start(home):
    home.deploy("films")
    before = home.last_write("films")
    home.update("films", is_bad=True)
    assert home.run("rollback films 2 --with-data").error
    done(home.run("rollback films 1 --with-data"))
    assert home.started_on("films") == before


# -- found by an owner's trial -----------------------------------------------------------------------------


def test_rm_says_that_a_neighbour_will_rewind_the_path_that_it_keeps(home):
    home.deploy("films", {STORAGE: "own"})
    home.deploy("photos", {PHOTOS: "own"})
    assert [line for line in done(home.run("rm photos")).plan if PHOTOS in line and "films" in line]


def test_a_library_is_still_one_after_rm_and_a_new_deployment(home):
    home.deploy("films", {FILMS: "library"})
    home.run("backup now pi1")
    done(home.run("rm films"))
    done(home.deploy("films", {FILMS: "own"}))  # the answer, if it were asked again
    added = {file for file in home.add_files() if file.path.startswith(FILMS)}
    done(home.run("restore app films"))
    assert added <= home.files_in(FILMS)


def test_the_undo_of_a_restore_names_the_files_that_it_has_not_returned(home):
    home.deploy("films", {STORAGE: "own"})
    home.deploy("photos", {PHOTOS: "own"})
    home.run("backup now pi1")
    done(home.run("rm photos --volumes"))
    done(home.run("restore app films"))
    home.deploy("photos", {PHOTOS: "shared"})
    undo = done(home.run(f"kept restore films {kept(home, 'before-restore')[0]}"))
    (rest,) = kept(home, "displaced")
    assert any(rest in line for line in undo.output)


@pytest.mark.parametrize("use", ["library", "shared"])
def test_a_restore_returns_the_lost_files_of_a_library_that_is_not_empty(home, use):
    home.deploy("photos", {PHOTOS: use})
    added = {file for file in home.add_files() if file.path.startswith(PHOTOS)}
    home.run("backup now pi1")
    home.delete_files()
    done(home.run("restore app photos"))
    assert added <= home.files_in(PHOTOS)


def test_the_checkpoint_of_an_update_outlasts_a_rollback_and_the_way_forward(home):
    home.deploy("films")
    before = home.last_write("films")
    home.update("films")
    done(home.run("rollback films 1"))
    done(home.run("rollback films 2"))
    home.update("films")
    home.update("films")
    home.pass_days(13)
    done(home.run("rollback films 1 --with-data"))
    assert home.started_on("films") == before


@pytest.mark.parametrize("has_bucket", [True, False])
def test_an_edit_that_a_rollback_has_replaced_never_expires(home, has_bucket):
    home.set_bucket(has_bucket)
    home.deploy("films")
    home.update("films")
    edited = home.last_write("films")
    done(home.run("rollback films --with-data"))
    home.pass_days(400)
    done(home.run(f"kept restore films {kept(home, 'before-rollback')[0]}"))
    assert home.started_on("films") == edited


def leave_former_copy(home, grant):
    """The worker has a copy of a version with a permission that the app has given up since. Return its last write."""
    home.deploy("films", grants=(grant,), node=WORKER)
    home.run("backup now pi2")
    former = home.last_write("films")
    done(home.restore_elsewhere("films"))
    done(home.deploy("films", variable=1))
    return former


def test_a_rebuild_asks_before_a_former_copy_gets_its_permission_back(home):
    former = leave_former_copy(home, "socket")
    assert home.rebuild("--data films=pi2").error.kind == "permission"
    assert home.node_of("films") == MASTER
    done(home.rebuild("--data films=pi2 --allow=all"))
    assert (home.node_of("films"), home.started_on("films")) == (WORKER, former)
    done(home.update("films"))


def test_a_rebuild_keeps_the_route_of_a_former_copy_private(home):
    leave_former_copy(home, "public")
    done(home.rebuild("--data films=pi2"))
    assert home.node_of("films") == WORKER


def test_no_rebuild_begins_during_a_move(home):
    home.deploy("films", {FILMS: "own"})
    rebuild = run_meanwhile(home, owner.Command("rebuild --data films=pi1"), lambda: not home.is_running("films"))
    done(home.run("move films --to pi2"))
    assert rebuild.error.kind == "locked"


@pytest.mark.parametrize("step", [None, Cut("compose up", "workstation")])
def test_an_outdated_checkout_does_not_undo_a_deployment(home, step):
    home.deploy("films", grants=("socket",))
    home.deploy("films", variable=1, cut=step)
    assert home.deploy_from_second_checkout("films").error.kind == "unseen_changes"
    done(home.deploy_from_second_checkout("films", variable=2))
    done(home.deploy("films", variable=3))


def test_a_checkout_repeats_its_own_deployment_that_has_ended_before_the_plan(home):
    home.deploy("photos", {PHOTOS: "own"})
    assert not home.deploy_from_second_checkout("photos", variable=2, cut=Cut(4, "space")).plan
    home.repair()
    done(home.deploy_from_second_checkout("photos"))


def test_an_export_has_the_last_write_and_the_files_of_people(home):
    home.deploy("photos", {PHOTOS: "own"})
    home.add_files()
    done(home.export("photos"))
    assert home.is_running("photos")


def test_another_project_does_not_start_on_the_data_of_a_removed_app_unasked(home):
    home.deploy("films")
    before = home.last_write("films")
    done(home.run("rm films"))
    other = owner._project("films", Compose(), Path("/elsewhere"))
    with mock.patch.object(owner, "_project", lambda *_: other):
        assert home.run("deploy films").error.kind == "former_data"
        done(home.run("deploy films --allow=former-data"))
        done(home.run("rm films"))
        done(home.run("deploy films"))  # now it is the same project
    assert home.started_on("films") > before


@pytest.mark.parametrize("is_damaged", [False, True])
def test_another_project_does_not_start_on_the_data_of_a_failed_first_deployment_unasked(home, is_damaged):
    home.projects["films"] = Compose()
    home.publish("films")
    with mock.patch("omega.apps.run.runtime.App._up", side_effect=Failure("invalid volume specification")):
        assert home.run(f"deploy films --node {MASTER}").error
    if is_damaged:
        with home.world.nodes[MASTER].entered():
            files.write(record_store.history_path(layout.SECRETS, "films", "outline.json"), "{")
    other = owner._project("films", Compose(), Path("/elsewhere"))
    with mock.patch.object(owner, "_project", lambda *_: other):
        assert home.run(f"deploy films --node {MASTER}").error.kind == "former_data"
    done(home.run(f"deploy films --node {MASTER}" + (" --allow=former-data" if is_damaged else "")))


def test_a_master_with_a_full_card_still_lists_the_backups():
    with household(is_real=True) as home:
        home.deploy("films", node=WORKER)
        done(home.run(f"backup now {WORKER}"))  # the master has a cache of that repository from now on
        home.world.nodes[MASTER].fill("/")
        done(home.run(f"backup now {WORKER}"))
        assert len(owner.backup_list(home.world)["films"]) == 2


# -- the oracle ------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("mutation", "invariant", "scenario"),
    [
        ("D1", 2, functools.partial(test_d1_a_rollback_leaves_a_path_that_the_app_has_given_up, mounts={})),
        ("D2", 2, test_d2_rm_does_not_empty_a_disk_in_the_folder),
        ("D3", 3, test_d3_a_cut_between_the_paths_of_a_restore_is_finished_and_not_backed_up),
        ("D4", 2, test_d4_a_restore_leaves_an_app_inside_its_mount),
        ("D5", 3, test_d5_a_failed_update_returns_a_path_inside_another_apps_mount),
        ("D6", 1, test_d6_photos_from_before_a_rollback_never_expire),
        (
            "D9",
            5,
            functools.partial(test_d9_no_way_back_grants_anything_unasked, line="rollback films", grant="public"),
        ),
        ("D9", 5, test_a_rebuild_keeps_the_route_of_a_former_copy_private),
        ("expiry", 1, functools.partial(test_an_edit_that_a_rollback_has_replaced_never_expires, has_bucket=True)),
        ("pruning", 7, test_the_checkpoint_of_an_update_outlasts_a_rollback_and_the_way_forward),
        (
            "library",
            7,
            functools.partial(test_a_restore_returns_the_lost_files_of_a_library_that_is_not_empty, use="library"),
        ),
        ("checkout", 5, functools.partial(test_an_outdated_checkout_does_not_undo_a_deployment, step=None)),
    ],
)
def test_the_oracle_notices_a_fault_that_comes_back(home, monkeypatch, mutation, invariant, scenario):
    MUTATIONS[mutation](monkeypatch)
    with pytest.raises(Violation) as raised:
        scenario(home)
    assert raised.value.invariant == invariant


# -- found by the search -----------------------------------------------------------------------------------


def test_an_export_of_a_whole_disk_lacks_its_kept_data(home):
    home.deploy("films", {STORAGE: "own"})
    home.update("films", is_bad=True)
    done(home.export("films"))


def test_the_photos_on_a_disk_below_a_volume_do_not_make_that_a_library(home):
    home.deploy("films", {FILMS: "own"})
    before = home.last_write("films")
    home.update("films")
    home.mount_disk(MASTER, f"{volume_of('films')}/disk2")
    for _ in range(10):
        home.add_files()
    done(home.run("rollback films --with-data"))
    assert home.started_on("films") == before


def test_what_an_app_has_overwritten_may_expire_although_a_cut_rollback_has_shown_it(home):
    home.deploy("books", {"/srv/books": "own"})
    home.deploy("photos", {FILMS: "own"})
    home.update("books")
    cut(home.run("rollback books 1 --with-data", cut=Cut("os.chmod /srv/rpiomega-data/books$")))
    home.pass_days(15)
    assert not kept(home, "before-update")


def test_an_outdated_checkout_does_not_undo_a_first_deployment_that_has_failed(home):
    home.deploy("films", grants=("public",))
    done(home.run("rm films --volumes"))
    cut(home.deploy("films", cut=Cut("compose up")))
    assert home.deploy_from_second_checkout("films").error.kind == "unseen_changes"


def test_the_hints_lead_out_of_a_cut_move_and_a_cut_rm(home):
    home.deploy("photos", {PHOTOS: "own"})
    cut(home.run("move photos --to pi2", cut=Cut("call .*release.receive", "workstation")))
    cut(home.run("rm photos", cut=Cut(4, "workstation")))
    home.repair()
    assert not home.problem_of("photos")


def test_kept_data_that_a_cut_has_half_deleted_is_not_offered(home):
    home.deploy("films")
    home.run("backup now pi1")
    done(home.run("restore app films"))
    cut(home.kept("rm", "films", -1, cut=Cut("os.rmdir volumes")))
    assert not kept(home, "before-restore")


def test_a_rollback_names_a_path_that_a_move_has_left_behind(home):
    home.deploy("photos", {FILMS: "library"})
    home.update("photos")
    done(home.run("move photos --to pi2"))
    home.deploy("photos", {PHOTOS: "own"})
    done(home.run("move photos --to pi1"))
    refusal = home.run("rollback photos 1 --with-data").error
    assert FILMS in refusal.message and "rpiomega kept ls photos" in refusal.hint


def test_a_restore_on_another_node_asks_before_it_displaces_the_files_there(home):
    home.deploy("films", {STORAGE: "own"}, node=WORKER)
    home.add_files()
    home.run("backup now pi2")
    assert home.restore_elsewhere("films").error.kind == "former_data"


def test_a_cut_rm_leaves_no_half_of_the_data_for_the_next_deployment(home):
    home.deploy("films")
    cut(home.run("rm films --volumes", cut=Cut(r"os.remove films\.00002\.row")))
    done(home.deploy("films"))


def test_a_second_rm_deletes_what_a_cut_has_left(home):
    home.deploy("films")
    cut(home.run("rm films --volumes", cut=Cut(r"os.remove films\.state")))
    done(home.run("rm films --volumes"))
    assert not home.oracle.scan(MASTER)


def test_status_names_an_app_whose_first_deployment_has_lost_its_command(home):
    cut(home.deploy("films", cut=Cut("compose up", "workstation")))
    home.repair()
    assert home.is_running("films")


def test_a_restart_after_a_cut_does_not_keep_a_bad_update_from_being_rolled_back(home):
    home.deploy("films")
    before = home.last_write("films")
    cut(home.update("films", is_bad=True, cut=Cut("compose up", then="restart")))
    assert home.is_running("films")
    assert home.started_on("films") == before


def test_status_does_not_advise_a_restore_while_the_label_is_between_two_nodes(home):
    home.deploy("films")
    cut(home.run("move films --to pi2", cut=Cut("POST /nodes/pi2", "all")))
    assert {finding.hint for finding in owner.status(home.world)} == {"rpiomega move films --to pi1"}
    home.repair()


def test_status_names_an_arrival_that_a_full_card_has_stopped(home):
    home.deploy("films")
    cut(home.run("move films --to pi2", cut=Cut("os.mkdir /var/lib/rpiomega/apps/films", "space")))
    assert home.finding_of("films").node == WORKER
    home.repair()


def test_status_names_a_rollback_that_is_stuck_while_the_app_runs(home):
    home.deploy("films")
    cut(home.deploy("films", variable=1, cut=Cut("os.rename /var/lib/rpiomega/releases", "space"), with_backup=False))
    assert home.is_running("films")
    assert home.finding_of("films")
    home.repair()


def test_a_checkpoint_that_lacks_an_own_path_is_not_restored_unasked(home):
    home.deploy("films", {FILMS: "own"})
    home.deploy("films", image="good")  # its checkpoint has only what both versions own
    home.deploy("films", {FILMS: "own"}, with_backup=False)
    assert home.run("rollback films 1 --with-data").error.kind == "partial_checkpoint"
    assert home.kept("restore", "films", -1).error.kind == "partial_checkpoint"


def test_a_recovery_creates_no_directory_in_place_of_an_absent_disk(home):
    home.deploy("photos", {PHOTOS: "library"})
    cut(home.update("photos", cut=Cut("compose stop", then="no disk")))
    home.add_files()  # the disk would hide them
    home.repair()


def test_a_backup_from_while_the_disk_was_absent_is_not_restored_unasked(home):
    home.deploy("photos", {PHOTOS: "own"})
    home.run("backup now pi1")
    home.boot_without(MASTER, STORAGE)
    home.run("backup now pi1")
    home.run("backup now pi1")
    home.repair()
    assert home.run("restore app photos").error.kind == "incomplete_backup"


def test_the_first_backup_of_an_app_fails_without_its_disk(home):
    home.deploy("photos", {PHOTOS: "own"})
    home.boot_without(MASTER, STORAGE)
    assert STORAGE in home.run("backup now pi1").output[0]


def test_a_restore_replaces_the_own_data_of_the_nodes_version_also_if_the_master_has_recorded_another(home):
    home.deploy("photos", {PHOTOS: "own", FILMS: "own"}, grants=("socket",), node=WORKER)
    lost_answer = Cut("answer .*record_store.save$")
    cut(home.deploy("photos", {PHOTOS: "ro", FILMS: "own"}, variable=1, cut=lost_answer, with_backup=False))
    home.run("backup now pi2")
    assert any(PHOTOS in line and "replaces" in line for line in done(home.run("restore app photos --allow=all")).plan)


def test_an_import_whose_undo_was_cut_does_not_take_its_own_copy_for_other_data(home):
    home.run_original("photos", "pi1")
    assert home.import_original("pi2", differs=True, cut=Cut("os.rename .*rpiomega-kept/.*writes.log")).cut_at
    home.import_original("pi2")


def test_an_interrupted_import_does_not_take_its_copy_of_an_external_volume_for_other_data(home):
    home.run_original("photos", "pi1", external="media")
    assert home.import_original("pi2", cut=Cut("call .*set_phase")).cut_at
    home.import_original("pi2")


def test_an_import_is_no_success_if_the_original_runs_again(home):
    home.run_original("photos", "pi1")

    def start_original():
        if "photos" in home.world.swarm.supervisors:
            home.original.container["State"] = "running"

    command = Command("import pi1 photos --node pi2 --allow=all", home.original.compose)
    with mock.patch.object(answers, "_probe", home.original.answers):
        owner.execute(home.world, command, start_original)
    assert home.original.is_running
    assert command.error


def test_an_old_host_cannot_pass_its_project_off_as_the_interrupted_import_of_another_app(home):
    other = owner._project("photos", Compose(), Path("/elsewhere"))
    with mock.patch.object(owner, "_project", lambda *_: other):
        home.deploy("photos", node="pi2")
    record = home.world.swarm.supervisors["photos"]
    with home.world.nodes["pi1"].entered():
        home.world.engine.add_original("photos", "/srv/photos", {"/db": "photos_db"}, {})["State"] = "exited"
        files.write("/srv/photos/compose.yaml", "")
        originals._write("photos", originals.Handover(originals.HANDED_OVER, "pi2"))
    assert home.run("import pi1 photos --allow=all").error
    assert home.world.swarm.supervisors["photos"] == record


def test_an_app_that_answers_otherwise_after_a_resumed_import_can_be_removed(home):
    home.run_original("photos", "pi1")
    assert home.import_original("pi2", differs=True, cut=Cut("call .*await_same")).cut_at
    assert home.import_original("pi2", differs=True).error
    assert not home.run("rm photos").error
    assert not home.is_running("photos")


def test_an_app_does_not_move_onto_the_volume_of_its_original(home):
    home.run_original("films", "pi2")
    home.import_original("pi2")
    done(home.run("move films --to pi1"))
    done(home.run("rm films --volumes"))
    done(home.deploy("films", {FILMS: "own"}, node="pi1"))
    assert home.run("move films --to pi2").error

    engine = home.world.engines["pi2"]
    del engine.containers["films_original"]
    assert home.run("move films --to pi2").error
    del engine.volumes["films_db"]
    home.original = None
    done(home.run("move films --to pi2"))


def test_a_version_starts_only_once_the_master_has_noted_the_attempt(home):
    """The next deployment could not tell that the new permission was approved, and started the old image again."""
    home.deploy("films", {FILMS: "own"}, node=WORKER)
    cut(home.deploy("films", {FILMS: "own"}, grants=("socket",), image="good", cut=Cut("os.rename .*index.json")))
    done(home.deploy("films", {FILMS: "own"}))
