"""The formula's git bundle: committed content arrives from full, partial and shallow clones."""

import os
import subprocess

import pytest

from rpiomega.errors import NodeError
from rpiomega.setup import formula


def git(folder, *arguments):
    """Run git in a directory; return what it printed."""
    command = ["git", "-C", folder, "-c", "user.name=t", "-c", "user.email=t@example.org", *arguments]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()


@pytest.fixture
def checkout(tmp_path):
    """Return a formula with two commits."""
    root = tmp_path / "here"
    (root / "salt").mkdir(parents=True)
    git(tmp_path, "init", "-q", "-b", "trunk", root)
    for text in ("one", "two"):
        (root / "salt/top.sls").write_text(text, encoding="utf-8")
        git(root, "add", ".")
        git(root, "commit", "-q", "-m", text)
    return root


def fetched(tmp_path, found):
    """Bundle and fetch as the master does; return the bare repository."""
    folder = tmp_path / "out"
    folder.mkdir()
    bundle, bare = found.bundle(folder, "main"), tmp_path / "bare.git"
    git(tmp_path, "init", "-q", "--bare", bare)
    git(bare, "fetch", "-q", bundle, "+refs/heads/main:refs/heads/main")
    return bare


def test_head_arrives_on_the_requested_branch_with_its_history(tmp_path, checkout):
    found = formula.find(checkout)
    bare = fetched(tmp_path, found)
    assert git(bare, "rev-parse", "main") == found.commit == git(checkout, "rev-parse", "HEAD")
    assert git(bare, "show", "main:salt/top.sls") == "two"
    assert git(bare, "rev-list", "--count", "main") == "2"


def test_a_partial_clone_is_bundled(tmp_path, checkout):
    """`git clone --filter=blob:none`, whose origin cannot be asked for them."""
    (checkout / "salt/top.sls").write_text("changed: {}\n")
    git(checkout, "commit", "-qam", "change a file")
    git(checkout, "config", "uploadpack.allowFilter", "true")
    git(tmp_path, "clone", "-q", "--filter=blob:none", f"file://{checkout}", tmp_path / "partial")
    git(tmp_path / "partial", "remote", "set-url", "origin", "file:///gone")
    found = formula.find(tmp_path / "partial")
    assert found.bundle(tmp_path, "main").exists()


def test_a_shallow_clone_is_bundled(tmp_path, checkout):
    shallow = tmp_path / "shallow"
    git(tmp_path, "clone", "-q", "--depth", "1", f"file://{checkout}", shallow)
    found = formula.find(shallow)
    bare = fetched(tmp_path, found)
    # A commit of its own, yet the same one each time.
    assert git(bare, "rev-parse", "main") == found.commit == formula.find(shallow).commit
    clone = tmp_path / "clone"
    git(tmp_path, "clone", "-q", "--branch", "main", bare, clone)
    assert (clone / "salt/top.sls").read_text() == "two"


def test_uncommitted_changes_are_detected_and_not_sent(tmp_path, checkout):
    (checkout / "pillar").mkdir()
    (checkout / "pillar/site.sls").write_text("the owner's: it is brought on its own", encoding="utf-8")
    assert not formula.find(checkout).dirty
    (checkout / "salt/top.sls").write_text("three", encoding="utf-8")
    found = formula.find(checkout)
    assert found.dirty
    assert git(fetched(tmp_path, found), "show", "main:salt/top.sls") == "two"


def test_the_users_repository_is_only_read(tmp_path, checkout):
    before = sorted(path.relative_to(checkout) for path in checkout.rglob("*"))
    fetched(tmp_path, formula.find(checkout))
    assert sorted(path.relative_to(checkout) for path in checkout.rglob("*")) == before


def test_a_directory_without_a_formula_is_rejected_with_a_hint(tmp_path):
    with pytest.raises(NodeError, match="salt/top.sls"):
        formula.find(tmp_path)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file to another user")
def test_another_users_checkout_is_reported_with_gits_advice(checkout):
    os.chown(checkout, 1234, 1234)
    os.chown(checkout / ".git", 1234, 1234)
    with pytest.raises(NodeError, match="dubious ownership.*safe.directory"):
        formula.find(checkout)
