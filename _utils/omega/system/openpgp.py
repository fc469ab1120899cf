"""
A strict parser for OpenPGP public keys that does not need gpg. Standard library only.

apt trusts every key in the `Signed-By` file, and its verifiers (gpgv, sqv) accept more formats than this module can
check. The key file is therefore split into packets, each packet must belong to an ordinary version 4 key, and the file
for apt is rebuilt from exactly these packets.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import re
from collections.abc import Iterator

from omega.system.errors import Failure

# Packet types (RFC 9580, section 5).
SIGNATURE, PRIMARY_KEY, USER_ID, SUBKEY, USER_ATTRIBUTE = 2, 6, 13, 14, 17
# Signatures of a key (RFC 9580, section 5.2.1): certifications, bindings, direct key, revocations.
SIGNATURE_TYPES = (0x10, 0x11, 0x12, 0x13, 0x18, 0x1F, 0x20, 0x28, 0x30)
REJECTED = {
    5: "a secret key",
    7: "a secret subkey",
    8: "compressed data",
    # gpg caches verification results in trust packets, and relies on them.
    12: "a trust packet of a keyring",
}
ARMOR = "PGP PUBLIC KEY BLOCK"
_MAX_KEY_SIZE = 0xFFFF  # a version 4 fingerprint has two bytes for the length


class SigningKeyError(Failure, ValueError):
    """The data contains something other than version 4 OpenPGP public keys."""


def primary_fingerprints(data: bytes) -> list[str]:
    """
    Return the fingerprints of all primary keys in `data`.

    :param data: bytes, ASCII-armored (one block) or binary
    :return: list of 40 upper-case hexadecimal digits (RFC 9580, section 5.5.4.2)
    :raises SigningKeyError: the data is malformed or unsupported
    """
    return [fingerprint for fingerprint, _ in _keys(data)]


def pinned(data: bytes, fingerprint: str) -> bytes:
    """
    Return the binary key with this fingerprint, rebuilt from the validated packets.

    :param data: bytes, ASCII-armored (one block) or binary
    :param fingerprint: 40 hexadecimal digits
    :return: bytes, for a file that apt reads as ``*.gpg``
    :raises SigningKeyError: the data is malformed or unsupported, or contains any other key
    """
    keys = _keys(data)
    fingerprint = fingerprint.replace(" ", "").upper()
    if [key for key, _ in keys] != [fingerprint]:
        names = ", ".join(key for key, _ in keys[:5]) + (f" and {len(keys) - 5} more" if len(keys) > 5 else "")
        raise SigningKeyError(
            f"it contains {'key' if len(keys) == 1 else 'the keys'} {names}, but only {fingerprint} is pinned"
        )
    return keys[0][1]


def armored(key: bytes) -> str:
    """Return a binary key as ASCII-armored text, for a file that apt reads as ``*.asc`` (RFC 9580, section 6)."""
    text = base64.b64encode(key).decode("ascii")
    lines = "\n".join(text[offset : offset + 64] for offset in range(0, len(text), 64))
    return f"-----BEGIN {ARMOR}-----\n\n{lines}\n-----END {ARMOR}-----\n"


def _keys(data: bytes) -> list[tuple[str, bytes]]:
    """Return [(fingerprint, bytes of its packets)]."""
    keys: list[tuple[str, list[bytes]]] = []
    for tag, body in _packets(_binary(data)):
        _check(tag, body)
        if tag == PRIMARY_KEY:
            digest = hashlib.sha1(b"\x99" + len(body).to_bytes(2, "big") + body)
            keys.append((digest.hexdigest().upper(), []))
        elif not keys:
            raise SigningKeyError("it does not begin with a public key")
        keys[-1][1].append(_packet(tag, body))
    if not keys:
        raise SigningKeyError("it is empty")
    return [(fingerprint, b"".join(packets)) for fingerprint, packets in keys]


def _check(tag: int, body: bytes) -> None:
    """Raise SigningKeyError unless the packet can be part of an ordinary version 4 key."""
    if tag in (PRIMARY_KEY, SUBKEY):
        # Version, four bytes of time, algorithm, the key's numbers (RFC 9580, section 5.5.2.2).
        if body[:1] != b"\x04":
            raise SigningKeyError(f"it contains a key of version {_version(body)}, but only version 4 is supported")
        if not 6 < len(body) <= _MAX_KEY_SIZE:
            raise SigningKeyError(f"it contains a key of {len(body)} bytes")
    elif tag == SIGNATURE:
        _check_signature(body)
    elif tag not in (USER_ID, USER_ATTRIBUTE):
        description = REJECTED.get(tag, f"a packet of type {tag}")
        raise SigningKeyError(f"it contains {description}, which does not belong to a public key")


def _check_signature(body: bytes) -> None:
    """Raise SigningKeyError unless this is a version 4 signature of a key (RFC 9580, section 5.2.3)."""
    if body[:1] != b"\x04":
        raise SigningKeyError(f"it contains a signature of version {_version(body)}, but only version 4 is supported")
    if len(body) < 2 or body[1] not in SIGNATURE_TYPES:
        raise SigningKeyError("it contains a signature that is not a key signature")
    offset = 4
    for _ in ("hashed", "unhashed"):  # subpackets, each part with its length in two bytes
        offset += 2 + int.from_bytes(body[offset : offset + 2], "big")
    if offset + 2 >= len(body):
        raise SigningKeyError("it contains a truncated signature")


def _version(body: bytes) -> int | str:
    return body[0] if body else "none"


def _packet(tag: int, body: bytes) -> bytes:
    """Return a packet with the header that names its length in four bytes (RFC 9580, section 4.2.1.3)."""
    return bytes([0xC0 | tag, 0xFF]) + len(body).to_bytes(4, "big") + body


def _binary(data: bytes) -> bytes:
    """Return the bytes of `data`, without the armor (RFC 9580, section 6)."""
    if not data.lstrip().startswith(b"-----"):
        before, armor, _ = data.partition(b"-----BEGIN ")
        if armor and before.decode("utf-8", "ignore").encode() == before:
            raise SigningKeyError("there is something before its armor")
        return data
    # Parse line by line: the data is untrusted, and a regular expression over all of it could backtrack for hours.
    lines = [line.strip() for line in data.strip().splitlines()]
    empty = lines.index(b"") if b"" in lines else 0  # headers go up to the first empty line
    headers = lines[1:empty]
    body = [line for line in lines[empty + 1 : -1] if line]
    if body and re.fullmatch(rb"=[A-Za-z0-9+/]{4}", body[-1]):
        del body[-1]  # the optional checksum is ignored (RFC 9580, section 6.1)
    well_formed = (
        (lines[0], lines[-1]) == tuple(f"-----{edge} {ARMOR}-----".encode() for edge in ("BEGIN", "END"))
        and empty
        and all(re.fullmatch(rb"[A-Za-z0-9-]+:( .*)?", header) for header in headers)
        and all(re.fullmatch(rb"[A-Za-z0-9+/]+={0,2}", line) for line in body)
    )
    if not well_formed:
        raise SigningKeyError("its armor is not exactly one block of a public key")
    try:
        return base64.b64decode(b"".join(body), validate=True)
    except binascii.Error as error:
        raise SigningKeyError(f"its armor cannot be decoded: {error}") from None


def _packets(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield (tag, body) of each packet; headers of both formats as in RFC 9580, section 4.2."""
    offset = 0
    while offset < len(data):
        if not data[offset] & 0x80:
            raise SigningKeyError("it is not an OpenPGP key" if offset == 0 else "it has trailing data after the key")
        tag, start, size = _current(data, offset) if data[offset] & 0x40 else _legacy(data, offset)
        if start + size > len(data):
            raise SigningKeyError("it ends in the middle of a packet")
        yield tag, data[start : start + size]
        offset = start + size


def _legacy(data: bytes, offset: int) -> tuple[int, int, int]:
    if data[offset] & 3 == 3:
        raise SigningKeyError("it contains a packet of indeterminate length")
    width = 1 << (data[offset] & 3)
    return (data[offset] >> 2) & 0x0F, offset + 1 + width, int.from_bytes(data[offset + 1 : offset + 1 + width], "big")


def _current(data: bytes, offset: int) -> tuple[int, int, int]:
    tag = data[offset] & 0x3F
    octets = data[offset + 1 : offset + 6]
    first = octets[0] if octets else 0
    if first < 192:
        length_octets = 1
    elif first < 224:
        length_octets = 2
    elif first == 255:
        length_octets = 5
    else:
        raise SigningKeyError("it contains a packet of partial length")
    if len(octets) < length_octets:
        raise SigningKeyError("it ends in the middle of a packet")
    if length_octets == 1:
        size = first
    elif length_octets == 2:
        size = ((first - 192) << 8) + octets[1] + 192
    else:
        size = int.from_bytes(octets[1:], "big")
    return tag, offset + 1 + length_octets, size
