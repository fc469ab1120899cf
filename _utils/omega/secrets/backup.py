"""
Read the backup secrets on the master for a node's pillar.

`rpiomega backup init` writes ``bucket.json``, ``nodes/NODE/key``, ``maintenance``, ``reader`` and ``recovery``. The
password of each node's repository is generated here on first use.
"""

from __future__ import annotations

import base64
import json
import os
import pathlib
import re
from collections.abc import Callable
from typing import Any

from omega.b2 import files
from omega.core.errors import Failure
from omega.site import nodes as site_nodes

INIT_HINT = "run `rpiomega backup init` on the workstation"
FOLDER = "hosts"  # each node's repository is hosts/NODE in the bucket; the keys are restricted to these prefixes


class BackupSecretsError(Failure):
    """A secret file is missing or invalid. The message names the file, and never quotes its content."""


def read(
    root: str | pathlib.Path,
    site: dict[str, Any],
    name: str,
    read_or_create: Callable[[str, Callable[[], bytes]], bytes],
) -> dict[str, Any]:
    """
    Return a node's backup secrets. The master also gets the secrets for maintaining all repositories.

    :param root: the master's secrets directory
    :param site: the site file's content
    :param read_or_create: returns the content of a file below ``root``, generating it first if it is missing
    :return: dict: repository, region, password, key_id, key; for the master also maintenance ({key_id, key}), recovery
        (the passphrase), passwords ({node: password}), urls ({node: repository})
    :raises BackupSecretsError: a file is missing, invalid or readable by others, or belongs to another cluster or
        bucket
    """
    folder = pathlib.Path(root) / "backup"
    bucket = _bucket(folder / "bucket.json", site)
    account = _key(folder / "nodes" / name / "key")
    secrets: dict[str, Any] = {
        "repository": url(bucket, name),
        "region": bucket["region"],
        "password": _password(read_or_create, name),
        **account,
    }
    if site_nodes.master(site) == name:
        names = list(site_nodes.nodes(site))
        secrets["maintenance"] = _key(folder / "maintenance")
        secrets["recovery"] = _recovery(folder / "recovery")
        secrets["passwords"] = {node: _password(read_or_create, node) for node in names}
        secrets["urls"] = {node: url(bucket, node) for node in names}
    return secrets


def url(bucket: dict[str, Any], name: str) -> str:
    """
    Return the restic URL of a node's repository.

    :param bucket: dict with endpoint and bucket
    """
    return f"s3:{bucket['endpoint'].rstrip('/')}/{bucket['bucket']}/{FOLDER}/{name}"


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


def _password(read_or_create: Callable[[str, Callable[[], bytes]], bytes], name: str) -> str:
    # Never regenerated: a repository opens only with the password it was initialised with.
    return read_or_create(f"backup/nodes/{name}/password", _new_password).decode()


def _new_password() -> bytes:
    return base64.urlsafe_b64encode(os.urandom(30))  # 240 bits, no padding
