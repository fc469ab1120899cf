"""Reads the backup disk, deletes retired repositories from it, and manages its secrets on the master."""

from __future__ import annotations

import os
import secrets
from dataclasses import dataclass

from omega.agent.board import Board
from omega.agent.step import Diff, Step
from omega.backup.backup_kit import FOLDER
from omega.repository import backup_disk
from omega.system import files
from omega.system.errors import Failure


def list_disk_repositories(disk: str, cluster: str) -> list[str]:
    """Return the names of a cluster's repositories on the disk. Raise Failure if the disk is not mounted."""
    if problem := backup_disk.mount_problem(disk):
        raise Failure(problem, backup_disk.MOUNT_HINT)
    folder = backup_disk.folder(disk, cluster)
    return sorted(os.listdir(folder)) if os.path.isdir(folder) else []


@dataclass
class DeleteRetiredRepositories(Step[int]):
    """Deletes a node's repositories before the generation `current`. Returns the bytes that they still take."""

    step_name = "backup_disk_delete"

    disk: str
    cluster: str
    node: str
    current: int

    def check(self) -> Diff:
        return Diff([f"delete {path}" for path in self._paths()])

    def apply(self) -> None:
        for path in self._paths():
            files.remove_tree(path)

    def result(self) -> int:
        total = 0
        for path in self._paths():
            for folder, _, names in os.walk(path):
                total += sum(os.lstat(os.path.join(folder, name)).st_size for name in names)
        return total

    def _paths(self) -> list[str]:
        names = list_disk_repositories(self.disk, self.cluster)
        folder = backup_disk.folder(self.disk, self.cluster)
        retired = [number for number in backup_disk.generations_of(self.node, names) if number < self.current]
        return [f"{folder}/{backup_disk.repository_name(self.node, number)}" for number in retired]


def replace_disk_logins(board: Board, nodes: list[str], certificates: bool = False) -> None:
    """On the master: give nodes new logins. The old ones end when the disk's node applies `backup.server`.

    :param certificates: also delete the server's CA and certificate, which the master then generates again
    """
    folder = board.path(f"{FOLDER}/{backup_disk.SECRETS}")
    for node in nodes:
        path = f"{folder}/logins/{node}"
        if os.path.exists(path):  # overwritten, because a resumed restore would bring a deleted file back
            files.write(path, secrets.token_hex(16), 0o600, folder)
    if certificates:
        for name in ("ca.pem", "ca-key.pem", "server"):
            files.remove_tree(f"{folder}/{name}")
