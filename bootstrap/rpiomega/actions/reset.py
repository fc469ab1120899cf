"""`rpiomega reset`: makes boards as they were before the bootstrap, and lists what stays.

Each board undoes its own part (step `reset`), without Salt and without the cluster. So the same command resumes an
interrupted run, whatever is left of either. A single node first leaves swarm, Consul and Salt.
"""

from __future__ import annotations

from dataclasses import dataclass

from rpiomega.actions.remove import Removal, RemovalRequest, site_entry
from rpiomega.actions.waves import Seen, Turns, order
from rpiomega.errors import NodeError
from rpiomega.node.steps.cluster import ClusterStatus
from rpiomega.node.steps.reset import Reset, ResetResult
from rpiomega.provision import preflight
from rpiomega.remote.bulk import Bulk, Row
from rpiomega.remote.node import Node
from rpiomega.remote.phases import run_phases
from rpiomega.remote.report import count
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import SshError
from rpiomega.site import Node as SiteNode
from rpiomega.site import Site

SNAPSHOT = "rpiomega-consul-snapshot.service"
SNAPSHOT_TIMEOUT = 120


@dataclass(frozen=True)
class Wanted:
    """What the user asked for. `delete_data`: also delete the owner's data; `force`: do not leave the cluster first;
    `at`: the address of a node that the site file does not have.
    """

    dry_run: bool = False
    delete_data: bool = False
    force: bool = False
    at: str = ""


def packages(site: Site, node: SiteNode) -> list[str]:
    """Return the names of the packages that the site file adds to those of the states, for one node."""
    extra, roles = site.packages.extra, site.packages.roles
    return list(dict.fromkeys([*extra, *node.packages, *(name for role in node.roles for name in roles.get(role, []))]))


def whole(session: Session, bulk: Bulk, seen: Seen, wanted: Wanted) -> dict[str, ResetResult]:
    """Reset all nodes that answer, the master last; return node -> its answer. Raise Stopped if interrupted."""
    site, pool = session.site, session.pool
    done: dict[str, ResetResult] = {}
    turns = Turns(order(site, list(bulk.rows), seen.leader), pool)
    if not wanted.dry_run and not wanted.delete_data:
        _snapshot(site, bulk, seen)

    def one(row: Row) -> None:
        if row.name not in seen.remotes:
            raise seen.errors[row.name]
        step = Reset(packages(site, site.nodes[row.name]), wanted.delete_data, leave_swarm=True)
        done[row.name] = Node(seen.remotes[row.name], row.event).step(step, wanted.dry_run)

    if not bulk.run(one if wanted.dry_run else lambda row: turns.take(row, one), pool.cancel):
        bulk.check()
    return done


def _snapshot(site: Site, bulk: Bulk, seen: Seen) -> None:
    """Have the master save what is stored in Consul: with the last server it would be gone."""
    master = site.master.name
    if master in bulk.rows and seen.facts.get(master, ClusterStatus()).consul.leader:
        remote, row = seen.remotes[master], bulk.rows[master]
        try:
            failed = remote.run(remote.as_root(f"systemctl start {SNAPSHOT}"), timeout=SNAPSHOT_TIMEOUT).returncode
        except SshError:  # the reset itself connects again, or says why it cannot
            failed = True
        if failed:
            row.notes.append("Consul's state could not be saved once more: the newest snapshot is that of its timer")


class One:
    """The reset of one node while the others stay."""

    def __init__(self, session: Session, name: str, wanted: Wanted):
        self.session, self.site, self.name, self.wanted = session, session.site, name, wanted
        self.left = False  # the others do not expect it any more

    def refuse_master(self) -> None:
        """Raise NodeError for the master of others: without it nobody could change them."""
        others = [name for name in self.site.nodes if name != self.name]
        if self.name == self.site.master.name and others and not self.wanted.force:
            cause = f"it is the master of {', '.join(others)}"
            hint = "`rpiomega move-master NODE` makes another node the master first; `rpiomega reset --all` resets all"
            raise NodeError(cause, f"{hint}; --force if the others are gone")

    def run(self, row: Row) -> ResetResult:
        """Let the node leave the others in good order, then reset it; return its answer."""
        remote = self.session.node(self.name, row).remote
        member = preflight.membership(remote).node
        if member not in ("", self.name):
            cause = f"the machine at {remote.at} is {member}, not {self.name}"
            raise NodeError(cause, "correct the address, or name that node", "ssh")
        alone = len(self.site.nodes) == 1 or self.name == self.site.master.name
        if member and not alone and not self.wanted.force:
            row.start("leave")
            self._leave()
        elif not (member or alone or self.wanted.force):
            self.left = self._forgotten()
        step = Reset(
            packages(self.site, self.site.nodes[self.name]),
            self.wanted.delete_data,
            leave_swarm=alone or self.wanted.force or self.wanted.dry_run,
        )
        return Node(remote, row.event).step(step, self.wanted.dry_run)

    def _leave(self) -> None:
        master = self.site.master
        try:
            self.session.master()
        except NodeError as error:
            cause = f"the master {master.name} does not answer ({error.cause}), so it cannot leave in good order"
            raise NodeError(cause, "bring the master back, or --force, or `rpiomega reset --all`") from None
        if self.wanted.dry_run and not self.session.dry_run:  # the preview before the confirmation
            self._removal().preflight()
        else:
            run_phases(self.session, self._removal().phases())
        self.left = True

    def _removal(self) -> Removal:
        return Removal(self.session, RemovalRequest(self.name, reset=True))

    def _forgotten(self) -> bool:
        """Return whether the cluster has nothing any more of a node that is already reset; False if that is unknown."""
        try:
            return self._removal().gather().removed
        except NodeError:
            return False

    def left_to_do(self) -> list[str]:
        """Return what remains for the user, one line each."""
        if len(self.site.nodes) == 1:
            return []
        line = "" if self.wanted.at else site_entry(self.site, self.session.site_file, self.name)
        lines = [f"delete its entry at {line}, or `rpiomega bootstrap {self.name}` takes it in again"] if line else []
        if not self.left and self.name != self.site.master.name:
            lines.append(f"rpiomega remove {self.name} --force-dead   # the others still expect it")
        return [*lines, "rpiomega bootstrap   # the others forget its name", "on the master: sudo salt '*' state.apply"]


def stays(name: str, address: str, data: ResetResult, delete_data: bool = False) -> list[str]:
    """Return the list of what stays on a board, one line each."""
    lines = [f"{name}: as before the bootstrap, but for:"]
    if not data.known:
        lines = [
            f"{name}: what rpiomega has written is gone. Its packages stay, Docker and Salt among them: it was set up "
            "before there was a record of what was on the board. Besides:"
        ]
    lines.append(f"  its address {address}, logs, caches and package lists")
    for path, what in data.kept.items():
        lines.append(f"  {path}: {what}" + ("" if delete_data else " (--delete-data removes it)"))
    own = {"/etc/hosts": "edited since: rpiomega's lines are gone, yours stay"}
    lines += [f"  {path}: {own.get(path, 'edited since, so it stays as it is')}" for path in data.theirs]
    for what, names in data.differs.items():
        names = [found for found in names if found not in data.theirs and not _inside(found, data.kept)]
        if names:
            lines.append(f"  {what}: {', '.join(names)}")
    if data.reboot:
        lines.append(f"  until its next boot: {data.reboot}")
    return lines


def _inside(path: str, folders: dict[str, str]) -> bool:
    return any(
        path == folder or f"{path}/".startswith(f"{folder}/") or folder.startswith(f"{path}/") for folder in folders
    )


def summary(data: dict[str, ResetResult], failed: list[str]) -> str:
    """Return the last line of a run."""
    said = f"{count(len(data), 'board')} reset"
    return f"{said}, {', '.join(failed)} not: run the same command again once they answer" if failed else said
