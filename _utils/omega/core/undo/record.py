"""What a board was before this project set it up: taken once, by the first bootstrap or the first apply.

A reset compares the board with it to find the packages, folders and users that came with this project, and takes from
it the owner's text of the files that this project edits. Only root may read the record: the address of a package source
may contain a password.
"""

from __future__ import annotations

import glob
import grp
import json
import os
import pwd
import stat
import time
from dataclasses import asdict, dataclass, field
from typing import Any

from omega.core import edited, files
from omega.core.edited import below
from omega.core.undo import system

PATH = edited.RECORD
# A board with one of these was set up before there was a record.
SIGNS = ("/etc/rpiomega/node.json", "/etc/salt/minion.d/rpiomega.conf")
# Folders of which each file is recorded with a digest, and patterns of which only the names are recorded.
TREES = ("/etc",)
NAMES = (
    "/opt/*",
    "/srv/*",
    "/root/*",
    "/root/.[!.]*",
    "/boot/*",
    "/boot/firmware/*",
    "/usr/local/*",
    "/usr/local/*/*",
    "/var/lib/*",
    "/var/cache/*",
    "/var/log/*",
    "/var/lib/docker/*",
    "/var/lib/containerd/*",
    "/home/*",
    "/home/*/.config",
    "/home/*/.config/b2",
    "/root/.config/b2",
)
LARGEST = 1 << 20  # bytes; of a larger file the size and the time count
LINK = "link "


@dataclass(frozen=True)
class Text:
    """A file of the owner's: its text (bytes that are no text survive), or where a link leads."""

    text: str = field(repr=False)
    mode: int = 0o644
    uid: int = 0
    gid: int = 0
    link: bool = False


@dataclass(frozen=True)
class Record:
    """What was there. `late`: this project was on the board already, so nobody knows which packages came with it."""

    taken: float = 0.0
    late: bool = False
    hostname: str = ""
    packages: list[str] = field(default_factory=list)
    units: dict[str, str] = field(default_factory=dict)
    users: list[str] = field(default_factory=list)
    groups: dict[str, list[str]] = field(default_factory=dict)
    paths: dict[str, str] = field(default_factory=dict)
    texts: dict[str, Text] = field(default_factory=dict)
    kept: list[str] = field(default_factory=list)  # data of the owner's that a reset left

    def had(self, path: str) -> bool:
        """Return whether there was something at `path`."""
        return path in self.paths


def read(root: str = "/") -> Record | None:
    """Return the record of a board, None if it has none.

    :raises ValueError: its file is damaged
    """
    text = files.read(below(root, PATH))
    if text is None:
        return None
    try:
        found = json.loads(text)
        found["texts"] = {path: Text(**item) for path, item in found["texts"].items()}
        return Record(**found)
    except (ValueError, TypeError, KeyError, AttributeError) as error:
        raise ValueError(f"{PATH} is damaged ({error})") from None


def missing(root: str = "/") -> bool:
    """Return whether a record has to be taken: there is none, or it only names data that a reset has left."""
    found = read(root)
    return found is None or not found.taken


def take(root: str = "/") -> Record:
    """Write down what is on the board now, and return it."""
    before = read(root)
    kept = before.kept if before else []
    late = any(os.path.exists(below(root, path)) for path in SIGNS)
    made = Record(time.time(), late, os.uname().nodename, kept=kept, **look(root))
    # Data that an earlier reset has left does not count as the owner's from before.
    for path in kept:
        for name in [name for name in made.paths if name == path or name.startswith(f"{path}/")]:
            del made.paths[name]
    write(made, root)
    return made


def write(made: Record, root: str = "/") -> None:
    """Write the file of a record."""
    path = below(root, PATH)
    os.makedirs(os.path.dirname(path), exist_ok=True)
    files.write(path, json.dumps(asdict(made)) + "\n", 0o600)


def look(root: str = "/") -> dict[str, Any]:
    """Return the fields of a record that say what is on the board: packages, units, users, groups, paths, texts."""
    live = root == "/"
    return {
        "packages": sorted(system.packages()) if live else [],
        "units": system.units() if live else {},
        "users": sorted(user.pw_name for user in pwd.getpwall()) if live else [],
        "groups": {group.gr_name: sorted(group.gr_mem) for group in grp.getgrall()} if live else {},
        "paths": paths(root),
        "texts": {path: text(path, root) for path in _editable(root)},
    }


def paths(root: str = "/") -> dict[str, str]:
    """Return ``{path: what is there}`` for all files below TREES and all names of NAMES."""
    found = {}
    for top in TREES:
        for folder, folders, names in os.walk(below(root, top)):
            for name in (*folders, *names):
                path = os.path.join(folder, name)
                found[_above(root, path)] = _what(path)
    for pattern in NAMES:
        for path in glob.glob(below(root, pattern)):
            found.setdefault(_above(root, path), "")
    return found


def text(path: str, root: str = "/") -> Text:
    """Return a file as it is now."""
    real = below(root, path)
    if os.path.islink(real):
        return Text(os.readlink(real), link=True)
    there = os.stat(real)
    return Text(files.read(real) or "", stat.S_IMODE(there.st_mode), there.st_uid, there.st_gid)


def _editable(root: str) -> list[str]:
    found = [_above(root, path) for pattern in edited.PATTERNS for path in glob.glob(below(root, pattern))]
    found += ["/etc/localtime"] if os.path.islink(below(root, "/etc/localtime")) else []
    return [path for path in found if os.path.isfile(below(root, path)) or os.path.islink(below(root, path))]


def _what(path: str) -> str:
    """Return a text that differs if a file's permissions, owner or content have changed."""
    try:
        there = os.lstat(path)
        if stat.S_ISLNK(there.st_mode):
            return LINK + os.readlink(path)
        kind = f"{there.st_mode:o} {there.st_uid}:{there.st_gid}"
        if not stat.S_ISREG(there.st_mode):
            return kind
        if there.st_size > LARGEST:
            return f"{kind} {there.st_size} {there.st_mtime_ns}"
        return f"{kind} {files.sha256(path)[:16]}"
    except OSError:
        return "gone"


def _above(root: str, path: str) -> str:
    return path if root == "/" else path[len(root.rstrip("/")) :]
