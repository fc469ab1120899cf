"""How the workstation reads the backup targets without the cluster: the bucket with the kit's key, the disk by SSH."""

from __future__ import annotations

import contextlib
import dataclasses
import os
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import ClassVar, Protocol

from omega.repository import backup_disk, backup_targets, generations
from omega.repository.backup_disk import DiskLocation
from omega.system.errors import ClassifiedFailure
from rpiomega.backup.account import kit_account
from rpiomega.backup.discovery import newest_generation
from rpiomega.backup.kit import Kit
from rpiomega.errors import NodeError
from rpiomega.remote import sftp
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Pool, SshError
from rpiomega.site import Site
from rpiomega.site.board import Users

NEW_KIT_HINT = "the kit's key is no longer valid: write a new kit with `rpiomega backup kit`"


class RepositoryError(ClassifiedFailure, NodeError):
    """A repository cannot be read. `kind`: ``no_repository``, ``wrong_phrase``, ``denied``, ``timeout``, ``failed``."""


class TargetAccess(Protocol):
    """A place with repositories. `place` completes "the backups ..."; `hint` is the next step if a read fails."""

    place: ClassVar[str]
    hint: ClassVar[str]

    def generations(self, node: str) -> list[int]:
        """Return the generations that a node may have here, oldest first; at least one. Raise RepositoryError."""

    def restic_options(self, node: str, generation: int) -> list[str]:
        """Return the options that make restic open a repository."""


@dataclass(frozen=True)
class BucketAccess:
    """The bucket of a kit; see `TargetAccess`."""

    place: ClassVar[str] = "in the bucket"
    hint: ClassVar[str] = "check the kit's bucket and endpoint, and the network"

    kit: Kit = field(repr=False)

    def generations(self, node: str) -> list[int]:
        subject = f"repository of {node}"
        is_direct = not urllib.request.getproxies().get("https")
        if is_direct and (problem := backup_targets.connection_problem(self.kit["endpoint"])):
            raise RepositoryError("failed", problem, self.hint, subject)
        try:
            return list(range(1, newest_generation(kit_account(self.kit), self.kit["bucket"], node) + 1))
        except ClassifiedFailure as error:
            kind, hint = ("denied", NEW_KIT_HINT) if error.kind == "denied" else ("failed", self.hint)
            raise RepositoryError(kind, error.message, hint, subject) from None

    def restic_options(self, node: str, generation: int) -> list[str]:
        return ["-r", generations.url(self.kit, node, generation), "-o", f"s3.region={self.kit['region']}"]


@dataclass(frozen=True)
class DiskAccess:
    """The backup disk; see `TargetAccess` and `open_disk`.

    :param names: the entries of `folder`, which has the cluster's repositories
    :param sftp_command: connects to the machine with the disk; empty if that is this machine
    """

    place: ClassVar[str] = "on the disk"
    hint: ClassVar[str] = "check the disk with `dmesg`, and that its board has the package openssh-sftp-server"

    location: DiskLocation
    folder: str
    names: list[str]
    sftp_command: str = ""

    def generations(self, node: str) -> list[int]:
        return backup_disk.generations_of(node, self.names) or [1]

    def restic_options(self, node: str, generation: int) -> list[str]:
        path = f"{self.folder}/{backup_disk.repository_name(node, generation)}"
        if not self.sftp_command:
            return ["-r", path]
        return ["-r", f"sftp:disk:{path}", "-o", f"sftp.command={self.sftp_command}"]


def locate_disk(kit: Kit, site: Site | None, named: DiskLocation | None) -> DiskLocation | None:
    """Return where the user says the disk is, else the site file, else the kit, which may be older than both."""
    known = DiskLocation.parse(kit["disk"]) if "disk" in kit else None
    if site and site.backup.disk:
        known = DiskLocation(site.backup.disk, site.backup_node)
    if named and known:
        return dataclasses.replace(named, user=named.user or known.user, port=named.port or known.port)
    return named or known


@contextlib.contextmanager
def open_disk(session: Session, location: DiskLocation, cluster: str, site: Site | None) -> Iterator[DiskAccess]:
    """Connect to the machine with the disk, which may be a blank board.

    Its host key is neither checked nor stored: the machine gets no secret, and restic authenticates all that it reads.

    :param site: gives the SSH settings, and the addresses of a node that `location` names
    :raises NodeError: the machine is unreachable, or has no repositories of the cluster there
    """
    folder = backup_disk.folder(location.path, cluster)
    hint = "mount the disk there, or say where it is with --disk ADDRESS:PATH"
    missing = RepositoryError("no_repository", f"{location} has no readable backups of cluster {cluster}", hint)
    if not location.host:
        if not os.access(folder, os.R_OK):
            raise missing
        yield DiskAccess(location, folder, os.listdir(folder))
        return
    login = session.ssh_settings(site.users if site else Users())
    login = dataclasses.replace(login, user=location.user or login.user, port=location.port or login.port)
    node = site.nodes.get(location.host) if site else None
    with Pool(dataclasses.replace(login, known_hosts=Path(os.devnull))) as pool:
        remote = pool.remote(node.destinations if node else location.destinations)
        try:
            remote.connect(session.wait)
        except SshError as error:
            error.hint += "; name the disk's board with --disk [USER@]ADDRESS:PATH, and a key in --ssh-config FILE"
            raise
        names = sftp.list_folder(remote, folder)
        if not names:
            raise missing
        yield DiskAccess(location, folder, names, sftp.read_only_command(remote))
