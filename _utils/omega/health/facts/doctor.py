"""The read-only functions of `rpiomega doctor`: gather a board's facts, and probe the ports of the other nodes."""

from __future__ import annotations

import contextlib
import subprocess
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Annotated, Any, Optional

from omega.agent import api
from omega.agent.board import Board
from omega.apps.run import replicas, requirements
from omega.apps.run.requirements import Fault
from omega.board import identity, usage
from omega.board.salt import salt_config
from omega.cluster.swarm import overlay_mtu
from omega.cluster.swarm.overlay_mtu import OversizedNetwork
from omega.health.facts import damage, firewall, ports, storage, stored_files, system
from omega.health.facts.firewall import FirewallFacts
from omega.health.facts.ports import Endpoint
from omega.health.facts.storage import FileSystem, WriteLatency
from omega.health.facts.system import BootFacts, ClockFacts, PowerFacts
from omega.health.monitoring import certificates
from omega.system import dockerd, layout
from omega.system.schema import Ipv4Address, Keys, Name, Timestamp

BARRIER_TIMEOUT = 120.0  # seconds to wait for the slowest node
# The other nodes probe this address.
AssignedAddress = Annotated[dict[str, Any], Keys({"address": Ipv4Address, "dynamic": bool})]


@dataclass(frozen=True)
class BoardFacts:
    """The result of `examine_board`. The functions in `omega.health.facts` describe the values.

    :param container: whether the board is a container, which has its host's kernel and clock
    :param certificates: {kind: its earliest expiry}
    """

    container: bool
    machine_id: str
    host_keys: dict[str, str]
    addresses: list[AssignedAddress]
    boot: BootFacts
    memory_mb: int
    power: PowerFacts
    clock: ClockFacts
    file_systems: dict[str, FileSystem]
    latency: WriteLatency
    dns_error: str
    vxlan_error: str
    has_ipvs: bool
    firewall: FirewallFacts
    stopped_units: dict[str, str]
    conflicting_software: list[str]
    unsafe_master_settings: list[str]
    oversized_networks: list[OversizedNetwork] = field(default_factory=list)
    app_faults: dict[Name, Fault] = field(default_factory=dict)
    pool: Optional[replicas.PoolState] = None
    certificates: dict[str, Timestamp] = field(default_factory=dict)
    damage: dict[Name, str] = field(default_factory=dict)
    damaged_files: list[stored_files.DamagedFile] = field(default_factory=list)


def examine_board(board: Board, apt_proxy: str, remote_nodes: list[str], tunnel_mtu: int) -> BoardFacts:
    """Return the facts that `rpiomega doctor` evaluates.

    :param apt_proxy: the site's apt proxy, or ""
    :param remote_nodes: the names of the site's remote nodes if this node is a manager
    :param tunnel_mtu: the MTU of the tunnel to them, in bytes
    """
    docker_root = dockerd.data_root(board.read(layout.DOCKER_CONFIG))  # not from dockerd, which may be what hangs
    return BoardFacts(
        container=board.container(),
        machine_id=(board.read("/etc/machine-id") or "").strip(),
        host_keys=identity.host_keys(board),
        addresses=identity.addresses(board),
        boot=system.boot(board),
        memory_mb=usage.memory_mb(),
        power=system.power(board),
        clock=system.clock(board),
        file_systems=storage.file_systems(board, [docker_root]),
        latency=storage.write_latency(board),
        dns_error=system.dns_error(board, apt_proxy),
        vxlan_error=system.vxlan_error(board),
        has_ipvs=system.has_ipvs(board),
        firewall=firewall.facts(board),
        stopped_units=system.stopped_units(board),
        conflicting_software=system.conflicting_software(board),
        unsafe_master_settings=salt_config.unsafe_master_settings(board),
        oversized_networks=_oversized_networks(board, remote_nodes, tunnel_mtu),
        app_faults=requirements.faults() if board.live else {},
        pool=replicas.read_status() if board.live else None,
        certificates=_certificates() if board.live else {},
        damage=damage.find(board, api.docker_info(board)[0], api.consul(board, "/v1/status/leader")[1]),
        damaged_files=stored_files.find(board),
    )


def _certificates() -> dict[str, float]:
    """Return the expiries up to the first unreadable file, like the metrics."""
    found: dict[str, float] = {}
    with contextlib.suppress(OSError, ValueError, LookupError, subprocess.SubprocessError):
        found.update(certificates.expiries())
    return found


def _oversized_networks(board: Board, remote_nodes: list[str], tunnel_mtu: int) -> list[OversizedNetwork]:
    services = api.docker(board, "/services")[0] if remote_nodes else None
    if services is None:  # `rpiomega status` reports a manager that does not answer
        return []
    networks = api.docker(board, "/networks")[0] or []
    return overlay_mtu.oversized(networks, services, remote_nodes, tunnel_mtu)


def probe_ports(board: Board, address: str, inbound: list[Endpoint], outbound: list[Endpoint]) -> list[str]:
    """Probe other nodes while it answers their probes; return the result of `ports.probe` for each of `outbound`.

    All nodes run this at the same time. Before and after its probes, each node sends the event `barrier`, which
    the workstation acknowledges when all nodes have sent it.

    :param address: this node's address
    :param inbound: this node's ports that the other nodes probe
    """
    with ports.answering(address, inbound), ThreadPoolExecutor(max_workers=64) as pool:
        _wait_for_other_nodes(board)
        results = list(pool.map(ports.probe, outbound))
        _wait_for_other_nodes(board)
    return results


def _wait_for_other_nodes(board: Board) -> None:
    acknowledged = board.acknowledged
    acknowledged.clear()
    board.tell("barrier")
    board.wait("the other nodes", lambda: (acknowledged.is_set(), ""), BARRIER_TIMEOUT, "run the command again")
