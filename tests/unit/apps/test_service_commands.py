"""`rpiomega ps`, `logs`, `exec` and `ssh`, with a stand-in for ssh that runs the remote command on this machine."""

import dataclasses
import json
import os
import select
import signal
import subprocess
import sys

import pytest
from click.testing import CliRunner

from omega.agent import api
from omega.agent.call import Call
from omega.apps.model import naming
from omega.apps.model.state import RUNNING, AppState, ServiceState
from omega.apps.records.in_progress import DeploymentProgress
from omega.apps.run import control
from omega.apps.run.listing import read_apps
from omega.apps.run.placement import NodeDetails
from omega.apps.sealed.copies import states as read_copies
from omega.cluster.services.service_list import (
    Deployments,
    ServiceDetails,
    ServiceList,
    list_deployments,
    list_swarm_services,
)
from omega.cluster.services.service_states import Service
from omega.system import schema
from omega.system.routes import INGRESS_STACK
from omega.system.service_data import VOLUME, Data
from rpiomega.apps import lock, logs, ps
from rpiomega.commands import cli
from rpiomega.errors import NodeError
from rpiomega.site import load
from tests.fake_node import FakeNode

SITE = """\
rpiomega:
  cluster: omega
  nodes:
    m: {address: 192.168.1.10, roles: [master, manager]}
    n: {address: 192.168.1.11, roles: [manager]}
    o: {address: 192.168.1.12, roles: [manager]}
    w: {address: 192.168.1.13, roles: [worker]}
    off-line: {address: 192.168.1.14, roles: [worker]}
    far: {host: 203.0.113.5, remote: true, roles: [worker]}
"""
VOLUME_DB = Data(VOLUME, "shop_db")
PROGRAMS = {
    "ssh": """
case " $* " in
  *" -G "*) exec /usr/bin/ssh "$@" ;;
  *" -O "*|*rpiomega-boot*) exit 0 ;;
esac
echo "$@" >"$FOLDER/ssh-arguments"
while [ "$1" != -- ]; do shift; done
export DESTINATION=$2; shift 2
exec 3<&0
setsid sh -c "$*" <&3 & wait $!  # like a remote command, it does not end with ssh
""",
    "sudo": 'shift; exec "$@"',
    "docker": 'echo "$DESTINATION $*"; eval "$DOCKER"',
}


def node(name, address, state="ready", labels=None):
    """Return an entry of the node list. Every node reports the hostname of the master."""
    status = {"State": state, "Addr": address}
    return {"ID": f"id-{name}", "Description": {"Hostname": "m"}, "Spec": {"Labels": labels}, "Status": status}


def service(name, replicas=1, labels=(), ports=(), **template):
    labels = {"com.docker.stack.namespace": name.partition("_")[0], **dict(labels)}
    spec = {"Name": name, "Labels": labels, "Mode": {"Replicated": {}}, "TaskTemplate": template}
    return {"ID": name, "Spec": spec, "Endpoint": {"Ports": list(ports)}, "ServiceStatus": {"DesiredTasks": replicas}}


def task(name, slot, at, state="running", error=""):
    status = {"State": state, "Err": error, "ContainerStatus": {"ContainerID": "--privileged"}}
    identity = {"ID": f"task{slot}", "ServiceID": name, "Slot": slot, "NodeID": f"id-{at}"}
    return {**identity, "CreatedAt": f"2026-01-01T00:00:0{slot}Z", "DesiredState": "running", "Status": status}


@pytest.fixture
def listed(tmp_path, monkeypatch):
    """The result of the step for a small swarm. Also installs the site file and the stand-ins."""
    (tmp_path / "site.sls").write_text(SITE)
    for name, script in PROGRAMS.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("FOLDER", str(tmp_path))
    monkeypatch.setenv("RPIOMEGA_SITE", str(tmp_path / "site.sls"))
    responses = {
        "/nodes": [
            {**node("m", "0.0.0.0"), "ManagerStatus": {"Addr": "192.168.1.10:2377"}},
            node("w", "192.168.1.13"),
            node("off-line", "192.168.1.14", "down", {VOLUME_DB.label: "here"}),
            node("far", load(tmp_path / "site.sls").nodes["far"].address),
            node("stranger", "192.168.1.99"),
        ],
        "/services?status=true": [
            service(
                "shop_web",
                3,
                {"traefik.http.routers.shop.rule": "Host(`shop.local`)"},
                [{"PublishedPort": 8080, "Protocol": "tcp", "PublishMode": "ingress"}],
            ),
            service(
                "shop_db",
                ContainerSpec={"Mounts": [{"Type": "volume", "Source": "shop_db", "Target": "/db"}]},
                Placement={"Constraints": [VOLUME_DB.constraint]},
            ),
            service("blog_web", 2, ports=[{"PublishedPort": 53, "Protocol": "udp", "PublishMode": "host"}]),
            service("blog_console", ContainerSpec={"TTY": True}),
        ],
        "/networks": [],
        "/tasks": [
            task("shop_web", 1, "far"),
            task("shop_web", 2, "w"),
            task("shop_web", 3, "m", "failed", "exit 1\x1b[2J"),
            task("shop_db", 1, "off-line"),
            task("blog_web", 1, "far"),
            task("blog_web", 2, "m"),
            task("blog_console", 1, "stranger"),
        ],
    }
    monkeypatch.setattr(api, "docker", lambda board, path, timeout: (responses[path], ""))
    return schema.decode(ServiceList, dataclasses.asdict(list_swarm_services(None)), "result")


@pytest.fixture
def manager(listed, monkeypatch):
    return FakeNode({list_swarm_services: listed, read_apps: {}, read_copies: []}).install(monkeypatch)


@pytest.fixture
def start(listed):
    """A function that starts `rpiomega` as a process. `docker` is the script of the stand-in for Docker."""
    program = f"""
from omega.system import schema
from rpiomega.__main__ import main
from omega.cluster.services.service_list import ServiceList
from rpiomega.remote.node import Node
Node.step = lambda *_, **__: schema.decode(ServiceList, {dataclasses.asdict(listed)!r}, "result")
main()
"""

    def call(*arguments, docker="", **streams):
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE) | streams
        command = [sys.executable, "-c", program, *arguments]
        return subprocess.Popen(command, env=os.environ | {"DOCKER": docker}, **streams)

    return call


def invoke(*arguments, docker=""):
    return CliRunner().invoke(cli.main, arguments, env={"DOCKER": docker})


def test_ps_asks_no_idle_worker_and_ignores_the_reported_hostnames(manager):
    asked = set()
    manager.answers[read_apps] = lambda node, _: asked.add(node.remote.name) or {}
    rows = {row["name"]: row for row in json.loads(invoke("ps", "--json").stdout)}
    assert manager.sent.count(Call.of(list_swarm_services)) == 1
    assert asked <= {"n", "o"}
    assert {name: (row["running"], row["nodes"], row["urls"], row["ports"]) for name, row in rows.items()} == {
        "blog_console": (1, ["id-stranger"], [], []),
        "blog_web": (2, ["far", "m"], [], ["203.0.113.5:53/udp", "192.168.1.10:53/udp"]),
        "shop_db": (0, [], [], []),
        "shop_web": (2, ["far", "w"], ["https://shop.local"], ["192.168.1.13:8080"]),
    }
    assert [(data["nodes"], data["missing"]) for data in rows["shop_db"]["data"]] == [(["off-line"], False)]


def test_ps_of_a_stack_needs_one_job(manager):
    assert invoke("ps", "shop").exit_code == 0
    assert manager.sent == [Call.of(list_swarm_services)]


def test_ps_does_not_wait_for_a_manager_without_apps(manager):
    cancelled = []
    manager.answers[read_apps] = lambda node, _: cancelled.append(node.remote.pool.stop.wait(20)) or {}
    assert invoke("ps").exit_code == 0
    assert all(cancelled)


@pytest.mark.parametrize("is_arriving", [False, True])
def test_ps_asks_a_manager_again_only_if_its_early_answer_lacks_an_app(manager, listed, is_arriving):
    listed.services["vault"] = ServiceDetails(Service(1, 1, stack="vault", app_services=["main"]), [], tty=False)
    listed.nodes["id-n"] = NodeDetails("192.168.1.11", down=False, data={naming.label_of("vault"): "here"})
    answers = [{"vault": AppState(services={"main": ServiceState(RUNNING)})}]
    if is_arriving:
        answers.insert(0, {})
    manager.answers[read_apps] = lambda node, _: answers.pop(0) if node.remote.name == "n" else {}
    assert json.loads(invoke("ps", "--json").stdout)[0]["running"] == 1


def test_the_table_of_a_stack_escapes_a_tasks_error(manager):
    table = invoke("ps", "shop").stdout
    assert [line.split()[:2] for line in table.splitlines()[1:]] == [
        ["shop_db", "0/1"],
        ["shop_web", "2/3"],
        ["w", "192.168.1.13:8080"],
    ]
    assert "off-line" in table and "https://shop.local" in table and "exit 1\\x1b[2J" in table


def listed_names(*arguments):
    return {row["name"] for row in json.loads(invoke("ps", "--json", *arguments).stdout)}


def test_ps_lists_the_ingress_only_on_request(manager, listed):
    traefik = f"{INGRESS_STACK}_traefik"
    listed.services[traefik] = ServiceDetails(Service(1, 1, stack=INGRESS_STACK), [], tty=False)
    assert listed_names("--all") - listed_names() == {traefik}
    assert listed_names(INGRESS_STACK) == {traefik}


def test_a_worker_can_neither_invent_nor_claim_a_new_app(manager, listed):
    listed.deployments.in_progress["vault"] = DeploymentProgress("m", ["main"], "starting", 0)
    listed.deployments.in_progress["game"] = DeploymentProgress("w", ["main"], "starting", 0)
    claims = dict.fromkeys(["vault", "game", "invented"], AppState(services={"main": ServiceState(RUNNING)}))
    manager.answers[read_apps] = lambda node, _: claims if node.remote.name == "w" else {}
    rows = json.loads(invoke("ps", "--json").stdout)
    apps = {row["name"]: (row["nodes"], row["running"]) for row in rows if row["kind"] == "app"}
    assert apps == {"vault": (["m"], 0), "game": (["w"], 1)}
    assert invoke("logs", "vault").stdout.startswith("192.168.1.10 ")


@pytest.fixture
def without_swarm(manager):
    """No manager has a leader. The app shop is on w, and has a former copy on n; m and o both claim blog."""
    former = AppState(services={"main": ServiceState(RUNNING)})
    assigned = dataclasses.replace(former, is_assigned=True)
    apps = {"w": {"shop": assigned}, "n": {"shop": former}, "m": {"blog": assigned}, "o": {"blog": assigned}}
    manager.answers[list_swarm_services] = NodeError("no leader")
    manager.answers[read_apps] = lambda node, _: apps.get(node.remote.name, {})
    return manager


def test_without_a_swarm_ps_and_logs_find_an_app_on_its_node(without_swarm):
    rows = json.loads(invoke("ps", "--json").stdout)
    assert [(row["name"], row["nodes"], row["running"]) for row in rows] == [("shop", ["w"], 1)]
    assert invoke("logs", "shop").stdout.startswith("192.168.1.13 ")


@pytest.mark.parametrize("words", ["start blog", "logs some_stack", "exec shop main"])
def test_without_a_swarm_no_command_guesses_a_node_or_sends_it_input(without_swarm, words):
    assert invoke(*words.split()).exception.__cause__.kind == "no_manager"


@pytest.mark.parametrize("is_assigned", [True, False])
def test_a_node_that_the_swarm_has_lost_starts_only_its_own_app(manager, listed, monkeypatch, is_assigned):
    monkeypatch.setattr(lock, "master_responds", lambda session: False)
    listed.services["vault"] = ServiceDetails(Service(0, 1, stack="vault", app_services=["main"]), [], tty=False)
    listed.nodes["id-off-line"].data[naming.label_of("vault")] = "here"
    started = []
    manager.answers[control.read_state] = AppState(is_assigned=is_assigned)
    manager.answers[control.start] = lambda node, _: started.append(node.remote.name)
    invoke("start", "vault")
    assert started == (["off-line"] if is_assigned else [])


def test_a_master_that_is_no_manager_reports_the_new_apps(manager, tmp_path):
    site = SITE.replace("master, manager", "master, worker").replace("13, roles: [worker]", "13, roles: [manager]")
    (tmp_path / "site.sls").write_text(site)
    manager.answers[read_apps] = {}
    manager.answers[list_deployments] = Deployments({"vault": DeploymentProgress("m", ["main"], "starting", 0)})
    assert "vault" in listed_names()
    manager.answers[list_deployments] = NodeError("down")
    assert "shop_web" in listed_names()


@pytest.mark.parametrize("starts", [True, False])
def test_following_the_logs_of_a_new_app_waits_for_its_container(manager, listed, monkeypatch, starts):
    monkeypatch.setattr(logs, "NEW_APP_POLL_INTERVAL", 0)
    listed.deployments.in_progress["vault"] = DeploymentProgress("m", ["main"], "pulling its images", 0)
    reports = [{}, {"vault": AppState(services={"main": ServiceState(RUNNING)})}]

    def answer(*_):
        if not starts:
            listed.deployments.in_progress.clear()
        return reports.pop(0)

    manager.answers[read_apps] = answer
    result = invoke("logs", "vault", "--follow")
    if starts:
        assert (result.exit_code, reports) == (0, [])
    else:
        assert result.exception.__cause__.kind == "not_deployed"


def test_ps_marks_public_names(manager, listed):
    assert "(public)" not in invoke("ps", "shop").stdout
    listed.services["shop_web"].state.public.extend(["shop.local", "tcp.example.org"])
    table = invoke("ps", "shop").stdout
    assert "https://shop.local (public)" in table and "tcp.example.org (public)" in table


def test_another_manager_is_queried_if_the_first_fails(manager, listed):
    manager.answers[list_swarm_services] = lambda node, _: listed if node.remote.name == "n" else NodeError("no leader")
    assert invoke("logs", "shop_web").stdout.startswith("192.168.1.11 ")


@pytest.mark.parametrize(
    ("arguments", "code", "named"),
    [
        (("logs", "web"), 2, "blog_web, shop_web"),
        (("logs", "shop_wbe"), 2, "shop_web"),
        (("logs", "shop"), 2, "rpiomega ps shop"),
        (("ps", "shpo"), 2, "`shop`"),
        (("exec", "shop", "db"), 1, "shop_db"),
        (("exec", "blog", "console"), 1, "id-stranger"),
        (("exec", "shop", "web", "--node", "m"), 1, "far, w"),
        (("exec", "shop_web", "--", "ls"), 2, "blog, shop"),
        (("exec", "shop", "--", "ls"), 2, "db"),
        (("ssh", "offline"), 2, "off-line"),
    ],
)
def test_a_refusal_names_the_alternatives(manager, tmp_path, arguments, code, named):
    result = invoke(*arguments)
    assert (result.exit_code, named in result.stderr) == (code, True), result.stderr
    assert not (tmp_path / "ssh-arguments").exists()


def test_logs_passes_its_options_and_escapes_the_output(manager):
    script = r"printf '\033[31mred\033[2J\n' >&2; printf last"
    result = invoke("logs", "console", "-t", "--tail", "0", "--since", "1m; id", docker=script)
    command = "192.168.1.10 service logs --tail=0 --since=1m; id --timestamps=true --raw blog_console"
    assert (result.exit_code, result.stdout.splitlines()) == (0, [command, "red\\x1b[2J", "last"])


def test_the_log_of_an_apps_supervisor_comes_from_the_swarm(listed, manager):
    web = listed.services["blog_web"]
    listed.services["wiki"] = dataclasses.replace(web, state=dataclasses.replace(web.state, app_services=["app"]))
    assert invoke("logs", "wiki_supervisor").stdout.strip() == "192.168.1.10 service logs wiki_supervisor"


def test_only_colours_reach_a_terminal():
    line = "\x1b[1;31mä\x1b]0;title\x07\x9b\u202e\x1b[>4m\rb\r".encode() + b"\xff\r"
    expected = "\x1b[1;31m" + r"ä\x1b]0;title\x07\x9b\u202e\x1b[>4m\rb\r\xff" + "\x1b[0m"
    assert logs.log_text(line, colours=True) == expected


@pytest.mark.parametrize("script", ["exec sleep 1000", "exit 1"])
def test_logs_fails_if_docker_hangs_or_fails_for_a_node_that_is_down(manager, monkeypatch, script):
    monkeypatch.setattr(logs, "LOG_TIMEOUT_NODE_DOWN", 0.2)
    result = invoke("logs", "db", docker=script)
    assert (result.exit_code, result.exception.__cause__.kind) == (1, "incomplete_logs")
    assert "off-line" in result.stderr


@pytest.mark.parametrize(("node_id", "code"), [("replaced", 0), ("id-off-line", 1)])
def test_logs_are_complete_without_those_of_a_former_node(manager, node_id, code):
    error = (
        "error from daemon in stream: Error grabbing logs: rpc error: code = Unknown desc = warning: incomplete log "
    )
    error += f"stream. some logs could not be retrieved for the following reasons: node {node_id} is not available"
    result = invoke("logs", "db", docker=f"echo '{error}'; echo; exit 1")
    assert (result.exit_code, node_id in result.stdout) == (code, bool(code))


@pytest.mark.parametrize(("end", "code"), [("interrupt", 130), ("head", 0)])
def test_the_remote_command_ends_with_logs(start, tmp_path, end, code):
    os.mkfifo(tmp_path / "alive")
    with open(os.open(tmp_path / "alive", os.O_RDONLY | os.O_NONBLOCK), "rb") as alive:
        # The stand-in holds the FIFO open until it ends, and is silent after more output than a pipe can hold.
        lines = 100_000 if end == "head" else 1
        script = f'exec 4>"$FOLDER/alive"; seq {lines}; exec sleep 1000'
        with start("logs", "shop_web", "-f", docker=script) as process:
            assert b"--follow" in process.stdout.readline()
            assert process.stdout.readline() == b"1\n"
            if end == "head":
                process.stdout.close()
            else:
                process.send_signal(signal.SIGINT)
            assert process.wait(60) == code
            assert b"Error" not in process.stderr.read()
        assert select.select([alive], [], [], 60)[0], "the remote command is still running"


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ((), "192.168.1.13 exec --interactive shop_web.2.task2 sh"),
        (
            ("--node", "far", "-u", "0", "--", "ls", "-l", "$HOME"),
            "203.0.113.5 exec --interactive --user=0 shop_web.1.task1 ls -l $HOME",
        ),
    ],
)
def test_exec_prefers_a_task_at_home_and_passes_input_and_exit_code(start, arguments, expected):
    process = start("exec", "shop", "web", *arguments, docker="cat; exit 7")
    stdout, stderr = process.communicate(b"\0\xff\r\n", timeout=60)
    assert (process.returncode, stdout) == (7, f"{expected}\n".encode() + b"\0\xff\r\n"), stderr


@pytest.fixture
def vault(manager, listed):
    """The app vault on w. Returns the calls that have waited for a backup."""
    listed.services["vault"] = ServiceDetails(Service(1, 1, stack="vault", app_services=["main"]), [], tty=False)
    listed.nodes["id-w"].data[naming.label_of("vault")] = "here"
    waits = []
    manager.answers[control.await_unpaused] = lambda node, _: waits.append(node.remote.name)
    return waits


@pytest.mark.parametrize(("state", "waits"), [("running", []), ("paused", ["w"])])
def test_exec_uses_an_apps_first_container_and_waits_only_for_a_paused_one(vault, tmp_path, state, waits):
    containers = f"echo vault-main-2 running; echo vault-main-1 {state}; echo --privileged running"
    result = invoke("exec", "vault", "main", docker=f'[ "$1" != ps ] || {{ {containers}; }}')
    assert (result.exit_code, vault) == (0, waits)
    assert "exec --interactive vault-main-1 sh" in (tmp_path / "ssh-arguments").read_text()


@pytest.mark.parametrize(("docker", "cause"), [("", "is not running"), ("echo no daemon >&2; exit 1", "no daemon")])
def test_exec_tells_a_stopped_service_from_a_docker_that_fails(vault, docker, cause):
    result = invoke("exec", "vault", "main", docker=docker)
    assert (result.exit_code, cause in result.stderr) == (1, True), result.stderr


def test_exec_requests_a_terminal_if_it_has_one(start, tmp_path):
    primary, secondary = os.openpty()
    with open(primary, "rb") as screen, open(secondary, "rb") as terminal:
        process = start("exec", "shop", "web", stdin=terminal, stdout=terminal)
        assert (process.communicate(timeout=60)[1], process.returncode) == (b"", 0)
        assert b" --tty " in screen.readline()
    assert (tmp_path / "ssh-arguments").read_text().startswith("-t ")


def test_ssh_reaches_a_remote_node_and_forwards_nothing(start, tmp_path):
    process = start("ssh", "far", "--", "echo", "$DESTINATION; exit 3")
    assert (process.communicate(timeout=60)[0], process.returncode) == (b"203.0.113.5\n", 3)
    assert {"-T", "ForwardAgent=no"} <= set((tmp_path / "ssh-arguments").read_text().split())


@pytest.mark.parametrize(
    ("running", "error", "is_shown"),
    [
        (2, "no suitable node (host-mode port already in use on 3 nodes)", False),
        (1, "no suitable node (host-mode port already in use on 3 nodes)", True),
        (2, "task: non-zero exit (1)", True),
    ],
)
def test_ps_forgets_that_a_running_service_has_waited_for_its_port_but_not_a_crash(running, error, is_shown):
    service = Service(running=running, desired=2, nodes=[], error=error, error_time=100)
    assert (error in ps.describe_error(service, now=160)) == is_shown
