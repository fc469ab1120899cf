"""`cp`, `edit` and `config` with a real app. tests/unit/apps/test_file_stream.py has races and hostile streams."""

import os

import app_site
import pytest
import yaml
from app_project import Project

from omega.agent import rpc
from omega.backup.restore.calls import RestoreRequest, restore_app_file
from rpiomega import paths
from rpiomega.errors import NodeError
from rpiomega.remote.node import Node

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with app_site.running(["pi1"], tmp_path_factory.mktemp("workstation")) as site:
        yield site


@pytest.fixture(scope="module")
def app(site):
    with Project(site, "docs") as app:
        app.write("app.conf", "the first version\n")
        app.write("fixed.conf", "fixed\n")
        app.write(".env", "A=in-the-environment\nB=in-a-label\n")
        app.main["volumes"] += ["./consume:/consume", "./app.conf:/etc/app.conf", "./fixed.conf:/fixed.conf:ro"]
        app.main["environment"] |= {"PUID": "1234", "WEBHOOK": "${A}"}
        app.main["labels"] = {"widget": "${B}"}
        app.deploy()
        yield app


def attributes(app, path):
    return app.host.run(f"stat -c '%u:%g %a' {path}")


def test_a_tree_is_copied_both_ways_and_belongs_to_the_app(site, app, tmp_path):
    content = os.urandom(3 << 20)
    (tmp_path / "scans/empty").mkdir(parents=True)
    (tmp_path / "scans/a\n.pdf").write_bytes(content)
    (tmp_path / "scans/a\n.pdf").chmod(0o600)
    site.rpiomega("cp", str(tmp_path / "scans"), "docs:./consume/new/")
    assert attributes(app, f"{app.data}/project/consume/new/scans/*.pdf") == "1234:1234 600"
    site.rpiomega("cp", "docs_main:/consume/new", str(tmp_path))
    assert (tmp_path / "new/scans/a\n.pdf").read_bytes() == content
    assert (tmp_path / "new/scans/empty").is_dir()


def test_a_running_container_sees_the_edit_of_a_mounted_file(site, app, monkeypatch):
    file = f"{app.data}/project/app.conf"
    app.host.run(f"chown 7:8 {file}; chmod 640 {file}")
    log = app.log()
    monkeypatch.setenv("VISUAL", "echo second >")
    site.rpiomega("edit", "docs:/etc/app.conf", answer="n")
    assert (app.read("/etc/app.conf"), app.host.run(f"cat {file}")) == ("second", "second")
    assert (attributes(app, file), app.log()) == ("7:8 640", log)

    monkeypatch.setenv("VISUAL", "echo third >")
    site.rpiomega("edit", "docs:./app.conf", "--yes")
    assert app.log() == [*log, "stop", "start 1 a"]
    assert list(paths.drafts().glob("*/app.conf")) == []

    site.rpiomega("cp", str(app.folder / "app.conf"), "docs:/etc")
    assert app.read("/etc/app.conf") == "the first version"
    site.rpiomega("edit", "docs:/fixed.conf", code=2)


def test_a_concurrent_change_and_the_edit_both_survive(site, app, monkeypatch):
    file = app.host.path(f"{app.volume}/shared")
    file.write_text("original\n")
    monkeypatch.setenv("VISUAL", f"echo theirs > {file}; echo mine >")
    output = site.rpiomega("edit", "docs:data/shared", code=1).output
    (draft,) = paths.drafts().glob("*/shared")
    assert (file.read_text(), draft.read_text()) == ("theirs\n", "mine\n")
    assert str(draft) in output


def test_the_old_text_is_kept_if_the_restart_fails(site, app, monkeypatch):
    def fail(*_):
        raise NodeError("service main has ended")

    app.host.path(f"{app.volume}/settings").write_text("working")
    monkeypatch.setenv("VISUAL", "echo broken >")
    monkeypatch.setattr("rpiomega.apps.app_files._offer_restart", fail)
    output = site.rpiomega("edit", "docs:data/settings", "--yes", code=1).output
    (kept,) = paths.drafts().glob("*/settings")
    assert kept.read_text() == "working"
    assert str(kept) in output


def test_the_apps_links_are_not_followed(site, app, tmp_path):
    app.host.run(f"echo secret > /root/key; ln -s /root {app.volume}/out")
    site.rpiomega("cp", "docs:/data/out/key", str(tmp_path), code=1)
    assert list(tmp_path.iterdir()) == []
    (tmp_path / "large").write_bytes(bytes(1 << 20))
    assert "/root" in site.rpiomega("cp", str(tmp_path / "large"), "docs:/data/out/key", code=1).output
    assert app.host.run("cat /root/key") == "secret"


def test_restore_file_asks_the_apps_node_for_the_path_in_its_mount(site, app, monkeypatch):
    """test_backup_restore_file.py has the restore itself."""
    calls = []

    def run_job(node, request, read_only):
        calls.append((node.remote.name, rpc.find(request.call.function), rpc.decode_arguments(request.call)))
        return {"what": "log", "snapshot": "stand-in", "time": 0, "files": 1, "bytes": 1, "actions": []}

    monkeypatch.setattr(Node, "run_job", run_job)
    site.rpiomega("restore", "file", "docs:/data/log", "--yes")
    site.rpiomega("restore", "file", "unknown:/data/log", "--yes", code=2)
    request = RestoreRequest("app_file", app="docs", name=app.volume, path="log")
    assert calls == [("pi1", restore_app_file, {"request": request})]


def test_config_hides_secrets_unless_asked(app):
    hidden = app.command("config").stdout
    assert yaml.safe_load(hidden)["services"]["main"]["environment"]["PUID"] == "1234"
    shown = app.command("config", "--show-secrets").stdout
    for secret in ("in-the-environment", "in-a-label"):
        assert secret in shown and secret not in hidden


def test_a_stopped_app_gets_a_new_file_and_stays_stopped(site, app, monkeypatch):
    app.command("stop")
    monkeypatch.setenv("VISUAL", "echo new >")
    site.rpiomega("edit", "docs:/data/new", "--yes")
    assert app.containers() == []
    app.command("start")
    assert app.read("/data/new") == "new"
