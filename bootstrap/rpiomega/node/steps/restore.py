"""A restore on a node: started as a unit of systemd's, which outlives the connection, then followed to its end."""

from __future__ import annotations

import dataclasses
import json
import os
import re
from typing import Any

from rpiomega.node import answers, backup, files, job_steps
from rpiomega.node.board import Board
from rpiomega.node.step import Diff, Step, StepError

REQUESTS = "/run/rpiomega/backup/requests"
# What is restored -> the argument that says which.
KEYS = {"file": "path", "volume": "name", "node": "", "consul": "", "swarm": "", "new_swarm": ""}
PILLAR = ("consul", "swarm", "new_swarm")  # these need the pillar, so the Salt master is asked
SALT = ["salt-call", "--local", "--log-level=warning", "--retcode-passthrough"]


def unit(name: str) -> str:
    """Return the name of a request's unit."""
    return f"rpiomega-restore-{name}.service"


class RestoreStart(Step):
    """Writes a request and starts the unit that does it. It is a file, because a path may have any character."""

    name = job_steps.RestoreStart.step
    args: job_steps.RestoreStart

    def check(self) -> Diff:
        if not re.fullmatch(r"[0-9A-Za-z-]{1,64}", self.args.name) or self.args.what not in KEYS:
            raise StepError(f"{self.args.name} {self.args.what} is no restore", "see this node's log")
        backup.refuse_unconfigured(self.board)
        diff = Diff()
        diff.add(f"start {unit(self.args.name)}")
        return diff

    def apply(self) -> None:
        """Start it without waiting for it; what an interrupted one left is completed when the unit ends."""
        folder = self.board.path(REQUESTS)
        os.makedirs(folder, mode=0o700, exist_ok=True)
        files.write(os.path.join(folder, self.args.name), json.dumps(self.request()), 0o600)
        finish = " ".join(["/usr/bin/env", *SALT, "backup_restore.finish"])
        options = ["--quiet", "--collect", "--property=Nice=10", f"--property=ExecStopPost={finish}"]
        described = [f"--unit={unit(self.args.name)}", "--description=Restore asked for by rpiomega restore"]
        salt = [word for word in SALT if word != "--local" or self.args.what not in PILLAR]
        command = ["systemd-run", *options, *described, "/usr/bin/env", *salt, "backup_restore.request", self.args.name]
        self.board.shell.must(command, f"on the node: journalctl -u {unit(self.args.name)}")

    def request(self) -> dict[str, Any]:
        """Return the request, as the formula's omega.backup.requests reads it."""
        found: dict[str, Any] = {"what": self.args.what, "dry_run": self.args.preview, "force": self.args.force}
        if KEYS[self.args.what]:
            found[KEYS[self.args.what]] = self.args.path
        if self.args.to:
            found["to"] = self.args.to
        if self.args.at:
            found["at"] = self.args.at
        if self.args.only:
            found["only"] = self.args.only
        return found

    def verify(self) -> None:
        """Nothing: it may have ended already; `RestoreFollow` reads its result."""


class RestoreFollow(Step):
    """Follows a restore until it has ended. Changes nothing. `data`: answers.Followed."""

    name = job_steps.RestoreFollow.step
    args: job_steps.RestoreFollow

    def check(self) -> Diff:
        name, path = unit(self.args.name), f"{REQUESTS}/{self.args.name}.result"

        def ended(board: Board, _progress: dict[str, Any]) -> bool:
            return board.exists(path) or not backup.show(board, name).get("busy", False)

        backup.follow(self, "restore", name, ended, only="restore")
        result, problem = backup.document(self.board, path)
        journal = problem if result or problem else backup.journal(self.board, name)
        self.data.update(dataclasses.asdict(answers.Followed(result or None, journal)))
        return Diff()
