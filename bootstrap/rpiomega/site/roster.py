"""Converts the site file to a salt-ssh roster."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import Any

from rpiomega.site import Site


def roster(site: Site, base: Path, ssh_options: dict[str, str]) -> dict[str, dict[str, Any]]:
    """Return {node: target} ("Salt rosters", docs.saltproject.io).

    :param base: the directory of the site file
    :param ssh_options: overrides of the user's ssh_config
    """
    users = site.users
    login: dict[str, Any] = {"user": users.admin, "port": users.port}
    if users.admin != "root":
        login["sudo"] = True
    # Without `priv`, salt-ssh generates a key. `agent-forwarding` lets ssh choose one and forwards nothing (Salt 3008).
    login["priv"] = _quoted("", base / Path(users.identity).expanduser()) if users.identity else "agent-forwarding"
    options = [f"{name}={value}" for name, value in ssh_options.items()]
    if users.known_hosts:
        options.append(_quoted("UserKnownHostsFile=", base / Path(users.known_hosts).expanduser()))
    hosts = {name: node.host if node.is_remote else node.address for name, node in site.nodes.items()}
    return {name: {"host": host, **login, "ssh_options": list(options)} for name, host in hosts.items()}


def _quoted(option: str, path: Path) -> str:
    """Return an option with a path, quoted for salt-ssh's shell and for ssh, which both split at spaces."""
    return shlex.quote(f'{option}"{path}"') if " " in str(path) else f"{option}{path}"
