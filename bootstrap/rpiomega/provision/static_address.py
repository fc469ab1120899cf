"""Gives a board its static address. The board undoes the change unless the workstation confirms it in time.

The board writes the new configuration and starts a timer that undoes it. The workstation connects to the new address,
checks that the host key is the same, and stops the timer. In every other case the board goes back to its old address.
"""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from omega.core.polling import TimedOut, until
from rpiomega.errors import NodeError, Stopped
from rpiomega.node.network.stack import Wifi
from rpiomega.node.network.wifi import derived
from rpiomega.node.steps.network import Network, NetworkConfirm, NetworkResult, ReadNetworkStatus
from rpiomega.remote import known_hosts
from rpiomega.remote.node import Node
from rpiomega.remote.ssh import Remote, SshError
from rpiomega.site import Node as SiteNode
from rpiomega.site import Site

SECRET = "RPIOMEGA_WIFI_SECRET"
# Seconds of the board's timeout that are reserved for the confirmation itself.
MARGIN = 5.0
# Seconds that a board may take to undo the change after its timeout has passed.
UNDO = 90.0
Event = Callable[[dict[str, Any]], None]


def step(site: Site, node: SiteNode, base: Path) -> Network:
    """Return the job's step for a node; `base` is the site file's folder. Raise NodeError if Wi-Fi lacks its secret."""
    network = site.network
    return Network(
        address=node.address,
        prefix=network.prefix,
        gateway=network.gateway or "",
        dns=network.dns,
        interface=node.interface,
        wifi=wifi_settings(site, base),
        others={name: other.address for name, other in site.nodes.items() if other is not node},
        timeout=network.rollback,
    )


def settle(remote: Remote, on_event: Event, job: Network, dry_run: bool = False) -> tuple[Remote, str]:
    """Run the step `network`. If the board has prepared a change, start it and confirm it at the new address.

    Return the connection to use from now on, and a sentence for the user ("" if nothing changed). Raise NodeError that
    says what happened: refused before anything changed, undone by the board, or no answer at all.
    """
    address = job.address
    data = Node(remote, on_event).step(job, dry_run)
    if not data.pending:
        if not dry_run:
            known_hosts.remember_address(remote, address)
        return remote, ""
    before, goes_back = ", ".join(data.before) or "none", time.monotonic() + data.left
    try:
        new = _go(remote, address, data.go, goes_back - MARGIN)
        Node(new, on_event).step(NetworkConfirm(data.pending))
    except NodeError as error:
        raise _undone(remote, job, data, error, goes_back + UNDO, on_event) from None
    known_hosts.remember_address(remote, address)
    if address in data.before:
        return new, f"address {address} is static now ({data.stack}), confirmed"
    return new, f"address {before} -> {address} ({data.stack}), confirmed there"


def _go(remote: Remote, address: str, command: str, deadline: float) -> Remote:
    """Start the change; return a connection to the new address, where the host key has to be the same."""
    try:
        done = remote.run(remote.as_root(command), timeout=15)
    except SshError as error:
        remote.log(f"no answer after starting the change ({error}): trying the new address anyway")
    else:
        if done.returncode:
            last = done.stderr.decode(errors="replace").strip() or "no reason given"
            raise NodeError(f"the change could not be set off: {last}", "run the bootstrap again")
    remote.end_master()
    new = remote.moved(address)
    new.connect(max(deadline - time.monotonic(), 1.0))
    return new


def _undone(
    remote: Remote, job: Network, data: NetworkResult, error: NodeError, deadline: float, on_event: Event
) -> NodeError:
    """Wait for the board at its old address; return the error that says whether it went back."""
    address, log = job.address, remote.log
    remote.end_master()
    at = remote.at
    old = remote.moved(at)
    log(f"{address} was not confirmed ({error}): waiting for the board to go back to {at}")

    def went() -> dict[str, Any] | None:
        asked = ReadNetworkStatus(data.pending, data.interface)
        try:
            old.connect(max(deadline - time.monotonic(), 1.0))
            return Node(old, on_event).step(asked).outcome
        except NodeError as failure:
            log(f"looking at {at}: {failure}")
            raise

    try:
        outcome = until(went, deadline - time.monotonic(), retry_on=NodeError, pause=1.0, sleep=old.pool.rest)
    except Stopped:
        return error
    except TimedOut as late:
        cause = f"it answers neither at {address} ({error.cause}) nor at {at} ({late.seen})"
        if not late.error:
            cause = f"{address} not confirmed ({error.cause}); the board answers at {at}, and has not gone back"
        hint = "switch the board off and on: it starts with the configuration it had before"
        return NodeError(cause, hint, "network")
    cause = f"{address} not confirmed ({error.cause}); the board went back to {at}: {outcome['why']}"
    if outcome["failure"]:
        cause += f" (on the way back: {outcome['failure']})"
    hint = f"see that this machine can reach {address} (same network, no firewall), correct the site file, run again"
    return NodeError(cause, hint, "network")


def wifi_settings(site: Site, base: Path) -> Wifi | None:
    """Return the wireless settings. The key is derived from the passphrase, which is not sent to the board."""
    wifi = site.network.wifi
    if wifi is None:
        return None
    secret = os.environ.get(SECRET) or _secret_file(base, wifi.secret_file)
    if len(secret) == 64 and all(letter in "0123456789abcdefABCDEF" for letter in secret):
        psk = secret.lower()
    elif 8 <= len(secret.encode()) <= 63:
        psk = derived(secret, wifi.ssid)
    else:
        cause = f"the Wi-Fi secret has {len(secret.encode())} bytes"
        raise NodeError(cause, "a passphrase has 8 to 63, a key 64 hexadecimal digits", "network")
    return Wifi(wifi.ssid, psk, wifi.country)


def _secret_file(base: Path, name: str) -> str:
    path = base / Path(name).expanduser()
    if not name:
        raise NodeError(f"no Wi-Fi secret: {SECRET} is empty", "name a file in network.wifi.secret_file", "network")
    try:
        mode, text = path.stat().st_mode, path.read_text(encoding="utf-8-sig").rstrip("\r\n")
    except (OSError, UnicodeDecodeError) as error:
        # Without its value, which may be the secret itself instead of a file's name.
        cause = f"network.wifi.secret_file cannot be read: {getattr(error, 'strerror', 'it is not UTF-8 text')}"
        hint = "write there the name of a file that has the secret, relative to the site file"
        raise NodeError(cause, hint, "network") from None
    if stat.S_IMODE(mode) & 0o077:
        raise NodeError(f"{path} can be read by others", f"chmod 600 {path}", "network")
    if not text.isprintable():
        cause = f"{path} has more than one line, or an invisible character"
        raise NodeError(cause, "leave nothing but the Wi-Fi secret in it", "network")
    return text
