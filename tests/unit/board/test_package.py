"""The package that ships the master's code to a node: Salt's modules, and the library of the daemons."""

import contextlib
import os
import pathlib
import py_compile
import runpy
import shutil
import subprocess
import sys
from unittest import mock

import pytest

from omega.board.formula import package

ROOT = pathlib.Path(__file__).resolve().parents[3]


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


class Cluster:
    """A master's formula and archives, and a node's modules and library."""

    def __init__(self, path):
        self.path = path
        self.root = path / "salt"
        self.archives = path / "archives"
        self.modules = path / "extmods"
        self.library = path / "library"
        self.downloads = 0
        write(path, {"bootstrap/rpiomega/templates/page.css": "body {}"})
        write(self.root, {"_modules/kept.py": "", "_modules/gone.py": ""})
        write(
            self.root, {name: (ROOT / name).read_text() for name in ("_utils/omega/__init__.py", "_utils/omega/run.py")}
        )
        self.release(1)

    def release(self, number):
        write(self.root, {"_utils/omega/deep/release.py": f"print({number})"})

    def publish(self):
        return package.publish(str(self.path), [str(self.root)], str(self.archives))

    def modules_are_current(self):
        return package.modules_digest(str(self.modules)) == self.publish().modules

    def sync_modules(self):
        self.publish()
        (archive,) = self.archives.iterdir()
        package.install_modules(str(archive), str(self.modules))
        assert self.modules_are_current()

    def download(self, source, destination, saltenv):
        self.downloads += 1
        shutil.copy(self.archives / source.removeprefix("salt://"), destination)

    def apply_library(self, test=False):
        """Return the state's result, and whether it has changes."""
        dunders = {"__opts__": {"test": test, "cachedir": self.path}, "__salt__": {"cp.get_file": self.download}}
        installed = runpy.run_path(str(ROOT / "_states/rpiomega_library.py"), dunders)["installed"]
        version = self.publish()
        state = installed(str(self.library), version.source, version.library)
        return state["result"], bool(state["changes"])

    def started_release(self):
        """Start a program as a unit does."""
        return int(subprocess.check_output(self.command("omega.deep.release")))

    def command(self, module):
        return [sys.executable, "-IBSu", self.library / "omega/run.py", module]


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "sync", lambda: None)
    cluster = Cluster(tmp_path)
    cluster.sync_modules()
    return cluster


@contextlib.contextmanager
def power_cut():
    """Interrupt an installation before its files are on the disk."""
    with mock.patch("os.sync", side_effect=KeyboardInterrupt), pytest.raises(KeyboardInterrupt):
        yield


def test_only_unchanged_modules_keep_their_bytecode(cluster):
    bytecode = {path.stem: pathlib.Path(py_compile.compile(str(path))) for path in list(cluster.modules.rglob("*.py"))}
    (cluster.root / "_modules/gone.py").unlink()
    cluster.release(2)
    cluster.sync_modules()
    assert {name for name, path in bytecode.items() if path.exists()} == {"kept", "__init__", "run"}
    assert not (cluster.modules / "modules/gone.py").exists()


def test_modules_of_other_formulas_are_kept_and_cause_no_sync(cluster):
    others = {"modules/nginx.py": "", "grains/rack.py": "", "utils/other/__init__.py": ""}
    write(cluster.modules, others)
    assert cluster.modules_are_current()
    cluster.release(2)
    cluster.sync_modules()
    assert all((cluster.modules / name).exists() for name in others)


@pytest.mark.parametrize("name", ["modules/kept.py", "utils/omega/stray.py", package.RECORD])
def test_damaged_modules_are_noticed_and_repaired(cluster, name):
    write(cluster.modules, {name: "\0"})
    assert not cluster.modules_are_current()
    cluster.sync_modules()


def test_the_first_file_root_wins(cluster, tmp_path):
    write(tmp_path, {"second/_modules/kept.py": "shadowed"})
    assert package.publish(str(tmp_path), [str(cluster.root), str(tmp_path / "second")], "") == cluster.publish()


def test_no_module_changes_before_all_are_on_disk_and_the_next_sync_completes(cluster):
    before = package.read_tree(cluster.modules)
    cluster.release(2)
    write(cluster.root, {"_states/new.py": ""})
    with power_cut():
        cluster.sync_modules()
    assert package.read_tree(cluster.modules) == before
    cluster.sync_modules()


def test_a_master_that_cannot_write_the_archive_still_has_the_digests(cluster):
    cluster.archives = cluster.root / "_modules/kept.py/archives"
    assert cluster.modules_are_current()


def test_the_library_is_predicted_installed_and_then_left_alone(cluster):
    assert cluster.apply_library(test=True) == (None, True)
    assert not cluster.library.exists()
    assert cluster.apply_library() == (True, True)
    assert cluster.started_release() == 1
    assert (cluster.library / "current/rpiomega/templates/page.css").exists()
    write(cluster.root, {"_modules/kept.py": "# no daemon runs this"})
    assert cluster.apply_library() == (True, False)


def test_all_users_can_read_the_library_whatever_the_umask(cluster):
    umask = os.umask(0o077)
    try:
        cluster.apply_library()
    finally:
        os.umask(umask)
    version = (cluster.library / "current").resolve()
    paths = [cluster.library, version.parent, version, *version.rglob("*")]
    assert {path.stat().st_mode & 0o777 for path in paths} == {0o644, 0o755}


def test_a_damaged_library_is_repaired_without_a_second_download(cluster):
    cluster.apply_library()
    write(cluster.library, {"omega/deep/release.py": ""})
    assert cluster.apply_library() == (True, True)
    assert cluster.started_release() == 1
    assert cluster.downloads == 1


def test_a_damaged_archive_leaves_the_library_as_it_is(cluster):
    cluster.apply_library()
    cluster.release(2)
    write(cluster.archives, {cluster.publish().source.removeprefix("salt://"): "damaged"})
    assert cluster.apply_library() == (False, False)
    assert cluster.started_release() == 1


def test_a_power_cut_leaves_the_previous_library_and_the_next_apply_cleans_up(cluster):
    cluster.apply_library()
    cluster.release(2)
    with power_cut():
        cluster.apply_library()
    assert cluster.started_release() == 1
    cluster.apply_library()
    assert cluster.started_release() == 2
    assert len(list(cluster.library.glob("versions/*/omega"))) == 2


def test_a_running_program_keeps_importing_from_its_own_version(cluster):
    write(cluster.root, {"_utils/omega/waiting.py": "print(); input(); import omega.deep.release"})
    cluster.apply_library()
    with subprocess.Popen(cluster.command("omega.waiting"), stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
        program.stdout.readline()
        cluster.release(2)
        cluster.apply_library()
        assert int(program.communicate(b"\n")[0]) == 1
