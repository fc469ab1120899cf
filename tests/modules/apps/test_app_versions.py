"""`deploy`, `update` and `restore app` on a real engine: which version runs afterwards, and with which data."""

import json
import os
import signal

import app_site
import pytest
from app_project import Project

from omega.apps.images.image_versions import OCI_VERSION
from omega.apps.records import in_progress
from omega.system import layout
from omega.system.files import try_lock


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with app_site.running(["pi1"], tmp_path_factory.mktemp("workstation")) as site:
        yield site


@pytest.fixture(scope="module")
def shared_app(site):
    with Project(site, "shared") as project:
        project.main["volumes"].append("./settings:/settings:ro")
        project.write("settings", "first")
        project.deploy()
        yield project


@pytest.fixture
def deployed(shared_app):
    """An app for tests after which the same version must run: version 1 of release a."""
    shared_app.write("settings", "first")
    shared_app.save("1")
    shared_app.publish("a")
    yield shared_app
    assert shared_app.running() == "1 a"
    assert shared_app.read("/settings") == "first"


# -- deploy -------------------------------------------------------------------------------------------------


def test_a_dry_run_changes_nothing(site, deployed):
    writes = site.master.daemon.writes()
    snapshots = list(site.backups.snapshots)
    deployed.write("settings", "second")
    deployed.publish("b")
    deployed.deploy("--dry-run", version="2")
    assert "->" in deployed.command("update", "--dry-run").stdout
    assert site.master.daemon.writes() == writes
    assert site.backups.snapshots == snapshots


def test_the_same_project_restarts_nothing_although_its_tag_has_moved(deployed):
    log = deployed.log()
    deployed.publish("b")
    deployed.deploy()
    assert deployed.log() == log


def test_a_failed_version_is_rolled_back_with_its_files(deployed):
    log = deployed.log()
    deployed.write("settings", "second")
    assert "no such table" in deployed.deploy(version="broken", code=1).stderr
    assert deployed.log() == [*log, "stop", "start 1 a"]  # without what the failed version wrote
    deployed.command("update")  # refuses unless the master and the node have the same version
    assert "settings" in deployed.deploy("--dry-run").stdout  # the next attempt sends the file again


@pytest.mark.cluster
def test_a_version_that_is_not_ready_in_time_keeps_running_until_its_owner_goes_back(app):
    app.deploy()
    app.publish("b", Healthcheck={"StartPeriod": 7 * 10**9})
    failure = app.deploy("--pull", "--timeout=1", version="slow", code=1)
    assert failure.exception.__cause__.kind == "still_starting"
    assert "main | converting" in failure.output  # it takes the image's start period to get this far
    assert app.running() == "slow b"
    app.command("rollback", "--with-data", "--yes")
    assert app.log() == ["start 1 a", "stop", "start 1 a"]


@pytest.mark.long
def test_a_version_that_the_manager_refuses_is_rolled_back(site, deployed, monkeypatch):
    monkeypatch.setattr(site.salt, "refuses", True)
    monkeypatch.setitem(deployed.compose["services"], "job", deployed.service("true"))  # changes the supervisor
    deployed.write("settings", "second")
    deployed.deploy(version="2", code=1)
    assert len(deployed.containers(stopped_too=True)) == 1
    deployed.command("update")


@pytest.mark.parametrize(
    "number", [pytest.param(signal.SIGINT, marks=pytest.mark.long), signal.SIGKILL], ids=["Ctrl-C", "lost connection"]
)
def test_an_interrupted_update_goes_on_and_the_node_undoes_it_if_it_fails(site, deployed, number):
    log = deployed.log()
    deployed.write("settings", "second")
    deployed.publish("b")
    with site.process("deploy", deployed.save("slow"), "--allow=all", "--pull") as process:
        site.wait("the new version", lambda: deployed.log()[-1] == "start slow b")
        process.send_signal(number)
        assert process.wait(app_site.TIMEOUT) in (130, -signal.SIGKILL)
    deployed.host.run(f"flock {layout.APP_RUNTIME}/{deployed.name}/lock true")
    assert deployed.running() == "slow b"

    deployed.run(": > /data/damaged")
    deployed.host.docker.kill(deployed.containers()[0])
    deployed.host.finish_releases()
    assert deployed.log() == [*log, "stop", "start 1 a"]


def test_another_project_of_the_same_name_needs_consent(deployed, tmp_path, monkeypatch):
    monkeypatch.setattr(deployed, "folder", tmp_path / deployed.name)
    deployed.write("settings", "second")
    deployed.deploy(version="2", code=2)
    deployed.deploy(answer="no")
    deployed.deploy("--kind=stack", "--yes", code=1)


def test_a_failed_first_version_keeps_the_data_that_it_took_over_from_compose(app):
    earlier = app.host.docker.create_volume(f"{app.name}_data")["Mountpoint"]
    app.host.run(f"echo earlier > {earlier}/log")
    app.deploy(version="broken", code=1)
    assert app.row()["desired"] == 1
    assert app.log()[:2] == ["earlier", "start broken a"]


def test_the_volume_of_compose_does_not_replace_the_apps_data(app):
    earlier = app.host.docker.create_volume(f"{app.name}_data")["Mountpoint"]
    app.host.run(f"echo earlier > {earlier}/log; mkdir -p {app.volume}; echo own > {app.volume}/log")
    app.deploy(code=1)
    assert app.host.run(f"cat {earlier}/log {app.volume}/log").split() == ["earlier", "own"]


def test_files_follow_the_project_and_data_is_copied_once(app):
    app.main["volumes"] += ["./db:/db", "./static:/static:ro", "./own.conf:/own.conf", "./plain.conf:/plain.conf"]
    files = ["db/rows", "own.conf", "static/page", "plain.conf"]
    for file in files:
        app.write(file, "first")
    os.chown(app.folder / "db/rows", 1234, 99)
    (app.folder / "db/rows").chmod(0o640)
    app.deploy("--yes")  # the volume starts empty
    assert app.host.run(f"stat -c '%u %g %a' {app.data}/project/db/rows") == "1234 99 640"
    assert app.host.run(f"stat -c %a {app.data}") == "700"

    app.run("echo app > /db/rows; echo app > /own.conf")
    for file in files:
        app.write(file, "second")
    output = app.deploy().output
    assert [app.read(f"/{file}") for file in files] == ["app", "app", "second", "second"]
    assert f"{app.name}:./db" in output
    assert f"{app.name}:./own.conf" in output


# -- update and restore -------------------------------------------------------------------------------------


def test_an_update_fails_if_the_registry_lacks_the_tag(site, deployed):
    del site.registry.tags[deployed.name]
    deployed.command("update", code=1)


@pytest.mark.long
def test_a_stopped_app_is_started_only_by_its_owner(deployed):
    log = deployed.log()
    deployed.command("stop")
    deployed.publish("b")
    deployed.command("update")
    failed = deployed.deploy(version="broken", code=1)
    assert "stopped as before (main)" in failed.stdout + failed.stderr
    deployed.replace_supervisor()
    assert deployed.row()["services"] == {"main": "stopped"}
    assert deployed.log() == [*log, "stop"]
    kept = deployed.host.run(f"find {deployed.data}.kept -name log -exec tail -n 1 {{}} +")
    assert "start broken a" in kept
    deployed.command("start")
    deployed.command("restart")
    assert deployed.log() == [*log, "stop", "start 1 a", "stop", "start 1 a"]


def test_a_failed_update_is_rolled_back_with_its_data_and_a_restore_stays(site, app):
    app.deploy()
    app.command("restore app", "--yes", code=1)  # no backup yet
    app.publish("broken")
    site.backups.back_up("pi1")
    app.command("update", code=1)
    assert app.log() == ["start 1 a", "stop", "start 1 a"]

    app.publish("b", Volumes={"/new": {}})
    app.command("update")
    assert app.running() == "1 b"
    app.run("echo kept > /new/file")
    assert app.host.run(f"cat {app.data}/volumes/main_new/file") == "kept"
    assert "->" not in app.command("update", "--dry-run").stdout

    app.command("restore app", "--yes")
    assert app.log() == ["start 1 a", "start 1 a"]
    assert "->" not in app.command("update", "--dry-run").stdout
    assert "->" in app.command("update", "--dry-run", "--retry").stdout


@pytest.mark.long
def test_a_rollback_returns_the_data_and_stays(site, app):
    app.publish("a", Labels={OCI_VERSION: "1.0"})
    app.deploy()
    app.publish("b", Labels={OCI_VERSION: "1.1"})
    assert "1.0 -> 1.1" in app.command("update", "--dry-run").stdout
    app.command("update")
    app.command("rollback", "--with-data", answer="no")
    assert app.running() == "1 b"

    app.command("rollback", "1.0", "--with-data", "--yes")
    app.deploy("--pull")
    app.command("update")
    assert app.log() == ["start 1 a", "stop", "start 1 a"]
    versions = json.loads(app.command("history", "--json").stdout)
    assert [version["origin"] for version in versions] == ["deploy", "update", "rollback"]
    assert versions[1]["data_time"]


@pytest.mark.long
def test_a_moved_data_path_stops_nothing_unasked(app):
    app.publish("a", Volumes={"/data": {}})
    app.deploy()
    app.publish("b", Volumes={"/data/18": {}})
    app.command("update", answer="no", code=1)
    assert app.deploy("--pull", "--yes", code=1).exception.__cause__.kind == "data_path"
    assert app.log() == ["start 1 a"]


def test_an_image_that_does_not_fit_is_not_pulled(site, deployed, monkeypatch):
    monkeypatch.setitem(site.registry.layer, "size", 10**15)
    monkeypatch.setitem(site.registry.rootfs, "diff_ids", [f"sha256:{'0' * 64}"])
    deployed.publish("huge")
    writes = site.master.daemon.writes()
    assert "3500 TB" in deployed.command("update", code=1).stderr
    assert site.master.daemon.writes() == writes


@pytest.mark.parametrize("words", ["update", "rollback --yes", "move --to=pi1 --yes", "restore app --yes"])
def test_a_command_waits_for_the_lock_of_its_app(site, deployed, words):
    with site.master.path(in_progress.lock_file_of(deployed.name)).open("a") as file:
        assert try_lock(file)
        assert in_progress.refusal(deployed.name).message in deployed.command(words, "--timeout=1", code=1).stderr


def test_a_restore_needs_consent(site, deployed):
    site.backups.back_up("pi1")
    deployed.run("echo newer >> /data/log")
    deployed.command("restore app", "--dry-run", "--yes")
    deployed.command("restore app", answer="no")
    deployed.command("restore app", code=2)
    assert deployed.log()[-1] == "newer"


@pytest.mark.parametrize("failure", ["restore", "part of the restore"])
def test_an_app_keeps_running_if_its_backup_cannot_be_staged(site, deployed, monkeypatch, failure):
    site.backups.back_up("pi1")
    monkeypatch.setattr(site.backups, "failure", failure)
    deployed.run("echo newer >> /data/log")
    log = deployed.log()
    deployed.command("restore app", "--yes", code=1)
    assert deployed.log() == log
