"""Drains a node, returns it to service, and rebalances services. A swarm manager does the work."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

from rpiomega.actions.managers import LONGEST, Managers
from rpiomega.errors import about_node, on_interrupt
from rpiomega.remote.session import Session


def drain(session: Session, node: str, duration: str, reason: str, stop: bool, timeout: int) -> dict[str, Any]:
    """Move a node's services to other nodes.

    :param duration: end the maintenance after this time, such as ``2h``; empty: never
    :param stop: stop the services that no other node can run
    :param timeout: seconds for each service
    :return: the result of `swarm.drain`, and ``containers``: the node's standalone containers, which keep running
    """
    with about_node(node), _managers(session, undo=f"rpiomega maintenance {node} --end") as managers:
        options = {"reason": reason, "until": duration, "stop": stop, "test": session.dry_run, "timeout": timeout}
        result = managers.call("swarm.drain", node, node=node, wait=LONGEST, by=session.user, **options)
        containers = managers.master.ask([node], "swarm.plain_containers").get(node)
    return result | {"containers": [str(name) for name in containers] if isinstance(containers, list) else []}


def undrain(session: Session, node: str) -> dict[str, Any]:
    """End a node's maintenance; return the result of `swarm.undrain`."""
    with about_node(node), _managers(session) as managers:
        return managers.call("swarm.undrain", node, node=node, test=session.dry_run)


def rebalance(session: Session, all_services: bool, timeout: int) -> dict[str, Any]:
    """Spread tasks over the nodes; return the result of `swarm.rebalance`. `timeout`: seconds for each task."""
    with _managers(session) as managers:
        return managers.call("swarm.rebalance", wait=LONGEST, all=all_services, test=session.dry_run, timeout=timeout)


@contextlib.contextmanager
def _managers(session: Session, undo: str = "") -> Iterator[Managers]:
    """Connect to the managers. `undo`: the command that reverts the operation after an interrupt."""
    session.require_swarm()
    hint = "A manager that has started the operation finishes it."
    if undo:
        hint += f" To revert it afterwards: {undo}"
    if session.dry_run:
        hint = "Nothing was changed."
        if not session.as_json:
            session.warn("querying the managers...")
    with on_interrupt(hint):
        yield Managers(session)
