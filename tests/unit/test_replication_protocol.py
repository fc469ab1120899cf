"""
No interleaving of `omega.replication.protocol` gives two nodes a lease at the same time.

The model has Consul, three managers and a network that may delay or lose any message. A standby may claim at any
time. The search is exhaustive up to WRITES writes and TICKS lease periods. Each known mistake must make it fail.
"""

import itertools
from dataclasses import replace
from typing import NamedTuple

import pytest

from omega.replication import protocol
from omega.replication.protocol import Record, Timing, View

TIMING = Timing(lease=1, silence=0, takeover=1)  # no margin for the fence, which the model does not need
WRITES, TICKS = 3, 2
FIRST = Record(1, "p", "s", token="first", index=1)
EVENTS = ("nothing", "restart", "new standby", "handover")  # each may happen once


class Node(NamedTuple):
    view: View
    deadline: float = 0
    response: tuple = ()  # on its way to this node: (when it asked, the record that it read or the token of its ping)


class World(NamedTuple):
    nodes: tuple
    history: tuple = (FIRST,)  # of the key in Consul
    pending: frozenset = frozenset()  # the writes on their way to Consul
    now: int = 0
    writes: int = 0
    event: str = ""


def successors(world, mistake):
    if world.now < TICKS:
        yield world._replace(now=world.now + 1)
    current = world.history[-1]
    for record in world.pending:
        if record.index == current.index or mistake == "no check-and-set":
            history = (*world.history, replace(record, index=current.index + 1))
            yield world._replace(history=history, pending=world.pending - {record})
    for number, node in enumerate(world.nodes):
        for after, changes in steps(world, node, mistake):
            yield world._replace(nodes=(*world.nodes[:number], after, *world.nodes[number + 1 :]), **changes)


def steps(world, node, mistake):
    """Yield what one node may do next: (the node afterwards, changes of the world)."""
    view, record = node.view, node.view.record

    def write(new, deadline=node.deadline, **changes):
        token = f"token {world.writes}"
        after = Node(replace(view, token=token), deadline, node.response if is_ping(node.response) else ())
        return after, {"pending": world.pending | {replace(new, token=token)}, "writes": world.writes + 1, **changes}

    for read in world.history if mistake == "inconsistent read" else world.history[-1:]:
        if read.primary == view.node:
            yield node._replace(response=(world.now, read)), {}
        else:  # a delay would only make this node wait longer
            yield Node(protocol.observe(view, read, world.now), node.deadline), {}
    if record and record.primary == view.node:
        (standby,) = (other.view for other in world.nodes if other.view.node == record.standby)
        if protocol.answers(standby, record.token):
            yield node._replace(response=(world.now, record.token)), {}
    if node.response:
        asked, content = node.response
        seen = view if is_ping(node.response) else protocol.observe(view, content, world.now)
        asked = world.now if mistake == "lease from the response" else asked
        deadline = protocol.renewal(seen, getattr(content, "token", content), asked, TIMING)
        yield Node(seen, max(node.deadline, deadline or 0)), {}
    if world.event == "restart":
        yield Node(View(view.node), node.deadline), {"event": ""}
    if world.writes == WRITES:
        return
    if new := protocol.next_record(view, world.now, TIMING, "copy", may_claim=True):
        yield write(new)
    if record and record.primary == view.node == "p" and world.event == "new standby":
        yield write(protocol.with_standby(record, "t"), event="")
    if record and record.primary == view.node == "p" and world.event == "handover":
        yield write(protocol.handed_over(record, "s", "copy"), deadline=0, event="")


def is_ping(response):
    return bool(response) and isinstance(response[1], str)


def search(event, mistake=""):
    """Return (a world with two leases, or None; the nodes that have ever had a lease)."""
    names = "pst" if event == "new standby" else "ps"
    nodes = tuple(Node(View(name, FIRST, token=FIRST.token if name == "p" else None)) for name in names)
    stack, holders = [World(nodes, event=event)], set()
    seen = {*stack}
    while stack:
        world = stack.pop()
        leased = {node.view.node for node in world.nodes if node.deadline > world.now}
        if len(leased) > 1:
            return world, holders
        holders |= leased
        new = {*successors(world, mistake)} - seen
        seen |= new
        stack += new
    return None, holders


@pytest.mark.parametrize("event", EVENTS)
def test_there_are_never_two_leases(event):
    assert search(event) == (None, {"p", "s", "t"} if event == "new standby" else {"p", "s"})


ANSWERS = protocol.answers
MISTAKES = {
    "inconsistent read": ("nothing", {}),
    "lease from the response": ("nothing", {}),
    "answer while claiming": ("nothing", {"answers": lambda view, _: view.record.standby == view.node}),
    "answer before the first read": (
        "restart",
        {"answers": lambda view, token: not view.record or ANSWERS(view, token)},
    ),
    "no check-and-set": ("nothing", {}),
    "answer of the former standby": (
        "new standby",
        {
            "renewal": lambda view, token, asked, _: (
                asked + 1 if token == view.record.token and not view.record.claimed else None
            )
        },
    ),
}


@pytest.mark.parametrize("mistake", MISTAKES)
def test_the_search_finds_each_known_mistake(mistake, monkeypatch):
    event, functions = MISTAKES[mistake]
    for name, function in functions.items():
        monkeypatch.setattr(protocol, name, function)
    assert search(event, mistake)[0]


def test_a_standby_claims_after_the_silence_and_takes_over_after_the_lease():
    timing, view = Timing(), View("s", FIRST, since=0, heard=100)

    def first_write(view):
        return next(
            (now, new) for now in itertools.count() if (new := protocol.next_record(view, now, timing, "c", True))
        )

    assert first_write(view) == (145, replace(FIRST, claimed=True))
    claimed = protocol.observe(view, replace(FIRST, claimed=True, index=2), 150)
    assert first_write(claimed) == (195, Record(2, "s", "p", base="c", index=2))
    assert timing.takeover >= timing.lease + 10


@pytest.mark.parametrize(("copy", "may_claim"), [("", True), ("c", False)])
def test_no_claim_without_a_copy_or_permission(copy, may_claim):
    assert protocol.next_record(View("s", FIRST), 10**6, Timing(), copy, may_claim) is None


@pytest.mark.parametrize(
    ("is_manual", "copy_age", "problem", "is_automatic"),
    [
        (False, 300, "", True),
        (False, 301, "", False),
        (False, None, "", False),
        (True, 1, "", False),
        (False, 1, "x", False),
    ],
)
def test_only_a_fresh_copy_on_a_healthy_standby_takes_over_by_itself(is_manual, copy_age, problem, is_automatic):
    assert (protocol.failover_blocker(is_manual, copy_age, problem, Timing()) == "") == is_automatic
