"""`rpiomega restore cluster`: restores a whole cluster from its backups after all its boards were lost.

Each part leaves alone what is done already, so the next run resumes an interrupted one. A node gets its folders and
volumes back before it joins the swarm, so that no service starts on an empty volume.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from rpiomega.actions.states import apply_states
from rpiomega.backup import master, restore
from rpiomega.backup.restore import RestoreRequest
from rpiomega.errors import NodeError, Stopped
from rpiomega.node.steps.backup import ReadBackupState
from rpiomega.node.steps.master_restore import MasterFile
from rpiomega.node.steps.membership import Membership
from rpiomega.node.steps.services import Services
from rpiomega.provision import preflight
from rpiomega.provision.accept import accept
from rpiomega.provision.bootstrap import Bootstrap, Options
from rpiomega.provision.salt_builds import Cache, default_folder
from rpiomega.remote import reach, report
from rpiomega.remote.bulk import Bulk, Row
from rpiomega.remote.node import Node
from rpiomega.remote.ssh import Pool, Remote
from rpiomega.site import Node as SiteNode
from rpiomega.site import Site

# States that a board needs before its folders and volumes can be restored; master and first manager also need `consul`.
STATES = ["docker", "backup"]
# The restore of a single node reports these as not restored; here later parts restore them.
LATER = ("swarm", "consul", "salt", "volume rpiomega-consul")
SERVICES_TIMEOUT = 240.0


def refusal(found: Membership, restored: dict[str, Any]) -> NodeError | None:
    """Return why a board must not be restored with the whole cluster, None if it may.

    :param restored: what its state.json says of a restore of this card
    """
    if not found.swarm or restored:
        return None
    cause = "it is a member of the swarm and was not restored: not all boards are lost"
    hint = "docs/backup.md: `rpiomega restore master` and `rpiomega restore node` bring back single boards"
    return NodeError(cause, hint, "look")


def services(manager: Remote, row: Row) -> tuple[list[str], list[str]]:
    """Wait until the swarm's services run; return (a table with nodes and states, a line for each that is down)."""
    data = Node(manager, row.event).step(Services(SERVICES_TIMEOUT))
    found = sorted(data.services.items())
    rows, down = [("SERVICE", "NODE", "STATE")], []
    for name, one in found:
        state = f"{one.running} of {one.desired} running"
        if one.running < one.desired:
            state = f"down ({state}): {one.error or 'no error is known'}"
            down.append(f"service {name}: {state}; next: rpiomega status")
        rows.append((name, ", ".join(sorted(data.hostnames[node] for node in one.nodes)) or "-", state))
    widths = [max(len(row[column]) for row in rows) for column in (0, 1)]
    return [f"{name:{widths[0]}}  {nodes:{widths[1]}}  {state}" for name, nodes, state in rows] * bool(found), down


class Incomplete(Exception):
    """A part failed on some nodes; the errors are already printed."""


@dataclass
class Recovery:
    """One run of `rpiomega restore cluster`.

    :param files: of the lost master, as `rpiomega.backup.master.for_new_boards` returns them
    :param at: restore the newest backups up to this time, seconds since 1970; 0: the newest
    :param new_swarm: do not restore the swarm's state; the states make a new swarm
    :param force: also over files of the master with other content
    :param skip_failed: go on although a volume or folder could not be restored
    :param say: prints a line for the user
    """

    site: Site
    site_file: Path
    pool: Pool
    bulk: Bulk
    wait: float
    say: Callable[[str], None]
    files: list[MasterFile] = field(default_factory=list, repr=False)
    at: float = 0.0
    new_swarm: bool = False
    force: bool = False
    skip_failed: bool = False
    restored: dict[str, dict[str, Any]] = field(default_factory=dict)  # node -> what its state.json says of its restore
    lost: list[str] = field(default_factory=list)  # lines about what was not restored, printed at the end
    _lines: list[str] = field(default_factory=list)  # printed when a part has ended, because of its live table

    def run(self) -> bool:
        """Restore the cluster; return whether all that was saved is back and runs. Lines in `lost` say what is not.

        :raises Incomplete: a part failed; the same command goes on from there
        :raises NodeError, Stopped:
        """
        nodes = list(self.site.nodes)
        self._part("look at all boards", nodes, self._look)
        self._part("bring the master's secrets and keys", [self.site.master.name], self._master)
        self._bootstrap()
        self._accept()
        waiting = [name for name in nodes if restore.remaining(self.restored.get(name) or {})]
        first = [name for name in nodes if name in (self.site.master.name, self._manager().name)]
        self._part("install Docker, backups and Consul", dict.fromkeys([*first, *waiting]), self._prepare)
        self._part("restore folders and volumes", waiting, self._node)
        self._part("restore Consul", [self.site.master.name], self._restore("consul"))
        swarm = [self._manager().name] if self.site.swarm.enabled else []
        if self.new_swarm:
            self._part("give up the old swarm", [self.site.master.name] * bool(swarm), self._restore("new_swarm"))
        else:
            self._part("restore the swarm", swarm, self._restore("swarm"))
        self._part("apply all states", nodes, self._states)
        self._part("wait for the services", swarm, self._services)
        self.bulk.close()
        return not self.lost

    # -- parts ----------------------------------------------------------------------------------------------

    def _part(self, what: str, names: Iterable[str], work: Callable[[Row], None]) -> None:
        """Run one part on its nodes side by side, with live progress; raise Incomplete if it failed on one."""
        names = list(names)
        if not names:
            return
        began = time.monotonic()
        self.say(f"{what}: {', '.join(names)}")
        self.bulk = self.bulk.aside(names)
        finished = self.bulk.run(work, self.pool.cancel)
        self._ended(what, finished, began)

    def _ended(self, what: str, finished: bool, began: float, error: NodeError | None = None) -> None:
        for line in self._lines:
            self.say(line)
        self._lines.clear()
        if not finished:
            raise Stopped
        if error or self.bulk.failed():
            report.failures(self.bulk, error)
            raise Incomplete(what)
        self.say(f"{what}: done ({time.monotonic() - began:.0f} s)")

    def _manager(self) -> SiteNode:
        """Return the node whose saved state becomes the swarm: the master, if it is a manager, else the first one."""
        managers = [node for node in self.site.nodes.values() if "manager" in node.roles]
        return self.site.master if self.site.master in managers or not managers else managers[0]

    def _look(self, row: Row) -> None:
        """Refuse a board that is a working node: its data is newer than its backup."""
        row.start("ssh")
        remote = reach.board(self.pool, self.site, self.site.nodes[row.name], row.log, any_mark=True)
        remote.connect(self.wait)
        found = preflight.membership(remote)
        if not found.node:
            return  # a blank board
        data = Node(remote, row.event).step(ReadBackupState(), dry_run=True)
        self.restored[row.name] = data.state.get("restored") or {}
        refused = refusal(found, self.restored[row.name])
        if refused:
            raise refused

    def _master(self, row: Row) -> None:
        remote = reach.connected(self.pool, self.site, self.site.master.name, self.wait, row.log)
        master.bring(remote, self.files, self.force)

    def _bootstrap(self) -> None:
        what, began = "bootstrap", time.monotonic()
        self.say(f"{what}: all nodes")
        self.bulk = self.bulk.aside(self.site.nodes)
        options = Options(wait=self.wait, reboot=True)
        run = Bootstrap(self.site, self.site_file, self.pool, Cache(default_folder()), options)
        self._ended(what, run.run(self.bulk), began)

    def _accept(self) -> None:
        what, began = "accept the minions' keys", time.monotonic()
        self.bulk = self.bulk.aside(self.site.nodes)
        accept(self.site, self.pool, self.bulk, self.wait)
        self._ended(what, not self.pool.stop.is_set(), began)

    def _prepare(self, row: Row) -> None:
        first = row.name in (self.site.master.name, self._manager().name)
        apply_states(Node.connect(self.pool, self.site, row, self.wait), [*STATES, *["consul"] * first])

    def _states(self, row: Row) -> None:
        apply_states(Node.connect(self.pool, self.site, row, self.wait))

    def _node(self, row: Row) -> None:
        request = restore.remaining(self.restored.get(row.name) or {}, self.at)
        if request is None:
            return
        try:
            done = restore.run(self.pool, self.site, row, request, self.wait)
        except restore.NotSaved as error:
            if request.only:
                raise
            self.lost.append(f"{row.name}: it comes back empty: {error.cause}")
            return
        self._report(row.name, done)
        failed = restore.failures(done)
        if failed and not self.skip_failed:
            hint = "correct that, or give --skip-failed: a service that you have pinned yourself then starts without it"
            raise NodeError(f"not restored: {', '.join(failed)}", hint)
        self.lost += [
            f"{row.name}: {one['name']}: {one['why']}; next: {one['hint']}" for one in done["left"] if one["failed"]
        ]

    def _restore(self, what: str) -> Callable[[Row], None]:
        def work(row: Row) -> None:
            done = restore.run(self.pool, self.site, row, RestoreRequest(what, at=self.at), self.wait)
            self._report(row.name, done)
            self.lost += [f"{one['name']}: {one['why']}; next: {one['hint']}" for one in done["left"]]

        return work

    def _report(self, name: str, done: dict[str, Any]) -> None:
        if not done["snapshot"]:  # nothing was to be restored
            self._lines += [f"{name}: {action}" for action in done["actions"]]
            return
        left = [one for one in done.get("left") or () if one["name"] not in LATER]  # that of one volume has none
        self._lines += restore.lines(name, {**done, "left": left})

    def _services(self, row: Row) -> None:
        lines, down = services(reach.connected(self.pool, self.site, row.name, self.wait, row.log), row)
        self._lines += lines
        self.lost += down
