"""Other commands during the first deployment of an app: `ps`, `logs`, and further deployments."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import app_site
import pytest
from app_project import Project

from omega.apps.model import naming
from omega.apps.run import placement
from omega.system import dockerd
from rpiomega.apps import lock
from rpiomega.apps.deploy import run
from rpiomega.commands import cli
from rpiomega.errors import Refused

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with app_site.running(["pi1", "pi2"], tmp_path_factory.mktemp("workstation")) as site:
        yield site


def listed(site):
    return {row["name"]: row for row in json.loads(site.rpiomega("ps", "--json").stdout)}


def deploy_at_once(site, *arguments):
    """Run `rpiomega deploy` with each list of arguments in a thread, and return the exit codes."""

    def deploy(words):
        with pytest.raises(SystemExit) as ended:
            cli.main(["deploy", *words, "--site", str(site.file)])
        return ended.value.code

    # Only the main thread may set the command's signal handlers.
    with mock.patch("signal.signal"), ThreadPoolExecutor() as pool:
        return list(pool.map(deploy, arguments))


def test_an_app_is_listed_during_its_pull_but_not_after_a_refusal(site, app, monkeypatch):
    def pull(*_):
        row = app.row()
        assert (row["nodes"], row["running"], row["desired"]) == (["pi2"], 0, 1)
        assert not app.command("logs").stdout
        raise Refused("pulled", "the test ends the deployment")

    monkeypatch.setattr(run, "read_images", pull)
    assert app.deploy("--node=pi2", code=1).exception.__cause__.kind == "pulled"
    assert app.name not in listed(site)


def test_an_app_has_logs_during_its_job_and_is_gone_when_the_command_is_killed(site, app):
    app.compose["services"]["job"] = app.service("echo migrating; trap 'exit 1' TERM; sleep infinity & wait")
    app.main["depends_on"] = {"job": {"condition": "service_completed_successfully"}}
    with site.process("deploy", app.save(), "--node=pi2"):
        site.wait("the job", lambda: app.containers(site["pi2"]))
        assert app.row()["services"] == {"job": "running", "main": "down"}
        assert "migrating" in site.rpiomega("logs", f"{app.name}_job").stdout
        assert app.command("rm", "--yes", "--timeout=1", code=1).exception.__cause__.kind == "locked"
    site.wait("the app to disappear", lambda: app.name not in listed(site))


def test_a_silent_workstation_loses_the_lock_and_starts_nothing(site, app, monkeypatch):
    def pull(*_):
        site.wait("the lock to expire", lambda: app.name not in listed(site))
        return {}

    monkeypatch.setattr(lock, "HEARTBEAT_TIMEOUT", 1)
    monkeypatch.setattr(run, "read_images", pull)
    assert app.deploy("--node=pi1", code=1).exception.__cause__.kind == "lock_lost"
    assert not app.containers(stopped_too=True)


def test_two_apps_are_deployed_at_once(site, app):
    with Project(site, "other") as other:
        assert deploy_at_once(site, [app.save(), "--node=pi1"], [other.save(), "--node=pi1"]) == [0, 0]
        assert app.running() == other.running() == "1 a"


def test_of_two_deployments_at_once_with_nested_mounts_one_is_asked(site, app):
    with Project(site, "inner") as inner:
        app.main["volumes"].append("/srv/storage:/storage")
        inner.main["volumes"].append("/srv/storage/photos:/photos")
        assert sorted(deploy_at_once(site, [app.save(), "--node=pi1"], [inner.save(), "--node=pi1"])) == [0, 2]


def test_two_deployments_of_one_app_end_on_one_node(site, app):
    file = app.save()
    # The second waits for the first, and is then refused, since the data is on the other node.
    assert sorted(deploy_at_once(site, [file, "--node=pi1"], [file, "--node=pi2"])) == [0, 1]
    assert [name for name, host in site.hosts.items() if host.path(app.data).exists()] == app.row()["nodes"]


def test_no_label_is_lost_when_all_writers_have_read_the_same_version(site, monkeypatch):
    labels = [naming.label_of(f"app{number}") for number in range(6)]
    node_id = site.master.docker.info()["Swarm"]["NodeID"]
    have_read = threading.Barrier(len(labels), timeout=app_site.TIMEOUT)
    readers = set()
    real_engine = placement.engine

    def engine(*request):
        response = real_engine(*request)
        if threading.get_ident() not in readers:
            readers.add(threading.get_ident())
            have_read.wait()
        return response

    monkeypatch.setattr(dockerd, "SOCKET", str(site.master.daemon.root / "docker.sock"))
    monkeypatch.setattr(placement, "engine", engine)
    with ThreadPoolExecutor(len(labels)) as pool:
        list(pool.map(lambda label: placement.move_label(label, node_id), labels))
    assert site.master.docker.inspect_node(node_id)["Spec"]["Labels"].keys() >= set(labels)
