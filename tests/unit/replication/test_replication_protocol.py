"""
An exhaustive search of `omega.replication.protocol`, within the limits of each scenario.

Safety: no interleaving gives two nodes a lease at the same time. Liveness: after any interleaving the app is served
again, whatever fault lasts on the other nodes, if the primary or the standby works. Each known mistake must be found.
"""

import itertools
import math
from dataclasses import replace

import pytest
from protocol_model import Model, Scenario, holders

from omega.replication import protocol
from omega.replication.protocol import Record, Timing, View, answers, confirmation, hear, takeover_time

FIRST = Record(1, "p", "s", token="first", index=1)
PAIR = Scenario()
WITNESS = Scenario(witnesses="t", writes=2, ticks=3)
TWO_WITNESSES = Scenario(witnesses="tu", writes=2, ticks=1)
QUICK = [Scenario("reboot"), Scenario("new standby"), Scenario("handover"), WITNESS, TWO_WITNESSES]
LARGE = [
    *(Scenario(event, witnesses="t", ticks=3) for event in ("reboot", "new standby", "handover")),
    Scenario(witnesses="tuv", writes=2, ticks=3),
]


@pytest.mark.parametrize("scenario", [*QUICK, *(pytest.param(each, marks=pytest.mark.long) for each in LARGE)], ids=str)
def test_there_are_never_two_leases_and_the_app_always_returns(scenario):
    model = Model(scenario)
    worlds = list(model.worlds())
    possible = "pst" if scenario.event == "new standby" else "ps"
    assert set(map(holders, worlds)) == {frozenset(), *map(frozenset, possible)}
    assert model.dead_end(worlds) is None


def renewal_despite_a_write(view, token, asked, _):
    return asked + 1 if token == view.record.token and not view.record.claimed else None


UNSAFE = {
    "inconsistent read": (PAIR, {}),
    "lease from the response": (PAIR, {}),
    "no check-and-set": (PAIR, {}),
    "answer while claiming": (PAIR, {"answers": lambda view, *_: view.record.standby == view.node}),
    "answer before the first read": (
        Scenario("reboot", writes=2),
        {"answers": lambda view, *rest: not view.record or answers(view, *rest)},
    ),
    "answer of the former standby": (Scenario("new standby", ticks=1), {"renewal": renewal_despite_a_write}),
    "a witness answers for ever": (
        WITNESS,
        {"answers": lambda view, token, _, timing: answers(view, token, 0, timing)},
    ),
    "the takeover ignores witnesses": (WITNESS, {"takeover_time": lambda view, timing: view.since + timing.takeover}),
    "one witness suffices": (TWO_WITNESSES, {}),
}
STUCK = {
    "any ping is a sign of life": (
        Scenario("handover", writes=1),
        {"hear": lambda view, sender, _, until: hear(view, sender, True, until)},
    ),
    "the primary resets each claim": (
        Scenario(writes=0),
        {"confirmation": lambda view, *rest: confirmation(replace(view, claims=0), *rest)},
    ),
    "the primary yields for ever": (PAIR, {"confirmation": lambda view, _, timing: confirmation(view, 0, timing)}),
    "the takeover needs the witnesses": (
        replace(WITNESS, writes=0),
        {"takeover_time": lambda view, timing: math.inf if view.witnessed is None else takeover_time(view, timing)},
    ),
}


def mistaken_model(mistake, monkeypatch):
    scenario, functions = {**UNSAFE, **STUCK}[mistake]
    for name, function in functions.items():
        monkeypatch.setattr(protocol, name, function)
    return Model(scenario, mistake)


@pytest.mark.parametrize("mistake", UNSAFE)
def test_the_search_finds_two_leases_after(mistake, monkeypatch):
    model = mistaken_model(mistake, monkeypatch)
    assert any(len(holders(world)) > 1 for world in model.worlds())


@pytest.mark.parametrize("mistake", STUCK)
def test_the_search_finds_an_app_that_stays_down_if(mistake, monkeypatch):
    model = mistaken_model(mistake, monkeypatch)
    assert model.dead_end(model.worlds())


def test_a_standby_claims_after_the_silence_and_takes_over_after_the_lease():
    timing = Timing()
    view = View("s", FIRST, since=0, heard=100)

    def first_write(view):
        return next(
            (now, new) for now in itertools.count() if (new := protocol.failover_step(view, now, timing, "c", True))
        )

    assert first_write(view) == (115, replace(FIRST, claimed=True))
    claimed = protocol.observe(view, replace(FIRST, claimed=True, index=2), 115, 116)
    assert first_write(replace(claimed, witnessed=117)) == (145, Record(2, "s", "p", base="c", index=2))
    assert first_write(claimed)[0] == 174
    assert timing.takeover - timing.lease >= 8, "twice the fence's WatchdogSec"


@pytest.mark.parametrize(("copy", "may_claim"), [("", True), ("c", False)])
def test_no_claim_without_a_copy_or_permission(copy, may_claim):
    assert protocol.failover_step(View("s", FIRST), 10**6, Timing(), copy, may_claim) is None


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
