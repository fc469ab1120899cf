"""`rpiomega deploy` and `rpiomega rm`. A manager does the work; `omega.swarm.stack.deployed` has the protocol."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from typing import Any

from omega.core import stack_record
from omega.core.stack_record import StackRecord
from rpiomega.actions.build import Builds, collect_images
from rpiomega.actions.managers import connect_manager
from rpiomega.apps import convert
from rpiomega.apps.compose import Project
from rpiomega.errors import BadInput, Refused, about_node, on_interrupt
from rpiomega.node.steps.deployed_stack import SaveStack
from rpiomega.remote.node import Event, Node
from rpiomega.remote.session import Session
from rpiomega.site import Site

INGRESS_STACK = "rpiomega-ingress"  # `ingress.stack` in salt/rpiomega/defaults.yaml
HTTPS_PORTS = (443, 8443, 9443)
# The container ports of common services that do not speak HTTP: SSH, SMTP, DNS, MQTT, MySQL, PostgreSQL, Redis,
# MongoDB.
OTHER_PROTOCOL_PORTS = (22, 25, 53, 1883, 3306, 5432, 6379, 27017)


def deploy(session: Session, project: Project, timeout: int, with_registry_auth: bool) -> None:
    """Deploy a project as a stack, and print its changes and URLs. A dry run prints only the changes.

    :param timeout: seconds to wait for the services
    :param with_registry_auth: send the manager's registry credentials to the nodes
    :raises BadInput: Swarm cannot run the project
    :raises Refused: ``reserved_name``; ``not_deployed``: the manager refused the stack, or has rolled it back; or as
        `Builds.run`
    """
    name, started = project.name, time.monotonic()
    _require_own_stack(session, name)
    stack = convert.convert(project)  # reports errors before the builds, which may take long
    builds = Builds(session, project)
    if builds.specs:
        stack = convert.convert(builds.run())
        with_registry_auth = True
    session.say(*(f"note: {note}" for note in stack.notes))
    record = StackRecord(time.time(), timeout, with_registry_auth, stack.compose, stack.files, stack.private_values)
    text = record.to_text()

    hint = "Unless the deployment was complete, the manager rolls it back: `rpiomega ps` shows the result."
    with on_interrupt("Nothing was changed." if session.dry_run else hint):
        manager_name, manager = _connect(session, SaveStack(name, text))
        if not session.dry_run:
            session.say(f"deploying {name} on {manager_name}")
        arguments = {"name": name, "record": text, "test": session.dry_run}
        result = manager.call("swarm.deploy_stack", arguments, read_only=session.dry_run)
    if "error" in result:
        for service, lines in result["logs"].items():
            session.warn(f"last log lines of {service}:", *(f"  {line}" for line in lines))
        error = Refused("not_deployed", result["error"], subject=project.source)
        error.add_note(result["outcome"])
        raise error
    session.say(*_change_lines(result["changes"], details=session.dry_run))
    session.warn(*(f"warning: {warning}" for warning in result["warnings"]))
    if session.dry_run:
        session.say(f"stack {name} would be deployed" if result["changes"] else f"stack {name} is up to date")
        return
    outcome = f"was deployed in {time.monotonic() - started:.0f} s" if result["changes"] else "is up to date"
    session.say(f"stack {name} {outcome}", *_service_lines(session.site, manager_name, result["services"]))
    builds.collect()


def remove(session: Session, name: str, timeout: int) -> None:
    """Remove a stack after a confirmation, and print where its data stays.

    :param timeout: seconds to wait for the tasks to stop
    :raises Refused: ``reserved_name``
    :raises CallError: ``not_found``: there is no such stack
    """
    if not stack_record.NAME.fullmatch(name):
        raise BadInput(f"invalid stack name {name!r}", "a name has lower-case letters, digits, - and _")
    _require_own_stack(session, name)
    session.require_confirmable()
    _, manager = _connect(session, SaveStack(name, None))
    arguments = {"name": name, "timeout": timeout}
    if session.dry_run or not session.yes:
        plan = manager.call("swarm.remove_stack", arguments, test=True, read_only=True)
        session.say(*(f"would remove {item}" for item in plan["removed"]), *_kept_lines("would keep", plan["kept"]))
        if not session.confirm():
            return
    with on_interrupt("Run the same command again to finish the removal."):
        result = manager.call("swarm.remove_stack", arguments)
    session.say(f"stack {name} was removed", *_kept_lines("kept", result["kept"]))
    collect_images(session, name, {})


def _require_own_stack(session: Session, name: str) -> None:
    session.require_swarm()
    if name == INGRESS_STACK:
        hint = f"use another name; the section `ingress` of {session.site_file} controls this stack"
        raise Refused("reserved_name", f"the stack name {name} is reserved for the ingress", hint)


def _connect(session: Session, commit: SaveStack) -> tuple[str, Node]:
    """Return a manager's name and a connection that runs `commit` on the master when the manager asks for it."""
    name, manager = connect_manager(session)
    master, print_progress = session.master(), manager.on_event

    def on_event(event: Event) -> None:
        if event["event"] == "progress" and event.get("commit"):
            with about_node(session.site.master.name):
                master.step(commit)
        else:
            print_progress(event)

    return name, Node(manager.remote, on_event, session.wait)


def _change_lines(changes: dict[str, dict[str, Any]], details: bool) -> Iterator[str]:
    """Yield a line for each changed object; with `details` also one for each changed field."""
    for name, change in sorted(changes.items()):
        if "new" not in change:
            yield f"~ {name}"
            for key, values in change.items() if details else ():
                yield f"    {key}: {json.dumps(values['old'])} -> {json.dumps(values['new'])}"
        elif change["new"] is None:
            yield f"- {name}"
        else:
            yield f"+ {name}" if change["new"] == "present" else f"+ {name} ({change['new']})"


def _service_lines(site: Site, manager: str, services: dict[str, dict[str, Any]]) -> Iterator[str]:
    """Yield a line for each service, with its nodes and URLs."""
    width = max(map(len, services), default=0)
    for name, service in sorted(services.items()):
        urls = [f"https://{host}" for host in service["hosts"]]
        for port in service["ports"]:
            # The routing mesh answers on every node; a port in host mode only where a task runs.
            nodes = service["nodes"] if port.get("PublishMode") == "host" else [manager]
            urls += [_url(str(site.nodes[node].address), port) for node in nodes if node in site.nodes]
        nodes_text = f"on {', '.join(service['nodes'])}" if service["nodes"] else "no running task"
        yield "  ".join([f"  {name:<{width}}", nodes_text, *urls])


def _url(address: str, port: dict[str, Any]) -> str:
    if port["Protocol"] != "tcp" or port["TargetPort"] in OTHER_PROTOCOL_PORTS:
        scheme = port["Protocol"]
    else:
        scheme = "https" if port["TargetPort"] in HTTPS_PORTS else "http"
    return f"{scheme}://{address}:{port['PublishedPort']}"


def _kept_lines(verb: str, kept: dict[str, list[str]]) -> list[str]:
    return [f"{verb} {data} on {', '.join(nodes) or 'each node that ran its service'}" for data, nodes in kept.items()]
