"""With many nodes, the output is a summary that keeps every exception, and no node's work grows with all pairs."""

import io
import re
import threading

import pytest
from rich.console import Console

from omega.apps.run.urls import Answer
from omega.backup.status import BackupState
from omega.health.facts.consul import ConsulMember, ConsulStatus, as_seen_by
from omega.health.facts.model import NodeFacts
from omega.health.facts.swarm import SwarmNode, SwarmStatus
from omega.plans.endpoints import Endpoints
from omega.system.polling import until
from rpiomega.apps import ps
from rpiomega.backup.render import print_status
from rpiomega.errors import NodeError
from rpiomega.health.dashboard import page
from rpiomega.health.dashboard.snapshot import DashboardSnapshot
from rpiomega.health.doctor import ports
from rpiomega.health.status import evaluate, render, view
from rpiomega.output import report
from rpiomega.output.finding import Finding
from rpiomega.remote import bulk as bulks
from rpiomega.repair.upgrade import PlannedStep, format_plan
from rpiomega.site.schema import Site

NAMES = [f"pi{number:03}" for number in range(200)]
MANAGERS = NAMES[:3]


def site_of(names):
    nodes = {name: {"name": name, "address": f"10.0.1.{host}"} for host, name in enumerate(names, 1)}
    for name in MANAGERS:
        nodes[name]["roles"] = ["manager"]
    nodes[names[0]]["roles"].append("master")
    return Site.model_validate({"cluster": "omega", "nodes": nodes})


SITE = site_of(NAMES)
MEMBERS = {name: ConsulMember("alive", name in MANAGERS, node.address) for name, node in SITE.nodes.items()}
SWARM_NODES = [SwarmNode(name, name, "ready", name in MANAGERS, True, name == NAMES[0]) for name in NAMES]


def healthy_facts(name, version="29.0"):
    consul = ConsulStatus(members=MEMBERS, leader=MEMBERS[NAMES[0]].address)
    return NodeFacts(
        swarm=SwarmStatus("", "active", name in MANAGERS, name, SITE.nodes[name].address, "swarm1", version, 1),
        nodes=SWARM_NODES if name in MANAGERS else [],
        consul=as_seen_by(name, consul),
        services={"salt-minion": True, "salt-master": True},
        b2="5.0.0",
    )


@pytest.fixture
def facts():
    return {name: healthy_facts(name) for name in NAMES}


def names_in(text):
    return [name for name in NAMES if name in text]


def test_a_list_of_nodes_names_the_shorter_side():
    assert names_in(report.node_list(NAMES[:12], among=NAMES)) == NAMES[:12]
    assert names_in(report.node_list(NAMES[2:], among=NAMES)) == NAMES[:2]
    assert names_in(report.node_list(NAMES[:100], among=NAMES)) == NAMES[:3]


def test_status_lists_the_managers_and_the_workers_that_stand_out(facts):
    facts["pi050"] = healthy_facts("pi050", version="28.0")
    facts["pi060"].services["salt-minion"] = False
    del facts["pi070"]
    cluster = view.compose(SITE, facts, {"pi070": NodeError("no answer")})
    output = io.StringIO()
    render.text(Console(file=output, width=200), cluster, evaluate.evaluate(cluster), named=["pi080"])
    table = output.getvalue().partition("swarm:")[0]
    assert names_in(table) == [*MANAGERS, "pi050", "pi060", "pi070", "pi080"]
    assert table.splitlines()[-1].split()[0] == "193"


def test_the_page_folds_away_the_workers_without_a_problem(facts):
    facts["pi060"].services["salt-minion"] = False
    del facts["pi070"]
    site = SITE.model_copy(update={"backup": SITE.backup.model_copy(update={"bucket": "omega-backup"})})
    html = page.render(DashboardSnapshot(view.compose(site, facts, {"pi070": NodeError("no answer")})), live=False)
    for section in ("nodes", "backups"):
        shown, folded = re.search(f'<section id="{section}"(.*?)<details>(.*?)</section>', html, re.DOTALL).groups()
        assert names_in(shown) == [*MANAGERS, "pi060", "pi070"]
        assert sorted(names_in(shown) + names_in(folded)) == NAMES


def test_backup_status_lists_each_node_whose_backup_may_be_incomplete():
    def saved(**last):
        return BackupState(now=100, state={"success": 90, "last": {"ok": True, "groups": [], **last}})

    states = {name: saved() for name in NAMES}
    states["pi010"] = saved(ok=False)
    states["pi020"] = saved(skipped=[{"name": "volume:db", "why": "on NFS", "hint": "label it"}])
    states["pi030"] = BackupState()
    del states["pi040"]
    output = io.StringIO()
    findings = [Finding("pi050", "backup", "warning", "too old", "")]
    print_status(Console(file=output, width=200), NAMES, states, findings, named=["pi060"])
    assert names_in(output.getvalue()) == ["pi010", "pi020", "pi030", "pi040", "pi050", "pi060"]
    assert "194" in output.getvalue()


def test_ps_has_one_line_for_each_port_of_a_service_on_all_nodes():
    ports = [f"{node.address}:{port}" for port in (53, 9100) for node in SITE.nodes.values()]
    row = {"name": "agent", "running": 200, "desired": 200, "nodes": NAMES, "ports": ports, "status": ""}
    _heading, *lines = ps.table([row | {"urls": [], "public": [], "data": []}])
    assert [line.split()[-1] for line in lines] == ["10.0.1.1:53", "10.0.1.1:9100"]


def test_workers_report_only_the_servers_and_themselves_and_still_find_each_other(facts):
    assert list(facts["pi100"].consul.members) == [*MANAGERS, "pi100"]
    workers = {name: facts[name] for name in NAMES[3:]}
    cluster = view.compose(SITE, workers, {name: NodeError("no answer") for name in MANAGERS})
    assert sorted(cluster.members) == NAMES


def test_an_upgrade_plan_shows_equal_steps_once_and_each_stopped_service():
    steps = []
    for name in NAMES[:100]:
        downtime = {"db": "local volume"} if name == "pi050" else {}
        steps += [PlannedStep("drain", name, "", downtime), PlannedStep("install", name, "docker-ce", {})]
    lines = format_plan(steps, NAMES)
    assert [line.split()[1] for line in lines if line.startswith("drain")] == ["pi000", "pi050", "pi051"]
    assert sum("service db" in line for line in lines) == 1


def test_progress_is_one_line_for_all_nodes(tmp_path, monkeypatch):
    monkeypatch.setattr(bulks, "HEARTBEAT_INTERVAL", 0)
    output = io.StringIO()
    bulk = bulks.Bulk(NAMES, tmp_path, 4, Console(file=output))
    assert bulk.run(lambda row: until(output.getvalue, 30, pause=0.01), threading.Event().set)
    assert names_in(output.getvalue()) == []
    assert "196 waiting" in output.getvalue()


def test_notes_that_differ_only_in_an_address_are_printed_once(tmp_path):
    bulk = bulks.Bulk(NAMES, tmp_path, 1, Console())
    for name, node in SITE.nodes.items():
        bulk.rows[name].notes.append(f"moved to {node.address}")
    bulk.rows["pi050"].notes.append("reboot needed")
    assert [names_in(line) for line in bulk.notes()] == [["pi000"], ["pi050"]]


def test_doctor_probes_each_node_from_a_limited_number_of_peers():
    def pairs(names):
        return [(each.source, each.target) for each in ports.required_connections(site_of(names)) if each.port == 4789]

    assert len(set(pairs(NAMES[:12]))) == 12 * 11
    assert len(pairs(NAMES)) == 200 * ports.MAX_PEERS
    assert {target for _, target in pairs(NAMES)} == set(NAMES)


def test_deploy_prints_one_url_of_a_port_in_host_mode_and_those_that_fail():
    endpoints = Endpoints()
    addresses = [node.address for node in SITE.nodes.values()]
    for address in addresses:
        endpoints.add_port("web", address, 8080, 80, "tcp")
    endpoints.answers = dict.fromkeys(endpoints.ports, Answer(True))
    endpoints.answers[f"http://{addresses[50]}:8080"] = Answer(False, "refused")
    (line,) = endpoints.service_lines({"web": "200/200"})
    assert re.findall(r"http://(\S+):8080", line) == [addresses[0], addresses[50]]
