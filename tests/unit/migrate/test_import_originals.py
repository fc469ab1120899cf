"""The old host's part of an import, with the Engine API in memory."""

import contextlib
import copy
import os
import shutil
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest
from simulated_docker import SimulatedNode, version_of

from omega.agent import rpc_functions
from omega.apps.data import store
from omega.apps.data.model import ASIDE
from omega.apps.migrate import answers, arrival, original_data, originals
from omega.apps.migrate.answers import PortAnswer
from omega.apps.migrate.original_data import CopiedPath, OriginalState
from omega.apps.migrate.survey import Mount, Original, OriginalContainer
from omega.apps.model.naming import PROJECT_LABEL, SERVICE_LABEL
from omega.apps.model.trees import Tree
from omega.apps.model.version import AppVersion
from omega.apps.run import docker_api, release
from omega.system import layout
from omega.system.errors import Failure
from rpiomega.migrate import original_check


class PowerCut(BaseException):
    pass


class Engine:
    """The project shop: web needs db, and the owner has stopped tool. The request number `cut_at` is the last."""

    def __init__(self):
        self.containers = {}
        self.stops = []
        self.changes = 0
        self.cut_at = None
        self._add("db", "always")
        self._add("web", "unless-stopped", {"com.docker.compose.depends_on": "db:service_healthy:false"})
        self._add("tool", "no", status="exited")

    def _add(self, name, policy, labels=(), status="running"):
        self.containers[name] = {
            "Id": name,
            "Name": f"/shop-{name}-1",
            "State": {"Status": status, "StartedAt": "2020-01-01T00:00:00Z"},
            "Mounts": [],
            "Config": {"Labels": {PROJECT_LABEL: "shop", SERVICE_LABEL: name, **dict(labels)}},
            "HostConfig": {"RestartPolicy": {"Name": policy}, "NetworkMode": "shop_default"},
        }

    def listed(self, *_labels):
        items = self.containers.values()
        return [{**item, "Names": [item["Name"]], "Labels": item["Config"]["Labels"]} for item in items]

    def request(self, method, path, body=None):
        _, _, name, action = urlsplit(path).path.split("/")
        container = self.containers[name]
        if method == "GET":
            return copy.deepcopy(container)
        self.changes += 1
        if self.cut_at is not None and self.changes > self.cut_at:
            raise PowerCut
        if action == "update":
            container["HostConfig"].update(body)
        elif action == "rename":
            container["Name"] = "/" + parse_qs(urlsplit(path).query)["name"][0]
        else:
            container["State"]["Status"] = {"start": "running", "stop": "exited"}[action]
        if action == "stop":
            self.stops.append(name)
        return None


@pytest.fixture
def engine(tmp_path, monkeypatch):
    engine = Engine()
    monkeypatch.setattr(layout, "ORIGINALS", str(tmp_path / "originals"))
    monkeypatch.setattr(originals, "engine", engine.request)
    monkeypatch.setattr(docker_api, "containers", engine.listed)
    monkeypatch.setattr("os.sync", lambda: None)
    return engine


def test_stopped_originals_free_their_names_and_stay_down_after_a_boot(engine):
    originals.stop({"shop": []}, "pi1", {})
    assert engine.stops.index("web") < engine.stops.index("db")
    for name, container in engine.containers.items():
        assert container["State"]["Status"] == "exited"
        assert container["HostConfig"]["RestartPolicy"]["Name"] == "no"
        assert container["Name"] != f"/shop-{name}-1"


@pytest.mark.parametrize("cut_at", range(10))
def test_an_interrupted_and_repeated_stop_is_undone_exactly(engine, cut_at):
    before = copy.deepcopy(engine.containers)
    page = PortAnswer("web", 80, 200)
    engine.cut_at = cut_at
    with contextlib.suppress(PowerCut):
        originals.stop({"shop": [page]}, "pi1", {})
    engine.cut_at = None
    originals.stop({"shop": []}, "pi1", {})
    assert originals.read("shop").answers == [page]

    originals.resume(["shop"])
    assert engine.containers == before
    assert originals.read("shop") is None


def test_an_original_that_was_started_again_is_not_handed_over(engine):
    originals.stop({"shop": []}, "pi1", {})
    engine.request("POST", "/containers/db/start")
    with pytest.raises(Failure):
        originals.set_phase(["shop"], originals.HANDED_OVER)
    assert originals.read("shop").phase == originals.STOPPED


@pytest.mark.parametrize(
    ("before", "now", "differs"),
    [
        (PortAnswer("web", 80, 200), PortAnswer("web", 80, 200), False),
        (PortAnswer("web", 80, 200), PortAnswer("web", 80, 302, "/install.php"), True),
        (PortAnswer("web", 80, 302, "/login"), PortAnswer("web", 80, 302, "/setup"), True),
        (PortAnswer("web", 80, 401), PortAnswer("web", 80, 200), True),
        (PortAnswer("web", 80), PortAnswer("web", 80, 200), False),
        (PortAnswer("web", 80), PortAnswer("web", 81), True),
    ],
)
def test_an_installer_a_lost_login_and_a_closed_port_are_other_answers(before, now, differs):
    assert bool(list(answers.compare([before], {(now.service, now.port): now}))) == differs


def test_beside_its_original_an_app_has_neither_its_project_nor_its_volumes():
    plain = version_of()
    version = plain.beside_original()
    assert version.project != plain.project
    assert not version.names("volumes") & plain.names("volumes")
    assert version.endpoint("web") == plain.endpoint("web")
    assert version.paths() == plain.paths()
    assert AppVersion.from_text(version.to_text()) == version
    assert version.beside_original() == version


def test_the_copy_of_a_part_that_another_container_mounts_is_never_dropped(tmp_path, monkeypatch):
    node = SimulatedNode(tmp_path, monkeypatch)
    media = tmp_path / "media"
    node.add_container("reader", Mounts=[{"Source": f"{media}/books", "RW": True}])
    trees = [Tree(str(node.folder)), Tree(str(media))]
    incoming = store.open_incoming("shop", trees, "old")
    book = Path(incoming.place_of(f"{media}/books/first"))
    book.parent.mkdir(parents=True)
    book.write_text("once upon a time")
    with pytest.raises(Failure):
        arrival.install(version_of(binds=[media]), release.ReleaseOptions(0, ASIDE, trees, incoming.id), [], [])
    assert book.read_text() == "once upon a time"


def test_an_original_is_stopped_until_it_is_started_or_removed(engine):
    originals.stop({"shop": []}, "pi1", {})
    assert original_data.states() == {"shop": OriginalState(is_stopped=True)}
    originals.set_phase(["shop"], originals.FINISHED)
    engine.containers["web"]["State"]["Status"] = "running"
    assert original_data.states() == {"shop": OriginalState(is_finished=True, is_running=True)}
    engine.containers.clear()
    assert original_data.states() == {"shop": OriginalState(is_finished=True)}


@pytest.fixture
def data(engine, tmp_path, monkeypatch):
    """The directory that the import of shop has copied."""
    monkeypatch.setattr(layout, "APP_VERSIONS", str(tmp_path / "versions"))
    monkeypatch.setattr(docker_api, "engine", lambda *_: {"Volumes": []})
    folder = tmp_path / "data"
    (folder / "2024").mkdir(parents=True)
    (folder / "2024/scan").write_text("first")
    (folder / "certificate").write_text("first")
    originals.stop({"shop": []}, "pi1", {"shop": {str(folder): 0}})
    return folder


def objections(replaced=("shop",)):
    return [item.objection for item in original_data.check_copied("shop", list(replaced))]


@pytest.mark.parametrize(("file", "is_at_top"), [("new", True), ("certificate", True), ("2024/scan", False)])
def test_the_check_finds_each_change_and_status_those_at_the_top_until_the_data_is_deleted(data, file, is_at_top):
    assert objections() == [""]
    assert not original_data.states()["shop"].changed
    (data / file).write_text("later")
    os.utime(data / file, (0, 0))
    assert "changed" in objections()[0]
    assert bool(original_data.states()["shop"].changed) == is_at_top
    shutil.rmtree(data)
    assert objections() == []
    assert not original_data.states()["shop"].changed


def test_a_change_between_an_early_copy_and_the_stop_counts(data):
    originals.stop({"shop": []}, "pi1", {"shop": {str(data): 60}})
    assert "changed" in objections()[0]


def test_an_original_that_has_run_again_is_reported(data, engine):
    assert not original_data.states()["shop"].has_run
    engine.containers["db"]["State"]["StartedAt"] = "2999-01-01T00:00:00Z"
    assert original_data.states()["shop"].has_run


def test_data_that_a_process_or_another_projects_container_uses_is_kept(data, engine, monkeypatch):
    with (data / "2024/scan").open():
        assert objections() == [f"process {os.getpid()} uses it"]
    monkeypatch.setattr(original_data, "is_system_path", lambda path: False)  # as /tmp is
    engine.containers["web"]["Mounts"] = [{"Type": "bind", "Source": str(data / "2024")}]
    assert objections() == [""]
    assert objections(replaced=[]) == ["the container shop-web-1 uses it"]


def test_only_what_the_record_names_as_copied_is_called_safe():
    mounts = [Mount("/db", True, "/srv/shop/db"), Mount("/films", True, "/mnt/films")]
    container = OriginalContainer("shop-web-1", "exited", mounts=mounts, unsaved=["/app/albums.db"])
    original = Original("shop", "/srv/shop", [], [], [container], idle_volumes=["shop_dumps"])
    record = originals.Handover(originals.FINISHED, "pi1", copied={"/srv/shop/db": 1})
    found = dict(original_check.verdicts(record, [CopiedPath("/srv/shop/db")], original))
    assert found.pop("/srv/shop/db") == original_check.SAFE
    assert found.keys() == {"/mnt/films", "volume shop_dumps", "container shop-web-1"}
    assert original_check.SAFE not in found.values()

    ((_, verdict),) = original_check.verdicts(originals.Handover(originals.FINISHED, "pi1"), [], original)
    assert "unknown" in verdict


def test_a_copied_path_that_a_share_or_a_cron_job_names_is_not_safe_to_delete():
    copied = [CopiedPath(f"/srv/shop/{name}") for name in ("db", "scans", "certs")]
    users = {"/srv/shop/scans": "Samba", "/srv/shop/certs/key.pem": "the cron job", "/srv/shop/db2": "NFS"}
    objections = [item.objection for item in original_check.with_users(copied, users)]
    assert objections == ["", "Samba uses it", "the cron job uses it"]


def test_the_record_of_one_project_is_read_despite_a_damaged_one(engine):
    originals.stop({"shop": []}, "pi1", {})
    Path(layout.ORIGINALS, "wiki.json").write_text("{")
    assert f"{originals.__name__}.read" in rpc_functions.FUNCTIONS
    assert originals.read("shop").node == "pi1"
