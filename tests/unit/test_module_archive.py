"""The archive that ships the master's modules to a minion."""

import os
import pathlib
import py_compile

import pytest

from omega.core import modules


class Cluster:
    """A master's file roots and a minion's synced modules."""

    def __init__(self, path):
        self.root, self.archives, self.minion = path / "salt", path / "archives", path / "extmods"
        self.serve({"_modules/kept.py": "", "_modules/gone.py": "", "_utils/package/changed.py": "A = 1"})

    def serve(self, files):
        for name, text in files.items():
            (self.root / name).parent.mkdir(parents=True, exist_ok=True)
            (self.root / name).write_text(text)

    def sync(self):
        digest = modules.served([str(self.root)], str(self.archives))
        (archive,) = self.archives.iterdir()
        modules.install(str(archive), str(self.minion))
        assert modules.synced(str(self.minion)) == digest


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "sync", lambda: None)
    cluster = Cluster(tmp_path)
    cluster.sync()
    return cluster


def test_only_unchanged_modules_keep_their_bytecode(cluster):
    bytecode = {path.stem: pathlib.Path(py_compile.compile(str(path))) for path in list(cluster.minion.rglob("*.py"))}
    (cluster.root / "_modules/gone.py").unlink()
    cluster.serve({"_utils/package/changed.py": "A = 2"})
    cluster.sync()
    assert [name for name, path in bytecode.items() if path.exists()] == ["kept"]


def test_no_module_changes_before_all_are_on_disk_and_the_next_sync_completes(cluster, monkeypatch):
    def power_cut():
        raise KeyboardInterrupt

    before = modules.synced(str(cluster.minion))
    cluster.serve({"_utils/package/changed.py": "A = 2", "_states/new.py": ""})
    with monkeypatch.context() as patch:
        patch.setattr(os, "sync", power_cut)
        with pytest.raises(KeyboardInterrupt):
            cluster.sync()
    assert modules.synced(str(cluster.minion)) == before
    (cluster.root / "_states/new.py").unlink()
    cluster.sync()
    assert not list(cluster.minion.rglob("*.new"))


def test_a_master_that_cannot_write_the_archive_still_has_a_digest(cluster):
    unwritable = cluster.root / "_modules/kept.py/archives"
    assert modules.served([str(cluster.root)], str(unwritable)) == modules.synced(str(cluster.minion))
