"""Moves volumes: copies them while their services run, then stops the services to copy the last changes."""

from __future__ import annotations

import contextlib
import time
from dataclasses import dataclass, replace
from typing import Any

from rpiomega.actions.managers import connect_manager
from rpiomega.actions.volume.orders import ENDING, Orders
from rpiomega.actions.volume.peer import Peer
from rpiomega.actions.volume.plan import Looks, Wanted, lines, problems, source_of
from rpiomega.actions.volume.process import AGAIN
from rpiomega.errors import BadInput, NodeError
from rpiomega.node.steps.volume import VolumeChange, VolumeLook
from rpiomega.node.volume.place import Volume
from rpiomega.remote.bulk import Row
from rpiomega.remote.report import count, size
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Remote

SHORT = 15.0  # seconds: after a pass that is not longer, the services are stopped for the last one
PASSES = 4


def move(session: Session, wanted: Wanted) -> dict[str, Any]:
    """Find the volumes on the nodes, and move them; return as `carry_out` does."""
    session.require_confirmable()
    session.require_swarm()
    looks: dict[str, dict[str, Volume]] = {}

    def query(row: Row) -> None:
        looks[row.name] = session.node(row.name, row).step(VolumeLook([*wanted.volumes]), dry_run=True)

    for name, error in session.run(session.select(), query, quiet=True).errors.items():
        if name in (wanted.target, wanted.source):
            error.subject = name
            raise error
        session.say(f"{name} is unreachable, and is left out")
    return carry_out(session, wanted, looks)


def carry_out(session: Session, wanted: Wanted, looks: Looks) -> dict[str, Any]:
    """
    Move volumes; return what `Move.run` does, or only what would move if the user declines.

    :param looks: of all nodes that answer
    :raises BadInput, NodeError: with the next step
    """
    sources = {name: source_of(name, wanted, looks, {*session.site.nodes} - {*looks}) for name in wanted.volumes}
    for name in [name for name, node in sources.items() if node == wanted.target]:
        if looks[sources.pop(name)][name].copy and not wanted.preview:
            change(session, wanted.target, "settle", name)
        session.say(f"{name}: is on {wanted.target}: nothing to do")
    if len({*sources.values()}) > 1:
        each = ", ".join(f"{name} on {node}" for name, node in sources.items())
        raise BadInput(f"they are on several nodes: {each}", "move them one after the other")
    result: dict[str, Any] = {"to": wanted.target, "volumes": {name: {} for name in sources}, "services": []}
    if not sources:
        return result
    wanted, source = replace(wanted, volumes=tuple(sources)), next(iter(sources.values()))
    manager_name, manager = connect_manager(session, avoid=source)
    plan = manager.call("swarm.volume_plan", volumes=[*sources], source=source, target=wanted.target)
    hindered = problems(wanted, source, looks, plan)
    if hindered:
        raise NodeError("; ".join(hindered), "correct that, then run the same command again")
    for line in lines(wanted, source, looks, plan):
        session.say(line)
    result.update({"from": source, "services": plan["moves"]})
    if not session.confirm():
        return result
    return Move(session, wanted, source, looks, result, plan["arrived"]).run(manager_name)


def change(session: Session, node: str, do: str, name: str) -> str:
    """Let a board change a volume (`do`: see `VolumeChange`); return the name under which it is kept."""
    return session.node(node).step(VolumeChange(do, name))


@dataclass
class Move:
    """One run. `result`: from, to, services, volumes; `arrived`: whether the
    services were on the new node already.
    """

    session: Session
    wanted: Wanted
    source: str
    looks: Looks
    result: dict[str, Any]
    arrived: bool = False

    def _remote(self, name: str) -> Remote:
        return self.session.node(name).remote

    def run(self, manager: str) -> dict[str, Any]:
        """Move the volumes; return `result` with stopped (seconds), late (services that do not run yet), and for each
        volume files, bytes and kept (the name of the old volume).

        :raises NodeError: the services run where they were, or on the new node; the same command resumes the move
        """
        wanted = self.wanted
        arguments = {"source": self.source, "target": wanted.target, "pause": wanted.pause}
        orders = Orders(self._remote(manager), manager, volumes=[*wanted.volumes], **arguments)
        try:
            plan = orders.wait("plan", self.session.wait + ENDING)
            self.result.update(services=plan["moves"], late="")
            copied = all(self.looks[wanted.target][name].copy == self.source for name in wanted.volumes)
            if plan["arrived"] and not self.arrived:  # while this one waited for the lock
                raise NodeError(f"another run has moved the services to {wanted.target} meanwhile", AGAIN)
            if plan["arrived"] and copied:
                self.session.say(f"its services run on {wanted.target} since the interrupted run")
            else:
                self._copied(orders, plan["images"])
            for name in wanted.volumes:
                self._retire(name)
            if self.session.site.backup.bucket:
                self.session.say(
                    f"the backup of {wanted.target} lacks the moved data; next: rpiomega backup now {wanted.target}"
                )
        finally:
            if not orders.close():
                self.session.say("no manager confirms that its services run: see `rpiomega status`")
        return self.result

    def _copied(self, orders: Orders, images: list[str]) -> None:
        """Copy while the services run, stop them to copy the last changes, and start them on the new node."""
        services, target = ", ".join(self.result["services"]), self.wanted.target
        with contextlib.ExitStack() as peers:
            ends = {name: self._peers(name, images, peers) for name in self.wanted.volumes}
            for name, both in ends.items():
                seconds = [float("inf")]
                while seconds[-1] > SHORT and len(seconds) <= PASSES:
                    seconds.append(self._pass(name, *both, False))
            orders.give("stop", "stopped")
            began = time.monotonic()
            if services:
                self.session.say(f"stopped {services}")
            try:
                for name, (reads, writes) in ends.items():
                    self._pass(name, reads, writes, True)
            except NodeError:
                orders.check()  # services that were started again change their files
                raise
            for _, writes in ends.values():
                writes.write({"put": self.source})
                writes.read()
        self.result["late"] = orders.give("start", "started", 2 * ENDING + 60)["late"]
        self.result["stopped"] = round(time.monotonic() - began, 1) if services else 0.0
        if services:
            self.session.say(f"started {services} on {target}, after {self.result['stopped']} s")

    def _peers(self, name: str, images: list[str], peers: contextlib.ExitStack) -> tuple[Peer, Peer]:
        """Return the processes that read and write a volume. The reader has the digests of what is copied already."""
        reads = Peer(self._remote(self.source), self.source, pipe="send", name=name)
        peers.callback(reads.close)
        labels, target = self.looks[self.source][name].labels, self.wanted.target
        writes = Peer(self._remote(target), target, pipe="receive", name=name, labels=labels, images=images)
        peers.callback(writes.close)
        reads.read()
        while "ready" not in (found := writes.read()[0]):
            reads.write(found, last=False)
        for why in found["missing"]:
            self.session.say(f"{target}: {why}; if the swarm cannot get it either, the services go back")
        return reads, writes

    def _pass(self, name: str, reads: Peer, writes: Peer, quiet: bool) -> float:
        """Copy what has changed since the last pass, and compare it; return the seconds that it took."""
        began, sent = time.monotonic(), 0
        reads.write({"quiet": quiet})
        writes.write({"take": True}, last=False)
        while True:
            header, data = reads.read()
            writes.write(header, data, last="end" in header)
            sent += len(data)
            if "end" in header:
                break
        found = writes.read()[0]["end"]
        self.result["volumes"][name] = found
        seconds = time.monotonic() - began
        what = "the last changes" if quiet else "while services go on"
        many = f"{size(sent)} of {count(found['files'], 'file')} ({size(found['bytes'])})"
        self.session.say(f"{name}: copied and compared {what}: {many}, {seconds:.1f} s")
        return seconds

    def _retire(self, name: str) -> None:
        """Rename or delete the old volume; it is never deleted while services do not run on the new node."""
        where = self.session, self.source
        kept = change(*where, "retire", name)
        change(self.session, self.wanted.target, "settle", name)
        delete = self.wanted.delete_old and not self.result["late"]
        self.result["volumes"][name]["kept"] = "" if delete else kept
        if kept and delete:
            change(*where, "delete", kept)
            self.session.say(f"{name}: removed from {self.source}")
        elif kept:
            remove = f"to remove it, on {self.source}: sudo docker volume rm {kept}"
            self.session.say(f"{name}: the old data is the volume {kept}; {remove}")
