"""
Find Docker Engine settings that are incompatible with Swarm or with rpiomega's containers. All functions are pure.

These settings are harmless and not checked: `bridge: none`, `icc: false` and `userland-proxy: false` (which affect only
the default bridge), `default-runtime`, `containerd`.
"""

from __future__ import annotations

import re
import sys
from typing import Any

SOCKETS = ("unix:///var/run/docker.sock", "unix:///run/docker.sock")
# The keys of /info that the checks use.
INFO = ("FirewallBackend", "IPv4Forwarding", "LiveRestoreEnabled", "ServerVersion")
# moby daemon/config/config_linux.go since 29.6.0.
FEATURE, NFTABLES_FROM = "swarm-nftables", (29, 6)


def problems(
    settings: dict[str, Any], info: dict[str, Any] | None = None, swarm: bool = True
) -> list[tuple[str, str, str]]:
    """
    Return ``[(key, reason, hint)]`` for the settings that must change.

    The Swarm checks follow IsSwarmCompatible in moby daemon/config/config_linux.go.

    :param settings: the content of daemon.json
    :param info: the running engine's /info, whose settings are checked too; None if no engine is running
    :param swarm: whether the node joins a swarm
    """
    info = info or {}
    conflicts = []
    if settings.get("userns-remap"):
        # moby daemon/daemon_unix.go, verifyPlatformContainerSettings
        conflicts.append(("userns-remap", "it prevents Consul's container from using the host's network", "remove it"))
    if "hosts" in settings and not _listens_locally(settings["hosts"]):
        reason = f"the engine does not listen on {SOCKETS[0]}, which Salt and the Docker CLI use"
        conflicts.append(("hosts", reason, f'add "{SOCKETS[0]}" to it'))
    if not swarm:
        return conflicts
    if settings.get("live-restore") is True or info.get("LiveRestoreEnabled"):
        conflicts.append(("live-restore", "it is incompatible with swarm mode", "set it to false"))
    if nftables(settings, info):
        hint = f"set it to iptables, or on Docker {_format_version(NFTABLES_FROM)}+ set features.{FEATURE} to true"
        conflicts.append(("firewall-backend", "Swarm needs the iptables backend", hint))
    if settings.get("iptables") is False:
        conflicts.append(("iptables", "without it published ports and overlay networks do not work", "set it to true"))
    if settings.get("ip-forward") is False and info.get("IPv4Forwarding") is False:
        reason = "published ports do not work while `sysctl net.ipv4.ip_forward` is 0"
        conflicts.append(("ip-forward", reason, "remove it, or set the sysctl to 1"))
    return conflicts


def nftables(settings: dict[str, Any], info: dict[str, Any] | None = None) -> bool:
    """
    Return whether Swarm rejects the engine because of its nftables backend (moby#50467).

    Since Docker 29.6 the backend is accepted if FEATURE is enabled. It is irrelevant if `iptables` is false.

    :param settings: as in `problems`
    :param info: as in `problems`
    """
    running = (info or {}).get("FirewallBackend") or {}
    if isinstance(running, dict):
        running = running.get("Driver", "")
    backends = [str(driver or "") for driver in (settings.get("firewall-backend"), running)]
    if settings.get("iptables") is False or not any(driver.startswith("nftables") for driver in backends):
        return False
    features = settings.get("features")
    allowed = isinstance(features, dict) and features.get(FEATURE) is True
    return not (allowed and _release((info or {}).get("ServerVersion")) >= NFTABLES_FROM)


def _release(version: Any) -> tuple[int, int]:
    """Return (29, 6) for ``29.6.1``; an unknown version counts as newer than all others."""
    numbers = re.match(r"(\d+)\.(\d+)", str(version or ""))
    return (int(numbers[1]), int(numbers[2])) if numbers else (sys.maxsize, 0)


def _format_version(release: tuple[int, ...]) -> str:
    return ".".join(map(str, release))


def _listens_locally(hosts: Any) -> bool:
    if not isinstance(hosts, list):
        hosts = [hosts]
    return any(str(host) in SOCKETS or str(host).startswith("fd://") for host in hosts)
