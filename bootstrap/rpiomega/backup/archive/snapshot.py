"""Reads the master archive from the master's backup (the group `salt`), with the recovery kit alone."""

from __future__ import annotations

import posixpath
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from omega.backup.master_restore import MasterFile
from omega.system import formats, layout
from omega.system.rfc3339 import seconds
from rpiomega.backup.archive import content
from rpiomega.backup.archive.content import BUCKET_FILE, SALT, MasterArchive
from rpiomega.backup.repositories import Repositories
from rpiomega.errors import Refused

BACKUP_MANIFEST = "/rpiomega-manifest.json"
RECOVERY_PHRASE = f"{layout.SECRETS}/backup/recovery"
# `restic dump` omits the folder itself. The mode and owner of layout.SECRETS are needed, so its parent is dumped.
DUMPED_FOLDERS = (posixpath.dirname(layout.SECRETS), SALT, layout.PILLAR)
MAX_CLOCK_SKEW = 86400  # seconds that a snapshot may be ahead of this machine's clock
OTHER_BACKUP = "choose an older backup with `rpiomega restore cluster --at`, or use a master archive"


@dataclass(frozen=True)
class MasterSnapshot:
    """A snapshot in a node's repository. `time`: seconds since 1970; `paths`: the paths that were backed up."""

    node: str
    id: str
    time: float
    paths: list[str]

    def __str__(self) -> str:
        return f"snapshot {self.id[:8]} of {self.node}"


def find(repositories: Repositories, master: str, at: float) -> MasterSnapshot:
    """Return the newest snapshot of a master's files.

    Any node can write a group `salt` to its own repository, with any date, so no other repository is searched.

    :param master: the master's name, from the site file or the kit
    :param at: the newest snapshot up to this time, in seconds since 1970; 0: up to now
    :raises Refused: ``unknown_node``, ``no_snapshot``
    :raises RepositoryError: the repository cannot be read
    """
    nodes = repositories.kit["nodes"]
    if master not in nodes:
        cause = f"the kit does not list the master {master}, only {', '.join(nodes)}"
        raise Refused("unknown_node", cause, "use the kit and the site file of the same cluster")
    limit = at or time.time() + MAX_CLOCK_SKEW
    entries = [entry for entry in repositories.snapshots(master, "salt") if seconds(entry["time"]) <= limit]
    if not entries:
        cause = f"found no backup of the master {master}{' from that time or earlier' if at else ''}"
        raise Refused("no_snapshot", cause, "choose another --at, or name the cluster's site file with --site")
    return MasterSnapshot(master, entries[-1]["id"], seconds(entries[-1]["time"]), entries[-1]["paths"])


def read(repositories: Repositories, snapshot: MasterSnapshot, warn: Callable[[str], object] = print) -> MasterArchive:
    """Return the archive in a snapshot, after checking that it belongs to the kit's cluster. restic verifies the data.

    :raises Refused: ``other_cluster``, ``damaged``, or as `content.create`
    :raises RepositoryError: the repository cannot be read
    """
    kit = repositories.kit
    origin = str(snapshot)
    manifest_path = next((path for path in snapshot.paths if path.endswith(BACKUP_MANIFEST)), "")
    manifest_text = repositories.dump(snapshot.node, snapshot.id, manifest_path) if manifest_path else b""
    manifest = _parse_json(formats.MANIFEST, manifest_text, "the manifest", origin)
    _expect(manifest, {"cluster": kit["cluster"], "node": snapshot.node, "group": "salt"}, "the manifest", origin)
    files = [item for folder in DUMPED_FOLDERS for item in _read_folder(repositories, snapshot, folder)]
    try:
        if repositories.list_files(snapshot.node, snapshot.id, layout.SITE_FOLDER):
            files += _read_folder(repositories, snapshot, layout.SITE_FOLDER)
    except Refused as error:  # a large file that was put there by hand must not block the restore
        warn(f"warning: the saved salt/ and pillar/ are left in the backup: {error.message}")
    archive = content.create(files, snapshot.time, origin)
    # The node may have written this snapshot as a worker, but only a master knows the recovery phrase.
    if archive.read(RECOVERY_PHRASE).decode(errors="replace").lower().split() != kit["recovery"].split():
        cause = "it lacks the kit's recovery phrase, so the master of this cluster did not write it"
        raise Refused("other_cluster", cause, OTHER_BACKUP, origin)
    if "bucket" in kit and archive.read(BUCKET_FILE):  # either may be older than the bucket
        bucket = _parse_json(formats.BUCKET, archive.read(BUCKET_FILE), BUCKET_FILE, origin)
        _expect(bucket, {"cluster": kit["cluster"], "bucket": kit["bucket"]}, BUCKET_FILE, origin)
    site = {"cluster": archive.site.cluster, "master": archive.site.master.name}
    _expect(site, {"cluster": kit["cluster"], "master": snapshot.node}, "the site file", origin)
    return archive


def read_file(repositories: Repositories, snapshot: MasterSnapshot, path: str) -> bytes:
    """Return the content of a file in a snapshot; empty if the snapshot does not contain it."""
    entries = repositories.list_files(snapshot.node, snapshot.id, path)
    if [entry["type"] for entry in entries] != ["file"]:
        return b""
    return repositories.dump(snapshot.node, snapshot.id, path)


def _read_folder(repositories: Repositories, snapshot: MasterSnapshot, folder: str) -> list[MasterFile]:
    return content.read_tar(repositories.dump_folder(snapshot.node, snapshot.id, folder), str(snapshot))


def _parse_json(kind: formats.Format, text: bytes, name: str, origin: str) -> dict[str, Any]:
    try:
        value = kind.loads(text, f"{origin}: {name}")
    except ValueError:
        value = None
    if not isinstance(value, dict):
        raise Refused("damaged", f"{name} is missing or damaged", OTHER_BACKUP, origin)
    return value


def _expect(actual: dict[str, Any], expected: dict[str, str], name: str, origin: str) -> None:
    for key, value in expected.items():
        if actual.get(key) != value:
            cause = f"{name} has {key} {actual.get(key)}, expected {value}"
            raise Refused("other_cluster", cause, "use the kit and the site file of the same cluster", origin)
