"""The minions' keys and connections. Everything except `read_fingerprint` runs on the master."""

from __future__ import annotations

import contextlib
import json
import os
from dataclasses import dataclass

from omega.agent.board import Board
from omega.agent.step import Diff, Step
from omega.board.salt import saltkeys, service
from omega.board.salt.eviction import block_file
from omega.system import files, process
from omega.system.errors import Failure

PUBLISH_PORT = 4505
ACCEPT_ATTEMPTS = 3
MASTER_UNIT = "salt-master.service"
# The key of a minion's requests. salt-key leaves it valid for a day, also for the next minion of that name
# (salt/channel/server.py, session_key).
SESSION_KEY = "/var/cache/salt/master/sessions/{}"


def read_fingerprint(board: Board) -> str:
    """Return the fingerprint of the minion's key, or "" if it has none."""
    return saltkeys.fingerprint(board.read(saltkeys.MINION_PUB))


def read_minion_keys(board: Board, fingerprints: dict[str, str], timeout: float = 0.0) -> dict[str, dict[str, str]]:
    """Wait until the master has the key of every minion; return minion -> key state -> fingerprint.

    :param fingerprints: minion -> fingerprint as read on the minion, which may be empty
    :param timeout: seconds to wait
    """
    keys: dict[str, dict[str, str]] = {}

    def probe() -> tuple[bool, list[str]]:
        keys.update({name: saltkeys.seen_by_master(board, name) for name in fingerprints})
        missing = [name for name, own in fingerprints.items() if own and own not in keys[name].values()]
        return not missing, missing

    with contextlib.suppress(Failure):  # the workstation reports a timeout for each node
        board.wait("the minions' keys", probe, timeout, "")
    return keys


@dataclass
class AcceptKeys(Step[list[str]]):
    """Accepts the pending keys that have exactly these fingerprints; returns the evicted minions, which it skips.

    :param fingerprints: minion -> fingerprint as read on the minion
    """

    step_name = "accept"

    fingerprints: dict[str, str]

    def check(self) -> Diff:
        return Diff([f"accept the key of {name} ({self.fingerprints[name]})" for name in self._pending()])

    def apply(self) -> None:
        # If the master authenticates a minion at the same moment, it stores the key as pending again (salt/master.py,
        # _auth).
        for _ in range(ACCEPT_ATTEMPTS):
            # A single call for all keys: salt-key takes seconds to start on a board.
            if pending := self._pending():
                command = ["salt-key", "--yes", "--accept", ",".join(pending)]
                process.must(command, "see `salt-key -L` on the master", timeout=180)
                os.sync()  # Salt does not sync, and a power cut would leave an empty key file

    def result(self) -> list[str]:
        return [name for name in self.fingerprints if self._is_blocked(name)]

    def _pending(self) -> list[str]:
        return [
            name
            for name, fingerprint in self.fingerprints.items()
            if not self._is_blocked(name) and saltkeys.seen_by_master(self.board, name).get("waiting") == fingerprint
        ]

    def _is_blocked(self, name: str) -> bool:
        return self.board.exists(block_file(name))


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
        process.must(command, f"on the master: sudo salt-key -d {self.name}", timeout=180)


@dataclass
class RotateSessionKey(Step[None]):
    """Revokes the session keys that a minion without an accepted key still has, by restarting the master.

    After `DeleteKey` alone, the minion could read the master's jobs for up to a minute (`loop_interval`).
    """

    step_name = "session_key"

    name: str

    def check(self) -> Diff:
        return Diff([f"restart {MASTER_UNIT}"])

    def apply(self) -> None:
        files.remove(self.board.path(SESSION_KEY.format(self.name)))
        service.restart_later(self.board, MASTER_UNIT)
        service.ensure(self.board, MASTER_UNIT)

    def verify(self) -> None:
        """Do nothing: the key for jobs exists only in the master's memory, so it is new after each start."""


def read_host_keys(board: Board, names: list[str]) -> dict[str, list[str]]:
    """Ask minions for their public SSH host keys; return name -> ["TYPE KEY", ...] for those that respond."""
    command = ["salt", "--out=json", "--out-indent=-1", "--list", ",".join(names)]  # one line for each minion
    command += ["ssh.host_keys", "private=False", "certs=False"]
    host_keys = {}
    for line in process.logged(command, timeout=240).stdout.splitlines():
        # Salt's warnings are not JSON, and the result of a minion that is down is a sentence.
        with contextlib.suppress(ValueError, AttributeError):
            for name, keys in json.loads(line).items():
                host_keys[name] = [" ".join(key.split()[:2]) for key in keys.values()]
    return host_keys


def wait_for_minions(board: Board, addresses: dict[str, str], names: list[str], timeout: float) -> list[str]:
    """Wait until minions respond to the master; return the names of those that do not.

    A minion connects some seconds after its key was accepted or the master restarted. Until then it misses all jobs.

    :param addresses: name -> address, for all nodes of the site
    :param names: the minions to wait for
    :param timeout: seconds to wait
    """
    unresponsive = list(names)

    def probe() -> tuple[bool, list[str]]:
        # A ping to a disconnected minion would block until Salt's timeouts expire.
        unresponsive[:] = _disconnected(board, addresses, names) or _ping_failures(board, names)
        return not unresponsive, unresponsive

    with contextlib.suppress(Failure):  # the workstation reports a timeout for each node
        board.wait("the minions to respond", probe, timeout, "")
    return unresponsive


def _disconnected(board: Board, addresses: dict[str, str], names: list[str]) -> list[str]:
    """Return the minions that certainly have no connection to the master's publisher."""
    command = ["ss", "-Htn", "state", "established", f"( sport = :{PUBLISH_PORT} )"]
    lines = process.logged(command).stdout.replace("[::ffff:", "").replace("]", "").splitlines()
    peers = {line.split()[-1].rpartition(":")[0] for line in lines if line.strip()}
    if not peers <= set(addresses.values()):
        return []  # a node with Ethernet and Wi-Fi may connect from its other address
    return [name for name in names if addresses[name] not in peers]


def _ping_failures(board: Board, names: list[str]) -> list[str]:
    command = ["salt", "--out=txt", "--timeout=3", "--list", ",".join(names), "test.ping"]
    lines = process.logged(command, timeout=120).stdout.splitlines()
    return [name for name in names if f"{name}: True" not in lines]
