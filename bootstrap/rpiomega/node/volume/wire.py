"""Messages between boards and workstation: a line of JSON, then as many bytes as its `n` says."""

from __future__ import annotations

import json
from typing import IO, Any

HELLO = {"volume": "hello"}  # the first message; what comes before it is a login script's
MOST = 1 << 24  # bytes of a line or of data, so that a defective node cannot fill the memory


def write(stream: IO[bytes], header: dict[str, Any], data: bytes = b"") -> None:
    """Write one message."""
    stream.write(json.dumps({**header, "n": len(data)} if data else header).encode() + b"\n")
    if data:
        stream.write(data)


def read(stream: IO[bytes]) -> tuple[dict[str, Any], bytes]:
    """Return (header, data) of the next message. Raise EOFError if there is none, or half of one."""
    line = stream.readline(MOST)
    if not line.endswith(b"\n"):
        raise EOFError
    header = json.loads(line)
    data = stream.read(header["n"]) if 0 < header.get("n", 0) <= MOST else b""
    if len(data) != header.pop("n", 0):
        raise EOFError
    return header, data
