"""No recursive delete on a node crosses a mount point."""

from pathlib import Path

import pytest

from omega.replication import pool
from omega.system import files, mounts
from omega.system.errors import Failure

ROOT = Path(__file__).resolve().parents[3]
UNGUARDED = {
    "_utils/omega/system/files.py",  # the guard itself
    # These delete their own temporary directories.
    "_utils/omega/apps/migrate/rsync.py",
    "_utils/omega/board/formula/package.py",
    "_utils/omega/agent/__main__.py",
}


@pytest.fixture
def film(tmp_path, monkeypatch):
    path = tmp_path / "target/disk/film"
    files.write(str(path), "film")
    monkeypatch.setattr(mounts, "known", lambda: {str(path.parent): "ext4"})
    return path


def test_scratch_files_are_discarded_unless_a_disk_is_among_them(tmp_path, film):
    files.write(str(tmp_path / "other/file"), "")
    for name in ("target", "other", "absent"):
        files.discard_tree(tmp_path / name)
    assert film.exists()
    assert not (tmp_path / "other").exists()


def test_a_copy_out_of_the_pool_empties_no_disk(tmp_path, film):
    (tmp_path / "live").mkdir()
    with pytest.raises(Failure):
        pool.copy_tree(str(tmp_path / "live"), str(tmp_path / "target"), 2**30, lambda: None)
    assert film.exists()


def test_code_for_nodes_deletes_trees_only_behind_the_guard():
    folders = ("_modules", "_states", "_utils")
    sources = [file for folder in folders for file in (ROOT / folder).rglob("*.py")]
    found = {str(file.relative_to(ROOT)) for file in sources if "rmtree" in file.read_text()}
    assert found <= UNGUARDED, "use remove_tree or discard_tree of omega.system.files"
