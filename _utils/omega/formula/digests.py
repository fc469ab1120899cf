"""The revisions of what the master serves, for the pillar. See `omega.core.revisions`."""

from __future__ import annotations

import hashlib
import hmac
import json
import os
import time
from typing import Any

from omega.core import files, package, revisions
from omega.core.revisions import Revision
from omega.site import nodes as site_nodes

MACHINE_ID = "/etc/machine-id"


def of_states(site: dict[str, Any], version: package.PackageVersion, folders: list[str], key: bytes) -> Revision:
    """
    Return the revision of STATES.

    :param folders: those with the states, and with the secrets that the owner writes
    :param key: a secret of the master, so that a digest is no way to guess a password
    """
    # `apps` is only for `rpiomega deploy`.
    settings = {name: value for name, value in site.items() if name not in ("nodes", "apps")}
    shared = [settings, version.modules, version.library, [_folder_digest(folder) for folder in folders]]
    digests = {name: _keyed(key, entry) for name, entry in site["nodes"].items()}
    return _revision({**digests, revisions.SHARED: _keyed(key, shared)})


def of_page(site: dict[str, Any], secrets: dict[str, str] | None, key: bytes) -> Revision:
    """Return the revision of PAGE. `secrets`: those that a manager gets for the dashboard."""
    access = (site.get("ingress") or {}).get("dashboard", "private")
    return _revision({revisions.SHARED: _keyed(key, [access, secrets])})


def of_members(site: dict[str, Any], accepted_keys: str) -> Revision:
    """Return the revision of MEMBERS. `accepted_keys`: the master's folder of the minions' public keys."""
    digests = {}
    for name in site_nodes.nodes(site):
        identity = files.read(os.path.join(accepted_keys, name))
        if not identity:
            continue
        if name == site_nodes.master(site):  # its new board gets the old one's keys
            identity += files.read(MACHINE_ID) or ""
        digests[name] = hashlib.sha256("".join(identity.split()).encode()).hexdigest()[:32]
    return _revision(digests)


def state_folders(formula: str) -> list[str]:
    """Return the folders of the formula's states, without the links to its modules."""
    return sorted(
        entry.path for entry in os.scandir(os.path.join(formula, "salt")) if entry.is_dir(follow_symlinks=False)
    )


def _revision(digests: dict[str, str]) -> Revision:
    # Later than all that the master has applied, also if its clock was set back since.
    earlier = [revision.time + 1 for revision in revisions.read().revisions.values()]
    return Revision(max([time.time(), *earlier]), digests)


def _folder_digest(folder: str) -> str:
    try:
        return package.digest(package.read_tree(folder))
    except OSError as error:  # the state that needs the file reports it; an error here would stop all states
        return str(error)


def _keyed(key: bytes, value: object) -> str:
    return hmac.new(key, json.dumps(value, sort_keys=True, default=str).encode(), "sha256").hexdigest()[:32]
