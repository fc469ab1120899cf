"""Reads and updates known_hosts files."""

from __future__ import annotations

import base64
import hashlib
import os
import re
from pathlib import Path
from typing import TYPE_CHECKING

from rpiomega.remote import boundary, ssh_config

if TYPE_CHECKING:
    from rpiomega.remote.ssh import Remote

Keys = set[tuple[str, str]]
PUBLIC_KEY = re.compile(r"[a-z][a-z0-9@.-]{1,63} [A-Za-z0-9+/]{1,4096}={0,2}")
MAX_HOST_KEYS = 8


def keys(name: str, paths: list[str]) -> Keys:
    """Return the (type, key) pairs that files of known hosts have for a name, hashed or not."""
    return {pair for path in paths for pair in _keys(name, path)}


def _keys(name: str, path: str) -> Keys:
    if not os.path.exists(path):  # true for most of ssh's default files
        return set()
    found = ssh_config.run("ssh-keygen", "-F", name, "-f", path).stdout
    lines = [line.split() for line in found.splitlines() if line and not line.startswith(("#", "@"))]
    return {(words[1], words[2]) for words in lines if len(words) > 2}


def fingerprint(path: Path) -> str:
    """Return the fingerprint of the first key in a file of known hosts ("SHA256:..."), empty if there is none."""
    words = ssh_config.run("ssh-keygen", "-l", "-f", str(path)).stdout.split()
    return next((word for word in words if word.startswith("SHA256:")), "")


def stored(remote: Remote) -> Keys:
    """Return the host keys that are stored for a board."""
    config = remote.effective()
    return keys(ssh_config.known_as(config), remote.files(config))


def fingerprints(remote: Remote) -> set[str]:
    """Return the fingerprints ("SHA256:...") of the host keys that are stored for a connected board."""
    digests = [hashlib.sha256(base64.b64decode(key)).digest() for _, key in stored(remote)]
    return {"SHA256:" + base64.b64encode(digest).decode().rstrip("=") for digest in digests}


def forget(name: str, path: str) -> None:
    """Remove all keys of a name from a file of known hosts."""
    ssh_config.run("ssh-keygen", "-R", name, "-f", path)


def add_address(remote: Remote, address: str) -> None:
    """Store a connected board's host key for `address` as well, replacing any previous key.

    The caller must have verified that the board has this address.
    """
    add_name(remote, ssh_config.known_as(remote.effective(address)))


def node_name(cluster: str, node: str) -> str:
    """Return the name under which a node's host key is stored, besides its addresses, which may change."""
    return f"{node}.{cluster}.rpiomega"


def add_name(remote: Remote, name: str) -> None:
    """Store a board's host key under `name` as well, replacing any previous key."""
    config = remote.effective()
    alias = ssh_config.known_as(config)
    paths = remote.files(config)
    if alias == name or not paths:
        return
    own = keys(alias, paths)
    if not own or keys(name, paths[:1]) >= own:
        return
    with remote.pool.known_hosts_lock:
        forget(name, paths[0])
        _append(paths[0], [f"{name} {kind} {key}\n" for kind, key in sorted(own)])
    remote.log(f"known host: {name} has the key of {alias}")


def replace(remote: Remote, public: list[str]) -> None:
    """Replace a board's keys by `public` (lines "type key"), under every name it is reached at.

    :raises SshError: ``invalid_answer``: a key has another form, and could add a line for another host
    """
    if len(public) > MAX_HOST_KEYS or not all(PUBLIC_KEY.fullmatch(key) for key in public):
        raise boundary.invalid("its new host keys are not public keys")
    config = remote.effective()
    # A board is known by its alias in ssh_config, by the name it was reached at, and by its address.
    names = {ssh_config.known_as(remote.effective(at)) for at in {remote.at, *remote.destinations}}
    names.add(ssh_config.known_as(config))
    path = remote.files(config)[0]
    with remote.pool.known_hosts_lock:
        for name in sorted(names):
            forget(name, path)
        _append(path, [f"{name} {key}\n" for name in sorted(names) for key in public])


def _append(path: str, lines: list[str]) -> None:
    Path(path).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with open(path, "a+b") as stream:
        stream.seek(max(stream.seek(0, 2) - 1, 0))
        if stream.read(1) not in (b"", b"\n"):  # the last line has no newline
            stream.write(b"\n")
        stream.write("".join(lines).encode())
