"""Drains a node, returns it to service, and rebalances services. A swarm manager does the work."""

from __future__ import annotations

from typing import Any

from omega.agent import rpc
from omega.cluster.swarm import calls
from rpiomega.errors import about_node, on_interrupt
from rpiomega.remote.boundary import decode
from rpiomega.remote.managers import connect_manager
from rpiomega.remote.session import Session


def drain(session: Session, node: str, duration: str, reason: str, stop: bool, timeout: int) -> dict[str, Any]:
    """Move a node's services to other nodes.

    :param duration: end the maintenance after this time, such as ``2h``; empty: never
    :param stop: stop the services that no other node can run
    :param timeout: seconds for each service
    :return: the result of `swarm.drain`
    """
    request = rpc.Request.of(calls.drain, node, reason, duration, session.user, timeout, stop, session.dry_run)
    with about_node(node):
        return _send(session, request, avoid=node, undo=f"rpiomega maintenance {node} --end")


def undrain(session: Session, node: str) -> dict[str, Any]:
    """End a node's maintenance; return the result of `swarm.undrain`."""
    with about_node(node):
        return _send(session, rpc.Request.of(calls.undrain, node, session.dry_run), avoid=node)


def rebalance(session: Session, all_services: bool, timeout: int) -> dict[str, Any]:
    """Spread tasks over the nodes; return the result of `swarm.rebalance`. `timeout`: seconds for each task."""
    return _send(session, rpc.Request.of(calls.rebalance, all_services, timeout, session.dry_run))


def _send(session: Session, request: rpc.Request, avoid: str = "", undo: str = "") -> dict[str, Any]:
    """Call a function on a manager, detached, so that a lost connection does not leave services half moved.

    :param avoid: as for `connect_manager`
    :param undo: the command that reverts the operation after an interrupt
    """
    session.require_swarm()
    hint = "A manager that has started the operation finishes it."
    if undo:
        hint += f" To revert it afterwards: {undo}"
    if session.dry_run:
        hint = "Nothing was changed."
        if not session.as_json:
            session.warn("querying the managers...")
    with on_interrupt(hint):
        _, manager = connect_manager(session, avoid)
        return decode(dict[str, Any], manager.send(request, read_only=session.dry_run), request.function)
