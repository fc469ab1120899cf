"""Prepares a board for Salt: runs the steps for disk, identity, swap, time zone, locale and SSH."""

from __future__ import annotations

import threading
from dataclasses import replace
from ipaddress import ip_address
from typing import Any

from omega.agent.step import Step
from omega.board.locale import Locale
from omega.board.machineid import Identity, MachineId, read_identity
from omega.board.rootfs import Rootfs
from omega.board.sshd import Sshd
from omega.board.swap import Swap
from omega.board.timezone import Timezone
from rpiomega.errors import NodeError, Stopped
from rpiomega.remote import boundary, known_hosts, reach
from rpiomega.remote.node import Node, Outcome
from rpiomega.remote.ssh import COMMAND_TIMEOUT, MAX_LOGIN_BYTES, Pool, Remote, SshError
from rpiomega.site import Site, SiteNode

# Seconds to wait for the identity of each node that is not part of the run: it may be off.
OTHERS_TIMEOUT = 15.0
RENAMED_TIMEOUT = 30.0  # until a board's new name is known on the network


def steps(site: Site) -> list[Step[Any]]:
    """Return the steps for every board; a step whose setting the site file leaves as it is changes nothing."""
    system = site.system
    found: list[Step[Any]] = [Rootfs(), Swap(system.swap), Timezone(system.timezone)]
    if system.ssh_passwords == "keep":
        found.append(Sshd("keep"))
    return [*found, Locale(system.locale)]


class Identities:
    """Detects duplicate machine-ids and SSH host keys. The first node to claim an identity keeps it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._identities: dict[str, Identity] = {}
        self._threads: list[threading.Thread] = []

    def ask(self, pool: Pool, site: Site, nodes: list[SiteNode]) -> None:
        """Read the identities of nodes outside this run in the background; unreachable nodes are skipped."""
        for node in nodes:
            thread = threading.Thread(target=self._ask, args=(pool, site, node), daemon=True)
            thread.start()
            self._threads.append(thread)

    def _ask(self, pool: Pool, site: Site, node: SiteNode) -> None:
        try:
            remote = reach.board(pool, site, node, any_mark=True)
            remote.connect(0)
            data = proven(remote, Node(remote).query(read_identity))
        except NodeError, Stopped:
            return
        with self._lock:
            self._identities[node.name] = data

    def claim(self, name: str, own: Identity) -> dict[str, str]:
        """Return the duplicates that `name` must regenerate: ``machine_id`` or ``host_keys`` -> the other node.

        Raise NodeError if this node is a swarm member and the other is not, because the other must then regenerate.
        """
        for thread in self._threads:
            thread.join(timeout=OTHERS_TIMEOUT)
        with self._lock:
            found = {}
            for other, identity in self._identities.items():
                if own.machine_id and identity.machine_id == own.machine_id:
                    found["machine_id"] = other
                if set(identity.host_keys.values()) & set(own.host_keys.values()):
                    found["host_keys"] = other
            for other in found.values():
                if own.swarm and not self._identities[other].swarm:
                    cause = f"{name} has the same identity as {other}, and is a member of a swarm"
                    hint = f"run `rpiomega bootstrap {other}` first, to give {other} a new identity"
                    raise NodeError(cause, hint, "machineid")
            if not found:
                self._identities[name] = own
            return found


def proven(remote: Remote, identity: Identity) -> Identity:
    """Return an identity with only the host keys that known_hosts has for the board, if it has any.

    Host keys are public. A worker that claimed those of another node would make that node seem to be its clone.
    """
    known = known_hosts.fingerprints(remote)
    if not known:
        return identity
    return replace(identity, host_keys={kind: key for kind, key in identity.host_keys.items() if key in known})


def renew(node: Node, same: dict[str, str], force: bool, dry_run: bool = False) -> Outcome[list[str]]:
    """Regenerate a cloned board's identity, and update known_hosts with its new host keys."""
    outcome = node.steps([MachineId(**same, force=force)], dry_run)[MachineId]
    if outcome.result:
        known_hosts.replace(node.remote, outcome.result)
    return outcome


def harden(node: Node, dry_run: bool = False) -> None:
    """Switch password logins off; test key login over a new connection before and after.

    If it fails after the change, undo that over the connection that is still open, and raise NodeError.
    """
    remote = node.remote
    if node.steps([Sshd("off", prove_key(remote))], dry_run)[Sshd].status != "changed":
        return
    try:
        if prove_key(remote):
            return
    except SshError as error:
        remote.log(f"the new login failed: {error}")
    node.step(Sshd("keep"))
    cause = "key login did not work once password logins were off; they are on again"
    raise NodeError(cause, "see `journalctl -u ssh` on the board", "sshd")


def renamed(remote: Remote, name: str) -> Remote:
    """Return a connection to a renamed board that does not need its old mDNS name, such as raspberrypi.local.

    The old name no longer resolves: the shared connection still works, but no new one does. Return `remote` itself if
    the board cannot be reached in another way.
    """
    if not remote.at.endswith(".local"):
        return remote
    new = remote.moved(*filter(_is_address, [remote.reported_address()]), f"{name}.local")
    try:
        new.connect(RENAMED_TIMEOUT)
    except SshError as error:
        remote.log(f"no new connection since the board is called {name}: {error.message}")
        return remote
    return new


def _is_address(text: str) -> bool:
    """Return whether a text is an IP address without a scope. ssh may pass a destination to a shell (ProxyCommand)."""
    try:
        ip_address(text)
    except ValueError:
        return False
    return "%" not in text


def prove_key(remote: Remote) -> bool:
    """Return whether public key authentication works on a new connection."""
    line = remote.argv("true")
    # ssh takes the first value of an option.
    line[1:1] = [
        "-o",
        "ControlPath=none",
        "-o",
        "PreferredAuthentications=publickey",
        "-o",
        "PasswordAuthentication=no",
    ]
    return boundary.run(line, remote.pool.environment(), remote.at, COMMAND_TIMEOUT, MAX_LOGIN_BYTES).returncode == 0
