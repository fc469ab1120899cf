"""`rpiomega reset`: leave the cluster, apply the `clean` states, remove Salt, and list what is kept.

Each board applies the `clean` states without a master, from a copy of the workstation's formula. So they also work
after the node's key was deleted, and when the master is lost. The board's mark is removed last: a board that still has
its mark has not been reset, and the same command resumes.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

from omega.agent.call import Call
from omega.agent.step import Step
from omega.board.mark import Mark
from omega.board.sources import ConfigureSources
from omega.cluster.membership import Membership
from omega.cluster.reset import (
    LOCAL_CONFIG,
    DeleteNodeData,
    Disconnect,
    Remains,
    RemoveSalt,
    SnapshotConsul,
    StageStates,
    read_remains,
)
from rpiomega import paths
from rpiomega.errors import NodeError, Refused
from rpiomega.migrate import export
from rpiomega.remote import states
from rpiomega.remote.bulk import Row
from rpiomega.remote.phases import AnyPhase, NodePhase, Phase, run_phases
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import SshError
from rpiomega.repair.remove import Removal, RemovalRequest, site_entry
from rpiomega.setup import preflight
from rpiomega.site import load

ALWAYS_KEPT = (
    "Also kept: the address, host name, SSH keys, time zone, locale, swap and kernel settings, the docker group, bind",
    "mounts, logs, and packages such as git and python3. `sudo apt autoremove` removes unused dependencies.",
)


@dataclass(frozen=True)
class ResetRequest:
    """The boards to reset, and how.

    :param names: one node, or all nodes of the site
    :param delete_data: also delete the owner's data
    :param force: one node: do not contact the rest of the cluster; all nodes: skip those that are unreachable
    """

    names: list[str]
    delete_data: bool = False
    force: bool = False


def reset(session: Session, request: ResetRequest) -> None:
    """Reset the boards after a confirmation.

    :raises Refused: ``master`` (other nodes depend on it), ``cluster`` (the node cannot leave gracefully),
        ``unmarked`` (`delete_data`, but no board has a mark), ``unreachable`` (`force` has skipped a node)
    :raises NodesFailed: a board is unreachable, has another mark (``foreign``), or a phase failed on it
    """
    action = Reset(session, request)
    master = session.site.master.name
    if master in request.names and not (action.whole_cluster or request.force):
        hint = "run `rpiomega reset --all`; add --force if the others are lost, or if you are replacing the master"
        raise Refused("master", f"{master} is the master of the other nodes", hint)
    if not run_phases(session, action.phases(), confirm=True):
        return
    if action.unreachable:
        hint = "run the same command again when they are reachable"
        raise Refused("unreachable", f"not reset: {', '.join(action.unreachable)}", hint)
    if action.marked and not action.whole_cluster and master not in request.names:
        session.say("Next steps:", *(f"  {step}" for step in action.next_steps()))


def state_files() -> dict[str, str]:
    """Return path -> content of the formula's SLS files, with the files that they import."""
    root = paths.FORMULA / "salt"
    files = [path for path in sorted(root.glob("*/*")) if path.suffix in (".sls", ".jinja", ".yaml")]
    return {str(path.relative_to(root)): path.read_text(encoding="utf-8") for path in files}


class Reset:
    """One reset. Its first phase finds the boards that still have their mark; the others skip all other boards."""

    def __init__(self, session: Session, request: ResetRequest):
        self.session = session
        self.site = session.site
        self.request = request
        self.whole_cluster = set(request.names) == set(self.site.nodes)
        self.marked: dict[str, Membership] = {}
        self.unreachable: list[str] = []
        self._remains: dict[str, Remains] = {}
        self._states = state_files()

    def phases(self) -> list[AnyPhase]:
        """Return the phases. The master is removed last, so its secrets exist as long as another board is not done."""
        names = self.request.names
        master = self.site.master.name
        phases: list[AnyPhase] = [Phase("Check the boards", self._preflight, read_only=True)]
        if not (self.whole_cluster or self.request.force):
            phases += self._leave_gracefully(names[0])
        if master in names and not self.request.delete_data:
            phases.append(self._step_phase("Save a Consul snapshot", [master], SnapshotConsul()))
        # On all boards at once, or the swarm would start their tasks on the remaining nodes.
        phases.append(self._step_phase("Stop Salt, the swarm and Consul", names, Disconnect()))
        for group in ([name for name in names if name != master], [name for name in names if name == master]):
            phases.append(NodePhase("Apply the clean states", group, self._clean, done=self._has_no_minion))
            if self.request.delete_data:
                phases.append(self._step_phase("Delete the data", group, DeleteNodeData()))
            phases.append(NodePhase("Remove Salt", group, self._remove_salt, done=lambda name: name not in self.marked))
        return [*phases, Phase("List what is kept", self._list_remains, done=lambda: not self.marked)]

    def next_steps(self) -> list[str]:
        """Return what the user must do after the reset of a single node, one line each."""
        name = self.request.names[0]
        steps = []
        if name in load(self.session.site_file).nodes:  # not if it was named with --at
            steps.append(f"delete its entry at {site_entry(self.site, self.session.site_file, name)}")
        if self.request.force:
            steps.append(f"rpiomega remove {name} --force-dead   # if the other nodes still exist")
        return [*steps, "rpiomega up   # removes its name from the other nodes"]

    def _step_phase(self, title: str, names: list[str], *steps: Step[Any]) -> NodePhase:
        def run(row: Row) -> None:
            self.session.node(row.name, row).steps(steps)

        return NodePhase(title, names, run, done=lambda name: name not in self.marked)

    def _has_no_minion(self, name: str) -> bool:
        """Return whether the bootstrap never got as far as Salt, or an interrupted reset has begun to remove it."""
        return name not in self.marked or not self.marked[name].master

    def _preflight(self) -> None:
        """Check the marks, and say what will be lost."""
        session = self.session
        request = self.request
        session.run(request.names, self._check_board, quiet=True, all_at_once=True).check()
        for name in request.names:
            if name in self.unreachable:
                session.say(f"{name}: unreachable, skipped")
            elif name not in self.marked:
                session.say(f"{name}: never bootstrapped, or already reset: left unchanged")
            else:
                outcome = "will be DELETED" if request.delete_data else "is kept"
                data = self._remains[name].data
                for path, text in data.items():
                    session.say(f"{name}: {path} {outcome}: {text}")
        if request.delete_data and not self.marked:
            cause = "no data was deleted: a board without rpiomega's mark could be any machine"
            raise Refused("unmarked", cause, "delete the data by hand")
        apps = sorted({app for remains in self._remains.values() for app in remains.apps})
        if apps:
            export.offer(session, apps)
        if any(membership.swarm for membership in self.marked.values()):
            if self.whole_cluster:
                session.say("The swarm ends: its services, secrets and configs are LOST.")
            elif request.force:
                session.say("If the swarm loses its quorum with this node, its services, secrets and configs are LOST.")

    def _check_board(self, row: Row) -> None:
        name = row.name
        try:
            node = self.session.node(name, row)
        except SshError as error:
            if not self.whole_cluster:
                raise
            if not self.request.force:
                raise NodeError(error.message, f"{error.hint}; or add --force to reset the other nodes") from error
            self.unreachable.append(name)
            return
        found = preflight.membership(node.remote)
        if not found.node:
            return
        if not Mark(found.node, found.cluster, found.master).of(self.site, name):
            cause = f"the board is {found.node} of the cluster {found.cluster or f'with the master {found.master}'}"
            raise Refused("foreign", cause, "check the address, or use that cluster's site file")
        self._remains[name] = node.query(read_remains)
        self.marked[name] = found

    def _leave_gracefully(self, name: str) -> list[Phase]:
        """Return the phases of `rpiomega remove`, which skip whatever the cluster has already forgotten."""
        check, *changes = Removal(self.session, RemovalRequest(name, reset=True)).phases()

        def run_check() -> None:
            try:
                check.run()
            except NodeError as error:
                cause = ": ".join(filter(None, [f"{name} cannot leave the cluster", error.subject, error.message]))
                hint = "see `rpiomega status`; add --force if the rest of the cluster is lost"
                raise Refused("cluster", cause, hint) from error

        def unless_unmarked(done: Callable[[], bool]) -> Callable[[], bool]:
            return lambda: name not in self.marked or done()

        return [replace(phase, done=unless_unmarked(phase.done)) for phase in [replace(check, run=run_check), *changes]]

    def _clean(self, row: Row) -> None:
        node = self.session.node(row.name, row)
        node.step(StageStates(self._states))
        pillar = {"rpiomega": {"cluster": self.site.cluster, "users": {"admin": self.site.users.admin}}}
        arguments = {"mods": "clean", "localconfig": LOCAL_CONFIG, "pillar": pillar, "queue": states.QUEUE}
        results = node.call("state.apply", arguments, local=True, detach=True, timeout=states.TIMEOUT)
        failures = [f"{entry.state}: {entry.message}" for entry in states.parse(results).failures]
        for failure in failures:
            row.log(failure)
        if failures:
            raise NodeError(" ".join(failures[0].split()), "fix the cause on the board")

    def _remove_salt(self, row: Row) -> None:
        # Without arguments, Sources removes the site's proxy, package index and certificate authorities. This is the
        # board's last job: another would leave a cached agent behind.
        outcomes = self.session.node(row.name, row).steps([ConfigureSources(), RemoveSalt(), Call.of(read_remains)])
        self._remains[row.name] = outcomes[read_remains].result

    def _list_remains(self) -> None:
        for name in self.request.names:
            if name in self.marked:
                remains = self._remains[name]
                lines = [f"  {path}: {text}" for path, text in (remains.data | remains.other).items()]
                self.session.say(f"{name} was reset.{' Kept:' if lines else ''}", *lines)
        self.session.say(*ALWAYS_KEPT)
