"""The formula's release directory when git fails: the active revision stays intact."""

import os
import subprocess

import pytest

from omega.board.formula.releases import REF, Releases
from omega.system import git


@pytest.fixture
def releases(tmp_path):
    """A tree that has been switched once, and its remote, which has moved on: `releases.new`, `releases.remote`."""
    remote, tree = str(tmp_path / "remote"), str(tmp_path / "srv/formula")
    options = ["-c", "user.name=P", "-c", "user.email=p@example.com", "-c", "commit.gpgSign=false"]

    def commit():
        command = ["git", "-C", remote, *options, "commit", "-q", "--allow-empty", "-m", "change"]
        subprocess.run(command, check=True)
        return git.run(remote, "rev-parse", "HEAD")

    subprocess.run(["git", "init", "-q", "-b", "main", remote], check=True)
    made, first = Releases(tree), commit()
    assert made.fetch(remote, "refs/heads/main") == first
    made.switch(made.check_out(first), first, "main")
    made.remote, made.old, made.new = remote, first, commit()
    assert made.head() == first
    return made


def test_a_stale_git_lock_does_not_discard_the_store(releases, tmp_path):
    (tmp_path / "srv/formula.releases/store.git/config.lock").touch()
    with pytest.raises(git.GitFailed, match="could not lock config file"):
        releases.fetch(releases.remote, "refs/heads/main")
    assert releases.head() == releases.old


def test_a_revision_that_cannot_be_recorded_is_not_activated(releases, tmp_path):
    assert releases.fetch(releases.remote, "refs/heads/main") == releases.new
    path = releases.check_out(releases.new)
    lock = tmp_path / f"srv/formula.releases/store.git/{REF}.lock"
    lock.touch()
    with pytest.raises(git.GitFailed, match="File exists"):
        releases.switch(path, releases.new, "main")
    assert releases.head() == releases.old
    lock.unlink()
    releases.switch(path, releases.new, "main")
    assert (releases.head(), releases.followed_rev()) == (releases.new, "main")


def test_a_ref_that_a_power_cut_has_emptied_is_fetched_again(releases, tmp_path):
    store = tmp_path / "srv/formula.releases/store.git"
    assert releases.fetch(releases.remote, "refs/heads/main") == releases.new
    (store / "refs/tags/v1").touch()
    (store / "refs/remotes/origin/main").write_text("")
    lock = store / "packed-refs.lock"
    lock.touch()
    os.utime(lock, (0, 0))
    assert releases.fetch(releases.remote, "refs/heads/main") == releases.new
    assert not lock.exists()


def test_a_power_cut_after_a_small_fetch_leaves_no_empty_objects(releases, tmp_path):
    """The kernel may lose data that git has not synced, which leaves an empty file."""
    assert releases.fetch(releases.remote, "refs/heads/main") == releases.new
    for single in (tmp_path / "srv/formula.releases/store.git/objects").glob("??/*"):
        single.chmod(0o600)
        single.write_bytes(b"")
    assert releases.fetch(releases.remote, "refs/heads/main") == releases.new
    assert git.run(releases.check_out(releases.new), "rev-parse", "HEAD") == releases.new
