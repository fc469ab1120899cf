"""
Install the library of a package (`omega.board.formula.package`): the code of the daemons, the timers and the dashboard.
::

    FOLDER/versions/VERSION/    omega/ and rpiomega/, with their bytecode; never modified
    FOLDER/current              a link to one version
    FOLDER/omega                a link to current/omega, whose run.py starts the programs

One rename activates a version, after it is on the disk. A program that starts at any moment, also after a power cut,
finds a complete version. A running program keeps importing from its own: see omega/run.py.
"""

from __future__ import annotations

import fcntl
import os
import tempfile
import zipfile
import zlib
from pathlib import Path

from omega.board.formula import package
from omega.system import process
from omega.system.files import private, remove_tree

PYTHON = "/usr/bin/python3"  # of the units; Salt may have another
COMPILE_TIMEOUT = 600  # seconds


def installed_digest(folder: str) -> str:
    """Return the digest of the files that programs import from `folder`; "" if there are none, or one is unreadable."""
    try:
        if os.readlink(Path(folder, "omega")) != "current/omega":
            return ""
        return package.digest(package.read_tree(Path(folder, "current")))
    except OSError:
        return ""


def read(archive: str, digest: str) -> package.Files:
    """Return the library in the archive at a path; {} if that is missing, damaged, or has another digest."""
    try:
        files = package.library_of(package.unpack(archive))
    except (OSError, zipfile.BadZipFile, zlib.error):
        return {}
    return files if package.digest(files) == digest else {}


def install(files: package.Files, folder: str) -> None:
    """
    Activate a library, readable for all users. The previous version is kept for running programs; others are removed.

    :param files: the result of `read`
    :param folder: is created if it is missing; other files in it are kept
    :raises OSError: a file cannot be written; the previous version stays active
    """
    root = Path(folder).resolve()
    versions = root / "versions"
    for path in (root, versions):
        path.mkdir(parents=True, exist_ok=True)
        path.chmod(0o755)
    with open(versions / ".lock", "wb", opener=private) as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        # First, so that repeated failures cannot fill the card.
        _remove_versions(versions, keep=(root / "current").resolve())
        # A new name even for the same digest: the repair of a damaged version is one rename too.
        version = Path(tempfile.mkdtemp(prefix=f"{package.digest(files)[:12]}-", dir=versions))
        _write_version(files, version)
        os.sync()
        _replace_link(root / "current", f"versions/{version.name}")
        _replace_link(root / "omega", "current/omega")


def _remove_versions(versions: Path, keep: Path) -> None:
    for path in versions.iterdir():
        if path.is_dir() and path != keep:
            remove_tree(path)


def _write_version(files: package.Files, version: Path) -> None:
    for name, content in files.items():
        path = version / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
    _compile(version)
    for path in [version, *version.rglob("*")]:
        path.chmod(0o755 if path.is_dir() else 0o644)


def _compile(version: Path) -> None:
    """
    Write the bytecode now: the dashboard's user could not, and a power cut may truncate what Python writes later.

    A failure only costs time at each start. An old Python rejects some of the workstation's modules.
    """
    process.run([PYTHON, "-I", "-m", "compileall", "-qq", str(version)], COMPILE_TIMEOUT)


def _replace_link(path: Path, target: str) -> None:
    """Make `path` a symbolic link, atomically and durably."""
    temporary = path.with_name(f".{path.name}.new")
    temporary.unlink(missing_ok=True)
    temporary.symlink_to(target)
    if path.is_dir() and not path.is_symlink():  # rename(2) cannot replace a directory with a link
        remove_tree(path)
    temporary.replace(path)
    directory = os.open(path.parent, os.O_RDONLY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)
