"""
Read the backup secrets on the master for a node's pillar.

`rpiomega backup init` writes ``bucket.json``, ``nodes/NODE/key``, ``maintenance``, ``reader`` and ``recovery``. The
repositories of each node and their passwords are recorded here on first use; see `omega.core.generations`.
"""

from __future__ import annotations

import json
import os
import pathlib
import re
from typing import Any

from omega.b2 import files
from omega.core import generations
from omega.core.errors import Failure
from omega.site import nodes as site_nodes

INIT_HINT = "run `rpiomega backup init` on the workstation"


class BackupSecretsError(Failure):
    """A secret file is missing or invalid. The message names the file, and never quotes its content."""


def read(root: str | pathlib.Path, site: dict[str, Any], name: str) -> dict[str, Any]:
    """
    Return a node's backup secrets. The master also gets the secrets for maintaining all repositories.

    A node that has lost a role since the last call starts a new repository. The caller must hold the lock of ``root``.

    :param root: the master's secrets directory
    :param site: the site file's content
    :return: dict: repository, password, region, key_id, key, earlier ({generation: {repository, password}}, those that
        the node may read); for the master also maintenance ({key_id, key}), recovery (the passphrase), passwords
        ({node: password}), urls ({node: repository}), retired ({NODE.GENERATION: {repository, password}}, all
        repositories that no node backs up to)
    :raises Failure: a file is missing, invalid or readable by others, or belongs to another cluster or bucket
    """
    folder = pathlib.Path(root) / "backup"
    bucket = _bucket(folder / "bucket.json", site)
    account = _key(folder / generations.key_path(name))
    phrase = _recovery(folder / "recovery")
    names = site_nodes.backed_up(site)
    record = generations.GenerationRecord.load(str(folder))
    record.set_roles({node: site_nodes.roles(site, node) for node in names}, phrase)
    record.save(str(folder))
    current = {node: len(record.nodes[node].passwords) for node in names}

    def access(node: str, generation: int) -> dict[str, str]:
        password = record.nodes[node].passwords[generation - 1]
        return {"repository": generations.url(bucket, node, generation), "password": password}

    secrets: dict[str, Any] = {**access(name, current[name]), "region": bucket["region"], **account}
    earlier = range(record.nodes[name].oldest, current[name])
    secrets["earlier"] = {str(generation): access(name, generation) for generation in earlier}
    if site_nodes.master(site) == name:
        secrets["maintenance"] = _key(folder / "maintenance")
        secrets["recovery"] = phrase
        secrets["passwords"] = {node: access(node, current[node])["password"] for node in names}
        secrets["urls"] = {node: access(node, current[node])["repository"] for node in names}
        secrets["retired"] = {
            f"{node}.{generation}": access(node, generation)
            for node, entry in record.nodes.items()
            for generation in range(1, len(entry.passwords) + 1)
            if generation != current.get(node)
        }
    return secrets


def _bucket(path: pathlib.Path, site: dict[str, Any]) -> dict[str, Any]:
    text = _text(path)
    try:
        bucket = json.loads(text)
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
