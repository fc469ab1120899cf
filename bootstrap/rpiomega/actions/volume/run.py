"""Moves volumes: copies them while their services run, then stops the services for the final copy."""

from __future__ import annotations

import contextlib
import time
from dataclasses import replace
from typing import Any

from rpiomega.actions.managers import connect_manager
from rpiomega.actions.volume.manager_job import ManagerJob
from rpiomega.actions.volume.peer import Peer
from rpiomega.actions.volume.plan import MoveRequest, VolumeFacts, check_move, describe_move, find_source
from rpiomega.errors import BadInput, NodeError, Refused
from rpiomega.node.steps.call import RETRY_HINT
from rpiomega.node.steps.volume import ChangeVolume, InspectVolumes
from rpiomega.node.volume.local import VolumeState
from rpiomega.remote.bulk import Row
from rpiomega.remote.report import count, size
from rpiomega.remote.session import Session

# The live passes end as soon as one takes at most SHORT_PASS seconds, which estimates the downtime.
SHORT_PASS = 15.0
MAX_LIVE_PASSES = 4


def move(session: Session, request: MoveRequest) -> dict[str, Any]:
    """Find the volumes on the nodes and move them. Return and raise as `move_volumes` does."""
    session.require_confirmable()
    session.require_swarm()
    facts: dict[str, dict[str, VolumeState]] = {}

    def inspect(row: Row) -> None:
        facts[row.name] = session.node(row.name, row).step(InspectVolumes(list(request.volumes)), dry_run=True)

    for name, error in session.run(session.select(), inspect, quiet=True).errors.items():
        if name in (request.target, request.source):
            error.subject = name
            raise error
        session.say(f"{name}: skipped: unreachable")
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


class Transfer:
    """The workstation's part of a confirmed move. It completes `result`; see `move_volumes`."""

    def __init__(self, session: Session, request: MoveRequest, facts: VolumeFacts, result: dict[str, Any]) -> None:
        self.session, self.request, self.facts, self.result = session, request, facts, result
        self.source, self.target = request.source, request.target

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
            self._copy_and_switch(job, plan["images"])
        for name in self.request.volumes:
            self._retire_source(name)
        if self.session.site.backup.bucket:
            self.session.say(f"the moved data has no backup on {self.target} yet: rpiomega backup now {self.target}")

    def _copy_and_switch(self, job: ManagerJob, images: list[str]) -> None:
        services = ", ".join(self.result["services"])
        with contextlib.ExitStack() as stack:
            peers = {name: self._connect(name, images, stack) for name in self.request.volumes}
            for name, (sender, receiver) in peers.items():
                for _ in range(MAX_LIVE_PASSES):
                    if self._copy(name, sender, receiver, final=False) <= SHORT_PASS:
                        break
            job.signal("stop")
            job.wait_for("stopped")
            stopped_at = time.monotonic()
            if services:
                self.session.say(f"stopped {services}")
            try:
                for name, (sender, receiver) in peers.items():
                    self._copy(name, sender, receiver, final=True)
            except NodeError:
                job.raise_if_aborted()  # after a rollback, the services themselves have changed the files
                raise
            for _, receiver in peers.values():
                receiver.write({"install": self.source})
                receiver.read()
        job.signal("start")
        self.result["late"] = job.wait_for("started")["late"]
        self.result["stopped"] = round(time.monotonic() - stopped_at, 1) if services else 0.0
        if services:
            self.session.say(f"started {services} on {self.target} after {self.result['stopped']} s")

    def _connect(self, name: str, images: list[str], stack: contextlib.ExitStack) -> tuple[Peer, Peer]:
        """Start a volume's sender and receiver, and give the sender the digests of an earlier partial copy."""
        sender = Peer(self.session.node(self.source).remote, self.source, pipe="send", name=name)
        stack.callback(sender.close)
        labels, remote = self.facts[self.source][name].labels, self.session.node(self.target).remote
        receiver = Peer(remote, self.target, pipe="receive", name=name, labels=labels, images=images)
        stack.callback(receiver.close)
        sender.read()
        while "ready" not in (header := receiver.read()[0]):
            sender.write(header, flush=False)
        for error in header["pull_errors"]:
            self.session.say(f"{self.target}: {error}; if the swarm cannot pull it either, the move is rolled back")
        return sender, receiver

    def _copy(self, name: str, sender: Peer, receiver: Peer, final: bool) -> float:
        """Copy and verify the changes since the previous pass; return the duration in seconds."""
        started_at, sent = time.monotonic(), 0
        sender.write({"final": final})
        receiver.write({"receive": True}, flush=False)
        while True:
            header, data = sender.read()
            receiver.write(header, data, flush="end" in header)
            sent += len(data)
            if "end" in header:
                break
        totals = self.result["volumes"][name] = receiver.read()[0]["end"]
        seconds = time.monotonic() - started_at
        amount = f"{size(sent)} of {count(totals['files'], 'file')} ({size(totals['bytes'])})"
        self.session.say(f"{name}: {'final' if final else 'live'} copy verified: {amount}, {seconds:.1f} s")
        return seconds

    def _retire_source(self, name: str) -> None:
        """Rename the source volume, and make the copy the valid one."""
        kept = self.result["volumes"][name]["kept"] = self.session.node(self.source).step(ChangeVolume("retire", name))
        self.session.node(self.target).step(ChangeVolume("finalize", name))
        if kept:
            self.session.say(f"{name}: kept as {kept}; to delete it, on {self.source}: sudo docker volume rm {kept}")
