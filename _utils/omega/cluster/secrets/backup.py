"""
Read the backup secrets on the master for a node's pillar.

`rpiomega backup init` writes ``bucket.json``, ``nodes/NODE/key``, ``maintenance``, ``reader`` and ``recovery``. The
repositories of each node and their passwords are recorded here on first use; see `omega.repository.generations`.
A site with only a disk needs just ``recovery``, which the workstation sends with the site file.
"""

from __future__ import annotations

import json
import os
import pathlib
import re
from typing import Any, Protocol

from omega.board.site import nodes as site_nodes
from omega.cluster.secrets.backup_disk import DiskKeys, DiskTarget
from omega.repository import generations, recovery_kit
from omega.repository.b2 import files
from omega.repository.backup_disk import HOST, DiskLocation
from omega.repository.backup_targets import DISK
from omega.system import files as core_files
from omega.system import formats
from omega.system.errors import Failure

INIT_HINT = "run `rpiomega backup init` on the workstation"


class BackupSecretsError(Failure):
    """A secret file is missing or invalid. The message names the file, and never quotes its content."""


class Target(Protocol):
    """What differs between the bucket and the disk."""

    def access(self, node: str, generation: int) -> dict[str, str]:
        """Return ``repository``, the URL at which a node reaches one of its repositories, and any login for it."""

    def credentials(self, node: str) -> dict[str, str]:
        """Return what a node needs for all of its repositories."""

    def maintenance_url(self, node: str, generation: int) -> str:
        """Return the URL at which the master reaches a repository."""

    def maintenance_credentials(self) -> dict[str, str]:
        """Return the master's credentials for all repositories."""


class BucketTarget:
    """The B2 bucket, with the keys that `rpiomega backup init` has written to `folder`; see `Target`."""

    def __init__(self, folder: pathlib.Path, site: dict[str, Any]) -> None:
        self._folder = folder
        self._bucket = _bucket(folder / "bucket.json", site)

    def access(self, node: str, generation: int) -> dict[str, str]:
        return {"repository": generations.url(self._bucket, node, generation)}

    def credentials(self, node: str) -> dict[str, str]:
        return {"region": self._bucket["region"], **_key(self._folder / generations.key_path(node))}

    def maintenance_url(self, node: str, generation: int) -> str:
        return generations.url(self._bucket, node, generation)

    def maintenance_credentials(self) -> dict[str, str]:
        return _key(self._folder / "maintenance")


def read(root: str | pathlib.Path, site: dict[str, Any], name: str, disk: DiskKeys | None = None) -> dict[str, Any]:
    """
    Return a node's backup secrets. The master also gets the secrets for maintaining all repositories.

    A node that has lost a role since the last call starts a new repository. The caller must hold the lock of ``root``.

    :param root: the master's secrets directory
    :param site: the site file's content
    :param disk: None for a site without a backup disk
    :return: dict. For the bucket: repository, password, region, key_id, key, earlier ({generation: {repository,
        password}}, those that the node may read); for the master also maintenance ({key_id, key}), passwords
        ({node: password}), urls ({node: repository}), retired ({NODE.GENERATION: {repository, password}}, all
        repositories that no node backs up to). ``disk`` has the same for the disk, with logins in place of keys.
        The master gets ``recovery`` (the passphrase), and the disk's node gets ``server``
    :raises Failure: a file is missing, invalid or readable by others, or belongs to another cluster or bucket
    """
    folder = pathlib.Path(root) / "backup"
    bucket = BucketTarget(folder, site) if site["backup"].get("bucket") else None
    phrase = _recovery(folder / "recovery")
    record = generations.GenerationRecord.load(str(folder))
    record.set_roles({node: site_nodes.roles(site, node) for node in site_nodes.backed_up(site)}, phrase)
    if not bucket:  # a key that does not exist cannot be exposed
        record.keys = {path: state for path, state in record.keys.items() if (folder / path).exists()}
    record.save(str(folder))
    secrets = _target_secrets(bucket, record, site, name) if bucket else {}
    if disk:
        target = DiskTarget(disk, site, record)
        secrets[DISK] = _target_secrets(target, record, site, name)
        if site_nodes.backup_node(site) == name:
            secrets["server"] = target.server_settings(phrase)
    if site_nodes.master(site) == name:
        secrets["recovery"] = phrase
        _record_disk_location(folder, site)
    return secrets


def _target_secrets(
    target: Target, record: generations.GenerationRecord, site: dict[str, Any], name: str
) -> dict[str, Any]:
    current = {node: len(record.nodes[node].passwords) for node in site_nodes.backed_up(site)}

    def access(generation: int) -> dict[str, str]:
        return {**target.access(name, generation), "password": record.nodes[name].passwords[generation - 1]}

    secrets: dict[str, Any] = {**access(current[name]), **target.credentials(name)}
    earlier = range(record.nodes[name].oldest, current[name])
    secrets["earlier"] = {str(generation): access(generation) for generation in earlier}
    if site_nodes.master(site) == name:
        secrets["maintenance"] = target.maintenance_credentials()
        secrets["passwords"] = {node: record.nodes[node].passwords[-1] for node in current}
        secrets["urls"] = {node: target.maintenance_url(node, generation) for node, generation in current.items()}
        secrets["retired"] = {
            f"{node}.{generation}": {"repository": target.maintenance_url(node, generation), "password": password}
            for node, entry in record.nodes.items()
            for generation, password in enumerate(entry.passwords, 1)
            if generation != current.get(node)
        }
    return secrets


def _record_disk_location(folder: pathlib.Path, site: dict[str, Any]) -> None:
    """Write what the recovery kit says about the disk. The code that reads the file cannot parse the site file."""
    path = str(folder / recovery_kit.DISK_FILE)
    node = site_nodes.backup_node(site)
    if not node:
        core_files.remove(path)
        return
    users = site.get("users") or {}
    destinations = [site_nodes.address(site, node)]
    first_host = (site_nodes.nodes(site)[node] or {}).get("host") or ""
    if first_host not in destinations and re.fullmatch(HOST, first_host):
        destinations.append(first_host)
    location = DiskLocation(
        site["backup"]["disk"], ",".join(destinations), users.get("admin", ""), users.get("port", 0)
    )
    fields = {"cluster": site.get("cluster", "omega"), "disk": str(location), "nodes": site_nodes.backed_up(site)}
    text = json.dumps(fields) + "\n"
    if core_files.read(path) != text:
        core_files.write(path, text, 0o600, folder)


def _bucket(path: pathlib.Path, site: dict[str, Any]) -> dict[str, Any]:
    text = _text(path)
    try:
        bucket = formats.BUCKET.loads(text, str(path))
        invalid = [key for key in ("cluster", "bucket", "endpoint", "region") if not isinstance(bucket[key], str)]
    except (ValueError, KeyError, TypeError):
        raise BackupSecretsError(f"on the master, {path} is invalid", INIT_HINT) from None
    if invalid or not re.fullmatch(r"https?://[^\s/@]+/?", bucket["endpoint"]):
        raise BackupSecretsError(f"on the master, {path} is invalid ({(invalid or ['endpoint'])[0]})", INIT_HINT)
    configured = site["backup"]["bucket"]
    if bucket["bucket"] != configured:
        cause = f"on the master, {path} belongs to bucket {bucket['bucket']}, but backup.bucket is {configured}"
        raise BackupSecretsError(cause, f"{INIT_HINT}, or set backup.bucket back")
    if bucket["cluster"] != site.get("cluster"):
        cause = f"on the master, {path} belongs to cluster {bucket['cluster']}, not to {site.get('cluster')}"
        raise BackupSecretsError(cause, f"{INIT_HINT} with a bucket of this cluster")
    return bucket


def _key(path: pathlib.Path) -> dict[str, str]:
    if not path.is_file():
        raise BackupSecretsError(f"on the master, {path} does not exist", INIT_HINT)
    try:
        return files.read(str(path))
    except files.KeyFileError as error:
        raise BackupSecretsError(f"on the master, {error.message}", error.hint) from None


def _recovery(path: pathlib.Path) -> str:
    lines = _text(path).split("\n")
    if len([line for line in lines if line.strip()]) != 1:
        raise BackupSecretsError(
            f"on the master, {path} must contain exactly one line", "restore it from the recovery kit"
        )
    return lines[0].strip()


def _text(path: pathlib.Path) -> str:
    try:
        with open(path, encoding="utf-8") as file:
            mode = os.fstat(file.fileno()).st_mode & 0o777
            text = file.read()
    except FileNotFoundError:
        raise BackupSecretsError(f"on the master, {path} does not exist", INIT_HINT) from None
    except UnicodeDecodeError:
        raise BackupSecretsError(f"on the master, {path} is not UTF-8 text", INIT_HINT) from None
    except OSError as error:
        cause = f"on the master, {path} cannot be read ({error.strerror})"
        raise BackupSecretsError(cause, f"see `ls -l {path}`") from None
    if mode & 0o077:
        raise BackupSecretsError(
            f"on the master, {path} is accessible to other users (mode {mode:04o})", f"`chmod 600 {path}`"
        )
    return text
