"""The minions' keys as the master sees them. Runs on the master."""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
from collections.abc import Iterable
from typing import Any

from rpiomega.node import job_steps, saltkeys
from rpiomega.node.answers import Minion
from rpiomega.node.board import Board
from rpiomega.node.step import Diff, Step, StepError

PUBLISH_PORT = 4505
ATTEMPTS = 3  # at accepting keys


class Keys(Step):
    """Waits until the master has a key of every minion. `data`: ``seen`` (minion -> state -> fingerprint)."""

    name = job_steps.Keys.step
    args: job_steps.Keys

    def check(self) -> Diff:
        fingers = self.args.fingers

        def all_there() -> tuple[bool, list[str]]:
            self.data["seen"] = {name: saltkeys.seen_by_master(self.board, name) for name in fingers}
            missing = [name for name, finger in fingers.items() if finger and finger not in self._of(name)]
            return not missing, missing

        with contextlib.suppress(StepError):  # the workstation reports it per node
            self.board.wait("the minions' keys", all_there, self.args.timeout, "")
        return Diff()

    def _of(self, name: str) -> list[str]:
        return list(self.data["seen"][name].values())


class Accept(Step):
    """Accepts the minions that wait with that very key."""

    name = job_steps.Accept.step
    args: job_steps.Accept

    def check(self) -> Diff:
        diff = Diff()
        for name in self._waiting():
            diff.add(f"accept the key of {name} ({self.args.fingers[name]})")
        return diff

    def apply(self) -> None:
        # If the master authenticates the minion at this moment, it stores the key as waiting once more (salt/master.py,
        # _auth): then the key has to be accepted again.
        for _ in range(ATTEMPTS):
            # One call for all: each start of salt-key takes seconds on a board.
            if waiting := self._waiting():
                command = ["salt-key", "--yes", "--accept", ",".join(waiting)]
                self.board.shell.must(command, "see `salt-key -L` on the master", timeout=180)
                os.sync()  # Salt does not: after a power cut the master would refuse a minion with an empty key

    def _waiting(self) -> list[str]:
        fingers = self.args.fingers
        return [n for n, finger in fingers.items() if saltkeys.seen_by_master(self.board, n).get("waiting") == finger]


class Answering(Step):
    """Waits until the minions answer their master.

    A minion asks every few seconds whether its key was accepted, and `salt '*'` passes over one that is not connected.
    `data`: ``silent`` (the names that do not answer).
    """

    name = job_steps.Answering.step
    args: job_steps.Answering

    def check(self) -> Diff:
        names = self.args.names

        def all_answer() -> tuple[bool, list[str]]:
            # Asking a minion that is not connected would only cost Salt's time-outs.
            there = connected(self.board, self.args.minions, names)
            self.data["silent"] = [name for name in names if name not in there]
            if not self.data["silent"]:
                answers = ask(self.board, names, "test.ping", 3)
                self.data["silent"] = [name for name in names if answers.get(name) is not True]
            return not self.data["silent"], self.data["silent"]

        with contextlib.suppress(StepError):  # the workstation reports it per node
            self.board.wait("the minions' answers", all_answer, self.args.timeout, "")
        return Diff()


class Synced(Step):
    """Has the minions that are connected sync their modules with the master's formula.

    `state.apply NAME` does not sync, and would run old modules with new states. `data`: ``unsynced`` (names that are
    connected and did not).
    """

    name = job_steps.Synced.step
    args: job_steps.Synced

    def check(self) -> Diff:
        there, synced = connected(self.board, self.args.minions, self.args.names), {}
        with contextlib.suppress(StepError):  # too slow: they go on, and the next apply works
            synced = ask(self.board, there, "saltutil.sync_all", 60, deadline=300)
        self.data["unsynced"] = [name for name in there if not isinstance(synced.get(name), dict)]
        return Diff()


def connected(board: Board, minions: dict[str, str], names: list[str]) -> list[str]:
    """Return which of the minions `names` are connected to this master; `minions`: name -> address of all nodes."""
    command = ["ss", "-Htn", "state", "established", f"( sport = :{PUBLISH_PORT} )"]
    lines = board.shell.run(command).output.replace("[::ffff:", "").replace("]", "").splitlines()
    peers = {line.split()[-1].rpartition(":")[0] for line in lines if line.strip()}
    present = [name for name in names if minions[name] in peers]
    if len(present) == len(names) or peers <= set(minions.values()):
        return present
    # A node with cable and Wi-Fi may use its other address. Salt knows all addresses, but needs seconds to start.
    command = ["salt-run", "--out=json", "manage.present", "show_ip=True"]
    present += answers(board.shell.run(command, timeout=120).output)
    return [name for name in names if name in present]


def ask(board: Board, names: Iterable[str], function: str, timeout: int, deadline: float = 120) -> dict[str, Any]:
    """Return minion -> what a function of Salt returned there, without the minions that did not answer.

    After `timeout` seconds Salt goes on to wait for those that still work; raise StepError after `deadline` seconds.
    """
    if not names:
        return {}
    command = ["salt", "--out=json", "--static", f"--timeout={timeout}", "--list", ",".join(names), function]
    return answers(board.shell.run(command, timeout=deadline).output)


def answers(output: str) -> dict[str, Any]:
    """Return the JSON object in the output of `salt --out=json --static`, which may have other lines; {} if none."""
    try:
        return json.loads(output[output.index("{") : output.rindex("}") + 1])
    except ValueError:
        return {}


class Finger(Step):
    """Changes nothing. `data`: answers.Minion."""

    name = job_steps.Finger.step
    args: job_steps.Finger

    def check(self) -> Diff:
        found = Minion(saltkeys.fingerprint(self.board.read(saltkeys.MINION_PUB)))
        self.data.update(dataclasses.asdict(found))
        return Diff()
