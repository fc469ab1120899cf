"""
Decrypt the saved state of an autolocked manager, so that its engine starts without the unlock key.

`force-new-cluster` fails on a locked manager (moby#36852), and autolock cannot be disabled without a quorum. This
module therefore decrypts the node's key file directly. Once the swarm has a leader again, the engine re-encrypts the
file with the unchanged unlock key (swarmkit manager/manager.go, updateKEK).

File format (swarmkit ca/keyreadwriter.go, manager/deks.go): PEM with a PKCS #8 key whose password is the bytes of the
unlock key. The headers RAFT_KEYS hold the keys of the Raft log, each as a MaybeEncryptedRecord (api/types.proto) with
the fields 1 algorithm, 2 data and 3 nonce.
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
RAFT_KEYS = ("raft-dek", "raft-dek-pending")  # the second exists during a key rotation
SECRETBOX = 1  # MaybeEncryptedRecord.Algorithm: NACLSecretboxSalsa20Poly1305
_PEM = re.compile(r"-----BEGIN ENCRYPTED PRIVATE KEY-----\n((?:[\w-]+: .*\n)*)\n?([A-Za-z0-9+/=\n]+)-----END")


def unlock(root_dir: str, keys: Iterable[str]) -> bool:
    """
    Decrypt the node's key file with the first matching unlock key; return whether the state is now unlocked.

    :param root_dir: the engine's data directory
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
    """Return the decrypted text of a node's key file, or "" if the unlock key does not match."""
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
    # The engine adopts the swarm's unlock key only if its version is newer (manager/deks.go, MaybeUpdateKEK).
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
    """Decode a protobuf message whose numbers and lengths each fit into one byte; return {field: value}."""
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
