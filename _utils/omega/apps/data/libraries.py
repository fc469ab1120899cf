"""
Guesses whether a mount is a library, such as photos or films, from its files and names. The owner has the last word.

The guess is the same for a volume, a folder of the project and a host path. A mount begins empty, so each release looks
again.
"""

from __future__ import annotations

import collections
import contextlib
import os
import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass

from omega.apps.data import scope
from omega.apps.model import naming, ownership
from omega.apps.model.ownership import LIBRARY, OWN, Claim
from omega.apps.model.trees import Tree
from omega.apps.model.version import AppVersion
from omega.apps.run import requirements
from omega.system import mounts, service_data
from omega.system.service_data import DISPOSABLE, SHARED, within

SAMPLE_SIZE = 2000  # files; and directories, in each of two orders
MIN_MEDIA_FILES = 10  # of a library that has other files too
UNDECIDED = "undecided"  # in `AppVersion.uses`: it was no library when the owner was asked, but may become one
_LIBRARY_NAME = re.compile(
    r"(audio|e)?books?|comics|consume|documents|downloads?|films?|library|media|movies?|music|originals|photos?"
    r"|pictures|podcasts|recordings|series|shared?|shows|torrents|tv(shows)?|uploads?|videos?",
    re.IGNORECASE,
)
_STATE_NAME = re.compile(r"(app|meta)?data|cache|config|database|db|storage", re.IGNORECASE)
_MEDIA_FILE = re.compile(
    r".*\.(arw|avif|cr[23]|dng|gif|hei[cf]|jpe?g|nef|orf|png|raf|rw2|tiff?|webp"  # pictures
    r"|aac|avi|flac|m2ts|m4[abv]|mkv|mov|mp[34g]|mts|ogg|opus|wav|webm|wm[av]"  # films and music
    r"|azw3|cb[rz]|docx?|epub|mobi|od[pst]|pdf|pptx?|xlsx?)",  # books and documents
    re.IGNORECASE,
)
# There may be one for each picture or film, so they count neither way.
_SIDECAR_FILE = re.compile(r".*\.(aae|lrc|nfo|srt|xmp|(heic|jpe?g|mov|mp4|png)\.([^.]+\.)?json)", re.IGNORECASE)
# SQLite and its like, with their journals; not the thumbnails of Windows.
_DATABASE_FILE = re.compile(r"((?![Tt]humbs\.db).*\.(?:db|sqlite3?|rdb|mdb))(-journal|-shm|-wal)?")
# In the directory of PostgreSQL, MariaDB, MongoDB, and LevelDB or RocksDB.
_DATABASE_MARKERS = ("PG_VERSION", "ibdata1", "WiredTiger", "CURRENT")


def suggest(version: AppVersion, paths: list[str]) -> dict[str, bool]:
    """Return {path: whether it seems to be a library} for those of a version's paths that may be one."""
    directories = [path for path in paths if os.path.isdir(path) or not os.path.exists(path)]
    others = scope.foreign_claims(version.name) if directories else []
    return {path: _seems_library(version, path, others) for path in directories}


def find_unnamed(*versions: AppVersion, former: Collection[str] = ()) -> set[str]:
    """
    Return the paths of an app's writable mounts that look like libraries now, unless the owner has decided.

    :param former: the real paths that looked like one in a backup
    """
    found: set[str] = set()
    decided = {scope.folder_of(versions[0].name), naming.folder_of(versions[0].name)}
    for version in versions:
        decided |= {path for path, use in version.uses.items() if use in (OWN, LIBRARY)}
        decided |= {mount.path for mount in _writable_mounts(version) if mount.label}
    for version in versions:
        paths = {mount.path for mount in _writable_mounts(version)} - decided - found
        found |= {path for path, is_library in suggest(version, sorted(paths)).items() if is_library}
        found |= {path for path in paths if os.path.realpath(path) in former}
    return found


@dataclass(frozen=True)
class _WritableMount:
    """`target`: its path in the container. `name`: of its volume or directory. `label`: the owner's, or ""."""

    path: str
    target: str
    name: str
    label: str


def _writable_mounts(version: AppVersion) -> Iterator[_WritableMount]:
    for service in version.services.values():
        for mount in service["volumes"]:
            path = source = mount.get("source", "")
            name = os.path.basename(source)
            if mount["type"] == "volume":
                volume = version.compose["volumes"][source]
                source = volume["name"]
                path = service_data.bound_folder(volume.get("driver_opts", {})) or scope.directory_of(source)
            is_system_path = mount["type"] != "volume" and service_data.is_system_path(path)
            if path.startswith("/") and not is_system_path and not mount.get("read_only"):
                kinds = (OWN, LIBRARY, SHARED, DISPOSABLE)
                label = service_data.exemption(service["labels"], source, mount["target"], kinds)
                yield _WritableMount(path, mount["target"], name, label)


def _seems_library(version: AppVersion, path: str, others: list[Claim]) -> bool:
    real = os.path.realpath(path)
    if any(claim.path == real for claim in others):
        return True
    inner = [*(claim.path for claim in others), *mounts.known("1")]
    inner += [os.path.realpath(claim.path) for claim in ownership.claims_of(version)]
    names = _sample(Tree(real).without(inner))
    is_mostly_media = _is_mostly_media(names)
    has_library_name = _is_named(_LIBRARY_NAME, version, path)
    if any(map(is_database_name, names)):  # the catalogue of a photo program, or an app's database with its posters
        return is_mostly_media and (has_library_name or not _is_named(_STATE_NAME, version, path))
    if is_mostly_media:
        return True
    shares = [item.path for item in requirements.mounts_of(version) if item.kind == requirements.SHARE]
    if real in mounts.known("1") or any(within(real, share) for share in shares):
        return True
    return has_library_name


def is_media(names: list[str]) -> bool:
    """Return whether files with these names are a library, whatever their mount is called."""
    return _is_mostly_media(names) and not any(map(is_database_name, names))


def _is_mostly_media(names: list[str]) -> bool:
    """A few logos beside an app's settings must not keep those out of its checkpoints."""
    names = [name for name in names if not _SIDECAR_FILE.fullmatch(name)]
    media = list(filter(_MEDIA_FILE.fullmatch, names))
    has_settings = any(not _MEDIA_FILE.fullmatch(name) and not name.endswith(".db") for name in names)
    if has_settings and len(media) < MIN_MEDIA_FILES:
        return False
    return 2 * len(media) > len(names)


def _is_named(pattern: re.Pattern[str], version: AppVersion, path: str) -> bool:
    """Look at a mount's names in the containers and on the node. A folder with the app's name may have anything."""
    names = []
    for mount in _writable_mounts(version):
        if mount.path == path:
            names.append(os.path.basename(mount.target))
            if mount.name != version.name:
                names.append(mount.name)
    return any(map(pattern.fullmatch, names))


def has_database(tree: Tree) -> bool:
    """Return whether a tree has a database near its top."""
    return any(map(is_database_name, _sample(tree)))


def is_part_of_database(path: str, root: str) -> bool:
    """Return whether a file at this path below `root` would belong to a database."""
    return _is_in_database_directory(path, root) or is_database_name(os.path.basename(path))


def joins_database(path: str, root: str) -> bool:
    """Return whether a file at this path below `root` would belong to a database of which other files are there."""
    if match := _DATABASE_FILE.fullmatch(os.path.basename(path)):
        database = os.path.join(os.path.dirname(path), match[1])
        return any(os.path.lexists(database + suffix) for suffix in ("", "-journal", "-wal"))
    return _is_in_database_directory(path, root)


def _is_in_database_directory(path: str, root: str) -> bool:
    directory = os.path.dirname(path)
    while within(directory, root):
        if any(os.path.exists(os.path.join(directory, name)) for name in _DATABASE_MARKERS):
            return True
        directory = os.path.dirname(directory)
    return False


def is_database_name(name: str) -> bool:
    """Return whether a file with this name is a database, or marks the directory of one."""
    return name in _DATABASE_MARKERS or bool(_DATABASE_FILE.fullmatch(name))


def _sample(tree: Tree) -> list[str]:
    """Return the names of some files: from the top down, then depth-first, since only the leaves may have any."""
    names: list[str] = []
    pending = collections.deque([tree.path])
    for count in range(SAMPLE_SIZE * 2):
        if not pending or len(names) >= SAMPLE_SIZE:
            break
        directory = pending.popleft() if count < SAMPLE_SIZE else pending.pop()
        with contextlib.suppress(OSError), os.scandir(directory) as entries:
            for entry in entries:
                if entry.name.startswith(".") or not tree.covers(entry.path):
                    continue
                if entry.is_dir(follow_symlinks=False):
                    pending.append(entry.path)
                else:
                    names.append(entry.name)
    return names
