"""The format of a saved master's file: two lines that anybody may read, then encrypted content.

The encryption is AES-256-GCM with a key that scrypt makes from a passphrase, both of `cryptography`: it is maintained,
comes as a wheel for every workstation, and needs no program beside it, as age and restic do.

    rpiomega-master 1
    {"cluster": ..., "master": ..., "saved": ..., "authority": ..., "salt": ..., "nonce": ...}
    (content, encrypted; both lines are authenticated with it)(SHA-256 of all before)

The sum at the end tells a damaged file from a wrong passphrase. Parameters of scrypt belong to the version, so no file
can ask for more memory than this: RFC 7914; N of 2^17 takes 128 MiB and about half a second.
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
import unicodedata
from pathlib import Path
from typing import Any

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.scrypt import Scrypt

from rpiomega.errors import NodeError

MAGIC, VERSION = b"rpiomega-master ", 1
FIELDS = {"cluster": str, "master": str, "saved": int, "authority": str, "salt": str, "nonce": str}
MOST = 64 << 20  # bytes; a master has less than half of it (rpiomega.backup.master.MOST)
SUM = hashlib.sha256().digest_size
_UNCHANGED = "nothing was written: give another copy of it"


def seal(content: bytes, head: dict[str, Any], passphrase: str) -> bytes:
    """Return content as the bytes of a file.

    :param head: ``cluster``, ``master``, ``saved`` (seconds since 1970) and ``authority``; they stay readable
    """
    salt, nonce = os.urandom(16), os.urandom(12)
    fields = head | {"salt": base64.b64encode(salt).decode(), "nonce": base64.b64encode(nonce).decode()}
    lines = MAGIC + f"{VERSION}\n{json.dumps(fields)}\n".encode()
    sealed = lines + AESGCM(_key(passphrase, salt)).encrypt(nonce, content, lines)
    return sealed + hashlib.sha256(sealed).digest()


def read(file: Path) -> bytes:
    """Return the bytes of a file. Raise NodeError if it cannot be one of ours: a device, or far too large."""
    if not file.exists():
        raise NodeError(f"there is no file {file}", "`rpiomega save-master FILE` writes one")
    if not file.is_file() or file.stat().st_size > MOST:
        raise NodeError(f"{file} is no file of `rpiomega save-master`", "give the one that it wrote")
    return file.read_bytes()


def head(data: bytes, where: str) -> dict[str, Any]:
    """Return what anybody may read of a file. `where`: its name, for the error.

    :raises NodeError: it is no such file, of a newer version, or damaged
    """
    first, _, rest = data.partition(b"\n")
    version = first[len(MAGIC) :]
    if not first.startswith(MAGIC) or not version.isdigit():
        raise NodeError(f"{where} is no file of `rpiomega save-master`", "give the one that it wrote")
    if int(version) != VERSION:
        cause = f"{where} has version {int(version)} of the format, this rpiomega reads version {VERSION}"
        raise NodeError(cause, "use the rpiomega that wrote it, or a newer one")
    if len(data) < SUM or hashlib.sha256(data[:-SUM]).digest() != data[-SUM:]:
        raise NodeError(f"{where} is damaged: its checksum is wrong", _UNCHANGED)
    try:
        found = json.loads(rest.partition(b"\n")[0])
        whole = all(isinstance(found[name], kind) for name, kind in FIELDS.items())
    except (ValueError, KeyError, TypeError):
        whole = False
    if not whole:
        raise NodeError(f"{where} is damaged: its second line is not what save-master writes", _UNCHANGED)
    return found


def opened(data: bytes, passphrase: str, where: str) -> bytes:
    """Return the content of a file. Raise NodeError as `head`, or if the passphrase is wrong."""
    found = head(data, where)
    end = data.index(b"\n", data.index(b"\n") + 1) + 1
    try:
        salt, nonce = base64.b64decode(found["salt"]), base64.b64decode(found["nonce"])
        return AESGCM(_key(passphrase, salt)).decrypt(nonce, data[end:-SUM], data[:end])
    except (InvalidTag, ValueError):
        cause = f"the passphrase does not open {where}"
        raise NodeError(cause, "nothing was written: try again, mind capitals and the keyboard's layout") from None


def opens(data: bytes, passphrase: str) -> bool:
    """Return whether a passphrase opens a file."""
    try:
        opened(data, passphrase, "")
    except NodeError:
        return False
    return True


def _key(passphrase: str, salt: bytes) -> bytes:
    """Return the key of a passphrase; the same letters typed on another system may come in another form of Unicode."""
    text = unicodedata.normalize("NFC", passphrase)
    return Scrypt(salt=salt, length=32, n=2**17, r=8, p=1).derive(text.encode("utf-8", "surrogateescape"))
