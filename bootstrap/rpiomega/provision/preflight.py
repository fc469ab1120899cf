"""Decides whether a site file may be applied, by what the boards are now, before anything is changed on any of them.

Some refusals are about one board (its key, its disk, its network): the others go on. Those in `refusals` are about the
site file: with it the next `state.apply` would drain, rename or split what runs. Then no board is changed, and the
master keeps the site file it has.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Iterator

from rpiomega.errors import NodeError, Stopped
from rpiomega.node.mark import Mark
from rpiomega.node.steps.membership import Membership, ReadMembership
from rpiomega.remote import reach
from rpiomega.remote.node import Node
from rpiomega.remote.ssh import Pool, Remote
from rpiomega.remote.ssh_errors import SshError
from rpiomega.site import Site
from rpiomega.site.document import TOP, Document

# Seconds that the others wait for a board which does not answer; they always wait for the master's own.
LOOK_TIMEOUT = 20.0
STEP = "site"
AGAIN = "name it {0} in the site file again; to rename it, `rpiomega remove {0}` first"


class Gate:
    """Looks at all boards of a run at once, and decides once for all of them."""

    def __init__(self, site: Site, pool: Pool, wait: float, new_master: bool = False, renew: bool = False):
        self.site, self.pool, self.wait = site, pool, wait
        self.new_master, self.renew = new_master, renew
        self._found: dict[str, Membership] = {}
        self._remotes: dict[str, Remote] = {}
        self._errors: dict[str, BaseException] = {}
        self._expected: set[str] = set()
        self._changed = threading.Condition()
        self._began = 0.0

    def open(self, logs: dict[str, Callable[[str], None]]) -> None:
        """Begin to look at these nodes; `logs`: node -> where its log lines go."""
        self._expected, self._began = set(logs), time.monotonic()
        for name, log in logs.items():
            threading.Thread(target=self._look, args=(name, log), daemon=True).start()

    def _look(self, name: str, log: Callable[[str], None]) -> None:
        try:
            remote = reach.board(self.pool, self.site, self.site.nodes[name], log, any_mark=True)
            remote.connect(self.wait)
            data = membership(remote)
        except BaseException as error:  # noqa: BLE001 - `passed` raises it in the node's worker
            with self._changed:
                self._errors[name] = error
                self._changed.notify_all()
            return
        with self._changed:
            self._found[name], self._remotes[name] = data, remote
            self._changed.notify_all()

    def passed(self, name: str) -> Remote:
        """Wait until the boards were looked at; return the connection to this one.

        Raise NodeError if the site file is refused, or this node; SshError if it cannot be reached.
        """
        master = self.site.master.name
        with self._changed:
            self._until(lambda: name in self._known(), None)
            if name in self._errors:
                raise self._errors[name]
            self._until(lambda: master not in self._expected or master in self._known(), None)
            left = max(self._began + LOOK_TIMEOUT - time.monotonic(), 0.0)
            self._until(lambda: self._expected <= self._known(), left)
            found = refusals(self.site, self._found, self.new_master, self.renew)
        whole = next((node for node, (_, all_of_it) in found.items() if all_of_it), "")
        if name in found:
            raise found[name][0]
        if whole:
            cause = f"the site file is refused because of {whole}: {found[whole][0].cause}"
            raise NodeError(cause, f"nothing was changed on any node; see {whole}", STEP)
        return self._remotes[name]

    def _known(self) -> set[str]:
        return set(self._found) | set(self._errors)

    def _until(self, done: Callable[[], bool], timeout: float | None) -> None:
        deadline = None if timeout is None else time.monotonic() + timeout
        while not done() and (deadline is None or time.monotonic() < deadline):
            if self.pool.stop.is_set():
                raise Stopped
            self._changed.wait(0.2)


def membership(remote: Remote) -> Membership:
    """Return what a connected board belongs to."""
    try:
        return Node(remote).step(ReadMembership(), dry_run=True)
    except SshError as error:
        if error.kind != "python":
            raise
        return Membership(start=[remote.at])  # a board without Python has not been bootstrapped


def refusals(
    site: Site, found: dict[str, Membership], new_master: bool = False, renew: bool = False, leaving: Iterable[str] = ()
) -> dict[str, tuple[NodeError, bool]]:
    """Return node -> (why it is refused, whether that is about the site file as a whole).

    :param found: of the boards that answer
    :param new_master: boards of another master or cluster may change to this one
    :param renew: a board may carry the mark of another node: its card is a copy
    :param leaving: nodes that are being removed, so they may be missing in the site file
    """
    made: dict[str, tuple[NodeError, bool]] = {}

    def refuse(name: str, cause: str, hint: str, whole: bool = True) -> None:
        made.setdefault(name, (NodeError(cause, hint, STEP), whole))

    for name, data in found.items():
        for cause, hint in _served(site, name, data, new_master, set(leaving)):
            refuse(name, cause, hint)
        for other, theirs in found.items():
            if other != name and theirs.start == data.start:
                hint = f"correct the `host` or `address` of {name} or {other}"
                refuse(name, f"it is the same board as {other}", hint)
        if not renew:
            for cause, hint in _renamed(site, name, data, found):
                refuse(name, cause, hint)
        finger = found[site.master.name].master_finger if site.master.name in found else None
        if not new_master and finger is not None and data.cached_master not in ("", finger):
            ours = finger or "not made yet"
            cause = f"this minion belongs to another master (key {data.cached_master}, ours is {ours})"
            hint = "if it is meant to change, run the bootstrap for it with --new-master"
            if not finger and _moved(site, data):
                new = site.master.name
                hint = f"`rpiomega move-master {new}` makes {new} the master; else give that role to the old one again"
            refuse(name, cause, hint, whole=name == site.master.name)
    return made


def _moved(site: Site, data: Membership) -> bool:
    """Return whether a board of this cluster has another of its nodes as Salt master than the site file says."""
    others = [node.address for node in site.nodes.values() if node.name != site.master.name]
    return data.cluster == site.cluster and data.master in others


def _served(site: Site, name: str, data: Membership, new_master: bool, leaving: set[str]) -> Iterator[tuple[str, str]]:
    """Yield (cause, hint) for each conflict of the site file with the one that the board serves as a Salt master."""
    served = Document(data.site).data if data.site else None
    body = served.get(TOP) if isinstance(served, dict) else None
    if not isinstance(body, dict):
        return
    cluster, nodes = str(body.get("cluster", "")), body.get("nodes")
    if cluster != site.cluster:
        if not new_master:
            hint = f"write `cluster: {cluster}` again; to make its boards a new cluster, give --new-master"
            yield f"it is the master of the cluster {cluster}, the site file is that of {site.cluster}", hint
        return
    if name != site.master.name:
        if not new_master:
            hint = f"`rpiomega move-master {site.master.name}` moves it; else give the role master to {name} again"
            yield f"it is the master of this cluster, the site file gives that role to {site.master.name}", hint
        return
    for gone in nodes if isinstance(nodes, dict) else ():
        if gone not in site.nodes and gone in data.accepted and gone not in leaving:
            hint = f"`rpiomega remove {gone}` takes it out in good order; otherwise write it into the site file again"
            yield f"{gone} is not in the site file any more, but the master still has its key", hint


def _renamed(site: Site, name: str, data: Membership, found: dict[str, Membership]) -> Iterator[tuple[str, str]]:
    """Yield (cause, hint) if the board is another node already and cannot become `name`."""
    known = data.node
    mark = Mark(known, data.cluster, data.master)
    if known in ("", name):
        return
    if data.swarm:
        cause = f"this board is {known}, a member of the swarm, and cannot become {name} while it is one"
        yield cause, f"{AGAIN.format(known)}; if its card is a copy of {known}'s, --renew-identity"
        return
    if known not in site.nodes or not mark.of(site, known):
        return
    theirs = found.get(known)
    if theirs and theirs.node == known and theirs.start != data.start:
        return  # the card of this board is a copy of that one's
    hint = f"give {name} and {known} a `host` each, where they are now; if its card is a copy, --renew-identity"
    yield f"this board is {known}, not {name}", hint
