"""The board's static address, as the site file says. The board restores the old one unless the change is confirmed.

Three steps make one change. `network` checks the values and, by ARP, the network; it writes the files and prepares the
rollback. The workstation starts the change, and sends `network_confirm` to the new address. `network_status` reports
the result.
"""

from __future__ import annotations

import glob
import ipaddress
import os
import re
import time
from dataclasses import dataclass, field, replace
from typing import Any, Optional

from omega.core.polling import until_clear
from rpiomega.node import service
from rpiomega.node.board import Board
from rpiomega.node.errors import StepError
from rpiomega.node.files import File, apply_all
from rpiomega.node.network import arp, device, ifupdown, links, rollback
from rpiomega.node.network.dhcpcd import Dhcpcd
from rpiomega.node.network.netplan import Netplan
from rpiomega.node.network.networkd import Networkd
from rpiomega.node.network.networkmanager import NetworkManager
from rpiomega.node.network.stack import MARK, Stack, Wanted, Wifi
from rpiomega.node.step import Diff, Step
from rpiomega.node.steps import minion

STACKS = (NetworkManager, Netplan, Networkd, Dhcpcd)
# cloud-init merges these by name, the last one counts.
CLOUD = "/etc/cloud/cloud.cfg.d"
CLOUD_NAMES = ("99-rpiomega-network.cfg", "99_rpiomega-network.cfg", "zz-rpiomega-network.cfg")
RANGE = (20, 900)
BEGINS = 15  # seconds to wait until a change has begun: its timer is set to one, but a busy board is slower
LEASE_GONE = 8.0  # seconds in which the stack in force has to give its old lease up


@dataclass(frozen=True)
class NetworkResult:
    """`stack`: what configures the `interface`, such as networkmanager; `before`: its addresses before the change.

    Of a change that has to be confirmed: `pending`: its token; `go`: the shell command that starts it; `timeout`:
    seconds after which the board restores the old configuration; `left`: how many of them are left.
    """

    stack: str
    interface: str
    before: list[str]
    pending: str = ""
    go: str = ""
    timeout: int = 0
    left: float = 0.0


@dataclass(frozen=True)
class NetworkStatus:
    """`pending`: token of a change that is not confirmed yet, or empty; `outcome`: how the change of the given token
    was taken back (rpiomega.node.network.rollback.outcome), {} if it was not.
    """

    hostname: str
    addresses: list[str]
    pending: str
    outcome: dict[str, Any]


def owner(board: Board, interface: str) -> Stack:
    """Return what configures an interface now; raise StepError if nothing known does, or two do."""
    found = [stack for stack in (kind(board, interface) for kind in STACKS) if stack.owns()]
    other, boot = ifupdown.stanza(board, interface)
    names = [stack.name for stack in found] + ([f"ifupdown ({other})"] if other and boot and board.has("ifup") else [])
    if found and len(names) > 1:
        hint = f"remove {interface} from {other}" if other else "disable one of them (`systemctl disable --now ...`)"
        raise StepError(f"{' and '.join(names)} both configure {interface}", hint)
    if found:
        return found[0]
    known = ", ".join(kind.name for kind in STACKS)
    cause = f"{interface} is configured by none of {known}"
    if other:
        cause = f"{interface} is configured in {other} (ifupdown), which is not supported"
    hint = "hand it to one of them, or write `network.manage: false` into the site file and set the address yourself"
    raise StepError(cause, hint)


def cloud_file(board: Board) -> str:
    """Return the path of our file for cloud-init: it has to sort after each other one that has a network section."""
    present = [os.path.basename(path) for path in glob.glob(f"{glob.escape(board.path(CLOUD))}/*.cfg")]
    others = [name for name in present if name not in CLOUD_NAMES]
    network = re.compile(r"^network\s*:", re.M)
    last = max((name for name in others if network.search(board.read(f"{CLOUD}/{name}") or "")), default="")
    found = next((name for name in CLOUD_NAMES if name > last), "")
    if not found:
        raise StepError(f"{CLOUD}/{last} configures the network for cloud-init", "remove its section `network`")
    return f"{CLOUD}/{found}"


def refuse_nonsense(wanted: Wanted, others: dict[str, str]) -> None:
    """Raise StepError if the wanted values cannot be right, whatever the board is."""
    address, gateway = ipaddress.ip_address(wanted.address), ipaddress.ip_address(wanted.gateway)
    network = wanted.network
    span = f"{network} contains {network[1]} to {network[-2]}"
    for what, value in (("address", address), ("gateway", gateway)):
        if value not in network:
            raise StepError(f"the {what} {value} is not in {network}", f"correct network.prefix or the {what}")
        if value in (network.network_address, network.broadcast_address):
            raise StepError(f"the {what} {value} is no host address", f"{span}: correct the site file")
    if address == gateway:
        raise StepError(f"{address} is the gateway's address", "give the node another one in the site file")
    for name, other in others.items():
        if other == wanted.address:
            raise StepError(f"{address} is the address of {name} too", "give each node its own in the site file")


def settle(board: Board) -> bool:
    """End the change that an earlier run left unconfirmed, if there is one; return whether its address stays."""
    waiting = rollback.pending(board)
    if not waiting:
        return False
    # Without `began` the address proves nothing: the DHCP server may have given the board the same one before.
    if waiting.get("began") and waiting["target"].partition("/")[0] == links.reached_at():
        # The workstation was interrupted before it confirmed the change; now it is connected to the new address.
        NetworkConfirm(waiting["token"]).on(board).apply()
        return True
    board.log("an unconfirmed change of an earlier run is taken back first")
    rollback.back(board)
    return False


def beside(interface: str, leased: list[links.Address]) -> StepError:
    """Return the error for a lease that stays although the files in force say that there is none."""
    clients = links.dhcp_clients(interface)
    cause = f"{interface} has {', '.join(map(str, leased))} beside the static address"
    if not clients:
        return StepError(f"{cause}: another DHCP client gave it", "stop that client, then run the bootstrap again")
    return StepError(f"{cause}, from {', '.join(clients)}", f"disable {clients[0].split()[0]}, run the bootstrap again")


@dataclass
class Network(Step[NetworkResult]):
    """Writes the static address and prepares the rollback; nothing is effective yet.

    :param gateway: empty: the gateway in use
    :param dns: empty: the gateway
    :param interface: empty: the interface in use
    :param others: name -> address of all other nodes
    :param timeout: seconds until the board restores its old configuration, unless the new one is confirmed
    """

    step_name = "network"

    address: str
    prefix: int
    gateway: str = ""
    dns: list[str] = field(default_factory=list)
    interface: str = ""
    wifi: Optional[Wifi] = None
    others: dict[str, str] = field(default_factory=dict)
    timeout: int = 120

    _result = NetworkResult("", "", [])
    _armed = 0.0

    def check(self) -> Diff:
        self._prepare()
        diff = Diff()
        for file in self._files():
            diff += file.diff(self.board)
        have = links.addresses(self.board, self.wanted.interface)
        diff += self._effective(have, bool(diff))
        if rollback.pending(self.board) and not diff:
            diff.add("confirm the address that is in force already")
        self._result = replace(self._result, before=[found.address for found in have])
        if diff:
            self._refuse_prefix(have)
            if any(found.address == self.wanted.address for found in have):
                self._gateway_answers({})
            else:
                self._ask_the_wire()
        return diff

    def _prepare(self) -> None:
        board = self.board
        interface = links.choose(board, self.interface, self.address)
        device.refuse(board, interface)
        gateway = self.gateway or next((via for via, name in links.default_routes(board) if name == interface), "")
        if not gateway:
            raise StepError("no gateway is known", "write `gateway:` into section network of the site file")
        wifi = self.wifi if links.wireless(interface) else None
        self.wanted = Wanted(
            interface, self.address, self.prefix, gateway, tuple(self.dns or [gateway]),
            links.wireless(interface), wifi,
        )  # fmt: skip
        refuse_nonsense(self.wanted, self.others)
        self.stack = owner(board, interface)
        self._result = replace(self._result, stack=self.stack.name, interface=interface)

    def _files(self) -> list[File]:
        wanted = self.stack.files(self.wanted)
        if self.board.exists("/etc/cloud"):
            # Else cloud-init writes its own again when the card meets another board or a new instance.
            wanted.append(File(cloud_file(self.board), f"{MARK}\nnetwork: {{config: disabled}}\n"))
        return wanted

    def _effective(self, have: list[links.Address], anyway: bool) -> Diff:
        """Return how the kernel's addresses differ; `anyway`: the files differ too."""
        diff, wanted = Diff(), self.wanted
        fits = any((found.address, found.prefix) == (wanted.address, wanted.prefix) for found in have)
        leased = [found for found in have if found.dynamic]
        routed = (wanted.gateway, wanted.interface) in links.default_routes(self.board)
        if fits and leased and not anyway and not rollback.pending(self.board):
            raise beside(wanted.interface, leased)
        if not fits or leased:
            now = ", ".join(map(str, have)) or "none"
            diff.add(f"address of {wanted.interface} ({self.stack.name}): {now} -> {wanted.cidr}")
        elif not routed:
            diff.add(f"default route by {wanted.gateway} through {wanted.interface}")
        elif anyway:
            diff.add(f"{wanted.interface} stays at {wanted.cidr}")
        return diff

    def _refuse_prefix(self, have: list[links.Address]) -> None:
        wanted = self.wanted
        for found in have:
            same = (
                ipaddress.ip_address(wanted.address)
                in ipaddress.ip_interface(f"{found.address}/{found.prefix}").network
            )
            if found.dynamic and same and found.prefix != wanted.prefix:
                cause = f"the network's DHCP server says /{found.prefix}, the site file says /{wanted.prefix}"
                raise StepError(cause, f"write `prefix: {found.prefix}`, or correct the DHCP server")

    def _ask_the_wire(self) -> None:
        wanted = self.wanted
        self.board.log(f"asking the wire for {wanted.address} and {wanted.gateway} (ARP)")
        held = self._look([wanted.address, wanted.gateway], False)
        if wanted.address in held:
            other = links.named(held[wanted.address])
            if other:
                cause = f"{other} of this board has {wanted.address}, and is in the same network"
                raise StepError(cause, f"write `interface: {other}`, or give the node another address for the move")
            cause = f"{wanted.address} is in use already, by {held[wanted.address]}"
            raise StepError(
                cause, f"give the node another address, or find that device (`ip neigh show {wanted.address}`)"
            )
        self._gateway_answers(held)

    def _gateway_answers(self, held: dict[str, str]) -> None:
        gateway = self.wanted.gateway
        if gateway not in held and gateway not in self._look([gateway], True, self._result.before[:1]):
            cause = f"nothing answers for the gateway {gateway} on {self.wanted.interface}"
            now = [via for via, name in links.default_routes(self.board) if name == self.wanted.interface]
            hint = f"the board uses {now[0]} now" if now and now[0] != gateway else "is the router on?"
            raise StepError(cause, f"correct network.gateway of the site file; {hint}")

    def _look(self, wanted: list[str], early: bool, own: list[str] | None = None) -> dict[str, str]:
        interface = self._window()
        if not interface:
            why = f"{self.wanted.interface} has no link yet"
            self.notes.append(f"{why}, so it was not checked whether {wanted[0]} is in use")
            return {self.wanted.gateway: ""}
        try:
            return arp.look(interface, links.mac(interface), wanted, (own or [arp.NOBODY])[0], early)
        except OSError as error:
            cause = f"{interface} takes no ARP packets: {error.strerror}"
            raise StepError(cause, "is the cable in, is the Wi-Fi connected?") from None

    def _window(self) -> str:
        """Return the interface for ARP: another one in the wanted network if the Wi-Fi is not connected yet."""
        if links.carrier(self.wanted.interface) or not self.wanted.wifi:
            return self.wanted.interface
        for name in sorted(os.listdir("/sys/class/net")):
            have = links.addresses(self.board, name) if links.carrier(name) else []
            if any(ipaddress.ip_address(found.address) in self.wanted.network for found in have):
                return name
        return ""

    def apply(self) -> None:
        if settle(self.board) and not self.check():
            return
        low, high = RANGE
        timeout = min(max(self.timeout, low), high)
        files = [file for file in self._files() if file.diff(self.board)]
        self._reconnect_minion()
        self._armed = time.monotonic()
        pending = rollback.arm(self.board, self.stack, self.wanted, files, timeout)
        self._result = replace(self._result, pending=pending, go=rollback.go_command(), timeout=timeout)
        apply_all(self.board, files)
        os.sync()

    def _reconnect_minion(self) -> None:
        """Have the step `minion` restart a minion that gets another address."""
        # Its connections from the old one stay open, and silent, until the kernel gives them up minutes later.
        if self.wanted.address not in self._result.before and self.board.exists(minion.CONF):
            service.restart_later(self.board, minion.UNIT)

    def verify(self) -> None:
        """Check that the files are written and the rollback is prepared; the workstation starts the change later."""
        if not self._result.pending:
            return
        for file in self._files():
            if file.diff(self.board):
                rollback.back(self.board)
                raise StepError(f"{file.path} is not what was written", "see this node's log")
        timer = self.board.shell.run(["systemctl", "is-active", f"{rollback.TIMER}.timer"])
        if timer.code:
            rollback.back(self.board)
            raise StepError(f"the timer that would go back does not run ({timer.last})", "see this node's log")
        self._result = replace(self._result, left=self._result.timeout - (time.monotonic() - self._armed))

    def result(self) -> NetworkResult:
        return self._result


@dataclass
class NetworkConfirm(Step[None]):
    """Removes the rollback. Sent over a connection to the new address, which proves that it works.

    :param token: `NetworkResult.pending`
    """

    step_name = "network_confirm"

    token: str

    def check(self) -> Diff:
        diff = Diff()
        diff.add("keep the new address")
        return diff

    def apply(self) -> None:
        # If the address stays the same, the workstation may be back before the change has begun, which needs the lock.
        if until_clear(self._ahead, BEGINS):
            raise StepError("the address change was not started", "run the bootstrap again")
        with rollback.held():
            waiting = rollback.pending(self.board)
            if not waiting or waiting["token"] != self.token:
                why = rollback.outcome(self.board).get("why", "another run has taken the change over")
                raise StepError(f"too late: {why}", "run the bootstrap again")
            address, _, prefix = waiting["target"].partition("/")
            came = links.reached_at()
            if came and came != address:
                raise StepError(f"the board was reached at {came}, not at {address}", "see this node's log")
            have = links.addresses(self.board, waiting["interface"])
            if not any((found.address, found.prefix) == (address, int(prefix)) for found in have):
                now = ", ".join(map(str, have)) or "none"
                raise StepError(f"{waiting['interface']} has {now}, not {waiting['target']}", "see this node's log")
            self._no_lease(waiting["interface"])
            rollback.disarm(self.board)

    def _ahead(self) -> bool:
        waiting = rollback.pending(self.board)
        return waiting is not None and waiting["token"] == self.token and not waiting.get("began")

    def _no_lease(self, interface: str) -> None:
        """Raise StepError if a lease stays beside the new address: each later run would see a change again."""

        def leased() -> list[links.Address]:
            return [found for found in links.addresses(self.board, interface) if found.dynamic]

        left = until_clear(leased, LEASE_GONE)
        if left:
            raise beside(interface, left)

    def verify(self) -> None:
        if rollback.pending(self.board):
            raise StepError("the change is still not confirmed", "see this node's log")


@dataclass
class ReadNetworkStatus(Step[NetworkStatus]):
    """Returns an interface's addresses and the state of an address change.

    :param token: of the change, or empty
    :param address: identifies the interface if `interface` is empty
    """

    step_name = "network_status"

    token: str = ""
    interface: str = ""
    address: str = ""

    def result(self) -> NetworkStatus:
        waiting, outcome = rollback.pending(self.board), rollback.outcome(self.board)
        interface = links.choose(self.board, self.interface, self.address)
        return NetworkStatus(
            hostname=os.uname().nodename,
            addresses=[found.address for found in links.addresses(self.board, interface)],
            pending=waiting["token"] if waiting else "",
            outcome=outcome if outcome.get("token") == self.token else {},
        )
