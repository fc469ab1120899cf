"""The message format of a volume copy: a JSON header on one line, followed by ``n`` bytes of data."""

from __future__ import annotations

import json
from typing import IO, Any

HELLO = {"volume": "hello"}  # the first message; earlier output comes from a login script
MAX_SIZE = 1 << 24  # bytes of a header or of data, so that a faulty node cannot exhaust the memory


def write(stream: IO[bytes], header: dict[str, Any], data: bytes = b"") -> None:
    """Write one message."""
    stream.write(json.dumps({**header, "n": len(data)} if data else header).encode() + b"\n")
    if data:
        stream.write(data)


def read(stream: IO[bytes]) -> tuple[dict[str, Any], bytes]:
    """Return (header, data) of the next message. Raise EOFError if it is missing or truncated."""
    line = stream.readline(MAX_SIZE)
    if not line.endswith(b"\n"):
        raise EOFError
    header = json.loads(line)
    data = stream.read(header["n"]) if 0 < header.get("n", 0) <= MAX_SIZE else b""
    if len(data) != header.pop("n", 0):
        raise EOFError
    return header, data
