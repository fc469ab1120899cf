"""
A model of Consul, some managers and a network that may delay or lose any message, around `omega.replication.protocol`.

A world is a tuple: its `Shared` part, then a `Node` for each manager. Equal parts are the same object, and each step is
computed once for the parts that it depends on, so the search itself only hashes identities.
"""

import functools
import itertools
from dataclasses import dataclass, replace

from omega.replication import protocol
from omega.replication.protocol import Record, Timing, View

# The model's fence needs no margin. In the search, a standby may claim at any time; in a recovery, pings prevent that.
SEARCH = Timing(lease=1, silence=0, takeover=1, vouch=2)
RECOVERY = replace(SEARCH, silence=2)
RECOVERED = range(18, 21)  # the ticks in each of which the app must be served
FAULTS = ("dead", "no Consul", "no Consul and no answers", "cannot mount")


@dataclass(frozen=True)
class Scenario:
    """The limits of a search. At first, p is the primary and s the standby. `event` may happen once, at any time."""

    event: str = ""
    witnesses: str = ""
    writes: int = 3
    ticks: int = 2


@functools.cache
def _unique(kind, *values):
    return kind(*values)


class Part:
    def but(self, **changes):
        return _unique(type(self), *{**vars(self), **changes}.values())


@dataclass(frozen=True, eq=False)
class Node(Part):
    view: View
    deadline: float = 0
    response: tuple = ()  # on its way to this node: (when it asked, the record that it read or the token of its ping)


@dataclass(frozen=True, eq=False)
class Shared(Part):
    record: Record
    event: str
    pending: frozenset = frozenset()  # the writes on their way to Consul
    now: int = 0
    writes: int = 0


class Model:
    """`mistake` names a deviation from the daemon's behaviour that a test must detect."""

    def __init__(self, scenario, mistake=""):
        self.scenario = scenario
        self.mistake = mistake
        self.first = Record(1, "p", "s", token="first", witnesses=tuple(scenario.witnesses), index=1)
        for name in ("_steps", "_shared_steps", "_answers", "_has_shown", "_turn", "_hear", "_settle", "_recovers"):
            setattr(self, name, functools.cache(getattr(self, name)))

    def worlds(self):
        """Yield each reachable world."""
        names = {"p", "s", *self.scenario.witnesses}
        if self.scenario.event == "new standby":
            names.add("t")
        nodes = [Node(View(name, self.first, token="first" if name == "p" else None)).but() for name in sorted(names)]
        stack = [(Shared(self.first, self.scenario.event), *nodes)]
        seen = {*stack}
        while stack:
            world = stack.pop()
            yield world
            new = {*self._successors(*world)} - seen
            seen |= new
            stack += new

    def _successors(self, shared, *nodes):
        for after in self._shared_steps(shared):
            yield after, *nodes
        for number, node in enumerate(nodes):
            for shared_after, after in self._steps(shared, node, self._is_granted(node, nodes, shared.now)):
                yield shared_after, *nodes[:number], after, *nodes[number + 1 :]

    def _is_granted(self, node, peers, now):
        """Return whether a peer would answer the primary's ping, or all witnesses have seen the standby's claim."""
        record = node.view.record
        if not record:
            return False
        if record.primary == node.view.node:
            return any(self._answers(peer, record.token, now) for peer in peers if peer is not node)
        if not (record.claimed and record.standby == node.view.node):
            return False
        needed = 1 if self.mistake == "one witness suffices" else len(record.witnesses)
        return sum(self._has_shown(node, peer) for peer in peers) >= needed

    def _answers(self, peer, token, now):
        return protocol.answers(peer.view, token, now, SEARCH)

    def _has_shown(self, node, peer):
        return peer.view.node in node.view.record.witnesses and peer.view.record == node.view.record

    def _shared_steps(self, shared):
        steps = [shared.but(now=shared.now + 1)] if shared.now < self.scenario.ticks else []
        for record in shared.pending:
            if self.mistake == "no check-and-set":
                steps.append(_committed(shared, record).but(pending=shared.pending - {record}))
            elif record.index == shared.record.index:  # which makes the other pending writes fail
                steps.append(_committed(shared, record).but(pending=frozenset()))
        return steps

    def _steps(self, shared, node, is_granted):
        """Return what one node may do next, as pairs of the shared part and the node afterwards."""
        steps = [(shared, after) for after in self._messages(shared, node, is_granted)]
        if shared.event == "reboot":  # the lease stays, as if only the view were lost
            steps.append((shared.but(event=""), node.but(view=View(node.view.node), response=())))
        if shared.writes < self.scenario.writes:
            steps += self._writes(shared, node)
        return steps

    def _messages(self, shared, node, is_granted):
        view = node.view
        now = shared.now
        for read in (shared.record, self.first) if self.mistake == "inconsistent read" else (shared.record,):
            if read.primary == view.node:
                yield node.but(response=(now, read))
            else:  # a delay would only make this node wait longer, or answer less
                yield node.but(view=_observe(view, read, now), response=())
        if is_granted and view.record.primary == view.node:
            yield node.but(response=(now, view.record.token))
        elif is_granted and view.witnessed is None:
            yield node.but(view=replace(view, witnessed=now))
        if node.response:
            asked, content = node.response
            if isinstance(content, Record):
                view = _observe(view, content, now)
            if self.mistake == "lease from the response":
                asked = now
            deadline = protocol.renewal(view, getattr(content, "token", content), asked, SEARCH)
            yield node.but(view=view, deadline=max(node.deadline, deadline or 0), response=())

    def _writes(self, shared, node):
        record = node.view.record
        if new := _next_record(node.view, shared.now, SEARCH):
            yield self._write(shared, node, new)
        if not (record and record.primary == node.view.node == "p"):
            return
        if shared.event == "new standby":
            yield self._write(shared.but(event=""), node, protocol.with_standby(record, "t"))
        if shared.event == "handover":
            yield self._write(shared.but(event=""), node.but(deadline=0), protocol.handed_over(record, "s", "copy"))

    def _write(self, shared, node, record):
        token = f"token {shared.writes}"
        if self.scenario.witnesses:
            record = protocol.with_witnesses(record, f"ps{self.scenario.witnesses}")
        if node.response and isinstance(node.response[1], Record):  # a node's reads and writes do not overlap
            node = node.but(response=())
        if record.index == shared.record.index or self.mistake == "no check-and-set":
            shared = shared.but(pending=shared.pending | {replace(record, token=token)})
        return shared.but(writes=shared.writes + 1), node.but(view=replace(node.view, token=token))

    # -- liveness ------------------------------------------------------------------------------------------

    def dead_end(self, worlds):
        """
        Return a world and lasting faults with which the app is not served again for good, or None.

        The messages on their way are lost; their arrival leads to another of the worlds. From then on, the nodes take
        turns. The primary or the standby has no fault, and the other managers are all alive or all dead.
        """
        for shared, *nodes in {tuple(map(self._settle, world)) for world in worlds}:
            for faults in _lasting_faults(shared.record.primary, shared.record.standby, *(n.view.node for n in nodes)):
                alive = [(node, fault) for node, fault in zip(nodes, faults, strict=True) if fault != "dead"]
                if not self._recovers(shared, *zip(*alive, strict=True)):
                    return shared, nodes, faults
        return None

    def _settle(self, part):
        if isinstance(part, Node):
            return part.but(response=(), deadline=0)  # each lease ends before the next tick
        return part.but(pending=frozenset(), event="", writes=self.scenario.writes, now=self.scenario.ticks + 1)

    def _recovers(self, shared, nodes, faults):
        nodes = list(nodes)
        is_served = False
        for number, fault in enumerate(faults):
            is_granted = fault != "no Consul and no answers" and self._is_granted(nodes[number], nodes, shared.now)
            shared, nodes[number], is_serving = self._turn(shared, nodes[number], fault, is_granted)
            view = nodes[number].view
            if view.record and view.record.primary == view.node:
                nodes = [self._hear(peer, view.node, is_serving, shared.now) for peer in nodes]
            is_served = is_served or is_serving
        if shared.now in RECOVERED and not is_served:
            return False
        return shared.now == RECOVERED[-1] or self._recovers(shared.but(now=shared.now + 1), tuple(nodes), faults)

    def _hear(self, peer, sender, is_serving, now):
        return peer.but(view=protocol.hear(peer.view, sender, is_serving, now))

    def _turn(self, shared, node, fault, is_granted):
        """Run a node's loops once. Return the shared part, the node, and whether it serves the app."""
        now = shared.now
        view = node.view
        if is_granted and view.record.claimed and view.witnessed is None:
            view = replace(view, witnessed=now)
        has_consul = not fault.startswith("no Consul")
        if has_consul:
            view = _observe(view, shared.record, now)
            if record := _next_record(view, now, RECOVERY):
                sent, node = self._write(shared, node.but(view=view), record)
                shared = _committed(sent, *sent.pending).but(pending=frozenset())
                view = _observe(node.view, shared.record, now)
        is_serving = (has_consul or is_granted) and protocol.is_primary(view) and fault != "cannot mount"
        if is_serving:
            view = replace(view, claims=0)
        return shared, node.but(view=view), is_serving


def holders(world):
    """Return the names of the nodes that have a lease."""
    return frozenset(node.view.node for node in world[1:] if node.deadline > world[0].now)


@functools.cache
def _lasting_faults(primary, standby, *names):
    combinations = itertools.product((primary, standby), ("", *FAULTS), ("", "dead"))
    return {
        tuple({primary: "", standby: "", faulty: fault}.get(name, others) for name in names)
        for faulty, fault, others in combinations
    }


def _next_record(view, now, timing):
    return protocol.confirmation(view, now, timing) or protocol.failover_step(view, now, timing, "copy", True)


def _committed(shared, record):
    return shared.but(record=replace(record, index=shared.record.index + 1))


def _observe(view, record, now):
    """As `protocol.observe`, without the details that the node never reads, which would multiply the worlds."""
    view = protocol.observe(view, record, now, now)
    view = replace(view, claims=min(view.claims, 2))
    if view.node in record.witnesses:
        return replace(view, since=0)
    if view.node == record.standby or view.claims > 1:
        return replace(view, read_at=0)
    return replace(view, since=0, read_at=0)
