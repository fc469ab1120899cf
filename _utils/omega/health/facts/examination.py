"""The section ``examination``: a board's identity, kernel, clock, card, network and firewall."""

from __future__ import annotations

import contextlib
import os
import platform
import re
import socket
import statistics
import tempfile
import time
from urllib.parse import urlsplit

from omega.agent import api
from omega.agent.board import Board
from omega.apps.run import requirements
from omega.board import identity
from omega.board.clock import Clock
from omega.board.cmdline import Cmdline
from omega.board.salt import salt_config
from omega.cluster.swarm import overlay_mtu
from omega.cluster.swarm.overlay_mtu import OversizedNetwork
from omega.health.facts.model import BootFacts, ClockFacts, ExaminationFacts, FactsRequest, FirewallFacts, WriteLatency
from omega.health.facts.power import read_power
from omega.health.facts.swarm import Engine
from omega.health.monitoring import certificates
from omega.system import apt_sources, layout, process, systemctl

BLOCK = b"\0" * 4096
WRITES = 24
WRITE_TIMEOUT = 3.0  # seconds for all of them
# Path -> software that competes for ports, iptables rules or containers.
CONFLICTING_SOFTWARE = {
    "/usr/local/bin/k3s": "k3s",
    "/etc/kubernetes/kubelet.conf": "Kubernetes (kubelet)",
    "/snap/bin/microk8s": "MicroK8s",
    "/snap/bin/docker": "Docker as a snap",
    "/usr/bin/nomad": "Nomad",
}


def read(board: Board, request: FactsRequest, engine: Engine) -> ExaminationFacts:
    """Return the section."""
    return ExaminationFacts(
        container=board.container(),
        machine_id=(board.read("/etc/machine-id") or "").strip(),
        host_keys=identity.host_keys(board),
        addresses=identity.addresses(board),
        boot=BootFacts(Cmdline().on(board).effective(), platform.machine(), board.architecture()),
        power=read_power(board),
        clock=_clock(board),
        latency=write_latency(board),
        dns_error=dns_error(board, request.apt_proxy),
        vxlan_error=_vxlan_error(),
        has_ipvs=_has_ipvs(board),
        firewall=_firewall(board),
        conflicting_software=[name for path, name in CONFLICTING_SOFTWARE.items() if board.exists(path)],
        unsafe_master_settings=salt_config.unsafe_master_settings(board),
        oversized_networks=_oversized_networks(board, request.remote_nodes, request.tunnel_mtu),
        app_faults=requirements.faults() if board.live else {},
        certificates=_certificates() if board.live else {},
    )


def _clock(board: Board) -> ClockFacts:
    state = process.parse_values(_output(board, "timedatectl", "show"))
    return ClockFacts(state.get("NTPSynchronized") == "yes", Clock().on(board).result())


def write_latency(board: Board) -> WriteLatency:
    """Write 4 KiB and fsync, at most WRITES times and WRITE_TIMEOUT seconds.

    /var/tmp is on the card even if /tmp is in memory. The file has no name, so nothing is left behind.
    """
    durations: list[float] = []  # seconds
    try:
        with tempfile.TemporaryFile(dir=board.path("/var/tmp"), buffering=0) as stream:
            while len(durations) < WRITES and sum(durations) < WRITE_TIMEOUT:
                began = time.monotonic()
                stream.write(BLOCK)
                os.fsync(stream.fileno())
                durations.append(time.monotonic() - began)
    except OSError as error:
        return WriteLatency(error=error.strerror or str(error))
    return WriteLatency(round(statistics.median(durations) * 1000, 1), round(max(durations) * 1000, 1))


def dns_error(board: Board, apt_proxy: str) -> str:
    """Resolve the host of the apt proxy, or else of the first package source; return the error, or ""."""
    urls = [apt_proxy]
    for path, text in apt_sources.read(board.root).items():
        urls += [uri for entry in apt_sources.entries(path, text) if entry.enabled for uri in entry.uris]
    host = next((urlsplit(url).hostname for url in urls if url.startswith("http")), None)
    if not host:
        return ""
    try:
        socket.getaddrinfo(host, None)
    except OSError as error:
        servers = re.findall(r"^nameserver\s+(\S+)", board.read("/etc/resolv.conf") or "", re.MULTILINE)
        return f"cannot resolve {host}: {error.strerror} (name servers: {', '.join(servers) or 'none'})"
    return ""


def _vxlan_error() -> str:
    """Create a VXLAN device in a temporary network namespace; return the error, or ""."""
    result = process.logged(["unshare", "-n", "ip", "link", "add", "probe", "type", "vxlan", "id", "1"])
    return result.error if result.returncode else ""


def _has_ipvs(board: Board) -> bool:
    """Return whether IPVS is loaded or loadable."""
    if board.exists("/proc/net/ip_vs"):
        return True
    return board.has("modprobe") and process.logged(["modprobe", "--dry-run", "--quiet", "ip_vs"]).returncode == 0


def _firewall(board: Board) -> FirewallFacts:
    table = _output(board, "nft", "list", "table", "inet", "rpiomega")
    elements = re.search(r"set nodes \{[^}]*elements = \{([^}]*)", table)
    return FirewallFacts(
        configured=board.exists(layout.FIREWALL_RULESET),
        loaded="jump accept_cluster" in table,
        nodes=re.findall(r"[\d.]+", elements[1]) if elements else [],
        docker_rules_missing=_docker_rules_missing(board),
    )


def _docker_rules_missing(board: Board) -> bool:
    """See docs.docker.com/engine/network/firewall-iptables and firewall-nftables for the rules of each backend."""
    if not (board.has("systemctl") and systemctl.is_active("docker")):
        return False
    if "docker-bridges" in _output(board, "nft", "list", "tables"):
        return False
    has_filter = "-j DOCKER" in _output(board, "iptables", "--wait", "--list-rules", "FORWARD")
    has_nat = "-j DOCKER" in _output(board, "iptables", "--wait", "--table", "nat", "--list-rules", "PREROUTING")
    return not (has_filter and has_nat)


def _output(board: Board, *argv: str) -> str:
    return process.logged(argv).stdout if board.has(argv[0]) else ""


def _certificates() -> dict[str, float]:
    """Return the expiries up to the first unreadable file, like the metrics."""
    found: dict[str, float] = {}
    with contextlib.suppress(OSError, ValueError, LookupError):
        found.update(certificates.expiries())
    return found


def _oversized_networks(board: Board, remote_nodes: list[str], tunnel_mtu: int) -> list[OversizedNetwork]:
    services = api.docker(board, "/services")[0] if remote_nodes else None
    if services is None:  # `rpiomega status` reports a manager that does not answer
        return []
    networks = api.docker(board, "/networks")[0] or []
    return overlay_mtu.oversized(networks, services, remote_nodes, tunnel_mtu)
