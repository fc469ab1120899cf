"""The Salt module `app` between real engines, over real TLS. `app_minion` stands in for Salt's jobs."""

import contextlib
import json
import os
import shutil
import subprocess

import app_minion
import app_site
import pytest
import yaml
from app_project import Project

from omega.apps.records import in_progress
from omega.apps.run import replicas
from omega.cluster.secrets import pki
from omega.master import channel
from omega.master import cluster as master
from omega.system import files

PASSWORD = "hunter2"


class Salt:
    """Runs functions on the nodes.

    :ivar impostor: this node also answers each `app.serve`, and does so first
    """

    def __init__(self, site):
        self.site = site
        self.impostor = ""

    def __call__(self, node, function, *args, code=0, **kwargs):
        """Return the result of a function. All jobs that it has started must end with it."""
        with contextlib.ExitStack() as jobs:
            process = self._start(jobs, node, function, args, kwargs)
            while "return" not in (message := json.loads(process.stdout.readline())):
                print(json.dumps(self._publish(jobs, **message)), file=process.stdin, flush=True)
        assert message["retcode"] == code, message
        assert PASSWORD not in json.dumps(message)
        return message["return"]

    def _publish(self, jobs, node, function):
        if self.impostor not in ("", node):
            self._start(jobs, self.impostor, "serve", (), {})
            connections = f"ss -Htn state established dport {channel.PORT}"
            self.site.wait("the impostor to connect", lambda: self.site[self.impostor].run(connections))
        self._start(jobs, node, "serve", (), {})
        return

    def _start(self, jobs, node, function, args, kwargs):
        command = [*self.site[node].shell, "-c", f"exec python3 {app_site.PROGRAMS}/app_minion.py"]
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        jobs.callback(process.communicate, timeout=app_site.TIMEOUT)
        pillar = yaml.safe_load(self.site.file.read_text())
        job = {"id": node, "pillar": pillar, "function": function, "args": args, "kwargs": kwargs}
        print(json.dumps(job), file=process.stdin, flush=True)
        return process


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    ca, ca_key = pki.new_ca("omega")
    with app_site.running(["pi1", "pi2"], tmp_path_factory.mktemp("workstation")) as site:
        for name, host in site.hosts.items():
            folder = host.path(replicas.CERTIFICATES)
            folder.mkdir(parents=True)
            cert, key = pki.new_certificate(ca, ca_key, name, [name], [host.daemon.address])
            for file, content in {"ca.pem": ca, "cert.pem": cert, "key.pem": key}.items():
                (folder / file).write_bytes(content)
            for program in ("_modules/app.py", "tests/modules/app_minion.py"):
                shutil.copy(app_site.ROOT / program, host.path(app_site.PROGRAMS))
        yield site


@pytest.fixture
def salt(site):
    return Salt(site)


@pytest.fixture(scope="module")
def app(site):
    with Project(site, "shop") as project:
        project.main["environment"]["PASSWORD"] = PASSWORD
        project.deploy("--node=pi1")
        yield project


@pytest.mark.long
def test_a_minion_lists_stops_and_starts_its_apps(salt, app):
    assert (salt("pi1", "list_"), salt("pi2", "list_")) == ({"shop": {"main": "running"}}, {})
    assert salt("pi1", "stop", "shop") == {"main": "stopped"}
    assert app.containers() == []
    salt("pi1", "start", "shop")
    assert salt("pi1", "status", "shop")["services"]["main"]["state"] == "running"
    assert app.running() == "1 a"


@pytest.mark.parametrize(
    "words", ["pi2 stop shop", "pi1 stop shop db", "pi1 stop ../shop", "pi2 update", "pi1 update a", "pi1 move shop a"]
)
def test_a_wrong_name_or_node_changes_nothing(salt, app, words):
    log = app.log()
    salt(*words.split(), code=1)
    assert app.log() == log


def test_a_test_run_does_not_update(salt, app):
    log = app.log()
    app.publish("b")
    assert salt("pi1", "update", test=True)["shop"]["result"] is None
    assert app.log() == log


@pytest.mark.long
def test_a_failed_update_is_rolled_back_and_its_log_is_not_in_the_result(salt, app):
    app.publish("broken")
    assert "no such table" not in str(salt("pi1", "update", "shop", code=1))
    assert app.running() == "1 a"
    log = app.host.path(master.FAILURE_LOG)
    assert ("no such table" in log.read_text(), log.stat().st_mode & 0o777) == (True, 0o600)


def test_an_update_reaches_only_the_apps_own_node(salt, app, site):
    app.publish("b")
    salt.impostor = "pi2"
    salt("pi1", "update")
    assert app.running() == "1 b"
    assert "->" not in app.command("update", "--dry-run").output


def test_a_rollback_waits_for_the_workstations_lock(salt, app):
    with app.host.path(in_progress.lock_file_of("shop")).open("a") as file:
        assert files.try_lock(file)
        for words in ("update shop", "rollback shop", "move shop pi2"):
            assert in_progress.refusal("shop").message in str(salt("pi1", *words.split(), timeout=1, code=1))
    salt("pi1", "rollback", "shop", 1, with_data=True, code=1)
    assert app.running() == "1 b"
    salt("pi1", "rollback", "shop", 1, with_data=True, force=True)
    assert app.running() == "1 a"
    assert "start 1 b" not in app.log()
    assert salt("pi1", "history", "shop")[-1]["origin"] == "rollback"


def test_a_restore_needs_force_and_keeps_the_present_data(salt, app):
    file = app.host.path(f"{app.volume}/file")
    file.write_text("saved")
    app.host.run(f"cp -a {app.data} {app_minion.BACKUP}")
    file.write_text("later")
    assert salt("pi1", "restore", "shop", test=True)["result"] is None
    salt("pi1", "restore", "shop", code=1)
    salt("pi1", "restore", "shop", at="2020-01-01", force=True, code=1)
    assert file.read_text() == "later"

    salt("pi1", "restore", "shop", current_version=True, force=True)
    assert (file.read_text(), app.running()) == ("saved", "1 a")
    newest = max(salt("pi1", "kept_list"), key=lambda item: item["time"])
    salt("pi1", "kept_restore", "shop", newest["name"], force=True)
    assert file.read_text() == "later"


@pytest.mark.long
def test_a_move_takes_all_data_through_the_master(salt, app, site):
    data = os.urandom(20 << 20)  # more than all buffers on the way
    app.host.path(f"{app.volume}/large").write_bytes(data)
    log = app.log()
    salt("pi1", "move", "shop", "pi2", code=1)
    assert salt("pi1", "move", "shop", "pi2", test=True)["result"] is None
    assert app.log() == log

    salt("pi1", "move", "shop", "pi2", force=True)
    assert app.containers() == []
    app.host = site["pi2"]
    assert app.log() == [*log, "stop", f"start {app.running()}"]
    assert app.host.path(f"{app.volume}/large").read_bytes() == data
    assert salt("pi1", "move", "shop", "pi2")["plan"] == []
