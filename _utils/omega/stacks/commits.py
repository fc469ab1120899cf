"""
The time of the last deployment or removal of each app and stack, in Consul.

An apply leaves one alone if its record is older: the pillar was rendered before a concurrent deployment, or the master
was restored from a backup.
"""

from __future__ import annotations

from omega.apps.records.record_store import CommonRecord
from omega.cluster.swarm.record import SwarmStore
from omega.cluster.swarm.waits import RETRY_TIMEOUT
from omega.system import formats
from omega.system.consul_agent import DEPLOYMENTS
from omega.system.polling import until


def write(store: SwarmStore, name: str, time: float, is_present: bool) -> None:
    """Record a deployment or a removal at a Unix time."""
    store.client.put(DEPLOYMENTS + name, formats.DEPLOYMENT_TIME.stamp({"time": time, "present": is_present}))


def names(store: SwarmStore) -> list[str]:
    """Return what has been deployed. Unlike a scheduled job's pillar, Consul is always up to date."""
    entries = store.client.list(DEPLOYMENTS)
    return [
        entry.key.removeprefix(DEPLOYMENTS)
        for entry in entries
        if entry.content(formats.DEPLOYMENT_TIME).get("present")
    ]


def why_outdated(store: SwarmStore, name: str, record: CommonRecord) -> str:
    """Return why a record must not be deployed any more, with a hint; or ""."""
    # Consul may be electing a leader during an apply. In a tuple, because `until` takes None for "not yet".
    (entry,) = until(lambda: (store.client.get(DEPLOYMENTS + name),), RETRY_TIMEOUT, failure=lambda late: late.error)
    if entry is None or entry.content(formats.DEPLOYMENT_TIME).get("time", 0) <= record.created:
        return ""
    return (
        f"{name} was skipped: it was deployed or removed after this record was saved; if the master was restored, "
        f"run `rpiomega deploy` or `rpiomega rm {name}` again"
    )
