"""Starts the services again that were stopped for a move of volumes, if the process that moved these has died."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterable
from typing import Any

from omega.consul import lock as consul_lock
from omega.consul.client import ConsulError
from omega.core.service_data import HERE, VOLUME, Data
from omega.services.pinning import set_labels
from omega.services.volume import marks as volume_marks
from omega.services.volume.marks import LABEL, READY, STOPPED, Mark
from omega.swarm.api import Engine, SwarmError
from omega.swarm.record import PREFIX, Store
from omega.swarm.waits import retried

log = logging.getLogger(__name__)

LOCK = PREFIX + "volumes/"  # <volume>: held as long as it moves
TRIES = 5  # attempts, if others change the services at the same time


def _marked(engine: Engine, volumes: Iterable[str] = ()) -> dict[str, Mark]:
    """Return {ID of a service: its mark}; with `volumes`, only of services that were stopped for one of them."""
    services = engine.listed("services", {"label": LABEL})
    marks = {service["ID"]: volume_marks.mark_of(service["Spec"]) for service in services}
    wanted = {*volumes}
    return {one: mark for one, mark in marks.items() if mark and (not wanted or wanted & {*mark.volumes})}


def settle(engine: Engine, volumes: Iterable[str]) -> bool:
    """
    Start the services that were stopped for volumes: on the new node if all were ready for it, else on the old one.
    That node gets the labels of the volumes. Return whether it was the new one.

    Another manager may do the same: the engine takes no change of a service whose mark is another by now.
    """
    volumes = tuple(volumes)

    def once() -> tuple[bool, bool]:
        marks = _marked(engine, volumes)
        forward = bool(marks) and volume_marks.forward(marks.values())
        if not forward:
            # First mark all as STOPPED: if only READY ones were left, they would go on to the new node.
            for service, mark in marks.items():
                if mark.state == READY:
                    _unless_first(engine, service, volume_marks.turned(mark, STOPPED))
            marks = _marked(engine, volumes)
        for mark in [*marks.values()][:1]:
            labels = {Data(VOLUME, name).label: HERE for name in mark.volumes}
            set_labels(engine, mark.target if forward else mark.source, labels)
        for service, mark in marks.items():
            _unless_first(engine, service, volume_marks.started(mark, mark.after if forward else mark.before))
        return forward, not _marked(engine, volumes)

    forward = False
    for _ in range(TRIES):
        found, over = retried(once, engine)
        forward |= found
        if over:
            return forward
    raise SwarmError("refused", f"the services of {', '.join(volumes)} are changed by others all the time")


def _unless_first(engine: Engine, service: str, change: Callable[[dict[str, Any]], dict[str, Any]]) -> None:
    """Change a service; one that somebody else has changed, or removed, is looked at again."""
    try:
        engine.update_service(service, change)
    except SwarmError as error:
        if error.kind not in ("refused", "not_found"):
            raise


def settle_due(engine: Engine, store: Store) -> list[str]:
    """Do `settle` for the volumes whose mover has died; return their names. The managers' schedule calls it."""
    done: list[str] = []
    groups = {mark.volumes: mark for mark in _marked(engine).values()} if engine.local().control else {}
    for volumes, mark in groups.items():
        try:
            due = not consul_lock.holder(store.client, LOCK + volumes[0])
        except ConsulError as error:
            log.warning("Consul does not say whether %s are being moved: %s", volumes, error)
            due = False
        if due or mark.until < time.time():
            settle(engine, volumes)
            done += volumes
    return done
