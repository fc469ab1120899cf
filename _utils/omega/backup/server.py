"""Runs restic's REST server while the backup disk is mounted: ``run.py omega.backup.server FILE PROGRAM``.

The server's logins carry no permissions, so two instances share the repositories: an append-only one for the nodes, and
one with which the master creates and prunes them.

Both run without privileges, and can write only to the repositories' directory. They address it as their working
directory, which stays on the disk whatever happens to the mount point, so no backup ever lands on the SD card.
"""

from __future__ import annotations

import contextlib
import ctypes
import json
import os
import select
import shutil
import signal
import socket
import stat
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field

from omega.repository import backup_disk, confinement
from omega.system.errors import Failure

POLL_INTERVAL = 10  # seconds; a change of the mount table is noticed at once
HANG_TIMEOUT = 120  # seconds
_MFD_CLOEXEC = 1  # memfd_create(2)


@dataclass(frozen=True)
class ServerSettings:
    """The content of FILE. `cert` and `key`: PEM; `node_users` and `maintenance_users`: in the format of htpasswd."""

    disk: str
    cluster: str
    address: str
    cert: str
    key: str = field(repr=False)
    node_users: str = field(repr=False)
    maintenance_users: str = field(repr=False)


@dataclass(frozen=True)
class Storage:
    """The directory of the repositories. The servers are restarted when a field changes."""

    path: str
    device: int
    inode: int
    user: int
    group: int


def open_storage(settings: ServerSettings) -> Storage:
    """Return the directory of the repositories, which is created on a blank disk. Raise Failure or OSError."""
    if problem := backup_disk.mount_problem(settings.disk):
        raise Failure(problem, backup_disk.MOUNT_HINT)
    path = backup_disk.folder(settings.disk, settings.cluster)
    if not os.path.lexists(path):
        os.mkdir(path, 0o700)
    status = os.lstat(path)
    if not stat.S_ISDIR(status.st_mode):
        raise Failure(f"{path} is not a directory", "move it away")
    # Docker may have created it, for `omega.apps.data.backup_guard`. The link count lets a disk in use sleep.
    if status.st_uid == 0 and status.st_nlink <= 2 and not os.listdir(path):
        # exFAT, NTFS, CIFS and NFS with root_squash choose the owner themselves. The servers then run as that user.
        with contextlib.suppress(OSError):
            os.lchown(path, backup_disk.SERVER_USER_ID, backup_disk.SERVER_USER_ID)
            status = os.lstat(path)
    return Storage(path, status.st_dev, status.st_ino, status.st_uid, status.st_gid)


def serve(settings: ServerSettings, program: str) -> None:
    """Start and stop the servers as the disk comes and goes. Never returns.

    If the disk hangs, as a NAS that is off does, SIGALRM ends this process and the servers, and systemd restarts it.
    The nodes then turn to the bucket at once.
    """
    signal.alarm(HANG_TIMEOUT)
    reported = ""
    with open("/proc/self/mounts", "rb") as mount_table:

        def wait(*listeners: socket.socket) -> None:
            signal.alarm(HANG_TIMEOUT)
            select.select(listeners, [], [mount_table], POLL_INTERVAL)  # proc_pid_mounts(5)

        while True:
            try:
                storage = open_storage(settings)
                address = (settings.address, backup_disk.SPACE_PORT)
                with socket.create_server(address) as listener, _servers(settings, program, storage) as servers:
                    reported = ""
                    while open_storage(settings) == storage:
                        if any(server.poll() is not None for server in servers):
                            raise Failure(f"{program} has exited")
                        _tell_space(listener, storage)
                        wait(listener)
            except (Failure, OSError, subprocess.SubprocessError) as error:
                if str(error) != reported:
                    reported = str(error)
                    print(f"not serving the backup disk: {reported}", flush=True)
                wait()


def _tell_space(listener: socket.socket, storage: Storage) -> None:
    """Answer a waiting `disk_health.spare_space`, for which restic's protocol has no request. Reads no input."""
    listener.setblocking(False)
    with contextlib.suppress(OSError), listener.accept()[0] as connection:
        usage = shutil.disk_usage(storage.path)
        connection.sendall(f"{usage.free} {usage.total}\n".encode())


@contextlib.contextmanager
def _servers(settings: ServerSettings, program: str, storage: Storage) -> Iterator[list[subprocess.Popen[bytes]]]:
    instances = [
        (backup_disk.PORT, settings.node_users, ["--append-only", "--private-repos"]),
        (backup_disk.MAINTENANCE_PORT, settings.maintenance_users, []),
    ]
    with contextlib.ExitStack() as stack:
        servers = []
        for port, users, options in instances:
            command = [program, "--path", ".", "--listen", f"{settings.address}:{port}", "--tls", *options]
            secrets = {"--htpasswd-file": users, "--tls-cert": settings.cert, "--tls-key": settings.key}
            server = stack.enter_context(_start(command, secrets, storage))
            stack.callback(server.kill)  # an upload gets its name only once it is complete
            servers.append(server)
        yield servers


def _start(command: list[str], secrets: dict[str, str], storage: Storage) -> subprocess.Popen[bytes]:
    """Start a confined server. `secrets`: {option: the content of the file that it names}."""
    unprivileged = ["setpriv", f"--reuid={storage.user}", f"--regid={storage.group}", "--clear-groups"]
    unprivileged += ["--inh-caps=-all", "--bounding-set=-all", "--no-new-privs", "--pdeathsig=KILL"]
    with contextlib.ExitStack() as stack:
        descriptors = {}
        for option, content in secrets.items():  # in memory, because the server's user depends on the disk
            descriptors[option] = _memory_file()
            stack.callback(os.close, descriptors[option])
            os.write(descriptors[option], content.encode())
        options = [f"{option}=/proc/self/fd/{descriptor}" for option, descriptor in descriptors.items()]
        return subprocess.Popen(
            [*unprivileged, *command, *options], pass_fds=[*descriptors.values()], preexec_fn=lambda: _enter(storage)
        )


def _memory_file() -> int:
    """Return a descriptor. A Python that is built for an old glibc, like conda-forge's, lacks `os.memfd_create`."""
    descriptor = ctypes.CDLL(None, use_errno=True).memfd_create(b"secret", _MFD_CLOEXEC)
    if descriptor < 0:
        raise OSError(number := ctypes.get_errno(), os.strerror(number))
    return descriptor


def _enter(storage: Storage) -> None:
    # The private mount also keeps the owner's mount point from being busy, so that `umount` works.
    confinement.restrict_writes([storage.path])
    os.chdir(storage.path)
    if os.stat(".").st_dev != storage.device:
        raise Failure("the disk was unmounted meanwhile")


if __name__ == "__main__":
    with open(sys.argv[1], encoding="utf-8") as file:
        loaded = ServerSettings(**json.load(file))
    serve(loaded, sys.argv[2])
