"""Connects to a node and verifies its identity, because another machine may have taken its address.

A node is reached at its `host`, or at its `address` once it has moved there. The machine at the address is accepted
only if it presents the host key of `host`, or has this site's mark for the node (`omega.board.mark`). All commands
connect through this module.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from omega.board import mark as marks
from omega.board.formula import formula_tree
from omega.system import layout
from rpiomega import revision
from rpiomega.errors import Refused
from rpiomega.remote import known_hosts, ssh_config
from rpiomega.remote.ssh import CONNECT_TIMEOUT, Pool, Remote
from rpiomega.remote.ssh_errors import SshError
from rpiomega.site import Site, SiteNode

# Prints the boot identity, with a prefix that sets it apart from login script output, the version of rpiomega that
# the machine runs, and then the mark. Uses only commands that every machine has.
IDENTIFY = (
    f"printf 'rpiomega-boot %s %s\\n' \"$(cat /proc/sys/kernel/random/boot_id)\" "
    f"\"$(cut -d' ' -f22 /proc/1/stat)\"; "
    f"grep -s '^__version__' {layout.LIBRARY}/current/rpiomega/__init__.py; {marks.SHOW}"
)


@dataclass(frozen=True)
class Machine:
    """A machine that accepted the login. `start` is its boot identity, which is unique.

    `version` is that of rpiomega at its last apply, or "".
    """

    start: str
    mark: marks.Mark
    version: str = ""


@dataclass(frozen=True)
class Probe:
    """The result of probing an address.

    :param fingerprint: the host key's fingerprint, or "" if nothing answered
    :param machine: the machine, or None if the login failed with `error`
    """

    fingerprint: str = ""
    machine: Machine | None = None
    error: SshError | None = None


def parse_machine(text: str) -> Machine:
    """Parse the output of `IDENTIFY`."""
    lines = text.splitlines()
    start = next((line for line in lines if line.startswith("rpiomega-boot ")), "")
    return Machine(start, marks.parse(text), formula_tree.version_in(text))


def board(
    pool: Pool, site: Site, node: SiteNode, log: Callable[[str], None] = lambda line: None, any_mark: bool = False
) -> BoardConnection:
    """Return the connection to a node of a site, not connected yet.

    :param any_mark: also accept a machine with another node's mark, as on a copied SD card; bootstrap and doctor
        evaluate the mark themselves
    """
    found = BoardConnection(pool, node.destinations, log, site=site, node=node, any_mark=any_mark)
    pool.add(found)
    if located := pool.located.get(node.name):
        found.destinations = [located.at]
        found.alias = located.alias
        found.via = located.via
    else:
        found.inherit_host_settings()
    return found


def connected(
    pool: Pool, site: Site, name: str, wait: float, log: Callable[[str], None] = lambda line: None
) -> BoardConnection:
    """Return the connection to the node `name`, as soon as it answers. Raise SshError if it does not in `wait` s.

    An everyday command neither reboots nor replaces a node, so it identifies each only once for each login.
    """
    found = board(pool, site, site.nodes[name], log)
    known = pool.identified.get(name)
    if isinstance(known, BoardConnection) and os.path.exists(known.control_path(known.at)):
        found.at = known.at
        found.via = known.via
        found.machine = known.machine
        return found

    with explain_master_down(site, name):
        found.connect(wait)
    if pool.persistent_folder:
        pool.identified[name] = found
    return found


def probe_addresses(pool: Pool, site: Site, names: list[str]) -> None:
    """Start probing the addresses that these nodes are yet to get, once for all connections until a board moves.

    An unused address takes seconds to fail, and `up` connects to a blank board several times.
    """
    nodes = [node for name, node in site.home_nodes.items() if name in names and node.host not in ("", node.address)]
    threads = ThreadPoolExecutor(max(len(nodes), 1))
    for node in nodes:
        pool.is_free[node.address] = threads.submit(board(pool, site, node).is_address_free)
    threads.shutdown(wait=False)


@contextlib.contextmanager
def explain_master_down(site: Site, name: str) -> Iterator[None]:
    """Add notes to the error of connecting to a master that is down. They are printed only if it ends the command."""
    try:
        yield
    except SshError as error:
        if error.transient and name == site.master.name:
            error.add_note(f"The master {name} is down, and this command needs it. Apps on other nodes keep running.")
            error.add_note(f"If its board is lost: {site.replace_command(name)}   # the recovery kit, or its archive")
        raise


@dataclass
class BoardConnection(Remote):
    """An SSH connection to a node. `machine` identifies the machine once it is connected."""

    site: Site = None  # type: ignore[assignment]
    node: SiteNode = None  # type: ignore[assignment]
    any_mark: bool = False
    machine: Machine | None = None

    @property
    def name(self) -> str:
        """Return the node's name."""
        return self.node.name

    @property
    def is_worker(self) -> bool:
        """Return whether the site file gives the node neither the role manager nor the role master."""
        return not {"manager", "master"} & set(self.node.roles)

    def connect(self, timeout: float) -> str:
        """Like `Remote.connect`. End the whole command if it must not run on a cluster of this node's release."""
        at = super().connect(timeout)
        if self.machine and not self.is_worker:  # a stolen worker could claim any version, and block its eviction
            is_master = "master" in self.node.roles
            try:
                revision.require_compatible(self.machine.version, self.pool.versions, is_master)
            except Refused as refusal:
                self.pool.refuse(refusal)
        return at

    def inherit_host_settings(self) -> None:
        """Apply the ssh_config settings of the node's `host` (port, jump host, key) to its address as well.

        Skipped if ssh_config has settings for the address itself, or a ProxyCommand with a fixed target.
        """
        host = self.node.host
        address = self.node.address
        if not host or host == address or ssh_config.fixed_proxy(self._owner(host)):
            return
        plain = self._owner(address)
        other = self._owner("rpiomega.invalid")
        if {**plain, "hostname": [], "host": []} == {**other, "hostname": [], "host": []}:
            self.via = {address: host}

    def answering(self, timeout: float, errors: list[SshError]) -> str:
        """Return the destination at which the node was identified, or "" if it is unreachable.

        :raises SshError: another machine has its address
        """
        host = self.node.host
        address = self.node.address
        if not host or host == address or self.node.is_remote or self.alias:
            return self._first(self.destinations, timeout, errors)
        if self._same_key(host, address):
            # The node has moved. Its former address may be free or belong to another machine, so errors there mislead.
            return self._first([address], timeout, errors) or self._first([host], timeout, [])
        if is_free := self.pool.is_free.get(address):
            at_host = self._identify(host, timeout, [])
            if is_free.result() and at_host:
                self._check_mark(host, at_host)
                return host
            self.pool.is_free.pop(address, None)
        with ThreadPoolExecutor(1) as other:
            probing = other.submit(self._probe, address, timeout)
            try:
                at_host = self._identify(host, timeout, errors)
                at_address = probing.result()
            except KeyboardInterrupt:
                self.pool.cancel()  # otherwise the end of this block waits for the probe
                raise
        at, cause = choose(
            self.node.name, self.site, at_host, at_address, self._proven(host, address, at_address, at_host, timeout)
        )
        if cause:
            raise SshError("identity", cause, self._hint(at_host))
        if at == "address":
            if at_host and at_address.machine and at_host.start != at_address.machine.start:
                self.pool.warn(f"{host} is no longer {self.node.name}: delete its `host` from the site file")
            return self._first([address], timeout, errors)
        if at_host:
            self._check_mark(host, at_host)
            return host
        if at_address.error:
            errors.append(at_address.error)
        return self._renamed(host, timeout)

    def is_address_free(self) -> bool:
        """Return whether no SSH server answers at the node's address, and the node is not known to have moved there."""
        address = self.node.address
        return not self._same_key(self.node.host, address) and not self._probe(address, CONNECT_TIMEOUT).fingerprint

    def _renamed(self, host: str, timeout: float) -> str:
        """Return NODE.local if the node answers there, else "".

        An interrupted bootstrap may have renamed the board, so that `host` (raspberrypi.local) no longer resolves.
        """
        renamed = f"{self.node.name}.local"
        if not host.endswith(".local") or host == renamed:
            return ""
        self.via = {**self.via, renamed: host}
        at_address = self._probe(renamed, timeout)
        at, _ = choose(
            self.node.name, self.site, None, at_address, self._proven(host, renamed, at_address, None, timeout)
        )
        if at_address.fingerprint and at == "address":
            self.machine = at_address.machine
            return renamed
        return ""

    def _first(self, destinations: list[str], timeout: float, errors: list[SshError]) -> str:
        for at in destinations:
            found = self._identify(at, timeout, errors)
            if not found:
                continue
            self._check_mark(at, found)
            self.machine = found
            return at
        return ""

    def _identify(self, at: str, timeout: float, errors: list[SshError]) -> Machine | None:
        try:
            self.machine = parse_machine(self.ask(IDENTIFY, at, timeout))
        except SshError as error:
            errors.append(error)
            return None
        return self.machine

    def _check_mark(self, at: str, found: Machine) -> None:
        name = found.mark.node
        if self.any_mark or name in ("", self.node.name) or not found.mark.of(self.site, name):
            return
        if name in self.site.nodes:
            hint = f"set `host` of {self.node.name} and {name} to their current addresses"
            raise SshError("identity", f"{at} is {name}, not {self.node.name}", hint)

    def _same_key(self, host: str, address: str) -> bool:
        """Return whether known_hosts proves that both are one machine: a key in common, and no two of the same type."""
        keys = [
            known_hosts.keys(ssh_config.known_as(config), self.files(config) + ssh_config.files(config, "global"))
            for config in (self.effective(host), self.effective(address))
        ]
        kinds = [kind for kind, _ in keys[0] | keys[1]]
        return bool(keys[0] & keys[1]) and len(kinds) == len(set(kinds))

    def _probe(self, address: str, timeout: float) -> Probe:
        """Return the machine at the address, whatever its host key is. The key is not added to known_hosts."""
        digest = hashlib.sha256(f"{self.node.name} {address}".encode()).hexdigest()[:16]
        file = Path(self.pool.folder, f"probe-{digest}")
        file.unlink(missing_ok=True)
        options = {
            "HostKeyAlias": "probe",
            "UserKnownHostsFile": file,
            "GlobalKnownHostsFile": "/dev/null",
            "StrictHostKeyChecking": "accept-new",
            "HashKnownHosts": "no",
            "CheckHostIP": "no",
            "ControlMaster": "no",
            "ControlPath": "none",
            "KnownHostsCommand": "none",
        }
        try:
            found = parse_machine(self.ask(IDENTIFY, address, timeout, options))
            error = None
        except SshError as failure:
            found = None
            error = failure
        return Probe(known_hosts.fingerprint(file) if file.exists() else "", found, error)

    def _proven(self, host: str, address: str, at_address: Probe, at_host: Machine | None, timeout: float) -> bool:
        """Return whether the machine at the address has the host key of `host`; False if `host` is another machine."""
        if not at_address.fingerprint or (at_host and at_address.machine and at_host.start != at_address.machine.start):
            return False
        config = self.effective(host)
        asked = Remote(self.pool, [address], self.log, alias=ssh_config.known_as(config), via=self.via)
        try:
            asked.ask("true", address, timeout, {"ControlMaster": "no", "ControlPath": "none"})
        except SshError as error:
            return error.kind == "auth"  # the host key comes before the login
        return True

    def _hint(self, at_host: Machine | None) -> str:
        name = self.node.name
        host = self.node.host
        address = self.node.address
        if at_host:
            return f"give {name} an unused address, or free {address} on that machine"
        return (
            f"if the machine at {address} is {name}, delete `host: {host}` from the site file; else give {name} an "
            f"unused address"
        )


def choose(name: str, site: Site, at_host: Machine | None, at_address: Probe, proven: bool) -> tuple[str, str]:
    """Decide where the node is: return ("host", ""), ("address", ""), or ("", the reason why it is at neither).

    :param at_host: the machine at the node's `host`; None if the login failed
    :param at_address: the machine at the node's address
    :param proven: whether the machine at the address has the host key of `host`
    """
    if not at_address.fingerprint:
        return "host", ""
    own = at_address.machine and at_address.machine.mark.node == name and at_address.machine.mark.of(site, name)
    if proven or own:
        return "address", ""
    node = site.nodes[name]
    who = f"{node.address} is in use by another machine"
    mark = at_address.machine.mark if at_address.machine else None
    other = mark.node if mark else ""
    if mark and other in site.nodes and other != name and mark.of(site, other):
        who = f"{node.address} is in use by {other}"
    elif not at_host:
        who = f"{node.host} is unavailable, and {node.address} is in use by a machine that is not known to be {name}"
    return "", f"{who} (host key {at_address.fingerprint})"
