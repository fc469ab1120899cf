"""Copies of the state of Consul and of the swarm from before an upgrade; how to use them: docs/life.md."""

from __future__ import annotations

import os
import re
import tarfile
import time

from omega.consul import snapshot
from omega.consul.client import Client
from omega.core.errors import Failure
from omega.swarm.api import Engine

FOLDER = "/var/lib/rpiomega/upgrade"
KEEP = 3
TIMEOUT = 60.0  # seconds for all of Consul's state
_NAME = re.compile(r"(consul|swarm)-\d{8}T\d{6}Z\.(snap|tar\.gz)")


def consul(client: Client, folder: str = FOLDER) -> str:
    """Save Consul's state; return the path of the file, which only root can read.

    :param client: with the management token
    :raises omega.consul.client.ConsulError: also if the snapshot is damaged
    """
    path = _path(folder, "consul", "snap")
    snapshot.save(client.clone(TIMEOUT), path)
    _forget(folder, "consul")
    return path


def swarm(engine: Engine, folder: str = FOLDER) -> str:
    """Save what this manager keeps of the swarm (its log, certificate and keys); return the path of the file.

    The log only grows, and each entry has a checksum, so the engine need not stop: a cut entry at its end is dropped
    when it is read (etcd, server/wal).

    :param engine: of this manager
    :raises omega.swarm.api.SwarmError: no engine answers
    :raises Failure: nothing is there to save, or the disk is full
    """
    source = os.path.join(engine.local().data_root, "swarm")
    path = _path(folder, "swarm", "tar.gz")
    try:
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
            with tarfile.open(fileobj=file, mode="w:gz", compresslevel=1) as archive:
                archive.add(source, "swarm", filter=_file)
            file.flush()
            os.fsync(file.fileno())
    except OSError as error:
        os.unlink(path)
        raise Failure(f"{source} cannot be saved to {path}: {error.strerror or error}", "see `df -h`") from None
    _forget(folder, "swarm")
    return path


def _file(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Leave out sockets, which a restored manager makes again."""
    return member if member.isreg() or member.isdir() or member.issym() else None


def _path(folder: str, what: str, kind: str) -> str:
    os.makedirs(folder, mode=0o700, exist_ok=True)
    return os.path.join(folder, time.strftime(f"{what}-%Y%m%dT%H%M%SZ.{kind}", time.gmtime()))


def _forget(folder: str, what: str) -> None:
    """Delete the oldest copies beyond KEEP."""
    names = sorted(name for name in os.listdir(folder) if _NAME.fullmatch(name) and name.startswith(what))
    for name in names[:-KEEP]:
        os.unlink(os.path.join(folder, name))
