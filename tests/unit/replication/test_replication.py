"""Replication on the workstation: what may be replicated, the findings of `status`, and what `move` asks a node."""

import contextlib
import dataclasses
import json
import time
from types import SimpleNamespace

import pytest
import yaml
from click.testing import CliRunner
from fake_node import FakeNode
from site_problems import kinds, on_workstation

from omega.apps.model.state import STOPPED, AppState, ServiceState
from omega.apps.records import record_store
from omega.apps.records.record_store import AppRecord
from omega.apps.run import control, lease, listing, replicas
from omega.apps.run.replicas import PoolState, ReplicaState
from omega.cluster.services.service_list import NodeDetails, ServiceList, list_swarm_services
from omega.health.facts.model import NodeFacts
from rpiomega.apps import lock, records, replication
from rpiomega.apps.deploy import run as deploy
from rpiomega.apps.project import app, compose
from rpiomega.commands import cli
from rpiomega.errors import BadInput
from rpiomega.health.status import replication as findings
from rpiomega.health.status.view import ClusterView
from rpiomega.remote import reach
from rpiomega.site import Site

ROLES = {"a": ["master", "manager"], "b": ["manager"], "c": ["manager"], "w": ["worker"]}
NODES = {name: {"address": f"192.168.1.{at}", "roles": ROLES[name]} for at, name in enumerate(ROLES, 10)}
RUNNING = ReplicaState(2, "b", "c", leased=True, copy_age=20.0)
WAITING = ReplicaState(2, "b", "c", copy_age=400.0, problem="the copy is old")


def site(names="abcw", size="1G"):
    nodes = {name: {"name": name, **NODES[name]} for name in names}
    return Site.model_validate({"cluster": "omega", "nodes": nodes, "replication": {"size": size}})


@pytest.fixture
def folder(tmp_path, monkeypatch):
    document = {"rpiomega": {"cluster": "omega", "nodes": NODES, "replication": {"size": "1G"}}}
    (tmp_path / "site.sls").write_text(yaml.safe_dump(document))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    return tmp_path


def project(folder, service="", top=""):
    (folder / "compose.yaml").write_text(f"name: shop\nservices:\n  web: {{image: nginx, {service}}}\n{top}")
    return compose.load()


def version(folder, service="", top=""):
    return dataclasses.replace(app.convert(project(folder, service, top)).version, replicate="auto")


@pytest.mark.parametrize(("names", "size", "kind"), [("aw", "1G", "conflict"), ("abc", "100M", "range")])
def test_a_pool_needs_managers_and_room(tmp_path, names, size, kind):
    document = {"cluster": "omega", "nodes": {name: NODES[name] for name in names}, "replication": {"size": size}}
    assert kinds(on_workstation(tmp_path, yaml.safe_dump({"rpiomega": document}))) == [("replication.size", kind)]


@pytest.mark.parametrize(("value", "mode"), [("true", "auto"), ("manual", "manual"), ("false", "off"), ("off", "off")])
def test_the_key_of_a_compose_file(folder, value, mode):
    assert project(folder, top=f"x-replicate: {value}").replicate == mode


@pytest.mark.parametrize(("service", "top"), [("", "x-replicate: always"), ("x-replicate: auto", "")])
def test_a_wrong_or_misplaced_key_is_not_ignored(folder, service, top):
    with pytest.raises(BadInput):
        project(folder, service, top)


@pytest.mark.parametrize(
    ("words", "mode"),
    [("--replicate", "auto"), ("--replicate compose.yaml", "auto"), ("--replicate manual", "manual"), ("", "")],
)
def test_the_option_needs_no_mode(folder, monkeypatch, words, mode):
    project(folder)
    requests = []
    monkeypatch.setattr(deploy, "deploy", lambda session, loaded, request: requests.append(request.replicate))
    CliRunner().invoke(cli.main, ["deploy", "--site", "site.sls", *words.split()])
    assert requests == [mode]


@pytest.mark.parametrize(
    ("service", "top", "named"),
    [
        ("devices: [/dev/ttyUSB0]", "", "/dev/ttyUSB0"),
        ("devices: [/dev/net/tun, /dev/fuse], volumes: ['/lib/modules:/lib/modules', '/dev/net:/dev/net']", "", ""),
        ("volumes: ['/dev/bus/usb:/usb']", "", "/dev/bus/usb"),
        ("volumes: ['/mnt/photos:/photos']", "", "/mnt/photos"),
        ("volumes: ['old:/data']", "volumes: {old: {external: true}}", "old"),
        ("volumes: ['/mnt/photos:/photos:ro', './data:/data', '/cache']", "", ""),
    ],
)
def test_only_an_app_with_all_data_in_its_folder_is_replicated(folder, service, top, named):
    problems = list(replication.problems(site(), version(folder, service, top), None))
    assert [named in problem for problem in problems] == [True] * bool(named)


@pytest.mark.parametrize(("path", "count"), [("/var/run/docker.sock", 1), ("/run", 1), ("/run/dbus", 0)])
def test_dockers_socket_is_replicated_with_a_warning(folder, path, count):
    shop = version(folder, f"volumes: ['{path}:{path}:ro']")
    assert not list(replication.problems(site(), shop, None))
    assert len(list(replication.warnings(shop))) == count
    assert not list(replication.warnings(dataclasses.replace(shop, replicate="")))


def test_two_managers_keep_a_replicated_app_but_take_no_new_one(folder):
    shop = version(folder)
    assert [len(list(replication.problems(site("abw"), shop, old))) for old in (None, shop)] == [1, 0]
    assert len(list(replication.problems(site(size=""), shop, None))) == 1


def test_the_recorded_node_does_not_get_the_version_of_a_replicated_app(folder):
    text = version(folder).to_text()
    records = {"shop": AppRecord(0, 1, version=version(folder), node="b").to_text()}
    assert (record_store.apps_on(records, "b"), record_store.replicated_apps(records)) == ({}, {"shop": text})


def pools(**states):
    return {node: PoolState(apps={"shop": state}) for node, state in states.items()}


@pytest.mark.parametrize(
    ("reported", "expected"),
    [
        (pools(b=RUNNING, c=dataclasses.replace(RUNNING, leased=False)), []),
        (pools(b=dataclasses.replace(RUNNING, standby="")), [("b", "replica-standby", "warning")]),
        (pools(b=dataclasses.replace(RUNNING, copy_age=301.0)), [("b", "replica-behind", "warning")]),
        (pools(c=WAITING), [("b", "replica-down", "error")]),
        (pools(a=ReplicaState(1, "a", "b", leased=True), b=RUNNING), []),
        (pools(b=RUNNING, w=ReplicaState(9, "w", kept=["kept-1"])), []),
        (pools(a=ReplicaState(3, kept=["kept-1"]), b=RUNNING), [("a", "replica-kept", "note")]),
        (
            {"a": PoolState(used=0.9), "b": PoolState("read-only")},
            [("a", "pool-full", "warning"), ("b", "pool", "error")],
        ),
    ],
)
def test_findings(reported, expected):
    cluster = ClusterView(site(), {node: NodeFacts(pool=pool) for node, pool in reported.items()}, {})
    assert [(found.node, found.check, found.severity) for found in findings.check(cluster)] == expected


@pytest.mark.parametrize(
    ("reported", "words", "code", "calls"),
    [
        (pools(a=WAITING, b=RUNNING), "--to a --yes", 0, [("b", "move")]),
        (pools(a=WAITING, c=WAITING), "--to c --yes", 0, [("c", "take_over")]),
        (pools(a=WAITING, c=WAITING), "--to c --dry-run", 0, []),
        (pools(a=WAITING, c=WAITING), "--to a --yes", 1, []),
        (pools(a=WAITING, b=RUNNING), "--to w --yes", 2, []),
    ],
)
def test_move_takes_over_only_on_the_standby_of_a_dead_primary(folder, monkeypatch, reported, words, code, calls):
    made, members = [], {name: NodeDetails(node["address"], False, {}) for name, node in NODES.items()}
    monkeypatch.setattr(reach, "connected", lambda pool, site, name, *_: SimpleNamespace(name=name))
    answers = {
        list_swarm_services: ServiceList({}, members),
        listing.read_pool: lambda node, step: reported.get(node.remote.name),
        control.call_replica: lambda node, call: made.append((node.remote.name, call["operation"])),
        control.await_ready: None,
        control.read_state: AppState(services={"web": ServiceState(STOPPED)}),
    }
    FakeNode(answers).install(monkeypatch)
    monkeypatch.setattr(lock, "hold", lambda session, name, timeout: contextlib.nullcontext(lock.DeploymentLock(name)))
    monkeypatch.setattr(records, "read", lambda session: {})
    result = CliRunner().invoke(cli.main, ["move", "shop", *words.split(), "--site", "site.sls"])
    assert (result.exit_code, made) == (code, calls), result.output


def test_the_loss_is_not_understated_by_an_old_status_or_a_slow_query(tmp_path, monkeypatch):
    for name in ("SETTINGS", "STATUS"):
        monkeypatch.setattr(replicas, name, str(tmp_path / "file"))
    monkeypatch.setattr(lease, "now", lambda: 1000.0)
    (tmp_path / "file").write_text(json.dumps([996.0, dataclasses.asdict(pools(c=WAITING)["c"])]))
    found = replicas.Replicas({"c": replicas.read_status()}, asked=time.time() - 30)
    taken = time.localtime(found.asked - WAITING.copy_age - 4)
    assert time.strftime("%H:%M:%S", taken) in found.describe_loss("shop")
