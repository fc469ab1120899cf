"""
Starts, lists and removes the sealed copies of this node.

A copy runs like an app that is not installed: no supervisor, update, replication or health check knows it. Its marker
in `layout.SEALED_COPIES` exists from before its first file until after its last, so `expiry` finds any leftovers.
"""

from __future__ import annotations

import contextlib
import json
import os
import time
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from urllib.parse import quote

from omega.apps.model import naming
from omega.apps.model.state import DOWN, FINISHED, ServiceState
from omega.apps.model.version import AppVersion
from omega.apps.run import docker_api, readiness
from omega.apps.run.docker_api import engine
from omega.apps.run.runtime import App
from omega.apps.run.startup import Startup, WaitPolicy
from omega.apps.sealed import network
from omega.apps.sealed.definition import HOST
from omega.system import files, layout, netns, units
from omega.system.errors import Failure, Refused
from omega.system.schema import Name, Timestamp

LIFETIME = 3600  # seconds


@dataclass(frozen=True)
class Term:
    """Keeps a copy of `app`, from its backup of `backup_time`, until it `expires`. It is in /run, so a boot ends it."""

    app: Name
    backup_time: Timestamp
    expires: Timestamp


@dataclass(frozen=True)
class CopyState:
    """A copy that `rpiomega try` has left running."""

    term: Term
    services: dict[Name, ServiceState]


def names() -> list[str]:
    """Return the copies of which anything exists."""
    with contextlib.suppress(FileNotFoundError):
        return sorted(filter(naming.is_sealed, os.listdir(layout.SEALED_COPIES)))
    return []


def states() -> list[CopyState]:
    """Return the state of each copy that has a term."""
    found = []
    for name in names():
        term = read_term(name)
        version = running_version(name)
        if term and version:
            services = App(name).service_states(version)
            del services[HOST]
            found.append(CopyState(term, services))
    return found


def running_version(name: str) -> AppVersion | None:
    """Return the version with which a copy was started."""
    text = files.read(naming.running_file_of(name))
    return AppVersion.from_text(text) if text else None


def read_term(name: str) -> Term | None:
    """Return the term of a copy; None while it is being created, and for leftovers."""
    text = files.read(term_file(name))
    return Term(**json.loads(text)) if text else None


def term_file(name: str) -> str:
    """Return the path of a copy's `Term`."""
    return f"{App(name).runtime}/term.json"


def keep(name: str, app: str, backup_time: float) -> None:
    """Let a copy outlast `created` by LIFETIME."""
    term = Term(app, backup_time, time.time() + LIFETIME)
    files.write(term_file(name), json.dumps(asdict(term)), 0o600)


@contextlib.contextmanager
def created(name: str) -> Iterator[App]:
    """Yield a new copy with an empty folder, in place of an earlier one. Then remove it, unless `keep` was called."""
    copy = App(name)
    with copy.locked():
        remove(copy)
        os.makedirs(f"{layout.SEALED_COPIES}/{name}")
        files.sync_folder(layout.SEALED_COPIES)
        try:
            os.makedirs(copy.folder, 0o700)
            network.create(name)
            yield copy
        finally:
            if not read_term(name):
                remove(copy)


def start(original: AppVersion, version: AppVersion, timeout: float) -> None:
    """
    Start a copy. Wait until its services are ready, and until it serves the pages that the live app serves.

    :param version: `definition.sealed` of the `original`
    :param timeout: seconds; a copy that shows signs of work gets LIFETIME more
    :raises Failure: it does not start; Refused (``no_memory``) if its memory limit is to blame
    """
    deadline = time.monotonic() + timeout + LIFETIME

    def sleep(seconds: float) -> None:
        if copy.is_lock_wanted():
            raise Failure("another command has ended it")
        if time.monotonic() > deadline:  # during a drill, the node's backups wait
            raise Failure(f"it is still starting after {units.age(timeout + LIFETIME)}")
        time.sleep(seconds)

    live = App(original.name)
    pages = readiness.working_pages(live, live.installed() or original, original)
    copy = App(version.name, sleep)
    docker_api.restore_supervisor_image()
    copy.start(version, [HOST])
    host = readiness.inspect_containers(copy)[version.endpoint(HOST)[0]]
    finished = copy.finished(version)
    services = [name for name in version.services if name != HOST and name not in finished]
    try:
        with netns.entered(host["NetworkSettings"]["SandboxKey"]):  # the node itself cannot reach a copy
            Startup(copy, version, WaitPolicy(timeout, while_working=True, fails_if_hung=True), services, pages).run()
    except Failure as error:
        if any(container["State"]["OOMKilled"] for container in readiness.inspect_containers(copy).values()):
            raise Refused("no_memory", "the copy needs more memory than the node can spare") from error
        raise
    # Without its published ports, a server that exits with 0 would pass for a job.
    for name, state in copy.service_states(version).items():
        is_server = name != HOST and original.services[name].get("ports")
        if state.state == DOWN or (is_server and state.state == FINISHED):
            raise Failure(f"service {name} has ended")


def end(app: str) -> bool:
    """Remove the copy that `rpiomega try` has started of an app. Return whether there was one."""
    copy = App(naming.TRY_PREFIX + app)
    if copy.name not in names():
        return False
    with copy.locked():
        remove(copy)
    return True


def remove(copy: App) -> None:
    """Remove all that exists of a copy. The caller holds its lock."""
    if not naming.is_sealed(copy.name):
        raise ValueError(f"{copy.name} is not a sealed copy")
    files.remove(term_file(copy.name))
    files.remove_tree(naming.gate_of(copy.name))
    remove_containers(copy)
    for volume in engine("GET", "/volumes")["Volumes"] or []:
        if (volume["Labels"] or {}).get(naming.APP_LABEL) == copy.name:
            engine("DELETE", f"/volumes/{quote(volume['Name'])}")
    _remove_network(copy.name)
    files.remove(naming.running_file_of(copy.name))
    files.remove_tree(copy.folder)
    files.remove_tree(f"{layout.SEALED_COPIES}/{copy.name}")


def remove_containers(copy: App) -> None:
    """Kill and remove the containers of a copy."""
    for container in docker_api.containers(f"{naming.APP_LABEL}={copy.name}"):
        engine("DELETE", f"/containers/{container['Id']}?force=true&v=true")


def _remove_network(name: str) -> None:
    for found in engine("GET", "/networks"):
        if found["Name"] != name:
            continue
        path = f"/networks/{found['Id']}"
        for proxy in engine("GET", path)["Containers"].values():
            with contextlib.suppress(docker_api.AppError):  # Swarm has just removed the route's task
                engine("POST", f"{path}/disconnect", {"Container": proxy["Name"], "Force": True})
        engine("DELETE", path)
    network.remove(name)
