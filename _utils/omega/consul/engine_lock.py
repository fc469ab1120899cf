"""
One manager at a time: what a manager of the swarm does around a stop of its own engine.

All managers may want to restart their engines at the same moment: a new setting or release, applied everywhere at
once. Each takes a lock in Consul, looks whether the swarm keeps its quorum meanwhile, acts, and gives the lock back
only when the swarm calls it reachable again. A Consul server is also a container of that engine, so it takes its turn
among the servers too (`omega.consul.restart`), and the lock's session must outlive the agent it was made through: it
has no health check, and a TTL longer than a restart.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import urlsplit

from omega.consul import client as consul_client
from omega.consul import lock as consul_lock
from omega.consul import restart
from omega.consul.client import Client, ConsulError
from omega.consul.policies import SWARM
from omega.core import dockerd, quorum
from omega.core.polling import until_clear
from omega.docker import engine, service

LOCK = SWARM + "engine"
TTL = 300
WAIT = 1800  # seconds for one's turn: others may be upgrading from a slow card
SPARE_TIMEOUT = 120
BACK_TIMEOUT = 180

Managers = dict[str, tuple[str, bool]]  # {ID: (hostname, reachable)}


def in_turn(
    node: str,
    act: Callable[[], str | None],
    consul: Callable[[], Client],
    base_url: str = engine.SOCKET,
    wait: float = WAIT,
) -> str | None:
    """
    Call `act`, which stops the engine and starts it again, when the swarm can do without this node.

    An engine that does not answer has nothing to protect: `act` is called at once. A worker, or a node in no swarm,
    takes its turn among Consul's servers only, if it is one. salt-ssh brings neither Docker's SDK nor py-consul: there
    such a node needs no turn if it has no Consul agent, and a manager among others is left alone.

    :param node: this node's name
    :param act: called without arguments; returns what went wrong in words, or None
    :param consul: called without arguments, gives a client of this node's agent
    :param base_url: the engine's socket
    :param wait: seconds to wait for the turn
    :return: what went wrong in words, or None
    """
    try:
        swarm = _swarm(base_url)
    except engine.EngineError as error:
        return f"the engine of {node} was left alone: {error}"
    if swarm is None:
        return act()
    active = dockerd.swarm_state(swarm) == "active"
    before = True
    try:
        if not active or not swarm.get("ControlAvailable") or _alone(swarm):
            return _among_servers(consul, node, act, base_url)
        client = consul()
        client.wait_ready(SPARE_TIMEOUT)
        with consul_lock.hold(client, LOCK, node, ttl=TTL, wait=wait, checks=[]) as lock:
            problem = _spared(node, base_url)
            if problem:
                return problem
            lock.verify()
            before = False
            problem = _restarted(client, node, act, base_url) or _back(node, base_url)
            if problem is None:
                client.wait_ready(BACK_TIMEOUT)
            return problem
    except ConsulError as error:
        what = "was left alone, because it could not take its turn" if before else "restarted, and Consul is not back"
        hint = f"run `rpiomega bootstrap {node}`" if error.kind == "missing" else "see `docker logs rpiomega-consul`"
        problem = f"the engine of {node} {what}: {error}; {hint}, then apply again"
        return problem if before else _with_engine(node, base_url, problem)
    except engine.SdkError as error:
        return f"the engine of {node} was left alone: {error}, then apply again"


def _alone(swarm: Mapping[str, Any]) -> bool:
    """Return whether a manager is the only one. Without a leader /info counts no managers; it still lists them."""
    return (swarm.get("Managers") or len(swarm.get("RemoteManagers") or ()) or 1) == 1


def restart_unhealthy(node: str, consul: Callable[[], Client], base_url: str = engine.SOCKET) -> str | None:
    """
    Restart this host's engine if it is no working member of the swarm (any more). The swarm's quorum does not need it
    then, but Consul's may. Returns what went wrong in words, or None.

    :param consul: as for `in_turn`
    """
    try:
        name = engine.info(base_url, timeout=30).get("Name")
        if name != os.uname().nodename:
            return f"the engine at {base_url} is that of {name}"
        problem = _among_servers(consul, node, service.Service().restart, base_url)
        if problem is None:
            consul().wait_ready(BACK_TIMEOUT)
        return problem
    except (ConsulError, engine.EngineError) as error:
        return str(error)


def _restarted(client: Client, node: str, act: Callable[[], str | None], base_url: str) -> str | None:
    """Call `act` in this node's turn among Consul's servers; return what went wrong, or None."""
    results = []

    def watched() -> str | None:
        results.append(act())
        return results[-1]

    problem = restart.in_turn(client, node, watched)[0]
    # Consul's server is a container of this engine: if the server is not back, the engine may be the cause.
    return _with_engine(node, base_url, problem) if problem and results == [None] else problem


def _with_engine(node: str, base_url: str, problem: str) -> str:
    """Return the text of a problem after a restart; if the engine reports an error, with that error before it."""
    try:
        error = engine.info(base_url, timeout=30)["Swarm"].get("Error")
        cause = f"says of its swarm: {error}" if error else ""
    except engine.AbsentError:
        cause = f"does not answer ({service.Service().last_error() or 'its log names no error'})"
    except engine.EngineError as error:
        cause = f"is not well: {error}"
    if not cause:
        return problem
    return f"the Docker Engine of {node} {cause}; see `journalctl -u docker` on {node}. So {problem}"


def _among_servers(consul: Callable[[], Client], node: str, act: Callable[[], str | None], base_url: str) -> str | None:
    """Call `act` in this node's turn among Consul's servers, or at once if there is no Consul."""
    client = None
    try:
        client = consul()
        client.leader()
    except ConsulError as error:
        # salt-ssh brings no py-consul, and sets up boards that have no Consul.
        if error.kind == "unreachable" or (error.kind == "missing" and not _agent_listens()):
            return act()
        if client is None or error.kind == "missing":
            raise
    return _restarted(client, node, act, base_url)


def _agent_listens() -> bool:
    """Tell whether anything takes connections where this node's Consul agent would."""
    agent = urlsplit(consul_client.DEFAULT_URL)
    try:
        socket.create_connection((agent.hostname, agent.port), consul_client.CONNECT_TIMEOUT).close()
    except ConnectionRefusedError:
        return False
    except OSError:
        return True  # a frozen agent may be there
    return True


def _swarm(base_url: str) -> dict[str, Any] | None:
    """Return what the engine says of its swarm; None if no engine answers.

    :raises omega.docker.engine.EngineError: it is unknown whether this node is a manager
    """
    try:
        return engine.info(base_url)["Swarm"]
    except engine.AbsentError:
        return None


def _spared(node: str, base_url: str) -> str | None:
    """Wait until the other managers are a quorum without this one; return what went wrong, or None."""
    return _wait(SPARE_TIMEOUT, base_url, _can_be_spared, f"the engine of {node} was left alone: {{}}")


def _back(node: str, base_url: str) -> str | None:
    """Wait until the swarm reaches this manager again; return what went wrong, or None."""
    text = f"{node} restarted its engine, but does not work as a manager again yet: {{}}"
    problem = _wait(BACK_TIMEOUT, base_url, _is_back, text)
    return problem and _with_engine(node, base_url, problem)


def _can_be_spared(me: str, managers: Managers) -> str | None:
    """Return why the swarm cannot do without the manager `me`, or None.

    :param me: this node's ID in the swarm
    :param managers: ``{ID: (hostname, reachable)}``; a node that was reinstalled is there twice under one hostname
    """
    lost = [node for node, (_, reachable) in managers.items() if not reachable]
    left = len(managers) - len(lost) - (me not in lost)
    # Two managers have no quorum without each other. While both are up, a restart is only a short outage.
    if quorum.has_quorum(left, len(managers)) or (len(managers) == 2 and not lost):
        return None
    names = ", ".join(sorted(managers[node][0] for node in lost))
    return f"the swarm would lose its quorum, because {names} cannot be reached; bring it back, apply again"


def _is_back(me: str, managers: Managers) -> str | None:
    reached = managers.get(me, ("", False))[1]
    return None if reached else "the others do not reach it; see `docker node ls`, `journalctl -u docker`"


def _wait(timeout: float, base_url: str, judge: Callable[[str, Managers], str | None], text: str) -> str | None:
    problem = until_clear(lambda: _ask(base_url, judge), timeout)
    return text.format(f"{problem} (waited {timeout} s)") if problem else None


def _ask(base_url: str, judge: Callable[[str, Managers], str | None]) -> str | None:
    try:
        client = engine.connect(base_url, timeout=30)
        with engine.asking("the engine does not say who manages the swarm"):
            me = client.info()["Swarm"]["NodeID"]
            nodes = [node.attrs for node in client.nodes.list(filters={"role": "manager"})]
    except engine.SdkError:
        raise
    except engine.EngineError as error:
        return str(error)
    return judge(me, {node["ID"]: (_hostname(node), _reachable(node)) for node in nodes})


def _hostname(node: Mapping[str, Any]) -> str:
    # A node that has joined and not yet reported has no description.
    return (node.get("Description") or {}).get("Hostname") or node["ID"]


def _reachable(node: Mapping[str, Any]) -> bool:
    # The stale entry of a reinstalled node stays "reachable", because its address answers; its state is "down".
    status = node.get("ManagerStatus") or {}
    return status.get("Reachability") == "reachable" and node["Status"]["State"] == "ready"
