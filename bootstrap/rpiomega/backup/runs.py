"""A backup or a drill on one node: start its unit, follow it to its end, read its result.

The run belongs to the node's systemd. A connection that is lost ends nothing: it is opened again, and a second
command follows the same run.
"""

from __future__ import annotations

from typing import Any

from rpiomega.errors import NodeError
from rpiomega.health.doctor.backup import backup_hint, drill_hint, failure_cause
from rpiomega.node.backup import UNITS
from rpiomega.node.steps.backup import BackupFollow, BackupFollowResult, BackupStart
from rpiomega.remote.bulk import Row
from rpiomega.remote.report import printable
from rpiomega.remote.session import Session


def run(session: Session, row: Row, what: str, results: dict[str, dict[str, Any]]) -> None:
    """Start a backup or a drill on a node, or attach to the one that runs, and follow it to its end.

    :param what: ``backup`` or ``drill``
    :param results: gets the run's result (see state.json) under the node's name, also that of a run that failed
    :raises NodeError: it failed or ended without a result; SshError, Stopped
    """
    node = session.node(row.name, row)
    started = node.step(BackupStart(what))
    if started.attached:
        row.notes.append(f"a {what} was running already: this is its result")
    ended = node.follow(BackupFollow(what, started.before))
    if ended.result is not None:
        results[row.name] = ended.result
    judge(row.name, what, ended)


def judge(name: str, what: str, ended: BackupFollowResult) -> None:
    """Raise NodeError if a run that was followed did not end well."""
    result, unit = ended.result, f"{UNITS[what]}.service"
    look = f"on {name}: sudo journalctl -u {unit} -n 50"
    if result is None:
        how = ended.unit.get("result") or "unknown"
        if how == "success" and not ended.journal:
            raise NodeError("the board was restarted before the end", "run the same command again", what)
        said = ended.journal or "its journal is empty"
        raise NodeError(printable(f"{unit} ended ({how}) without a result: {said}"), look, what)
    if not result.get("ok"):
        hint = drill_hint(name, result) if what == "drill" else backup_hint(result) or look
        raise NodeError(printable(failure_cause(result)), printable(hint), what)
