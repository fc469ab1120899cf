"""Restart the services that are stopped for a volume move, on the node that their markers determine."""

from __future__ import annotations

import logging
import time
from collections.abc import Iterable

from omega.consul import lock as consul_lock
from omega.consul.client import ConsulError
from omega.core.service_data import HERE, VOLUME, Data
from omega.services.pinning import set_labels
from omega.services.volume import markers as move_markers
from omega.services.volume.markers import LABEL, READY, STOPPED, MoveMarker
from omega.swarm.api import Change, Engine, SwarmError
from omega.swarm.record import PREFIX, Store
from omega.swarm.waits import retried

log = logging.getLogger(__name__)

LOCK_PREFIX = PREFIX + "volumes/"  # followed by a volume's name; held for the duration of its move
ATTEMPTS = 5  # in case of concurrent changes to the services


def restart_services(engine: Engine, volumes: Iterable[str]) -> bool:
    """
    Start the services that are stopped for these volumes, and give their node the volumes' labels.

    Several managers may do this concurrently: a change is rejected if the service's marker differs by then.

    :return: True if the move was committed and the services start on the target node; False if they start on the source
        node, or none was stopped
    :raises SwarmError: some services are still stopped
    """
    volumes = tuple(volumes)

    def attempt() -> tuple[bool, bool]:
        markers = _markers(engine, volumes)
        committed = bool(markers) and move_markers.is_committed(markers.values())
        if not committed:
            # Reset all markers first: after a crash, remaining READY markers would count as a commit.
            for service_id, marker in markers.items():
                if marker.state == READY:
                    _try_update(engine, service_id, move_markers.set_state(marker, STOPPED))
            markers = _markers(engine, volumes)
        if markers:
            first = next(iter(markers.values()))
            labels = {Data(VOLUME, name).label: HERE for name in first.volumes}
            set_labels(engine, first.target if committed else first.source, labels)
        for service_id, marker in markers.items():
            constraints = marker.target_constraints if committed else marker.source_constraints
            _try_update(engine, service_id, move_markers.start(marker, constraints))
        return committed, not _markers(engine, volumes)

    on_target = False
    for _ in range(ATTEMPTS):
        committed, finished = retried(attempt, engine)
        on_target = on_target or committed
        if finished:
            return on_target
    raise SwarmError("refused", f"cannot restart the services of {', '.join(volumes)}: their specs keep changing")


def restart_abandoned(engine: Engine, store: Store) -> list[str]:
    """Restart the services of moves whose manager job has died; return the volumes' names. Runs on a schedule."""
    if not engine.local().control:
        return []
    restarted: list[str] = []
    for volumes, marker in {marker.volumes: marker for marker in _markers(engine).values()}.items():
        try:
            abandoned = not consul_lock.holder(store.client, LOCK_PREFIX + volumes[0])
        except ConsulError as error:
            log.warning("Cannot check in Consul whether %s are still being moved: %s", volumes, error)
            abandoned = False
        if abandoned or marker.deadline < time.time():
            restart_services(engine, volumes)
            restarted += volumes
    return restarted


def _markers(engine: Engine, volumes: tuple[str, ...] = ()) -> dict[str, MoveMarker]:
    """Return the markers by service ID; with `volumes`, only the markers that name one of them."""
    markers = {}
    for service in engine.listed("services", {"label": LABEL}):
        marker = move_markers.read(service["Spec"])
        if marker and (not volumes or set(volumes) & set(marker.volumes)):
            markers[service["ID"]] = marker
    return markers


def _try_update(engine: Engine, service_id: str, change: Change) -> None:
    """Update a service unless it was changed or removed concurrently; the next attempt reads it again."""
    try:
        engine.update_service(service_id, change)
    except SwarmError as error:
        if error.kind not in ("refused", "not_found"):
            raise
