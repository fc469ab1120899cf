"""An update ends in the old or the new version, each with its own data. rsync and restic are real, Docker is not."""

import contextlib
import itertools
import json
import mmap
import os
import shutil
import time
from dataclasses import replace
from pathlib import Path

import pytest
import restic_program
import restic_repository
from simulated_docker import SimulatedNode, install, version_of

from omega.agent import rpc
from omega.apps.data import backends, data_plans, file_servers, kept, model, scope, shadow_upload, storage, store
from omega.apps.data.model import BACKUP, COPY, DISPLACED, FAILED, LIFETIME, ROLLBACK, UPDATE
from omega.apps.migrate import rsync
from omega.apps.model import naming, ownership
from omega.apps.run import control, journal, recovery, release, starter
from omega.apps.run.docker_api import AppError
from omega.apps.run.release import ReleaseOptions
from omega.apps.run.runtime import App
from omega.backup import releases, retention
from omega.backup.groups import BackupGroup
from omega.health.facts.model import FileSystem
from omega.repository import restic
from omega.repository.catalog import CHECKPOINT_TAG, DELETED_TAG, EXPIRING_TAG, PRECOPY_TAG
from omega.system import files, job, layout, service_data
from omega.system.errors import Cancelled, Failure
from rpiomega.health.doctor import storage as findings

REAL_RUN = App.run


class PowerCut(BaseException):
    pass


def create_node(root, patch):
    node = SimulatedNode(root, patch)

    def run(app, command, description):
        if command[0] == "sync":
            return 0, ""
        return REAL_RUN(app, command, description)

    patch.setattr(App, "run", run)
    patch.setattr(restic, "node_repository", lambda: node.repository)
    patch.setattr(rsync, "install_packages", lambda: None)
    patch.setattr(file_servers, "shares", dict)
    patch.setattr(files, "free_bytes", lambda path: 10**12)
    node.add_supervisor()
    return node


@pytest.fixture
def node(tmp_path, monkeypatch):
    return create_node(tmp_path, monkeypatch)


def set_up_backups(node):
    restic_repository.make(node.root / "repository")
    (node.root / "password").write_text(restic_repository.PASSWORD)
    url, password, cache = (str(node.root / name) for name in ("repository", "password", "cache"))
    node.repository = restic.Repository(url, password, cache=cache, program=restic_program.path())
    Path(layout.BACKUP_SETTINGS).write_text("{}")


def activate(version, checkpoint=COPY, source=""):
    """Release a version with the trees that a plan would get."""
    data_plan = data_plans.for_checkpoint(version, source) if source else data_plans.for_update(version)
    return release.activate(version, ReleaseOptions(0, checkpoint, data_plan.trees, source, time.time()))


def update(image, binds=(), checkpoint=COPY, restore=""):
    return activate(version_of(image, binds), checkpoint, restore)


def kept_of(reason):
    return [item for item in store.read_all("shop") if item.reason == reason]


def describe(*roots):
    found = {}
    for path in [*roots, *(path for root in roots for path in root.rglob("*"))]:
        status = path.lstat()
        found[path] = [status.st_mode, status.st_uid, status.st_gid]
        if path.is_file() and not path.is_symlink():
            found[path] += [path.read_bytes(), {name: os.getxattr(path, name) for name in os.listxattr(path)}]
    return found


def overwrite_unnoticed(path, text):
    before = path.stat()
    path.write_text(text)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def fail(*arguments):
    raise Failure("no space")


def cancel(seconds):
    raise Cancelled


@pytest.mark.parametrize(("image", "rolls_back"), [("unhealthy", False), ("crashing", True)])
def test_a_first_version_that_has_never_worked_is_returned_to_only_from_another_image(node, image, rolls_back):
    first = version_of("unhealthy")
    release.activate(first, ReleaseOptions(0))
    node.containers["web"]["Status"] = "Up (unhealthy)"
    second = version_of(image, service={"environment": {"PASSWORD": "corrected"}})
    trees = data_plans.for_update(second).trees
    release.activate(second, ReleaseOptions(0, COPY, trees, release=time.time(), may_retry=True))
    assert node.app.installed() == (first if rolls_back else second)
    assert bool(store.read_all("shop")) == rolls_back


@pytest.mark.parametrize(("kind", "small_size"), [(COPY, 0), (BACKUP, 0), (BACKUP, 10**6)])
def test_the_data_returns_as_it_was_at_the_stop_and_nothing_else_changes(node, tmp_path, monkeypatch, kind, small_size):
    monkeypatch.setattr(shadow_upload, "SMALL_SIZE", small_size)
    if kind == BACKUP:
        set_up_backups(node)
    data = tmp_path / "data"
    single = tmp_path / "single.db"
    inbox = tmp_path / "photos/in[box]"
    outside = tmp_path / "outside"
    for path in (data / "rows", data / "twin", data / "gone", data / "sub/file", single, inbox / "a", outside / "file"):
        files.write(str(path), path.name[:4])
    os.chown(data / "gone", 1234, 99)
    os.setxattr(data / "gone", "user.tag", b"1")
    data.chmod(0o2750)
    node.add_container("scanner", Mounts=[{"Source": str(inbox), "RW": True}])
    binds = [data, single, inbox.parent]
    update("old", binds)
    assert data_plans.for_update(version_of("new")).kind == kind
    expected = {}

    def stop_after_a_last_write(app, version, only=(), stop=App.stop):
        overwrite_unnoticed(data / "rows", "last")
        expected.update(describe(data, single))
        stop(app, version, only)

    with monkeypatch.context() as patch:
        patch.setattr(App, "stop", stop_after_a_last_write)
        result = update("new", binds, kind)
    overwrite_unnoticed(single, "next")
    overwrite_unnoticed(data / "rows", "next")
    (data / "gone").rename(data / "added")
    (data / "twin").unlink()
    os.link(data / "rows", data / "twin")
    shutil.rmtree(data / "sub")
    (data / "sub").symlink_to(outside)
    os.chown(data, 7, 7)
    data.chmod(0o700)
    for path in (inbox / "a", inbox / "b", outside / "file"):
        path.write_text("by others")
    expected.update(describe(inbox, outside))

    outcome = release.roll_back(version_of("old", binds), [], 0, result.checkpoint)
    assert node.running == {"db", "old"}, outcome
    assert describe(data, single, inbox, outside) == expected
    (failed,) = kept_of(FAILED)
    assert failed.location in outcome
    store.rewind(node.app, failed, 0)
    assert (data / "rows").read_text() == "next"


def test_an_update_pauses_the_services_that_it_does_not_change_and_uploads_after_the_start(node, monkeypatch):
    set_up_backups(node)
    update("old")
    node.containers["db"]["Mounts"] = [{"RW": True}]
    at_upload = []
    run = restic.run

    def watch(repository, arguments, *more, **options):
        assert node.containers["db"]["State"] == "running"
        if arguments[0] == "backup":
            at_upload.append(node.running)
        return run(repository, arguments, *more, **options)

    monkeypatch.setattr(restic, "run", watch)
    update("new", checkpoint=BACKUP)
    assert (node.starts, node.paused, at_upload) == (["db", "old", "new"], ["db"], [{"db", "new"}])
    (checkpoint,) = kept_of(UPDATE)
    assert checkpoint.snapshot and os.listdir(naming.kept_of("shop")) == [f"{checkpoint.id}.json"]


def test_a_checkpoint_whose_upload_has_failed_still_returns(node, monkeypatch):
    set_up_backups(node)
    monkeypatch.setattr(shadow_upload, "SMALL_SIZE", 0)
    update("old")
    with monkeypatch.context() as patch:
        patch.setattr(shadow_upload, "upload", fail)
        checkpoint = update("new", checkpoint=BACKUP).checkpoint
    assert kept_of(UPDATE)[0].is_pending
    assert not update("old", checkpoint=BACKUP, restore=checkpoint).error
    assert node.journal == ["db", "old", "db", "old"]


def test_what_a_paused_service_goes_on_writing_through_mmap_is_rewound_too(node, monkeypatch):
    update("old")
    shm = node.folder / "volumes/db/shm"
    shm.write_bytes(bytes(4096))
    with shm.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        mapped[0] = 1
        monkeypatch.setattr(backends, "CLOCK_SLACK", 0)
        checkpoint = update("new").checkpoint
        mapped[0] = 2
    release.roll_back(version_of("old"), [], 0, checkpoint)
    assert shm.read_bytes()[0] == 1


def test_compose_does_not_wait_for_a_health_check_that_only_a_pause_has_failed(node, monkeypatch):
    depends_on = {"depends_on": {"db": {"condition": "service_healthy"}}}
    activate(version_of("old", service=depends_on))
    node.containers["db"]["Status"] = "Up (unhealthy)"
    node.containers["db"]["details"]["Health"] = {"FailingStreak": 0, "Log": [{"ExitCode": 0}]}
    conditions = []

    def compose(app, version, *arguments):
        conditions.append(version.services["web"]["depends_on"]["db"]["condition"])

    monkeypatch.setattr(App, "compose", compose)
    node.app.start(version_of("new", service=depends_on))
    assert set(conditions) == {"service_started"}


def test_a_killed_update_does_not_leave_a_service_paused(node):
    update("old")
    journal.ReleaseJournal("", version_of("old"), version_of("new"), 0).enter(journal.SAVING)
    node.containers["db"]["State"] = "paused"
    recovery.attempt("shop")
    assert node.running == {"db", "old"}


@pytest.mark.parametrize(
    ("streak", "exit_codes", "state"), [(0, [0], "running"), (0, [], "starting"), (3, [0, 1, 1, 1], "unhealthy")]
)
def test_a_pause_does_not_make_a_service_unhealthy(node, streak, exit_codes, state):
    update("old")
    node.containers["db"]["Status"] = "Up (unhealthy)"
    probes = [{"ExitCode": code} for code in exit_codes]
    node.containers["db"]["details"]["Health"] = {"FailingStreak": streak, "Log": probes}
    assert node.app.service_states(version_of())["db"].state == state


def update_until(node, image, steps):
    """Update, and cut the power after so many writes, programs and runs of Compose. Return whether it was cut."""
    counter = itertools.count()

    def cutting(function):
        def step(*arguments):
            result = function(*arguments)
            is_in_memory = str(arguments[0]).startswith(layout.APP_RUNTIME)
            if not is_in_memory and next(counter) == steps:
                raise PowerCut
            return result

        return step

    with pytest.MonkeyPatch.context() as patch, contextlib.suppress(PowerCut):
        for owner, name in ((files, "write"), (App, "run"), (journal, "close")):
            patch.setattr(owner, name, cutting(getattr(owner, name)))
        patch.setattr(App, "compose", staticmethod(cutting(App.compose)))
        update(image)
        return False
    node.app.compose(version_of(), "stop")
    shutil.rmtree(node.app.runtime)
    return True


@pytest.mark.parametrize(("image", "first_step"), [("new", 8), ("crashing", 0)])  # the first steps are the same
def test_after_a_power_cut_at_any_step_a_version_runs_on_its_own_data(tmp_path_factory, image, first_step):
    phases = set()
    for steps in itertools.count(first_step):
        with pytest.MonkeyPatch.context() as patch:
            node = create_node(tmp_path_factory.mktemp("node"), patch)
            patch.setattr(backends.LocalCopy, "prepare", backends.Backend.prepare)  # only for speed
            update("old")
            if not update_until(node, image, steps):
                break
            phases.add(journal.phase("shop"))
            with contextlib.suppress(Failure):
                starter.start_once(node.app)
            recovery.attempt("shop")
            starter.start_once(node.app)

            (running,) = node.running - {"db"}
            assert node.app.installed() == version_of(running)
            assert storage.last_writer("shop") == version_of(running).id
            assert (image in node.journal) == (running == image)
            for writer in ("old", "new"):
                assert node.journal.count(writer) == node.starts.count(writer), f"a write was lost at step {steps}"
    assert journal.STARTING in phases
    assert (journal.RETURNING in phases) == (image == "crashing")


@pytest.mark.parametrize("step", ["prepare", "save"])
def test_without_its_checkpoint_a_version_does_not_start(node, monkeypatch, step):
    update("old")
    monkeypatch.setattr(backends.LocalCopy, step, fail)
    assert not update("new").has_run
    assert "new" not in node.starts
    assert node.running == {"db", "old"}
    assert not os.listdir(naming.kept_of("shop"))


def test_nothing_starts_until_the_data_has_returned(node, monkeypatch):
    update("old")
    with monkeypatch.context() as patch:
        patch.setattr(backends.LocalCopy, "restore", fail)
        update("crashing")
        commands = [
            lambda: control.stop("shop", []),
            lambda: control.start("shop", [], 0),
            lambda: release.uninstall("shop"),
            lambda: update("new"),
        ]
        for command in commands:
            with pytest.raises(Failure):
                command()
    monkeypatch.setattr(model, "LIFETIME", 0)
    store.expire()
    assert not node.running
    recovery.attempt("shop")
    assert node.journal == ["db", "old", "db", "old"]


def test_on_a_full_disk_what_the_failed_version_wrote_is_renamed_aside(node, monkeypatch):
    update("old")
    monkeypatch.setattr(files, "free_bytes", lambda path: 0)
    assert data_plans.for_update(version_of("new")).problem
    update("crashing")
    assert node.journal == ["db", "old", "db", "old"]
    (displaced,) = kept_of(DISPLACED)
    assert "crashing" in Path(displaced.place_of(str(node.folder / "journal"))).read_text()


@pytest.mark.parametrize("kind", [COPY, ""])
def test_the_owner_returns_to_a_checkpoint_only_with_the_version_that_wrote_it(node, kind):
    update("old")
    checkpoint = update("slow").checkpoint
    assert not update("older", restore=checkpoint).has_run
    assert not update("old", checkpoint=kind, restore=checkpoint).error
    assert node.journal == ["db", "old", "db", "old"]
    assert (store.read_all("shop")[-1].version == version_of("slow").id) == bool(kind)


def test_a_return_that_fails_leads_back_to_the_later_data(node):
    update("old")
    checkpoint = update("new").checkpoint
    node.start_errors.append(Failure("it does not start"))
    assert not update("old", restore=checkpoint).is_active
    assert node.journal == ["db", "old", "new", "db", "new"]


def pass_days(monkeypatch, days):
    later = time.time() + days * 86400
    with monkeypatch.context() as patch:
        patch.setattr(time, "time", lambda: later)
        store.expire()
    return later


def test_a_checkpoint_lasts_its_days_whatever_follows_it(node, monkeypatch):
    update("1")
    document = node.folder / "volumes/db/document"
    document.write_text("good")
    first = update("2").checkpoint
    document.write_text("damaged")
    for image in ("1", "2", "3", "4"):
        update(image)
    with monkeypatch.context() as patch:
        patch.setattr(files, "free_bytes", lambda path: 0)
        pass_days(patch, 13.9)
    assert not update("1", restore=first).error
    assert document.read_text() == "good"
    pass_days(monkeypatch, 14.1)
    assert not kept_of(UPDATE)
    storage.delete("shop")
    assert not os.listdir(layout.APP_DATA)


def test_a_checkpoint_of_the_first_format_stays_because_it_may_be_from_before_a_rollback(node, monkeypatch):
    update("old")
    store.write(replace(store.find(node.app, update("new").checkpoint), release=0.0))
    pass_days(monkeypatch, 400)
    assert kept_of(UPDATE)


@pytest.mark.parametrize("kind", [COPY, BACKUP])
@pytest.mark.parametrize("reason", [ROLLBACK, FAILED])
def test_an_edit_that_a_rewind_has_replaced_stays_until_the_owner_deletes_it(node, monkeypatch, kind, reason):
    if kind == BACKUP:
        set_up_backups(node)
    update("old")
    document = node.folder / "volumes/db/document"
    document.write_text("draft")
    checkpoint = update("new", checkpoint=kind).checkpoint
    document.write_text("final")
    if reason == ROLLBACK:
        update("old", checkpoint=kind, restore=checkpoint)
    else:
        release.roll_back(version_of("old"), [], 0, checkpoint)
    assert document.read_text() == "draft"

    later = pass_days(monkeypatch, 400)
    (entry,) = store.read_all("shop")
    if kind == BACKUP:
        assert entry.snapshot not in retention.expired_checkpoints(restic.snapshots(node.repository), later)
    store.rewind(node.app, entry, 0)
    assert document.read_text() == "final"

    kept.delete("shop", entry.id)
    if kind == BACKUP:
        assert entry.snapshot in retention.expired_checkpoints(restic.snapshots(node.repository), later)


@pytest.mark.parametrize(
    ("tags", "age", "expired"),
    [
        ([[CHECKPOINT_TAG, EXPIRING_TAG]], LIFETIME, []),
        ([[CHECKPOINT_TAG, EXPIRING_TAG]], 2 * LIFETIME, ["0"]),
        ([[CHECKPOINT_TAG]], 2 * LIFETIME, []),
        ([[CHECKPOINT_TAG], [f"{DELETED_TAG}0"]], LIFETIME, []),
        ([[CHECKPOINT_TAG], [f"{DELETED_TAG}0"]], 2 * LIFETIME, ["0"]),
        ([["a backup"], [f"{DELETED_TAG}0"]], 2 * LIFETIME, ["1"]),
    ],
)
def test_the_master_forgets_a_checkpoint_only_after_its_node(tags, age, expired):
    snapshots = [{"id": str(number), "time": "1970-01-01T00:00:00Z", "tags": item} for number, item in enumerate(tags)]
    assert retention.plan(snapshots, {"daily": 1}, age) == ([["forget", *expired]] if expired else [])


def test_the_master_keeps_the_precopies_that_a_backup_or_a_checkpoint_may_need():
    tags = {"superseded": [], "of a checkpoint": [EXPIRING_TAG], "newest": []}
    snapshots = [
        {"id": name, "time": f"1970-01-01T00:00:0{second}Z", "paths": ["/data"], "tags": [PRECOPY_TAG, *tags[name]]}
        for second, name in enumerate(tags)
    ]
    assert retention.stale_precopies(snapshots, LIFETIME) == ["superseded"]
    assert retention.stale_precopies(snapshots, 2 * LIFETIME) == list(tags)


def test_status_names_the_kept_data_on_a_full_disk(node):
    update("old")
    update("crashing")
    node.mounted.append("/mnt/other")
    assert not kept.names_on("/mnt/other")
    (finding,) = findings.file_systems("a", {"/": FileSystem(10, 9000, 50, False, kept=kept.names_on("/"))})
    assert f"shop {kept_of(FAILED)[0].name}" in finding.message
    assert "rpiomega kept rm" in finding.hint


@pytest.mark.parametrize("writer", ["nobody", "app", "samba", "library", "label", "no backup", "backup disk"])
def test_a_path_that_is_not_the_apps_alone_is_named_and_left_out(node, tmp_path, monkeypatch, writer):
    media = tmp_path / "rpiomega-home"
    labels = {service_data.LABEL: service_data.SHARED} if writer == "label" else {}
    version = version_of(binds=[media], service={"labels": labels})
    release.activate(version, ReleaseOptions(0))
    if writer == "app":
        other = version_of(binds=[media])
        other.compose.update(name="files", volumes={})
        del other.compose["services"]["db"]
        install(other)
    elif writer == "samba":
        monkeypatch.setattr(file_servers, "shares", lambda: {str(media): "Samba"})
    elif writer == "library":
        version.uses[str(media)] = ownership.LIBRARY
    settings = {"no backup": {"volumes": {str(media): "no"}}, "backup disk": {"disk": str(tmp_path), "cluster": "home"}}
    monkeypatch.setattr(backends.BackupSnapshot, "problem", lambda *_: "")
    Path(layout.BACKUP_SETTINGS).write_text(json.dumps(settings.get(writer, {})))
    found = data_plans.for_update(version)
    assert found.kind
    assert list(found.unsaved) == ([str(media)] if writer == "no backup" else [])
    assert list(found.untouched) == ([] if writer in ("nobody", "no backup") else [str(media)])
    assert (str(media) in [tree.path for tree in found.trees]) == (writer == "nobody")


@pytest.mark.parametrize("kind", [COPY, ""])
def test_a_backup_and_an_update_of_one_app_exclude_each_other(node, monkeypatch, kind):
    update("old")
    trees = scope.of(version_of()).own if kind else []
    request = rpc.Request.of(release.activate, version_of("new"), ReleaseOptions(0, kind, trees))
    group = BackupGroup("volume:shop", "pause", (str(node.folder),))
    monkeypatch.setattr(backends.LocalCopy, "prepare", backends.Backend.prepare)
    monkeypatch.setattr(releases, "RELEASE_TIMEOUT", 0)
    with releases.ReleaseLocks([group]).holding(group):
        rpc.execute(request, job.Caller(sleep=cancel))
    assert node.starts == ["db", "old"]

    update("slow")
    with pytest.raises(Failure) as failure, releases.ReleaseLocks([group]).holding(group):
        pass
    assert failure.value.kind == "updating"


def test_the_same_command_again_neither_stops_a_starting_version_nor_forgets_its_checkpoint(node):
    update("old")
    checkpoint = update("slow").checkpoint
    assert update("slow").checkpoint == checkpoint
    assert node.starts.count("slow") == 1


def test_a_version_does_not_fail_because_docker_is_silent(node):
    update("old")
    node.start_errors.append(AppError("silent", "timed out"))
    with pytest.raises(AppError):
        update("new")
    recovery.attempt("shop")
    assert node.running == {"db", "new"}
