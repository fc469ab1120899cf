"""The revisions of what the master serves, for the pillar. See `omega.board.formula.revisions`."""

from __future__ import annotations

import dataclasses
import hashlib
import hmac
import json
import os
import stat
import time
from typing import Any, cast

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from omega.board.formula import package, revisions
from omega.board.formula.revisions import MasterKey, Revision
from omega.board.site import nodes as site_nodes
from omega.system import files

MACHINE_ID = "/etc/machine-id"
BLOCK_BYTES = 1 << 20
# Path -> (what `os.stat` said, digest). The master's workers keep this module between two pillars.
_file_digests: dict[str, tuple[tuple[int, ...], str]] = {}


def of_states(site: dict[str, Any], version: package.PackageVersion, folders: list[str], key: bytes) -> Revision:
    """
    Return the revision of STATES.

    :param folders: those with the states, and with the secrets that the owner writes
    :param key: a secret of the master, so that a digest is no way to guess a password
    """
    # `apps` is only for `rpiomega deploy`.
    settings = {name: value for name, value in site.items() if name not in ("nodes", "apps")}
    shared = [settings, version.modules, version.library, [_folder_digest(folder) for folder in folders]]
    digests = {name: _keyed(key, entry) for name, entry in site["nodes"].items()}
    return _revision({**digests, revisions.SHARED: _keyed(key, shared)})


def of_page(site: dict[str, Any], secrets: dict[str, str] | None, key: bytes) -> Revision:
    """Return the revision of PAGE. `secrets`: those that a manager gets for the dashboard."""
    access = (site.get("ingress") or {}).get("dashboard", "private")
    return _revision({revisions.SHARED: _keyed(key, [access, secrets])})


def of_members(site: dict[str, Any], accepted_keys: str) -> Revision:
    """Return the revision of MEMBERS. `accepted_keys`: the master's folder of the minions' public keys."""
    digests = {}
    for name in site_nodes.nodes(site):
        identity = files.read(os.path.join(accepted_keys, name))
        if not identity:
            continue
        if name == site_nodes.master(site):  # its new board gets the old one's keys
            identity += files.read(MACHINE_ID) or ""
        digests[name] = hashlib.sha256("".join(identity.split()).encode()).hexdigest()[:32]
    return _revision(digests)


def signed(topics: dict[str, Revision], private_key: str) -> tuple[dict[str, Revision], MasterKey]:
    """Sign revisions with the key at the path `private_key`, and return them with its public part.

    A masterless run has no key, and gets no signatures.
    """
    pem = files.read(private_key)
    if pem is None:
        return topics, MasterKey()
    # Salt has validated this key, which takes a board seconds.
    loaded = serialization.load_pem_private_key(pem.encode(), None, unsafe_skip_rsa_key_validation=True)
    key = cast(rsa.RSAPrivateKey, loaded)
    result = {}
    for topic, revision in topics.items():
        signature = key.sign(revision.signed_text(topic), padding.PKCS1v15(), hashes.SHA256())
        result[topic] = dataclasses.replace(revision, signature=signature.hex())
    public = key.public_key().public_numbers()
    return result, MasterKey(hex(public.n), hex(public.e))


def state_folders(formula: str) -> list[str]:
    """Return the folders of the formula's states, without the links to its modules."""
    return sorted(
        entry.path for entry in os.scandir(os.path.join(formula, "salt")) if entry.is_dir(follow_symlinks=False)
    )


def _revision(digests: dict[str, str]) -> Revision:
    # Later than all that the master has applied, also if its clock was set back since.
    earlier = [revision.time + 1 for revision in revisions.read().revisions.values()]
    return Revision(max([time.time(), *earlier]), digests)


def _folder_digest(folder: str) -> str:
    digests = {}
    for parent, folders, names in os.walk(folder, followlinks=True):
        folders[:] = [name for name in folders if name not in (".git", "__pycache__")]
        for name in names:
            if not name.endswith(".swp"):
                path = os.path.join(parent, name)
                digests[path.removeprefix(folder)] = _file_digest(path).encode()
    return package.digest(digests)


def _file_digest(path: str) -> str:
    """Return the digest of a file's content, which is read only if the file has changed."""
    try:
        status = os.stat(path)
        if not stat.S_ISREG(status.st_mode):
            return ""
        version = (status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
        if path not in _file_digests or _file_digests[path][0] != version:
            _file_digests[path] = (version, _read_digest(path))
    except OSError as error:  # the state that needs the file reports it; an error here would stop all states
        return f"error {error.errno}"
    return _file_digests[path][1]


def _read_digest(path: str) -> str:
    digest = hashlib.sha256()
    with open(path, "rb") as file:
        while block := file.read(BLOCK_BYTES):
            digest.update(block)
    return digest.hexdigest()


def _keyed(key: bytes, value: object) -> str:
    return hmac.new(key, json.dumps(value, sort_keys=True, default=str).encode(), "sha256").hexdigest()[:32]
