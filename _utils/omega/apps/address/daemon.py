"""
`run.py omega.apps.address.daemon`: holds the claimed addresses, and exits when there is no claim.

Each address has a lifetime, which never exceeds the app's lease: the kernel removes it even if all programs hang. A
restart of the daemon interrupts nothing. An address that the node has lost, even briefly, is probed again.
"""

from __future__ import annotations

import fcntl
import json
import time
from pathlib import Path

from omega.apps.address import claims, conntrack, rules
from omega.apps.address.claims import AddressClaim
from omega.apps.address.rules import NodeSettings
from omega.apps.run import lease
from omega.board.network import interface
from omega.board.network.interface import Interface
from omega.system import arp, sd_notify

# In seconds.
INTERVAL = 0.5
LIFETIME = 30
ANNOUNCE_BURST = 3  # after taking an address, it is announced in each round
ANNOUNCE_INTERVAL = 10  # afterwards, because broadcasts get lost, above all on Wi-Fi
PROBE_TIME = 1.0  # short, because the app waits. `deploy` has made the full probe
RENEW_BELOW = 0.85  # of the lifetime that an address could have. Each renewal wakes Avahi and the network manager
NO_LEASE = "the node has no lease"


def lifetime(app: str, claim: AddressClaim) -> int:
    """Return for how many seconds from now this node may hold an address."""
    return int(min(LIFETIME, lease.remaining(app))) if claim.needs_lease else LIFETIME


class AddressHolder:
    """Makes the node's addresses follow the claims."""

    def __init__(self, node: NodeSettings) -> None:
        self._node = node
        self._owners: dict[str, str] = {}  # {address: the app that has claimed it first}
        self._loaded_rules: str | None = None
        self._taken_at = 0.0
        self._announced_at = 0.0

    def step(self, claimed: dict[str, AddressClaim]) -> dict[str, str]:
        """Run one round for {app: its claim}. Return {app: why it lacks its address}. Raise OSError."""
        lan = interface.find(self._node.address)
        causes = self._refusals(claimed) if lan else dict.fromkeys(claimed, claims.NO_LINK)
        granted = {app: claim for app, claim in claimed.items() if app not in causes}
        self._remove_all_but({claim.address for claim in granted.values()})
        if not lan or not granted:
            self._load("")
            return causes

        held = self._renew(lan, granted)
        missing = {app: claim for app, claim in granted.items() if app not in held}
        causes |= self._probe(lan, missing)
        usable = {app: claim for app, claim in granted.items() if app not in causes}
        self._load(rules.render(usable.values(), self._node, lan))
        for app in missing.keys() & usable.keys():
            # The fence may have acted during the probe.
            if seconds := lifetime(app, usable[app]):
                interface.assign(lan.link, usable[app].address, seconds)
                self._taken_at = time.monotonic()
                conntrack.forget_untranslated(usable[app].address)
            else:
                causes[app] = NO_LEASE
        self._announce(lan)
        return causes

    def _refusals(self, claimed: dict[str, AddressClaim]) -> dict[str, str]:
        wanted = {(claim.address, app) for app, claim in claimed.items()}
        self._owners = dict(self._owners.items() & wanted)
        of_node = {entry.address for entry in interface.addresses() if not entry.is_of_app}
        causes = {}
        for app, claim in claimed.items():
            owner = self._owners.setdefault(claim.address, app)
            if claim.address == self._node.ingress:
                causes[app] = "it belongs to the ingress"
            elif claim.address in of_node:
                causes[app] = "the node already uses it"
            elif owner != app and (claim.needs_lease or claimed[owner].needs_lease):  # the fence would remove it
                causes[app] = f"it is in use by the app {owner}"
            elif not lifetime(app, claim):
                causes[app] = NO_LEASE
        return causes

    def _remove_all_but(self, kept: set[str]) -> None:
        for entry in interface.addresses():
            if entry.is_of_app and entry.address not in kept:
                interface.remove(entry.address)

    def _renew(self, lan: Interface, granted: dict[str, AddressClaim]) -> list[str]:
        """Renew the addresses that the interface has, and return their apps."""
        remaining = {entry.address: entry.lifetime for entry in interface.addresses() if entry.link == lan.link}
        held = [app for app, claim in granted.items() if claim.address in remaining]
        for app in held:
            address = granted[app].address
            seconds = lifetime(app, granted[app])
            if seconds and not RENEW_BELOW * seconds <= remaining[address] <= seconds + 1:  # the kernel rounds up
                interface.assign(lan.link, address, seconds)
        return held

    def _probe(self, lan: Interface, missing: dict[str, AddressClaim]) -> dict[str, str]:
        if not missing:
            return {}
        holders = arp.quick_probe(lan.name, lan.mac, sorted({claim.address for claim in missing.values()}), PROBE_TIME)
        refused = {app: claim for app, claim in missing.items() if claim.address in holders}
        return {app: f"it is in use by {holders[claim.address]}" for app, claim in refused.items()}

    def _load(self, commands: str) -> None:
        if commands != self._loaded_rules:
            rules.load(commands, self._node)
            self._loaded_rules = commands

    def _announce(self, lan: Interface) -> None:
        now = time.monotonic()
        if now - self._taken_at < ANNOUNCE_BURST or now - self._announced_at > ANNOUNCE_INTERVAL:
            arp.announce(lan.name, lan.mac, [entry.address for entry in interface.addresses() if entry.is_of_app])
            self._announced_at = now


def _run(holder: AddressHolder) -> None:
    while True:
        claimed = claims.read_all()
        try:
            causes = holder.step(claimed)
        except OSError as error:
            causes = dict.fromkeys(claimed, str(error))
        for app, claim in claimed.items():
            if claims.answer(app, claim, causes.get(app, "")):
                print(f"{app}: {claim.address}: {causes.get(app, 'this node holds it')}", flush=True)
        if not claimed:
            return
        sd_notify.ready()
        time.sleep(INTERVAL)


def main() -> None:
    """Run until the last claim is withdrawn."""
    node = NodeSettings(**json.loads(Path(claims.SETTINGS).read_text(encoding="ascii")))
    # A container may restart while the cable is out. Docker would not try again after it has failed to bind a port.
    Path("/proc/sys/net/ipv4/ip_nonlocal_bind").write_text("1", encoding="ascii")
    with open(claims.DAEMON_LOCK, "w", encoding="ascii") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        _run(AddressHolder(node))


if __name__ == "__main__":
    main()
