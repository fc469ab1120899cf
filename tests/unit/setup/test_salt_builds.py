"""Builds of Salt pass only from the master and the managers to less trusted nodes, and only undamaged."""

import hashlib
import io
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest
from fake_node import FakeNode
from rich.console import Console

from omega.board.clock import Clock
from omega.board.formula.installation import InstallFormula
from omega.board.machineid import Identity, read_identity
from omega.board.salt.installation import InstallSalt
from omega.board.salt.inventory import Inventory, SaltKind, read_inventory
from omega.board.salt.master import Master
from omega.board.salt.minion import Minion
from omega.board.salt.salt_pip import Packed
from omega.cluster.membership import Membership
from rpiomega.errors import NodeError
from rpiomega.remote import known_hosts
from rpiomega.remote.bulk import Bulk
from rpiomega.remote.session import Session
from rpiomega.setup import upload
from rpiomega.setup.bootstrap import Bootstrap
from rpiomega.setup.salt_builds import SaltBuildCache
from rpiomega.site import locks

CHECKSUM = hashlib.sha256(b"build").hexdigest()
ARM64, ARMHF = "arm64-debian-trixie-py3.13", "armhf-raspbian-trixie-py3.13"
SITE = """
rpiomega:
  cluster: {cluster}
  salt: {{version: "{version}"}}
  network: {{manage: false}}
  nodes:
    master: {{address: 10.1.0.1, roles: [master, manager]}}
    manager-2: {{address: 10.1.0.2, roles: [manager]}}
    manager-3: {{address: 10.1.0.3, roles: [manager]}}
    worker-1: {{address: 10.1.0.4}}
    worker-2: {{address: 10.1.0.5}}
"""
NODES = ("master", "manager-2", "manager-3", "worker-1", "worker-2")


class Board:
    """The connection to a board whose build of Salt consists of its name. `origin`: the builder of its Salt."""

    def __init__(self, name, platform):
        self.name, self.platform, self.origin = name, platform, ""

    def install(self, step):
        if not step.archive and not self.origin:
            self.origin = self.name
        return Packed("/opt/build.tar.gz", hashlib.sha256(self.name.encode()).hexdigest(), 1)

    def take(self, source, path):
        path.write_text(self.name)

    def upload(self, path, target):
        self.origin = Path(path).read_text()


@pytest.fixture
def bootstrap(tmp_path, monkeypatch):
    """Return a function that bootstraps blank boards, and returns node -> the builder of its Salt, or its error."""
    monkeypatch.setenv("RPIOMEGA_CACHE", str(tmp_path / "cache"))
    monkeypatch.setattr(known_hosts, "add_name", lambda remote, name: None)
    monkeypatch.setattr(upload, "formula_step", lambda *_: InstallFormula("main"))
    answers = {
        read_identity: Identity("a" * 32, {"ed25519": "key"}, swarm=False),
        read_inventory: lambda node, _: Inventory(SaltKind("pip", node.remote.platform, ""), [], "", ""),
        InstallSalt: lambda node, step: node.remote.install(step),
        Clock: 0.0,
        Minion: "cc:dd",
        Master: "aa:bb",
    }
    FakeNode(answers).install(monkeypatch)

    def bootstrap(*names, platforms=None, cluster="home", version="3008", jobs=1):
        (tmp_path / "site.sls").write_text(SITE.format(cluster=cluster, version=version))
        session = Session(tmp_path / "site.sls")
        session.pool = SimpleNamespace(stop=threading.Event())
        boards = {name: Board(name, (platforms or {}).get(name, ARM64)) for name in names}
        run = Bootstrap(session)
        run.preflight.memberships["master"] = Membership([])
        monkeypatch.setattr(run, "_prepare", lambda *_: "")
        monkeypatch.setattr(run, "_wait_for_master", lambda row: "aa:bb")
        all_started = threading.Barrier(len(names) if jobs >= len(names) else 1, timeout=60)

        def connect(name):
            all_started.wait()
            return boards[name]

        monkeypatch.setattr(run.preflight, "passed", connect)
        bulk = Bulk(names, tmp_path, jobs, Console(file=io.StringIO()))
        bulk.run(run._node, lambda: None)
        return {name: bulk.errors.get(name) or board.origin for name, board in boards.items()}

    return bootstrap


def test_the_master_builds_once_for_all_nodes_and_later_runs(bootstrap):
    assert bootstrap(*reversed(NODES), jobs=5) == dict.fromkeys(NODES, "master")
    assert bootstrap("worker-1") == {"worker-1": "master"}


def test_the_build_of_a_worker_reaches_no_other_node(bootstrap):
    origins = bootstrap("worker-1", "worker-2", "manager-2", "master")
    assert origins == {name: name for name in origins}


def test_the_build_of_a_manager_reaches_managers_and_workers_but_not_the_master(bootstrap):
    bootstrap("manager-3")
    assert bootstrap("manager-2", "worker-1") == {"manager-2": "manager-3", "worker-1": "manager-3"}
    assert bootstrap("master") == {"master": "master"}


def test_each_platform_is_built_by_its_most_trusted_node(bootstrap):
    platforms = {"manager-3": ARMHF, "worker-1": ARMHF, "worker-2": "amd64-debian-trixie-py3.13"}
    origins = bootstrap(*NODES, platforms=platforms, jobs=5)
    assert list(origins.values()) == ["master", "master", "manager-3", "manager-3", "worker-2"]


def test_a_build_reaches_no_other_cluster(bootstrap):
    bootstrap("master", cluster="office")
    assert bootstrap("worker-1") == {"worker-1": "worker-1"}


@pytest.mark.parametrize("node", ["worker-1", "manager-2"])
def test_a_node_cannot_choose_a_path_on_the_workstation(bootstrap, tmp_path, node):
    origins = bootstrap(node, "worker-2", platforms={node: "../../marker"}, jobs=2)
    assert not list(tmp_path.rglob("marker*"))
    assert isinstance(origins[node], NodeError)
    assert origins["worker-2"] == "worker-2"


def test_a_changed_lock_file_needs_a_new_build(bootstrap, monkeypatch):
    bootstrap("master")
    monkeypatch.setattr(locks, "read", lambda name: "changed")
    assert bootstrap("worker-1") == {"worker-1": "worker-1"}


def test_only_a_locked_version_is_built(bootstrap):
    assert bootstrap("master", version=locks.salt_versions()["3008"]) == {"master": "master"}
    assert "make lock" in bootstrap("master", version="3008.1")["master"].hint


def test_a_build_is_returned_until_it_is_damaged(tmp_path):
    cache = SaltBuildCache(tmp_path)
    build = cache.put("master", "arm64", CHECKSUM, lambda path: path.write_text("build"))
    assert cache.get("master", "arm64") == build
    build.path.write_text("bui")
    assert cache.get("master", "arm64") is None


def test_a_build_that_arrives_damaged_is_not_stored(tmp_path):
    with pytest.raises(NodeError):
        SaltBuildCache(tmp_path).put("master", "arm64", CHECKSUM, lambda path: path.write_text("bui"))
    assert not list((tmp_path / "master").iterdir())
