"""
Rolling restart of the managers' Docker Engines: one at a time, and only while the swarm keeps its quorum.

A new release or setting makes all managers restart their engines in the same apply. Each manager acquires a lock in
Consul, checks that the quorum survives without it, restarts, and releases the lock only when it is reachable again. A
Consul server is a container on that engine, so the restart also takes Consul's restart lock
(`omega.cluster.consul.restart`). The lock's session must outlive the local agent: it has no health check, and its TTL
is longer than a restart.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Mapping
from typing import Any

from omega.board.docker import engine, service
from omega.cluster.consul import client as consul_client
from omega.cluster.consul import lock as consul_lock
from omega.cluster.consul import restart as consul_restart
from omega.cluster.consul.client import Client, ConsulError
from omega.cluster.consul.policies import SWARM
from omega.system import consul_agent, dockerd, quorum
from omega.system.polling import until_clear

LOCK = SWARM + "engine"
TTL = 300
LOCK_TIMEOUT = 1800  # seconds; the holder may be upgrading Docker on a slow SD card
QUORUM_TIMEOUT = 120
REJOIN_TIMEOUT = 180

Managers = dict[str, tuple[str, bool]]  # {NodeID: (hostname, reachable)}; a reinstalled node has two entries
Restart = Callable[[], "str | None"]  # stops and starts the engine; returns an error message or None
ManagerCheck = Callable[[str, Managers], "str | None"]  # takes this node's ID; returns a problem or None


def with_lock(
    node: str, restart: Restart, consul: Callable[[], Client], base_url: str = engine.SOCKET, wait: float = LOCK_TIMEOUT
) -> str | None:
    """
    Call `restart` once the swarm and Consul can tolerate the loss of this node.

    An engine that is not running restarts immediately. A worker, a single manager or a node outside the swarm needs
    only Consul's restart lock. Under salt-ssh, which has neither the Docker SDK nor py-consul, such a node restarts
    only if it has no Consul agent, and one of several managers does not restart.

    :param node: name of this node
    :param restart: stops and starts the engine; returns an error message or None
    :param consul: creates a client for the local agent
    :param base_url: the engine's socket
    :param wait: seconds to wait for the lock
    :return: an error message, or None
    """
    not_restarted = f"the engine of {node} was not restarted"
    try:
        swarm = _swarm_info(base_url)
    except engine.EngineError as error:
        return f"{not_restarted}: {error}"
    if swarm is None:
        return restart()
    active = dockerd.swarm_state(swarm) == "active"
    restarted = False
    try:
        if not active or not swarm.get("ControlAvailable") or _is_only_manager(swarm):
            return _restart_with_optional_consul(consul, node, restart, base_url)
        client = consul()
        client.wait_ready(QUORUM_TIMEOUT)
        with consul_lock.hold(client, LOCK, node, ttl=TTL, wait=wait, checks=[]) as lock:
            problem = _poll_managers(base_url, _quorum_problem, QUORUM_TIMEOUT)
            if problem:
                return f"{not_restarted}: {problem}"
            lock.verify()
            restarted = True
            problem = _restart_with_consul(client, node, restart, base_url) or _wait_rejoined(node, base_url)
            if problem is None:
                client.wait_ready(REJOIN_TIMEOUT)
            return problem
    except ConsulError as error:
        hint = f"see `docker logs {consul_agent.CONTAINER}`"
        if error.kind == "missing":
            hint = f"run `rpiomega bootstrap {node}`"
        elif error.kind == "denied":  # the master has already applied the node's new role, or not yet
            hint = f"if the role of {node} has changed, apply that change before the change to Docker"
        if not restarted:
            return f"{not_restarted}, because the restart lock is unavailable: {error}; {hint}, then apply again"
        problem = f"the engine of {node} restarted, but Consul is not back: {error}; {hint}, then apply again"
        return _add_engine_error(node, base_url, problem)
    except engine.SdkError as error:
        return f"{not_restarted}: {error}, then apply again"


def restart_unhealthy(node: str, consul: Callable[[], Client], base_url: str = engine.SOCKET) -> str | None:
    """
    Restart the local engine when it is not a working swarm member. Only Consul's quorum needs protection then.

    :param consul: creates a client for the local agent
    :return: an error message, or None
    """
    try:
        name = engine.info(base_url, timeout=30).get("Name")
        if name != os.uname().nodename:
            return f"the engine at {base_url} belongs to another host, {name}"
        problem = _restart_with_optional_consul(consul, node, service.DockerUnit().restart, base_url)
        if problem is None:
            consul().wait_ready(REJOIN_TIMEOUT)
        return problem
    except (ConsulError, engine.EngineError) as error:
        return str(error)


def _restart_with_optional_consul(
    consul: Callable[[], Client], node: str, restart: Restart, base_url: str
) -> str | None:
    """Call `restart` under Consul's restart lock, or immediately if this node runs no Consul agent."""
    client = None
    try:
        client = consul()
        client.leader()
    except ConsulError as error:
        # salt-ssh has no py-consul, and provisions boards that have no Consul.
        if error.kind == "unreachable" or (error.kind == "missing" and not _agent_listens()):
            return restart()
        if client is None or error.kind == "missing":
            raise
    return _restart_with_consul(client, node, restart, base_url)


def _restart_with_consul(client: Client, node: str, restart: Restart, base_url: str) -> str | None:
    """Call `restart` under Consul's restart lock; return an error message or None."""
    succeeded = False

    def restart_and_record() -> str | None:
        nonlocal succeeded
        problem = restart()
        succeeded = problem is None
        return problem

    problem, _ = consul_restart.with_lock(client, node, restart_and_record)
    # The Consul server is a container on this engine: if the server does not return, the engine may be the cause.
    return _add_engine_error(node, base_url, problem) if problem and succeeded else problem


def _add_engine_error(node: str, base_url: str, problem: str) -> str:
    """Prefix `problem` with the engine's own error, if it has one."""
    try:
        swarm_error = engine.info(base_url, timeout=30)["Swarm"].get("Error")
        cause = f"reports a swarm error: {swarm_error}" if swarm_error else ""
    except engine.AbsentError:
        cause = f"does not respond ({service.DockerUnit().last_error() or 'no error in its log'})"
    except engine.EngineError as error:
        cause = f"is unhealthy: {error}"
    if not cause:
        return problem
    return f"the Docker Engine of {node} {cause}; see `journalctl -u docker` on {node}. As a result, {problem}"


def _agent_listens() -> bool:
    """Return whether the Consul agent may be listening on its socket."""
    try:
        with socket.socket(socket.AF_UNIX) as probe:
            probe.settimeout(consul_client.CONNECT_TIMEOUT)
            probe.connect(consul_agent.SOCKET)
    except (FileNotFoundError, ConnectionRefusedError):
        return False
    except OSError:
        return True  # possibly a frozen agent
    return True


def _swarm_info(base_url: str) -> dict[str, Any] | None:
    """
    Return the `Swarm` section of the engine's /info, or None if no engine is running.

    :raises omega.board.docker.engine.EngineError: the engine runs but fails, so this node may be a manager
    """
    try:
        return engine.info(base_url)["Swarm"]
    except engine.AbsentError:
        return None


def _is_only_manager(swarm: Mapping[str, Any]) -> bool:
    """Return whether the swarm has a single manager. Without a leader, /info counts 0 managers but still lists them."""
    return (swarm.get("Managers") or len(swarm.get("RemoteManagers") or ()) or 1) == 1


def _wait_rejoined(node: str, base_url: str) -> str | None:
    """Wait until this manager is reachable again; return an error message or None."""
    problem = _poll_managers(base_url, _reachability_problem, REJOIN_TIMEOUT)
    if not problem:
        return None
    return _add_engine_error(
        node, base_url, f"{node} restarted its engine, but is not a working manager yet: {problem}"
    )


def _quorum_problem(node_id: str, managers: Managers) -> str | None:
    """Return why the swarm cannot tolerate the loss of the manager `node_id`, or None."""
    unreachable = [manager for manager, (_, reachable) in managers.items() if not reachable]
    remaining = len(managers) - len({node_id, *unreachable})
    # Two managers have no quorum without each other. While both are up, a restart is only a short outage.
    if quorum.has_quorum(remaining, len(managers)) or (len(managers) == 2 and not unreachable):
        return None
    names = ", ".join(sorted(managers[manager][0] for manager in unreachable))
    return f"the swarm would lose its quorum, because {names} cannot be reached; bring it back and apply again"


def _reachability_problem(node_id: str, managers: Managers) -> str | None:
    _, reachable = managers.get(node_id, ("", False))
    return None if reachable else "the other managers cannot reach it; see `docker node ls`, `journalctl -u docker`"


def _poll_managers(base_url: str, check: ManagerCheck, timeout: float) -> str | None:
    """Poll the swarm's managers until `check` finds no problem; return the problem that remains after `timeout`."""

    def probe() -> str | None:
        try:
            client = engine.connect(base_url, timeout=30)
            with engine.api_errors("cannot list the swarm's managers"):
                node_id = client.info()["Swarm"]["NodeID"]
                nodes = [node.attrs for node in client.nodes.list(filters={"role": "manager"})]
        except engine.SdkError:
            raise
        except engine.EngineError as error:
            return str(error)
        return check(node_id, {node["ID"]: (_hostname(node), _reachable(node)) for node in nodes})

    problem = until_clear(probe, timeout)
    return f"{problem} (waited {timeout} s)" if problem else None


def _hostname(node: Mapping[str, Any]) -> str:
    # A node has no description until its first report after joining.
    return (node.get("Description") or {}).get("Hostname") or node["ID"]


def _reachable(node: Mapping[str, Any]) -> bool:
    # The stale entry of a reinstalled node stays "reachable", because its address responds, but its state is "down".
    status = node.get("ManagerStatus") or {}
    return status.get("Reachability") == "reachable" and node["Status"]["State"] == "ready"
