"""The owner's ``salt/`` and ``pillar/``, which the workstation and the master read and write by the same rules.

A *name* is a file's path from the site's folder, such as ``salt/top.sls``.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
from collections.abc import Iterator
from pathlib import Path

from omega.system import files

FOLDERS = ("salt", "pillar")
TOP = "salt/top.sls"
FORMULAS = "salt/formulas"  # each folder in it is one of the master's file_roots
MAX_FILE_BYTES = 5 << 20  # in Base64, a file must fit into one answer of a node
MAX_BYTES = 16 << 20  # half of what the master's archive may hold
ABSENT = ""  # the digest of a missing file


def is_name(name: str) -> bool:
    """Return whether an untrusted text is the name of a file that is copied, and thus safe to write."""
    folder, *parts = name.split("/")
    return folder in FOLDERS and bool(parts) and not any(map(_is_skipped, parts))


def _is_skipped(part: str) -> bool:
    # Git runs the commands in .git/config, and macOS ignores case and invisible characters in names.
    if part.lower() in ("", ".", "..", ".git", ".ds_store", "__pycache__") or not part.isprintable():
        return True
    if part == "HEAD":  # git would take its folder for a repository
        return True
    return part.endswith((".swp", "~", files.TEMPORARY))


def digest(content: bytes | None) -> str:
    """Return git's ID of a file's content, so that it can be found in the site's history; ABSENT for None."""
    if content is None:
        return ABSENT
    return hashlib.sha1(b"blob %d\0" % len(content) + content, usedforsecurity=False).hexdigest()


def scan(site: Path) -> tuple[dict[str, Path], list[Path]]:
    """Return name -> path for the files in a site's FOLDERS, and the entries that cannot be copied.

    A link counts as what it points to, but only within its folder: one in a cloned formula must not publish a key.
    """
    found = {}
    unusable = []
    for folder in FOLDERS:
        if not (site / folder).is_dir():
            continue
        for path, is_usable in _walk(site / folder, [(site / folder).resolve()]):
            if is_usable:
                found[path.relative_to(site).as_posix()] = path
            else:
                unusable.append(path)
    return found, unusable


def _walk(folder: Path, parents: list[Path]) -> Iterator[tuple[Path, bool]]:
    for path in sorted(folder.iterdir()):
        if _is_skipped(path.name):
            continue
        target = Path(os.path.realpath(path))
        if not target.is_relative_to(parents[0]) or target in parents:
            yield path, False
        elif target.is_dir():
            yield from _walk(path, [*parents, target])
        else:
            yield path, target.is_file()


def remove(site: Path, name: str) -> None:
    """Remove a file, and the folders below FOLDERS that this leaves empty."""
    (site / name).unlink(missing_ok=True)
    for parent in list(Path(name).parents)[:-2]:
        with contextlib.suppress(OSError):
            (site / parent).rmdir()
