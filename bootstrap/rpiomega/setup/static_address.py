"""Changes a board's address from the workstation. The board rolls back unless the change is confirmed in time.

The board writes the new configuration and starts a rollback timer. The workstation connects to the new address, checks
that the host key is unchanged, and stops the timer.
"""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from omega.agent.call import Call
from omega.board.network.stack import WifiSettings
from omega.board.network.static_address import ConfigureNetwork, NetworkConfirm, NetworkResult, read_network_status
from omega.board.network.wifi import derive_psk
from omega.system import input_limits
from omega.system.polling import TimedOut, until
from omega.system.process import last_line
from rpiomega.errors import NodeError, Stopped
from rpiomega.remote import known_hosts
from rpiomega.remote.node import Node
from rpiomega.remote.ssh import Remote, SshError
from rpiomega.site import Site, SiteNode

SECRET = "RPIOMEGA_WIFI_SECRET"
# Seconds of the board's timeout that are reserved for the confirmation itself.
MARGIN = 5.0
# Seconds to wait for the rollback after the board's timer has expired.
ROLLBACK_TIMEOUT = 90.0
Event = Callable[[dict[str, Any]], None]


def step(site: Site, node: SiteNode, base: Path) -> ConfigureNetwork:
    """Return a node's step; `base` is the site file's directory. Raise NodeError for a bad Wi-Fi secret."""
    network = site.network
    return ConfigureNetwork(
        address=node.address,
        prefix=network.prefix,
        gateway=network.gateway or "",
        dns=network.dns,
        interface=node.interface,
        wifi=wifi_settings(site, base),
        timeout=network.rollback,
    )


def configure(remote: Remote, on_event: Event, job: ConfigureNetwork, dry_run: bool = False) -> tuple[Remote, str]:
    """Run the `ConfigureNetwork` step, then activate the change and confirm it at the new address.

    :return: the connection to use from now on, and a summary for the user ("" if nothing changed)
    :raises NodeError: if the change was refused or rolled back, or the board is unreachable
    """
    address = job.address
    data = Node(remote, on_event).step(job, dry_run)
    if not data.pending:
        if not dry_run:
            known_hosts.add_address(remote, address)
        return remote, ""
    before = ", ".join(data.before) or "none"
    rollback_at = time.monotonic() + min(data.remaining, job.timeout)
    try:
        new = _activate(remote, address, data.activate_command, rollback_at - MARGIN)
        Node(new, on_event).step(NetworkConfirm(data.pending))
    except NodeError as error:
        raise _await_rollback(remote, job, data, error, rollback_at + ROLLBACK_TIMEOUT, on_event) from None
    known_hosts.add_address(remote, address)
    if address in data.before:
        return new, f"address {address} is now static ({data.stack}), confirmed"
    return new, f"address {before} -> {address} ({data.stack}), confirmed"


def _activate(remote: Remote, address: str, command: str, deadline: float) -> Remote:
    """Activate the change; return a connection to the new address, which must present the same host key."""
    try:
        done = remote.run(remote.as_root(command), timeout=15)
    except SshError as error:
        remote.log(f"no reply after activating the change ({error}): trying the new address anyway")
    else:
        if done.returncode:
            raise NodeError(f"cannot activate the new address: {last_line(done.stderr)}", "run the bootstrap again")
    remote.end_master()
    new = remote.moved(address)
    new.connect(max(deadline - time.monotonic(), 1.0))
    return new


def _await_rollback(
    remote: Remote, job: ConfigureNetwork, data: NetworkResult, error: NodeError, deadline: float, on_event: Event
) -> NodeError:
    """Wait for the board at its old address; return an error that says whether it rolled back."""
    address = job.address
    log = remote.log
    remote.end_master()
    at = remote.at
    old = remote.moved(at)
    log(f"{address} was not confirmed ({error}): waiting for the board to roll back to {at}")

    def read_outcome() -> dict[str, Any] | None:
        asked = Call.of(read_network_status, data.pending, data.interface)
        try:
            old.connect(max(deadline - time.monotonic(), 1.0))
            return Node(old, on_event).step(asked).outcome
        except NodeError as failure:
            log(f"polling {at}: {failure}")
            raise

    try:
        outcome = until(
            read_outcome, deadline - time.monotonic(), retry_on=NodeError, pause=1.0, sleep=old.pool.rest, extend=False
        )
    except Stopped:
        return error
    except TimedOut as late:
        cause = f"the board is reachable neither at {address} ({error.message}) nor at {at} ({late.seen})"
        if not late.error:
            cause = f"{address} not confirmed ({error.message}); the board is reachable at {at} but has not rolled back"
        hint = "power-cycle the board: it boots with its previous configuration"
        return NodeError(cause, hint, "network")
    cause = f"{address} not confirmed ({error.message}); the board rolled back to {at}: {outcome['why']}"
    if outcome["failure"]:
        cause += f" (rollback error: {outcome['failure']})"
    if not isinstance(error, SshError):  # the board was reachable, and refused the confirmation
        return NodeError(cause, error.hint, "network")
    hint = f"check that this machine can reach {address} (same network, no firewall), then run the bootstrap again"
    return NodeError(cause, hint, "network")


def wifi_settings(site: Site, base: Path) -> WifiSettings | None:
    """Return the wireless settings. The key is derived from the passphrase, which is not sent to the board."""
    wifi = site.network.wifi
    if wifi is None:
        return None
    secret = os.environ.get(SECRET) or _secret_file(base, wifi.secret_file)
    if len(secret) == 64 and all(letter in "0123456789abcdefABCDEF" for letter in secret):
        psk = secret.lower()
    elif 8 <= len(secret.encode()) <= 63:
        psk = derive_psk(secret, wifi.ssid)
    else:
        cause = f"the Wi-Fi secret has {len(secret.encode())} bytes"
        raise NodeError(cause, "use a passphrase of 8 to 63 bytes, or a key of 64 hexadecimal digits", "network")
    return WifiSettings(wifi.ssid, psk, wifi.country)


def _secret_file(base: Path, name: str) -> str:
    path = base / Path(name).expanduser()
    if not name:
        raise NodeError(f"no Wi-Fi secret: {SECRET} is empty", "set network.wifi.secret_file", "network")
    try:
        mode = path.stat().st_mode
        text = input_limits.read(path).decode("utf-8-sig").rstrip("\r\n")
    except (OSError, UnicodeDecodeError) as error:
        # Do not print the value: the user may have entered the secret instead of a file name.
        cause = f"network.wifi.secret_file cannot be read: {getattr(error, 'strerror', 'it is not UTF-8 text')}"
        hint = "set it to the path of a file that contains the secret, relative to the site file"
        raise NodeError(cause, hint, "network") from None
    if stat.S_IMODE(mode) & 0o077:
        raise NodeError(f"{path} is readable by other users", f"chmod 600 {path}", "network")
    if not text.isprintable():
        cause = f"{path} has more than one line, or an invisible character"
        raise NodeError(cause, "the file must contain only the Wi-Fi secret", "network")
    return text
