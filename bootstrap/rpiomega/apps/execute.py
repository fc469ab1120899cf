"""`rpiomega exec` and `run`: a command in a container, with this program's standard streams."""

from __future__ import annotations

import re
from collections.abc import Sequence

from omega.apps.model import naming
from omega.apps.records import in_progress
from omega.apps.run.control import await_unpaused, check_requirements, read_state
from omega.cluster.services.service_list import Task
from omega.system import layout
from omega.system.process import last_line
from rpiomega.apps.control import locked_app
from rpiomega.apps.overview import SwarmOverview, read_swarm
from rpiomega.errors import BadInput, NodeError, Refused, about_node
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Remote, shell

JOB_RUNNER = ("python3", "-IB", f"{layout.LIBRARY}/omega/run.py", "omega.apps.run.job_runner")
_CONTAINER = re.compile(r"^(\w[\w.-]*) ([a-z]+)$", re.MULTILINE)  # its name and state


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
        remote = swarm.connect(session, swarm.placement.app_node(app))
        container = f"{naming.TRY_PREFIX}{app}-{service}-1"
    elif name in swarm.apps:
        remote = swarm.connect(session, swarm.placement.app_node(name))
        with about_node(remote.name):
            container = _running_container(Node(remote), name, service)
    else:
        node, task = choose_task(swarm, f"{name}_{service}", node)
        remote = swarm.connect(session, node)
        container = task.container
    docker = ["docker", "exec", "--interactive"]
    if terminal:
        docker.append("--tty")
    if user:
        docker.append(f"--user={user}")
    return _attach(remote, [*docker, container, *command], terminal)


def run(session: Session, app: str, service: str, command: Sequence[str], user: str | None, terminal: bool) -> int:
    """Run a command in a new container of an app's service, like `execute`. It starts no other service.

    Without a command and a user, `service` may be a scheduled job, which then runs as its timer would run it.
    """
    swarm = read_swarm(session)
    may_be_job = app in swarm.apps and not command and not user
    if not may_be_job:
        _require_service(swarm, app, service)
    with locked_app(session, swarm, app, in_progress.DEFAULT_TIMEOUT, shared=True) as node_name:
        node = session.node(node_name)
        remote = node.remote
        jobs = _jobs_of(node, app) if may_be_job else []
        if service in jobs:
            return _attach(remote, [*JOB_RUNNER, f"{app}.{service}", "--now"], terminal)
        if jobs and service not in swarm.apps[app].app_services:
            names = ", ".join(dict.fromkeys([*jobs, *swarm.apps[app].app_services]))
            raise BadInput(f"{app} has no job or service {service}", f"choose one of {names}")
        _require_service(swarm, app, service)
        with about_node(remote.name):
            node.invoke(check_requirements, app)
        compose = ["docker", "compose", "--ansi=never", "--file", naming.running_file_of(app)]
        compose += ["run", "--rm", "--no-deps"]
        if not terminal:
            compose.append("-T")
        if user:
            compose.append(f"--user={user}")
        return _attach(remote, [*compose, service, *command], terminal)


def _jobs_of(node: Node, app: str) -> list[str]:
    with about_node(node.remote.name):
        state = node.query(read_state, app)
    return list(state.jobs) if state else []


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


def _running_container(node: Node, app: str, service: str) -> str:
    """Return the first container of an app's service, once a backup has resumed it. Raise Refused (``no_task``).

    Docker's own command answers several times sooner than the agent or Compose.
    """
    labels = [f"{naming.APP_LABEL}={app}", f"{naming.SERVICE_LABEL}={service}", "com.docker.compose.oneoff=False"]
    command = shell("docker", "ps", "--format={{.Names}} {{.State}}", *(f"--filter=label={label}" for label in labels))
    result = node.remote.run(node.remote.as_root(command))
    if result.returncode:
        raise NodeError(last_line(result.stderr), "rpiomega status")
    states = dict(_CONTAINER.findall(result.stdout.decode(errors="replace")))
    if not states:
        raise Refused("no_task", f"the service {service} of {app} is not running", f"rpiomega ps {app}")
    container = min(states)
    if states[container] == "paused":
        node.invoke(await_unpaused, app)
    return container


def _attach(remote: Remote, command: Sequence[str], terminal: bool) -> int:
    return remote.attach(shell("sh", "-c", remote.as_root(shell("exec", *command))), terminal=terminal)
