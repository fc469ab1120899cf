"""Converts the site file to a salt-ssh roster."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import Any

from rpiomega.site import Site


def roster(site: Site, base: Path) -> dict[str, dict[str, Any]]:
    """Return {node: target} ("Salt rosters", docs.saltproject.io); `base` is the directory of the site file."""
    users = site.users
    login: dict[str, Any] = {"user": users.admin, "port": users.port}
    if users.admin != "root":
        login["sudo"] = True
    # Without `priv`, salt-ssh generates a key. `agent-forwarding` lets ssh choose one and forwards nothing (Salt 3008).
    login["priv"] = _quoted("", base / Path(users.identity).expanduser()) if users.identity else "agent-forwarding"
    if users.known_hosts:
        login["ssh_options"] = [_quoted("UserKnownHostsFile=", base / Path(users.known_hosts).expanduser())]
    return {name: {"host": node.address, **login} for name, node in site.nodes.items()}


def _quoted(option: str, path: Path) -> str:
    """Return an option with a path, quoted for salt-ssh's shell and for ssh, which both split at spaces."""
    return shlex.quote(f'{option}"{path}"') if " " in str(path) else f"{option}{path}"
