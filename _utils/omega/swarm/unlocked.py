"""Decrypt the saved state of an autolocked manager, so that its engine starts without the unlock key.

An engine cannot make a locked manager the only one of its swarm (moby#36852), and without the other managers the lock
cannot be switched off. So key and headers in the file of the node's key are decrypted here. Once the swarm has a
leader again, the engine encrypts the file with the swarm's unlock key, which stays the same (swarmkit
manager/manager.go, updateKEK).

The file (swarmkit ca/keyreadwriter.go, manager/deks.go): PEM, PKCS #8 with the unlock key's bytes as its password; the
headers RAFT_KEYS are keys of the Raft log, each a MaybeEncryptedRecord (api/types.proto): 1 algorithm, 2 data, 3 nonce.
"""

from __future__ import annotations

import base64
import binascii
import os
import re
from collections.abc import Iterable
from typing import Any

from omega.core import files
from omega.core.secretbox import decrypt
from omega.swarm.certificate import autolocked

PREFIX = "SWMKEY-1-"  # swarmkit manager/encryption/encryption.go: HumanReadableKey
RAFT_KEYS = ("raft-dek", "raft-dek-pending")  # the second while the log changes from one to the other
SECRETBOX = 1  # MaybeEncryptedRecord.Algorithm: NACLSecretboxSalsa20Poly1305
_PEM = re.compile(r"-----BEGIN ENCRYPTED PRIVATE KEY-----\n((?:[\w-]+: .*\n)*)\n?([A-Za-z0-9+/=\n]+)-----END")


def unlock(root_dir: str, keys: Iterable[str]) -> bool:
    """Decrypt the node's key below an engine's data folder with the first unlock key that fits.

    Return whether the state is not locked now.
    """
    if not autolocked(root_dir):
        return True
    path = os.path.join(root_dir, "swarm", "certificates", "swarm-node.key")
    text = files.read(path) or ""
    plain = next(filter(None, (decrypted(text, key) for key in keys)), "")
    if plain:
        files.write(path, plain, 0o600)
    return bool(plain)


def decrypted(text: str, key: str) -> str:
    """Return the text of a node's key file without its encryption, "" if the unlock key does not fit."""
    from cryptography.hazmat.primitives import serialization

    found = _PEM.search(text)
    secret = _bytes(key.strip().removeprefix(PREFIX) if key.strip().startswith(PREFIX) else "")
    if not found or len(secret) != 32:
        return ""
    headers = dict(line.split(": ", 1) for line in found[1].splitlines())
    try:
        loaded = serialization.load_der_private_key(_bytes(found[2]), secret)
    except (ValueError, TypeError):
        return ""
    for name in RAFT_KEYS:
        if name in headers:
            record = _record(_bytes(headers[name]))
            dek = decrypt(secret, record.get(3, b""), record.get(2, b"")) if record.get(1) == SECRETBOX else None
            if not dek:
                return ""
            # An unencrypted record has the algorithm 0, which protobuf leaves out.
            headers[name] = base64.b64encode(bytes([0x12, len(dek)]) + dek).decode()
    # The engine takes a key of the swarm's only if its version is newer (manager/deks.go, MaybeUpdateKEK).
    headers["kek-version"] = "0"
    pem = loaded.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    ).decode()
    begin, rest = pem.split("\n", 1)
    return "\n".join([begin, *(f"{name}: {value}" for name, value in headers.items()), "", rest])


def _bytes(text: str) -> bytes:
    text = "".join(text.split())
    try:
        return base64.b64decode(text + "=" * (-len(text) % 4), validate=True)
    except (binascii.Error, ValueError):
        return b""


def _record(data: bytes) -> dict[int, Any]:
    """Return {field: value} of a protobuf message with short fields: numbers and bytes."""
    found: dict[int, Any] = {}
    at = 0
    while at + 1 < len(data):
        field, kind, size = data[at] >> 3, data[at] & 7, data[at + 1]
        at += 2
        if kind == 0:
            found[field] = size
        else:
            found[field], at = data[at : at + size], at + size
    return found
