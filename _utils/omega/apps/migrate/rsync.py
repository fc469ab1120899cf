"""
One end of a copy: rsync in a sandbox, with its protocol on two file descriptors.

Neither node trusts the other, nor rsync's handling of the other's data. bubblewrap gives rsync the app's files, a
read-only /usr and nothing else: no other path, process or network, and no capability but those that copying needs.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import subprocess
from dataclasses import dataclass, field
from typing import Optional

from omega.apps.migrate import tree
from omega.apps.migrate.directory import prepare
from omega.system import apt
from omega.system.errors import Failure

PACKAGES = {"rsync": "rsync", "bwrap": "bubblewrap"}  # by command
SEND = "send"
RECEIVE = "receive"
ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C.UTF-8"}
RESERVE = 100_000_000  # bytes that must remain free on the target node
RESERVE_INODES = 1000
SPACE_INTERVAL = 0.05  # seconds between two checks of the free space
DATA = "/data/"  # the files inside the sandbox
SINGLE_FILE = "file"  # its name in DATA, if the path to copy is a file
SOURCE = "/source/"

# For both ends. --modify-window=-1 compares nanoseconds.
OPTIONS = ("--archive", "--no-devices", "--hard-links", "--acls", "--xattrs", "--numeric-ids", "--modify-window=-1")
# The receiver sends its filters to the sender. They replace the default, `system.*` (rsync(1), --xattrs).
RECEIVER_OPTIONS = ("--delete", "--sparse", *(f"--filter=-x {name}" for name in ("system.*", *tree.LOCAL_ATTRIBUTES)))
# The sender's command is fixed, like a forced command of sshd, so the receiver chooses no option or path. The letters
# after `-e.` are the protocol features of the receiver, as rsync 3.2.0 lists them (options.c, maybe_add_e_option).
SERVER_OPTIONS = ("--server", "--sender", "-e.iLsfxCIv")
# The receiver's "remote shell" connects rsync to two inherited file descriptors. Like ssh, it exits with the sender.
REMOTE_SHELL = "bash -c 'cat <&0 >&{output} & exec cat <&{input}' --"
# rsync's exit codes for files that changed or vanished during the copy (rsync(1), EXIT VALUES).
FILES_CHANGED = (23, 24)

SENDER_CAPABILITIES = ("CAP_DAC_OVERRIDE",)
RECEIVER_CAPABILITIES = ("CAP_DAC_OVERRIDE", "CAP_CHOWN", "CAP_FOWNER", "CAP_FSETID", "CAP_SETFCAP")


@dataclass(frozen=True)
class CopyPass:
    """One run of rsync for the directory `path`.

    :param staging: the directory of the target that gets the copy
    :param changed: the IDs of the files that are compared by content, whatever their size and mtime; None: all
    :param verify: compare the checksums of all files, read from the target's disk, and copy those that differ
    :param final: the services are stopped, so no file may change
    :param excluded: paths relative to `path` that are not copied
    :param skipped: as in `tree.Changes`
    :param size: the bytes that it will send, if that is known
    """

    path: str
    staging: str
    changed: Optional[list[str]] = None
    verify: bool = False
    final: bool = False
    excluded: list[str] = field(default_factory=list)
    skipped: list[str] = field(default_factory=list)
    size: int = 0

    @property
    def options(self) -> list[str]:
        """Return the options of rsync that must be equal on both ends."""
        # Without --inplace, the sender would refer to blocks that the receiver has overwritten (match.c, hash_search).
        options = [*OPTIONS, "--inplace"]
        return [*options, "--checksum"] if self.verify else options


def install_packages() -> None:
    """Install the PACKAGES unless this node has their commands. Raise Failure."""
    missing = [package for command, package in PACKAGES.items() if not shutil.which(command)]
    if not missing:
        return
    if not shutil.which("apt-get"):  # the old host of an import, or the destination of an export
        raise Failure(f"it lacks {' and '.join(missing)}", "install them there")
    result = apt.get("install", *missing)
    if result.returncode:  # the package lists may be months old
        apt.update()
        result = apt.get("install", *missing)
    if result.returncode:
        raise Failure(f"cannot install {' and '.join(missing)}: {apt.problem(result)}")


def run(role: str, copy: CopyPass, source: int, sink: int) -> None:
    """Run one end (SEND or RECEIVE) of a pass on two file descriptors. Raise Failure or OSError."""
    if role == SEND:
        code = send(os.path.realpath(copy.path), copy, source, sink)
    else:
        with prepare(copy.staging):
            code = receive(copy.staging, copy, source, sink)
    if code in FILES_CHANGED and not copy.final:
        return
    if code:
        raise Failure(f"rsync ended with exit code {code} for {copy.path}")


def send(directory: str, copy: CopyPass, source: int, sink: int) -> int:
    """Offer a directory to the receiver on the file descriptors `source` and `sink`; return rsync's exit code."""
    command = [*sandbox(directory, writable=False), "rsync", *SERVER_OPTIONS, *copy.options, ".", DATA]
    return subprocess.run(command, stdin=source, stdout=sink, env=ENVIRONMENT, check=False).returncode


def receive(directory: str, copy: CopyPass, source: int, sink: int) -> int:
    """Update the copy in a directory from the sender on the file descriptors `source` and `sink`, and sync it.

    :return: rsync's exit code
    :raises Failure: the file system is nearly full; the copy has been deleted
    """
    skipped = tree.find_directories(directory, copy.skipped)
    tree.invalidate(directory, None if copy.changed is None else set(copy.changed), skipped)
    if copy.verify:
        tree.drop_cache(directory)
    shell = REMOTE_SHELL.format(input=source, output=sink)
    options = [*copy.options, *RECEIVER_OPTIONS, *map(exclude_option, [*copy.excluded, *skipped])]
    rsync = ["rsync", *options, "--blocking-io", "--rsh", shell, f"source:{DATA}", DATA]
    with subprocess.Popen(
        [*sandbox(directory, writable=True), *rsync],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        pass_fds=(source, sink),
        env=ENVIRONMENT,
    ) as process:
        while not (full := _is_nearly_full(directory)) and process.returncode is None:
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(SPACE_INTERVAL)
        process.kill()
    if full:  # the source may have lied about the size
        shutil.rmtree(directory, ignore_errors=True)
        raise Failure(f"{copy.path} does not fit: the partial copy was deleted", "free some space (`df -h`)")
    tree.flush([directory])
    return process.returncode


def sandbox(directory: str, writable: bool, source: str = "") -> list[str]:
    """
    Return the command prefix that confines a program to a directory, which it sees as DATA (nodev, nosuid).

    :param source: a second directory, which it sees read-only as SOURCE
    """
    # If the other node exhausts the memory, the kernel kills rsync instead of a service.
    command = ["choom", "--adjust", "1000", "--", "bwrap", "--die-with-parent", "--new-session", "--as-pid-1"]
    command += ["--unshare-pid", "--unshare-net", "--unshare-ipc", "--unshare-uts", "--cap-drop", "ALL"]
    capabilities = RECEIVER_CAPABILITIES if writable else SENDER_CAPABILITIES
    for capability in capabilities:
        command += ["--cap-add", capability]
    for path in ("/usr", "/bin", "/lib", "/lib64"):
        command += ["--ro-bind-try", path, path]
    if source:
        command += ["--ro-bind", source, SOURCE]
    target = DATA + SINGLE_FILE if os.path.isfile(directory) else DATA
    return [*command, "--bind" if writable else "--ro-bind", directory, target, "--remount-ro", "/", "--"]


def exclude_option(path: str) -> str:
    """Return the option that excludes exactly this relative path."""
    if re.search(r"[*?[]", path):  # only then is a backslash an escape (rsync(1), PATTERN MATCHING RULES)
        path = re.sub(r"([*?[\\])", r"\\\1", path)
    return f"--exclude=/{path}"


def _is_nearly_full(directory: str) -> bool:
    space = os.statvfs(directory)
    # Btrfs has no inode limit, and reports 0.
    return space.f_bavail * space.f_frsize < RESERVE or (space.f_files > 0 and space.f_favail < RESERVE_INODES)
