"""The bootstrap creates the formula's tree and pushes commits to it; the state then manages the same tree."""

import shutil
import subprocess

import pytest
from test_formula_followed import FILES, NODES, Remote, head

from omega.agent.board import Board
from omega.board.formula import formula_tree
from omega.system import layout
from rpiomega import __version__, revision
from rpiomega.setup import formula

pytestmark = pytest.mark.cluster


@pytest.fixture
def srv(tmp_path):
    folder = tmp_path / "srv"
    (folder / "pillar").mkdir(parents=True)
    return folder


@pytest.fixture
def person(tmp_path, srv):
    """A checkout on the workstation, and its first commit."""
    person = Remote(tmp_path)
    person.commit({**FILES, "pillar/site.sls": f"rpiomega:\n  cluster: omega\n  nodes: {NODES}\n"})
    return person


@pytest.fixture
def bootstrap(srv, person, tmp_path, monkeypatch):
    """Run the bootstrap's real step for what the workstation's checkout holds."""
    from omega.board.formula import installation
    from omega.board.salt import service

    for module in (formula_tree, installation):
        monkeypatch.setattr(module, "BARE", str(srv / "formula.git"))
    monkeypatch.setattr(layout, "FORMULA", str(srv / "formula"))
    monkeypatch.setattr(layout, "SITE_FILE", str(srv / "pillar/site.sls"))
    monkeypatch.setattr(installation, "SITE_FILES", str(srv / "pillar/site-files"))
    monkeypatch.setattr(installation, "MASTER_CACHE", str(tmp_path / "cache"))
    monkeypatch.setattr(service, "PENDING", str(tmp_path / "pending-{}"))
    monkeypatch.setattr(installation.apt, "install", lambda packages: None)

    def run(**arguments):
        bundle = tmp_path / "bundle"
        person.git("bundle", "create", "-q", str(bundle), "main")
        commit = person.git("rev-parse", "HEAD")
        shutil.copy(person.clone / "pillar/site.sls", srv / "pillar")
        brought = {} if "remote" in arguments else {"commit": commit, "bundle": str(bundle)}
        made = installation.InstallFormula(**{"branch": "main", **brought, **arguments}).on(Board())
        if made.check():
            made.apply()
        assert not made.check()
        return commit

    return run


@pytest.fixture
def follow(srv, states, tmp_path):
    config = tmp_path / "master"
    tree = srv / "formula"
    config.write_text(
        f"root_dir: {tmp_path}/root\nfile_roots: {{base: [{tree}/salt]}}\n"
        f"pillar_roots: {{base: [{srv}/pillar, {tree}/pillar]}}\nmodule_dirs: [{tree}]\n"
    )

    def follow():
        with states() as loaded:
            return loaded["formula.followed"](
                str(tree), remote=str(srv / "formula.git"), rev="main", master_config=str(config), master_service=""
            )

    return follow


def test_the_state_has_nothing_to_do_after_a_bootstrap(bootstrap, follow, srv):
    bootstrap()
    answer = follow()
    assert (answer["result"], answer["changes"]) == (True, {}), answer
    assert (srv / "formula").is_symlink()


def test_the_master_keeps_a_private_copy_of_the_files_that_the_site_file_names(bootstrap, srv):
    bootstrap(named={"sources.ca_bundle": "certificates"})
    copy = srv / "pillar/site-files/sources.ca_bundle"
    assert (copy.read_text(), copy.stat().st_mode & 0o777) == ("certificates", 0o600)
    bootstrap()
    assert not copy.exists()


def test_a_bootstrap_after_the_state_has_switched_keeps_the_link(bootstrap, follow, person, srv):
    tree = srv / "formula"
    bootstrap()
    person.commit({"salt/pushed.txt": "1"})
    subprocess.run(["git", "-C", str(person.clone), "push", "-q", str(srv / "formula.git"), "main"], check=True)
    assert follow()["changes"]
    assert tree.is_symlink()
    followed = tree.resolve()
    person.commit({"salt/brought.txt": "2"})
    brought = bootstrap()
    assert tree.is_symlink()
    assert tree.resolve() != followed
    assert not (followed / "salt/brought.txt").exists()
    assert head(tree) == brought
    assert (tree / "salt/brought.txt").exists()
    assert follow()["changes"] == {}
    person.commit({"salt/pushed.txt": "3"})
    subprocess.run(["git", "-C", str(person.clone), "push", "-q", str(srv / "formula.git"), "main"], check=True)
    assert follow()["result"] is True
    assert (tree / "salt/pushed.txt").read_text() == "3"


def test_a_bootstrap_with_a_new_commit_clears_the_masters_file_cache(bootstrap, person, tmp_path):
    """Minions that sync within 20 s asked for the old names, and lost the modules that are new."""
    bootstrap()
    hashes, names = tmp_path / "cache/roots/hash", tmp_path / "cache/file_lists/roots/base.p"
    hashes.mkdir(parents=True)
    names.parent.mkdir(parents=True)
    names.touch()
    bootstrap()
    assert hashes.exists() and names.exists()
    person.commit({"salt/one/init.sls": "one:\n  probe.present: []\n"})
    bootstrap()
    assert not hashes.exists() and not names.exists()


def test_a_bootstrap_may_bring_a_history_that_was_rewritten_on_the_workstation(bootstrap, follow, person, srv):
    bootstrap()
    person.commit({"salt/a.txt": "1"})
    bootstrap()
    person.git("commit", "-q", "--amend", "-m", "other")
    amended = bootstrap()
    assert head(srv / "formula") == amended
    assert follow()["changes"] == {}


def test_a_master_moves_from_a_checkout_to_a_package_and_on_to_a_remote(bootstrap, follow, person, srv, tmp_path):
    cloned, package = bootstrap(), tmp_path / "package"
    shutil.copytree(person.clone, package, ignore=shutil.ignore_patterns(".git", "_modules", "_states", "_utils"))
    own = formula.find(package)
    bootstrap(commit=own.commit, bundle=str(own.bundle(tmp_path, "main")))
    status = (formula_tree.version(Board()), formula_tree.committed_digest(str(srv / "formula")))
    assert status == (__version__, revision.digest(package))
    person.git("push", "-q", "--force", str(srv / "formula.git"), "main")
    assert follow()["changes"] == {str(srv / "formula"): {"old": own.commit, "new": cloned}}


def test_a_checkout_cloned_by_hand_is_kept_beside_the_link(bootstrap, follow, person, srv):
    tree, before = srv / "formula", person.git("rev-parse", "HEAD")
    subprocess.run(["git", "clone", "-q", "--branch", "main", person.url, str(tree)], check=True)
    person.commit({"salt/brought.txt": "1"})
    brought = bootstrap()
    assert tree.is_symlink()
    assert head(tree) == brought
    assert head(srv / "formula.before") == before
    assert follow()["changes"] == {}


def test_a_plain_checkout_with_work_of_the_owner_stays(bootstrap, person, srv):
    from omega.system.errors import Failure

    tree = srv / "formula"
    subprocess.run(["git", "clone", "-q", "--branch", "main", person.url, str(tree)], check=True)
    (tree / "salt/top.sls").write_text("mine")
    person.commit({"salt/brought.txt": "1"})
    with pytest.raises(Failure, match="uncommitted changes"):
        bootstrap()
    assert (tree / "salt/top.sls").read_text() == "mine"
    assert not tree.is_symlink()


def test_the_first_checkout_is_the_branch_or_the_tag_of_the_remote(bootstrap, person, srv):
    from omega.system.errors import Failure

    first = person.git("rev-parse", "HEAD")
    person.git("tag", "-m", "v1", "v1")
    person.git("push", "-q", person.url, "v1")
    person.commit({"salt/new.txt": "new"})
    with pytest.raises(Failure, match="no branch or tag none"):
        bootstrap(remote=person.url, branch="none")
    bootstrap(remote=person.url, branch="v1")
    assert head(srv / "formula") == first


def test_the_first_checkout_of_a_remote_needs_a_signature_where_the_site_names_signers(bootstrap, person, srv):
    from omega.system.errors import Failure

    signer = "owner ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ2Gm5dT9hQyGvEwqYq3rCkYhGfM0GQ2vO7nC8x1uYpE"
    with pytest.raises(Failure, match="allowed signer"):
        bootstrap(remote=person.url, signers=[signer])
    assert not (srv / "formula").exists()


def test_a_bootstrapped_commit_is_not_a_local_change(bootstrap, person, srv, monkeypatch):
    """Amended on the workstation it is in no branch any more; a full card had stopped the step after the fetch."""
    from omega.board.formula.releases import Releases
    from omega.system.errors import Failure

    bootstrap()
    person.commit({"salt/new.txt": "new"})
    bootstrap()
    person.git("commit", "-q", "--amend", "-m", "other")
    with monkeypatch.context() as full:
        full.setattr(Releases, "check_out", lambda *_: (_ for _ in ()).throw(Failure("no space", "")))
        with pytest.raises(Failure, match="no space"):
            bootstrap()
    assert bootstrap() == head(srv / "formula")


@pytest.mark.parametrize("damage", ["store.git/HEAD", "store.git"])
def test_a_bootstrap_recreates_a_corrupt_store(bootstrap, follow, person, srv, damage):
    commit = bootstrap()
    broken = srv / "formula.releases" / damage
    shutil.rmtree(broken) if broken.is_dir() else broken.write_text("")
    assert bootstrap() == commit
    assert head(srv / "formula") == commit
    assert follow()["changes"] == {}


def test_a_history_that_is_rewritten_after_the_first_bootstrap_stops_the_state(bootstrap, follow, person, srv):
    used = bootstrap()
    person.git("commit", "-q", "--amend", "-m", "other")
    push = ["git", "-C", str(person.clone), "push", "-q", "--force", str(srv / "formula.git"), "main"]
    subprocess.run(push, check=True)
    answer = follow()
    assert answer["result"] is False
    assert "was rewritten" in answer["comment"]
    assert head(srv / "formula") == used
