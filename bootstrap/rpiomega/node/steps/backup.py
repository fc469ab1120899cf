"""Backups on a node: what is known of them, a run started by its unit, a run followed to its end."""

from __future__ import annotations

import dataclasses
from typing import Any

from rpiomega.node import answers, backup, job_steps
from rpiomega.node.board import Board
from rpiomega.node.shell import Result
from rpiomega.node.step import Diff, Step, StepError
from rpiomega.node.steps import keys

LIST_TIMEOUT = 900.0


def result(what: str, state: dict[str, Any]) -> dict[str, Any]:
    """Return what state.json says of the last run (`what`: ``backup``) or of the last drill."""
    return state.get("last" if what == "backup" else "drill") or {}


def marker(what: str, state: dict[str, Any]) -> str:
    """Return what tells one run, or one drill, from the one before; empty if there was none."""
    found = result(what, state)
    return str(found.get("id") or found.get("started") or "")


class BackupState(Step):
    """Changes nothing. `data`: answers.BackupState."""

    name = job_steps.BackupState.step
    args: job_steps.BackupState

    def check(self) -> Diff:
        self.data.update(dataclasses.asdict(backup.read(self.board)))
        return Diff()


class BackupStart(Step):
    """Starts the unit of a backup or of a drill, where it does not run yet. `data`: answers.BackupStart."""

    name = job_steps.BackupStart.step
    args: job_steps.BackupStart

    def check(self) -> Diff:
        what, facts = self.args.what, backup.read(self.board)
        unit = f"{backup.UNITS[what]}.service"
        if not facts.configured or facts.units[unit].get("load") == "not-found":
            raise backup.unconfigured(self.board)
        if facts.running not in ("", what):
            other = facts.running
            raise StepError(f"a {other} is running on this node", f"run this again after the {other} has ended")
        found = answers.BackupStart(attached=facts.running == what, before=marker(what, facts.state))
        self.data.update(dataclasses.asdict(found))
        diff = Diff()
        if not found.attached:
            diff.add(f"start {unit}")
        return diff

    def apply(self) -> None:
        """Start it without waiting for it: the run belongs to systemd, and goes on if this connection is lost."""
        unit = f"{backup.UNITS[self.args.what]}.service"
        # A start of a unit that systemd is about to restart waits for that moment (systemd, service_start: EAGAIN).
        again = backup.show(self.board, unit).get("sub", "").startswith("auto-restart")
        self.board.shell.run(["systemctl", "reset-failed", unit])  # also resets the count of StartLimitBurst=
        command = ["systemctl", "restart" if again else "start", "--no-block", unit]
        self.board.shell.must(command, f"on the node: systemctl status {unit}")

    def verify(self) -> None:
        """Nothing: a run may have ended already; `BackupFollow` reads its result."""


class BackupFollow(Step):
    """Follows a run until it has ended. Changes nothing, and needs no lock. `data`: answers.Followed."""

    name = job_steps.BackupFollow.step
    args: job_steps.BackupFollow

    def check(self) -> Diff:
        what = self.args.what
        unit = f"{backup.UNITS[what]}.service"

        def ended(board: Board, progress: dict[str, Any]) -> bool:
            return backup.running(board, {unit: backup.show(board, unit)}, progress) != what

        backup.follow(self, what, unit, ended)
        state, problem = backup.document(self.board, backup.STATE)
        if problem:
            raise StepError(problem, "delete that file on the node: the next run writes it again")
        new = marker(what, state) != self.args.before
        found = answers.Followed(
            result=result(what, state) if new else None,
            journal="" if new else backup.journal(self.board, unit),
            unit=backup.show(self.board, unit),
        )
        self.data.update(dataclasses.asdict(found))
        return Diff()


class BackupList(Step):
    """Lists the snapshots of this node's repository. `data`: ``snapshots``, as the formula's `backup.list` gives them.

    restic reads the list from the repository, which needs the network and takes seconds.
    """

    name = job_steps.BackupList.step
    args: job_steps.BackupList

    def check(self) -> Diff:
        backup.refuse_unconfigured(self.board)
        command = ["salt-call", "--local", "--out=json", "--log-level=quiet", "--retcode-passthrough", "backup.list"]
        self.data["snapshots"] = listed(self.board.shell.run(command, timeout=LIST_TIMEOUT))
        return Diff()


def listed(done: Result) -> list[dict[str, Any]]:
    """Return the snapshots that `salt-call backup.list` printed. Raise StepError with what it said instead."""
    found = keys.answers(done.output).get("local")
    if done.code == 0 and isinstance(found, list):
        return found
    said = found if isinstance(found, str) else done.last
    raise StepError(
        f"the repository cannot be listed: {' '.join(said.split())}",
        "on the node: sudo salt-call --local backup.list",
    )
