"""Checks the site file against the current state of the boards, before any board is changed.

A `Conflict` that is site-wide stops the whole run, because the next `state.apply` would drain, rename or split running
nodes; the master then keeps its current site file. Any other conflict stops only the affected node.

A worker must not be able to block the other nodes. So if the master confirms that the site file changes nothing about a
node, what that node says about itself stops only that node.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from omega.board.mark import Mark
from omega.cluster.membership import Membership, read_membership
from rpiomega.errors import NodeError, Refused, Stopped
from rpiomega.health.doctor import system
from rpiomega.remote import admins, reach
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Pool, Remote
from rpiomega.remote.ssh_errors import SshError
from rpiomega.setup import firewall, workload
from rpiomega.site import Site, checks
from rpiomega.site.document import settings

# Seconds that the other nodes wait for an unreachable board. They always wait for the master.
PROBE_TIMEOUT = 20.0
STEP = "site"
MOVED_ROLE_HINT = "give the role master back to its node; to change its board: rpiomega replace NODE --from FILE"


class Conflict(NamedTuple):
    """The reason why a node is refused. If `site_wide`, the site file is refused for all nodes."""

    error: NodeError
    site_wide: bool


class Preflight:
    """Probes all boards of a run in parallel, and checks the site file against the results."""

    def __init__(self, site: Site, pool: Pool, wait: float, new_master: bool = False, renew: bool = False):
        self.site = site
        self.pool = pool
        self.wait = wait
        self.new_master = new_master
        self.renew = renew
        self.memberships: dict[str, Membership] = {}
        self._conflicts: dict[str, Conflict] | None = None  # of `memberships`, computed once for all nodes
        self._remotes: dict[str, Remote] = {}
        self._errors: dict[str, BaseException] = {}
        self._expected: set[str] = set()
        self._changed = threading.Condition()
        self._began = 0.0

    def open(self, logs: dict[str, Callable[[str], None]]) -> None:
        """Start probing the nodes in `logs`, which maps each node to its log function."""
        self._expected = set(logs)
        self._began = time.monotonic()
        for name, log in logs.items():
            threading.Thread(target=self._probe, args=(name, log), daemon=True).start()

    def _probe(self, name: str, log: Callable[[str], None]) -> None:
        try:
            remote = reach.board(self.pool, self.site, self.site.nodes[name], log, any_mark=True)
            with reach.explain_master_down(self.site, name):
                remote.connect(self.wait)
            peer = next((node.address for node in self.site.nodes.values() if node.name != name), "")
            data = membership(remote, peer)
            if name == self.site.master.name:
                admins.require_login_not_revoked(self.site, remote)
        except BaseException as error:  # noqa: BLE001 - `passed` raises it in the node's worker
            with self._changed:
                self._errors[name] = error
                self._changed.notify_all()
            return
        with self._changed:
            self.memberships[name] = data
            self._conflicts = None
            self._remotes[name] = remote
            self._changed.notify_all()

    def passed(self, name: str) -> Remote:
        """Wait for the probes, and return the connection to the node `name`.

        Raise NodeError if the node or the site file is refused, SshError if the node is unreachable.
        """
        master = self.site.master.name
        with self._changed:
            self._until(lambda: name in self._known(), None)
            if name in self._errors:
                raise self._errors[name]
            self._until(lambda: master not in self._expected or master in self._known(), None)
            left = max(self._began + PROBE_TIMEOUT - time.monotonic(), 0.0)
            self._until(lambda: self._expected <= self._known(), left)
            if self._conflicts is None:
                self._conflicts = refusals(self.site, self.memberships, self.new_master, self.renew)
            found = self._conflicts
        if name in found:
            raise found[name].error
        for node, conflict in found.items():
            if conflict.site_wide:
                cause = f"the site file is refused because of {node}: {conflict.error.message}"
                raise NodeError(cause, f"no node was changed; see the error of {node}", STEP)
        return self._remotes[name]

    def _known(self) -> set[str]:
        return set(self.memberships) | set(self._errors)

    def _until(self, done: Callable[[], bool], timeout: float | None) -> None:
        deadline = None if timeout is None else time.monotonic() + timeout
        while not done() and (deadline is None or time.monotonic() < deadline):
            if self.pool.stop.is_set():
                raise Stopped
            self._changed.wait(0.2)


def membership(remote: Remote, peer: str = "") -> Membership:
    """Return the cluster membership of a connected board. `peer`: the address of another node, for its `source`."""
    try:
        return Node(remote).query(read_membership, peer)
    except SshError as error:
        if error.kind != "python":
            raise
        return Membership(start=[remote.at])  # a board without Python has not been bootstrapped


def check_master(site: Site, remote: Remote, leaving: Iterable[str] = ()) -> Membership:
    """Return the master's membership. Raise NodeError if the site file must not be sent to it; see `refusals`."""
    master = membership(remote)
    for conflict in refusals(site, {site.master.name: master}, leaving=leaving).values():
        raise conflict.error
    admins.require_login_not_revoked(site, remote)
    return master


def warn_about_pool(session: Session, master: Membership) -> None:
    """Print the warnings about the swarm's address pool while it can still be changed: until the swarm exists."""
    if not master.swarm:
        for warning in checks.pool_warnings(session.site):
            session.warn(f"warning: {warning}")


def warn_about_memory(session: Session, name: str, board: Membership) -> None:
    """Print `doctor`'s warnings if the board of the node `name` is too small for its roles."""
    if board.memory_mb:
        for finding in system.memory(session.site.nodes[name], board.memory_mb, session.site):
            session.warn(f"warning: {name}: {finding.message}; {finding.hint}")


def refusals(
    site: Site, found: dict[str, Membership], new_master: bool = False, renew: bool = False, leaving: Iterable[str] = ()
) -> dict[str, Conflict]:
    """Return node -> its first conflict with the site file.

    :param found: node -> membership, for the reachable boards
    :param new_master: allow boards of another master or cluster to join this master
    :param renew: allow a board with another node's mark, because its SD card is a copy
    :param leaving: nodes that are being removed, and may therefore be missing from the site file
    """
    conflicts: dict[str, Conflict] = {}

    def refuse(name: str, cause: str, hint: str, site_wide: bool = True) -> None:
        conflicts.setdefault(name, Conflict(NodeError(cause, hint, STEP), site_wide))

    unchanged = _unchanged_nodes(site, found.get(site.master.name))
    for name, data in found.items():
        if name in found.get(site.master.name, Membership([])).evicted:
            refuse(name, *_eviction(site, name), site_wide=False)
        if name in unchanged and data.site and not new_master:
            cause = f"{name} claims to be a Salt master, but {site.master.name} is the master of this cluster"
            hint = "the node may be compromised: `rpiomega help security`"
            refuse(name, cause, hint, site_wide=False)
        for cause, hint in _served(site, name, data, new_master, set(leaving)):
            refuse(name, cause, hint)
        for other, theirs in found.items():
            if other != name and theirs.start == data.start:
                hint = f"correct the `host` or `address` of {name} or {other}"
                refuse(name, f"{name} is the same board as {other}", hint)
        if not renew:
            for cause, hint in _renamed(site, name, data, found):
                refuse(name, cause, hint, site_wide=name not in unchanged)
        fingerprint = found[site.master.name].master_finger if site.master.name in found else None
        if not new_master and fingerprint is not None and data.cached_master not in ("", fingerprint):
            ours = fingerprint or "not generated yet"
            cause = f"this minion belongs to another master (key {data.cached_master}, ours is {ours})"
            hint = "to move it to this master, run the bootstrap with --new-master"
            if not fingerprint and _moved(site, data):
                hint = MOVED_ROLE_HINT
            refuse(name, cause, hint, site_wide=name == site.master.name)
        obstacles = [*firewall.conflicts(site, name, data), *workload.conflicts(site, site.nodes[name], data.workload)]
        for cause, hint in obstacles:
            refuse(name, cause, hint, site_wide=name == site.master.name)
    return _new_addresses(site, found) | conflicts


def require_not_evicted(site: Site, names: Iterable[str], master: Membership) -> None:
    """Raise Refused (``evicted``) if the master blocks one of these names."""
    for name in sorted({*names} & {*master.evicted}):
        raise Refused("evicted", *_eviction(site, name))


def _eviction(site: Site, name: str) -> tuple[str, str]:
    hint = f"switch it off, connect a blank board, and run `{site.replace_command(name)}`"
    if name in site.cloud_nodes:
        hint = f"`rpiomega remove {name} --compromised` deletes its instance, and frees the name"
    return f"{name} was evicted as compromised, and the machine may still be the same", hint


def former_addresses(site: Site, master: Membership) -> dict[str, str]:
    """Return node -> its address in the master's site file, for the nodes at home that the master has accepted."""
    served = settings(master.site)
    nodes = served.get("nodes")
    if served.get("cluster") != site.cluster or not isinstance(nodes, dict):
        return {}
    entries = {name: nodes.get(name) for name in site.home_nodes if name in master.accepted}
    return {name: entry["address"] for name, entry in entries.items() if isinstance(entry, dict) and "address" in entry}


def _new_addresses(site: Site, found: dict[str, Membership]) -> dict[str, Conflict]:
    """Return a conflict for each member of the swarm whose address would change without `actions.renumber`."""
    master = found.get(site.master.name)
    if not master or master.is_renumbering:
        return {}
    conflicts = {}
    for name, former in former_addresses(site, master).items():
        address = site.nodes[name].address
        if name in found and found[name].swarm and address != former:
            cause = f"the swarm knows {name} at {former}, but the site file gives it {address}"
            conflicts[name] = Conflict(NodeError(cause, "rpiomega up", STEP), site_wide=True)
    return conflicts


def _unchanged_nodes(site: Site, master: Membership | None) -> set[str]:
    """Return the nodes, other than the master, that the master has accepted and serves with their present address."""
    served = settings(master.site) if master else {}
    nodes = served.get("nodes")
    if not master or served.get("cluster") != site.cluster or not isinstance(nodes, dict):
        return set()
    addresses = {name: entry.get("address") for name, entry in nodes.items() if isinstance(entry, dict)}
    same = {name for name, node in site.nodes.items() if node.is_remote or addresses.get(name) == node.address}
    return same.intersection(master.accepted) - {site.master.name}


def _moved(site: Site, data: Membership) -> bool:
    """Return whether a board of this cluster uses a different node as Salt master than the site file specifies."""
    others = [node.address for node in site.nodes.values() if node.name != site.master.name]
    return data.cluster == site.cluster and data.master in others


def _served(site: Site, name: str, data: Membership, new_master: bool, leaving: set[str]) -> Iterator[tuple[str, str]]:
    """Yield (cause, hint) for each conflict of the site file with the one that the board serves as a Salt master."""
    if not data.site:
        return
    # Only the master's text is parsed: YAML aliases can make a short text take for ever.
    body = settings(data.site) if name == site.master.name else {"cluster": data.cluster or site.cluster}
    if not body:
        return
    cluster = str(body.get("cluster", ""))
    nodes = body.get("nodes")
    if cluster != site.cluster:
        if not new_master:
            hint = f"set `cluster: {cluster}` again, or create a new cluster from its boards with --new-master"
            yield f"{name} is the master of the cluster {cluster}, but the site file is for {site.cluster}", hint
        return
    if name != site.master.name:
        if not new_master:
            hint = f"{MOVED_ROLE_HINT}. If {name} was never the master, it may be compromised: `rpiomega help security`"
            yield f"{name} is the master of this cluster, but the site file gives that role to {site.master.name}", hint
        return
    yield from admins.conflicts(site, data.site)
    if not isinstance(nodes, dict):
        return
    for removed, entry in nodes.items():
        if removed not in site.all_nodes and removed in data.accepted and removed not in leaving:
            command = "cloud down" if isinstance(entry, dict) and entry.get("cloud") else "remove"
            hint = f"run `rpiomega {command} {removed}`, or add the node to the site file again"
            yield f"{removed} is not in the site file any more, but the master still has its key", hint


def _renamed(site: Site, name: str, data: Membership, found: dict[str, Membership]) -> Iterator[tuple[str, str]]:
    """Yield (cause, hint) if the board is another node already and cannot become `name`."""
    known = data.node
    mark = Mark(known, data.cluster, data.master)
    if known in ("", name):
        return
    if data.swarm:
        hint = f"name it {known} in the site file again, or run `rpiomega remove {known}` before renaming it"
        cause = f"this board is {known}, a member of the swarm, and cannot become {name}"
        yield cause, f"{hint}; if its card is a copy of {known}'s, add --renew-identity"
        return
    if known not in site.nodes or not mark.of(site, known):
        return
    theirs = found.get(known)
    if theirs and theirs.node == known and theirs.start != data.start:
        return  # this board's SD card is a copy of the other's
    hint = f"set `host` of {name} and {known} to their current addresses; if its card is a copy, add --renew-identity"
    yield f"this board is {known}, not {name}", hint
