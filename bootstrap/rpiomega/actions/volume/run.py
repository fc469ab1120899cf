"""Moves volumes: copies them while their services run, then stops the services to copy the last changes."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

from rpiomega.actions.managers import Managers
from rpiomega.actions.volume.orders import ENDING, Orders
from rpiomega.actions.volume.peer import Peer
from rpiomega.actions.volume.plan import Looks, Wanted, lines, problems, source_of
from rpiomega.actions.volume.process import AGAIN
from rpiomega.errors import BadInput, NodeError
from rpiomega.node.steps.volume import VolumeChange
from rpiomega.remote import reach
from rpiomega.remote.node import Node
from rpiomega.remote.report import count, size
from rpiomega.remote.ssh import Pool
from rpiomega.site import Site

SHORT = 15.0  # seconds: after a pass that is not longer, the services are stopped for the last one
PASSES = 4


def carry_out(
    pool: Pool,
    site: Site,
    wanted: Wanted,
    looks: Looks,
    wait: float,
    say: Callable[[str], None],
    goes_on: Callable[[], bool],
) -> dict[str, Any]:
    """
    Move volumes; return what `Move.run` does, or only what would move if `goes_on()` says no.

    :param looks: of all nodes that answer
    :raises BadInput, NodeError: with the next step
    """
    sources = {name: source_of(name, wanted, looks, {*site.nodes} - {*looks}) for name in wanted.volumes}
    for name in [name for name, node in sources.items() if node == wanted.target]:
        if looks[sources.pop(name)][name].copy and not wanted.preview:
            change(pool, site, wanted.target, wait, "settle", name)
        say(f"{name}: is on {wanted.target}: nothing to do")
    if len({*sources.values()}) > 1:
        each = ", ".join(f"{name} on {node}" for name, node in sources.items())
        raise BadInput(f"they are on several nodes: {each}", "move them one after the other")
    result: dict[str, Any] = {"to": wanted.target, "volumes": {name: {} for name in sources}, "services": []}
    if not sources:
        return result
    wanted, source = replace(wanted, volumes=tuple(sources)), next(iter(sources.values()))
    managers = Managers(pool, site, wait, say)
    plan = managers.call("swarm.volume_plan", volumes=[*sources], source=source, target=wanted.target)
    hindered = problems(wanted, source, looks, plan)
    if hindered:
        raise NodeError("; ".join(hindered), "correct that, then run the same command again")
    for line in lines(wanted, source, looks, plan):
        say(line)
    result.update({"from": source, "services": plan["moves"]})
    if wanted.preview or not goes_on():
        return result
    return Move(pool, site, wanted, source, looks, wait, say, result, plan["arrived"]).run(managers)


def change(pool: Pool, site: Site, node: str, wait: float, do: str, name: str) -> str:
    """Let a board change a volume (`do`: see `VolumeChange`); return the name under which it is kept."""
    remote = reach.connected(pool, site, node, wait)
    return Node(remote).step(VolumeChange(do, name))


@dataclass
class Move:
    """One run. `say` gets each line for the user; `result`: from, to, services, volumes; `arrived`: whether the
    services were on the new node already.
    """

    pool: Pool
    site: Site
    wanted: Wanted
    source: str
    looks: Looks
    wait: float
    say: Callable[[str], None]
    result: dict[str, Any]
    arrived: bool = False

    def _remote(self, name: str) -> reach.Board:
        return reach.connected(self.pool, self.site, name, self.wait)

    def run(self, managers: Managers) -> dict[str, Any]:
        """Move the volumes; return `result` with stopped (seconds), late (services that do not run yet), and for each
        volume files, bytes and kept (the name of the old volume).

        :raises NodeError: the services run where they were, or on the new node; the same command resumes the move
        """
        wanted, manager = self.wanted, managers.one(self.source)
        arguments = {"source": self.source, "target": wanted.target, "pause": wanted.pause}
        orders = Orders(self._remote(manager), manager, volumes=[*wanted.volumes], **arguments)
        try:
            plan = orders.wait("plan", self.wait + ENDING)
            self.result.update(services=plan["moves"], late="")
            copied = all(self.looks[wanted.target][name].copy == self.source for name in wanted.volumes)
            if plan["arrived"] and not self.arrived:  # while this one waited for the lock
                raise NodeError(f"another run has moved the services to {wanted.target} meanwhile", AGAIN)
            if plan["arrived"] and copied:
                self.say(f"its services run on {wanted.target} since the interrupted run")
            else:
                self._copied(orders, plan["images"])
            for name in wanted.volumes:
                self._retire(name)
            if self.site.backup.bucket:
                self.say(
                    f"the backup of {wanted.target} lacks the moved data; next: rpiomega backup now {wanted.target}"
                )
        finally:
            if not orders.close():
                self.say("no manager confirms that its services run: see `rpiomega status`")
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
                self.say(f"stopped {services}")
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
            self.say(f"started {services} on {target}, after {self.result['stopped']} s")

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
            self.say(f"{target}: {why}; if the swarm cannot get it either, the services go back")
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
        self.say(f"{name}: copied and compared {what}: {many}, {seconds:.1f} s")
        return seconds

    def _retire(self, name: str) -> None:
        """Rename or delete the old volume; it is never deleted while services do not run on the new node."""
        where = self.pool, self.site, self.source, self.wait
        kept = change(*where, "retire", name)
        change(self.pool, self.site, self.wanted.target, self.wait, "settle", name)
        delete = self.wanted.delete_old and not self.result["late"]
        self.result["volumes"][name]["kept"] = "" if delete else kept
        if kept and delete:
            change(*where, "delete", kept)
            self.say(f"{name}: removed from {self.source}")
        elif kept:
            remove = f"to remove it, on {self.source}: sudo docker volume rm {kept}"
            self.say(f"{name}: the old data is the volume {kept}; {remove}")
