"""Software from an earlier use of the board that may conflict with the formula's."""

from __future__ import annotations

import re
from typing import Any

from omega.core import layout
from rpiomega.node.board import Board

# Path -> software that would compete for ports, iptables rules or containers.
PATHS = {
    "/usr/local/bin/k3s": "k3s",
    "/etc/kubernetes/kubelet.conf": "Kubernetes (kubelet)",
    "/snap/bin/microk8s": "MicroK8s",
    "/snap/bin/docker": "Docker as a snap",
    "/usr/bin/nomad": "Nomad",
}
# Packages that may conflict with the formula's: of two engines, or two Salts, the first in the path is used.
PACKAGES = ("docker.io", "docker-ce", "podman-docker", "docker-ce-rootless-extras", "consul", "salt-minion", "nftables")


def read(board: Board, args: dict[str, Any]) -> dict[str, Any]:
    """Return ``software``, ``packages`` (installed ones of interest), ``pip_salt`` and ``services``."""
    software = [what for path, what in PATHS.items() if board.exists(path)]
    services = {}
    for unit in ("consul", "salt-master", "salt-minion", "docker", "k3s", "k3s-agent"):
        if board.has("systemctl"):
            values = board.shell.run(["systemctl", "show", "-p", "LoadState,ActiveState", unit], timeout=5).values
            if values.get("LoadState") == "loaded":
                services[unit] = values.get("ActiveState", "")
    return {
        "software": software,
        "packages": _packages(board),
        "pip_salt": board.exists(f"{layout.SALT_VENV}/bin/salt-minion"),
        "services": services,
    }


def _packages(board: Board) -> list[str]:
    status = board.read("/var/lib/dpkg/status") or ""
    found = []
    for name in PACKAGES:
        stanza = re.search(rf"^Package: {re.escape(name)}\nStatus: (\S+ \S+ \S+)", status, re.MULTILINE)
        if stanza and stanza.group(1).endswith(" installed"):
            found.append(name)
    return found
