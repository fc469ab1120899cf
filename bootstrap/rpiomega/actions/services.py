"""Lists the swarm's services, reads their logs, and runs commands in their containers."""

from __future__ import annotations

import difflib
import math
import re
import sys
from collections.abc import Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from omega.core.service_data import ANONYMOUS, MISSING, Data
from rpiomega.actions.managers import query_manager
from rpiomega.errors import BadInput, Refused
from rpiomega.node.steps.service_list import ListServices, NodeDetails, ServiceDetails, Task
from rpiomega.node.steps.services import Service
from rpiomega.remote import boundary, report
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Remote, SshError, classify, shell
from rpiomega.site import Site

# Seconds without output until `logs` gives up: Docker waits indefinitely for a node that has lost its power.
LOG_TIMEOUT = 60.0
LOG_TIMEOUT_NODE_DOWN = 10.0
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
_RESET = "\x1b[0m"


@dataclass(frozen=True)
class Swarm:
    """The services by name and the nodes by NodeID, as `manager` lists them."""

    site: Site
    manager: Remote
    services: dict[str, ServiceDetails]
    nodes: dict[str, NodeDetails]

    def node_name(self, node_id: str) -> str:
        """Return the name of the site's node at the address of a NodeID, or else the NodeID.

        The hostname is not used, because a worker can report that of another node.
        """
        address = self.nodes[node_id].address if node_id in self.nodes else None
        return next((name for name, node in self.site.nodes.items() if node.address == address), node_id)

    def node_names(self, node_ids: Iterable[str]) -> list[str]:
        """Return `node_name` of each NodeID, sorted and without duplicates."""
        return sorted({self.node_name(node_id) for node_id in node_ids})

    def resolve(self, name: str) -> str:
        """Return the full name of a service, given with or without the prefix of its stack.

        :raises BadInput: no service has this name, or several have it
        """
        if name in self.services:
            return name
        short = {full: full.removeprefix(f"{service.state.stack}_") for full, service in self.services.items()}
        matches = sorted(full for full in short if short[full] == name)
        if len(matches) > 1:
            raise BadInput(f"{name} matches several services: {', '.join(matches)}", "use the full name")
        if not matches:
            stacks = [service.state.stack for service in self.services.values()]
            if name in stacks:
                raise BadInput(f"{name} is a stack, not a service", f"`rpiomega ps {name}` lists its services")
            similar = difflib.get_close_matches(name, [*short, *short.values(), *stacks], n=1)
            hint = f"did you mean `{similar[0]}`?" if similar else "`rpiomega ps` lists the services"
            raise BadInput(f"there is no service {name}", hint)
        return matches[0]


def read_swarm(session: Session) -> Swarm:
    """Query the first available manager, in one SSH job. Raise Refused (``no_manager``)."""
    session.require_swarm()
    _, manager, listed = query_manager(session, ListServices())
    return Swarm(session.site, manager.remote, listed.services, listed.nodes)


def rows(swarm: Swarm, name: str | None = None) -> list[dict[str, Any]]:
    """Return a dict for each service, sorted by name; docs/reference/commands.md describes the keys.

    :param name: a stack or a service; default: all services
    :raises BadInput: see `Swarm.resolve`
    """
    names = list(swarm.services)
    if name:
        names = [each for each in names if swarm.services[each].state.stack == name] or [swarm.resolve(name)]
    return [_row(swarm, each) for each in sorted(names)]


def _row(swarm: Swarm, name: str) -> dict[str, Any]:
    service = swarm.services[name]
    state = service.state
    return {
        "name": name,
        "stack": state.stack,
        "running": state.running,
        "desired": state.desired,
        "nodes": swarm.node_names(state.nodes),
        "urls": [f"https://{host}" for host in state.hosts],
        "ports": list(_published_ports(swarm, service)),
        "data": [_data_location(swarm, state, data) for data in state.data],
        "error": state.error,
    }


def _published_ports(swarm: Swarm, service: ServiceDetails) -> Iterator[str]:
    """Yield ADDRESS:PORT for each node that runs a task; for a port of the routing mesh, for one node at home."""
    site = swarm.site
    running = [site.nodes[name] for name in swarm.node_names(service.state.nodes) if name in site.nodes]
    at_home = [node for node in running if not node.is_remote] or [site.nodes[swarm.manager.name]]
    for port in service.state.ports:
        suffix = "" if port.protocol == "tcp" else f"/{port.protocol}"
        for node in at_home[:1] if port.on_all_nodes else running:
            yield f"{node.host if node.is_remote else node.address}:{port.number}{suffix}"


def _data_location(swarm: Swarm, service: Service, data: Data) -> dict[str, Any]:
    """Return where a mount's data is: on the node with its label, or if it is not pinned, where the tasks run."""
    node_ids, missing = service.nodes, False
    if data.kind != ANONYMOUS and data.label in service.pins:
        labels = {node_id: node.data[data.label] for node_id, node in swarm.nodes.items() if data.label in node.data}
        node_ids, missing = list(labels), all(value == MISSING for value in labels.values())
    nodes = swarm.node_names(node_ids)
    return {"kind": data.kind, "source": data.source, "target": data.target, "nodes": nodes, "missing": missing}


def logs(session: Session, name: str, options: Sequence[str], follow: bool) -> Generator[bytes, None, None]:
    """Yield the log lines of all tasks of a service. They are untrusted: print them with `log_text`.

    Closing the generator ends the command on the manager.

    :param options: of ``docker service logs``
    :raises Refused: ``incomplete_logs``
    """
    swarm = read_swarm(session)
    name, manager = swarm.resolve(name), swarm.manager
    service = swarm.services[name]
    node_ids = {task.node_id for task in service.tasks}
    down = swarm.node_names(node_id for node_id in node_ids if node_id in swarm.nodes and swarm.nodes[node_id].down)
    session.warn(*(f"warning: {node} is down: the logs of its tasks are missing" for node in down))
    timeout = LOG_TIMEOUT_NODE_DOWN if down else LOG_TIMEOUT

    command = ["docker", "service", "logs", *options]
    if follow:
        command.append("--follow")
    if service.tty:
        command.append("--raw")  # Docker refuses any other format
    process = manager.start(manager.as_root(LOG_SCRIPT.format(command=shell(*command, name))), read_only=True)
    output = boundary.Output(process, manager.name, math.inf if follow else timeout, sys.maxsize)
    try:
        for line in filter(None, output.lines()):
            yield line
            output.reset_timeout()
    except SshError as error:
        if error.kind != "timeout":
            raise
        cause = f"no output for {timeout:.0f} s from {', '.join(down or swarm.node_names(node_ids))}"
        raise Refused("incomplete_logs", f"the logs of {name} are incomplete: {cause}", "rpiomega status") from None
    finally:
        manager.hang_up()
        output.abort()
        manager.ended(process)
    if process.returncode == 255:
        raise classify(output.stderr.decode(errors="replace"), manager.at, session.pool.settings)
    if process.returncode:
        cause = f"Docker on {manager.name} exited with code {process.returncode}"
        raise Refused("incomplete_logs", f"the logs of {name} are incomplete: {cause}", "see the last line of output")


def log_text(line: bytes, colours: bool) -> str:
    """Return a log line with its control characters escaped.

    :param colours: keep the line's colours, and reset them at its end; otherwise remove them
    """
    parts = _COLOUR.split(line.decode(errors="backslashreplace").rstrip("\r"))
    parts[::2] = map(report.escaped, parts[::2])
    if colours and len(parts) > 1:
        return "".join(parts) + _RESET
    return "".join(parts[::2])


def choose_task(swarm: Swarm, name: str, node: str | None = None) -> tuple[str, Task]:
    """Return a running task of a service, and its node. Nodes at home come first, and of those the managers.

    :param node: consider only this node
    :raises Refused: ``no_task``
    """
    service, nodes = swarm.services[name], swarm.site.nodes
    running = [task for task in service.tasks if task.running and task.node_id in service.state.nodes]
    if not running:
        cause = f": {service.state.error}" if service.state.error else ""
        raise Refused("no_task", f"{name} has no running task{cause}", f"rpiomega logs {name}")
    located = [(swarm.node_name(task.node_id), task) for task in running]
    candidates = [(at, task) for at, task in located if at in nodes and node in (None, at)]
    if not candidates:
        message = f"{name} runs on {', '.join(swarm.node_names(service.state.nodes))}"
        hint = "choose one of these with --node" if node else "rpiomega status"
        raise Refused("no_task", f"{message}, not on {node or 'a node of the site file'}", hint)
    return min(candidates, key=lambda pair: (nodes[pair[0]].is_remote, "manager" not in nodes[pair[0]].roles, pair[0]))


def execute(
    session: Session, name: str, command: Sequence[str], node: str | None, user: str | None, terminal: bool
) -> int:
    """Run a command in a container of a service, with this program's standard streams; return its exit code.

    :param node: the node whose task to use; default: see `choose_task`
    :param user: USER[:GROUP] in the container; default: that of the service
    :param terminal: allocate a pseudo-terminal
    """
    swarm = read_swarm(session)
    node, task = choose_task(swarm, swarm.resolve(name), node)
    remote = swarm.manager if node == swarm.manager.name else session.node(node).remote
    docker = ["docker", "exec", "--interactive"]
    if terminal:
        docker.append("--tty")
    if user:
        docker.append(f"--user={user}")
    script = remote.as_root(shell("exec", *docker, task.container, *command))
    return remote.attach(shell("sh", "-c", script), terminal=terminal)
