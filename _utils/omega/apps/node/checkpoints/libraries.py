"""Guesses whether a host path is a library, such as photos or films. The owner has the last word."""

from __future__ import annotations

import collections
import contextlib
import os
import re

from omega.apps import ownership
from omega.apps.node import requirements
from omega.apps.node.checkpoints import scope
from omega.apps.trees import Tree
from omega.apps.version import AppVersion
from omega.core import mounts
from omega.core.service_data import within

SAMPLE_SIZE = 2000  # entries
_LIBRARY_NAME = re.compile(
    r"(audio|e)?books?|comics|consume|documents|downloads?|films?|library|media|movies?|music|originals|photos?"
    r"|pictures|podcasts|recordings|series|shared?|shows|torrents|tv(shows)?|uploads?|videos?",
    re.IGNORECASE,
)
_STATE_NAME = re.compile(r"(app|meta)?data|cache|config|database|db|storage", re.IGNORECASE)
_MEDIA_FILE = re.compile(
    r".*\.(arw|avi|cb[rz]|cr[23]|dng|epub|flac|heic|jpe?g|m4[abv]|mkv|mov|mp[34]|nef|ogg|opus|pdf|png|webm)",
    re.IGNORECASE,
)
# SQLite and its like, with their journals; not the thumbnails of Windows.
_DATABASE_FILE = re.compile(r"(?![Tt]humbs\.db).*\.(db|sqlite3?|rdb|mdb)(-journal|-shm|-wal)?")
# In the directory of PostgreSQL, MariaDB, MongoDB, and LevelDB or RocksDB.
_DATABASE_MARKERS = ("PG_VERSION", "ibdata1", "WiredTiger", "CURRENT")


def suggest(version: AppVersion, paths: list[str]) -> dict[str, bool]:
    """Return {path: whether it seems to be a library} for those of a version's host paths that may be one."""
    directories = [path for path in paths if os.path.isdir(path) or not os.path.exists(path)]
    return {path: _seems_library(version, path) for path in directories}


def _seems_library(version: AppVersion, path: str) -> bool:
    real = os.path.realpath(path)
    others = scope.foreign_claims(version.name)
    if any(claim.path == real for claim in others):
        return True
    inner = [claim.path for claim in (*others, *ownership.claims_of(version))]
    names = _sample(Tree(real).without(inner))
    is_mostly_media = 2 * len(list(filter(_MEDIA_FILE.fullmatch, names))) > len(names)
    has_library_name = _is_named(_LIBRARY_NAME, version, path)
    if any(map(_is_database_name, names)):  # the catalogue of a photo program, or an app's database with its posters
        return is_mostly_media and (has_library_name or not _is_named(_STATE_NAME, version, path))
    if is_mostly_media:
        return True
    shares = [item.path for item in requirements.mounts_of(version) if item.kind == requirements.SHARE]
    if real in mounts.known("1") or any(within(real, share) for share in shares):
        return True
    return has_library_name


def _is_named(pattern: re.Pattern[str], version: AppVersion, path: str) -> bool:
    return any(pattern.fullmatch(os.path.basename(name)) for name in _telling_paths(version, path))


def _telling_paths(version: AppVersion, path: str) -> list[str]:
    """Return a mount's paths in the containers and on the node. A folder with the app's name may have anything."""
    entries = [mount for service in version.services.values() for mount in service["volumes"]]
    targets = [mount["target"] for mount in entries if mount.get("source") == path]
    return targets if os.path.basename(path) == version.name else [*targets, path]


def has_database(tree: Tree) -> bool:
    """Return whether a tree has a database near its top."""
    return any(map(_is_database_name, _sample(tree)))


def is_part_of_database(path: str, root: str) -> bool:
    """Return whether a file at this path below `root` would belong to a database."""
    directory = os.path.dirname(path)
    while within(directory, root):
        if any(os.path.exists(os.path.join(directory, name)) for name in _DATABASE_MARKERS):
            return True
        directory = os.path.dirname(directory)
    return _is_database_name(os.path.basename(path))


def _is_database_name(name: str) -> bool:
    return name in _DATABASE_MARKERS or bool(_DATABASE_FILE.fullmatch(name))


def _sample(tree: Tree) -> list[str]:
    """Return the names of some files, from the top down."""
    names = []
    pending = collections.deque([tree.path])
    visited = 0
    while pending and visited < SAMPLE_SIZE:
        with contextlib.suppress(OSError), os.scandir(pending.popleft()) as entries:
            for entry in entries:
                visited += 1
                if entry.name.startswith(".") or not tree.covers(entry.path):
                    continue
                if entry.is_dir(follow_symlinks=False):
                    pending.append(entry.path)
                else:
                    names.append(entry.name)
    return names
