"""`rpiomega logs`: reads the logs of an app on its node, and those of a stack's service on a manager."""

from __future__ import annotations

import math
import re
import sys
from collections.abc import Generator, Iterator, Sequence
from dataclasses import dataclass

from omega.apps.model import naming
from omega.apps.model.state import DOWN
from omega.apps.run.control import read_state
from omega.apps.run.jobs import log_file
from omega.cluster.services.service_list import ServiceDetails
from omega.system.polling import until
from rpiomega.apps import ps
from rpiomega.apps.overview import SwarmOverview, read_swarm_or_nodes, read_swarm_with_new_apps
from rpiomega.errors import BadInput, Refused, about_node
from rpiomega.output import report
from rpiomega.remote import boundary
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Remote, SshError, classify, shell

# Seconds without output until `logs` gives up: Docker waits indefinitely for a node that has lost its power.
LOG_TIMEOUT = 60.0
LOG_TIMEOUT_NODE_DOWN = 10.0
NEW_APP_POLL_INTERVAL = 3.0  # seconds, while `logs --follow` waits for an app's first container
# Without a terminal, sshd does not signal a command when the connection ends, so this script watches its standard
# input. `echo` completes a last line that has no line break.
LOG_SCRIPT = """exec 3<&0
{command} 2>&1 & command=$!
{{ read -r _ <&3; kill $command; }} >/dev/null 2>&1 & watcher=$!
wait $command; code=$?
kill $watcher 2>/dev/null
echo
exit $code"""
JOB_LOG_SCRIPT = 'umask 077 && : >> "$0" && exec tail "$@" "$0"'  # a job that has not run here has no file yet
_COLOUR = re.compile(r"(\x1b\[[0-9;]*m)")  # ECMA-48: Select Graphic Rendition
# The last line of `docker service logs` (swarmkit, manager/logbroker/subscription.go).
_MISSING_LOGS = re.compile(
    rb"error from daemon in stream: .* following reasons: ((?:node \S+ is not available(?:, )?)+)"
)
_RESET = "\x1b[0m"


@dataclass(frozen=True)
class _LogSource:
    """The `command` that prints the logs of `name` on `remote`. They come from `nodes`, of which some may be `down`."""

    name: str
    remote: Remote
    command: list[str]
    nodes: list[str]
    down: Sequence[str] = ()


def read(session: Session, name: str, options: Sequence[str], follow: bool) -> Generator[bytes]:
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


def read_job(session: Session, app: str, job: str, tail: int | None, follow: bool) -> Generator[bytes]:
    """Like `read`, for the output of a scheduled job on its app's present node. Raise BadInput."""
    swarm = read_swarm_or_nodes(session, app)
    if app not in swarm.apps:
        raise BadInput(f"there is no app {app}", "`rpiomega ps` lists the apps and their jobs")
    remote = swarm.connect(session, swarm.node_of(app) or swarm.placement.app_node(app))
    with about_node(remote.name):
        state = Node(remote).query(read_state, app)
    if not state or job not in state.jobs:
        raise BadInput(f"{app} has no job {job}", f"`rpiomega ps {app}` lists its jobs")
    options = [f"--lines={'+1' if tail is None else tail}"]
    if follow:
        options.append("--follow=name")
    command = ["sh", "-c", JOB_LOG_SCRIPT, log_file(app, job), *options]
    yield from _read_logs(session, swarm, _LogSource(f"job {job}", remote, command, [remote.name]), follow)


def _wait_for_container(session: Session, app: str, service: str) -> None:
    """Wait until a new app has started this service, or any, since Compose would end at once without a container."""

    def has_started() -> bool:
        swarm = read_swarm_with_new_apps(session)
        if app not in swarm.apps:
            raise Refused("not_deployed", f"{app} was not deployed", "see the output of `rpiomega deploy`")
        if app not in swarm.new_apps:
            return True
        states = ps.rows(session, swarm, app)[0]["services"]
        return any(state != DOWN for name, state in states.items() if service in ("", name))

    # The deployment has the timeouts.
    until(has_started, math.inf, f"{app} to start", pause=NEW_APP_POLL_INTERVAL, report=session.warn)


def _app_logs(session: Session, swarm: SwarmOverview, project: str, service: str, options: Sequence[str]) -> _LogSource:
    app = project.removeprefix(naming.TRY_PREFIX)
    remote = swarm.connect(session, swarm.node_of(app) or swarm.placement.app_node(app))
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


def log_text(line: bytes, colours: bool) -> str:
    """Return a log line with its control characters escaped.

    :param colours: keep the line's colours, and reset them at its end; otherwise remove them
    """
    parts = _COLOUR.split(line.decode(errors="backslashreplace").rstrip("\r"))
    parts[::2] = map(report.escaped, parts[::2])
    if colours and len(parts) > 1:
        return "".join(parts) + _RESET
    return "".join(parts[::2])
