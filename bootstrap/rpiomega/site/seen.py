"""The versions of the site's files that this copy has seen: replacing one of them on the master loses nothing.

A version is seen if this copy has last sent or fetched it, or if git has it in the history since then. The record is in
the site's folder, so it follows the folder. A fresh clone has none, and relies on its history. The files of each
app have their own record, because two apps may have deployed different versions of one file.
"""

from __future__ import annotations

import contextlib
import json
import re
from collections.abc import Iterator, Mapping
from pathlib import Path

from omega.board.formula import site_tree
from omega.board.formula.site_files import SITE
from omega.board.formula.site_tree import ABSENT
from omega.system import files, git
from rpiomega.site import document, salt_folders

Digests = Mapping[str, str]  # name -> digest, without the missing files


def site_digest(text: str) -> str:
    """Return the digest of a site file's settings. Comments and paths differ between workstations."""
    shared = document.shared_settings(document.settings(text))
    return site_tree.digest(json.dumps(shared or text, sort_keys=True, default=str).encode())


def unseen(site_file: Path, own: Digests, masters: Digests, app: str = "") -> list[str]:
    """Return the names whose change or removal on the master would be lost if it got the files `own`."""
    record = _read(site_file, app)
    names = []
    for name in sorted({*own, *masters}):
        theirs = masters.get(name, ABSENT)
        if theirs in (own.get(name, ABSENT), *record.get(name, [ABSENT])):
            continue
        if not _is_in_history(site_file, name, own.get(name, ABSENT), theirs, record.get(name, [])):
            names.append(name)
    return names


def remember(site_file: Path, versions: Mapping[str, list[str]], app: str = "") -> None:
    """Record name -> the digests that the master may have: two while a file is being sent, otherwise one."""
    replace_all(site_file, _read(site_file, app) | dict(versions), app)


def versions_of(site_file: Path, app: str) -> dict[str, list[str]]:
    """Return what `remember` has recorded for an app."""
    return _read(site_file, app)


def replace_all(site_file: Path, versions: Mapping[str, list[str]], app: str) -> None:
    """Like `remember`, but forget all other names."""
    present = {name: digests for name, digests in versions.items() if set(digests) != {ABSENT}}
    with contextlib.suppress(OSError):  # a read-only checkout still has its history
        salt_folders.state_folder(site_file.parent)
        files.write(str(_path(site_file, app)), json.dumps(present, indent=2), 0o600)


def _path(site_file: Path, app: str) -> Path:
    name = f"{site_file.name}.{app}" if app else site_file.name
    return site_file.absolute().parent / salt_folders.STATE / f"{name}.seen"


def _read(site_file: Path, app: str) -> dict[str, list[str]]:
    try:
        return dict(json.loads(_path(site_file, app).read_bytes()))
    except (OSError, ValueError):
        return {}


def _is_in_history(site_file: Path, name: str, own: str, theirs: str, recorded: list[str]) -> bool:
    """A version from before the recorded one does not count: then someone has undone a change on the master."""
    if own in recorded:
        return False
    for digest in _history(site_file, name):
        if digest == theirs:
            return True
        if digest in recorded:
            break
    return False


def _history(site_file: Path, name: str) -> Iterator[str]:
    """Yield the digests of a file's committed versions, newest first; none without git."""
    path = site_file.resolve() if name == SITE else site_file.resolve().parent / name
    folder = next(parent for parent in path.parents if parent.is_dir())  # it may be in a submodule
    options = ["--full-history", "-m", "--format=", "--raw", "--no-abbrev", "--no-renames", "--no-color"]
    log = git.query(str(folder), "--literal-pathspecs", "log", *options, "--", str(path.relative_to(folder)))
    for blob in re.findall(r"(?m)^:\d+ \d+ \w+ (\w+) ", log):
        if not blob.strip("0"):
            yield ABSENT
        elif name == SITE:
            yield site_digest(git.query(str(folder), "cat-file", "blob", blob))
        else:
            yield blob
