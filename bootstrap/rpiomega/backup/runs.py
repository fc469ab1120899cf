"""Runs a backup or a drill on one node.

The job is a systemd unit on the node, so it survives a lost connection, and a second command attaches to it.
"""

from __future__ import annotations

from typing import Any

from omega.agent.call import Call
from omega.backup.jobs import FOLLOW_TIMEOUT, BackupFollowResult, BackupStart, follow_backup
from omega.backup.status import UNITS
from rpiomega.backup.findings import backup_hint, drill_hint, failure_cause
from rpiomega.errors import NodeError
from rpiomega.remote.bulk import Row
from rpiomega.remote.node import Node


def run(node: Node, row: Row, job: str, results: dict[str, dict[str, Any]]) -> None:
    """Start a job on a row's node, or attach to the running job, and wait until it ends.

    :param job: ``backup`` or ``drill``
    :param results: receives the job's result (as in state.json) under the node's name, even if the job failed
    :raises NodeError: the job failed, or ended without a result
    """
    node.on_event = lambda event: row.event({**event, "step": job})  # in place of our steps' names
    started = node.step(BackupStart(job))
    if started.attached:
        row.notes.append(f"a {job} was already running: this is its result")
    outcome = node.follow(Call.of(follow_backup, job, started.before), FOLLOW_TIMEOUT)
    if outcome.result is not None:
        results[row.name] = outcome.result
    _check_outcome(row.name, job, outcome)


def _check_outcome(name: str, job: str, outcome: BackupFollowResult) -> None:
    result = outcome.result
    unit = f"{UNITS[job]}.service"
    journal_hint = f"on {name}: sudo journalctl -u {unit} -n 50"
    if result is None:
        unit_result = outcome.unit.get("result") or "unknown"
        if unit_result == "success" and not outcome.journal:
            raise NodeError(f"the node rebooted during the {job}", "run the same command again", job)
        cause = f"{unit} ended ({unit_result}) without a result: {outcome.journal or 'its journal is empty'}"
        raise NodeError(cause, journal_hint, job)
    if not result.get("ok"):
        hint = drill_hint(name, result) if job == "drill" else backup_hint(result) or journal_hint
        raise NodeError(failure_cause(result), hint, job)
