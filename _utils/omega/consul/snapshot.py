"""Save, verify and restore Consul snapshots: gzipped tars of meta.json, state.bin and SHA256SUMS (as of 1.8.7)."""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import re
import tarfile
import time
import zlib
from typing import IO, Any

from omega.consul.client import Client, ConsulError

NAME_FORMAT = "consul-%Y%m%dT%H%M%SZ.snap"
NAME_PATTERN = re.compile(r"consul-\d{8}T\d{6}Z\.snap")


def save(client: Client, path: str, stale: bool = False, partial: str | None = None) -> dict[str, Any]:
    """
    Atomically write a snapshot to `path` with mode 0600, and return its `inspect`.

    :param client: with a timeout that is long enough to transfer the whole state
    :param partial: temporary file on the same file system; default: next to `path`
    :raises ConsulError: the request or the write failed, or the checksums do not match
    """
    params = [("stale", "1")] if stale else []
    content = client.request("get", "/v1/snapshot", params, action="saving a snapshot", raw=True)[1] or b""
    partial = partial or f"{path}.partial"
    try:
        write_private(partial, content)
        info = inspect(partial)
        os.replace(partial, path)
    except OSError as error:
        raise ConsulError("bad_request", f"Consul snapshot {path}: cannot be written: {error.strerror}") from None
    finally:
        with contextlib.suppress(OSError):
            os.unlink(partial)
    return {**info, "path": path}


def rotate(
    client: Client, directory: str, keep: int, token_file: str | None = None, timeout: float = 60.0
) -> dict[str, Any]:
    """
    Save a snapshot under a timestamped name, then delete all but the newest `keep`.

    :param directory: created with mode 0700 if it is missing
    :param token_file: file with a token that replaces the client's
    :param timeout: seconds to wait for Consul, and again for the snapshot
    :return: the result of `save`, plus "removed", the names of the deleted files
    :raises ConsulError: nothing was deleted
    """
    if keep < 1:
        raise ConsulError("bad_request", f"Consul snapshots in {directory}: keep is {keep}, must be at least 1")
    token = None
    if token_file:
        try:
            with open(token_file, encoding="utf-8") as file:
                token = file.read().strip()
        except OSError as error:
            raise ConsulError("bad_request", f"Consul token file {token_file}: {error.strerror}") from None
    client = client.clone(timeout, token)
    client.wait_ready(timeout)
    try:
        os.makedirs(directory, mode=0o700, exist_ok=True)
    except OSError as error:
        raise ConsulError("bad_request", f"Consul snapshots in {directory}: {error.strerror}") from None
    # A fixed name, so that interrupted runs leave at most one partial file.
    partial = os.path.join(directory, "consul.partial")
    info = save(client, os.path.join(directory, time.strftime(NAME_FORMAT, time.gmtime())), partial=partial)
    newest = os.path.basename(info["path"])
    # A name that sorts after the new one comes from a wrong clock, then or now. Either way that snapshot is older.
    removed = sorted(_names(directory), key=lambda name: (name <= newest, name))[:-keep]
    for name in removed:
        os.unlink(os.path.join(directory, name))
    return {**info, "removed": removed}


def inspect_all(directory: str) -> list[dict[str, Any]]:
    """Return the `inspect` of each snapshot that `rotate` saved, oldest first. A corrupt one has a "message"."""
    rows = []
    for name in _names(directory):
        path = os.path.join(directory, name)
        try:
            rows.append(inspect(path))
        except ConsulError as error:
            rows.append({"path": path, "size": os.path.getsize(path), "index": None, "message": str(error)})
    return rows


def _names(directory: str) -> list[str]:
    try:
        return sorted(name for name in os.listdir(directory) if NAME_PATTERN.fullmatch(name))
    except OSError as error:
        raise ConsulError("not_found", f"Consul snapshots in {directory}: {error.strerror}") from None


def write_private(path: str, content: bytes) -> None:
    """Write a file that has mode 0600 from its creation."""
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())


def inspect(path: str) -> dict[str, Any]:
    """Verify a snapshot and return {"path", "size", "index", "version"}. Raise ConsulError if it is invalid."""
    try:
        with tarfile.open(path, "r:gz") as archive:
            sums = {}
            for line in _member(archive, "SHA256SUMS").read().decode().splitlines():
                digest, _, name = line.partition("  ")
                sums[name] = digest
            meta = json.loads(_member(archive, "meta.json").read())
            for name in ("meta.json", "state.bin"):
                if _digest(_member(archive, name)) != sums.get(name):
                    raise ConsulError("bad_request", f"Consul snapshot {path}: {name} does not match its checksum")
    except FileNotFoundError:
        raise ConsulError("not_found", f"Consul snapshot {path}: no such file") from None
    except (tarfile.TarError, KeyError, EOFError, zlib.error, ValueError, OSError) as error:
        raise ConsulError("bad_request", f"Consul snapshot {path}: damaged or not a snapshot ({error})") from None
    return {
        "path": path,
        "size": os.path.getsize(path),
        "index": meta.get("Index"),
        "version": meta.get("Version"),
    }


def _member(archive: tarfile.TarFile, name: str) -> IO[bytes]:
    """Open a file in an archive; raise KeyError if there is no such file."""
    file = archive.extractfile(name)
    if file is None:  # a directory, for instance
        raise KeyError(f"{name} is not a file")
    return file


def _digest(file: IO[bytes]) -> str:
    digest = hashlib.sha256()
    for block in iter(lambda: file.read(1 << 16), b""):
        digest.update(block)
    return digest.hexdigest()


def restore(client: Client, path: str) -> None:
    """Replace the whole cluster's state with the snapshot in `path`."""
    inspect(path)
    with open(path, "rb") as file:
        client.request("put", "/v1/snapshot", data=file.read(), action="restoring a snapshot")
