"""Each situation a node can be in, and the step that follows: no daemon, no Consul, only the decision."""

import ast
import datetime
import sys
import time
from dataclasses import fields, replace
from pathlib import Path
from unittest.mock import MagicMock

import pytest

sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "_utils"))

from omega.cluster.swarm import removal
from omega.cluster.swarm.api import LocalNode, SwarmEntry, SwarmError
from omega.cluster.swarm.member import loop, plan, repair_plan
from omega.cluster.swarm.member.facts import MemberFacts
from omega.cluster.swarm.member.plan import decide, membership_of
from omega.cluster.swarm.member.predict import changes, simulate
from omega.cluster.swarm.member.run import MemberRun, MemberSpec, Timeouts
from omega.cluster.swarm.member.steps import STEPS, WaitHandler
from omega.cluster.swarm.nodes import plan as nodes_plan
from omega.cluster.swarm.record import StoreSnapshot, SwarmMembership, SwarmRecord
from omega.cluster.swarm.tokens import Rotation

ADDRESSES = {"pi1": "192.0.2.1", "pi2": "192.0.2.2", "pi3": "192.0.2.3", "pi4": "192.0.2.4"}
MANAGERS = ("pi1", "pi2", "pi3")
LEADERLESS = "manager stopped: can't initialize raft node: The swarm does not have a leader. It's possible that too few"
READY = SwarmRecord("ready", "pi1", 7, "C1")


def predict(facts):
    return simulate(facts)[0]


def inside(node, control, **changed):
    return replace(LocalNode("active", f"id-{node}", "C1", control, address=ADDRESSES[node]), **changed)


def said(node, role_now, **changed):
    return replace(SwarmMembership(f"id-{node}", "C1", ADDRESSES[node], role_now), **changed)


def swarm_node(name, role="worker", state="ready", **changed):
    return replace(SwarmEntry(f"id-{name}", name, role, "active", state, reachable=role == "manager"), **changed)


def at(node, role="manager", **known):
    return MemberFacts(node=node, role=role, address=ADDRESSES[node], managers=MANAGERS, **known)


def member(node, role, control=None, **known):
    """A member of the recorded swarm whose published entry is correct."""
    control = role == "manager" if control is None else control
    published = {node: said(node, "manager" if control else "worker"), **known.pop("published", {})}
    local = known.pop("local", inside(node, control))
    return at(node, role, local=local, record=READY, token_cluster="C1", published=published, **known)


INITIALIZING = SwarmRecord("initializing", "pi1", 5)
DAY = datetime.datetime(2026, 1, 2, tzinfo=datetime.timezone.utc)
THREE = tuple(swarm_node(name, "manager") for name in MANAGERS)


def expired(node, role="worker", **known):
    """A member whose certificate expired a day ago."""
    dates = {"begins": DAY.replace(year=2025), "expires": DAY - datetime.timedelta(days=1)}
    return member(node, role, local=LocalNode("error", f"id-{node}", "C1", certified=role, **dates), now=DAY, **known)


def moved(node, control, certified="", error="", managers=("192.0.2.1:2377", "192.0.2.3:2377"), pending=False, **known):
    """A member that the swarm knows at another address than the site's."""
    changed = {"address": "192.0.2.99", "error": error, "managers": managers, "certified": certified, "joined": True}
    local = inside(node, control, state="pending" if pending else "active", **changed)
    return member(node, "manager" if control or certified else "worker", local=local, **{"nodes": THREE, **known})


def turned_away():
    """A manager at a new address that asked to be taken into Raft again; it still advertises the old one."""
    facts = moved("pi2", False, "manager", managers=())
    error = "could not connect to prospective new cluster member using its advertised address: no route to host"
    return replace(facts, local=replace(facts.local, state="error", error=error))


def electing(node, reachability, **changed):
    """A manager without a leader, which has tried the others: {address: why it cannot be reached, or ""}."""
    local = inside(node, True, **{"error": "no leader", "joined": True, "certified": "manager", **changed})
    return member(node, "manager", local=local, reachability=reachability)


def broken(error, **changed):
    """A worker whose engine reports its swarm state as broken, though its certificate is valid."""
    dates = {"begins": DAY.replace(year=2025), "expires": DAY.replace(year=2027), "certified": "worker"}
    local = LocalNode("error", "id-pi4", "C1", error=error, **{"joined": True, **dates, **changed})
    return member("pi4", "worker", local=local, now=DAY)


REFUSED = (
    "manager stopped: can't initialize raft node: rpc error: code = Unavailable desc = connection error: "
    'desc = "transport: Error while dialing: dial tcp 192.0.2.3:2377: connect: connection refused"'
)
NOT_VALID = "certificate (1 - x) not valid after Thu, 01 Jan 2026, and it is currently Fri, 02 Jan 2026"
UNACCEPTED = LocalNode("error", error="context deadline exceeded", unaccepted=True)


CASES = {
    # in no swarm
    "first manager-to-be": (at("pi2"), "bootstrap", ""),
    "another holds the lock": (at("pi2", holder="pi3"), "wait_bootstrap", "pi3"),
    "its own lock of a run that was killed": (at("pi2", holder="pi2"), "bootstrap", ""),
    "an attempt that formed nothing": (at("pi2", record=SwarmRecord("vacant", "pi1", 5)), "bootstrap", ""),
    "worker before there is a swarm": (at("pi4", "worker"), "wait_bootstrap", "pi1, pi2, pi3"),
    "no record, but a manager answers": (at("pi2", listening=("pi3",)), "wait_bootstrap", "pi3"),
    "another initialises right now": (at("pi2", record=INITIALIZING, holder="pi1"), "wait_bootstrap", "by pi1"),
    "the initialiser lost the lock": (
        at("pi2", record=INITIALIZING, alive=frozenset({"pi1"})),
        "wait_initializer",
        "pi1",
    ),
    "the initialiser has come back and is at it": (
        at("pi2", record=INITIALIZING, alive=frozenset({"pi1"}), published={"pi1": SwarmMembership(present=True)}),
        "wait_bootstrap",
        "by pi1",
    ),
    "the initialiser is dead": (at("pi2", record=INITIALIZING, alive=frozenset({"pi2"})), "refuse", "recover pi1"),
    "a third one holds the lock meanwhile": (
        at("pi2", record=INITIALIZING, holder="pi3", alive=frozenset({"pi3"})),
        "refuse",
        "swarm.bootstrap_takeover pi1",
    ),
    "a worker with a dead initialiser": (
        at("pi4", "worker", record=INITIALIZING, alive=frozenset()),
        "refuse",
        "swarm.bootstrap_takeover pi1",
    ),
    "own attempt that was interrupted before init": (at("pi1", record=INITIALIZING), "bootstrap", ""),
    "swarm is ready": (at("pi2", record=READY, token_cluster="C1"), "join", "C1"),
    "swarm is ready, no token yet": (at("pi2", record=READY), "wait_token", "C1"),
    "token of another swarm": (at("pi2", record=READY, token_cluster="C0"), "wait_token", "C1"),
    "the hostname is not the node's name": (
        at("pi2", record=READY, token_cluster="C1", local=LocalNode(hostname="raspberrypi")),
        "refuse",
        "raspberrypi",
    ),
    "no manager in the site": (replace(at("pi2"), managers=()), "refuse", "manager"),
    # engine states
    "locked": (at("pi2", local=LocalNode("locked")), "refuse", "docker swarm unlock"),
    "error": (at("pi2", local=LocalNode("error", error="bad cert"), record=READY), "refuse", "bad cert"),
    "promoted while the manager that it asked stepped down": (broken(REFUSED), "settle", "connection refused"),
    "error without a cause: the engine starts its node again": (
        at("pi2", local=LocalNode("error", "id-pi2", "C1", joined=True, certified="worker"), record=READY),
        "settle",
        "",
    ),
    "error of a manager that finds no leader: the engine tries again": (
        at("pi2", local=LocalNode("error", "id-pi2", "C1", joined=True, error=LEADERLESS), record=READY),
        "settle",
        "bring managers back",
    ),
    "error of a join that no manager has accepted": (
        at("pi2", local=UNACCEPTED, record=READY, token_cluster="C1"),
        "abandon",
        "deadline exceeded",
    ),
    "the same of a node that a swarm knew before its card was rewritten": (
        at("pi2", local=UNACCEPTED, record=READY, token_cluster="C1", published={"pi2": said("pi2", "worker")}),
        "abandon",
        "",
    ),
    "error of an engine that started with a wrong clock": (broken(NOT_VALID), "restart", "2026-01-02 00:00:00 UTC"),
    "it has been restarted already": (replace(broken(NOT_VALID), restarted=True), "refuse", "not valid after"),
    "error of an engine with a valid certificate": (broken("no space left"), "refuse", "no space left"),
    "error by the clock, and the certificate cannot be read": (
        broken(NOT_VALID, begins=None, expires=None),
        "refuse",
        "not valid after",
    ),
    "swarm is ready, the clock is not": (
        at("pi2", record=READY, token_cluster="C1", clock="it says 1970"),
        "await_clock",
        "1970",
    ),
    "first manager-to-be, the clock is not ready": (at("pi2", clock="it says 1970"), "await_clock", "1970"),
    "a member whose clock nobody confirmed": (member("pi1", "manager", clock="it says 1970"), "done", ""),
    "the worker token was rotated by hand": (member("pi1", "manager", token_outdated=True), "publish_token", ""),
    "pending": (at("pi2", local=LocalNode("pending", managers=("192.0.2.9:2377",))), "settle", "192.0.2.9:2377"),
    # in a swarm
    "manager of an unrecorded swarm": (at("pi1", local=inside("pi1", True)), "adopt", "C1"),
    "worker of an unrecorded swarm": (at("pi4", "worker", local=inside("pi4", False)), "wait_bootstrap", "C1"),
    "own attempt that was interrupted after init": (
        at("pi1", local=inside("pi1", True), record=INITIALIZING),
        "complete",
        "C1",
    ),
    "manager of a swarm while another initialises": (
        at("pi2", local=inside("pi2", True), record=INITIALIZING, alive=frozenset()),
        "refuse",
        "swarm.bootstrap_takeover pi1",
    ),
    "in another swarm": (member("pi4", "worker", local=inside("pi4", True, cluster_id="X9")), "refuse", "X9"),
    "in a swarm that is not known": (
        member("pi4", "worker", local=inside("pi4", False, cluster_id="")),
        "refuse",
        "",
    ),
    "manager in its role": (member("pi1", "manager"), "done", "C1"),
    "worker in its role": (member("pi4", "worker"), "done", "C1"),
    "no leader": (member("pi1", "manager", local=inside("pi1", True, error="no leader")), "refuse", "bring managers"),
    "token missing": (replace(member("pi1", "manager"), token_cluster=""), "publish_token", ""),
    "worker that did not publish itself": (
        replace(member("pi4", "worker"), published={}),
        "publish",
        "",
    ),
    "worker with a new NodeID": (
        member("pi4", "worker", published={"pi4": said("pi4", "worker", node_id="old")}),
        "publish",
        "",
    ),
    "worker that shall be manager": (member("pi2", "manager", False), "await_promotion", "pi1, pi3"),
    "a node waits to be promoted": (
        member("pi1", "manager", published={"pi2": said("pi2", "worker")}, nodes=(swarm_node("pi2"),)),
        "promote",
        "pi2",
    ),
    "it waits, and is a member of Raft from the time before its demotion": (
        member("pi1", "manager", published={"pi2": said("pi2", "worker")}, nodes=(swarm_node("pi2", member=True),)),
        "done",
        "pi2 is not promoted",
    ),
    "it waits, but is down": (
        member("pi1", "manager", published={"pi2": said("pi2", "worker")}, nodes=(swarm_node("pi2", state="down"),)),
        "done",
        "",
    ),
    "it waits, but the NodeID is another node's": (
        member(
            "pi1",
            "manager",
            published={"pi2": said("pi2", "worker", node_id="id-pi4")},
            nodes=(swarm_node("pi4"), swarm_node("pi2")),
        ),
        "done",
        "",
    ),
    "a worker of the site claims nothing": (
        member("pi1", "manager", published={"pi4": said("pi4", "worker")}, nodes=(swarm_node("pi4"),)),
        "done",
        "",
    ),
    "it waits in another swarm": (
        member("pi1", "manager", published={"pi2": said("pi2", "worker", cluster_id="X9")}, nodes=(swarm_node("pi2"),)),
        "done",
        "",
    ),
    "a manager-to-be is joining right now": (
        member("pi1", "manager", published={"pi2": SwarmMembership(present=True)}),
        "await_managers",
        "pi2",
    ),
    "a manager-to-be is expected after the bootstrap": (
        member("pi1", "manager", expected=frozenset({"pi1", "pi3", "pi4"})),
        "await_managers",
        "pi3",
    ),
    "the site made it a worker": (
        member("pi4", "worker", True, nodes=tuple(swarm_node(n, "manager") for n in ("pi1", "pi2", "pi3", "pi4"))),
        "demote",
        "pi4",
    ),
    "the site made the last manager a worker, and its successors may still join": (
        member("pi4", "worker", True, nodes=(swarm_node("pi4", "manager"), swarm_node("pi1"))),
        "await_successor",
        "pi1, pi2, pi3",
    ),
    "the site made the last manager a worker, and a successor has joined": (
        member(
            "pi4",
            "worker",
            True,
            nodes=(swarm_node("pi4", "manager"), swarm_node("pi1")),
            published={"pi1": said("pi1", "worker")},
        ),
        "promote",
        "pi1",
    ),
    "the site made it a worker, and its successor has just been promoted": (
        member(
            "pi4",
            "worker",
            True,
            nodes=(swarm_node("pi4", "manager"), swarm_node("pi1", "manager", reachable=False)),
            published={"pi1": said("pi1", "manager")},
        ),
        "await_successor",
        "pi1",
    ),
    "the site made it a worker, but it is the last manager and no successor came": (
        member(
            "pi4", "worker", True, nodes=(swarm_node("pi4", "manager"), swarm_node("pi1")), successor_timed_out=True
        ),
        "refuse",
        "last manager",
    ),
    "the site made it a worker while another joins as a manager": (
        member(
            "pi4",
            "worker",
            True,
            nodes=(swarm_node("pi4", "manager"), *THREE),
            published={**{name: said(name, "manager") for name in MANAGERS[:2]}, "pi3": said("pi3", "", present=True)},
        ),
        "await_successor",
        "pi3",
    ),
    "the site made it a worker, but the others are down": (
        member(
            "pi4",
            "worker",
            True,
            nodes=(
                swarm_node("pi4", "manager"),
                swarm_node("pi1", "manager"),
                swarm_node("pi2", "manager", "down", reachable=False),
            ),
        ),
        "refuse",
        "1 of 2",
    ),
    # damaged memberships
    "a manager whose engine has just started": (
        member(
            "pi2",
            "manager",
            local=inside("pi2", False, certified="manager"),
            published={"pi2": said("pi2", "manager")},
        ),
        "settle",
        "",
    ),
    "its certificate has expired": (expired("pi4"), "refuse", "expired at 2026-01-01 00:00:00 UTC"),
    "an expired worker may leave": (expired("pi4"), "refuse", "`docker swarm leave`"),
    "an expired manager may be the last": (expired("pi1", "manager"), "refuse", "`rpiomega rebuild`"),
    "its clock is behind its certificate": (
        replace(expired("pi4"), now=DAY.replace(year=2024)),
        "refuse",
        "timedatectl",
    ),
    "the board has another address": (
        member("pi4", "worker", has_address=False, source_address="192.0.2.9"),
        "refuse",
        "192.0.2.9",
    ),
    "a new board has another address": (at("pi2", has_address=False), "refuse", "no interface"),
    "worker that moved": (moved("pi4", False), "refuse", "rpiomega rebuild"),
    "manager that moved and lost its leader": (moved("pi2", True, error="no leader"), "refuse", "192.0.2.99"),
    "manager that moved and is pending": (moved("pi2", False, "manager", pending=True), "refuse", "192.0.2.99"),
    "manager that moved and ended by an error": (turned_away(), "refuse", "192.0.2.99"),
    "an interface's name is no other address": (
        replace(member("pi4", "worker"), address="eth0", published={"pi4": said("pi4", "worker", address="eth0")}),
        "done",
        "",
    ),
    "one of three managers is left": (
        member(
            "pi1",
            "manager",
            local=inside("pi1", True, error="no leader"),
            reachability={"a": "a closed", "b": "b closed"},
        ),
        "refuse",
        "1 of 3",
    ),
    "two of three managers are there": (electing("pi1", {"a": "", "b": "b closed"}), "settle", "2 of 3"),
    "two of four are not enough": (electing("pi1", {"a": "", "b": "b closed", "c": "c closed"}), "refuse", "2 of 4"),
    "the only manager will lead": (electing("pi1", {}), "settle", "1 of 1"),
    "the managers were not asked": (electing("pi1", None), "refuse", "too few"),
    "its certificate is not readable": (
        electing("pi1", {"a": "", "b": ""}, joined=False, certified=""),
        "refuse",
        "3 of 3 managers",
    ),
    "neither the swarm nor Consul has a leader": (
        replace(electing("pi1", {"a": "", "b": ""}), stale=True),
        "settle",
        "elect",
    ),
    "neither has one, and the other managers are gone": (
        replace(electing("pi1", {"a": "a closed", "b": "b closed"}), stale=True),
        "refuse",
        "1 of 3",
    ),
    "given up, and the managers of the new swarm are there": (
        replace(electing("pi2", {"a": "", "b": ""}), record=replace(READY, by="pi1", lost=("id-pi2",))),
        "refuse",
        "swarm leave --force",
    ),
    "a manager of before the swarm was re-created": (
        replace(member("pi2", "manager"), record=replace(READY, by="pi1", lost=("id-pi2",))),
        "refuse",
        "swarm leave --force",
    ),
    "it is one, and its engine is still starting": (
        replace(
            member("pi2", "manager", local=inside("pi2", True, state="pending", error="no leader", joined=True)),
            record=replace(READY, by="pi1", lost=("id-pi2",)),
        ),
        "refuse",
        "swarm leave --force",
    ),
    "a manager-to-be has a problem of its own": (
        member(
            "pi1", "manager", published={"pi2": said("pi2", "worker", problem="no space")}, nodes=(swarm_node("pi2"),)
        ),
        "done",
        "no space",
    ),
    "a manager-to-be cannot be dialled": (
        member(
            "pi1",
            "manager",
            published={"pi2": said("pi2", "worker")},
            nodes=(swarm_node("pi2"),),
            blocked={"pi2": "2377 closed"},
        ),
        "done",
        "2377 closed",
    ),
    "a manager-to-be cannot be dialled yet": (
        member(
            "pi1",
            "manager",
            published={"pi2": said("pi2", "worker", present=True)},
            nodes=(swarm_node("pi2"),),
            blocked={"pi2": "7946 refused"},
        ),
        "await_managers",
        "7946 refused",
    ),
    "a manager-to-be that must not be": (
        member(
            "pi2", "manager", False, problem="no space", published={"pi2": said("pi2", "worker", problem="no space")}
        ),
        "refuse",
        "no space",
    ),
    # Consul without a leader: only what needs no write
    "member in its role, stale read": (member("pi4", "worker", stale=True), "done", "C1"),
    "has to publish, stale read": (
        replace(member("pi4", "worker", stale=True), published={}),
        "await_leader",
        "",
    ),
}


@pytest.mark.parametrize(("facts", "kind", "words"), CASES.values(), ids=CASES)
def test_each_situation_has_its_step(facts, kind, words):
    step = decide(facts)
    assert (step.kind, words in step.reason) == (kind, True), step


@pytest.mark.parametrize("facts", [case[0] for case in CASES.values()], ids=CASES)
def test_a_prediction_ends_in_the_role_or_in_a_refusal(facts):
    *ahead, last = predict(facts)
    assert last.kind in ("done", "refuse"), (ahead, last)
    assert {step.kind for step in ahead} <= set(STEPS)


def test_every_kind_that_a_decision_can_return_is_in_the_table():
    written = set()
    for module in (plan, repair_plan):
        for node in ast.walk(ast.parse(Path(module.__file__).read_text())):
            if isinstance(node, ast.Call) and getattr(node.func, "id", "") == "MemberStep":
                written.add(node.args[0].value)
    assert written == {*STEPS, "done", "refuse"}
    assert {step.timeout for step in STEPS.values() if isinstance(step, WaitHandler)} <= {
        f.name for f in fields(Timeouts)
    }


def test_the_state_documents_every_timeout_with_its_default(states):
    with states() as loaded:
        documented = loaded["swarm.member"].__doc__
    assert [each.name for each in fields(Timeouts) if f"- {each.name} ({each.default})" not in documented] == []


def test_given_timeouts_override_the_defaults():
    assert Timeouts.parse(None) == Timeouts()
    assert Timeouts.parse({"join": 0, "clock": 1.5}) == Timeouts(join=0, clock=1.5)


@pytest.mark.parametrize("given", [30, {"joins": 1}, {"join": "1m"}, {"join": -1}, {"join": True}])
def test_invalid_timeouts_are_refused(given):
    with pytest.raises(SwarmError) as caught:
        Timeouts.parse(given)
    assert caught.value.kind == "refused"


@pytest.mark.parametrize(
    ("facts", "initialized", "joined", "rest"),
    [
        (at("pi1"), ["bootstrap"], ["publish"], []),
        (at("pi4", "worker"), ["wait_bootstrap"], ["join", "publish"], []),
        (at("pi2", record=READY), [], ["wait_token", "join", "publish"], ["await_promotion", "publish"]),
        (
            at("pi4", "worker", local=UNACCEPTED, record=READY, token_cluster="C1"),
            [],
            ["abandon", "join", "publish"],
            [],
        ),
        (member("pi1", "manager"), [], [], []),
    ],
)
def test_each_membership_state_takes_its_own_steps(facts, initialized, joined, rest):
    taken = []
    for goal in (plan.swarm_initialized, plan.node_joined, lambda facts: ""):
        steps, facts = simulate(facts, goal)
        taken.append([step.kind for step in steps])
    assert taken == [[*kinds, "done"] for kinds in (initialized, joined, rest)]


@pytest.mark.parametrize(
    ("last", "roles"),
    [
        (Rotation.of("C1", [*THREE, swarm_node("pi4")]), []),
        (Rotation.of("C1", THREE), ["worker"]),
        (Rotation.of("C1", [*THREE, swarm_node("pi4", "manager")]), ["manager"]),
        (Rotation.of("C1", [*THREE[:2], swarm_node("pi4")]), ["worker", "manager"]),
        (Rotation.of("C0", [*THREE, swarm_node("pi4")]), ["worker", "manager"]),
        (Rotation.parse(None), ["worker", "manager"]),
    ],
)
def test_a_token_is_due_when_the_nodes_of_its_role_have_changed(last, roles):
    unfinished_join = swarm_node("", state="unknown")
    assert Rotation.of("C1", [*THREE, swarm_node("pi4"), unfinished_join]).due_since(last) == roles


def test_a_prediction_for_a_new_node_lists_every_change():
    steps = predict(at("pi1"))
    assert [step.kind for step in steps] == ["bootstrap", "publish", "done"]
    assert set(changes(at("pi1"), steps)) == {"swarm", "published"}
    joining = at("pi2", record=READY, token_cluster="C1")
    steps = predict(joining)
    assert [step.kind for step in steps] == ["join", "publish", "await_promotion", "publish", "done"]
    assert changes(joining, steps)["role"] == {"old": "worker", "new": "manager"}


def test_a_manager_with_a_starting_engine_is_predicted_to_recover():
    local = inside("pi2", True, state="pending", error="no leader", joined=True, certified="manager")
    steps = predict(member("pi2", "manager", local=local))
    assert [step.kind for step in steps] == ["settle", "done"]
    assert changes(member("pi2", "manager", local=local), steps) == {}


def test_a_manager_that_steps_down_is_predicted_to_do_so_once():
    facts = member("pi4", "worker", True, nodes=(*THREE, swarm_node("pi4", "manager")))
    facts = replace(facts, local=replace(facts.local, certified="manager"))
    steps = predict(facts)
    assert [step.kind for step in steps] == ["demote", "publish", "done"]
    assert set(changes(facts, steps)) == {"role", "published"}


class Looks:
    """The facts that a run observes: {seconds since its first poll: the facts from then on}."""

    def __init__(self, seen):
        self.seen, self.began = seen, time.monotonic()

    def __call__(self, run):
        since = time.monotonic() - self.began
        return self.seen[max(moment for moment in self.seen if moment <= since)]


def test_a_manually_renamed_member_and_its_managers_report_why_it_is_not_promoted(monkeypatch):
    published, engine, store = {}, MagicMock(), MagicMock()
    engine.local.return_value = inside("pi2", False, hostname="kitchen")
    store.snapshot.side_effect = lambda **_: StoreSnapshot(READY, token_cluster="C1", published={**published})
    store.publish.side_effect = lambda entry: published.update(pi2=entry)
    monkeypatch.setattr(MemberRun, "host_problems", lambda run, facts: ([], []))
    run = MemberRun(engine, store, MemberSpec("pi2", "manager", ADDRESSES["pi2"], ADDRESSES), Timeouts(promote=0.2))
    result, comment = loop.apply(run)
    why = published["pi2"].problem
    assert (result, why in comment, "rpiomega bootstrap pi2" in why) == (False, True, True)
    listed = (swarm_node("pi2", hostname="kitchen"),)
    assert why in decide(member("pi1", "manager", published=published, nodes=listed)).reason


def test_the_settle_timeout_applies_to_each_restart(monkeypatch):
    starting, refused = inside("pi2", False, state="pending"), inside("pi2", False, state="error", error=REFUSED)
    waiting, there = member("pi2", "manager", False), member("pi2", "manager")
    seen = {0: replace(waiting, local=starting), 0.5: waiting, 2: replace(waiting, local=refused), 3: there}
    monkeypatch.setattr(loop, "gather_facts", Looks(seen))
    run = MemberRun(MagicMock(), MagicMock(), MemberSpec("pi2", "manager", "192.0.2.2", {}), Timeouts(join=1.5))
    assert loop.apply(run)[0] is True


def test_a_member_in_its_role_is_predicted_to_change_nothing():
    for facts in (member("pi1", "manager"), member("pi4", "worker")):
        assert changes(facts, predict(facts)) == {}


def test_a_node_remembers_its_previous_ids():
    facts = member("pi4", "worker", published={"pi4": said("pi4", "worker", node_id="old", previous=("older",))})
    assert membership_of(facts).previous == ("older", "old")
    assert membership_of(member("pi4", "worker")).previous == ()


# -- removed from the node list -------------------------------------------------------------------------------


def unlisted(node, role, **known):
    """A member that the managers do not find in the node list; two of them can be reached."""
    reachability = known.pop("reachability", {"192.0.2.1:2377": "", "192.0.2.2:2377": ""})
    return member(node, role, unlisted=f"id-{node}", reachability=reachability, **known)


@pytest.mark.parametrize("state", ["active", "pending", "error"])
def test_g03_a_worker_that_is_not_listed_leaves_and_joins_again(state):
    facts = unlisted("pi4", "worker", local=inside("pi4", False, state=state, joined=True, certified="worker"))
    steps = predict(facts)
    assert [step.kind for step in steps] == ["reenter", "join", "publish", "done"]
    assert changes(facts, steps)["NodeID"]["old"] == "id-pi4"


def test_a_card_from_an_old_image_does_not_wait_for_its_old_nodeid():
    """Its entry is gone, and the managers have marked the newer one alone."""
    local = inside("pi4", False, state="pending", joined=True, certified="worker")
    published = {"pi4": said("pi4", "worker", node_id="id-newer", previous=(local.node_id,))}
    facts = replace(unlisted("pi4", "worker", local=local), unlisted="", published=published)
    assert decide(facts).kind == "reenter"
    stayed = {"pi4": said("pi4", "worker", node_id=local.node_id, previous=(local.node_id,))}
    assert decide(replace(facts, published=stayed)).kind == "settle", "it had begun to leave, and has not left"
    assert membership_of(replace(facts, published=stayed)).previous == ()


def test_g03_an_unlisted_future_manager_does_not_wait_for_promotion_under_its_old_nodeid():
    assert decide(unlisted("pi3", "manager", control=False)).kind == "reenter"


@pytest.mark.parametrize(
    ("facts", "says"),
    [
        (unlisted("pi4", "worker", reachability={"192.0.2.1:2377": "pi1 is closed"}), "pi1 is closed"),
        (replace(unlisted("pi4", "worker"), token_cluster=""), "token"),
        (unlisted("pi3", "manager", local=inside("pi3", True, state="pending")), "`docker swarm leave --force` there"),
    ],
)
def test_g03_a_node_that_could_not_rejoin_does_not_leave(facts, says):
    step = decide(facts)
    assert (step.kind, says in step.reason) == ("refuse", True), step.reason


def test_g03_a_node_waits_for_consuls_leader_before_it_leaves():
    steps = predict(replace(unlisted("pi4", "worker"), stale=True))
    assert [step.kind for step in steps] == ["await_leader", "reenter", "join", "publish", "done"]


def test_g03_a_mark_is_ignored_for_another_nodeid_or_a_working_manager():
    assert decide(replace(unlisted("pi4", "worker"), unlisted="id-before")).kind == "done"
    assert decide(unlisted("pi1", "manager", nodes=THREE)).kind == "done"


@pytest.mark.parametrize(
    ("entry", "roles"),
    [
        (swarm_node("pi2", "manager", "down", member=True), ["worker"]),
        (swarm_node("pi2", state="down", member=True), ["manager", "worker"]),
        (swarm_node("pi2", state="down"), []),
    ],
)
def test_a_dead_raft_member_is_demoted_before_removal(entry, roles):
    """The engine removes no member of Raft, and lets a worker that is one go only after another demotion."""
    calls = []

    class Engine:
        def nodes(self):
            return [swarm_node(name, "manager") for name in ("pi1", "pi3")]

        def update_node(self, node_id, change):
            calls.append(change({})["Role"])

        def inspect_node(self, node_id):
            return {}

        def remove_node(self, node_id, force=False):
            calls.append("removed")

    assert removal.remove(Engine(), entry)
    assert calls == [*roles, "removed"]


def test_a_worker_that_is_half_demoted_is_marked_to_join_again():
    nodes = {name: {"address": address, "roles": ["manager"]} for name, address in ADDRESSES.items()}
    listed = (swarm_node("pi1", "manager"), swarm_node("pi2", member=True), swarm_node("pi3"))
    published = {name: said(name, "worker") for name in ("pi2", "pi3")}
    facts = nodes_plan.NodeListFacts(site={"nodes": nodes}, cluster_id="C1", nodes=listed, published=published)
    found = nodes_plan.plan(facts)
    assert found.mark == {"pi2": "id-pi2"}
    assert any("salt pi2 state.apply" in line for line in found.warnings)
    assert nodes_plan.plan(replace(facts, unlisted={"pi2": "id-pi2"})).unmark == []


def test_the_old_entry_of_a_reinstalled_manager_stays_until_it_has_joined_again():
    """With that entry its labels were removed, if the board's run waited for its clock or could not join."""
    begun = at("pi2", record=READY, token_cluster="C1", published={"pi2": said("pi2", "manager")})
    nodes = {name: {"address": ADDRESSES[name], "roles": ["manager"]} for name in MANAGERS}
    old = swarm_node("pi2", "manager", "down", reachable=False, labels={"disk": "ssd"})
    listed = (swarm_node("pi1", "manager"), old, swarm_node("pi3", "manager"))
    published = {**{name: said(name, "manager") for name in MANAGERS}, "pi2": membership_of(begun)}
    facts = nodes_plan.NodeListFacts(site={"nodes": nodes}, cluster_id="C1", nodes=listed, published=published)
    assert (published["pi2"].role_now, nodes_plan.plan(facts).removals) == ("", [])

    joined = replace(begun, local=inside("pi2", False, node_id="new"), published=published)
    published = {**published, "pi2": membership_of(joined)}
    found = nodes_plan.plan(replace(facts, nodes=(*listed, swarm_node("pi2", id="new")), published=published))
    assert [removal.node.id for removal in found.removals] == ["id-pi2"]
    (update,) = [update for update in found.updates if update.node.id == "new"]
    assert update.change({"Availability": "active", "Labels": {}})["Labels"]["disk"] == "ssd"
