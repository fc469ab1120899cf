"""The admins' SSH keys on the workstation, and the checks before a site file with other keys reaches the master.

A key only ever moves one way: from unknown to `users.authorized_keys`, and from there to `users.revoked_keys`. A site
file that would move a key back is therefore an outdated copy, which needs no history or clock to detect.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

from omega.board.authorized_keys import PUBLIC_KEY, difference, fingerprint, label
from omega.system import input_limits
from rpiomega.errors import NodeError, Refused
from rpiomega.remote.ssh import Remote
from rpiomega.site import Site
from rpiomega.site.document import settings

DEFAULT_KEYS = ("id_ed25519.pub", "id_ecdsa.pub", "id_rsa.pub")
GENERATE_HINT = "generate a key with `ssh-keygen -t ed25519`"


def read_keys(path: Path) -> list[str]:
    """Return the public keys in a file. Raise NodeError if it is unreadable or has none."""
    try:
        text = input_limits.read(path).decode("utf-8-sig", errors="replace")
    except OSError as error:
        raise NodeError(f"{path} cannot be read: {error.strerror}", "check its path and permissions") from None
    if "PRIVATE KEY" in text:
        raise NodeError(f"{path} is a private key", f"use the public key {path}.pub")
    keys = [line.strip() for line in text.splitlines() if re.fullmatch(PUBLIC_KEY, line.strip())]
    if not keys:
        raise NodeError(f"{path} contains no SSH public key", GENERATE_HINT)
    return keys


def own_keys(identity: Path | None = None) -> list[str]:
    """Return the keys in the .pub file of a private key, by default of ssh's first default key; [] if it is absent."""
    candidates = [Path(f"{identity}.pub")] if identity else [Path.home() / ".ssh" / name for name in DEFAULT_KEYS]
    for path in candidates:
        if path.exists():
            return read_keys(path)
    return []


def first_boot_keys(site: Site, base: Path) -> list[str]:
    """Return the keys for a new cloud instance: the site's, and this workstation's unless that is revoked.

    :param base: the folder of the site file
    :raises NodeError: there is no key
    """
    users = site.users
    identity = base / Path(users.identity).expanduser() if users.identity else None
    keys = difference(users.authorized_keys + own_keys(identity), users.revoked_keys)
    if not keys:
        searched = f"{identity}.pub" if identity else "~/.ssh"
        raise NodeError(f"no usable public key in {searched}", f"{GENERATE_HINT}, and add it to users.authorized_keys")
    return keys


def conflicts(site: Site, cluster_site: str) -> Iterator[tuple[str, str]]:
    """Yield (cause, hint) for each change of keys that the cluster has and the site lacks.

    :param cluster_site: the text of the site file on the master, or in its backup
    """
    users = site.users
    outdated = "if your copy is outdated: `rpiomega help access update-your-copy`"
    for key in difference(_listed(cluster_site, "revoked_keys"), users.revoked_keys):
        cause = f"the key {label(key)} is revoked in the cluster, but not in your site file"
        yield cause, f"{outdated}; or add it to users.revoked_keys: {key}"
    for key in difference(_listed(cluster_site, "authorized_keys"), users.authorized_keys + users.revoked_keys):
        cause = f"the key {label(key)} is authorized in the cluster, but missing from your site file"
        yield cause, f"{outdated}; to revoke the key, add it to users.revoked_keys: {key}"


def new_revocations(site: Site, cluster_site: str) -> list[str]:
    """Return the labels of the keys that the site revokes, and the text of the master's site file does not yet."""
    return [label(key) for key in difference(site.users.revoked_keys, _listed(cluster_site, "revoked_keys"))]


def _listed(text: str, name: str) -> list[str]:
    """Return a list of keys from a site file's text. An invalid file must not block its own replacement."""
    users = settings(text).get("users")
    keys = users.get(name) if isinstance(users, dict) else None
    return [str(key) for key in keys] if isinstance(keys, list) else []


def require_login_not_revoked(site: Site, master: Remote) -> None:
    """Raise Refused (``own_key``) if the site revokes the key with which this workstation logs in to the master.

    No other key is known to work. The master suffices, because Salt can install a key on all other nodes from there.
    """
    if not site.users.revoked_keys:
        return
    login_key = master.login_key()
    for key in site.users.revoked_keys:
        if fingerprint(key) == login_key:
            cause = f"users.revoked_keys has the key that you log in with, {label(key)}"
            hint = "apply a new key first, and set users.identity to it: `rpiomega help access replace-your-own-key`"
            raise Refused("own_key", cause, hint)
