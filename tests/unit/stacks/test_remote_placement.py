"""
Which services run on remote nodes, when such a node is activated, and which networks are too large for the tunnel.
"""

import pytest
import test_stack_state
from test_drain_plan import node, service, view
from test_stack_data import spec

from omega.cluster.services.drain_plan import plan_drain
from omega.cluster.swarm import confinement, overlay_mtu
from omega.cluster.swarm.api import SwarmEntry, SwarmError
from omega.cluster.swarm.member.run import member_spec
from omega.cluster.swarm.nodes import labels
from omega.cluster.swarm.tasks import Convergence, StackService
from omega.stacks import data_rules
from omega.system.constraints import constraints_of, meets
from omega.system.remote_placement import AT_HOME, LABEL, MEMBER, ON_MEMBERS
from rpiomega.health.doctor.evaluate import evaluate
from tests.unit.health import test_doctor

SITE = {
    "nodes": {
        "a": {"address": "192.0.2.1", "roles": ["manager"]},
        "cloud": {"address": "172.16.0.1", "cloud": {"provider": "aws"}},
        "vps": {"address": "172.16.0.2", "remote": True},
    }
}
REMOTE = ["cloud", "vps"]
ONLY_REMOTE = f"node.labels.{LABEL}==true"
ONE = {"Replicated": {"Replicas": 1}}


def allowed(service_spec, value="allow"):
    return {**service_spec, "Labels": {LABEL: value}}


@pytest.mark.parametrize(
    ("service_spec", "nodes"),
    [
        (spec("s"), ["a"]),
        (spec("s", constraints=["node.hostname != cloud"]), ["a"]),
        (spec("s", constraints=[f"node.labels.{LABEL}!=true"]), ["a"]),
        (allowed(spec("s"), "yes"), ["a"]),
        (allowed(spec("s", "db:/x")), ["a"]),
        (allowed(spec("s", "db:/x", replicas=0)), ["a"]),
        (allowed(spec("s")), ["a", "cloud", "vps"]),
        (allowed(spec("s", "db:/x", label="disposable")), ["a", "cloud", "vps"]),
        (spec("s", constraints=[ONLY_REMOTE]), ["cloud", "vps"]),
        (spec("s", "db:/x", constraints=["node.hostname == VPS"]), ["vps"]),
    ],
)
def test_a_service_runs_only_on_vouched_nodes_and_at_home_unless_it_asks(service_spec, nodes):
    def eligible(entries):
        return [name for name, entry in entries.items() if all(meets(item, entry) for item in constraints_of(after))]

    after, blank = confinement.confined(service_spec, REMOTE), {"Availability": "active"}
    assert (
        eligible({name: node(name, **labels.from_site(SITE, name)(blank)["Labels"]) for name in SITE["nodes"]}) == nodes
    )
    assert eligible({name: node(name) for name in SITE["nodes"]}) == []
    assert confinement.confined(after, REMOTE) == after
    assert {AT_HOME, ON_MEMBERS, ONLY_REMOTE} & {*constraints_of(confinement.confined(service_spec, []))}


@pytest.mark.parametrize(
    ("service_spec", "warns"),
    [
        (allowed(spec("s", "db:/x")), True),
        (spec("s", "db:/x", constraints=["node.hostname == cloud"]), True),
        (spec("s", "db:/x", constraints=["node.hostname == vps"]), False),
        (spec("s", "db:/x", constraints=[ONLY_REMOTE], label="disposable"), False),
        (spec("s", "db:/x"), False),
    ],
)
def test_warnings_about_local_data(service_spec, warns):
    assert bool(data_rules.check_remote(service_spec, SITE)) == warns


@pytest.mark.parametrize("service_spec", [allowed(spec("s"), "true"), spec("s", "db:/x", constraints=[ONLY_REMOTE])])
def test_an_unknown_label_value_and_data_on_any_remote_node_are_refused(service_spec):
    with pytest.raises(SwarmError) as error:
        data_rules.check_remote(service_spec, SITE)
    assert error.value.kind == "refused"
    assert data_rules.check_remote(service_spec, {"nodes": {"a": {}}}) == ""


def test_a_remote_node_is_no_candidate_for_a_drain():
    nodes = [node("a", **{LABEL: "true"}), node("b", **{LABEL: "false"})]
    web = service("web", "b", template={"Placement": {"Constraints": [AT_HOME]}})
    assert list(plan_drain(view(nodes, web), "id-b").refused) == ["web"]


# -- existing services --------------------------------------------------------------------------------------


def deployed(*mounts, on="home", state="running", update="", **changed):
    attrs = {"ID": "s", "Spec": {**spec("s", *mounts), **changed}, "UpdateStatus": {"State": update}}
    return StackService(attrs, [{"NodeID": on, "DesiredState": "running", "Status": {"State": state}}], {})


@pytest.mark.parametrize(
    ("existing", "confine", "blocked", "warnings"),
    [
        (deployed("db:/x"), ["s"], False, 0),
        (deployed(on="remote"), ["s"], False, 0),
        (deployed("db:/x", on="remote"), [], False, 1),
        (deployed(state="complete", Mode={"ReplicatedJob": {}}), [], False, 0),
        (deployed(Mode={"ReplicatedJob": {}}), [], True, 1),
        (deployed(state="complete", Mode={"GlobalJob": {}}), [], True, 1),
        (deployed(TaskTemplate={"ContainerSpec": {}}), [], True, 1),
        (deployed(update="updating"), [], True, 1),
        (deployed(update="paused"), [], True, 1),
    ],
)
def test_an_existing_service_is_updated_only_if_that_is_safe(existing, confine, blocked, warnings):
    plan = confinement.plan([existing], REMOTE, {"remote"})
    assert (plan.confine, plan.blocked, len(plan.warnings)) == (confine, blocked, warnings)


# -- activation ---------------------------------------------------------------------------------------------


def reconciled(node_spec, services_confined, former=(), **entry):
    site = {"nodes": {"vps": {**SITE["nodes"]["vps"], **entry}}, "swarm": {"labels": "replace"}}
    change = labels.admit_remote(labels.from_site(site, "vps", former), services_confined)
    after = change(node_spec)
    assert change(after) == after
    assert after["Labels"][LABEL] == "true"
    return after


@pytest.mark.parametrize(("availability", "expected"), [("keep", "active"), ("active", "active"), ("pause", "pause")])
def test_a_remote_node_stays_drained_until_the_services_are_confined(availability, expected):
    joined = {"Availability": member_spec(SITE, "vps").availability, "Labels": {}}
    waiting = reconciled(joined, False, availability=availability)
    assert (joined["Availability"], waiting["Availability"]) == ("drain", "drain")
    for before in (joined, waiting):
        assert reconciled(before, True, availability=availability)["Availability"] == expected


@pytest.mark.parametrize("availability", ["active", "drain"])
@pytest.mark.parametrize("services_confined", [True, False])
def test_an_admitted_node_keeps_its_availability_and_passes_it_on(availability, services_confined):
    admitted = {"Availability": availability, "Labels": {LABEL: "true", MEMBER: "true"}}
    assert reconciled(admitted, services_confined) == admitted
    former = [SwarmEntry("old", "vps", "worker", availability, "down", labels={LABEL: "true"})]
    successor = reconciled({"Availability": "drain", "Labels": {}}, services_confined, former)
    assert reconciled(successor, True) == admitted


# -- unavailable remote nodes -------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("constraint", "remote", "status", "update", "only_warns"),
    [
        (ONLY_REMOTE, REMOTE, {"State": "pending", "Err": "no suitable node"}, "", True),
        ("node.hostname==cloud", REMOTE, {"State": "pending", "Err": "no suitable node"}, "updating", True),
        (ONLY_REMOTE, REMOTE, {"State": "preparing"}, "updating", True),
        (ONLY_REMOTE, REMOTE, {"State": "pending"}, "", False),
        (ONLY_REMOTE, [], {"State": "pending", "Err": "no suitable node"}, "", False),
        (AT_HOME, REMOTE, {"State": "pending", "Err": "no suitable node"}, "", False),
        ("node.hostname==vps", REMOTE, {"State": "pending", "Err": "no suitable node"}, "", False),
    ],
)
def test_waiting_for_an_unavailable_remote_node_is_a_warning(constraint, remote, status, update, only_warns):
    service_spec = test_stack_state.spec({"Constraints": [constraint]}, ONE)
    engine = test_stack_state.Engine(service_spec, service_spec)
    engine.nodes = lambda: [SwarmEntry.of(node("vps"))]
    engine.task["Status"] = status
    engine.now["UpdateStatus"] = {"State": update}
    convergence = Convergence(engine, "web", True, remote)
    assert (not convergence.unfinished(), bool(convergence.warnings)) == (only_warns, only_warns)


# -- MTU ----------------------------------------------------------------------------------------------------


def network(name, mtu=None, **more):
    return {"Id": name, "Name": name, "Driver": "overlay", "Options": mtu and {overlay_mtu.OPTION: mtu}, **more}


def attached(service_spec, *networks, mode="host"):
    service_spec["TaskTemplate"]["Networks"] = [{"Target": name} for name in networks]
    return {"Spec": {**service_spec, "EndpointSpec": {"Ports": [{"PublishMode": mode}]}}}


def test_only_networks_that_reach_remote_nodes_are_oversized_and_doctor_reports_them():
    networks = [network("ingress", Ingress=True), network("home"), network("large", "1450"), network("fits", "1380")]
    services = [
        attached(allowed(spec("web")), "large", "fits"),
        attached(spec("db"), "home", "large", mode="ingress"),
    ]
    found = overlay_mtu.oversized(networks, services, REMOTE, 1380)
    assert [(item.name, item.found, item.services) for item in found] == [
        ("ingress", 1500, ["db"]),
        ("large", 1450, ["db", "web"]),
    ]
    facts = {name: {**test_doctor.healthy(name), "oversized_networks": [vars(found[1])]} for name in ("n1", "n2")}
    (finding,) = evaluate(test_doctor.site(managers=1), test_doctor.decoded(**facts))
    assert (finding.node, finding.check) == ("n1", "overlay-mtu")
    assert all(word in finding.message for word in ("large", "1450", "1380"))
    assert "docker service rm db web" in finding.hint


def test_the_mtu_of_a_compose_file_is_kept():
    assert overlay_mtu.of_network(overlay_mtu.with_default(network("new"), 1380)) == 1380
    assert overlay_mtu.of_network(overlay_mtu.with_default(network("own", "1200"), 1380)) == 1200
