"""`rpiomega deploy` and `rm` of a stack: what goes to which node, what the user sees, and the master's record."""

import contextlib
import dataclasses
import json
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from fake_node import FakeNode

from omega.apps.data import storage, task_volumes
from omega.apps.images import images
from omega.apps.images.images import Resolution
from omega.apps.records import in_progress, record_store, source_store
from omega.apps.run import url_probe
from omega.apps.run.urls import Answer
from omega.cluster.services.service_list import ServiceList, list_swarm_services
from omega.cluster.services.service_states import is_swarm_manager
from omega.cluster.swarm import tasks
from rpiomega.apps import lock, records
from rpiomega.commands import cli
from rpiomega.remote import reach

SITE = """\
rpiomega:
  cluster: omega
  ingress: {address: 192.168.1.20}
  nodes:
    m: {address: 192.168.1.10, roles: [master, worker]}
    a: {address: 192.168.1.11, roles: [manager]}
"""
PORT = {"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress"}
DEPLOYED = {
    "changes": {"service shop_web": {"old": None, "new": "nginx"}},
    "warnings": [],
    "services": {"shop_web": {"nodes": ["m"], "routes": ["https://shop.local"], "ports": [PORT]}},
}
DIGEST = "sha256:" + "1" * 64
FAILED = {"error": "tasks keep failing", "logs": {"shop_web": ["no such table"]}, "outcome": "rolled back"}
REMOVED = {"removed": ["service shop_web"], "kept": {"volume shop_db": ["a"]}}


@pytest.fixture
def run(tmp_path, monkeypatch):
    """run(*arguments, answer, commit) returns the result, with `calls` and `saved` as lists of (node, request)."""
    (tmp_path / "compose.yaml").write_text(
        "name: shop\nservices: {web: {image: nginx, environment: [KEY=hunter2], deploy: {replicas: 2}}}"
    )
    (tmp_path / "site.sls").write_text(SITE)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr(reach, "connected", lambda pool, site, name, *_: SimpleNamespace(name=name))
    monkeypatch.setattr(lock, "hold", lambda session, name, _: contextlib.nullcontext(lock.DeploymentLock(name)))

    def invoke(*arguments, answer=None, commit=False, previous=None, urls_work=True):
        calls, saved = [], []
        monkeypatch.setattr(records, "read", lambda *_: {"shop": previous} if previous else {})

        def call(node, request):
            calls.append((node.remote.name, request))
            if commit and not request.get("test"):
                node.on_event({"event": "progress", "what": "", "commit": True})
            return answer

        answers = {
            is_swarm_manager: True,
            list_swarm_services: ServiceList({}, {}),
            images.inspect: {},
            task_volumes.find_nodes: [],
            storage.find: {},
            source_store.read_summary: source_store.SourceSummary(),
            source_store.save: True,
            source_store.read: None,
            in_progress.announce: [],
            images.resolve: {"nginx": Resolution(DIGEST)},
            url_probe.request_all: lambda node, call: dict.fromkeys(call["targets"], Answer(urls_work)),
            record_store.save: lambda node, call: saved.append((node.remote.name, call["name"], call["text"])),
        }
        FakeNode({**answers, "swarm.deploy_stack": call, "swarm.remove_stack": call}).install(monkeypatch)
        result = CliRunner().invoke(cli.main, [*arguments, "--site", "site.sls"])
        result.calls, result.saved = calls, saved
        return result

    return invoke


def test_a_deployment_is_one_call_and_saves_the_record_on_the_master(run):
    result = run("deploy", answer=DEPLOYED, commit=True)
    assert result.exit_code == 0, result.output
    ((manager, request),) = result.calls
    assert (manager, result.saved) == ("a", [("m", "shop", request["record"])])
    assert {"http://192.168.1.11:8080", "https://shop.local"} <= set(result.output.split())
    assert "hunter2" not in result.output


def test_a_url_that_does_not_answer_fails_the_command(run):
    result = run("deploy", answer=DEPLOYED, urls_work=False)
    assert (result.exit_code, result.exception.__cause__.kind) == (1, "no_answer")


def test_a_redeployment_keeps_the_digests_unless_it_pulls(run):
    def deployed(*options, previous=None):
        result = run("deploy", *options, answer=DEPLOYED, previous=previous)
        return record_store.parse(result.calls[0][1]["record"])

    old = dataclasses.replace(deployed(), images={"nginx": "nginx@old"})
    records = [deployed(*options, previous=old) for options in ([], ["--pull"])]
    assert [record.compose["services"]["web"]["image"] for record in records] == ["nginx@old", f"nginx@{DIGEST}"]


def test_neither_the_project_nor_the_kind_changes_without_consent(run):
    first = record_store.parse(run("deploy", answer=DEPLOYED).calls[0][1]["record"])
    other = dataclasses.replace(first, source="/elsewhere/compose.yaml")
    results = [
        run("deploy", *options, answer=DEPLOYED, previous=other) for options in ([], ["--yes", "--kind=app"], ["--yes"])
    ]
    assert [(result.exit_code, len(result.calls)) for result in results] == [(2, 0), (1, 0), (0, 1)]


def test_a_permission_is_needed_once_and_yes_does_not_give_it(run, tmp_path):
    def deploy(service, *options, previous=None):
        (tmp_path / "compose.yaml").write_text(f"name: shop\nservices: {{web: {{image: nginx, {service}}}}}")
        return run("deploy", "--kind=stack", *options, answer=DEPLOYED, previous=previous)

    photos, more = "volumes: ['/mnt/photos:/a']", "volumes: ['/mnt/photos:/a'], cap_add: [ALL]"
    assert "path:/mnt/photos" in deploy(photos, "--dry-run").output
    first = record_store.parse(deploy(photos, "--allow=path:/mnt/photos").calls[0][1]["record"])
    results = [
        deploy(photos),
        deploy(photos, previous=first),
        deploy(more, "--yes", previous=first),
        deploy(more, "--allow=cap_add:ALL", previous=first),
    ]
    assert [(result.exit_code, len(result.calls)) for result in results] == [(2, 0), (0, 1), (2, 0), (0, 1)]


def test_a_public_route_that_becomes_wider_needs_its_permission_again(run, tmp_path):
    def deploy(port, *options, previous=None):
        service = {"image": "nginx", "x-ingress": {"name": "shop", "port": port, "public": True}}
        (tmp_path / "compose.yaml").write_text(json.dumps({"name": "shop", "services": {"web": service}}))
        return run("deploy", "--kind=stack", *options, answer=DEPLOYED, previous=previous)

    first = record_store.parse(deploy(80, "--allow=public:shop").calls[0][1]["record"])
    assert deploy(80, previous=first).calls
    assert not deploy(9000, "--yes", previous=first).calls
    assert deploy(9000, "--allow=public:shop", previous=first).calls


def test_a_project_does_not_inherit_the_permissions_of_the_one_that_it_replaces(run, tmp_path):
    (tmp_path / "compose.yaml").write_text("name: shop\nservices: {web: {image: nginx, cap_add: [ALL]}}")
    first = run("deploy", "--kind=stack", "--allow=all", answer=DEPLOYED)
    record = record_store.parse(first.calls[0][1]["record"])
    other = dataclasses.replace(record, source="/elsewhere/compose.yaml")
    result = run("deploy", "--yes", answer=DEPLOYED, previous=other)
    assert (result.exit_code, result.calls) == (2, [])


def test_a_failed_deployment_prints_the_log_and_saves_nothing(run):
    result = run("deploy", answer=FAILED)
    assert (result.exit_code, result.saved) == (1, [])
    assert all(text in result.output for text in ("no such table", FAILED["error"], FAILED["outcome"]))


@pytest.mark.parametrize(("command", "answer"), [(["deploy"], DEPLOYED), (["rm", "shop"], REMOVED)])
def test_a_dry_run_only_tests(run, command, answer):
    result = run(*command, "--dry-run", answer=answer)
    assert (result.exit_code, [request["test"] for _, request in result.calls]) == (0, [True])
    assert "shop_web" in result.output


@pytest.mark.parametrize(
    ("arguments", "code"),
    [
        ("deploy --name rpiomega-ingress", 1),
        ("rm rpiomega-ingress --yes", 1),
        ("rm shop", 2),
        ("rm ../consul --yes", 2),
        ("deploy --name A", 2),
    ],
)
def test_a_refusal_calls_nothing(run, arguments, code):
    result = run(*arguments.split())
    assert (result.exit_code, result.calls) == (code, [])


def test_rm_deletes_the_record_and_names_the_kept_data(run):
    result = run("rm", "shop", "--yes", answer=REMOVED, commit=True)
    assert result.saved == [("m", "shop", None)]
    assert "volume shop_db on a" in result.output


def test_a_record_is_private_and_can_be_deleted(tmp_path):
    record_store.write(str(tmp_path), "shop", "{}")
    assert [path.stat().st_mode & 0o777 for path in sorted(tmp_path.rglob("*"))] == [0o700, 0o600]
    assert record_store.read_all(str(tmp_path)) == {"shop": "{}"}
    record_store.write(str(tmp_path), "shop", None)
    assert record_store.read_all(str(tmp_path)) == {}


@pytest.mark.parametrize("database_is_starting", [False, True])
def test_failures_are_a_crash_loop_only_after_the_other_services_have_started(monkeypatch, database_is_starting):
    def service(task_id, failed):
        own = [{"ID": task_id, "DesiredState": "running"}]
        return SimpleNamespace(tasks=own, current=lambda task: True, failed=lambda task: failed)

    monkeypatch.setattr(tasks, "CRASH_LOOP_GRACE", 0)
    others = [service("db", False)] if database_is_starting else []
    crash_loop = tasks.CrashLoop()
    verdicts = [crash_loop.detect([service(number, True), *others]) for number in range(4)]
    assert verdicts == [False, False, False, not database_is_starting]
