"""The minions' keys as the master sees them. Runs on the master."""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from rpiomega.node import saltkeys
from rpiomega.node.board import Board
from rpiomega.node.errors import StepError
from rpiomega.node.step import Diff, Step

PUBLISH_PORT = 4505
ATTEMPTS = 3  # at accepting keys


@dataclass
class Keys(Step[dict[str, dict[str, str]]]):
    """Waits until the master has a key of every minion; returns minion -> state -> fingerprint.

    :param fingers: minion -> fingerprint on the minion, which may be empty
    :param timeout: seconds to wait
    """

    step_name = "keys"

    fingers: dict[str, str]
    timeout: float = 0.0

    def result(self) -> dict[str, dict[str, str]]:
        seen: dict[str, dict[str, str]] = {}

        def all_there() -> tuple[bool, list[str]]:
            seen.update({name: saltkeys.seen_by_master(self.board, name) for name in self.fingers})
            missing = [name for name, finger in self.fingers.items() if finger and finger not in seen[name].values()]
            return not missing, missing

        with contextlib.suppress(StepError):  # the workstation reports it per node
            self.board.wait("the minions' keys", all_there, self.timeout, "")
        return seen


@dataclass
class Accept(Step[None]):
    """Accepts the minions that wait with exactly these keys.

    :param fingers: minion -> fingerprint, as read on the minion
    """

    step_name = "accept"

    fingers: dict[str, str]

    def check(self) -> Diff:
        diff = Diff()
        for name in self._waiting():
            diff.add(f"accept the key of {name} ({self.fingers[name]})")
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
        fingers = self.fingers
        return [n for n, finger in fingers.items() if saltkeys.seen_by_master(self.board, n).get("waiting") == finger]


@dataclass
class DeleteKey(Step[None]):
    """Deletes a minion's keys in all states."""

    step_name = "delete_key"

    name: str

    def check(self) -> Diff:
        return Diff(
            [f"delete the {state} key of {self.name}" for state in saltkeys.seen_by_master(self.board, self.name)]
        )

    def apply(self) -> None:
        command = ["salt-key", "--yes", "--delete", self.name]
        self.board.shell.must(command, f"on the master: sudo salt-key -d {self.name}", timeout=180)


@dataclass
class Answering(Step[list[str]]):
    """Waits until minions answer their master; returns the names of those that do not.

    A minion asks every few seconds whether its key was accepted, and `salt '*'` skips one that is not connected.

    :param minions: name -> address of all nodes
    :param names: the minions to wait for
    :param timeout: seconds to wait
    """

    step_name = "answering"

    minions: dict[str, str]
    names: list[str]
    timeout: float

    def result(self) -> list[str]:
        names, silent = self.names, list(self.names)

        def all_answer() -> tuple[bool, list[str]]:
            # Asking a minion that is not connected would only cost Salt's time-outs.
            there = connected(self.board, self.minions, names)
            silent[:] = [name for name in names if name not in there]
            if not silent:
                answers = ask(self.board, names, "test.ping", 3)
                silent[:] = [name for name in names if answers.get(name) is not True]
            return not silent, silent

        with contextlib.suppress(StepError):  # the workstation reports it per node
            self.board.wait("the minions' answers", all_answer, self.timeout, "")
        return silent


@dataclass
class Synced(Step[list[str]]):
    """Has connected minions sync their modules; returns the names of those that did not.

    `state.apply NAME` does not sync, and would run old modules with new states.

    :param minions: name -> address of all nodes
    :param names: the minions to sync
    """

    step_name = "synced"

    minions: dict[str, str]
    names: list[str]

    def result(self) -> list[str]:
        there, synced = connected(self.board, self.minions, self.names), {}
        with contextlib.suppress(StepError):  # too slow: they go on, and the next apply works
            synced = ask(self.board, there, "saltutil.sync_all", 60, deadline=300)
        return [name for name in there if not isinstance(synced.get(name), dict)]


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


@dataclass
class Finger(Step[str]):
    """Returns the fingerprint of the minion's key, empty if it has none."""

    step_name = "finger"

    def result(self) -> str:
        return saltkeys.fingerprint(self.board.read(saltkeys.MINION_PUB))
