"""
Decrypt NaCl's secretbox (XSalsa20 and Poly1305) in pure Python, because boards have no library for it.

Suitable for short messages only. Sources: D. J. Bernstein, "Extending the Salsa20 nonce"; RFC 8439, 2.5 (Poly1305).
"""

from __future__ import annotations

import hmac
import struct

_SIGMA = struct.unpack("<4I", b"expand 32-byte k")
_MASK = 0xFFFFFFFF
_ROUND = (
    (4, 0, 12, 7), (8, 4, 0, 9), (12, 8, 4, 13), (0, 12, 8, 18),
    (9, 5, 1, 7), (13, 9, 5, 9), (1, 13, 9, 13), (5, 1, 13, 18),
    (14, 10, 6, 7), (2, 14, 10, 9), (6, 2, 14, 13), (10, 6, 2, 18),
    (3, 15, 11, 7), (7, 3, 15, 9), (11, 7, 3, 13), (15, 11, 7, 18),
    (1, 0, 3, 7), (2, 1, 0, 9), (3, 2, 1, 13), (0, 3, 2, 18),
    (6, 5, 4, 7), (7, 6, 5, 9), (4, 7, 6, 13), (5, 4, 7, 18),
    (11, 10, 9, 7), (8, 11, 10, 9), (9, 8, 11, 13), (10, 9, 8, 18),
    (12, 15, 14, 7), (13, 12, 15, 9), (14, 13, 12, 13), (15, 14, 13, 18),
)  # fmt: skip


def decrypt(key: bytes, nonce: bytes, box: bytes) -> bytes | None:
    """
    Return the plaintext of a box, or None if authentication fails.

    :param key: 32 bytes
    :param nonce: 24 bytes
    :param box: the 16-byte tag, followed by the ciphertext
    """
    tag, text = box[:16], box[16:]
    inner = _core(_state(key, nonce[:16]))
    subkey = struct.pack("<8I", *(inner[index] for index in (0, 5, 10, 15, 6, 7, 8, 9)))
    stream = b"".join(_block(subkey, nonce[16:24], number) for number in range((len(text) + 32) // 64 + 1))
    if not hmac.compare_digest(tag, _poly1305(stream[:32], text)):
        return None
    return bytes(first ^ second for first, second in zip(text, stream[32:]))


def _state(key: bytes, middle: bytes) -> list[int]:
    words, second = struct.unpack("<8I", key), struct.unpack("<4I", middle)
    return [_SIGMA[0], *words[:4], _SIGMA[1], *second, _SIGMA[2], *words[4:], _SIGMA[3]]


def _core(state: list[int]) -> list[int]:
    """Return the state after 20 rounds, without the final addition."""
    words = list(state)
    for _ in range(10):
        for target, first, second, shift in _ROUND:
            total = (words[first] + words[second]) & _MASK
            words[target] ^= ((total << shift) | (total >> (32 - shift))) & _MASK
    return words


def _block(key: bytes, nonce: bytes, number: int) -> bytes:
    state = _state(key, nonce + struct.pack("<Q", number))
    return struct.pack("<16I", *((first + second) & _MASK for first, second in zip(_core(state), state)))


def _poly1305(key: bytes, text: bytes) -> bytes:
    factor = int.from_bytes(key[:16], "little") & 0x0FFFFFFC0FFFFFFC0FFFFFFC0FFFFFFF
    total = 0
    for start in range(0, len(text), 16):
        part = int.from_bytes(text[start : start + 16] + b"\x01", "little")
        total = (total + part) * factor % ((1 << 130) - 5)
    return ((total + int.from_bytes(key[16:], "little")) & ((1 << 128) - 1)).to_bytes(16, "little")
