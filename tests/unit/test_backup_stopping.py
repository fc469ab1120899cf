"""How managers handle a request to stop services: pure decisions, without Consul or an engine."""

import base64
import itertools
from dataclasses import replace
from types import SimpleNamespace

import pytest

from omega.backup.stopping import clients, managers, services
from omega.backup.stopping.plan import (
    DAILY_STOP_BUDGET,
    MAX_STOP_SECONDS,
    ResumeService,
    StopAnswer,
    StopFacts,
    StopRequest,
    StopService,
    WriteAnswer,
    steps,
)
from omega.backup.stopping.services import MARK, Mark, Service

NOW = 1_800_000_000.0
DB = Service("s1", "db", volumes=("data",), replicas=2, alive=("pi2",), eligible=("pi4",))
ASKED = StopRequest("pi4", 7, ("data",), seconds=600)
MARKED = replace(DB, replicas=0, mark=Mark("pi4", 7, 2, NOW + 500))
ACCEPTED = StopAnswer(7, "accepted", names={"s1": "db"}, replicas={"s1": 2}, since=NOW - 100, until=NOW + 500)


def due(*given, requests=(ASKED,), answers=None, now=NOW):
    asked = None if requests is None else {one.node: one for one in requests}
    return steps(StopFacts(now, given, asked, answers or {}))


def said(*given, **more):
    """Return the single expected response."""
    (step,) = due(*given, **more)
    assert isinstance(step, WriteAnswer), step
    return step.answer


# -- stopping -----------------------------------------------------------------------------------------------


def test_replicas_are_recorded_in_the_response_before_scaling():
    answer = said(DB)
    assert (answer.state, answer.replicas, answer.until) == ("accepted", {"s1": 2}, NOW + 600)
    (step,) = due(DB, answers={"pi4": answer})
    assert step == StopService(DB, Mark("pi4", 7, 2, NOW + 600))


def test_the_data_is_at_rest_once_the_last_task_of_the_swarm_has_ended():
    stopping = said(MARKED, answers={"pi4": ACCEPTED})
    assert stopping.state == "stopping"
    waiting = said(MARKED, answers={"pi4": stopping})
    assert waiting.state == "stopping" and "db on pi2" in waiting.message
    assert said(replace(MARKED, alive=()), answers={"pi4": waiting}).state == "stopped"


def test_a_service_that_is_updated_or_stopped_for_another_node_is_awaited():
    assert said(replace(DB, updating=True)).state == "waiting"
    busy = replace(DB, replicas=0, mark=Mark("pi1", 3, 2, NOW + 500))
    other = {"pi1": replace(ACCEPTED, fence=3, state="stopped")}
    answer = said(replace(busy, alive=()), requests=(StopRequest("pi1", 3), ASKED), answers=other)
    assert (answer.state, answer.message) == ("waiting", "service db is stopped for another backup")
    # Both were accepted at the same moment by two managers: the first mark counts.
    both = {**other, "pi4": ACCEPTED}
    assert said(replace(busy, alive=()), requests=(StopRequest("pi1", 3), ASKED), answers=both).state == "waiting"


@pytest.mark.parametrize(
    ("change", "cause"),
    [
        ({"kind": "global"}, "is global"),
        ({"kind": "job"}, "is a job"),
        ({"stop_enabled": False}, "rpiomega.backup=stop"),
        ({"volumes": ("other",)}, "rpiomega.backup=stop"),
        ({"eligible": ("pi3", "pi4")}, "pi3"),
    ],
)
def test_an_unstoppable_service_is_refused_with_a_hint(change, cause):
    answer = said(replace(DB, **change))
    assert answer.state == "refused"
    assert cause in f"{answer.message}; {answer.hint}"
    assert due(replace(DB, **change), answers={"pi4": answer}) == []


# -- restarting ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "more",
    [
        {"requests": ()},  # released, or its session has ended
        {"requests": (replace(ASKED, fence=8),)},  # a later run
        {"answers": {}},  # Consul's data is lost
        {"answers": {"pi4": replace(ACCEPTED, state="over")}},  # `docker service rollback` to the spec with 0
        {"now": NOW + 501},
        {"now": NOW - 4 * MAX_STOP_SECONDS},  # a board without an RTC has booted with a past time
        {"requests": None, "now": NOW + 501},
    ],
)
def test_a_stopped_service_without_a_request_is_started(more):
    more = {"answers": {"pi4": replace(ACCEPTED, state="stopped")}, **more}
    assert ResumeService(MARKED) in due(MARKED, **more)


def test_without_consul_a_service_stays_stopped_until_its_deadline():
    assert due(MARKED, requests=None) == []


def test_completion_is_reported_once_the_replicas_are_restored():
    answers = {"pi4": replace(ACCEPTED, state="stopped")}
    assert due(MARKED, requests=(), answers=answers) == [ResumeService(MARKED)]
    last = said(DB, requests=(), answers=answers, now=NOW + 50)
    assert (last.state, last.ended, last.spent) == ("over", NOW + 50, {"s1": 150.0})
    assert due(DB, requests=(), answers={"pi4": last}) == []


def test_a_service_is_stopped_once_for_a_request():
    assert due(DB, answers={"pi4": replace(ACCEPTED, state="over")}) == []


def test_a_node_cannot_have_a_service_stopped_all_day():
    spent = StopAnswer(6, "over", day="2027-01-15", spent={"s1": DAILY_STOP_BUDGET + 1.0})
    assert said(DB, answers={"pi4": spent}).state == "refused"
    assert said(DB, answers={"pi4": replace(spent, day="2027-01-14")}).state == "accepted"
    assert said(DB, requests=(replace(ASKED, seconds=1e9),)).until == NOW + MAX_STOP_SECONDS


def test_replicas_that_the_owner_changed_meanwhile_are_kept():
    scaled = replace(MARKED, replicas=5)
    ending = said(scaled, answers={"pi4": replace(ACCEPTED, state="stopped")})
    assert ending.state == "ending"
    assert due(scaled, answers={"pi4": ending}) == [ResumeService(scaled)]
    spec = {"Labels": {MARK: MARKED.mark.text(), "mine": "1"}, "Mode": {"Replicated": {"Replicas": 5}}}
    assert services.restored(spec) == {"Labels": {"mine": "1"}, "Mode": {"Replicated": {"Replicas": 5}}}
    between = replace(DB, replicas=3)  # after the answer, before it was scaled to 0
    assert said(between, answers={"pi4": ACCEPTED}).replicas == {"s1": 3}


def test_a_mark_that_cannot_be_read_means_one_replica():
    for text in ("", "{}", "[]", '{"replicas": "x"}'):
        spec = {"Labels": {MARK: text}, "Mode": {"Replicated": {"Replicas": 0}}}
        assert services.restored(spec)["Mode"] == {"Replicated": {"Replicas": 1}}


# -- parsing engine and Consul data -------------------------------------------------------------------------


def node(name, state="ready", role="worker", **labels):
    spec = {"Role": role, "Labels": labels}
    status = {"State": state, "Addr": f"192.0.2.{name[-1]}"}
    return {"ID": f"id-{name}", "Description": {"Hostname": name}, "Status": status, "Spec": spec}


def service(*constraints, labels=None, tasks=(), nodes=(), modes=None):
    mounts = [{"Type": "volume", "Source": "data"}, {"Type": "bind", "Source": "/srv"}]
    template = {"ContainerSpec": {"Mounts": mounts, "Labels": labels or {}}, "Placement": {"Constraints": constraints}}
    spec = {"Name": "db", "TaskTemplate": template, "Mode": {"Replicated": {"Replicas": 1}}}
    rows = [{"NodeID": f"id-{name}", "Status": {"State": state}} for name, state in tasks]
    return services.from_api({"ID": "s1", "Version": {"Index": 9}, "Spec": spec}, modes or {}, rows, nodes)


def test_stop_mode_comes_from_the_label_or_the_site_file():
    assert not service().stop_enabled
    assert service(labels={"rpiomega.backup": "stop"}).stop_enabled
    assert service(modes={"data": "stop"}).stop_enabled
    assert not service(modes={"data": "pause", "other": "stop"}).stop_enabled


def test_a_task_lives_until_its_end_is_known_or_its_node_is_down():
    nodes = [node("pi1"), node("pi2"), node("pi3", "down")]
    tasks = [("pi1", "shutdown"), ("pi2", "running"), ("pi3", "running")]
    assert service(tasks=tasks, nodes=nodes).alive == ("pi2",)


@pytest.mark.parametrize(
    ("constraint", "eligible"),
    [
        ("node.hostname==pi1", ("pi1",)),
        ("node.hostname == PI1", ("pi1",)),
        ("node.hostname != pi2", ("pi1", "pi3")),
        ("node.labels.disk==ssd", ("pi1",)),
        ("node.role == worker", ("pi1", "pi2")),
        ("node.ip == 192.0.2.1", ("pi1",)),
        ("node.platform.arch != x86_64", ("pi1", "pi2", "pi3")),
    ],
)
def test_eligible_nodes_for_a_restart(constraint, eligible):
    nodes = [node("pi1", disk="ssd"), node("pi2"), node("pi3", role="manager")]
    assert service(constraint, tasks=[("pi1", "running")], nodes=nodes).eligible == eligible


def test_the_old_entry_of_a_reinstalled_board_is_not_a_second_eligible_node():
    former = {**node("pi1", "down"), "ID": "former"}
    nodes = [node("pi1"), former, node("pi2")]
    assert service("node.hostname==pi1", tasks=[("pi1", "running")], nodes=nodes).eligible == ("pi1",)


def entry(name, value, index=7, session="abc"):
    return {"Key": f"rpiomega/swarm/stopping/asked/{name}", "Value": value, "ModifyIndex": index, "Session": session}


def test_a_request_counts_while_its_lock_is_held():
    wanted = entry("pi4/request", {"fence": 7, "volumes": ["data"], "services": [], "seconds": 600}, 8, None)
    assert managers.active_requests([entry("pi4", {}), wanted]) == {"pi4": ASKED}
    for lock in ([], [entry("pi4", {}, session=None)], [entry("pi4", {}, 9)], [entry("pi1", {})]):
        assert managers.active_requests([*lock, wanted]) == {}


@pytest.mark.parametrize("content", [b"[" * 100_000, b"\xff{", b""], ids=["nested", "binary", "empty"])
def test_a_value_that_is_not_json_is_none(content):
    assert clients._value({"Value": base64.b64encode(content)}) is None


@pytest.mark.parametrize("value", [None, "x", [], {}, {"fence": "x"}, {"fence": 7, "volumes": 5}, {"fence": 1e999}])
def test_malformed_requests_are_ignored(value):
    assert managers.active_requests([entry("pi4", {}), entry("pi4/request", value)]) == {}


# -- a compromised worker -----------------------------------------------------------------------------------


def pinned_service(*constraints):
    nodes = [node("pi2", **{"rpiomega.volume.data": "here"}), node("pi4")]
    tasks = [("pi2", "running"), ("pi4", "running")]
    return service(*constraints, labels={"rpiomega.backup": "stop"}, tasks=tasks, nodes=nodes)


@pytest.mark.parametrize("constraints", [["node.labels.rpiomega.volume.data==here"], ["node.hostname==pi2"], []])
@pytest.mark.parametrize("asked", [ASKED, StopRequest("pi4", 7, services=("s1",))], ids=["volume", "service"])
def test_a_node_cannot_stop_a_service_that_is_not_pinned_to_it(constraints, asked):
    assert said(pinned_service(*constraints), requests=(asked,)).state == "refused"


def test_another_nodes_service_with_the_same_path_keeps_running():
    own, other = pinned_service("node.hostname==PI4"), replace(pinned_service("node.hostname==pi2"), id="s2")
    assert said(own, other).replicas == {"s1": 1}


def test_short_stops_use_up_the_daily_budget_too():
    answers, stops = {}, 0
    while stops < 1000 and (answer := said(DB, requests=(replace(ASKED, fence=stops),), answers=answers)).since:
        answers = {"pi4": said(DB, requests=(), answers={"pi4": answer}, now=NOW + 0.1)}
        stops += 1
    assert stops == 30


def test_a_stop_ends_with_the_daily_budget():
    spent = StopAnswer(6, "over", day="2027-01-15", spent={"s1": DAILY_STOP_BUDGET - 200.0})
    assert said(DB, answers={"pi4": spent}).until == NOW + 200


@pytest.mark.parametrize(("writer", "until", "resumed"), [("pi4", -1, True), ("pi3", 500, True), ("pi4", 500, False)])
def test_a_node_that_keeps_rewriting_its_key_keeps_no_service_stopped(monkeypatch, writer, until, resumed):
    """The service is marked for pi4, whose request is missing: released, or not read yet if pi4's keys are changing."""
    indexes, updates = itertools.count(1), []
    keys = SimpleNamespace(below=lambda *_: (1, [entry(f"{writer}/request", {}, next(indexes))]))
    spec = services.stopped({"Name": "db"}, Mark("pi4", 7, 2, NOW + until))
    swarm = SimpleNamespace(
        listed=lambda *_, **__: [{"ID": "s1", "Version": {"Index": 9}, "Spec": spec}],
        update=lambda _id, _version, change: updates.append(change(spec)["Mode"]),
    )
    monkeypatch.setattr(managers.time, "time", lambda: NOW)
    managers.StopController(keys, swarm, dict).reconcile(0)
    assert updates == ([{"Replicated": {"Replicas": 2}}] if resumed else [])
