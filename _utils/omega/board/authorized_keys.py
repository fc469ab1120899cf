"""SSH public keys, and the changes to an authorized_keys file. Source: sshd(8), AUTHORIZED_KEYS FILE FORMAT."""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Iterable
from dataclasses import dataclass

from omega.system.errors import Failure

# Key type -> the number of length-prefixed fields in its data (RFC 4253, 5656 and 8709; OpenSSH's PROTOCOL.u2f).
FIELDS = {
    "ssh-ed25519": 2,
    "ssh-rsa": 3,
    "ecdsa-sha2-nistp256": 3,
    "ecdsa-sha2-nistp384": 3,
    "ecdsa-sha2-nistp521": 3,
    "sk-ssh-ed25519@openssh.com": 3,
    "sk-ecdsa-sha2-nistp256@openssh.com": 4,
}
# The line of a .pub file: type, data and an optional comment.
PUBLIC_KEY = r"(ssh|ecdsa|sk)-[a-z0-9@.-]+ AAAA[A-Za-z0-9+/]+={0,2}( [^\x00-\x1f]*)?"


@dataclass(frozen=True)
class KeyFilePlan:
    """The new `text` of an authorized_keys file, and the lines that it gains and loses.

    `unlisted` has the remaining keys that allow an unrestricted login, and that the site file does not list.
    """

    text: str
    added: list[str]
    removed: list[str]
    unlisted: list[str]


def fingerprint(line: str) -> str:
    """Return the fingerprint of the key in a line, as `ssh-keygen -l` prints it; "" if it has no complete key."""
    if line.lstrip().startswith("#"):
        return ""
    words = line.split()
    for key_type, encoded in zip(words, words[1:]):  # options may precede the type
        if key_type not in FIELDS:
            continue
        try:
            data = base64.b64decode(encoded, validate=True)
        except ValueError:
            continue
        fields = _fields(data)
        if len(fields) == FIELDS[key_type] and fields[0] == key_type.encode():
            return "SHA256:" + base64.b64encode(hashlib.sha256(data).digest()).decode().rstrip("=")
    return ""


def _fields(data: bytes) -> list[bytes]:
    """Return the length-prefixed fields of a key's data; [] if the last field is cut off."""
    fields = []
    while data:
        end = 4 + int.from_bytes(data[:4], "big")
        if end > len(data):
            return []
        fields.append(data[4:end])
        data = data[end:]
    return fields


def difference(lines: Iterable[str], others: Iterable[str]) -> list[str]:
    """Return the lines with a key that `others` lacks, whatever its comment and options are. Each key appears once."""
    seen = {fingerprint(line) for line in others}
    result = []
    for line in lines:
        key = fingerprint(line)
        if key and key not in seen:
            seen.add(key)
            result.append(line)
    return result


def label(line: str) -> str:
    """Return a key's comment for a message; its fingerprint if the line has no comment, or has options."""
    words = line.split(maxsplit=2)
    if len(words) == 3 and words[0] in FIELDS:
        return words[2]
    return fingerprint(line)


def plan(text: str, authorized: list[str], revoked: list[str]) -> KeyFilePlan:
    """Return the plan that adds the `authorized` keys to a file's text and removes the `revoked` keys.

    All other lines stay: a key that the owner has put on the card by hand may be the only way in.

    :raises Failure: a key is damaged, or no authorized key would be left
    """
    for key in authorized + revoked:
        if not fingerprint(key):
            raise Failure(f"the site file has a damaged key: {key}", "copy the whole line of its .pub file again")
    allowed = difference(authorized, revoked)
    if not allowed:
        raise Failure("the site file would revoke the last key", "add a new key to users.authorized_keys")

    revoked_fingerprints = {fingerprint(key) for key in revoked}
    lines = text.splitlines()
    removed = [line for line in lines if fingerprint(line) in revoked_fingerprints]
    kept = [line for line in lines if line not in removed]
    added = difference(allowed, kept)
    without_options = [line for line in kept if re.fullmatch(PUBLIC_KEY, line.strip())]
    new_text = "".join(f"{line}\n" for line in kept + added)
    return KeyFilePlan(new_text, added, removed, difference(without_options, allowed))
