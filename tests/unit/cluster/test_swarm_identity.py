"""What a worker gains by a false hostname, or by false values in its own Consul key: nothing."""

import base64
import datetime
import json
from dataclasses import replace
from types import SimpleNamespace
from unittest import mock

import pytest

from omega.cluster.consul.client import KeyValueEntry
from omega.cluster.swarm import check, clock, recover
from omega.cluster.swarm.api import LocalNode, SwarmEntry
from omega.cluster.swarm.member import join
from omega.cluster.swarm.member import plan as member_plan
from omega.cluster.swarm.member.facts import MemberFacts, MemberSpec
from omega.cluster.swarm.nodes import labels, plan
from omega.cluster.swarm.nodes import run as nodes_run
from omega.cluster.swarm.record import NODES, StoreSnapshot, SwarmMembership, SwarmRecord, snapshot_of
from omega.health.facts import consul

ADDRESSES = {"boss": "192.0.2.1", "db": "192.0.2.2", "evil": "192.0.2.3"}
SITE = {"nodes": {name: {"address": address, "roles": ["worker"]} for name, address in ADDRESSES.items()}}
VOUCHED = {labels.MEMBER: "true", labels.REMOTE: "false"}
DATA = {"rpiomega.volume.db": "here", "disk": "ssd", **VOUCHED}
DB = SwarmEntry("id-db", "db", "worker", "active", "ready", ADDRESSES["db"], labels=DATA)
EVIL = SwarmEntry("id-evil", "evil", "worker", "active", "ready", ADDRESSES["evil"], labels=VOUCHED)
THIEF = replace(EVIL, hostname="db")


def membership(name, **changed):
    return replace(SwarmMembership(f"id-{name}", "C1", ADDRESSES[name], "worker"), **changed)


def reconciled(*nodes, site=SITE, alive=ADDRESSES, **published):
    """Return {NodeID: entry} after the plan has been executed. `published` replaces the honest memberships."""
    published = {name: membership(name) for name in ("db", "evil")} | published
    facts = plan.NodeListFacts(site, "C1", nodes, published=published, alive=alive)
    for _ in range(4):
        planned, entries = plan.plan(facts), {node.id: node for node in facts.nodes}
        if not (planned.updates or planned.removals or planned.forget):
            return entries
        for update in planned.updates:
            spec = update.change(labels.of(update.node))
            entries[update.node.id] = replace(update.node, availability=spec["Availability"], labels=spec["Labels"])
        for removal in planned.removals:
            del entries[removal.node.id]
        published = {name: entry for name, entry in facts.published.items() if name not in planned.forget}
        facts = replace(facts, nodes=tuple(entries.values()), published=published)
    pytest.fail("the plan does not converge")


@pytest.mark.parametrize("hostname", ["db", "DB"])
@pytest.mark.parametrize("state", ["ready", "down"])
@pytest.mark.parametrize(
    "published",
    [
        {},
        {"evil": SwarmMembership()},
        {"evil": membership("evil", node_id="", previous=("id-evil",))},
        {"evil": membership("evil", node_id="id-db")},
        {"evil": membership("evil", previous=("id-db",))},
        {"boss": membership("boss", node_id="id-evil")},
    ],
    ids=["own", "withdrawn", "as former", "victim's", "victim's as former", "accomplice"],
)
def test_a_worker_with_another_nodes_hostname_is_drained(hostname, state, published):
    victim = replace(DB, state=state)
    after = reconciled(victim, replace(THIEF, hostname=hostname), **published)
    assert after["id-db"] == victim
    assert (after["id-evil"].availability, set(after["id-evil"].labels)) == ("drain", {labels.HELD, *VOUCHED})


def test_the_drain_overrides_the_site_file_and_ends_with_the_false_hostname():
    site = {"nodes": {**SITE["nodes"], "evil": {"address": ADDRESSES["evil"], "availability": "active"}}}
    drained = reconciled(DB, THIEF, site=site)["id-evil"]
    assert drained.availability == "drain"
    assert reconciled(DB, replace(drained, hostname="evil"))["id-evil"] == EVIL


@pytest.mark.parametrize(("seconds", "drained"), [(110, False), (200, True)])
def test_a_false_hostname_that_follows_an_election_drains_nothing(monkeypatch, seconds, drained):
    now = SimpleNamespace(value=0)

    def sleep(duration):
        now.value += duration

    def facts():
        nodes = (DB, THIEF if now.value < seconds and not engine.update_node.called else EVIL)
        published = {name: membership(name) for name in ("db", "evil")}
        return plan.NodeListFacts(SITE, "C1", nodes, published=published, alive=ADDRESSES)

    monkeypatch.setattr(nodes_run, "time", SimpleNamespace(monotonic=lambda: now.value, sleep=sleep))
    engine = mock.Mock(**{"update_node.return_value": ({}, {}), "services.return_value": []})
    run = nodes_run.Reconciler(engine, mock.Mock(), SITE, gather=0)
    run.gather_facts = facts
    now.value = 100  # the run has waited for the election
    assert run.run()[0] is True
    assert engine.update_node.called == drained


def test_an_existing_service_gets_its_constraint_only_after_its_node_has_the_labels():
    def update_node(node_id, change):
        entries[node_id] = replace(entries[node_id], labels=change(labels.of(entries[node_id]))["Labels"])
        return {}, {}

    entries, seen = {"id-db": replace(DB, labels={})}, []
    spec = {"Name": "db", "Mode": {"Replicated": {}}, "TaskTemplate": {"Placement": {}, "ContainerSpec": {}}}
    engine = mock.Mock(update_node=update_node, listed=lambda _: [], services=lambda: [{"ID": "s", "Spec": spec}])
    engine.update_service = lambda _, change: (seen.append(entries["id-db"].labels), spec.update(change(spec)))
    run, published = nodes_run.Reconciler(engine, mock.Mock(), SITE, gather=0), {"db": membership("db")}
    run.gather_facts = lambda: plan.NodeListFacts(SITE, "C1", tuple(entries.values()), published=published)
    assert (run.run()[0], seen) == (True, [VOUCHED])


def test_a_hostname_that_no_node_has_drains_nothing():
    assert reconciled(DB, replace(EVIL, hostname="kitchen"))["id-evil"].availability == "active"


def test_a_worker_inherits_nothing_from_an_entry_that_its_node_does_not_claim():
    old = replace(DB, state="down")
    after = reconciled(old, EVIL, db=SwarmMembership(), evil=membership("evil", previous=("id-db",)))
    assert (after["id-evil"], DATA.items() <= after["id-db"].labels.items()) == (EVIL, True)


def test_a_worker_cannot_take_over_the_entry_of_a_node_that_left_the_site_file():
    site = {"nodes": {name: entry for name, entry in SITE["nodes"].items() if name != "db"}}
    published = {"db": membership("db"), "evil": membership("evil", node_id="id-db")}
    assert plan.plan(plan.NodeListFacts(site, "C1", (DB, EVIL), published=published)).forget == []


@pytest.mark.parametrize("evil", [membership("evil"), membership("evil", node_id="id-db")])
def test_a_new_board_is_not_drained_and_inherits_from_its_old_entry(evil):
    old, new = replace(DB, state="down"), replace(DB, id="id-new", labels={})
    unpublished = reconciled(old, new, evil=evil)["id-new"]
    assert (unpublished.availability, set(unpublished.labels)) == ("pause", {labels.HELD})
    after = reconciled(old, unpublished, db=membership("db", node_id="id-new", previous=("id-db",)), evil=evil)
    assert after == {"id-new": replace(new, labels={"rpiomega.volume.db": "missing", "disk": "ssd", **VOUCHED})}


def test_a_worker_cannot_have_a_node_drained_by_claiming_its_unpublished_entry():
    after = reconciled(DB, db=SwarmMembership(), evil=membership("evil", node_id="id-db"))
    assert after["id-db"].availability == "active"


def member_facts(**published):
    record, local = SwarmRecord("ready", "boss", 1, "C1"), LocalNode("active", "id", "C1")
    now = datetime.datetime(2026, 1, 1, tzinfo=datetime.timezone.utc)
    return MemberFacts("new", "worker", "", ("boss",), local=local, now=now, record=record, published=published)


def test_a_worker_is_not_promoted_in_a_managers_name():
    facts = member_facts(boss=membership("boss"), evil=membership("evil"))
    assert member_plan.waiting(replace(facts, nodes=(replace(EVIL, hostname="boss"),))) == ()


def test_a_node_joins_through_the_sites_managers_before_a_node_that_only_claims_the_role():
    facts = member_facts(evil=membership("evil", role_now="manager"))
    spec = MemberSpec("new", "worker", "", {"boss": ADDRESSES["boss"]})
    assert join.addresses(facts, spec) == ["192.0.2.1:2377", "192.0.2.3:2377"]


def test_only_a_managers_time_proves_that_a_clock_is_behind():
    future = SwarmMembership(at="2036-01-01T00:00:00+00:00")
    assert clock.evidence_of_lag(member_facts(boss=future))
    assert not clock.evidence_of_lag(member_facts(evil=future))


def test_a_worker_that_claims_to_be_a_manager_does_not_count_in_a_quorum_recovery(monkeypatch):
    published = {"evil": membership("evil", node_id="id-db", role_now="manager")}
    published["boss"] = membership("boss", role_now="manager")
    local = LocalNode("active", "id", "C1", control=True, error="no leader")
    engine = SimpleNamespace(local=lambda: local, info=dict)
    store = SimpleNamespace(node="survivor", snapshot=lambda: StoreSnapshot(published=published))
    monkeypatch.setattr(recover, "autolocked", lambda _root: False)
    _, others = recover.QuorumRecovery(engine, store, {"boss": ADDRESSES["boss"]})._preflight("C1")
    assert set(others) == {("id-boss", "192.0.2.1:2377"), ("", "192.0.2.1:2377")}


def parsed(value):
    return snapshot_of([KeyValueEntry(NODES + "evil", json.dumps(value).encode(), 1)]).published["evil"]


@pytest.mark.parametrize("text", ["\ud800", "\x1b[2J", "a\nb", "a\0", "x" * 100_000], ids=range(5))
def test_text_that_cannot_be_printed_or_returned_counts_as_empty(text):
    value = dict.fromkeys(["node_id", "cluster_id", "address", "role_now", "request", "at"], text)
    entry = parsed({**value, "previous": [text]})
    assert (entry, entry.at) == (SwarmMembership(), "")


@pytest.mark.parametrize("address", ["a..b", "192.0.2.1:\u00b2", "192.0.2.1:" + "9" * 30])
def test_an_address_that_cannot_be_dialled_counts_as_empty(address):
    assert parsed({"address": address}).address == ""


@pytest.mark.parametrize("address", ["192.0.2.1", "192.0.2.1:2377", "fd00::1", "[fd00::1]:2377", "eth0"])
def test_an_advertise_address_is_kept(address):
    assert check.with_port(parsed({"address": address}).address) == check.with_port(address)


def test_status_reads_a_key_that_is_nested_too_deeply():
    entries = [{"Key": NODES + "evil", "Value": base64.b64encode(b"[" * 100_000)}]
    assert consul._published(entries) == {"evil": consul.Published()}
