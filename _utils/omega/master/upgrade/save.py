"""Snapshots of Consul and the swarm, taken before an upgrade. docs/how-to/troubleshooting.md restores them."""

from __future__ import annotations

import os
import re
import tarfile
import time

from omega.cluster.consul import snapshot
from omega.cluster.consul.client import Client
from omega.cluster.swarm.api import Engine
from omega.system.errors import Failure
from omega.system.files import private

FOLDER = "/var/lib/rpiomega/upgrade"
KEEP = 3  # snapshots of each kind
SNAPSHOT_TIMEOUT = 60.0  # seconds
_NAME = re.compile(r"(consul|swarm)-\d{8}T\d{6}Z\.(snap|tar\.gz)")


def consul(client: Client, folder: str = FOLDER) -> str:
    """Save a snapshot of Consul; return the path of the file, which only root can read.

    :param client: with the management token
    :raises omega.cluster.consul.client.ConsulError: Consul is unavailable, or the snapshot is corrupt
    """
    path = _path(folder, "consul", "snap")
    snapshot.save(client.clone(SNAPSHOT_TIMEOUT), path)
    _prune(folder, "consul")
    return path


def swarm(engine: Engine, folder: str = FOLDER) -> str:
    """Archive this manager's Raft log, certificate and keys; return the path of the file, which only root can read.

    Docker Engine can keep running: the log is append-only and each entry has a checksum, so a truncated last entry is
    dropped when the log is read (etcd, server/wal).

    :param engine: a manager's Docker Engine
    :raises omega.cluster.swarm.api.SwarmError: Docker Engine is unavailable
    :raises Failure: the swarm directory is missing, or the disk is full
    """
    source = os.path.join(engine.local().data_root, "swarm")
    path = _path(folder, "swarm", "tar.gz")
    try:
        with open(path, "wb", opener=private) as file:
            with tarfile.open(fileobj=file, mode="w:gz", compresslevel=1) as archive:
                archive.add(source, "swarm", filter=_without_sockets)
            file.flush()
            os.fsync(file.fileno())
    except OSError as error:
        os.unlink(path)
        raise Failure(f"cannot save {source} to {path}: {error.strerror or error}", "see `df -h`") from None
    _prune(folder, "swarm")
    return path


def _without_sockets(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Filter out sockets, which a restored manager recreates."""
    return member if member.isreg() or member.isdir() or member.issym() else None


def _path(folder: str, prefix: str, extension: str) -> str:
    os.makedirs(folder, mode=0o700, exist_ok=True)
    return os.path.join(folder, time.strftime(f"{prefix}-%Y%m%dT%H%M%SZ.{extension}", time.gmtime()))


def _prune(folder: str, prefix: str) -> None:
    """Delete all but the newest KEEP snapshots."""
    names = sorted(name for name in os.listdir(folder) if _NAME.fullmatch(name) and name.startswith(prefix))
    for name in names[:-KEEP]:
        os.unlink(os.path.join(folder, name))
