"""Asks once for the password of fresh boards, and uses it to enable passwordless sudo, which all commands need.

Raspberry Pi OS asks for a password since April 2026, and Imager forgets the opposite choice before the next card.
"""

from __future__ import annotations

import getpass
import sys
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor

from omega.system.process import last_line
from rpiomega.errors import NodeError
from rpiomega.remote import reach
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Remote, shell

RULE_FILE = "/etc/sudoers.d/zz-rpiomega"  # the last matching rule counts (sudoers(5))
MAX_QUESTIONS = 3
_NEEDS_PASSWORD = 91
# -k: Raspberry Pi OS shares a recently entered password between all sessions, but only for some minutes.
_PROBE = f"""
[ "$(id -u)" != 0 ] && command -v sudo >/dev/null || exit 0
sudo -k -n true || exit {_NEEDS_PASSWORD}
"""
# An invalid or half-written file would break sudo. It skips the draft, because that has a dot in its name.
_ADD_RULE = """
set -e
umask 337
{ [ ! -e "$1" ] || cat "$1"; printf '"%s" ALL=(ALL) NOPASSWD: ALL\\n' "$SUDO_USER"; } >"$1.new"
visudo -cqf "$1.new"
sync "$1.new"
mv "$1.new" "$1"
"""


def offer_passwordless_on_nodes(session: Session, names: Sequence[str]) -> None:
    """Call `offer_passwordless` for those nodes whose boards answer at once and have never been bootstrapped.

    Call this before `Session.run`, whose table would overwrite the question.
    """
    if not _can_ask(session):
        return
    pool = session.pool
    boards = {name: reach.board(pool, session.site, session.site.nodes[name], any_mark=True) for name in names}
    with ThreadPoolExecutor(session.jobs) as workers:
        try:
            are_fresh = list(workers.map(_is_fresh, boards.values()))
        except KeyboardInterrupt:
            pool.cancel()  # otherwise the end of this block waits for the connections
            raise
    offer_passwordless(session, {name: boards[name] for name, is_fresh in zip(boards, are_fresh) if is_fresh})


def _is_fresh(board: reach.BoardConnection) -> bool:
    """Return whether a board answers, and is no node yet. A node has no reason to ask for the admin's password."""
    try:
        board.connect(0)
    except NodeError:  # the command itself waits for this board, and reports the error
        return False
    return board.machine is not None and not board.machine.mark.node


def offer_passwordless(session: Session, boards: Mapping[str, Remote]) -> None:
    """Ask for the password of the boards whose sudo needs one, and add a rule to RULE_FILE on each.

    Without a terminal and in a dry run, nothing happens. A board that is left over fails at its first step.

    :param boards: {its name in the question: a connected board}
    :raises SshError: a connection was lost
    """
    if not _can_ask(session):
        return
    pending = {name: remote for name, remote in boards.items() if _needs_password(remote)}
    user = session.site.users.admin
    for _ in range(MAX_QUESTIONS):
        if not pending:
            return
        session.say(
            f"sudo asks {user} for a password on {', '.join(pending)}.",
            f"rpiomega needs passwordless sudo. Enter the password to enable that in {RULE_FILE}, or nothing to skip.",
        )
        password = _read_password(user)
        if not password:
            return
        for name, remote in list(pending.items()):
            if problem := _add_rule(remote, password):
                session.warn(f"{name}: {problem}")
            else:
                del pending[name]


def _can_ask(session: Session) -> bool:
    return sys.stdin.isatty() and not session.dry_run and not session.as_json


def _read_password(user: str) -> str:
    try:
        return getpass.getpass(f"Password of {user}: ")
    except EOFError:
        return ""


def _needs_password(remote: Remote) -> bool:
    return remote.run(_PROBE).returncode == _NEEDS_PASSWORD


def _add_rule(remote: Remote, password: str) -> str:
    """Return why sudo still needs a password, or "". The password is only on the command's standard input."""
    command = shell("sudo", "-k", "-S", "-p", "", "sh", "-c", _ADD_RULE, "sh", RULE_FILE)
    result = remote.run(command, stdin=f"{password}\n".encode())
    if result.returncode:
        return last_line(result.stderr)
    return f"another rule overrides {RULE_FILE}" if _needs_password(remote) else ""
