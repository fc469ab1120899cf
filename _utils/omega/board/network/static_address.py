"""Sets the board's static address. The board rolls back unless the workstation confirms the change.

`ConfigureNetwork` validates the settings, probes the address and gateway with ARP, writes the files and arms the
rollback. The workstation then activates the change and sends `NetworkConfirm` to the new address.
`read_network_status` reports the outcome.
"""

from __future__ import annotations

import ipaddress
import os
import time
from dataclasses import dataclass, field, replace
from typing import Any, Optional

from omega.agent.board import Board
from omega.agent.files import File, apply_all
from omega.agent.step import Diff, Step
from omega.board.network import links, rollback
from omega.board.network.dhcpcd import Dhcpcd
from omega.board.network.netplan import Netplan
from omega.board.network.networkd import Networkd
from omega.board.network.networkmanager import NetworkManager
from omega.board.network.stack import MANUAL_HINT, MARK, InterfaceConfig, NetworkStack, WifiSettings
from omega.board.salt import minion, service
from omega.system import arp, systemctl
from omega.system.errors import Failure
from omega.system.polling import until_clear

STACKS = (NetworkManager, Netplan, Networkd, Dhcpcd)
# cloud-init merges these files in name order; the last one wins.
CLOUD_CONFIG = "/etc/cloud/cloud.cfg.d/zz-rpiomega-network.cfg"
ACTIVATION_TIMEOUT = 15  # seconds; the activation timer fires after one, but later on a busy board
SETTLE_TIMEOUT = 8.0  # seconds until the old lease is gone and the new route exists


@dataclass(frozen=True)
class NetworkResult:
    """The result of `ConfigureNetwork`. The last four fields are set only if a change awaits confirmation.

    :param stack: the network stack that configures `interface`, such as networkmanager
    :param before: the interface's addresses before the change
    :param pending: the token of the change
    :param activate_command: the shell command that activates the change
    :param timeout: seconds from arming until the rollback
    :param remaining: seconds left until the rollback
    """

    stack: str
    interface: str
    before: list[str]
    pending: str = ""
    activate_command: str = ""
    timeout: int = 0
    remaining: float = 0.0


@dataclass(frozen=True)
class NetworkStatus:
    """The result of `read_network_status`.

    :param pending: the token of an unconfirmed change, or ""
    :param outcome: `rollback.outcome` of the requested change; {} if it was not rolled back
    """

    hostname: str
    addresses: list[str]
    pending: str
    outcome: dict[str, Any]


def detect_stack(board: Board, interface: str) -> NetworkStack:
    """Return the stack that configures an interface; raise Failure unless exactly one supported stack does."""
    owners = [stack for stack in (kind(board, interface) for kind in STACKS) if stack.owns()]
    if len(owners) > 1:
        cause = f"{' and '.join(stack.name for stack in owners)} both configure {interface}"
        raise Failure(cause, "disable one of them (`systemctl disable --now ...`)")
    if not owners:
        cause = f"{interface} is configured by none of {', '.join(kind.name for kind in STACKS)}"
        raise Failure(cause, f"switch to one of them (ifupdown is not supported), or {MANUAL_HINT}")
    return owners[0]


def resolve_pending(board: Board) -> bool:
    """Confirm or roll back a change left by an interrupted run; return True if it was confirmed."""
    change = rollback.pending(board)
    if not change:
        return False
    # Before activation the address proves nothing: the DHCP server may have leased the same address to the board.
    if change.get("began") and change["target"].partition("/")[0] == links.ssh_server_address():
        # The workstation was interrupted before it confirmed the change; now it is connected to the new address.
        NetworkConfirm(change["token"]).on(board).apply()
        return True
    board.log("rolling back the unconfirmed address change of an earlier run")
    rollback.roll_back(board)
    return False


def leftover_lease_error(interface: str, leased: list[links.Address]) -> Failure:
    """Return the error for a DHCP lease that persists although the configuration is static."""
    cause = f"{interface} has {', '.join(map(str, leased))} in addition to the static address"
    return Failure(
        cause, "disable the DHCP client (`pgrep -a dhc` on the board lists it), then run the bootstrap again"
    )


@dataclass
class ConfigureNetwork(Step[NetworkResult]):
    """Writes the static address and arms the rollback, without activating the change.

    :param gateway: default: the current gateway
    :param dns: default: the gateway
    :param interface: default: the interface in use
    :param timeout: seconds until the board rolls back an unconfirmed change
    """

    step_name = "network"

    address: str
    prefix: int
    gateway: str = ""
    dns: list[str] = field(default_factory=list)
    interface: str = ""
    wifi: Optional[WifiSettings] = None
    timeout: int = 120

    _result = NetworkResult("", "", [])
    _armed = 0.0

    def check(self) -> Diff:
        self._prepare()
        diff = Diff()
        for file in self._files():
            diff += file.diff(self.board)
        current = links.addresses(self.board, self.config.interface)
        diff += self._runtime_diff(current, bool(diff))
        if rollback.pending(self.board) and not diff:
            diff.add("confirm the active address")
        self._result = replace(self._result, before=[found.address for found in current])
        if diff:
            self._check_prefix(current)
            if any(found.address == self.config.address for found in current):
                self._check_gateway({})
            else:
                self._check_address_free()
        return diff

    def _prepare(self) -> None:
        board = self.board
        interface = links.choose(board, self.interface, self.address)
        links.check_supported(board, interface)
        gateway = self.gateway or next((via for via, name in links.default_routes(board) if name == interface), "")
        if not gateway:
            raise Failure(f"{interface} has no default gateway", "set network.gateway in the site file")
        wifi = self.wifi if links.wireless(interface) else None
        self.config = InterfaceConfig(
            interface, self.address, self.prefix, gateway, tuple(self.dns or [gateway]),
            links.wireless(interface), wifi,
        )  # fmt: skip
        if ipaddress.ip_address(gateway) not in self.config.network:
            cause = f"the gateway {gateway} is not in {self.config.network}"
            raise Failure(cause, "correct the node's address, network.prefix or network.gateway in the site file")
        self.stack = detect_stack(board, interface)
        board.log(f"network stack: {self.stack.name} on {interface}")  # a bug report needs it if the board is lost
        self._result = replace(self._result, stack=self.stack.name, interface=interface)

    def _files(self) -> list[File]:
        files = self.stack.files(self.config)
        if self.board.exists("/etc/cloud"):
            # Otherwise cloud-init regenerates the network configuration when it detects a new instance.
            files.append(File(CLOUD_CONFIG, f"{MARK}\nnetwork: {{config: disabled}}\n"))
        return files

    def _runtime_diff(self, current: list[links.Address], files_differ: bool) -> Diff:
        """Return how the kernel's addresses and default route differ from the desired configuration."""
        diff = Diff()
        config = self.config
        matching = any((found.address, found.prefix) == (config.address, config.prefix) for found in current)
        leased = [found for found in current if found.dynamic]
        routed = (config.gateway, config.interface) in links.default_routes(self.board)
        if matching and leased and not files_differ and not rollback.pending(self.board):
            raise leftover_lease_error(config.interface, leased)
        if not matching or leased:
            now = ", ".join(map(str, current)) or "none"
            diff.add(f"address of {config.interface} ({self.stack.name}): {now} -> {config.cidr}")
        elif not routed:
            diff.add(f"default route via {config.gateway} on {config.interface}")
        elif files_differ:
            diff.add(f"{config.interface} stays at {config.cidr}")
        return diff

    def _check_prefix(self, current: list[links.Address]) -> None:
        config = self.config
        for found in current:
            same = ipaddress.ip_address(config.address) in found.network
            if found.dynamic and same and found.prefix != config.prefix:
                cause = f"the DHCP server assigns prefix /{found.prefix}, but the site file has /{config.prefix}"
                raise Failure(cause, f"set network.prefix to {found.prefix}, or correct the DHCP server")

    def _check_address_free(self) -> None:
        config = self.config
        self.board.log(f"probing {config.address} and {config.gateway} with ARP")
        holders = self._probe([config.address, config.gateway], stop_early=False)
        if config.address in holders:
            other = links.with_mac(holders[config.address])
            if other:
                cause = f"{other} of this board already has {config.address} on the same network"
                raise Failure(cause, f"set `interface: {other}`, or give the node another address")
            cause = f"{config.address} is already in use by {holders[config.address]}"
            hint = f"give the node another address, or find that device (`ip neigh show {config.address}`)"
            raise Failure(cause, hint)
        self._check_gateway(holders)

    def _check_gateway(self, holders: dict[str, str]) -> None:
        gateway = self.config.gateway
        sender = self._result.before[0] if self._result.before else arp.UNSPECIFIED
        if gateway not in holders and gateway not in self._probe([gateway], stop_early=True, sender=sender):
            cause = f"the gateway {gateway} does not reply on {self.config.interface}"
            now = [via for via, name in links.default_routes(self.board) if name == self.config.interface]
            hint = f"the current gateway is {now[0]}" if now and now[0] != gateway else "check that the router is on"
            raise Failure(cause, f"check network.gateway in the site file; {hint}")

    def _probe(self, addresses: list[str], stop_early: bool, sender: str = arp.UNSPECIFIED) -> dict[str, str]:
        interface = self._probe_interface()
        if not interface:
            self.notes.append(f"could not check whether {addresses[0]} is in use: {self.config.interface} has no link")
            return {self.config.gateway: ""}
        try:
            return arp.probe(interface, links.mac(interface), addresses, sender, stop_early)
        except OSError as error:
            cause = f"cannot send ARP packets on {interface}: {error.strerror}"
            raise Failure(cause, "check the cable or the Wi-Fi connection") from None

    def _probe_interface(self) -> str:
        """Return the interface to probe from. If Wi-Fi is not connected yet, use another on the same network."""
        if links.carrier(self.config.interface) or not self.config.wifi:
            return self.config.interface
        for name in links.all_interfaces():
            current = links.addresses(self.board, name) if links.carrier(name) else []
            if any(ipaddress.ip_address(found.address) in self.config.network for found in current):
                return name
        return ""

    def apply(self) -> None:
        if resolve_pending(self.board) and not self.check():
            return
        files = [file for file in self._files() if file.diff(self.board)]
        self._reconnect_minion()
        self._armed = time.monotonic()
        pending = rollback.arm(self.board, self.stack, self.config, files, self.timeout)
        self._result = replace(
            self._result, pending=pending, activate_command=rollback.activate_command(), timeout=self.timeout
        )
        apply_all(self.board, files)
        os.sync()

    def _reconnect_minion(self) -> None:
        """Schedule a restart of the minion if the address changes."""
        # Its connections from the old address hang until the kernel times them out minutes later.
        if self.config.address not in self._result.before and self.board.exists(minion.CONF):
            service.restart_later(self.board, minion.UNIT)

    def verify(self) -> None:
        """Check that the files are written and the rollback is armed; the workstation activates the change later."""
        if not self._result.pending:
            return
        for file in self._files():
            if file.diff(self.board):
                rollback.roll_back(self.board)
                raise Failure(f"{file.path} still differs after it was written", "see this node's log")
        timer = systemctl.query("is-active", f"{rollback.TIMER}.timer")
        if timer.returncode:
            rollback.roll_back(self.board)
            raise Failure(f"the rollback timer is not running ({timer.error})", "see this node's log")
        self._result = replace(self._result, remaining=self._result.timeout - (time.monotonic() - self._armed))

    def result(self) -> NetworkResult:
        return self._result


@dataclass
class NetworkConfirm(Step[None]):
    """Disarms the rollback. Sent over a connection to the new address, which proves that it works.

    :param token: `NetworkResult.pending`
    """

    step_name = "network_confirm"

    token: str

    def check(self) -> Diff:
        diff = Diff()
        diff.add("keep the new address")
        return diff

    def apply(self) -> None:
        # If the address is unchanged, the workstation may reconnect before the activation, which needs the lock.
        if until_clear(self._awaits_activation, ACTIVATION_TIMEOUT):
            raise Failure("the address change was not started", "run the bootstrap again")
        with rollback.locked():
            change = rollback.pending(self.board)
            if not change or change["token"] != self.token:
                why = rollback.outcome(self.board).get("why", "another run has replaced the change")
                raise Failure(f"the confirmation came too late: {why}", "run the bootstrap again")
            address, _, prefix = change["target"].partition("/")
            reached = links.ssh_server_address()
            if reached and reached != address:
                raise Failure(f"the board was reached at {reached}, not at {address}", "see this node's log")
            current = links.addresses(self.board, change["interface"])
            if not any((found.address, found.prefix) == (address, int(prefix)) for found in current):
                now = ", ".join(map(str, current)) or "none"
                raise Failure(f"{change['interface']} has {now}, not {change['target']}", "see this node's log")
            self._check_no_lease(change["interface"])
            self._check_default_route(change["gateway"], change["interface"])
            rollback.disarm(self.board)

    def _awaits_activation(self) -> bool:
        change = rollback.pending(self.board)
        return change is not None and change["token"] == self.token and not change.get("began")

    def _check_no_lease(self, interface: str) -> None:
        """Raise Failure if a DHCP lease persists: every later run would report a change."""

        def leased() -> list[links.Address]:
            return [found for found in links.addresses(self.board, interface) if found.dynamic]

        left = until_clear(leased, SETTLE_TIMEOUT)
        if left:
            raise leftover_lease_error(interface, left)

    def _check_default_route(self, gateway: str, interface: str) -> None:
        """Raise Failure if the default route is missing. A workstation in the same network would not notice."""
        if until_clear(lambda: (gateway, interface) not in links.default_routes(self.board), SETTLE_TIMEOUT):
            hint = f"remove the setting that suppresses the route, such as never-default or nogateway, or {MANUAL_HINT}"
            raise Failure(f"{interface} has no default route via {gateway}", hint)

    def verify(self) -> None:
        if rollback.pending(self.board):
            raise Failure("the change is still not confirmed", "see this node's log")


def read_network_status(board: Board, token: str = "", interface: str = "", address: str = "") -> NetworkStatus:
    """Return an interface's addresses and the state of an address change.

    :param token: `NetworkResult.pending`, or ""
    :param address: selects the interface if `interface` is empty
    """
    change = rollback.pending(board)
    outcome = rollback.outcome(board)
    interface = links.choose(board, interface, address)
    return NetworkStatus(
        hostname=os.uname().nodename,
        addresses=[found.address for found in links.addresses(board, interface)],
        pending=change["token"] if change else "",
        outcome=outcome if outcome.get("token") == token else {},
    )
