"""Moves volumes: copies them while their services run, then stops the services for the final copy."""

from __future__ import annotations

import contextlib
import functools
import re
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

from rpiomega.actions.managers import connect, connect_manager
from rpiomega.actions.volume.manager_job import ManagerJob
from rpiomega.actions.volume.plan import MoveRequest, VolumeFacts, check_move, describe_move, find_source
from rpiomega.actions.volume.relay import Peer, relay
from rpiomega.errors import BadInput, NodeError, Refused
from rpiomega.node.step import Result, Step
from rpiomega.node.steps.call import RETRY_HINT
from rpiomega.node.steps.volume import (
    ChangeVolume,
    ChecksumVolume,
    InspectVolumes,
    InstallCopies,
    InstallRsync,
    ListChanges,
    PrepareTarget,
)
from rpiomega.node.volume.local import VolumeState
from rpiomega.node.volume.pipe import CopyPass
from rpiomega.node.volume.tree import Checksum
from rpiomega.remote.bulk import Row
from rpiomega.remote.node import Node
from rpiomega.remote.report import count, size
from rpiomega.remote.session import Session

# While the services run, the first pass copies all files, and the second verifies them. Further passes follow until one
# takes at most SHORT_PASS seconds, which estimates the downtime.
SHORT_PASS = 15.0
MAX_EXTRA_PASSES = 3


def move(session: Session, request: MoveRequest) -> dict[str, Any]:
    """Find the volumes on the nodes and move them. Return and raise as `move_volumes` does."""
    session.require_confirmable()
    session.require_swarm()
    if session.site.nodes[request.target].is_remote:
        hint = "choose a node at home with --to"
        raise BadInput(f"{request.target} is a remote node, and rpiomega does not place data there", hint)
    facts: dict[str, dict[str, VolumeState]] = {}

    def inspect(row: Row) -> None:
        states = session.node(row.name, row).step(InspectVolumes(list(request.volumes)), dry_run=True)
        if states.keys() != set(request.volumes):
            raise NodeError("the node has described other volumes than those requested", "see this node's log")
        facts[row.name] = states

    for name, error in session.run(session.select(), inspect, quiet=True).errors.items():
        if name in (request.target, request.source):
            error.subject = name
            raise error
        session.say(f"{name}: skipped: {error.message}")
    return move_volumes(session, request, facts)


def move_volumes(session: Session, request: MoveRequest, facts: VolumeFacts) -> dict[str, Any]:
    """Check the move, ask for confirmation, and move the volumes.

    :param facts: of all reachable nodes
    :return: ``from``, ``to``, ``services`` and ``volumes`` (by name). After a move also ``stopped`` (the downtime in
        seconds), ``late`` (what is not running on the target yet), and for each volume ``files``, ``bytes`` and
        ``kept`` (the source volume's new name)
    :raises BadInput: the source node is not certain
    :raises NodeError: the move was refused or has failed; the same command resumes it
    """
    unreachable = set(session.site.nodes) - set(facts)
    sources = {name: find_source(name, request, facts, unreachable) for name in request.volumes}
    for name in [name for name, node in sources.items() if node == request.target]:
        del sources[name]
        if facts[request.target][name].copied_from and not session.dry_run:
            session.node(request.target).step(ChangeVolume("finalize", name))
        session.say(f"{name}: already on {request.target}: nothing to do")
    if len(set(sources.values())) > 1:
        locations = ", ".join(f"{name} on {node}" for name, node in sources.items())
        raise BadInput(f"the volumes are on different nodes: {locations}", "move them one at a time")
    result: dict[str, Any] = {"to": request.target, "volumes": {name: {} for name in sources}, "services": []}
    if not sources:
        return result
    request = replace(request, volumes=tuple(sources), source=next(iter(sources.values())))
    arguments = {"volumes": list(request.volumes), "source": request.source, "target": request.target}
    manager_name, manager = connect_manager(session, avoid=request.source)
    plan = manager.call("swarm.volume_plan", arguments)
    check_move(request, facts, plan)
    session.say(*describe_move(request, facts, plan))
    result.update({"from": request.source, "services": plan["moves"]})
    if not session.confirm():
        return result
    job = ManagerJob(manager_name, manager.remote, {**arguments, "pause": request.pause})
    try:
        Transfer(session, request, facts, result).run(job, plan["on_target"])
    finally:
        job.close()
        if job.services_stopped:
            session.warn("the services may be stopped; the managers restart them within minutes: see `rpiomega status`")
    return result


class Copier:
    """Copies volumes or directories from the node `source` to the node `target`, in several passes.

    :ivar checksums: by name, after the final pass
    """

    def __init__(self, session: Session, source: str, target: str) -> None:
        self.session = session
        self.source = source
        self.target = target
        self.checksums: dict[str, Checksum] = {}
        self._since: dict[str, int] = {}  # by volume: the start of its previous pass, by the source node's clock

    def copy_live(self, name: str) -> None:
        """Copy and verify data that is in use, until little is left for the final pass."""
        self.copy(name)
        seconds = self.copy(name, verify=True)
        for _ in range(MAX_EXTRA_PASSES):
            if seconds > SHORT_PASS:
                seconds = self.copy(name)

    def step(self, node: str, step: Step[Result]) -> Result:
        """Run a step on the source or the target node, and name that node in an error."""
        try:
            return self._nodes[node].step(step)
        except NodeError as error:
            error.subject = node
            raise

    @functools.cached_property
    def _nodes(self) -> dict[str, Node]:
        return {name: connect(self.session, name) for name in (self.source, self.target)}

    def copy(self, name: str, verify: bool = False, final: bool = False) -> float:
        """Copy the changes since the previous pass; return the duration in seconds. See `CopyPass`."""
        started_at = time.monotonic()
        since = self._since.get(name)
        changes = self.step(self.source, ListChanges(name, since, final))
        self._since[name] = changes.time
        copy = CopyPass(name, None if since is None else changes.files, verify, final)
        with (
            contextlib.closing(Peer(self._nodes[self.source].remote, self.source, "send", copy)) as sender,
            contextlib.closing(Peer(self._nodes[self.target].remote, self.target, "receive", copy)) as receiver,
        ):
            relay(sender, receiver)
        summary = "live copy verified" if verify else "live copy"
        if final:
            checksum = self.checksums[name] = self._compare(name, changes.files)
            summary = f"final copy of {count(checksum.files, 'file')} ({size(checksum.bytes)}) verified"
        seconds = time.monotonic() - started_at
        self.session.say(f"{name}: {summary}: {size(sender.sent)} sent, {seconds:.1f} s")
        return seconds

    def _compare(self, name: str, changed: list[str]) -> Checksum:
        """Return the checksum of a volume's copy. Raise NodeError if it differs from that of the original."""
        with ThreadPoolExecutor() as workers:
            original = workers.submit(self.step, self.source, ChecksumVolume(name, changed, staged=False))
            copy = self.step(self.target, ChecksumVolume(name, changed, staged=True))
        if copy != original.result():
            hint = f"look for a process that writes to it on {self.source} (`lsof`), and for card errors (`dmesg`)"
            raise NodeError(f"the copy of volume {name} on {self.target} differs from the original", hint)
        return copy


class Transfer(Copier):
    """The workstation's part of a confirmed move. It completes `result`; see `move_volumes`."""

    def __init__(self, session: Session, request: MoveRequest, facts: VolumeFacts, result: dict[str, Any]) -> None:
        super().__init__(session, request.source, request.target)
        self.request = request
        self.facts = facts
        self.result = result

    def run(self, job: ManagerJob, was_on_target: bool) -> None:
        """Move the volumes. `was_on_target`: the plan's ``on_target`` when `facts` was gathered."""
        plan = job.wait_for("planned")["plan"]
        self.result.update(services=plan["moves"], late="")
        if plan["on_target"] and not was_on_target:  # while this run waited for the lock
            raise Refused("concurrent", f"another run has moved the services to {self.target}", RETRY_HINT)
        copied = all(self.facts[self.target][name].copied_from == self.source for name in self.request.volumes)
        if plan["on_target"] and copied:
            self.session.say(f"an interrupted run has already started the services on {self.target}")
        else:
            self._copy_and_switch(job, plan)
        for name in self.request.volumes:
            self._retire_source(name)
        if self.session.site.backup.bucket:
            self.session.say(f"the moved data has no backup on {self.target} yet: rpiomega backup now {self.target}")

    def _copy_and_switch(self, job: ManagerJob, plan: dict[str, Any]) -> None:
        services = ", ".join(self.result["services"])
        self._prepare(plan)
        for name in self.request.volumes:
            self.copy_live(name)
        job.signal("stop")
        job.wait_for("stopped")
        stopped_at = time.monotonic()
        if services:
            self.session.say(f"stopped {services}")
        try:
            for name in self.request.volumes:
                self.copy(name, final=True)
                self.result["volumes"][name] = {
                    "files": self.checksums[name].files,
                    "bytes": self.checksums[name].bytes,
                }
        except NodeError:
            job.raise_if_aborted()  # after a rollback, the services themselves have changed the files
            raise
        self.step(self.target, InstallCopies(list(self.request.volumes), self.source))
        job.signal("start")
        self.result["late"] = job.wait_for("started")["late"]
        self.result["stopped"] = round(time.monotonic() - stopped_at, 1) if services else 0.0
        if services:
            self.session.say(f"started {services} on {self.target} after {self.result['stopped']} s")

    def _prepare(self, plan: dict[str, Any]) -> None:
        """Install rsync on both nodes, and create the volumes with the labels that the manager has determined."""
        for node in (self.source, self.target):
            self.step(node, InstallRsync())
        for error in self.step(self.target, PrepareTarget(plan["labels"], plan["images"])):
            self.session.say(f"{self.target}: {error}; if the swarm cannot pull it either, the move is rolled back")

    def _retire_source(self, name: str) -> None:
        """Rename the source volume, and make the copy the valid one."""
        kept = self.result["volumes"][name]["kept"] = self.step(self.source, ChangeVolume("retire", name))
        self.step(self.target, ChangeVolume("finalize", name))
        if re.fullmatch(rf"{re.escape(name)}\.moved(-[0-9]+)?", kept):  # the user may paste the command
            self.session.say(f"{name}: kept as {kept}; to delete it, on {self.source}: sudo docker volume rm {kept}")
