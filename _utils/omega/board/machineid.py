"""Gives each board a unique machine-id and SSH host keys, even if its SD card is a copy.

Source: machine-id(5).
"""

from __future__ import annotations

import glob
import os
import re
import tempfile
import uuid
from dataclasses import dataclass

from omega.agent import api
from omega.agent.board import Board
from omega.agent.step import Diff, Step
from omega.board import identity
from omega.board.sshd import uses_dropbear
from omega.system import dockerd, files, process, systemctl
from omega.system.errors import Failure

MACHINE_ID = "/etc/machine-id"
DBUS = "/var/lib/dbus/machine-id"
SWARM = "/var/lib/docker/swarm/docker-state.json"


@dataclass(frozen=True)
class Identity:
    """`host_keys`: type -> fingerprint; `swarm`: whether the board is a member of one."""

    machine_id: str
    host_keys: dict[str, str]
    swarm: bool


def read_identity(board: Board) -> Identity:
    """Return the board's machine-id and SSH host keys."""
    machine_id = (board.read(MACHINE_ID) or "").strip()
    return Identity(machine_id, identity.host_keys(board), in_swarm(board))


def in_swarm(board: Board) -> bool:
    """Return whether the board is a swarm member. Falls back to Docker's state file if the engine is down."""
    info, _ = api.docker_info(board)
    if info:
        return dockerd.swarm_state(info.get("Swarm") or {}) != "inactive"
    return board.exists(SWARM)


@dataclass
class MachineId(Step[list[str]]):
    """Generates a missing or duplicate machine-id and SSH host keys; returns the public host keys if they are new.

    :param machine_id: the node that has the same machine-id; empty: keep it
    :param host_keys: the node that has the same host keys; empty: keep them
    :param force: also on a member of a swarm
    """

    step_name = "machineid"

    machine_id: str = ""
    host_keys: str = ""
    force: bool = False

    def check(self) -> Diff:
        diff = Diff()
        done = self.board.shared.get("renewed", set())
        text = (self.board.read(MACHINE_ID) or "").strip()
        if not re.fullmatch(r"[0-9a-f]{32}", text):
            diff.add("generate a machine-id: there is none")
        elif self.machine_id and "machine_id" not in done:
            diff.add(f"generate a new machine-id: {self.machine_id} has the same")
        openssh = not uses_dropbear(self.board)  # otherwise new keys would replace the real key in known_hosts
        if openssh and not identity.host_keys(self.board):
            diff.add("generate SSH host keys: there are none")
        elif openssh and self.host_keys and "host_keys" not in done:
            diff.add(f"generate new SSH host keys: {self.host_keys} has the same")
        if (self.machine_id or self.host_keys) and diff:
            self._check_not_in_swarm()
        return diff

    def apply(self) -> None:
        done = self.board.shared.setdefault("renewed", set())
        for line in self.check().lines:
            if "machine-id" in line:
                self._new_machine_id()
                done.add("machine_id")
            else:
                self._new_host_keys()
                done.add("host_keys")

    def result(self) -> list[str]:
        if "host_keys" not in self.board.shared.get("renewed", ()):
            return []
        return [" ".join((self.board.read(path) or "").split()[:2]) for path in self.board.glob(identity.KEYS)]

    def _check_not_in_swarm(self) -> None:
        if in_swarm(self.board) and not self.force:
            other = self.machine_id or self.host_keys
            cause = f"this board is a copy of {other}'s card, and a member of a swarm"
            hint = "drain the node and leave the swarm, then run the same command again"
            raise Failure(cause, f"{hint}; or add --renew-identity to change its identity anyway")

    def _new_machine_id(self) -> None:
        new = f"{uuid.uuid4().hex}\n"
        files.rewrite(self.board.path(MACHINE_ID), new, 0o444)
        dbus = self.board.path(DBUS)
        if os.path.exists(dbus) and not os.path.islink(dbus):
            files.rewrite(dbus, new, 0o444)
        self.reboot = "to give all programs the new machine-id"
        self.notes.append("new machine-id: a board with an address from DHCP may get another one at its next boot")

    def _new_host_keys(self) -> None:
        folder = self.board.path("/etc/ssh")
        old = set(glob.glob(f"{folder}/ssh_host_*_key*"))
        # Generate the new keys before removing the old: without keys, sshd would not start after a power loss.
        with tempfile.TemporaryDirectory(prefix=".rpiomega-", dir=folder) as staging:
            os.makedirs(f"{staging}/etc/ssh")
            result = process.logged(["ssh-keygen", "-A", "-f", staging], timeout=120, finish=True)
            new = sorted(glob.glob(f"{staging}/etc/ssh/ssh_host_*_key*"))
            if result.returncode or not new:
                raise Failure(f"ssh-keygen failed: {result.error}", "see `ssh-keygen -A` on the board")
            os.sync()
            for path in new:
                os.replace(path, f"{folder}/{os.path.basename(path)}")
        for path in old - {f"{folder}/{os.path.basename(path)}" for path in new}:
            os.unlink(path)
        if self.board.live:
            # A reload keeps this connection open.
            systemctl.run("try-reload-or-restart", "ssh", timeout=30)
