"""Save, verify and restore Consul snapshots: gzipped tars of meta.json, state.bin and SHA256SUMS (as of 1.8.7)."""

from __future__ import annotations

import hashlib
import io
import json
import os
import re
import tarfile
import time
import zlib
from typing import Any

from omega.cluster.consul.client import Client, ConsulError
from omega.system import files

NAME_FORMAT = "consul-%Y%m%dT%H%M%SZ.snap"
NAME_PATTERN = re.compile(r"consul-\d{8}T\d{6}Z\.snap")
BARRIER_KEY = "rpiomega/consul/snapshot-barrier"  # never exists


def save(client: Client, path: str, stale: bool = False) -> dict[str, Any]:
    """
    Verify a new snapshot, write it atomically to `path` with mode 0600, and return its `inspect`.

    :param client: with a timeout that is long enough to transfer the whole state
    :param stale: allow a stale read, which works without a leader
    :raises ConsulError: the request or the write failed, or the checksums do not match
    """
    content = _download(client, stale)
    info = _verify(content, path)
    try:
        with files.replacing(path) as file:
            file.write(content)
    except OSError as error:
        raise ConsulError("bad_request", f"Consul snapshot {path}: cannot be written: {error.strerror}") from None
    return info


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
    info = save(client, os.path.join(directory, time.strftime(NAME_FORMAT, time.gmtime())))
    newest = os.path.basename(info["path"])
    # A name that sorts after the new one comes from a wrong clock, then or now. Either way that snapshot is older.
    names = filter(NAME_PATTERN.fullmatch, os.listdir(directory))
    removed = sorted(names, key=lambda name: (name <= newest, name))[:-keep]
    for name in removed:
        os.unlink(os.path.join(directory, name))
    return {**info, "removed": removed}


def inspect(path: str) -> dict[str, Any]:
    """Verify a snapshot and return {"path", "size", "index", "version"}. Raise ConsulError if it is invalid."""
    return _verify(_read(path), path)


def restore(client: Client, path: str) -> None:
    """Verify the snapshot in `path`, and replace the whole cluster's state with it."""
    content = _read(path)
    _verify(content, path)
    client.request("put", "/v1/snapshot", data=content, action="restoring a snapshot")


def _download(client: Client, stale: bool) -> bytes:
    def request() -> bytes:
        params = [("stale", "1")] if stale else []
        return client.request("get", "/v1/snapshot", params, action="saving a snapshot", raw=True)[1] or b""

    try:
        return request()
    except ConsulError as error:
        if "wait until the configuration entry" not in str(error):
            raise
    # Raft takes no snapshot while its last log entry is a change of the servers, such as a promotion to voter
    # (hashicorp/raft, snapshot.go: takeSnapshot). Any write appends an entry.
    client.delete(BARRIER_KEY)
    return request()


def _read(path: str) -> bytes:
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError as error:
        kind = "not_found" if isinstance(error, FileNotFoundError) else "bad_request"
        raise ConsulError(kind, f"Consul snapshot {path}: {error.strerror}") from None


def _verify(content: bytes, path: str) -> dict[str, Any]:
    try:
        with tarfile.open(fileobj=io.BytesIO(content), mode="r:gz") as archive:
            sums = _member(archive, "SHA256SUMS").decode().splitlines()
            for name in ("meta.json", "state.bin"):
                if f"{hashlib.sha256(_member(archive, name)).hexdigest()}  {name}" not in sums:
                    raise ConsulError("bad_request", f"Consul snapshot {path}: {name} does not match its checksum")
            meta = json.loads(_member(archive, "meta.json"))
    except (tarfile.TarError, KeyError, EOFError, zlib.error, ValueError, OSError) as error:
        raise ConsulError("bad_request", f"Consul snapshot {path}: damaged or not a snapshot ({error})") from None
    return {"path": path, "size": len(content), "index": meta.get("Index"), "version": meta.get("Version")}


def _member(archive: tarfile.TarFile, name: str) -> bytes:
    """Read a file in an archive; raise KeyError if there is no such file."""
    file = archive.extractfile(name)
    if file is None:  # a directory, for instance
        raise KeyError(f"{name} is not a file")
    return file.read()
