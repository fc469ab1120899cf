"""One question enables passwordless sudo on all fresh boards. The scripts run here, with a stand-in for sudo."""

import getpass
import subprocess
import sys
from types import SimpleNamespace

import pytest

from omega.system import files
from rpiomega.remote import reach, sudo
from rpiomega.remote.ssh import SshError

PASSWORD = "it's $ecret"
RULE = '"pi" ALL=(ALL) NOPASSWD: ALL\n'
PROGRAMS = {
    "id": "echo 1000",
    "visudo": "[ ! -e invalid ]",
    "sudo": """
        case $* in "-k -n true") exec grep -qs NOPASSWD rule ;; esac
        IFS= read -r typed
        [ "$typed" = "$(cat password)" ] || { echo "sudo: 1 incorrect password attempt" >&2; exit 1; }
        shift 4
        SUDO_USER=pi exec "$@"
    """,
}


class Board:
    """A board in a folder. `scripts` and `inputs`: all that it has received."""

    def __init__(self, folder, password=PASSWORD, node="", is_up=True):
        self.folder = folder
        self.machine = SimpleNamespace(mark=SimpleNamespace(node=node))
        self.is_up = is_up
        self.scripts = []
        self.inputs = []
        files.write(str(folder / "password"), password)
        for name, script in PROGRAMS.items():
            files.write(str(folder / name), f"#!/bin/sh\n{script}\n", 0o755)

    def connect(self, _timeout):
        if not self.is_up:
            raise SshError("unreachable", "no route", "")

    def run(self, script, stdin=b""):
        self.scripts.append(script)
        if stdin:
            self.inputs.append(stdin)
        environment = {"PATH": f"{self.folder}:/usr/bin:/bin"}
        return subprocess.run(["sh", "-c", script], input=stdin, cwd=self.folder, env=environment, capture_output=True)

    @property
    def rule(self):
        return files.read(str(self.folder / "rule"))


@pytest.fixture
def offer(monkeypatch):
    """`offer(boards, *answers)` runs the question for these boards, and asserts that exactly the answers were read."""
    monkeypatch.setattr(sudo, "RULE_FILE", "rule")
    monkeypatch.setattr(reach, "board", lambda _pool, _site, node, **_: node)

    def run(boards, *answers, is_terminal=True, dry_run=False):
        remaining = list(answers)
        monkeypatch.setattr(getpass, "getpass", lambda _prompt: remaining.pop(0))
        monkeypatch.setattr(sys, "stdin", SimpleNamespace(isatty=lambda: is_terminal))
        site = SimpleNamespace(nodes={board.folder.name: board for board in boards}, users=SimpleNamespace(admin="pi"))
        session = SimpleNamespace(site=site, pool=None, jobs=4, dry_run=dry_run, as_json=False, say=print, warn=print)
        sudo.offer_passwordless_on_nodes(session, list(site.nodes))
        assert remaining == []

    return run


def test_one_password_serves_all_boards_and_is_in_no_command_line(offer, tmp_path, capsys):
    boards = [Board(tmp_path / name) for name in "abc"]
    offer(boards, PASSWORD)
    assert [board.rule for board in boards] == [RULE] * 3
    assert files.mode_of(tmp_path / "a/rule") == 0o440
    assert "ecret" not in capsys.readouterr().out + "".join(boards[0].scripts)
    offer(boards)


def test_only_the_boards_that_refused_a_password_get_the_next(offer, tmp_path):
    first = Board(tmp_path / "a")
    second = Board(tmp_path / "b", "another")
    offer([first, second], PASSWORD, "another")
    assert (first.rule, second.rule) == (RULE, RULE)
    assert len(first.inputs) == 1


def test_only_a_fresh_board_that_needs_the_password_gets_it(offer, tmp_path):
    others = [Board(tmp_path / "node", node="node"), Board(tmp_path / "off", is_up=False), Board(tmp_path / "ready")]
    (tmp_path / "ready/rule").write_text(RULE)
    offer([*others, Board(tmp_path / "fresh")], PASSWORD)
    assert [board.inputs for board in others] == [[], [], []]


@pytest.mark.parametrize(
    ("answers", "options"),
    [([""], {}), (["wrong"] * 3, {}), ([], {"dry_run": True}), ([], {"is_terminal": False})],
    ids=["declined", "wrong password", "dry run", "no terminal"],
)
def test_nothing_changes_without_the_password(offer, tmp_path, answers, options):
    board = Board(tmp_path / "a")
    offer([board], *answers, **options)
    assert board.rule is None


def test_a_rule_that_visudo_rejects_is_not_installed(offer, tmp_path):
    board = Board(tmp_path / "a")
    (tmp_path / "a/invalid").touch()
    offer([board], PASSWORD, "")
    assert board.rule is None
