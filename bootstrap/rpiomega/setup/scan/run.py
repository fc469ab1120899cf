"""Finds boards on the local network by mDNS, the ARP table and MAC address vendors."""

from __future__ import annotations

import ipaddress
import re
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from omega.board import mark as marks
from rpiomega.errors import NodeError
from rpiomega.remote import boundary, ssh_config
from rpiomega.setup.scan import hosts, mdns
from rpiomega.site import Site

_BOARD_NAME = re.compile(r"^(raspberrypi|rpi|pi\d|odroid|armbian|rock|nanopi|orangepi)", re.IGNORECASE)
# Raspberry Pi OS and Armbian add a suffix to the version of their OpenSSH package.
_BOARD_BANNER = re.compile(r"raspbian|\+rpt|\+rpi|armbian", re.IGNORECASE)
FACTS_TIMEOUT = 12.0
MAX_FACTS_BYTES = 1 << 20
# One line for each fact, then the mark. The kernel and udev give Wi-Fi interfaces names that begin with wl.
FACT_LINES = 7
FACTS_SCRIPT = (
    "tr -d '\\000' </proc/device-tree/model 2>/dev/null; echo; "
    "sed -n 's/^BOARD_NAME=//p' /etc/armbian-release 2>/dev/null | tr -d '\"\\n'; echo; "
    '. /etc/os-release; echo "$PRETTY_NAME"; uname -m; hostname; '
    # Containers, such as the lab's Pis, share their host's boot ID, but not a network namespace.
    'echo "$(cat /proc/sys/kernel/random/boot_id) $(readlink /proc/self/ns/net)"; '
    """ip -o -4 address | awk '$2 ~ /^wl/ { sub("/.*", "", $4); printf "%s ", $4 }'; echo; """
    f"{marks.SHOW}"
)


@dataclass
class ScannedHost:
    """A discovered host.

    `ssh` is a state from `hosts.banners`. `login` is "key", "key refused", "failed", "no answer", or "" if not tried.
    `node` is the host's name in the site file, if any. `wireless` says whether `address` is on Wi-Fi, and
    `other_addresses` are those at which the same board has answered too. These two and `boot_id` need a login.
    """

    address: str
    names: list[str] = field(default_factory=list)
    mac: str = ""
    vendor: str = ""
    ssh: str = ""
    banner: str = ""
    login: str = ""
    model: str = ""
    system: str = ""
    machine: str = ""
    node: str = ""
    boot_id: str = ""
    wireless: bool = False
    other_addresses: list[str] = field(default_factory=list)

    @property
    def board(self) -> bool:
        """Return whether the host appears to be a single-board computer."""
        named = any(_BOARD_NAME.match(name) for name in self.names)
        return bool(self.vendor or self.node or self.model or named or _BOARD_BANNER.search(self.banner))

    def as_dict(self) -> dict[str, Any]:
        """Return the host as JSON data."""
        return asdict(self) | {"board": self.board}


@dataclass(frozen=True)
class SshLogin:
    """SSH login settings. The scan stores no host keys."""

    user: str
    identity: Path | None = None
    port: int = 22


def scan(networks: list[str], timeout: float, login: SshLogin, site: Site | None) -> list[ScannedHost]:
    """Return all discovered hosts, sorted by address. A board with cable and Wi-Fi is one host, if the login works.

    :param networks: networks in CIDR notation; empty for all local networks
    :param timeout: seconds to listen for mDNS responses
    :param site: used to recognize nodes; None without a site file
    :raises NodeError: this machine has no address in the networks
    """
    interfaces = [address for _, address in hosts.interfaces(networks)]
    if not interfaces:
        cause = f"this machine has no address in {', '.join(networks)}" if networks else "no local network found"
        raise NodeError(cause, hosts.wsl_hint() or "select a local network, such as --network 192.168.1.0/24", "scan")
    subnets = [interface.network for interface in interfaces]
    local = sorted({str(interface.ip) for interface in interfaces})
    arp = threading.Thread(target=hosts.fill_arp_table, args=(subnets,), daemon=True)
    arp.start()
    names = mdns.lookup(local, timeout / 2, mdns.discovery_questions()).names
    arp.join(timeout=timeout)
    macs = hosts.neighbours(subnets)
    announced = {address for address in names if any(ipaddress.ip_address(address) in net for net in subnets)}
    addresses = sorted((set(macs) | announced) - set(local), key=ipaddress.ip_address)
    questions = [(mdns.reverse(address), mdns.PTR) for address in addresses]
    for address, reverse_names in mdns.lookup(local, timeout / 2, questions).names.items():
        names.setdefault(address, set()).update(reverse_names)
    # Expect a node at its `host`, because another machine may still use its `address`. `_gather_facts` recognizes a
    # node at any other address by its mark.
    nodes = {node.host or node.address: name for name, node in site.nodes.items()} if site else {}
    banners = hosts.banners(addresses, login.port)
    discovered = [
        ScannedHost(
            address,
            names=sorted(names.get(address, ())),
            mac=macs.get(address, ""),
            vendor=hosts.vendor(macs.get(address, "")),
            ssh=banners[address][0],
            banner=banners[address][1],
            node=nodes.get(address, ""),
        )
        for address in addresses
    ]
    boards = [host for host in discovered if host.ssh == "open" and host.board]
    with ThreadPoolExecutor(max_workers=16) as pool:
        list(pool.map(lambda board: _gather_facts(board, login, site), boards))
    return _merge_boards(discovered)


def _merge_boards(discovered: list[ScannedHost]) -> list[ScannedHost]:
    """Return the hosts with one entry for each boot ID, preferably the cable's.

    The machine ID and the host keys would not do: the copies of a card share them.
    """
    boards: dict[str, ScannedHost] = {}
    for host in sorted(discovered, key=lambda host: host.wireless):
        board = boards.setdefault(host.boot_id or host.address, host)
        if board is not host:
            board.other_addresses.append(host.address)
            board.names += [name for name in host.names if name not in board.names]
            board.node = board.node or host.node
    return sorted(boards.values(), key=lambda host: ipaddress.ip_address(host.address))


def run_script(address: str, login: SshLogin, script: str) -> subprocess.CompletedProcess[str] | None:
    """Log in with the owner's key, and run a shell script that reads facts. Return None if the host does not answer."""
    command = ["ssh", "-T", "-p", str(login.port), "-l", login.user]
    config = ssh_config.effective([*command, "--", address])
    options = {
        **ssh_config.overrides(config),
        **ssh_config.NO_MULTIPLEXING,
        "BatchMode": "yes",
        "ConnectTimeout": 4,
        "StrictHostKeyChecking": "no",
        "UserKnownHostsFile": "/dev/null",
        "GlobalKnownHostsFile": "/dev/null",
        "LogLevel": "ERROR",
        "PreferredAuthentications": "publickey",
    }
    for key, value in options.items():
        command += ["-o", f"{key}={value}"]
    if login.identity:
        command += ["-i", str(login.identity), "-o", "IdentitiesOnly=yes"]
    command += ["--", address, script]
    try:
        return boundary.run(command, ssh_config.environment([config]), address, FACTS_TIMEOUT, MAX_FACTS_BYTES)
    except OSError, NodeError:
        return None


def _gather_facts(host: ScannedHost, login: SshLogin, site: Site | None = None) -> None:
    """Fill in the host's model, operating system and node name."""
    process = run_script(host.address, login, FACTS_SCRIPT)
    if not process:
        host.login = "no answer"
        return
    if process.returncode:
        host.login = "key refused" if "Permission denied" in process.stderr else "failed"
        return
    host.login = "key"
    lines = [line.strip() for line in process.stdout.splitlines()] + [""] * FACT_LINES
    model, armbian_model, system, machine, hostname, boot_id, wireless_addresses = lines[:FACT_LINES]
    mark = marks.parse("\n".join(lines[FACT_LINES:]))
    if site and mark.node in site.nodes and mark.of(site, mark.node):
        host.node = mark.node
    host.model = model or armbian_model
    host.system = system
    host.machine = machine
    host.boot_id = boot_id
    host.wireless = host.address in wireless_addresses.split()
    if hostname and hostname not in host.names:
        host.names.append(hostname)
