"""Lists the apps and the stacks' services, reads their logs, restarts them, and runs commands in their containers."""

from __future__ import annotations

import contextlib
import math
import re
import sys
import time
from collections.abc import Generator, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from omega.agent.call import Call
from omega.agent.rpc import Request
from omega.agent.step import Step
from omega.apps.model import naming
from omega.apps.model.state import DOWN, AppState
from omega.apps.records import in_progress
from omega.apps.run.control import await_unpaused, check_requirements, read_pool, read_state, start, stop
from omega.apps.run.listing import read_apps
from omega.apps.run.placement import Placement
from omega.apps.run.replicas import PoolState
from omega.apps.run.runtime import App
from omega.apps.sealed.copies import CopyState
from omega.apps.sealed.copies import states as read_copies
from omega.cluster.services.service_list import ServiceDetails, Task
from omega.cluster.services.service_states import RestartService, Service
from omega.system.polling import until
from omega.system.routes import INGRESS_STACK
from omega.system.service_data import ANONYMOUS, MISSING, Data
from rpiomega.apps import lock
from rpiomega.apps.app_status import copy_row, describe_deployment, describe_services
from rpiomega.apps.overview import SwarmOverview, read_swarm, read_swarm_or_nodes, read_swarm_with_new_apps
from rpiomega.errors import BadInput, NodeError, Refused, about_node
from rpiomega.output import report
from rpiomega.remote import boundary
from rpiomega.remote.bulk import Row
from rpiomega.remote.managers import connect
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Remote, SshError, classify, shell

# Seconds without output until `logs` gives up: Docker waits indefinitely for a node that has lost its power.
LOG_TIMEOUT = 60.0
LOG_TIMEOUT_NODE_DOWN = 10.0
NEW_APP_POLL_INTERVAL = 3.0  # seconds, while `logs --follow` waits for an app's first container
ERROR_LIFETIME = 900  # seconds for which `ps` shows the error of a service that runs again
NO_SUITABLE_NODE = "no suitable node"  # begins the error of a pending task (swarmkit, manager/scheduler/scheduler.go)
# Without a terminal, sshd does not signal a command when the connection ends, so this script watches its standard
# input. `echo` completes a last line that has no line break.
LOG_SCRIPT = """exec 3<&0
{command} 2>&1 & command=$!
{{ read -r _ <&3; kill $command; }} >/dev/null 2>&1 & watcher=$!
wait $command; code=$?
kill $watcher 2>/dev/null
echo
exit $code"""
_COLOUR = re.compile(r"(\x1b\[[0-9;]*m)")  # ECMA-48: Select Graphic Rendition
# The last line of `docker service logs` (swarmkit, manager/logbroker/subscription.go).
_MISSING_LOGS = re.compile(
    rb"error from daemon in stream: .* following reasons: ((?:node \S+ is not available(?:, )?)+)"
)
_RESET = "\x1b[0m"


def rows(
    session: Session, swarm: SwarmOverview, name: str | None = None, with_system: bool = False
) -> list[dict[str, Any]]:
    """Return a dict for each app, then for each service of a stack; docs/reference/commands.md describes the keys.

    :param name: an app, a stack or a service; default: all of the owner's
    :param with_system: without a name, also the cluster's own services
    :raises BadInput: see `SwarmOverview.resolve`
    """
    names = _select(swarm, name, with_system)
    apps = {app: swarm.node_of(app) for app in sorted(swarm.apps) if app in names}
    states: dict[str, dict[str, AppState]] = {}
    pools: dict[str, PoolState] = {}
    copies: dict[str, CopyState] = {}

    def query(row: Row) -> None:
        new_apps = [app for app in swarm.new_apps if apps.get(app) == row.name]
        steps: list[Step[Any]] = [Call.of(read_apps, new_apps), Call.of(read_copies)]
        if session.site.replication.size:
            steps.append(Call.of(read_pool))
        outcomes = session.node(row.name, row, wait=0).steps(steps, dry_run=True)
        states[row.name] = outcomes[read_apps].result
        for copy in outcomes[read_copies].result:
            if apps.get(copy.term.app) == row.name:
                copies[copy.term.app] = copy
        if session.site.replication.size:
            pools[row.name] = outcomes[read_pool].result or PoolState()

    up = swarm.node_names(node_id for node_id, node in swarm.nodes.items() if not node.down)
    # A node at home also runs its apps while it cannot reach the swarm.
    if nodes := {*apps.values()} & {*up, *swarm.site.home_nodes}:
        session.run(nodes, query, quiet=True)
    app_rows = [_app_row(swarm, app, node, states.get(node)) for app, node in apps.items()]
    for row, (app, node) in zip(app_rows, apps.items(), strict=True):
        if (replica := pools.get(node, PoolState()).apps.get(app)) and replica.primary == node:
            row["replica"] = {"standby": replica.standby, "copy_age": replica.copy_age, "problem": replica.problem}
    for app in sorted(copies):
        app_rows.append(copy_row(copies[app], apps[app], swarm.copy_urls.get(naming.TRY_PREFIX + app, [])))
    return app_rows + [_row(swarm, each) for each in sorted(names) if each not in apps]


def _select(swarm: SwarmOverview, name: str | None, with_system: bool) -> list[str]:
    """Return the keys in `SwarmOverview.services` that `rows` lists."""
    stacks = {key: service.state.stack for key, service in swarm.services.items()}
    if name:
        name = swarm.original_of(name) or name
        return [key for key, stack in stacks.items() if stack == name] or [swarm.resolve(name)[0]]
    return [key for key, stack in stacks.items() if with_system or stack != INGRESS_STACK]


def describe_error(service: Service, now: float) -> str:
    """Return the STATUS of a stack's service at a Unix time: why it fails, or a recent crash; otherwise ""."""
    if not service.error:
        return ""
    age = now - service.error_time
    if service.running < service.desired or service.crash_looping:
        return f"{report.age(age)} ago: {service.error}"
    # A task that has had to wait for its port or its node, as in each update, has not crashed.
    if age > ERROR_LIFETIME or service.error.startswith(NO_SUITABLE_NODE):
        return ""
    return f"restarted {report.age(age)} ago ({service.error})" if service.running else service.error


def _row(swarm: SwarmOverview, name: str) -> dict[str, Any]:
    service = swarm.services[name]
    now = time.time()
    state = service.state
    status = describe_error(state, now)
    for node_id, since in state.pulling.items():
        status = f"pulling on {swarm.placement.node_name(node_id)} for {report.age(now - since)}"
    return {
        "name": name,
        "kind": "app" if state.app_services else "service",
        "stack": state.stack,
        "running": state.running,
        "desired": state.desired,
        "nodes": swarm.node_names(state.nodes),
        "urls": state.urls,
        "public": state.public,
        "ports": list(_published_ports(swarm, service)),
        "data": [_data_location(swarm, state, data) for data in state.data],
        "status": status,
    }


def _app_row(swarm: SwarmOverview, name: str, node: str, on_node: dict[str, AppState] | None) -> dict[str, Any]:
    """Return the row of an app. `on_node`: the apps of its node; None if that does not respond."""
    app = (on_node or {}).get(name, AppState())
    supervisor = swarm.apps[name]
    now = time.time()
    services = {key: app.service(key) for key in supervisor.app_services}
    if supervisor.awaited_node:
        status = f"waits for {node}, which is in maintenance"
    elif on_node is None:
        status = f"{node or 'its node'} does not respond"
    elif name in swarm.new_apps:
        status = describe_deployment(swarm.new_apps[name], app, now)
    elif swarm.placement.is_data_missing(name):
        status = f"its data is missing on {node}"
    elif app.pulling:
        status = f"pulling on {node} for {report.age(now - app.pulling)}"
    else:
        status = app.problem or describe_services(services, now)
    address = swarm.site.nodes[node].address if node in swarm.site.nodes else node
    ports = [port.removesuffix("/tcp") for state in services.values() for port in state.ports]
    return _row(swarm, name) | {
        "running": app.count_running(services),
        "desired": app.count_desired(services),
        "nodes": [node] if node else [],
        "address": app.address,
        "ports": [port if ":" in port else f"{app.address or address}:{port}" for port in ports],
        "services": {key: state.state for key, state in services.items()},
        "auto_update": name in swarm.auto_updated,
        "status": status,
    }


def _published_ports(swarm: SwarmOverview, service: ServiceDetails) -> Iterator[str]:
    """Yield ADDRESS:PORT for each node that runs a task; for a port of the routing mesh, for one node at home."""
    site = swarm.site
    running = [site.nodes[name] for name in swarm.node_names(service.state.nodes) if name in site.nodes]
    at_home = [node for node in running if not node.is_remote] or [site.nodes[swarm.manager.name]]
    for port in service.state.ports:
        suffix = "" if port.protocol == "tcp" else f"/{port.protocol}"
        nodes = at_home[:1] if port.on_all_nodes else running
        for node in nodes:
            yield f"{node.host if node.is_remote else node.address}:{port.number}{suffix}"


def _data_location(swarm: SwarmOverview, service: Service, data: Data) -> dict[str, Any]:
    """Return where a mount's data is: on the node with its label, or if it is not pinned, where the tasks run."""
    node_ids = service.nodes
    missing = False
    if data.kind != ANONYMOUS and data.label in service.pins:
        labels = {node_id: node.data[data.label] for node_id, node in swarm.nodes.items() if data.label in node.data}
        node_ids = list(labels)
        missing = all(value == MISSING for value in labels.values())
    nodes = swarm.node_names(node_ids)
    return {"kind": data.kind, "source": data.source, "target": data.target, "nodes": nodes, "missing": missing}


@dataclass(frozen=True)
class _LogSource:
    """The `command` that prints the logs of `name` on `remote`. They come from `nodes`, of which some may be `down`."""

    name: str
    remote: Remote
    command: list[str]
    nodes: list[str]
    down: Sequence[str] = ()


def logs(session: Session, name: str, options: Sequence[str], follow: bool) -> Generator[bytes]:
    """Yield the log lines of an app, or of all containers of a service. They are untrusted: print them with `log_text`.

    Closing the generator ends the command on the node.

    :param name: as for `SwarmOverview.resolve`, or APP_supervisor, or APP-try
    :param options: of ``docker service logs`` and ``docker compose logs``
    :raises Refused: ``incomplete_logs``; ``not_deployed``: the first deployment has ended without a container
    """
    swarm = read_swarm_or_nodes(session, name)
    if follow:
        options = [*options, "--follow"]
    supervised = swarm.supervised_by(name)
    key, app_service = swarm.resolve(supervised or swarm.original_of(name) or name)
    if key in swarm.new_apps:
        session.warn(f"note: {key} is being deployed on {swarm.node_of(key)}: {swarm.new_apps[key].phase}")
        if follow:
            _wait_for_container(session, key, app_service)
    if supervised:
        source = _task_logs(swarm, name, swarm.services[key], options)
    elif key in swarm.apps:
        project = naming.TRY_PREFIX + key if swarm.original_of(name) else key
        source = _app_logs(session, swarm, project, app_service, options)
    else:
        source = _task_logs(swarm, key, swarm.services[key], options)
    for node in source.down:
        session.warn(f"warning: {node} is down: the logs of its tasks are missing")
    yield from _read_logs(session, swarm, source, follow)


def _wait_for_container(session: Session, app: str, service: str) -> None:
    """Wait until a new app has started this service, or any, since Compose would end at once without a container."""

    def has_started() -> bool:
        swarm = read_swarm_with_new_apps(session)
        if app not in swarm.apps:
            raise Refused("not_deployed", f"{app} was not deployed", "see the output of `rpiomega deploy`")
        if app not in swarm.new_apps:
            return True
        states = rows(session, swarm, app)[0]["services"]
        return any(state != DOWN for name, state in states.items() if service in ("", name))

    # The deployment has the timeouts.
    until(has_started, math.inf, f"{app} to start", pause=NEW_APP_POLL_INTERVAL, report=session.warn)


def _app_logs(session: Session, swarm: SwarmOverview, project: str, service: str, options: Sequence[str]) -> _LogSource:
    app = project.removeprefix(naming.TRY_PREFIX)
    remote = session.node(swarm.node_of(app) or swarm.placement.app_node(app)).remote
    # Without a Compose file, which the node gets only at the end of a deployment.
    command = ["docker", "compose", "--ansi=never", f"--project-name={project}", "logs", *options]
    if service:
        return _LogSource(f"{app}_{service}", remote, [*command, service], [remote.name])
    return _LogSource(app, remote, command, [remote.name])


def _task_logs(swarm: SwarmOverview, name: str, service: ServiceDetails, options: Sequence[str]) -> _LogSource:
    node_ids = {task.node_id for task in service.tasks}
    down = [node_id for node_id in node_ids if node_id in swarm.nodes and swarm.nodes[node_id].down]
    command = ["docker", "service", "logs", *options]
    if service.tty:  # with a terminal, Docker refuses any other format
        command.append("--raw")
    return _LogSource(name, swarm.manager, [*command, name], swarm.node_names(node_ids), swarm.node_names(down))


def _read_logs(session: Session, swarm: SwarmOverview, source: _LogSource, follow: bool) -> Iterator[bytes]:
    remote = source.remote
    incomplete = f"the logs of {source.name} are incomplete"
    timeout = LOG_TIMEOUT_NODE_DOWN if source.down else LOG_TIMEOUT
    process = remote.start(remote.as_root(LOG_SCRIPT.format(command=shell(*source.command))), read_only=True)
    output = boundary.Output(process, remote.name, math.inf if follow else timeout, sys.maxsize)
    lacks_only_former_nodes = False
    try:
        for line in filter(None, output.lines()):
            missing = _MISSING_LOGS.fullmatch(line.strip())
            # The swarm keeps the tasks of a node that was removed or replaced, but their logs are gone with it.
            absent = re.findall(r"node (\S+)", missing[1].decode()) if missing else []
            if lacks_only_former_nodes := bool(absent) and swarm.nodes.keys().isdisjoint(absent):
                continue
            yield line.removeprefix(b"\x1b[2K")  # Compose 2.26 erases each line first, despite --ansi=never
            output.reset_timeout()
    except SshError as error:
        if error.kind != "timeout":
            raise
        cause = f"no output for {timeout:.0f} s from {', '.join(source.down or source.nodes)}"
        raise Refused("incomplete_logs", f"{incomplete}: {cause}", "rpiomega status") from None
    finally:
        remote.hang_up()
        output.abort()
        remote.ended(process)
    if process.returncode == 255:
        raise classify(output.stderr.decode(errors="replace"), remote.at, session.pool.settings)
    if process.returncode and not lacks_only_former_nodes:
        cause = f"Docker on {remote.name} exited with code {process.returncode}"
        raise Refused("incomplete_logs", f"{incomplete}: {cause}", "see the last line of output")


def _compose(app: str, file: str = "") -> list[str]:
    """Return the command of Compose for an app, on its node."""
    return ["docker", "compose", "--ansi=never", "--file", file or App(app).version_file]


def log_text(line: bytes, colours: bool) -> str:
    """Return a log line with its control characters escaped.

    :param colours: keep the line's colours, and reset them at its end; otherwise remove them
    """
    parts = _COLOUR.split(line.decode(errors="backslashreplace").rstrip("\r"))
    parts[::2] = map(report.escaped, parts[::2])
    if colours and len(parts) > 1:
        return "".join(parts) + _RESET
    return "".join(parts[::2])


def choose_task(swarm: SwarmOverview, name: str, node: str | None = None) -> tuple[str, Task]:
    """Return a running task of a service, and its node. Nodes at home come first, and of those the managers.

    :param node: consider only this node
    :raises Refused: ``no_task``
    """
    service = swarm.services[name]
    nodes = swarm.site.nodes
    running = [task for task in service.tasks if task.running and task.node_id in service.state.nodes]
    if not running:
        cause = f": {service.state.error}" if service.state.error else ""
        raise Refused("no_task", f"{name} has no running task{cause}", f"rpiomega logs {name}")
    located = [(swarm.placement.node_name(task.node_id), task) for task in running]
    candidates = [(at, task) for at, task in located if at in nodes and node in (None, at)]
    if not candidates:
        message = f"{name} runs on {', '.join(swarm.node_names(service.state.nodes))}"
        hint = "choose one of these with --node" if node else "rpiomega status"
        raise Refused("no_task", f"{message}, not on {node or 'a node of the site file'}", hint)
    return min(candidates, key=lambda pair: (nodes[pair[0]].is_remote, "manager" not in nodes[pair[0]].roles, pair[0]))


def _require_service(swarm: SwarmOverview, name: str, service: str) -> None:
    """Raise BadInput unless `name` is an app or a stack that has this service."""
    if name in swarm.apps:
        services = swarm.apps[name].app_services
    elif name in swarm.stacks:
        services = [key.removeprefix(f"{name}_") for key, each in swarm.services.items() if each.state.stack == name]
    else:
        deployed = ", ".join(sorted({*swarm.apps, *swarm.stacks})) or "none"
        raise BadInput(f"there is no app or stack {name}", f"name one, then its service; deployed: {deployed}")
    if service not in services:
        hint = f"choose one of {', '.join(services)}; if it has `profiles`, first run `rpiomega deploy --profile NAME`"
        raise BadInput(f"{name} has no service {service}", hint)


def _compose_options(user: str | None, terminal: bool) -> list[str]:
    """Return the options of ``docker compose exec`` and ``docker compose run``."""
    options = []
    if not terminal:
        options.append("-T")
    if user:
        options.append(f"--user={user}")
    return options


def _docker_options(user: str | None, terminal: bool) -> list[str]:
    """Return the options of ``docker exec``."""
    options = ["--interactive"]
    if terminal:
        options.append("--tty")
    if user:
        options.append(f"--user={user}")
    return options


def execute(
    session: Session,
    name: str,
    service: str,
    command: Sequence[str],
    node: str | None,
    user: str | None,
    terminal: bool,
) -> int:
    """Run a command in a container of a service, with this program's standard streams; return its exit code.

    :param name: an app, its copy APP-try, or a stack
    :param service: as its Compose file names it
    :param node: the node whose task to use; default: see `choose_task`
    :param user: USER[:GROUP] in the container; default: that of the service
    :param terminal: allocate a pseudo-terminal
    :raises BadInput: there is no such app, stack or service
    :raises Refused: ``no_node``, ``no_task``
    """
    swarm = read_swarm(session)
    _require_service(swarm, swarm.original_of(name) or name, service)
    if app := swarm.original_of(name):
        node = swarm.placement.app_node(app)
        docker = ["docker", "exec", *_docker_options(user, terminal), f"{naming.TRY_PREFIX}{app}-{service}-1"]
    elif name in swarm.apps:
        node = swarm.placement.app_node(name)
        with about_node(node):
            session.node(node).invoke(await_unpaused, name)
        docker = [*_compose(name), "exec", *_compose_options(user, terminal), service]
    else:
        node, task = choose_task(swarm, f"{name}_{service}", node)
        docker = ["docker", "exec", *_docker_options(user, terminal), task.container]
    remote = swarm.manager if node == swarm.manager.name else session.node(node).remote
    return _attach(remote, [*docker, *command], terminal)


def run(session: Session, app: str, service: str, command: Sequence[str], user: str | None, terminal: bool) -> int:
    """Run a command in a new container of an app's service, like `execute`. It starts no other service."""
    swarm = read_swarm(session)
    _require_service(swarm, app, service)
    with _locked_app(session, swarm, app, in_progress.DEFAULT_TIMEOUT, shared=True) as node_name:
        node = session.node(node_name)
        remote = node.remote
        with about_node(remote.name):
            node.invoke(check_requirements, app)
        compose = _compose(app, naming.running_file_of(app))
        docker = [*compose, "run", "--rm", "--no-deps", *_compose_options(user, terminal), service]
        return _attach(remote, [*docker, *command], terminal)


def control(session: Session, action: str, name: str, services: Sequence[str], timeout: float) -> None:
    """Stop, start or restart an app or some of its services, or restart those of a stack."""
    swarm = read_swarm_or_nodes(session, name, read_swarm)
    if name in swarm.stacks:
        if action != "restart":
            raise BadInput(f"{name} is a stack", "deploy it with `replicas: 0`, or remove it with `rpiomega rm`")
        own = [key for key, service in swarm.services.items() if service.state.stack == name]
        with lock.hold_unless_master_down(session, name, timeout):
            for key in [swarm.resolve(f"{name}_{service}")[0] for service in services] or own:
                Node(swarm.manager).step(RestartService(key, timeout))
        return
    name, service = swarm.resolve(name)
    services = [_app_service(swarm, name, each) for each in (service, *services) if each]
    if action == "stop":
        request = Request.of(stop, name, services)
    else:
        request = Request.of(start, name, services, timeout, restart=action == "restart")
    with _locked_app(session, swarm, name, timeout) as node, about_node(node):
        connect(session, node).send(request, read_only=False)


@contextlib.contextmanager
def _locked_app(
    session: Session, swarm: SwarmOverview, app: str, timeout: float, shared: bool = False
) -> Iterator[str]:
    """Call `lock.hold_unless_master_down`, and yield the app's node."""
    with lock.hold_unless_master_down(session, app, timeout, shared) as is_locked:
        if is_locked and not swarm.is_from_nodes:  # the command before may have moved or removed the app
            swarm = read_swarm(session)
        yield _node_of(session, swarm.placement, app)


def _node_of(session: Session, placement: Placement, app: str) -> str:
    """Like `Placement.app_node`, but accept a node that responds and runs the app without reaching the swarm."""
    holder = placement.holder(app)
    if holder in session.site.home_nodes and placement.is_down(holder):
        with contextlib.suppress(NodeError):
            state = session.node(holder, wait=0).query(read_state, app)
            if state and state.is_assigned:
                return holder
    return placement.app_node(app)


def _app_service(swarm: SwarmOverview, app: str, service: str) -> str:
    """Return a service of an app; for "" the only one. Raise BadInput if there is no such service."""
    services = swarm.apps[app].app_services
    if service not in services and (service or len(services) > 1):
        cause = f"{app} has no service {service}" if service else f"{app} has several services"
        names = services if service else [f"{app}_{each}" for each in services]
        raise BadInput(cause, f"choose one of {', '.join(names)}")
    return service or services[0]


def _attach(remote: Remote, command: Sequence[str], terminal: bool) -> int:
    return remote.attach(shell("sh", "-c", remote.as_root(shell("exec", *command))), terminal=terminal)
