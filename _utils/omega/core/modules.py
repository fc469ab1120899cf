"""
Ship the formula's Salt modules to a minion in one archive, and compare them by digest.

`saltutil.sync_all` needs three requests to the master for each file. The archive is a zipapp with this module as its
``__main__``, so a minion without any modules, or with damaged ones, can install it::

    python -I ARCHIVE EXTENSION_MODULES

This module must not import other omega modules: it runs before a sync, and Python would keep using the old versions.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import logging
import os
import pathlib
import sys
import tempfile
import zipfile
from collections.abc import Iterable, Iterator

log = logging.getLogger(__name__)

# The files that `saltutil.sync_all` copies (salt/utils/extmods.py).
SUFFIXES = (".py", ".pyx", ".so", ".zip")
ARCHIVE = "rpiomega-modules-{}.zip"  # with the digest; salt/rpiomega/modules.sls requests this name
MAIN = "__main__.py"
PROGRAMS = "rpiomega-programs-{}.zip"  # likewise, salt/dashboard/init.sls
# {directory in the formula: the files of that Python path that the dashboard needs on a node}
PROGRAM_FILES = {
    "_utils": ("omega/*.py", "omega/core/*.py", "omega/apps/**/*.py"),
    "bootstrap": (
        *(f"rpiomega/{folder}*.py" for folder in ("", "remote/", "node/**/", "health/", "health/[ds]*/")),
        "rpiomega/health/dashboard/templates/*",
    ),
}


def served(roots: list[str], archives: str = "") -> str:
    """
    Return the digest of the modules on the master's file server.

    :param roots: the ``file_roots`` of one environment; as in Salt, the first root that has a file wins
    :param archives: a directory in `roots`, in which the archive of these modules is created unless it exists
    :return: a hexadecimal string; empty if a file cannot be read or is being replaced
    """
    try:
        contents = _read((name[1:], path) for root in roots for name, path in _folders(root) if name.startswith("_"))
    except OSError:
        return ""
    digest = _digest(contents)
    if archives:
        try:
            _pack({MAIN: pathlib.Path(__file__).read_bytes(), **contents}, archives, ARCHIVE, digest)
        except OSError as error:
            log.warning("Minions will fetch the modules one by one: cannot write to %s: %s", archives, error)
    return digest


def programs(formula: str, archives: str) -> str:
    """Create the archive of PROGRAM_FILES in the directory `archives`; return its digest, or "" if that fails."""
    roots = {pathlib.Path(formula, folder): patterns for folder, patterns in PROGRAM_FILES.items()}
    try:
        contents = {
            str(path.relative_to(root)): path.read_bytes()
            for root, patterns in roots.items()
            for pattern in patterns
            for path in root.glob(pattern)
        }
        _pack(contents, archives, PROGRAMS, digest := _digest(contents))
    except OSError as error:
        log.warning("Cannot pack the dashboard in %s: %s", archives, error)
        return ""
    return digest


def synced(folder: str) -> str:
    """
    Return the digest of a minion's synced modules.

    :param folder: the minion's ``extension_modules`` option
    :return: hexadecimal string, the same as `served` for the same modules; empty if a file cannot be read
    """
    try:
        return _digest(_read(_folders(folder)))
    except OSError:
        return ""


def install(archive: str, folder: str) -> None:
    """
    Make a minion's synced modules equal to those in an archive. Unchanged modules keep their bytecode.

    The changed files are flushed to disk before the first is renamed into place, so a power cut truncates none. An
    interrupted installation leaves a digest that differs from the master's, and the next apply completes it.

    :param archive: path of an archive that `served` has created
    :param folder: the minion's ``extension_modules`` option
    :raises OSError: a file cannot be written
    :raises zipfile.BadZipFile: the archive is damaged; nothing was changed
    """
    root = pathlib.Path(folder)
    with zipfile.ZipFile(archive) as source:
        desired = {root / name: source.read(name) for name in source.namelist() if name != MAIN}
    root.mkdir(parents=True, exist_ok=True)
    with open(root / ".lock", "wb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        unchanged = {path for path, content in desired.items() if path.is_file() and path.read_bytes() == content}
        staged = {path: path.with_name(f"{path.name}.new") for path in desired if path not in unchanged}
        for path, temporary in staged.items():
            path.parent.mkdir(parents=True, exist_ok=True)
            temporary.write_bytes(desired[path])
        os.sync()
        for path, temporary in staged.items():
            temporary.replace(path)
        # Children come before their directory. Salt would load the bytecode of a removed module.
        for path in sorted(root.glob("*/**/*"), reverse=True):
            if path.is_dir():
                if not any(path.iterdir()):
                    path.rmdir()
            elif path not in desired and _source_of(path) not in unchanged:
                path.unlink(missing_ok=True)


def _source_of(path: pathlib.Path) -> pathlib.Path:
    """Return the source file of a file in ``__pycache__`` (PEP 3147); for any other file, the file itself."""
    if path.parent.name != "__pycache__":
        return path
    return path.parent.parent / f"{path.name.partition('.')[0]}.py"


def _pack(contents: dict[str, bytes], folder: str, template: str, digest: str) -> None:
    """Create the archive unless it exists, and remove older ones. Several workers of the master may do so at once."""
    if (path := pathlib.Path(folder, template.format(digest))).exists():
        return
    path.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile(dir=path.parent) as file:
        with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
            for name, content in contents.items():
                archive.writestr(name, content)
        file.flush()
        os.fsync(file.fileno())
        # A link never replaces the archive of another worker, which a minion may be downloading.
        with contextlib.suppress(FileExistsError):
            os.link(file.name, path)
    for other in path.parent.glob(template.format("*")):
        if other != path:
            other.unlink(missing_ok=True)


def _folders(path: str) -> Iterator[tuple[str, str]]:
    if os.path.isdir(path):
        yield from ((entry.name, entry.path) for entry in os.scandir(path) if entry.is_dir())


def _read(folders: Iterable[tuple[str, str]]) -> dict[str, bytes]:
    """Return ``{path below extension_modules: content}`` for ``(kind of module, directory)`` pairs."""
    contents: dict[str, bytes] = {}
    for kind, folder in folders:
        for parent, _, names in os.walk(folder, followlinks=True):
            for name in names:
                if name.endswith(SUFFIXES):
                    with open(os.path.join(parent, name), "rb") as file:
                        contents.setdefault(f"{kind}{parent.removeprefix(folder)}/{name}", file.read())
    return contents


def _digest(contents: dict[str, bytes]) -> str:
    digest = hashlib.sha256()
    for name, content in sorted(contents.items()):
        digest.update(f"{name}\0{len(content)}\0".encode() + content)
    return digest.hexdigest()


if __name__ == "__main__":
    os.umask(0o077)  # as Salt's own sync
    install(sys.argv[0], sys.argv[1])
