"""The picture of a cluster, and what is called wrong with it."""

import dataclasses
import io
import json
import time

import pytest
from click.testing import CliRunner
from rich.console import Console

from rpiomega.commands import cli
from rpiomega.errors import NodeError
from rpiomega.health.status import evaluate, gather, render, view
from rpiomega.node import schema
from rpiomega.node.backup import BackupState
from rpiomega.node.steps import services
from rpiomega.node.steps.cluster import ClusterStatus
from rpiomega.site.backup import Backup
from rpiomega.site.schema import Site

NAMES = ("m", "a", "b", "w")
ADDRESS = {name: f"192.168.1.{at}" for at, name in enumerate(NAMES, 10)}


@pytest.fixture
def site():
    roles = {"m": ["master", "manager"], "a": ["manager"], "b": ["manager"], "w": ["worker"]}
    nodes = {name: {"name": name, "address": ADDRESS[name], "roles": roles[name]} for name in NAMES}
    return Site.model_validate({"cluster": "omega", "nodes": nodes})


@pytest.fixture
def facts():
    """What four healthy nodes say."""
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


def look(site, facts, unreached=None, backups=None):
    said = {name: schema.decode(ClusterStatus, fact, name) for name, fact in facts.items()}
    seen = view.compose(site, said, unreached or {}, backups)
    return seen, {(found.node, found.check): found for found in evaluate.judge(seen)}


FINE = {"free_mb": 20000, "total_mb": 30000, "inodes": 90, "read_only": False}


@pytest.mark.parametrize(
    ("path", "state", "check", "hint"),
    [
        ("/", {"read_only": True}, "read-only", "replace the card"),
        ("/boot/firmware", {"read_only": True}, "read-only", "fsck.vfat -a $(findmnt -nso SOURCE /boot/firmware)"),
        ("/mnt/disk/docker", {"read_only": True}, "read-only", "dmesg"),
        ("/", {"free_mb": 10}, "space", "apt-get clean"),
        ("/var/lib/docker", {"inodes": 0}, "inodes", "du --inodes -xd3 /var/lib/docker"),
    ],
)
def test_g12_what_stops_a_card_is_named_with_its_hint(site, facts, path, state, check, hint):
    for fact in facts.values():
        fact["file_systems"] = {"/": dict(FINE)}
    facts["a"]["file_systems"][path] = {**FINE, **state}
    _, found = look(site, facts)
    assert list(found) == [("a", check)]
    assert found["a", check].severity == "error"
    assert path in found["a", check].what
    assert hint in found["a", check].hint


def test_g12_what_only_warns_is_left_to_doctor(site, facts):
    facts["a"]["file_systems"] = {"/": {**FINE, "free_mb": 1500}}
    assert look(site, facts)[1] == {}


def lose(facts, *names):
    """Take nodes away, as the others see it; return why they say nothing."""
    for name in names:
        del facts[name]
    for fact in facts.values():
        for name in names:
            fact["consul"]["members"][name]["state"] = "failed"
            for node in fact["nodes"]:
                if node["name"] == name:
                    node.update(state="down", reachable=False, leader=False)
    return dict.fromkeys(names, NodeError("no answer", "switch it on"))


def test_a_healthy_cluster_has_leaders_and_no_findings(site, facts):
    seen, found = look(site, facts)
    assert found == {}
    assert (seen.swarm_leader, seen.consul_leader) == ("a", "b")
    assert (seen.swarm.to_lose, seen.consul.to_lose) == (1, 1)


def test_right_after_an_election_the_dead_leader_has_no_vote(site, facts):
    unreached = lose(facts, "b")
    for node in (*facts["m"]["nodes"], *facts["a"]["nodes"]):
        node.update(state="unknown", reachable=node["manager"])
    assert look(site, facts, unreached)[0].swarm.up == 2


def test_workers_alone_cannot_say_whether_the_swarm_has_a_leader(site, facts):
    seen, found = look(site, {"w": facts["w"]})
    assert (seen.swarm.total, found) == (0, {})
    lost = NodeError("does not answer", "look at it")
    assert ("m", "swarm-quorum") in look(site, {"w": facts["w"]}, {"a": lost})[1]


def test_a_site_without_a_swarm_has_no_node_missing_in_it(site, facts):
    for fact in facts.values():
        fact["swarm"] = {**fact["swarm"], "state": "inactive", "manager": False, "cluster_id": "", "node_id": ""}
        fact["nodes"], fact["consul"]["record"] = [], {}
    without = type(site).model_validate({**site.model_dump(), "swarm": {"enabled": False}})
    assert look(without, facts)[1] == {}


def test_a_saved_master_that_is_stale_is_named_with_the_command(site, facts):
    name = site.master.name
    facts[name]["saved"] = {"at": 0, "stale": False}
    assert look(site, facts)[1] == {}
    facts[name]["saved"]["stale"] = True
    found = look(site, facts)[1][name, "saved-master"]
    assert (found.severity, found.hint) == ("warning", "rpiomega save-master FILE")


@pytest.mark.parametrize(("running", "severity"), [(0, "error"), (2, "warning"), (3, "")])
def test_a_service_of_which_tasks_are_missing_is_named_with_the_command(site, facts, running, severity):
    for name in ("m", "a", "b"):
        facts[name]["deployed"] = {"web": {"running": running, "desired": 3}, "off": {"running": 0, "desired": 0}}
    _, found = look(site, facts)
    assert [one.severity for one in found.values()] == ([severity] if severity else [])
    for one in found.values():
        assert (one.node, one.what) == ("a", f"service web: {running} of 3 tasks run")
        assert "sudo docker service ps --no-trunc web" in one.hint


def test_a_node_that_is_not_reached_has_the_hint_of_what_failed(site, facts):
    _, found = look(site, facts, lose(facts, "w"))
    assert found["w", "reach"].hint == "switch it on; if the board is lost: rpiomega replace w"


def test_nothing_is_claimed_of_a_cluster_where_no_node_was_reached(site, facts):
    seen, findings = look(site, {}, lose(facts, *NAMES))
    out = io.StringIO()
    render.text(Console(file=out, width=200), seen, list(findings.values()))
    assert "swarm: unknown, no node was reached\nConsul: unknown, no node was reached\n" in out.getvalue()
    assert {row["consul"] for row in render.rows(seen)} == {"unknown"}


def test_one_manager_lost_leaves_nothing_to_lose(site, facts):
    seen, found = look(site, facts, lose(facts, "m"))
    assert seen.swarm.to_lose == 0
    assert seen.swarm.holds
    assert set(found) == {("m", "reach"), ("m", "swarm-quorum"), ("m", "consul-quorum")}
    assert found["m", "swarm-quorum"].severity == "warning"


def test_two_managers_lost_is_said_for_both_and_what_consul_says_is_called_stale(site, facts):
    unreached = lose(facts, "m", "a")
    facts["b"]["nodes"] = []
    for fact in facts.values():
        fact["consul"]["leader"] = ""
    seen, found = look(site, facts, unreached)
    assert found["m", "swarm-quorum"].severity == "error"
    assert "1 of 3" in found["m", "swarm-quorum"].what
    assert found["m", "consul-quorum"].severity == "error"
    assert seen.consul_stale
    assert '"quorum": false' in render.as_json(seen, [])


def test_a_worker_alone_does_not_know_of_a_swarm_but_of_consul(site, facts):
    facts["w"]["consul"] = {"error": "", "members": {}, "leader": "", "peers": [], "record": {}}
    seen, _ = look(site, {"w": facts["w"]})
    out = io.StringIO()
    render.text(Console(file=out, width=200), seen, [])
    shown = out.getvalue()
    assert "swarm: unknown, no manager was asked" in shown
    assert "Consul: not there yet" in shown


def test_two_swarms_are_the_first_thing_named(site, facts):
    facts["b"]["swarm"]["cluster_id"] = "swarm2"
    seen, found = look(site, facts)
    assert seen.cluster_id == "swarm1"
    assert "swarm2" in found["b", "one-swarm"].what


def test_the_record_decides_which_swarm_is_the_clusters(site, facts):
    for name in ("a", "b"):
        facts[name]["swarm"]["cluster_id"] = "swarm2"
    seen, found = look(site, facts)
    assert seen.cluster_id == "swarm1"
    assert ("a", "one-swarm") in found


def test_an_unfinished_birth_names_who_must_come_back(site, facts):
    for fact in facts.values():
        fact["consul"]["record"] = {"state": "initializing", "by": "b", "cluster_id": None}
    _, found = look(site, facts)
    assert "did not finish" in found["b", "record"].what
    assert "state.apply" in found["b", "record"].hint


def test_a_node_nobody_ordered_is_reported(site, facts):
    for name in ("m", "a", "b"):
        facts[name]["nodes"].append({**facts[name]["nodes"][3], "id": "id-x", "name": "x"})
    _, found = look(site, facts)
    assert "id-x" in found["x", "unknown-node"].hint


@pytest.mark.parametrize("state", ["active", "pending"])
def test_a_node_that_the_managers_do_not_list_is_an_error_with_its_cause(site, facts, state):
    facts["w"]["swarm"]["state"] = state
    for name in ("m", "a", "b"):
        facts[name]["nodes"] = [node for node in facts[name]["nodes"] if node["name"] != "w"]
    seen, found = look(site, facts)
    assert set(found) == {("w", "unlisted")}
    assert found["w", "unlisted"].severity == "error"
    assert "id-w" in found["w", "unlisted"].what
    assert found["w", "unlisted"].hint.endswith("sudo salt 'w' state.apply (it leaves and joins again)")
    assert {row["name"]: row["swarm"] for row in render.rows(seen)}["w"] in ("not in the node list", "pending")


def test_entries_without_a_hostname_are_one_finding_whose_command_names_them_all(site, facts):
    for name in ("m", "a", "b"):
        entry = {**facts[name]["nodes"][3], "state": "unknown"}
        facts[name]["nodes"] += [{**entry, "id": known, "name": known} for known in ("g1", "g2")]
    _, found = look(site, facts)
    assert set(found) == {("m", "unfinished-join")}
    assert found["m", "unfinished-join"].hint.endswith("docker node rm g1 g2")
    assert "rpiomega remove" not in found["m", "unfinished-join"].hint


@pytest.mark.parametrize("reached", [True, False])
def test_a_node_with_another_hostname_is_known_by_its_nodeid(site, facts, reached):
    unreached = {} if reached else lose(facts, "w")
    for name in facts:
        facts[name]["consul"]["published"] = {"w": {"node_id": "id-w", "previous": []}}
        for node in facts[name]["nodes"]:
            node["name"] = {"w": "kitchen", "a": "A"}.get(node["name"], node["name"])
    seen, found = look(site, facts, unreached)
    assert set(found) == ({("w", "hostname")} if reached else {("w", "reach"), ("w", "hostname")})
    assert "sudo hostnamectl set-hostname w" in found["w", "hostname"].hint
    assert seen.swarm_leader == "a"


@pytest.mark.parametrize(
    ("published", "removes"), [({"x": {"node_id": "id-x", "previous": []}}, True), ({"w": {}}, False)]
)
@pytest.mark.parametrize("state", ["ready", "down"])
def test_only_a_node_that_consul_knows_is_removed_by_its_name(site, facts, published, removes, state):
    nobody = {"node_id": "", "previous": []}
    for fact in facts.values():
        fact["consul"]["published"] = {name: said or nobody for name, said in published.items()}
        entry = {**facts["m"]["nodes"][3], "id": "id-x", "name": "x", "state": state}
        fact["nodes"] = [node for node in fact["nodes"] if node["id"] != "id-x"] + [entry]
    _, found = look(site, facts)
    hint = found["x", "unknown-node"].hint
    assert ("rpiomega remove x" in hint, "docker node rm id-x" in hint) == (removes, not removes)
    assert ("drain" in hint) is (state == "ready" and not removes)


@pytest.mark.parametrize("manager", [False, True])
def test_the_old_entry_of_a_reinstalled_node_is_reported(site, facts, manager):
    for name in ("m", "a", "b"):
        facts[name]["nodes"].append({**facts[name]["nodes"][3], "id": "id-old", "state": "down", "manager": manager})
    _, found = look(site, facts)
    hint = found["w", "old-entry"].hint
    assert hint.endswith("docker node rm id-old")
    assert ("docker node demote id-old && docker" in hint) is manager


@pytest.mark.parametrize("state", ["ready", "unknown"])
def test_a_second_node_with_a_sites_name_is_reported_as_long_as_it_is_not_down(site, facts, state):
    for name in ("m", "a", "b"):
        facts[name]["nodes"].append({**facts[name]["nodes"][3], "id": "id-twin", "state": state})
    _, found = look(site, facts)
    assert set(found) == {("w", "twin")}
    assert "id-twin" in found["w", "twin"].what
    assert "docker node update --availability drain id-twin" in found["w", "twin"].hint


@pytest.mark.parametrize("state", ["ready", "down"])
@pytest.mark.parametrize("local", ["", "locked", "error"])
def test_the_entry_of_a_node_whose_engine_does_not_say_its_own_is_left_alone(site, facts, local, state):
    facts["w"]["swarm"].update(state=local, node_id="", error="no cause given")
    for name in ("m", "a", "b"):
        facts[name]["nodes"][3]["state"] = state
    _, found = look(site, facts)
    assert set(found) == {("w", "swarm")}


def test_a_dead_node_is_not_called_an_old_entry(site, facts):
    _, found = look(site, facts, lose(facts, "w"))
    assert set(found) == {("w", "reach")}


@pytest.mark.parametrize(
    ("change", "check", "says"),
    [
        ({"manager": True, "cluster_id": "swarm1"}, "role", "manager, the site file says worker"),
        ({"address": "192.168.1.99"}, "address", "192.168.1.99"),
        ({"state": "inactive"}, "swarm", "not in the swarm"),
        ({"state": "error", "error": "certificate expired"}, "swarm", "certificate expired"),
        ({"state": "", "error": "the Docker Engine is not running"}, "swarm", "is not running"),
    ],
)
def test_a_node_out_of_its_place_is_named(site, facts, change, check, says):
    facts["w"]["swarm"].update(change)
    _, found = look(site, facts)
    assert set(found) == {("w", check)}
    assert says in found["w", check].what


def test_a_stopped_minion_and_a_failed_agent_are_named(site, facts):
    facts["m"]["services"]["salt-master"] = False
    facts["w"]["services"]["salt-minion"] = False
    for fact in facts.values():
        fact["consul"]["members"]["w"]["state"] = "failed"
    _, found = look(site, facts)
    assert set(found) == {("m", "salt-master"), ("w", "salt-minion"), ("w", "consul")}


def test_a_role_that_only_the_site_file_has_moved_is_no_reason_to_make_a_second_master(site, facts):
    facts["m"]["services"]["salt-master"] = False
    facts["a"]["services"]["salt-master"] = True
    _, found = look(site, facts)
    assert found["m", "salt-master"].hint == "rpiomega move-master m, or give the role master to a again"


def test_nothing_answers_at_all(site):
    seen, found = look(site, {}, dict.fromkeys(NAMES, NodeError("no route", "check")))
    assert {check for _, check in found} == {"reach"}
    assert not seen.swarm.holds


@pytest.mark.parametrize(("new", "target"), [(NAMES, "'*'"), (["b", "w"], "-L 'b,w'")])
def test_boards_to_which_no_state_was_applied_are_one_finding(site, facts, new, target):
    for name in new:
        nothing = {"error": "no answer", "members": {}, "leader": "", "peers": [], "record": {}}
        facts[name] |= {"b2": "", "swarm": {"error": "the Docker Engine is not running"}, "consul": nothing}
    site = site.model_copy(update={"backup": Backup(bucket="home-backup")})
    _, found = look(site, facts, backups=dict.fromkeys(new, BackupState()))
    ((_, check),) = found
    (one,) = found.values()
    assert check == "states" and ", ".join(new) in one.what
    assert f"rpiomega accept, then on the master: sudo salt {target} state.apply;" in one.hint


def test_a_master_with_another_site_file_is_a_warning(site, facts, tmp_path, monkeypatch):
    """States are applied with the master's: what was changed here would silently not come."""
    file = tmp_path / "site.sls"
    nodes = {name: {"address": node.address, "roles": node.roles} for name, node in site.nodes.items()}
    file.write_text(json.dumps({"rpiomega": {"cluster": site.cluster, "nodes": nodes}}))
    said = {name: schema.decode(ClusterStatus, fact, name) for name, fact in facts.items()}

    def findings(served):
        answers = {**said, "m": dataclasses.replace(said["m"], site=served)}
        monkeypatch.setattr(gather, "_query", lambda _session, row: (answers[row.name], None))
        done = CliRunner().invoke(cli.main, ["status", "--site", str(file), "--json", "--log-dir", str(tmp_path)])
        return [one["check"] for one in json.loads(done.output)["findings"]]

    assert findings(f"# with a comment\n{file.read_text()}") == findings("") == []
    assert findings(file.read_text().replace("192.168.1.13", "192.168.1.14")) == ["site-file"]


def test_without_engines_and_consul_there_is_no_quorum_to_miss(site, facts):
    for fact in facts.values():
        fact["swarm"].update(state="", manager=False, cluster_id="", error="the Docker Engine is not running")
        fact["consul"].update(members={}, leader="", peers=[], record={}, error="no answer")
        fact["nodes"] = []
    _, found = look(site, facts)
    assert {check for _, check in found} == {"swarm", "consul"}


@pytest.mark.parametrize(("blank", "hint"), [(NAMES, "rpiomega bootstrap"), (["b", "w"], "rpiomega bootstrap b w")])
def test_boards_that_were_never_bootstrapped_are_one_finding(site, facts, blank, hint):
    for name in blank:
        nothing = {"error": "no answer", "members": {}, "leader": "", "peers": [], "record": {}}
        facts[name] = {"blank": True, "swarm": {"error": "the Docker Engine is not running"}, "consul": nothing}
    for fact in facts.values():
        fact["nodes"] = [node for node in fact.get("nodes", []) if node["name"] not in blank]
        for name in blank:
            fact["consul"]["members"].pop(name, None)
        if fact["consul"].get("peers"):
            fact["consul"]["peers"] = [one for one in fact["consul"]["peers"] if one not in map(ADDRESS.get, blank)]
    site = site.model_copy(update={"backup": Backup(bucket="home-backup")})
    _, found = look(site, facts, backups=dict.fromkeys(blank, BackupState()))
    ((_, check),) = found
    (one,) = found.values()
    assert (check, one.hint) == ("bootstrap", hint)
    assert f"no cluster yet: {', '.join(blank)}" in one.what


def test_a_blank_board_in_the_place_of_a_member_is_to_replace_it(site, facts):
    nothing = {"error": "no answer", "members": {}, "leader": "", "peers": [], "record": {}}
    facts["w"] = {"blank": True, "swarm": {"error": "the Docker Engine is not running"}, "consul": nothing}
    assert look(site, facts)[1]["w", "bootstrap"].hint == "rpiomega replace w"


def test_a_maintenance_that_was_ended_while_the_board_is_off_hides_nothing(site, facts):
    unreached = lose(facts, "w")
    for fact in facts.values():
        fact["consul"]["maintenance"] = {"w": {"since": "2026-01-02T10:00:00Z", "node_id": "id-w", "state": "ending"}}
    _, found = look(site, facts, unreached)
    assert found["w", "reach"].severity == "error"
    assert "was ended while it was off" in found["w", "maintenance"].what
    assert "was ended" not in look(site, facts)[1]["w", "maintenance"].what, "it is on: the managers are at work"


def test_a_manager_without_a_leader_counts_though_it_cannot_name_its_swarm(site, facts):
    unreached = lose(facts, "a", "b")
    facts["m"]["swarm"]["cluster_id"], facts["m"]["nodes"] = "", []
    seen, found = look(site, facts, unreached)
    assert (seen.swarm.total, seen.swarm.up, seen.swarm.holds, seen.cluster_id) == (3, 1, False, "swarm1")
    assert not [name for name, check in found if check == "one-swarm"]


def test_an_address_is_changed_by_the_option_that_allows_it_but_never_of_the_only_manager(site, facts):
    facts["w"]["swarm"]["address"] = "192.168.1.99"
    _, found = look(site, facts)
    assert found["w", "address"].hint.endswith("sudo salt 'w' state.single swarm.member name=swarm readdress=True")
    facts["m"]["swarm"]["address"] = "192.168.1.98"
    for fact in facts.values():
        fact["nodes"] = [{**node, "manager": node["name"] == "m"} for node in fact["nodes"]]
    _, found = look(site, facts)
    assert found["m", "address"].hint.startswith("write 192.168.1.98 into the site file")


def test_voters_that_all_answer_and_have_no_leader_are_not_to_be_brought_back(site, facts):
    for fact in facts.values():
        fact["consul"]["leader"] = ""
    _, found = look(site, facts)
    assert found["m", "consul-quorum"].hint.startswith("wait a minute for the election")


def test_backups_have_columns_and_findings_only_where_the_site_has_a_bucket(site, facts):
    never = BackupState(now=1e9, configured=True)
    backups = dict.fromkeys(facts, never)
    plain, found = look(site, facts, backups=backups)
    assert (found, "backup" in render.rows(plain)[0]) == ({}, False)
    seen, found = look(site.model_copy(update={"backup": Backup(bucket="home-backup")}), facts, backups=backups)
    assert set(found) == {(name, "backup-never") for name in NAMES}
    assert [row["backup"] for row in render.rows(seen)] == ["never"] * 4
    out = io.StringIO()
    render.text(Console(file=out, width=200), seen, [])
    assert out.getvalue().splitlines()[0].split()[-2:] == ["BACKUP", "PROVEN"]


def test_a_node_in_maintenance_is_a_note_and_no_error_until_its_end(site, facts):
    record = {"since": "2026-01-02T10:00:00Z", "until": "2126-01-02T12:00:00Z", "reason": "a fan"}
    lose(facts, "w")
    for fact in facts.values():
        fact["consul"]["maintenance"] = {"w": record}
    away = {"w": NodeError("no answer", "switch it on")}
    seen, found = look(site, facts, away)
    assert [(key, one.severity) for key, one in found.items()] == [(("w", "maintenance"), "note")]
    assert (
        "maintenance since 2026-01-02T10:00:00Z, until 2126-01-02T12:00:00Z (a fan)" in found["w", "maintenance"].what
    )
    assert next(row for row in render.rows(seen) if row["name"] == "w")["swarm"].endswith("maintenance")
    record["until"] = "2026-01-02T12:00:00Z"
    found = look(site, facts, away)[1]
    assert {found["w", "reach"].severity, found["w", "maintenance"].severity} == {"error", "warning"}


def test_services_that_wait_for_a_node_in_maintenance_are_a_part_of_it(site, facts):
    label = "node.labels.rpiomega.maintenance==id-w"
    spec = {"Name": "db", "Mode": {}, "TaskTemplate": {"Placement": {"Constraints": ["node.role==worker", label]}}}
    waits = vars(services.service({"ID": "1", "Spec": spec, "ServiceStatus": {"DesiredTasks": 1}}, [], []))
    for name in ("m", "a", "b"):
        facts[name]["deployed"] = {"db": waits, "web": {"running": 1, "desired": 2}}
        facts[name]["consul"]["maintenance"] = {"w": {"since": "2026-01-02T10:00:00Z", "node_id": "id-w"}}
    seen, found = look(site, facts)
    assert {key: one.what for key, one in found.items()} == {
        ("a", "service"): "service web: 1 of 2 tasks run",
        ("w", "maintenance"): "maintenance since 2026-01-02T10:00:00Z; stopped until it is back: db",
    }
    out = io.StringIO()
    render.text(Console(file=out, width=200), seen, list(found.values()))
    local = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(1767348000))
    assert f"maintenance since {local}; stopped" in out.getvalue()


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
    assert look(site, facts)[1] == {}


@pytest.mark.parametrize(
    ("state", "label", "command"),
    [("down", "here", "rpiomega replace w"), ("ready", "missing", "rpiomega restore volume shop_db --node w")],
)
def test_a_service_that_waits_for_its_data_is_an_error_of_that_node(site, facts, state, label, command):
    with_database(facts, state, label, running=0, nodes=[])
    found = look(site, facts)[1]["w", "service"]
    assert (found.severity, command in found.hint) == ("error", True)


def test_a_hand_made_service_with_data_gets_the_commands_that_pin_it(site, facts):
    with_database(facts, label="", pins=[], mobile=True)
    (found,) = look(site, facts)[1].values()
    assert found.check == "unpinned-data"
    assert f"--label-add {PIN}=here w " in found.hint
    assert f"--constraint-add node.labels.{PIN}==here shop_db" in found.hint


def test_a_second_copy_of_a_volume_and_data_in_an_anonymous_one_are_reported(site, facts):
    with_database(facts)
    facts["b"].update(volumes=["shop_db", "of_no_service"], anonymous={"cache": ["/data"]})
    found = {key: one.severity for key, one in look(site, facts)[1].items()}
    assert found == {("b", "volume-copies"): "error", ("b", "anonymous-volume"): "warning"}


def test_a_service_that_swarm_takes_for_finished_gets_the_command_that_starts_it(site, facts):
    policy = {"RestartPolicy": {"Condition": "on-failure"}}
    entry = {"ID": "1", "Spec": {"Mode": {}, "TaskTemplate": policy}, "ServiceStatus": {"DesiredTasks": 1}}
    tasks = [
        {"ID": state, "ServiceID": "1", "Slot": 1, "DesiredState": "shutdown", "CreatedAt": f"2026-01-0{day}T00:00:00Z"}
        | {"Status": {"State": state, "Err": error, "Timestamp": f"2026-01-0{day + 1}T00:00:00Z"}}
        for day, state, error in ((1, "failed", "non-zero exit (137)"), (2, "complete", ""))
    ]
    facts["a"]["deployed"] = {"web": vars(services.service(entry, tasks, []))}
    (found,) = look(site, facts)[1].values()
    assert ("137" in found.why, "--force web" in found.hint) == (False, True)


def test_the_only_copy_of_a_missing_volume_is_offered_and_not_called_surplus(site, facts):
    with_database(facts, label="missing", running=0, nodes=[])
    facts["w"]["volumes"], facts["b"]["volumes"] = [], ["shop_db"]
    found = look(site, facts)[1]
    assert (list(found), "b has the volume shop_db" in found["w", "service"].hint) == ([("w", "service")], True)


@pytest.mark.parametrize(("volumes", "lacks"), [(["other"], True), (["other", "shop_db"], False)])
def test_data_that_came_to_a_node_after_its_last_backup_is_reported(site, facts, volumes, lacks):
    with_database(facts)
    saved = BackupState(state={"last": {"groups": [{"name": "volume:other", "volumes": volumes}]}})
    assert (("w", "backup-lacks") in look(site, facts, backups={"w": saved})[1]) == lacks
