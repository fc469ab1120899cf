"""The cluster view of `rpiomega status`, and its findings."""

import dataclasses
import io
import json
import time

import pytest
from click.testing import CliRunner
from rich.console import Console

from omega.apps.model.naming import SERVICES_LABEL, label_of
from omega.backup.status import BackupState
from omega.cluster.services import service_states
from omega.health.facts.model import NodeFacts
from omega.health.monitoring.alerts import MonitoringHealth
from omega.repository.backup_requests import BackupRequest
from omega.system import dockerd, routes, schema
from rpiomega import __version__
from rpiomega.commands import cli
from rpiomega.errors import NodeError, Refused
from rpiomega.health.status import evaluate, gather, render, view
from rpiomega.remote.cloud.driver import CloudError, Instance
from rpiomega.remote.cloud.inventory import CloudInventory
from rpiomega.remote.ssh import SshError
from rpiomega.site.backup import Backup
from rpiomega.site.schema import Site, SiteNode

NAMES = ("m", "a", "b", "w")
ADDRESS = {name: f"192.168.1.{at}" for at, name in enumerate(NAMES, 10)}


@pytest.fixture
def site():
    roles = {"m": ["master", "manager"], "a": ["manager"], "b": ["manager"], "w": ["worker"]}
    nodes = {name: {"name": name, "address": ADDRESS[name], "roles": roles[name]} for name in NAMES}
    return Site.model_validate({"cluster": "omega", "nodes": nodes})


@pytest.fixture
def facts():
    """The facts of four healthy nodes."""
    swarm_nodes = [
        {
            "id": f"id-{name}",
            "name": name,
            "state": "ready",
            "manager": name != "w",
            "reachable": name != "w",
            "leader": name == "a",
        }
        for name in NAMES
    ]
    members = {name: {"state": "alive", "server": name != "w", "address": ADDRESS[name]} for name in NAMES}
    return {
        name: {
            "swarm": {
                "error": "",
                "state": "active",
                "manager": name != "w",
                "node_id": f"id-{name}",
                "address": ADDRESS[name],
                "cluster_id": "swarm1" if name != "w" else "",
                "version": "29.0",
                "running": 2,
            },
            "nodes": [dict(node) for node in swarm_nodes] if name != "w" else [],
            "consul": {
                "error": "",
                "members": {key: dict(member) for key, member in members.items()},
                "leader": ADDRESS["b"],
                "peers": [ADDRESS["m"], ADDRESS["a"], ADDRESS["b"]],
                "record": {"state": "ready", "by": "a", "cluster_id": "swarm1"},
            },
            "services": {"salt-minion": True, "salt-master": name == "m"},
            "b2": "5.0.0",
        }
        for name in NAMES
    }


def evaluate_facts(site, facts, unreachable=None, backups=None):
    decoded = {name: schema.decode(NodeFacts, fact, name) for name, fact in facts.items()}
    decoded = {name: dataclasses.replace(fact, backup=(backups or {}).get(name)) for name, fact in decoded.items()}
    cluster = view.compose(site, decoded, unreachable or {})
    return cluster, {(finding.node, finding.check): finding for finding in evaluate.evaluate(cluster)}


HEALTHY = {"free_mb": 20000, "total_mb": 30000, "inodes": 90, "read_only": False}


@pytest.mark.parametrize(
    ("path", "state", "check", "hint"),
    [
        ("/", {"read_only": True}, "read-only", "dmesg"),
        ("/boot/firmware", {"read_only": True}, "read-only", "fsck.vfat -a $(findmnt -nso SOURCE /boot/firmware)"),
        ("/mnt/disk/docker", {"read_only": True}, "read-only", "dmesg"),
        ("/", {"free_mb": 10}, "space", "rpiomega top"),
        ("/var/lib/docker", {"inodes": 0}, "inodes", "du --inodes -xd3 /var/lib/docker"),
    ],
)
def test_g12_a_file_system_error_is_reported_with_its_hint(site, facts, path, state, check, hint):
    for fact in facts.values():
        fact["file_systems"] = {"/": dict(HEALTHY)}
    facts["a"]["file_systems"][path] = {**HEALTHY, **state}
    _, findings = evaluate_facts(site, facts)
    assert list(findings) == [("a", check)]
    assert findings["a", check].severity == "error"
    assert path in findings["a", check].message
    assert hint in findings["a", check].hint


@pytest.mark.parametrize(("disk", "is_reported"), [("/mnt/usb", True), ("/mnt/data/backups", False)])
def test_a_nearly_full_disk_is_reported_unless_it_has_the_findings_of_the_backup_disk(site, facts, disk, is_reported):
    site = site.model_copy(update={"backup": Backup(disk=disk)})
    facts["m"]["file_systems"] = {"/mnt/data": {**HEALTHY, "free_mb": 40_000, "total_mb": 500_000, "is_system": False}}
    assert (("m", "space") in evaluate_facts(site, facts)[1]) == is_reported


@pytest.mark.parametrize(("offline", "stopped"), [("w", ["w"]), ("b", [])])
def test_backups_stop_with_the_node_that_has_their_disk(site, facts, offline, stopped):
    site = site.model_copy(update={"backup": Backup(disk="/mnt/usb", node="w")})
    findings = evaluate_facts(site, facts, take_offline(facts, offline))[1].values()
    assert [finding.cause for finding in findings if finding.check == "backup-stopped"] == stopped


@pytest.mark.parametrize(("holders", "checks"), [("aw", []), ("ab", [("a", "ingress-address")])])
def test_two_managers_with_the_ingress_address_are_reported(site, facts, holders, checks):
    for name in holders:
        facts[name]["has_ingress"] = True
    assert list(evaluate_facts(site, facts)[1]) == checks


def take_offline(facts, *names):
    """Take nodes offline, as the other nodes report it; return their errors."""
    for name in names:
        del facts[name]
    for fact in facts.values():
        for name in names:
            fact["consul"]["members"][name]["state"] = "failed"
            for node in fact["nodes"]:
                if node["name"] == name:
                    node.update(state="down", reachable=False, leader=False)
    return dict.fromkeys(names, SshError("unreachable", "no answer", "switch it on"))


@pytest.mark.parametrize("busy", [["w"], ["a"], ["m", "a", "b"], NAMES])
def test_a_busy_node_is_not_reported_as_down(site, facts, busy):
    errors = dict.fromkeys(busy, Refused("busy", "overloaded", "wait"))
    cluster, findings = evaluate_facts(site, {name: facts[name] for name in NAMES if name not in busy}, errors)
    assert {key: finding.hint for key, finding in findings.items()} == {(name, "busy"): "wait" for name in busy}
    assert {row["name"] for row in render.rows(cluster) if row["swarm"] == "busy"} == set(busy)


def test_a_healthy_cluster_has_leaders_and_no_findings(site, facts):
    cluster, findings = evaluate_facts(site, facts)
    assert findings == {}
    assert (cluster.swarm_leader, cluster.consul_leader) == ("a", "b")
    assert (cluster.swarm.failure_tolerance, cluster.consul.failure_tolerance) == (1, 1)


def test_right_after_an_election_the_dead_leader_has_no_vote(site, facts):
    unreachable = take_offline(facts, "b")
    for node in (*facts["m"]["nodes"], *facts["a"]["nodes"]):
        node.update(state="unknown", reachable=node["manager"])
    assert evaluate_facts(site, facts, unreachable)[0].swarm.up == 2


def test_the_swarm_leader_is_unknown_from_workers_alone(site, facts):
    cluster, findings = evaluate_facts(site, {"w": facts["w"]})
    assert (cluster.swarm.total, findings) == (0, {})
    unreachable = {"a": NodeError("does not answer", "look at it")}
    assert set(evaluate_facts(site, {"w": facts["w"]}, unreachable)[1]) == {("a", "unreachable")}, "Consul sees it"
    unreachable = take_offline(facts, "a")
    assert ("m", "swarm-quorum") in evaluate_facts(site, {"w": facts["w"]}, unreachable)[1]


def test_a_site_without_a_swarm_has_no_node_missing_in_it(site, facts):
    for fact in facts.values():
        fact["swarm"] = {**fact["swarm"], "state": "inactive", "manager": False, "cluster_id": "", "node_id": ""}
        fact["nodes"], fact["consul"]["record"] = [], {}
    without = type(site).model_validate(
        {**site.model_dump(exclude={"ingress", "monitoring", "backup"}), "swarm": {"enabled": False}}
    )
    assert evaluate_facts(without, facts)[1] == {}


def test_a_saved_master_that_is_stale_is_reported_with_the_command(site, facts):
    name = site.master.name
    facts[name]["saved"] = {"at": 0, "stale": False}
    assert evaluate_facts(site, facts)[1] == {}
    facts[name]["saved"]["stale"] = True
    finding = evaluate_facts(site, facts)[1][name, "saved-master"]
    assert (finding.severity, finding.hint) == ("warning", "rpiomega backup master FILE")


@pytest.mark.parametrize(("running", "severity"), [(0, "error"), (2, "warning"), (3, "")])
def test_a_service_with_missing_tasks_is_reported(site, facts, running, severity):
    for name in ("m", "a", "b"):
        facts[name]["deployed"] = {"web": {"running": running, "desired": 3}, "off": {"running": 0, "desired": 0}}
    _, findings = evaluate_facts(site, facts)
    assert [finding.severity for finding in findings.values()] == ([severity] if severity else [])
    for finding in findings.values():
        assert (finding.node, finding.check, finding.message.split()[0]) == ("a", "service", "web")
        assert finding.hint == "rpiomega logs web"


def test_services_are_listed_with_their_replicas_and_nodes(site, facts):
    facts["a"]["deployed"] = {"web": {"running": 2, "desired": 2, "nodes": ["id-w", "id-b"]}}
    cluster, findings = evaluate_facts(site, facts)
    out = io.StringIO()
    render.text(Console(file=out, width=200), cluster, [])
    assert findings == {}
    assert ["web", "2/2", "b,", "w"] in [line.split() for line in out.getvalue().splitlines()]
    (service,) = json.loads(render.as_json(cluster, []))["services"]
    assert service == {"name": "web", "running": 2, "desired": 2, "nodes": ["b", "w"]}


def test_an_unreachable_node_has_the_hint_of_its_error(site, facts):
    _, findings = evaluate_facts(site, facts, take_offline(facts, "w"))
    assert findings["w", "unreachable"].hint == "switch it on; if the board is lost: rpiomega replace w"


@pytest.mark.parametrize("blank", [False, True])
def test_the_hint_to_replace_the_master_has_the_option_that_it_needs(site, facts, blank):
    errors = take_offline(facts, "m")
    if blank:
        nothing = {"error": "no answer", "members": {}, "leader": "", "peers": [], "record": {}}
        facts["m"], errors = {"blank": True, "swarm": {"error": "not running"}, "consul": nothing}, {}
    hints = [each.hint for each in evaluate_facts(site, facts, errors)[1].values() if "replace m" in each.hint]
    assert hints and all("rpiomega replace m --from FILE" in hint for hint in hints)


def test_replace_is_not_suggested_for_a_node_that_the_cluster_sees(site, facts):
    del facts["m"]
    _, findings = evaluate_facts(site, facts, {"m": SshError("unreachable", "no answer", "switch it on")})
    assert "rpiomega replace" not in findings["m", "unreachable"].hint


@pytest.mark.parametrize("kind", ["timeout", "refused", "auth", "lost"])
def test_replace_is_not_suggested_for_a_board_that_responds(site, facts, kind):
    take_offline(facts, "w")
    _, findings = evaluate_facts(site, facts, {"w": SshError(kind, "failed", "try again")})
    assert "rpiomega replace" not in findings["w", "unreachable"].hint


def test_the_quorums_are_unknown_if_no_node_is_reachable(site, facts):
    cluster, findings = evaluate_facts(site, {}, take_offline(facts, *NAMES))
    out = io.StringIO()
    render.text(Console(file=out, width=200), cluster, list(findings.values()))
    assert "swarm: unknown" in out.getvalue() and "Consul: unknown" in out.getvalue()
    assert {row["consul"] for row in render.rows(cluster)} == {"unknown"}


def test_one_lost_manager_leaves_no_failure_tolerance(site, facts):
    cluster, findings = evaluate_facts(site, facts, take_offline(facts, "m"))
    assert cluster.swarm.failure_tolerance == 0
    assert cluster.swarm.is_met
    assert set(findings) == {("m", "unreachable"), ("m", "swarm-quorum"), ("m", "consul-quorum")}
    assert findings["m", "swarm-quorum"].severity == "warning"


def test_a_lost_only_manager_is_reported_first_and_its_workers_are_not_blamed(site, facts):
    """For a while the worker's agent still lists the server as alive, and its requests to the server fail."""
    site = site.model_copy(update={"nodes": {name: site.nodes[name] for name in ("m", "w")}})
    consul = facts["w"]["consul"]
    consul.update(error="500: No known Consul servers", leader="", peers=[])
    consul["members"] = {name: consul["members"][name] for name in ("m", "w")}
    unreachable = {"m": SshError("unreachable", "no answer", "switch it on")}
    cluster, findings = evaluate_facts(site, {"w": facts["w"]}, unreachable)
    assert list(findings) == [("m", "unreachable"), ("m", "consul-quorum")]
    assert not cluster.consul.is_met


def test_two_lost_managers_break_both_quorums_and_mark_consul_stale(site, facts):
    unreachable = take_offline(facts, "m", "a")
    facts["b"]["nodes"] = []
    for fact in facts.values():
        fact["consul"]["leader"] = ""
    cluster, findings = evaluate_facts(site, facts, unreachable)
    assert findings["m", "swarm-quorum"].severity == "error"
    assert (cluster.swarm.up, cluster.swarm.total) == (1, 3)
    assert findings["m", "consul-quorum"].severity == "error"
    assert cluster.consul_stale
    assert '"quorum": false' in render.as_json(cluster, [])


def test_a_worker_alone_reports_consul_but_not_the_swarm(site, facts):
    facts["w"]["consul"] = {"error": "", "members": {}, "leader": "", "peers": [], "record": {}}
    cluster, _ = evaluate_facts(site, {"w": facts["w"]})
    out = io.StringIO()
    render.text(Console(file=out, width=200), cluster, [])
    shown = out.getvalue()
    assert "swarm: unknown" in shown
    assert "Consul: unknown" not in shown


def test_a_second_swarm_is_reported(site, facts):
    facts["b"]["swarm"]["cluster_id"] = "swarm2"
    cluster, findings = evaluate_facts(site, facts)
    assert cluster.cluster_id == "swarm1"
    assert "swarm2" in findings["b", "split-swarm"].message


def test_the_record_decides_which_swarm_is_the_clusters(site, facts):
    for name in ("a", "b"):
        facts[name]["swarm"]["cluster_id"] = "swarm2"
    cluster, findings = evaluate_facts(site, facts)
    assert cluster.cluster_id == "swarm1"
    assert ("a", "split-swarm") in findings


def test_without_a_record_both_swarms_are_compared_before_one_is_deleted(site, facts):
    facts["b"]["swarm"]["cluster_id"] = "swarm2"
    for fact in facts.values():
        fact["consul"]["record"] = {}
    assert "docker service ls" in evaluate_facts(site, facts)[1]["b", "split-swarm"].hint


def test_an_unfinished_swarm_init_is_reported_for_its_node(site, facts):
    for fact in facts.values():
        fact["consul"]["record"] = {"state": "initializing", "by": "b", "cluster_id": None}
    _, findings = evaluate_facts(site, facts)
    assert set(findings) == {("b", "swarm-init")}
    assert "rpiomega apply b" in findings["b", "swarm-init"].hint


def test_a_swarm_node_that_is_not_in_the_site_file_is_reported(site, facts):
    for name in ("m", "a", "b"):
        facts[name]["nodes"].append({**facts[name]["nodes"][3], "id": "id-x", "name": "x"})
    _, findings = evaluate_facts(site, facts)
    assert "id-x" in findings["x", "unknown-node"].hint


@pytest.mark.parametrize("state", ["active", "pending"])
def test_a_node_that_the_managers_do_not_list_is_an_error_with_its_cause(site, facts, state):
    facts["w"]["swarm"]["state"] = state
    for name in ("m", "a", "b"):
        facts[name]["nodes"] = [node for node in facts[name]["nodes"] if node["name"] != "w"]
    cluster, findings = evaluate_facts(site, facts)
    assert set(findings) == {("w", "unlisted")}
    assert findings["w", "unlisted"].severity == "error"
    assert "id-w" in findings["w", "unlisted"].message
    assert findings["w", "unlisted"].hint.endswith("rpiomega apply w")
    assert {row["name"]: row["swarm"] for row in render.rows(cluster)}["w"] in ("not in the node list", "pending")


def test_a_node_that_a_rebuild_has_left_out_needs_another(site, facts):
    facts["w"]["consul"]["error"] = "ACL not found"
    for name in facts:
        facts[name]["nodes"] = [node for node in facts[name].get("nodes") or [] if node["name"] != "w"]
        facts[name]["consul"]["published"] = {"m": {"node_id": "id-m", "previous": []}}
    _, findings = evaluate_facts(site, facts)
    assert {finding.hint for finding in findings.values()} == {"rpiomega rebuild"}


def test_what_the_master_has_recorded_and_the_swarm_lacks_needs_an_apply(site, facts):
    facts["m"]["recorded"] = {"notes": {}}
    facts["w"]["recorded"] = {"invented": {}}
    facts["a"]["apps"] = {"notes": {"services": {"web": {"state": "running"}}}}
    _, findings = evaluate_facts(site, facts)
    assert [(finding.severity, finding.hint) for finding in findings.values()] == [("error", "rpiomega apply")]
    assert "invented" not in findings["m", "not-deployed"].message


def test_entries_without_a_hostname_are_one_finding_whose_command_names_them_all(site, facts):
    for name in ("m", "a", "b"):
        entry = {**facts[name]["nodes"][3], "state": "unknown"}
        facts[name]["nodes"] += [{**entry, "id": known, "name": known} for known in ("g1", "g2")]
    _, findings = evaluate_facts(site, facts)
    assert set(findings) == {("m", "unfinished-join")}
    assert findings["m", "unfinished-join"].hint.endswith("docker node rm g1 g2")
    assert "rpiomega remove" not in findings["m", "unfinished-join"].hint


@pytest.mark.parametrize("reached", [True, False])
def test_a_node_with_another_hostname_is_known_by_its_nodeid(site, facts, reached):
    unreachable = {} if reached else take_offline(facts, "w")
    for name in facts:
        facts[name]["consul"]["published"] = {"w": {"node_id": "id-w", "previous": []}}
        for node in facts[name]["nodes"]:
            node["name"] = {"w": "kitchen", "a": "A"}.get(node["name"], node["name"])
    cluster, findings = evaluate_facts(site, facts, unreachable)
    assert set(findings) == ({("w", "hostname")} if reached else {("w", "unreachable"), ("w", "hostname")})
    assert "sudo hostnamectl set-hostname w" in findings["w", "hostname"].hint
    assert cluster.swarm_leader == "a"


def test_another_nodes_hostname_is_an_error(site, facts):
    for name in facts:
        for node in facts[name]["nodes"]:
            node["name"] = {"w": "A"}.get(node["name"], node["name"])
    _, findings = evaluate_facts(site, facts, {})
    assert {key: finding.severity for key, finding in findings.items()} == {("w", "hostname"): "error"}


@pytest.mark.parametrize(
    ("published", "removes"), [({"x": {"node_id": "id-x", "previous": []}}, True), ({"w": {}}, False)]
)
@pytest.mark.parametrize("state", ["ready", "down"])
def test_only_a_node_that_consul_knows_is_removed_by_its_name(site, facts, published, removes, state):
    nobody = {"node_id": "", "previous": []}
    for fact in facts.values():
        fact["consul"]["published"] = {name: decoded or nobody for name, decoded in published.items()}
        entry = {**facts["m"]["nodes"][3], "id": "id-x", "name": "x", "state": state}
        fact["nodes"] = [node for node in fact["nodes"] if node["id"] != "id-x"] + [entry]
    _, findings = evaluate_facts(site, facts)
    hint = findings["x", "unknown-node"].hint
    assert ("rpiomega remove x" in hint, "docker node rm id-x" in hint) == (removes, not removes)
    assert ("drain" in hint) is (state == "ready" and not removes)


@pytest.mark.parametrize("manager", [False, True])
def test_the_old_entry_of_a_reinstalled_node_is_reported(site, facts, manager):
    for name in ("m", "a", "b"):
        facts[name]["nodes"].append({**facts[name]["nodes"][3], "id": "id-old", "state": "down", "manager": manager})
    _, findings = evaluate_facts(site, facts)
    hint = findings["w", "stale-node"].hint
    assert hint.endswith("docker node rm id-old")
    assert ("docker node demote id-old && docker" in hint) is manager


@pytest.mark.parametrize("state", ["ready", "unknown"])
def test_a_second_node_with_a_sites_name_is_reported_as_long_as_it_is_not_down(site, facts, state):
    for name in ("m", "a", "b"):
        facts[name]["nodes"].append({**facts[name]["nodes"][3], "id": "id-twin", "state": state})
    _, findings = evaluate_facts(site, facts)
    assert set(findings) == {("w", "duplicate-node")}
    assert "id-twin" in findings["w", "duplicate-node"].message
    assert "docker node update --availability drain id-twin" in findings["w", "duplicate-node"].hint


@pytest.mark.parametrize(("hostname", "check"), [("w", "unvouched"), ("pi9", "unknown-node")])
def test_an_entry_that_nobody_has_vouched_for_is_an_error(site, facts, hostname, check):
    for name in ("m", "a", "b"):
        facts[name]["nodes"].append({**facts[name]["nodes"][3], "id": "id-new", "name": hostname, "vouched": False})
    _, findings = evaluate_facts(site, facts)
    assert {key: finding.severity for key, finding in findings.items()} == {(hostname, check): "error"}


@pytest.mark.parametrize("state", ["ready", "down"])
@pytest.mark.parametrize("local", ["", "locked", "error"])
def test_an_entry_is_kept_if_the_engine_reports_no_nodeid(site, facts, local, state):
    facts["w"]["swarm"].update(state=local, node_id="", error="no cause given")
    for name in ("m", "a", "b"):
        facts[name]["nodes"][3]["state"] = state
    _, findings = evaluate_facts(site, facts)
    assert set(findings) == {("w", "swarm")}


def test_a_dead_node_is_not_called_an_old_entry(site, facts):
    _, findings = evaluate_facts(site, facts, take_offline(facts, "w"))
    assert set(findings) == {("w", "unreachable")}


@pytest.mark.parametrize(
    ("change", "check", "detail"),
    [
        ({"manager": True, "cluster_id": "swarm1"}, "role", "worker"),
        ({"address": "192.168.1.99"}, "address", "192.168.1.99"),
        ({"state": "inactive"}, "swarm", "swarm"),
        ({"state": "error", "error": "certificate expired"}, "swarm", "certificate expired"),
        ({"state": "", "error": "the Docker Engine is not running"}, "swarm", "is not running"),
    ],
)
def test_a_wrong_role_address_or_swarm_state_is_reported(site, facts, change, check, detail):
    facts["w"]["swarm"].update(change)
    _, findings = evaluate_facts(site, facts)
    assert set(findings) == {("w", check)}
    assert detail in findings["w", check].message


def test_a_stopped_minion_and_a_failed_agent_are_reported(site, facts):
    facts["m"]["services"]["salt-master"] = False
    facts["w"]["services"]["salt-minion"] = False
    for fact in facts.values():
        fact["consul"]["members"]["w"]["state"] = "failed"
    _, findings = evaluate_facts(site, facts)
    assert set(findings) == {("m", "salt-master"), ("w", "salt-minion"), ("w", "consul")}


def test_a_master_role_moved_in_the_site_file_is_to_be_given_back(site, facts):
    facts["m"]["services"]["salt-master"] = False
    facts["a"]["services"]["salt-master"] = True
    _, findings = evaluate_facts(site, facts)
    assert findings["m", "salt-master"].hint.startswith("give the role master back to a")


def test_unreachable_nodes_cause_no_further_findings(site):
    cluster, findings = evaluate_facts(site, {}, dict.fromkeys(NAMES, NodeError("no route", "check")))
    assert {check for _, check in findings} == {"unreachable"}
    assert not cluster.swarm.is_met


@pytest.mark.parametrize(("new", "target"), [(NAMES, ""), (["b", "w"], " b w")])
def test_boards_to_which_no_state_was_applied_are_one_finding(site, facts, new, target):
    for name in new:
        nothing = {"error": "no answer", "members": {}, "leader": "", "peers": [], "record": {}}
        facts[name] |= {"b2": "", "swarm": {"error": "the Docker Engine is not running"}, "consul": nothing}
    site = site.model_copy(update={"backup": Backup(bucket="home-backup")})
    _, findings = evaluate_facts(site, facts, backups=dict.fromkeys(new, BackupState()))
    ((_, check),) = findings
    (finding,) = findings.values()
    assert check == "states" and ", ".join(new) in finding.message
    assert f"rpiomega accept, then rpiomega apply{target};" in finding.hint


def test_another_site_file_on_the_master_and_an_unprinted_kit_are_reported(site, facts, tmp_path, monkeypatch):
    """The states use the master's site file, so a local change would silently have no effect."""
    file = tmp_path / "site.sls"
    nodes = {name: {"address": node.address, "roles": node.roles} for name, node in site.nodes.items()}
    file.write_text(json.dumps({"rpiomega": {"cluster": site.cluster, "nodes": nodes}}))
    decoded = {name: schema.decode(NodeFacts, fact, name) for name, fact in facts.items()}

    def findings(served):
        answers = {**decoded, "m": dataclasses.replace(decoded["m"], site=served)}
        monkeypatch.setattr(gather, "_ask", lambda _site, _node, name: answers[name])
        monkeypatch.setattr(gather.Session, "node", lambda *_: None)
        done = CliRunner().invoke(cli.main, ["status", "--site", str(file), "--json", "--log-dir", str(tmp_path)])
        return [finding["check"] for finding in json.loads(done.output)["findings"]]

    assert findings(f"# with a comment\n{file.read_text()}") == findings("") == []
    assert findings(file.read_text().replace("192.168.1.13", "192.168.1.14")) == ["site-file"]

    (tmp_path / f"rpiomega-kit-{site.cluster}.txt").touch()
    assert findings("") == ["kit-file"]


def test_without_engines_and_consul_no_quorum_loss_is_reported(site, facts):
    for fact in facts.values():
        fact["swarm"].update(state="", manager=False, cluster_id="", error="the Docker Engine is not running")
        fact["consul"].update(members={}, leader="", peers=[], record={}, error="no answer")
        fact["nodes"] = []
    _, findings = evaluate_facts(site, facts)
    assert {check for _, check in findings} == {"swarm", "consul"}


@pytest.mark.parametrize(("blank", "hint"), [(NAMES, "rpiomega up"), (["b", "w"], "rpiomega up b w")])
def test_boards_that_were_never_bootstrapped_are_one_finding(site, facts, blank, hint):
    for name in blank:
        nothing = {"error": "no answer", "members": {}, "leader": "", "peers": [], "record": {}}
        facts[name] = {"blank": True, "swarm": {"error": "the Docker Engine is not running"}, "consul": nothing}
    for fact in facts.values():
        fact["nodes"] = [node for node in fact.get("nodes", []) if node["name"] not in blank]
        for name in blank:
            fact["consul"]["members"].pop(name, None)
        if fact["consul"].get("peers"):
            fact["consul"]["peers"] = [
                finding for finding in fact["consul"]["peers"] if finding not in map(ADDRESS.get, blank)
            ]
    site = site.model_copy(update={"backup": Backup(bucket="home-backup")})
    _, findings = evaluate_facts(site, facts, backups=dict.fromkeys(blank, BackupState()))
    ((_, check),) = findings
    (finding,) = findings.values()
    assert (check, finding.hint) == ("bootstrap", hint)
    assert ", ".join(blank) in finding.message


def test_a_blank_board_in_place_of_a_member_suggests_replace(site, facts):
    nothing = {"error": "no answer", "members": {}, "leader": "", "peers": [], "record": {}}
    facts["w"] = {"blank": True, "swarm": {"error": "the Docker Engine is not running"}, "consul": nothing}
    assert "rpiomega replace" not in evaluate_facts(site, facts)[1]["w", "bootstrap"].hint, "the member still runs"
    blank = facts["w"]
    take_offline(facts, "w")
    assert evaluate_facts(site, {**facts, "w": blank})[1]["w", "bootstrap"].hint == "rpiomega replace w"


def test_a_maintenance_that_was_ended_while_the_board_is_off_hides_nothing(site, facts):
    unreachable = take_offline(facts, "w")
    for fact in facts.values():
        fact["consul"]["maintenance"] = {"w": {"since": "2026-01-02T10:00:00Z", "node_id": "id-w", "state": "ending"}}
    _, findings = evaluate_facts(site, facts, unreachable)
    assert findings["w", "unreachable"].severity == "error"
    assert findings["w", "maintenance"].severity == "warning"
    assert evaluate_facts(site, facts)[1]["w", "maintenance"].severity == "note", (
        "the node is on, so the managers can finish"
    )


def test_a_manager_without_a_leader_counts_though_it_cannot_name_its_swarm(site, facts):
    unreachable = take_offline(facts, "a", "b")
    facts["m"]["swarm"]["cluster_id"], facts["m"]["nodes"] = "", []
    cluster, findings = evaluate_facts(site, facts, unreachable)
    assert (cluster.swarm.total, cluster.swarm.up, cluster.swarm.is_met, cluster.cluster_id) == (3, 1, False, "swarm1")
    assert not [name for name, check in findings if check == "split-swarm"]


def test_another_address_in_the_swarm_leads_to_up(site, facts):
    facts["w"]["swarm"]["address"] = "192.168.1.99"
    _, findings = evaluate_facts(site, facts)
    assert findings["w", "address"].hint.startswith("rpiomega up")


def test_a_quorum_without_a_leader_suggests_waiting_for_the_election(site, facts):
    for fact in facts.values():
        fact["consul"]["leader"] = ""
    _, findings = evaluate_facts(site, facts)
    assert findings["m", "consul-quorum"].severity == "error"
    assert "rpiomega status" in findings["m", "consul-quorum"].hint


def test_backups_have_columns_and_findings_only_where_the_site_has_a_bucket(site, facts):
    never = BackupState(now=1e9, configured=True)
    backups = dict.fromkeys(facts, never)
    plain, findings = evaluate_facts(site, facts, backups=backups)
    assert (findings, "backup" in render.rows(plain)[0]) == ({}, False)
    cluster, findings = evaluate_facts(
        site.model_copy(update={"backup": Backup(bucket="home-backup")}), facts, backups=backups
    )
    assert set(findings) == {(name, "backup-never") for name in NAMES}
    assert [row["backup"] for row in render.rows(cluster)] == ["never"] * 4
    out = io.StringIO()
    render.text(Console(file=out, width=200), cluster, [])
    assert out.getvalue().splitlines()[0].split()[-2:] == ["BACKUP", "DRILL"]


def test_a_narrow_terminal_loses_minor_columns_instead_of_parts_of_the_names(site, facts):
    out = io.StringIO()
    render.text(Console(file=out, width=64), evaluate_facts(site, facts)[0], [])
    header, first_row = out.getvalue().splitlines()[:2]
    assert "B2" not in header and "CONSUL" in header
    assert first_row.split()[:2] == ["m", "192.168.1.10"]


def test_a_node_in_maintenance_is_a_note_until_the_maintenance_expires(site, facts):
    record = {"since": "2026-01-02T10:00:00Z", "until": "2126-01-02T12:00:00Z", "reason": "a fan"}
    take_offline(facts, "w")
    for fact in facts.values():
        fact["consul"]["maintenance"] = {"w": record}
    unreachable = {"w": NodeError("no answer", "switch it on")}
    cluster, findings = evaluate_facts(site, facts, unreachable)
    assert [(key, finding.severity) for key, finding in findings.items()] == [(("w", "maintenance"), "note")]
    assert all(value in findings["w", "maintenance"].message for value in record.values())
    assert next(row for row in render.rows(cluster) if row["name"] == "w")["swarm"].endswith("maintenance")
    record["until"] = "2026-01-02T12:00:00Z"
    findings = evaluate_facts(site, facts, unreachable)[1]
    assert {findings["w", "unreachable"].severity, findings["w", "maintenance"].severity} == {"error", "warning"}


def test_services_waiting_for_a_node_in_maintenance_are_part_of_its_note(site, facts):
    label = "node.labels.rpiomega.maintenance==id-w"
    spec = {"Name": "db", "Mode": {}, "TaskTemplate": {"Placement": {"Constraints": ["node.role==worker", label]}}}
    waits = vars(service_states.service({"ID": "1", "Spec": spec, "ServiceStatus": {"DesiredTasks": 1}}, [], []))
    for name in ("m", "a", "b"):
        facts[name]["deployed"] = {"db": waits, "web": {"running": 1, "desired": 2}}
        facts[name]["consul"]["maintenance"] = {"w": {"since": "2026-01-02T10:00:00Z", "node_id": "id-w"}}
    cluster, findings = evaluate_facts(site, facts)
    assert set(findings) == {("a", "service"), ("w", "maintenance")}
    assert findings["a", "service"].message.startswith("web ")
    assert findings["w", "maintenance"].message.endswith(" db")
    out = io.StringIO()
    render.text(Console(file=out, width=200), cluster, list(findings.values()))
    local = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(1767348000))
    assert local in out.getvalue()


DB = {"kind": "volume", "source": "shop_db"}
PIN = "rpiomega.volume.shop_db"


def with_database(facts, state="ready", label="here", **service):
    """The service shop_db, pinned to w and running there unless `service` says otherwise."""
    entry = {"running": 1, "desired": 1, "nodes": ["id-w"], "data": [DB], "pins": [PIN], **service}
    for name in ("m", "a", "b"):
        facts[name]["deployed"] = {"shop_db": entry}
        facts[name]["nodes"][-1].update(state=state, data={PIN: label} if label else {})
    facts["w"]["volumes"] = ["shop_db"]


def test_a_service_that_runs_where_its_data_is_has_no_finding(site, facts):
    with_database(facts)
    assert evaluate_facts(site, facts)[1] == {}


@pytest.mark.parametrize(
    ("state", "label", "command"),
    [("down", "here", "rpiomega doctor w"), ("ready", "missing", "rpiomega restore volume shop_db --node w")],
)
def test_a_service_that_waits_for_its_data_is_an_error_of_that_node(site, facts, state, label, command):
    with_database(facts, state, label, running=0, nodes=[])
    finding = evaluate_facts(site, facts)[1]["w", "service"]
    assert (finding.severity, command in finding.hint) == ("error", True)


def test_a_service_whose_data_is_on_a_dead_node_suggests_replace(site, facts):
    with_database(facts, running=0, nodes=[])
    assert "rpiomega replace w" in evaluate_facts(site, facts, take_offline(facts, "w"))[1]["w", "service"].hint


def test_a_manually_created_service_with_data_gets_pinning_commands(site, facts):
    with_database(facts, label="", pins=[], movable=True)
    (finding,) = evaluate_facts(site, facts)[1].values()
    assert finding.check == "unpinned-data"
    assert f"--label-add {PIN}=here w " in finding.hint
    assert f"--constraint-add node.labels.{PIN}==here shop_db" in finding.hint


def test_a_second_copy_of_a_volume_and_data_in_an_anonymous_one_are_reported(site, facts):
    with_database(facts)
    facts["b"].update(volumes=["shop_db", "of_no_service"], anonymous={"cache": ["/data"]})
    findings = {key: finding.severity for key, finding in evaluate_facts(site, facts)[1].items()}
    assert findings == {("b", "volume-copies"): "error", ("b", "anonymous-volume"): "warning"}


def test_a_completed_service_gets_the_command_that_restarts_it(site, facts):
    policy = {"RestartPolicy": {"Condition": "on-failure"}}
    entry = {"ID": "1", "Spec": {"Mode": {}, "TaskTemplate": policy}, "ServiceStatus": {"DesiredTasks": 1}}
    tasks = [
        {"ID": state, "ServiceID": "1", "Slot": 1, "DesiredState": "shutdown", "CreatedAt": f"2026-01-0{day}T00:00:00Z"}
        | {"Status": {"State": state, "Err": error, "Timestamp": f"2026-01-0{day + 1}T00:00:00Z"}}
        for day, state, error in ((1, "failed", "non-zero exit (137)"), (2, "complete", ""))
    ]
    facts["a"]["deployed"] = {"web": vars(service_states.service(entry, tasks, []))}
    (finding,) = evaluate_facts(site, facts)[1].values()
    assert ("137" in finding.message, "--force web" in finding.hint) == (False, True)


@pytest.mark.parametrize(
    ("states", "lifetime", "age", "image", "is_reported"),
    [
        (["failed"] * 3, 20, 5, "web:1", True),
        (["failed"] * 3, 20, 60, "web:1", False),  # it has outlived its predecessors
        (["failed"] * 3, 20, 5, "web:2", False),  # the owner has deployed a fix
        (["failed"] * 3, 30 * 86400, 5, "web:1", False),  # three power cuts
        (["failed"] * 2, 20, 5, "web:1", False),
        (["failed", "shutdown", "failed", "failed"], 20, 5, "web:1", False),
        (["complete"] * 3, 20, 5, "web:1", False),
    ],
)
def test_a_crash_loop_is_reported_while_its_task_is_running(site, facts, states, lifetime, age, image, is_reported):
    def task(state, created, ended, image):
        created, ended = (time.strftime("%FT%TZ", time.gmtime(time.time() - ago)) for ago in (created, ended))
        status = {"State": state, "Timestamp": ended, "Err": "non-zero exit (3)" if state == "failed" else ""}
        identity = {"ServiceID": "1", "Slot": 1, "NodeID": "id-w", "Spec": {"ContainerSpec": {"Image": image}}}
        return identity | {"DesiredState": state, "CreatedAt": created, "Status": status}

    ends = [age + number * lifetime for number in reversed(range(len(states)))]
    tasks = [task(state, end + lifetime, end, "web:1") for state, end in zip(states, ends)]
    entry = {"ID": "1", "Spec": {"Mode": {}, "TaskTemplate": {}}, "ServiceStatus": {"DesiredTasks": 1}}
    facts["a"]["deployed"] = {
        "web": vars(service_states.service(entry, [*tasks, task("running", age, age, image)], []))
    }
    findings = [(each.hint, "exit (3)" in each.message) for each in evaluate_facts(site, facts)[1].values()]
    assert findings == ([("rpiomega logs web", True)] if is_reported else [])


@pytest.mark.parametrize(("nodes", "is_reported"), [("aaaa", True), ("abab", False), ("aaab", False)])
def test_the_moves_of_an_app_are_no_crash_loop(nodes, is_reported):
    def task(number, node):
        created, ended = (time.strftime("%FT%TZ", time.gmtime(time.time() - 20 * (n - number))) for n in (4, 3))
        state = "running" if number == 3 else "failed"
        identity = {"ServiceID": "1", "Slot": 1, "NodeID": node, "DesiredState": state}
        return identity | {"CreatedAt": created, "Status": {"State": state, "Timestamp": ended}}

    spec = {"Mode": {}, "TaskTemplate": {}, "Labels": {SERVICES_LABEL: "web"}}
    entry = {"ID": "1", "Spec": spec, "ServiceStatus": {"DesiredTasks": 1}}
    assert service_states.service(entry, [task(*each) for each in enumerate(nodes)], []).crash_looping == is_reported


def test_a_service_that_was_killed_for_lack_of_memory_is_named_although_it_runs_again(site, facts):
    facts["w"]["oom_kills"] = [{"name": "shop_web", "deployment": "shop"}] * 2
    findings = evaluate_facts(site, facts)[1]
    assert list(findings) == [("w", "out-of-memory")]
    assert "shop_web" in findings["w", "out-of-memory"].message


def test_a_stopped_prometheus_and_a_failing_receiver_are_reported_for_the_monitoring_node(site, facts):
    site = Site.model_validate(site.model_dump(include={"cluster", "nodes"}) | {"monitoring": {"node": "b"}})
    cluster, _ = evaluate_facts(site, facts)
    cluster.facts["b"] = dataclasses.replace(cluster.facts["b"], monitoring=MonitoringHealth(stale="no samples"))
    assert [(item.check, item.severity) for item in evaluate.evaluate(cluster)] == [("monitoring", "error")]
    health = MonitoringHealth(["rpiomega-prometheus"], {"ntfy": "status code 403"})
    cluster.facts["b"] = dataclasses.replace(cluster.facts["b"], monitoring=health)
    findings = {(finding.node, finding.check): finding for finding in evaluate.evaluate(cluster)}
    assert set(findings) == {("b", "monitoring"), ("b", "alert-delivery")}
    assert "status code 403" in findings["b", "alert-delivery"].message


def test_the_only_copy_of_a_missing_volume_is_not_called_surplus(site, facts):
    with_database(facts, label="missing", running=0, nodes=[])
    facts["w"]["volumes"], facts["b"]["volumes"] = [], ["shop_db"]
    findings = evaluate_facts(site, facts)[1]
    assert list(findings) == [("w", "service")]


@pytest.mark.parametrize(("volumes", "lacks"), [(["other"], True), (["other", "shop_db"], False)])
def test_data_that_came_to_a_node_after_its_last_backup_is_reported(site, facts, volumes, lacks):
    with_database(facts)
    saved = BackupState(state={"last": {"groups": [{"name": "volume:other", "volumes": volumes}]}})
    assert (("w", "backup-incomplete") in evaluate_facts(site, facts, backups={"w": saved})[1]) == lacks


SAVED = {"groups": [{"name": "volume:shop_db"}]}


@pytest.mark.parametrize(
    ("waited", "is_running", "result", "expected"),
    [
        (60, False, {}, {"first-backup": "note"}),
        (86400, True, {}, {"first-backup": "note"}),
        (86400, False, {}, {"first-backup-overdue": "warning"}),
        (60, False, {"message": "no disk", "unavailable": True}, {"first-backup-failed": "warning"}),
        (None, False, SAVED, {}),
        (None, False, {**SAVED, "message": "the bucket is full"}, {"first-backup-failed": "warning"}),
        (None, False, {"deferred": "it shares data"}, {"first-backup-deferred": "note"}),
        (None, False, {"groups": [{"name": "volume:shop_cache"}]}, {"backup-incomplete": "warning"}),
    ],
)
def test_a_first_backup_warns_only_if_it_is_overdue_or_has_failed(site, facts, waited, is_running, result, expected):
    with_database(facts, stack="shop")
    backup = BackupState(
        now=100_000,
        state={"last": {"groups": [{"name": "files"}]}, "first_backups": {"shop": result}},
        requests=[BackupRequest("shop", ["shop_db"], ["shop_db"], time=100_000 - waited)] if waited else [],
        is_taking_first_backup=is_running,
    )
    findings = evaluate_facts(site, facts, backups={"w": backup})[1]
    assert {check: finding.severity for (_, check), finding in findings.items()} == expected


def without_tasks(facts, name, labels, mode):
    """A service of which Swarm wants no task."""
    entry = {"ID": "1", "Spec": {"Mode": mode, "TaskTemplate": {}, "Labels": labels}, "ServiceStatus": {}}
    facts["a"]["deployed"] = {name: vars(service_states.service(entry, [], []))}


@pytest.mark.parametrize(("is_active", "hint"), [(False, "--availability active id-m"), (True, "rpiomega apply")])
def test_an_ingress_that_no_node_may_run_is_an_error(site, facts, is_active, hint):
    without_tasks(facts, "traefik", {dockerd.STACK_NAME: routes.INGRESS_STACK}, {"Global": {}})
    for name in ("m", "a", "b"):
        for node in facts[name]["nodes"]:
            node["is_active"] = is_active
    (finding,) = evaluate_facts(site, facts)[1].values()
    assert finding.severity == "error" and hint in finding.hint


def test_a_removed_ingress_is_an_error(site, facts):
    site = Site.model_validate(site.model_dump(include={"cluster", "nodes"}) | {"ingress": {"address": "192.168.1.9"}})
    assert evaluate_facts(site, facts)[1]["m", "not-deployed"].severity == "error"


def test_only_the_owners_own_service_may_be_scaled_to_zero(site, facts):
    without_tasks(facts, "shop", {}, {"Replicated": {"Replicas": 0}})
    assert evaluate_facts(site, facts)[1] == {}
    without_tasks(facts, "shop", {SERVICES_LABEL: "web"}, {"Replicated": {"Replicas": 0}})
    (finding,) = evaluate_facts(site, facts)[1].values()
    assert finding.severity == "error" and "shop_supervisor=1" in finding.hint


def test_an_import_that_has_left_the_original_stopped_is_an_error_until_the_app_is_deployed(site, facts):
    facts["w"]["originals"] = {"shop": {"is_stopped": True}}
    assert "rpiomega import w shop" in evaluate_facts(site, facts)[1]["w", "import"].hint
    facts["a"]["deployed"] = {"shop": {"running": 1, "desired": 1}}
    assert evaluate_facts(site, facts)[1] == {}


@pytest.mark.parametrize(
    ("original", "has_app", "severity"),
    [
        ({"is_running": True}, True, "error"),
        ({"is_stopped": True, "has_run": True}, True, "warning"),
        ({"changed": "/srv/shop/consume"}, True, "warning"),
        ({"is_stopped": True}, False, "note"),
        ({"is_stopped": True}, True, None),
        ({"is_running": True, "changed": "/srv/shop/db"}, False, None),
        ({}, False, None),
    ],
)
def test_an_original_is_reported_unless_it_or_its_app_has_all_writes(site, facts, original, has_app, severity):
    facts["w"]["originals"] = {"shop": {"is_finished": True, **original}}
    if has_app:
        facts["a"]["deployed"] = {"shop": {"running": 1, "desired": 1}}
        facts["b"]["apps"] = {"shop": {"services": {"web": {"state": "running"}}}}
    finding = evaluate_facts(site, facts)[1].get(("w", "import"))
    assert (finding and finding.severity) == severity


def test_a_worker_does_not_speak_for_the_cluster(site, facts):
    unreachable = take_offline(facts, "b")
    honest = evaluate_facts(site, facts, unreachable)[1]
    liar = facts.pop("w")
    liar["swarm"].update(manager=True, cluster_id="swarm1")
    liar["nodes"] = [{"id": "id-m", "name": "intruder", "state": "ready", "manager": True, "leader": True}]
    liar["deployed"] = {"forged": {"running": 0, "desired": 1}}
    liar["consul"].update(
        record={"state": "initializing", "by": "a"},
        maintenance={"b": {"since": "today"}},
        members={name: {"state": "alive", "server": True} for name in (*NAMES, "x", "y")},
    )
    findings = evaluate_facts(site, {"w": liar, **facts}, unreachable)[1]
    assert findings.pop(("w", "role"))
    assert findings == honest


def test_a_worker_that_runs_a_salt_master_is_not_offered_the_role(site, facts):
    facts["m"].update(site="rpiomega: {}", services={"salt-minion": True})
    facts["w"]["services"]["salt-master"] = True
    assert "systemctl start salt-master" in evaluate_facts(site, facts)[1]["m", "salt-master"].hint


CLOUD = {"provider": "aws", "region": "eu-central-1", "type": "t4g.small", "lifetime": "8h"}
INSTANCE = Instance("aws", "eu-central-1", "w", "running", "i-1", address="203.0.113.1")
SILENT = SshError("unreachable", "203.0.113.1 does not answer", "")


@pytest.mark.parametrize(
    ("ssh_error", "inventory", "expected"),
    [
        (None, CloudInventory(by_node={"w": INSTANCE}), {"link": "error", "lifetime": "note"}),
        (SILENT, CloudInventory(by_node={"w": INSTANCE}), {"node": "error", "lifetime": "note"}),
        (SILENT, CloudInventory(errors={"aws": CloudError("unreachable", "no connection")}), {"link": "error"}),
        (None, CloudInventory(), {"instance": "warning"}),
    ],
    ids=["tunnel", "node", "internet", "ended"],
)
def test_b16_a_dead_link_is_told_from_a_dead_node(site, facts, ssh_error, inventory, expected):
    worker = SiteNode.model_validate({"name": "w", "address": ADDRESS["w"], "cloud": CLOUD})
    site = site.model_copy(update={"nodes": site.nodes | {"w": worker}})
    site = site.with_instances({"w": INSTANCE.address} if inventory != CloudInventory() else {})
    for name in "mab":
        facts[name]["nodes"][-1]["state"] = "down"
        facts[name]["consul"]["members"]["w"]["state"] = "failed"
    if ssh_error or "w" not in site.nodes:
        del facts["w"]
    cluster, _ = evaluate_facts(site, facts, {"w": ssh_error} if ssh_error else {})
    cluster.instances, cluster.provider_errors = inventory.by_node, inventory.errors
    cluster.tunnel_failures = {"w": [ADDRESS[name] for name in "mab"]} if "w" in facts else {}
    assert {finding.check: finding.severity for finding in evaluate.evaluate(cluster)} == expected


def test_failed_security_updates_are_a_finding(site, facts):
    facts["a"]["has_failed_security_updates"] = True
    assert list(evaluate_facts(site, facts)[1]) == [("a", "security-updates")]


def test_a_service_that_waits_for_a_remote_node_is_not_blamed_on_the_leader(site, facts):
    absent = SiteNode.model_validate({"name": "c1", "cloud": CLOUD})
    site = site.model_copy(update={"nodes": site.nodes | {"c1": absent}}).with_instances({})
    facts["a"]["deployed"] = {"app_worker": {"running": 0, "desired": 2, "needs_remote": True}}
    assert list(evaluate_facts(site, facts)[1]) == [("c1", "service")]


@pytest.mark.parametrize(
    ("version", "digest", "remote", "checks"),
    [
        ("0.0.1", "other", "", ["formula-older"]),
        ("99.0", "other", "", ["formula-newer"]),
        (__version__, "other", "", ["formula-differs"]),
        (__version__, "own", "", []),
        ("0.0.1", "other", "https://example.org/r.git", []),
    ],
)
def test_the_masters_formula_is_compared_with_the_workstations(site, facts, version, digest, remote, checks):
    facts["m"].update(formula_version=version, formula_digest=digest)
    site = site.model_copy(update={"formula": site.formula.model_copy(update={"remote": remote})})
    cluster, _ = evaluate_facts(site, facts)
    cluster.own_formula = "own"
    assert [finding.check for finding in evaluate.evaluate(cluster)] == checks


CRASHED = {"running": 0, "nodes": [], "error": "task: non-zero exit (1)"}
RESTARTING = {"shop_db": {"services": {"web": {"state": "restarting"}}}}


@pytest.mark.parametrize("pins", [[PIN], []])
@pytest.mark.parametrize(
    ("on_node", "cause", "hint"),
    [
        ({"crashes": {"supervisors": {"shop_db": "haproxy: not found"}}}, "haproxy", "logs shop_db_supervisor"),
        ({"lacks_supervisor_image": True}, "image", "rpiomega apply w"),
        ({"apps": {"shop_db": {"problem": "cannot pull", "hint": "check DNS"}}}, "cannot pull", "check DNS"),
        ({"apps": {"shop_db": {"is_busy": True}}}, "starting", "rpiomega ps"),
        ({"apps": {}}, "missing or damaged", "rpiomega apply w"),
        ({}, "exit (1)", "rpiomega doctor w"),
    ],
)
def test_an_app_that_has_not_started_shows_the_error_of_its_supervisor(site, facts, pins, on_node, cause, hint):
    with_database(facts, app_services=["web"], pins=pins, **CRASHED)
    facts["w"].update({"apps": {"shop_db": {}}} | on_node)
    finding = evaluate_facts(site, facts)[1]["w", "service"]
    assert cause in finding.message
    assert hint in finding.hint


def test_an_unfinished_restore_is_an_error_even_if_the_owner_has_stopped_the_app(site, facts):
    with_database(facts, app_services=["web"], pins=[PIN])
    restore = {"phase": "arriving", "problem": "unfinished", "hint": "rpiomega restore app shop_db"}
    facts["w"]["apps"] = {"shop_db": {"services": {"web": {"state": "stopped"}}, **restore}}
    finding = evaluate_facts(site, facts)[1]["w", "service"]
    assert (finding.severity, finding.hint) == ("error", restore["hint"])


def test_a_failed_job_is_a_warning_and_a_skipped_one_is_none(site, facts):
    with_database(facts, app_services=["web"], pins=[PIN])
    jobs = {"dump": {"state": "failed", "error": "exit code 3"}, "scan": {"state": "skipped", "error": "stopped"}}
    facts["w"]["apps"] = {"shop_db": {"services": {"web": {"state": "running"}}, "jobs": jobs}}
    (finding,) = evaluate.evaluate(evaluate_facts(site, facts)[0])
    assert (finding.node, finding.check, finding.severity) == ("w", "job", "warning")
    assert finding.hint.endswith("rpiomega run shop_db dump")


COPY = {"version": "1", "services": {"web": {"state": "running"}}}


def findings_of_copies(site, facts, holder, label="here", **copies):
    """Return the findings for an app of which some nodes report a state."""
    with_database(facts, app_services=["web"], pins=[PIN])
    for fact in facts.values():
        for node in fact["nodes"]:
            if node["name"] == holder:
                node["data"] = {**node.get("data", {}), label_of("shop_db"): label}
    for name, state in copies.items():
        facts[name]["apps"] = {"shop_db": state}
    return evaluate_facts(site, facts)[1]


@pytest.mark.parametrize(("holder", "on_target", "goal"), [("a", COPY, "a"), ("w", COPY, "w"), ("w", {}, "a")])
def test_d12_an_unfinished_move_goes_on_only_to_a_target_that_reports_the_app(site, facts, holder, on_target, goal):
    finding = findings_of_copies(site, facts, holder, a={**COPY, "moving_to": "w"}, w=on_target)["a", "service"]
    assert (finding.severity, finding.hint) == ("error", f"rpiomega move shop_db --to {goal}")


def test_a_former_copy_is_named_with_the_command_that_sets_it_aside(site, facts):
    findings = findings_of_copies(site, facts, "w", a=COPY, w=COPY)
    assert list(findings) == [("a", "former-copy")]
    assert findings["a", "former-copy"].hint == "rpiomega move shop_db --to w"


@pytest.mark.parametrize("change", [{"w": {}}, {"label": "missing"}, {"a": {**COPY, "is_replicated": True}}])
def test_neither_the_only_copy_nor_a_replica_is_a_former_copy(site, facts, change):
    assert ("a", "former-copy") not in findings_of_copies(site, facts, "w", **({"a": COPY, "w": COPY} | change))


def test_an_app_is_counted_by_its_services_without_the_finished_jobs(site, facts):
    states = {"web": {"state": "running"}, "agent": {"state": "restarting"}, "migrate": {"state": "finished"}}
    with_database(facts, app_services=list(states), pins=[PIN])
    facts["w"]["apps"] = {"shop_db": {"services": states}}
    (row,) = render.service_rows(evaluate_facts(site, facts)[0])
    assert (row["running"], row["desired"]) == (1, 2)


def test_a_node_without_apps_needs_the_supervisors_image_too(site, facts):
    facts["b"]["lacks_supervisor_image"] = True
    assert evaluate_facts(site, facts)[1]["b", "supervisor-image"].severity == "error"


@pytest.mark.parametrize(
    ("service", "apps", "crashed"),
    [
        (CRASHED, {}, "shop_db"),
        ({"crash_looping": True, "error": CRASHED["error"]}, {}, "shop_db"),
        ({"app_services": ["web"]}, RESTARTING, "shop_db_web"),
        ({"app_services": ["web"], **CRASHED}, {"shop_db": {"problem": "dependency failed"}}, "shop_db_web"),
    ],
)
def test_a_crash_over_the_page_size_names_the_other_kernel(site, facts, service, apps, crashed):
    with_database(facts, **service)
    facts["w"].update(apps=apps, crashes={"causes": {crashed: "page_size"}})
    assert "kernel=kernel8.img" in evaluate_facts(site, facts)[1]["w", "service"].hint


@pytest.mark.parametrize("state", ["pending", "error", ""])
def test_the_first_manager_after_a_power_cut_needs_another_one_and_no_apply(site, facts, state):
    unreachable = take_offline(facts, "m", "a")
    facts["b"]["nodes"] = []
    facts["b"]["swarm"].update(state=state, manager=False, cluster_id="")
    facts["b"]["consul"] = {"error": "connection refused"}
    findings = evaluate_facts(site, facts, unreachable)[1]
    assert "switch another manager on" in findings["b", "swarm"].hint
    assert not any("rpiomega apply" in finding.hint for finding in findings.values())


@pytest.mark.parametrize(("kind", "first_word"), [("unreachable", "switch"), ("auth", "rpiomega")])
def test_an_apply_needs_the_master_to_be_on(site, facts, kind, first_word):
    take_offline(facts, "m")
    facts["w"]["swarm"]["state"] = "inactive"
    findings = evaluate_facts(site, facts, {"m": SshError(kind, "no answer", "check it")})[1]
    assert findings["w", "swarm"].hint.split()[0] == first_word


def test_all_errors_of_managers_with_damaged_state_lead_to_a_rebuild(site, facts):
    for name in "mab":
        facts[name] |= {"swarm": {"state": "error", "error": "WAL"}, "nodes": [], "damage": {"Swarm": "WAL"}}
    _, findings = evaluate_facts(site, facts)
    assert {finding.hint for finding in findings.values() if finding.severity == "error"} == {"rpiomega rebuild"}


@pytest.mark.parametrize(
    "swarm", [{"state": "inactive"}, {"state": "error", "error": "manager stopped: can't initialize raft node: ..."}]
)
def test_managers_that_have_all_lost_the_swarm_need_a_rebuild(site, facts, swarm):
    for name in "mab":
        facts[name] |= {"swarm": swarm, "nodes": []}
    _, findings = evaluate_facts(site, facts)
    assert findings["m", "swarm"].hint == "rpiomega rebuild"


def test_a_damaged_worker_only_joins_again(site, facts):
    facts["w"] |= {"swarm": {"state": "error", "error": "expired"}, "damage": {"Swarm": "expired"}}
    _, findings = evaluate_facts(site, facts)
    assert "docker swarm leave" in findings["w", "damaged"].hint
    assert not any("rebuild" in finding.hint for finding in findings.values())


def test_all_errors_of_a_worker_whose_docker_rejects_a_store_lead_to_a_rebuild(site, facts):
    facts["w"] |= {"swarm": {"error": "no answer"}, "damage": {"Docker": "network/files is damaged (panic: )"}}
    _, findings = evaluate_facts(site, facts)
    assert [findings["w", check].hint for check in ("damaged", "swarm")] == ["rpiomega rebuild"] * 2
