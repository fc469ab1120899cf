"""
The WireGuard tunnel between the nodes at home and the remote nodes. Standard library only.

Every node at home dials every remote node, so no port is opened at home. A node uses its one cluster address inside the
tunnel too, so nothing that Salt, Consul or the swarm advertises changes. A remote minion needs the tunnel to reach its
master, so the bootstrap sets it up; the state `wireguard` maintains it. Both use this module.

wg-quick uses the kernel's module, or else wireguard-go. Sources: wg(8), wg-quick(8).
"""

from __future__ import annotations

import dataclasses
import glob
import hashlib
import ipaddress
import os
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from omega.board.network import address_ranges
from omega.system import files, formats, process, systemctl
from omega.system.errors import Failure

INTERFACE = "wg-rpiomega"
CONFIG = f"/etc/wireguard/{INTERFACE}.conf"  # has the private key, which never leaves the node
UNIT = f"wg-quick@{INTERFACE}.service"
DROP_IN = f"/etc/systemd/system/{UNIT}.d/rpiomega.conf"
RECORDS = "wireguard"  # a folder in the master's secrets, with one Peer for each node
PORT = 51900  # UDP, on remote nodes; not WireGuard's customary 51820, which a VPS may already use
KEEPALIVE = 15  # seconds; keeps the home router's NAT mapping, and limits the delay after its address changes
DEFAULT_MTU = 1380  # WireGuard's 80 bytes below the 1460 of Google Cloud and DS-Lite
TIMEOUT = 120  # seconds for one command
# With offloads, wireguard-go merges the datagrams of a flow (GRO), and the firewall sees only the first one: a forged
# VXLAN packet would pass behind a valid one. It uses none on a device without IFF_VNET_HDR (tun/tun_linux.go).
LAUNCHER = "/usr/local/lib/rpiomega/wireguard-go"
_LAUNCHER_TEXT = """\
#!/usr/bin/python3 -I
# Written by rpiomega. Starts wireguard-go on a device without offloads.
import fcntl, os, struct, sys
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000
device = os.open("/dev/net/tun", os.O_RDWR)
fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", sys.argv[1].encode(), IFF_TUN | IFF_NO_PI))
os.set_inheritable(device, True)
os.execvpe("wireguard-go", ["wireguard-go", sys.argv[1]], {**os.environ, "WG_TUN_FD": str(device)})
"""


@dataclasses.dataclass(frozen=True)
class TunnelPeer:
    """The master's record of a node in the tunnel. `endpoint`: the public IPv4 address of a remote node, else ""."""

    public_key: str
    endpoint: str = ""


def tunnel_network(site: Mapping[str, Any]) -> str:
    """Return the range of the remote nodes' addresses, given the site file's content."""
    configured = (site.get("wireguard") or {}).get("network")
    return configured or address_ranges.for_lan(_master_address(site)).tunnel


def _master_address(site: Mapping[str, Any]) -> str:
    return next(entry["address"] for entry in site["nodes"].values() if "master" in entry.get("roles", ()))


def tunnel_address(name: str, network: str) -> str:
    """Return the cluster address of a remote node. It depends only on the node's name and the tunnel's network."""
    hosts = ipaddress.IPv4Network(network, strict=False)
    digest = int.from_bytes(hashlib.sha256(name.encode()).digest()[:8], "big")
    return str(hosts[1 + digest % (hosts.num_addresses - 2)])


def record_path(secrets: str, name: str) -> str:
    """Return the path of a node's Peer, given that of the master's secrets."""
    return os.path.join(secrets, RECORDS, f"{name}.json")


def write_peer(secrets: str, name: str, peer: TunnelPeer) -> None:
    """Record a node's Peer in the master's secrets."""
    folder = os.path.join(secrets, RECORDS)
    os.makedirs(folder, 0o700, exist_ok=True)
    files.inherit_owner(folder, secrets)
    files.write(record_path(secrets, name), formats.TUNNEL_PEER.dumps(dataclasses.asdict(peer)) + "\n", 0o600, secrets)


def read_peers(secrets: str) -> dict[str, TunnelPeer]:
    """Return node -> Peer for all records in the master's secrets."""
    peers = {}
    for path in sorted(glob.glob(record_path(glob.escape(secrets), "*"))):
        name = os.path.basename(path).removesuffix(".json")
        peers[name] = TunnelPeer(**formats.TUNNEL_PEER.loads(files.read(path) or "", path))
    return peers


def routes(site: Mapping[str, Any], remote: bool) -> list[str]:
    """
    Return the ranges that a node routes into the tunnel. They do not depend on the peers, so a reload suffices.

    :param site: the site file's content
    :param remote: whether the node is a remote node
    """
    ranges = [tunnel_network(site)]
    if remote:
        ranges.append(f"{_master_address(site)}/{(site.get('network') or {}).get('prefix', 24)}")
    return [str(ipaddress.IPv4Network(text, strict=False)) for text in ranges]


def render(site: Mapping[str, Any], peers: Mapping[str, TunnelPeer], name: str) -> str:
    """
    Return a node's configuration without its private key; "" if the node has no peer.

    :param site: the site file's content, with the addresses of the remote nodes
    :param peers: the master's records; those of nodes that are not in the site are ignored
    """
    members = {node: peers[node] for node in site["nodes"] if node in peers}
    own = members.pop(name, None)
    others = {node: peer for node, peer in members.items() if own and (own.endpoint or peer.endpoint)}
    if not own or not others:
        return ""
    lines = [
        # The kernel takes the source of VXLAN packets from the outgoing interface, and peers accept only the advertised
        # address (moby#53004). A route with `src` would disappear whenever the LAN interface loses its address.
        f"Address = {site['nodes'][name]['address']}/32",
        f"MTU = {(site.get('wireguard') or {}).get('mtu', DEFAULT_MTU)}",
    ]
    if own.endpoint:
        lines.append(f"ListenPort = {PORT}")
    lines.append("Table = off")
    lines += [f"PostUp = ip route add {network} dev %i" for network in routes(site, bool(own.endpoint))]
    for node, peer in others.items():
        lines += ["", "[Peer]", f"# {node}", f"PublicKey = {peer.public_key}"]
        lines.append(f"AllowedIPs = {site['nodes'][node]['address']}/32")
        if peer.endpoint:
            lines += [f"Endpoint = {peer.endpoint}:{PORT}", f"PersistentKeepalive = {KEEPALIVE}"]
    return "\n".join(lines) + "\n"


# -- on a node ----------------------------------------------------------------------------------------------


def public_key() -> str:
    """Return this node's public key; "" if it has no key yet."""
    key = _private_key()
    return _run("wg", "pubkey", stdin=key) if key else ""


def generate_key() -> None:
    """Generate this node's private key."""
    files.write(CONFIG, _with_key("", _run("wg", "genkey")), 0o600)


def pending(config: str) -> list[str]:
    """
    Return what `configure` would change. Neither the key nor any part of the file is included.

    :param config: the result of `render`
    :raises Failure: the node has no key
    """
    changes = [f"write {path}" for path, file in _files(config).items() if files.read(path) != file.text]
    if not systemctl.is_enabled(UNIT):
        changes.append(f"enable {UNIT}")
    shown = process.run(["wg", "show", INTERFACE, "allowed-ips"], TIMEOUT)
    desired = re.findall(r"PublicKey = (\S+)\nAllowedIPs = (\S+)", config)
    if shown.returncode or _interface(files.read(CONFIG) or "") != _interface(_files(config)[CONFIG].text):
        changes.append(f"restart {UNIT}")
    elif changes or set(desired) != {tuple(line.split()) for line in shown.stdout.splitlines()}:
        changes.append(f"reload {UNIT}")  # keeps the sessions of the other peers
    return changes


def configure(config: str) -> list[str]:
    """
    Bring the tunnel up with a configuration, and return the changes. Arguments and errors are those of `pending`.

    :raises Failure: also if the tunnel does not start
    """
    changes = pending(config)
    if changes:
        for path, file in _files(config).items():
            files.write(path, file.text, file.mode)
        systemctl.must("enable", UNIT)  # also reloads systemd
        systemctl.must("restart" if f"restart {UNIT}" in changes else "reload-or-restart", UNIT)
    return changes


@dataclass(frozen=True)
class _File:
    text: str
    mode: int


def _files(config: str) -> dict[str, _File]:
    key = _private_key()
    if not key:
        raise Failure(f"{CONFIG} has no private key", "run `rpiomega bootstrap` for this node")
    drop_in = "# Written by rpiomega.\n[Unit]\nBefore=docker.service salt-minion.service\n"
    drop_in += f"[Service]\nEnvironment=WG_QUICK_USERSPACE_IMPLEMENTATION={LAUNCHER}\n"
    return {
        CONFIG: _File(_with_key(config, key), 0o600),
        DROP_IN: _File(drop_in, 0o644),
        LAUNCHER: _File(_LAUNCHER_TEXT, 0o755),
    }


def _with_key(config: str, key: str) -> str:
    return f"# Written by rpiomega.\n[Interface]\nPrivateKey = {key}\n{config}"


def _private_key() -> str:
    match = re.search(r"^PrivateKey = (\S+)$", files.read(CONFIG) or "", re.MULTILINE)
    return match[1] if match else ""


def _interface(text: str) -> str:
    return text.partition("[Peer]")[0]


def _run(*command: str, stdin: str = "") -> str:
    result = process.run(command, TIMEOUT, stdin)
    if result.returncode:
        raise Failure(f"`{' '.join(command)}` failed: {result.error}", f"on the node: journalctl -u {UNIT}")
    return result.stdout.strip()
