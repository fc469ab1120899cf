"""A node's facts, from the files of a board."""

import json
import subprocess
import sys
from dataclasses import fields

from omega.agent import api
from omega.agent.board import Board
from omega.apps.model import naming
from omega.apps.model.version import AppVersion, Forward
from omega.apps.records import record_store
from omega.apps.run import saved_routes
from omega.health.facts.model import Deployment, FactsRequest, NodeFacts
from omega.health.facts.node import read_facts
from omega.system import dockerd, layout, routes


def imported_by(module):
    script = f"import json, sys, {module}; print(json.dumps(list(sys.modules)))"
    return set(json.loads(subprocess.run([sys.executable, "-c", script], capture_output=True, check=True).stdout))


def test_no_two_sections_have_the_same_fact():
    names = [field.name for section in NodeFacts.__bases__ for field in fields(section)]
    assert len(names) == len(set(names))


def test_the_workstation_imports_no_reader_and_the_collector_no_other_types():
    readers = {f"omega.health.facts.{name}" for name in ("apps", "storage", "damage", "master", "examination")}
    assert not readers & imported_by("rpiomega.commands.status")
    assert not {*readers, "omega.health.facts.model"} & imported_by("omega.health.monitoring.collector")


def test_a_manager_without_a_leader_reports_the_apps_that_it_has_last_seen(tmp_path, monkeypatch):
    def service(name, stack, **labels):
        return {"Spec": {"Name": name, "Labels": {dockerd.STACK_NAME: stack, **labels}}}

    route = {"traefik.http.routers.notes.rule": "Host(`notes.local`)", naming.SUPERVISOR_LABEL: "notes"}
    ingress = service("proxy", routes.INGRESS_STACK)
    monkeypatch.setattr(saved_routes, "PATH", str(tmp_path / "services.json"))
    saved_routes.save([service("notes_supervisor", "notes", **route), service("shop_db", "shop"), ingress])
    monkeypatch.setattr(api, "docker_info", lambda board: ({"Swarm": {"ControlAvailable": True}}, ""))
    monkeypatch.setattr(api, "docker", lambda *_: (None, "no leader"))
    facts = read_facts(Board(str(tmp_path)), FactsRequest(["swarm"]))
    assert facts.last_known == {"notes": ["https://notes.local"], "shop": []}


def test_the_master_reports_the_version_and_the_time_of_each_record_and_lists_a_damaged_one(tmp_path):
    board = Board(str(tmp_path))
    services = {"db": {"image": "postgres:17.2"}, "web": {"image": f"example/notes:3.1@sha256:{'0' * 64}"}}
    version = AppVersion({"name": "notes", "services": services}, forwards=[Forward("web", 80)])
    records = {
        "notes": record_store.AppRecord(100.0, 60, version=version).to_text(),
        "shop": record_store.StackRecord(200.0, 60).to_text(),
        "wiki": "\0\0",
    }
    for name, text in records.items():
        record_store.write(board.path(layout.SECRETS), name, text)
    assert read_facts(board, FactsRequest(["master"])).recorded == {
        "notes": Deployment("notes 3.1", 100.0),
        "shop": Deployment("", 200.0),
        "wiki": Deployment(),
    }
