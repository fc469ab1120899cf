"""The old host's part of an import, with the Engine API in memory."""

import contextlib
import copy
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest
from simulated_docker import SimulatedNode, version_of

from omega.apps.data import store
from omega.apps.data.model import ASIDE
from omega.apps.migrate import answers, arrival, originals
from omega.apps.migrate.answers import PortAnswer
from omega.apps.model.naming import PROJECT_LABEL, SERVICE_LABEL
from omega.apps.model.trees import Tree
from omega.apps.model.version import AppVersion
from omega.apps.run import docker_api, release
from omega.system import layout
from omega.system.errors import Failure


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
            "State": {"Status": status},
            "Config": {"Labels": {PROJECT_LABEL: "shop", SERVICE_LABEL: name, **dict(labels)}},
            "HostConfig": {"RestartPolicy": {"Name": policy}, "NetworkMode": "shop_default"},
        }

    def listed(self, *_labels):
        return [{"Id": name, "Labels": item["Config"]["Labels"]} for name, item in self.containers.items()]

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
    originals.stop({"shop": []}, "pi1")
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
        originals.stop({"shop": [page]}, "pi1")
    engine.cut_at = None
    originals.stop({"shop": []}, "pi1")
    assert originals.read("shop").answers == [page]

    originals.resume(["shop"])
    assert engine.containers == before
    assert originals.read("shop") is None


def test_an_original_that_was_started_again_is_not_handed_over(engine):
    originals.stop({"shop": []}, "pi1")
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


def test_an_original_is_listed_as_stopped_until_its_import_ends_or_is_undone(engine):
    originals.stop({"shop": []}, "pi1")
    assert originals.list_stopped() == ["shop"]
    originals.set_phase(["shop"], originals.FINISHED)
    assert originals.list_stopped() == []
    originals.set_phase(["shop"], originals.HANDED_OVER)
    engine.containers["web"]["State"]["Status"] = "running"
    assert originals.list_stopped() == []
