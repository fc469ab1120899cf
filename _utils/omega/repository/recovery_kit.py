"""
Build the recovery kit's content from the master's secrets, and detect changes since its last verification.

kit.json stores "hash", the `digest` of the last verified kit, and "checked", the time of that verification.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import re
from typing import Any

from omega.system import formats, layout
from omega.system.errors import Failure

FOLDER = f"{layout.SECRETS}/backup"
MARK = "kit.json"
DISK_FILE = "disk.json"  # written by `omega.cluster.secrets.backup`
FILES = (DISK_FILE, "bucket.json", "reader", "recovery")
BUCKET_FIELDS = ("bucket", "endpoint", "region", "key_id", "key")
FIELDS = ("cluster", "disk", *BUCKET_FIELDS, "recovery", "master", "nodes")


def digest(fields: dict[str, Any]) -> str:
    """Return the SHA-256 of a kit's FIELDS, which include the key and the passphrase."""
    content = {name: sorted(fields[name]) if name == "nodes" else fields[name] for name in FIELDS if name in fields}
    return hashlib.sha256(json.dumps(content, sort_keys=True).encode()).hexdigest()


def key_file(text: str | None) -> dict[str, str]:
    """
    Return key_id and key from a key file (see omega.repository.b2.files). Missing fields are omitted.

    :raises ValueError: a quoted value is not a JSON string
    """
    values = {}
    for name, value in re.findall(r"^(key_id|key):[ \t]*(\S+)[ \t]*$", text or "", re.MULTILINE):
        values[name] = json.loads(value) if value.startswith('"') else value.strip("'")
    return values


def fields(master: str, folder: str = FOLDER) -> dict[str, Any]:
    """Return the kit's FIELDS from the files of the master's secrets.

    :param master: the master's node name; a restore reads the master's files only from that node's repository
    :raises Failure: a file is missing or damaged
    """
    texts = dict.fromkeys(FILES, "")
    for name in FILES:
        with contextlib.suppress(OSError, ValueError):
            texts[name] = _read(folder, name)
    nodes = os.path.join(folder, "nodes")
    names = os.listdir(nodes) if os.path.isdir(nodes) else []
    return from_files(master, texts, [name for name in names if os.path.exists(os.path.join(nodes, name, "key"))])


def from_files(master: str, texts: dict[str, str], key_holders: list[str]) -> dict[str, Any]:
    """Return the kit's FIELDS, without those of a target that the site lacks.

    :param texts: the content of each of FILES; "" if it is missing
    :param key_holders: the nodes that have a B2 key
    :raises Failure: a file is missing or damaged
    """
    hint = "run `rpiomega backup init` on the workstation"
    kit: dict[str, Any] = {"master": master, "recovery": texts["recovery"].strip(), "nodes": sorted(key_holders)}
    try:
        if texts[DISK_FILE]:
            disk = json.loads(texts[DISK_FILE])
            kit.update(cluster=disk["cluster"], disk=disk["disk"], nodes=sorted({*key_holders, *disk["nodes"]}))
        if texts["bucket.json"] or not texts[DISK_FILE]:
            bucket = formats.BUCKET.loads(texts["bucket.json"], f"{FOLDER}/bucket.json")
            reader = key_file(texts["reader"])
            kit.update({name: bucket[name] for name in ("cluster", "bucket", "endpoint", "region")})
            kit.update(key_id=reader["key_id"], key=reader["key"])
    except (ValueError, KeyError, TypeError):  # a traceback could quote a secret
        raise Failure(f"{DISK_FILE}, bucket.json or the kit's key is missing or damaged", hint, FOLDER) from None
    if not kit["recovery"]:
        raise Failure("the passphrase of the kit is missing or empty", hint, FOLDER)
    return kit


def mark(master: str, folder: str = FOLDER) -> dict[str, Any]:
    """
    Return ``{"hash", "checked", "stale"}`` for the last verification of the kit.

    "hash" and "checked" are "" and 0 if there was none. "stale" is whether the secrets or the master have changed
    since.

    :raises Failure: as `fields`
    """
    record: Any = {}
    with contextlib.suppress(OSError, ValueError):
        record = json.loads(_read(folder, MARK))
    if not isinstance(record, dict):
        record = {}
    last = str(record.get("hash") or "")
    return {"hash": last, "checked": record.get("checked") or 0, "stale": last != digest(fields(master, folder))}


def _read(folder: str, name: str) -> str:
    with open(os.path.join(folder, name), encoding="utf-8") as file:
        return file.read()
