"""Sending and fetching the site, salt/ and pillar/: the real step on a master in a folder, and real git."""

import base64
import shutil
import subprocess
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from fake_node import FakeNode

from omega.agent.board import Board
from omega.backup.master_restore import MasterFile, MasterRestore, MasterRestoreResult
from omega.board.formula import formula_tree, site_files
from omega.cluster.membership import Membership
from omega.system import layout
from omega.system.errors import Failure
from omega.system.pillar import OURS_ONLY
from rpiomega.backup import master_archive
from rpiomega.backup.archive import content, live
from rpiomega.errors import BadInput, NodeError, Refused
from rpiomega.remote import states
from rpiomega.remote.session import Session
from rpiomega.repair.recovery import Recovery
from rpiomega.setup import fetch_site
from rpiomega.setup.site_sync import SiteSync
from rpiomega.site import salt_folders

SITE = "rpiomega: {cluster: home, nodes: {pi1: {address: 10.0.0.1, roles: [master, manager]}}}\n"
EDITED = SITE.replace("cluster: home", "cluster: home, packages: {extra: [sl]}")
FILES = {"site.sls": SITE, "salt/top.sls": "top", "salt/web/init.sls": "web", "pillar/mail.sls": "password: first"}


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        if text is None:
            (folder / name).unlink()
        else:
            (folder / name).write_bytes(text if isinstance(text, bytes) else text.encode())


def git(folder, *arguments):
    options = ["-c", "user.name=A", "-c", "user.email=a@example.org", "-c", "protocol.file.allow=always"]
    subprocess.run(["git", "-C", folder, *options, *arguments], check=True, capture_output=True)


def commit(folder, files):
    write(folder, files)
    git(folder, "init")
    git(folder, "add", "--all")
    git(folder, "commit", "--message=edit")


class Master:
    def __init__(self, root):
        self.board = Board(str(root))
        self.folder = Path(self.board.path(layout.SITE_FOLDER))
        write(root, {layout.MASTER_CONFIG[1:]: ""})
        self.node = FakeNode(
            {site_files.read_site_files: lambda _, call: site_files.read_site_files(self.board, **call)}
        )

    def membership(self):
        return Membership([], site=formula_tree.served_site(self.board), site_files=site_files.read_digests(self.board))

    def edit(self, files):
        for name, text in files.items():
            write(Path(self.board.path(layout.PILLAR)) if name == "site.sls" else self.folder, {name: text})

    def sync(self, folder, **options):
        return SiteSync(Session(folder / "site.sls", **options), self.membership())

    def send(self, folder, before=lambda: None, after=lambda: None, **options):
        sync = self.sync(folder, **options)
        sync.require_seen(self.node)
        with sync.sending() as step:
            before()
            step.on(self.board).apply()
            assert not step.check()
            after()

    def refuses(self, folder):
        before = self.membership()
        with pytest.raises(Refused) as refused:
            self.send(folder)
        return (refused.value.kind, self.membership()) == ("unseen_changes", before)


@pytest.fixture
def home(tmp_path):
    write(tmp_path / "home", FILES)
    return tmp_path / "home"


@pytest.fixture
def master(tmp_path, home):
    master = Master(tmp_path / "master")
    master.send(home)
    return master


def test_edits_deletions_and_binary_files_arrive_but_no_git_folder(master, home):
    shutil.rmtree(home / "salt/web")
    write(home, {"site.sls": EDITED, "salt/web": b"\0\xff", "salt/formulas/a/.git/config": "", "salt/.vimrc": "x"})
    master.send(home)
    assert salt_folders.read(master.folder) == salt_folders.read(home)
    assert (master.membership().site, (master.folder / "salt/formulas").exists()) == (EDITED, False)
    assert [path.stat().st_mode & 0o007 for path in (master.folder, master.folder / "pillar/mail.sls")] == [0, 0]


def test_a_dry_run_names_the_files_and_records_nothing(master, home):
    shutil.rmtree(home / ".rpiomega")
    write(home, {"salt/new.sls": ""})
    sync = master.sync(home, dry_run=True)
    with sync.sending():
        assert [line.split()[-1] for line in sync.describe()] == ["salt/new.sls"]
    assert not (home / ".rpiomega").exists()


@pytest.mark.parametrize(
    "edit",
    [{"site.sls": EDITED}, {"pillar/mail.sls": "password: second"}, {"salt/new.sls": ""}, {"salt/top.sls": None}],
    ids=["site file", "pillar", "added", "removed"],
)
def test_a_change_on_the_master_is_refused_until_it_is_fetched(master, home, monkeypatch, edit):
    master.edit(edit)
    write(home, {"salt/web/init.sls": "not sent yet"})
    assert master.refuses(home)

    monkeypatch.setattr(Session, "master", lambda _: master.node)
    monkeypatch.setattr(fetch_site.preflight, "membership", lambda _: master.membership())
    monkeypatch.setattr(fetch_site, "fetch_apps", lambda _session, _master, text, _is_own: text)
    assert fetch_site.fetch_changes(Session(home / "site.sls"))
    assert master.sync(home).changed() == ["salt/web/init.sls"]
    master.send(home)
    assert ("sl" in master.membership().site) == ("site.sls" in edit)


def test_a_fetch_keeps_the_replaced_file(master, home):
    master.edit({"salt/top.sls": "theirs"})
    write(home, {"salt/top.sls": "mine"})
    master.sync(home).fetch(master.node, ["salt/top.sls"])
    assert [path.read_text() for path in home.glob(".rpiomega/kept-*/salt/top.sls")] == ["mine"]


def test_the_difference_shows_states_and_settings_but_no_value_of_the_pillar(master, home, capsys):
    master.edit({"site.sls": EDITED, "salt/top.sls": "theirs", "pillar/mail.sls": "login: |\n  second\n  a:third"})
    assert master.refuses(home)
    shown = capsys.readouterr().err
    assert [word for word in ("packages.extra", "theirs", "login") if word not in shown] == []
    assert [word for word in ("first", "second", "third") if word in shown] == []


def test_overwrite_keeps_the_masters_files(master, home):
    master.edit({"site.sls": EDITED, "salt/new.sls": "theirs"})
    master.send(home, overwrite=True)
    (copies,) = Path(master.board.path(site_files.OVERWRITTEN)).iterdir()
    assert [(copies / name).read_text() for name in ("site.sls", "salt/new.sls")] == [EDITED, "theirs"]
    assert (master.membership().site, master.sync(home).changed()) == (SITE, [])


@pytest.mark.parametrize("name", ["site.sls", "salt/top.sls"])
def test_an_edit_after_the_check_is_not_erased(master, home, name):
    write(home, {"site.sls": EDITED, "salt/top.sls": "mine"})
    with pytest.raises(Failure):
        master.send(home, before=lambda: master.edit({name: "# theirs"}))


@pytest.mark.parametrize("moment", ["before", "after"])
def test_an_interrupted_run_can_be_repeated_with_another_edit(master, home, moment):
    write(home, {"salt/top.sls": "second"})
    with pytest.raises(ZeroDivisionError):
        master.send(home, **{moment: lambda: 1 / 0})
    write(home, {"salt/top.sls": "third"})
    master.send(home)


def test_a_fresh_clone_may_replace_only_what_its_history_has(master, home, tmp_path):
    commit(home, {})
    commit(home, {"site.sls": EDITED, "salt/top.sls": "second", "salt/web/init.sls": None})
    git(tmp_path, "clone", home, "ci")
    master.send(tmp_path / "ci")

    commit(home, {"site.sls": SITE.replace("home", "home, packages: {extra: []}"), "salt/top.sls": "third"})
    master.send(home)  # its record is older than what the clone has sent
    assert master.refuses(tmp_path / "ci")


def test_a_fresh_clone_may_update_a_submodule_but_not_remove_it_by_omission(master, home, tmp_path):
    commit(tmp_path / "vim", {"vim/init.sls": "first"})
    commit(home, {})
    git(home, "submodule", "add", tmp_path / "vim", "salt/formulas/vim")
    master.send(home)
    commit(home, {})
    git(tmp_path, "clone", home, "ci")
    with pytest.raises(BadInput):
        salt_folders.read_checked(tmp_path / "ci")
    git(tmp_path / "ci", "submodule", "update", "--init")
    commit(tmp_path / "ci/salt/formulas/vim", {"vim/init.sls": "second"})
    master.send(tmp_path / "ci")


def test_a_change_that_was_undone_on_the_master_is_not_sent_again(master, home):
    commit(home, {})
    write(home, {"salt/top.sls": "second"})
    master.send(home)
    master.edit({"salt/top.sls": FILES["salt/top.sls"]})
    assert master.refuses(home)
    commit(home, {})
    commit(home, {"salt/top.sls": "third"})
    assert master.refuses(home)


@pytest.mark.parametrize("name", ["../x", "/etc/x", "salt/../../x", "salt/a/.Git/config", "salt/.g\u200cit/x", ".env"])
def test_the_master_chooses_no_path_outside_the_two_folders(master, home, name):
    with pytest.raises(NodeError):
        SiteSync(Session(home / "site.sls"), replace(master.membership(), site_files={name: "0"}))


@pytest.mark.parametrize("target", ["../pillar/mail.sls", "../site.sls", ".", "absent"])
def test_a_link_publishes_nothing_from_outside_its_folder(home, target):
    (home / "salt/link").symlink_to(target)
    with pytest.raises(BadInput):
        salt_folders.read(home)


@pytest.mark.parametrize("name", ["docker.sls", "backup/init.sls", "formulas/a/consul/init.sls", "_modules/app.py"])
def test_a_file_that_the_formula_would_hide_is_refused(home, name):
    salt_folders.read_checked(home)
    write(home, {f"salt/{name}": ""})
    with pytest.raises(BadInput):
        salt_folders.read_checked(home)


def test_the_folders_of_a_checkout_of_rpiomega_are_neither_sent_nor_written(home):
    write(home, {"salt/rpiomega/map.jinja": ""})
    assert salt_folders.read_checked(home) == {}
    with pytest.raises(BadInput):
        salt_folders.write(home, {"salt/top.sls": b""})


def saved_archive(files):
    texts = {f"{layout.SITE_FOLDER}/{name}": text for name, text in files.items()}
    texts |= {content.SITE_FILE: SITE, content.PRIVATE_KEY: "key", content.PUBLIC_KEY: "key"}
    saved = [MasterFile(path, "file", content=base64.b64encode(text.encode()).decode()) for path, text in texts.items()]
    return content.from_tar(content.to_tar(content.create(saved, 0, "test")), "test")


def restore(folder, archive):
    session = Session(folder / "site.sls", site_option=" --site home")
    master_archive._restore_site_files(session, archive, lambda *_: b"")


def test_a_restore_returns_the_folders_to_a_new_workstation(tmp_path):
    restore(tmp_path / "new", saved_archive({"salt/top.sls": "top", "pillar/a.sls": "a", "salt/.git/config": "x"}))
    assert salt_folders.read(tmp_path / "new") == {"salt/top.sls": b"top", "pillar/a.sls": b"a"}
    assert not (tmp_path / "new/salt/.git").exists()


def test_a_restore_keeps_own_files_and_deletions_and_loses_no_saved_edit(master, home):
    write(home, {"salt/web/init.sls": None})
    archive = saved_archive({"salt/web/init.sls": "web", "salt/top.sls": "theirs", "salt/new.sls": "new"})
    restore(home, archive)
    assert salt_folders.read(home) == {
        "salt/top.sls": b"top",
        "salt/new.sls": b"new",
        "pillar/mail.sls": b"password: first",
    }
    assert [path.read_text() for path in home.glob(".rpiomega/kept-*/salt/top.sls")] == ["theirs"]

    board = FakeNode({MasterRestore: MasterRestoreResult([], [], [], [])})
    live.write(board, archive.files)
    assert not [item for item in board.sent[0].files if item.path.startswith(layout.SITE_FOLDER)]


def test_a_broken_state_of_the_owner_is_reported_after_a_restore_and_does_not_stop_it(home, monkeypatch):
    def apply(_node, arguments):
        return {"docker": {"result": True}} if arguments.get("pillar") == OURS_ONLY else ["Rendering SLS failed"]

    monkeypatch.setattr(Session, "node", lambda *_: FakeNode({"state.apply": apply}))
    recovery = Recovery(Session(home / "site.sls", log_dir=home), "")
    recovery.apply(SimpleNamespace(name="pi1"))
    (phase,) = recovery.apply_owners_states(["pi1"])
    phase.run()
    assert len(recovery.lost) == 1


@pytest.mark.parametrize(
    "returned",
    [
        {"a": {"result": True, "__sls__": "mail", "changes": {"diff": "+hunter2"}}},
        ["Rendering SLS 'base:mail' failed: mapping values; line 2\n\n---\na: hunter2: x    <===\n---"],
    ],
    ids=["diff", "error"],
)
def test_the_result_of_an_owners_state_leaves_no_secret_in_the_log(returned):
    events = []
    run = states._call(SimpleNamespace(call=lambda *_, **__: returned, on_event=events.append))
    assert "hunter2" not in f"{events} {run}"
    assert run.changes or "base:mail" in run.failures[0].message
