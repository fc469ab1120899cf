"""
The apps and people of the search, and the files that they write.

Every file names its own path and a serial number, so a copy is recognized wherever it is.
"""

import os
from dataclasses import dataclass
from pathlib import Path

MASTER, WORKER = NODES = ("pi1", "pi2")
STORAGE = "/mnt/storage"  # a disk on each node
# What each app may mount, besides its volume. The first paths do not overlap, so an app with only that one can move.
HOST_PATHS = {
    "films": ("/srv/films", STORAGE),
    "photos": (f"{STORAGE}/photos", "/srv/films"),
    "books": ("/srv/books", "/srv/films/books"),
}
APPS = tuple(HOST_PATHS)
SOCKET = "/var/run/docker.sock"
STAMP = b"search "
DAY = 86400


def folder_of(app):
    return f"/srv/rpiomega-data/{app}"


def volume_of(app):
    return f"{folder_of(app)}/volumes/db"


def within(path, directory):
    return f"{path}/".startswith(f"{directory}/")


@dataclass(frozen=True, order=True)
class File:
    """A file of an app or a person, with one content."""

    path: str
    serial: int

    @property
    def content(self):
        return STAMP + f"{self.serial} {self.path}".encode()

    @classmethod
    def parse(cls, content):
        """Return the file with this content; None for any other content."""
        if not content.startswith(STAMP):
            return None
        _, serial, path = content.decode().split()
        return cls(path, int(serial))


@dataclass(frozen=True)
class Image:
    """A release of an app. It converts the data to its `generation`; a bad one then exits."""

    generation: int
    is_bad: bool = False

    @property
    def digest(self):
        return f"sha256:{self.generation:06}{self.is_bad:058}"

    @classmethod
    def parse(cls, digest):
        return cls(int(digest.removeprefix("sha256:")[:6]), digest.endswith("1"))


def scan(*roots):
    """Return {where it is: File} for all files of apps and people below some directories of the current machine."""
    found = {}
    for root in roots:
        for directory, _, names in os.walk(root):
            for name in names:
                if name.endswith((".state", ".row", ".jpg")):
                    with open(f"{directory}/{name}", "rb", buffering=0) as stream:
                        found[stream.name] = File.parse(stream.read())
    return {place: file for place, file in found.items() if file}


def files_of(app, directory):
    """Return the files that an app has in one of its mounts. A damaged one has the serial number 0."""
    return {File.parse(path.read_bytes()) or File(str(path), 0) for path in Path(directory).glob(f"{app}.*")}


def commit(app, directory, serial):
    """Write as an app does: overwrite its state, add a file, and delete old ones. Return (written, deleted)."""
    rows = sorted(Path(directory).glob(f"{app}.*.row"))
    deleted = [str(path) for path in rows[:-2]]
    for path in deleted:
        os.unlink(path)
    written = [File(f"{directory}/{app}.state", serial), File(f"{directory}/{app}.{serial:05}.row", serial)]
    for file in written:
        Path(file.path).write_bytes(file.content)
    return written, deleted


def has_room(directory):
    return os.statvfs(directory).f_bavail > 8  # blocks
