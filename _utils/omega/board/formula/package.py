"""
The package: one archive with all Python code that the master sends to a node.

The external pillar publishes it, and a node downloads it once for each version. It is installed for two interpreters:

- the *modules*, for Salt: `install_modules`, from salt/rpiomega/modules.sls;
- the *library*, for the daemons and timers under the system's Python: `omega.board.formula.library`.

`saltutil.sync_all` needs three requests to the master for each file. The archive is a zipapp with this module as its
``__main__``, so a minion without any modules, or with damaged ones, can install them::

    python -I ARCHIVE EXTENSION_MODULES

This module must not import other omega modules: it runs before a sync, and Python would keep using the old versions.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import io
import logging
import os
import shutil
import sys
import tempfile
import zipfile
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

log = logging.getLogger(__name__)

Files = dict[str, bytes]  # relative path -> content

ARCHIVE = "rpiomega-package-{}.zip"  # with a digest
# The files that `saltutil.sync_all` copies (salt/utils/extmods.py).
MODULE_SUFFIXES = (".py", ".pyx", ".so", ".zip")
# Folders of the archive. The dashboard is a part of `rpiomega`.
MODULES = "extmods/"
RPIOMEGA = "rpiomega/"
# Paths below Salt's ``extension_modules``.
OMEGA = "utils/omega/"
RECORD = ".rpiomega-record"  # lists the modules that came from the package


@dataclass(frozen=True)
class PackageVersion:
    """The pillar key ``rpiomega_package``: the archive's URL, and the digests of its modules and its library."""

    source: str = ""
    modules: str = ""
    library: str = ""


def read_tree(folder: str | Path, prefix: str = "", suffixes: tuple[str, ...] = ("",)) -> Files:
    """
    Return the files below a folder, without hidden ones and bytecode; {} if the folder is missing.

    :param prefix: is put before each relative path
    :param suffixes: read only files whose name ends with one of these
    :raises OSError: a file cannot be read
    """
    files = {}
    top = os.path.join(folder, "")
    for parent, folders, names in os.walk(top, followlinks=True):
        folders[:] = [name for name in folders if not name.startswith((".", "__pycache__"))]
        for name in names:
            if name.endswith(suffixes) and not name.startswith("."):
                path = os.path.join(parent, name)
                with open(path, "rb") as file:
                    files[prefix + path.removeprefix(top)] = file.read()
    return files


def digest(files: Files) -> str:
    """Return a hexadecimal hash of the paths and contents of files."""
    result = hashlib.sha256()
    for name, content in sorted(files.items()):
        result.update(os.fsencode(f"{name}\0{len(content)}\0") + content)
    return result.hexdigest()[:32]


def pack(files: Files) -> bytes:
    """Return a reproducible zip archive of files."""
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for name, content in sorted(files.items()):
            archive.writestr(zipfile.ZipInfo(name), content, zipfile.ZIP_DEFLATED, compresslevel=1)
    return buffer.getvalue()


def unpack(archive: str) -> Files:
    """Return the files of the archive at a path. Raise OSError, zipfile.BadZipFile or zlib.error."""
    with zipfile.ZipFile(archive) as source:
        return {name: source.read(name) for name in source.namelist()}


def modules_of(package: Files) -> Files:
    """Return a package's files for Salt, by their path below ``extension_modules``."""
    return _subtree(package, MODULES, "")


def library_of(package: Files) -> Files:
    """Return a package's files for the system's Python, by their path below an entry of ``sys.path``."""
    return _subtree(package, MODULES + OMEGA, "omega/") | _subtree(package, RPIOMEGA, RPIOMEGA)


def _subtree(files: Files, folder: str, prefix: str) -> Files:
    return {prefix + name.removeprefix(folder): content for name, content in files.items() if name.startswith(folder)}


def publish(formula: str, roots: list[str], archives: str) -> PackageVersion:
    """
    Put the package on the master's file server, unless this version is there already.

    :param formula: the formula's checkout
    :param roots: the ``file_roots`` of one environment; the modules of other formulas in them are included
    :param archives: a directory in `roots` for the archive; "" to create none
    :return: the version, whose fields are empty if a file cannot be read or is being replaced
    """
    try:
        package = _collect(formula, roots)
    except OSError as error:
        log.warning("Cannot read the formula's code: %s", error)
        return PackageVersion()
    modules = digest(modules_of(package))
    library = digest(library_of(package))
    name = ARCHIVE.format(modules + library)
    if archives:
        try:
            _write_archive(package, Path(archives, name))
        except OSError as error:
            log.warning("Cannot write the package for the nodes to %s: %s", archives, error)
    return PackageVersion(f"salt://{name}", modules, library)


def _collect(formula: str, roots: list[str]) -> Files:
    package = read_tree(Path(formula, "bootstrap", RPIOMEGA), RPIOMEGA)
    package["__main__.py"] = Path(__file__).read_bytes()
    for root in reversed(roots):  # as in Salt, the first root that has a file wins
        for folder in Path(root).glob("_*"):
            kind = folder.name.removeprefix("_")
            package |= read_tree(folder, f"{MODULES}{kind}/", MODULE_SUFFIXES)
    return package


def _write_archive(package: Files, path: Path) -> None:
    """Create the archive unless it exists, and remove older ones. Several workers of the master may do so at once."""
    if path.exists():
        return
    path.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile(dir=path.parent) as file:
        file.write(pack(package))
        file.flush()
        os.fsync(file.fileno())
        # A link never replaces the archive of another worker, which a minion may be downloading.
        with contextlib.suppress(FileExistsError):
            os.link(file.name, path)
    for other in path.parent.glob(ARCHIVE.format("*")):
        if other != path:
            other.unlink(missing_ok=True)


def modules_digest(folder: str) -> str:
    """
    Return the digest of those modules of a minion that came from a package.

    :param folder: the minion's ``extension_modules`` option
    :return: `PackageVersion.modules` if they are complete and intact; empty if a file cannot be read
    """
    try:
        return digest(_installed_modules(Path(folder)))
    except OSError:
        return ""


def install_modules(archive: str, folder: str) -> None:
    """
    Replace the modules of the previous package. Modules from elsewhere, such as gitfs or another environment, are kept.

    The changed files are flushed to disk before the first is renamed into place, so a power cut truncates none. An
    interrupted installation leaves a digest that differs from the master's, and the next apply completes it.

    :param archive: path of an archive that `publish` has created; if `unpack` rejects it, nothing is changed
    :param folder: the minion's ``extension_modules`` option
    :raises OSError: a file cannot be written
    """
    desired = modules_of(unpack(archive))
    root = Path(folder)
    root.mkdir(parents=True, exist_ok=True)
    with open(root / ".lock", "wb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        installed = _installed_modules(root)
        # Both versions, so that an interruption leaves no module that seems to be another formula's.
        _write_record(root, installed.keys() | desired.keys())
        _replace_modules(root, {name: content for name, content in desired.items() if installed.get(name) != content})
        for name in installed.keys() - desired.keys():
            _remove_module(root / name)
        _write_record(root, desired)


def _installed_modules(root: Path) -> Files:
    """Return the modules in the record, and all of `omega`, which `saltutil.sync_all` may have written too."""
    try:
        recorded = set((root / RECORD).read_text(encoding="utf-8", errors="replace").splitlines())
    except FileNotFoundError:
        recorded = set()
    present = read_tree(root, suffixes=MODULE_SUFFIXES)
    return {name: content for name, content in present.items() if name in recorded or name.startswith(OMEGA)}


def _write_record(root: Path, names: Iterable[str]) -> None:
    temporary = root / f"{RECORD}.new"
    with open(temporary, "w", encoding="utf-8") as file:
        file.write("\n".join(sorted(names)))
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(root / RECORD)


def _replace_modules(root: Path, modules: Files) -> None:
    staging = root / ".rpiomega-staging"
    staging.mkdir(exist_ok=True)
    staged = {name: staging / str(number) for number, name in enumerate(modules)}
    for name, temporary in staged.items():
        temporary.write_bytes(modules[name])
    os.sync()
    for name, temporary in staged.items():
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        _remove_bytecode(path)
        temporary.replace(path)
    shutil.rmtree(staging)


def _remove_module(path: Path) -> None:
    _remove_bytecode(path)  # Salt would load it without its source
    path.unlink()
    for folder in (path.parent / "__pycache__", path.parent):
        with contextlib.suppress(OSError):  # it has other files
            folder.rmdir()


def _remove_bytecode(source: Path) -> None:
    for path in source.parent.glob(f"__pycache__/{source.stem}.*"):  # PEP 3147
        path.unlink(missing_ok=True)


if __name__ == "__main__":
    os.umask(0o077)  # as Salt's own sync
    install_modules(sys.argv[0], sys.argv[1])
