"""The replicated app in a lab of these tests: its cards, its roles, and what its client must never see."""

from __future__ import annotations

import json
import time

from nodes import Failed

from omega.replication import records
from omega.replication.daemon import TIMING_VARIABLE
from omega.replication.protocol import Record, Timing
from omega.system import formats, layout
from rpiomega_lab import diary
from rpiomega_lab.diary import APP

# The lease and the takeover are the product's. Only the waits of several minutes are shorter.
TIMING = Timing(reboot=40, copy=10, check=10, max_lag=80, replace_standby=90)
POOL = f"{layout.POOL}/{APP}"
DROP_IN = "/etc/systemd/system/rpiomega-replication.service.d/faults.conf"


def add_cards(cluster, nodes) -> None:
    """Give nodes a card for their apps, and the shorter intervals."""
    for node in nodes:
        cluster.run(node, diary.ADD_CARD, 300)
        cluster.put(node, DROP_IN, f"[Service]\nEnvironment='{TIMING_VARIABLE}={json.dumps(vars(TIMING))}'\n")


def with_pools(site: dict) -> None:
    """Change a site so that the managers keep a pool on their card."""
    site["replication"] = {"size": "1G"}
    for node in site["nodes"].values():
        node["app_data"] = f"{diary.CARD}/apps"


def break_card(cluster, node: str) -> None:
    """Make a node's card fail from now on, without a flush."""
    cluster.run(node, diary.BREAK_CARD)


def record(cluster, app: str = APP) -> Record:
    """Return the app's record, read consistently."""
    for node in cluster.on():
        status, value = cluster.ask(node, ["consul", "GET", f"/v1/kv/{records.PREFIX}{app}?raw&consistent"])[0]
        if status == 200:
            return Record(**formats.REPLICA.read(value, app))
    raise Failed("no node can read the record")


def entries(cluster, node: str, app: str = APP) -> list[str]:
    """Return the names in the app's directory of a node's pool."""
    return cluster.run(node, f"ls {layout.POOL}/{app}", check=False).out.split()


def with_live(cluster, app: str = APP) -> list[str]:
    """Return the nodes that have a writable subvolume of the app."""
    return [node for node in cluster.on() if any(name.startswith("live-") for name in entries(cluster, node, app))]


def state(cluster, node: str, app: str = APP) -> dict:
    """Return what a node's daemon reports of the app."""
    text = cluster.run(node, "cat /run/rpiomega/replication.json").out
    return json.loads(text)[1]["apps"].get(app, {})


def await_protection(cluster, timeout: float = 180, app: str = APP) -> Record:
    """Wait until the standby has a copy from now on, and would take over; return the record."""
    began = time.monotonic()

    def protected():
        roles = record(cluster, app)
        seen = state(cluster, roles.standby, app) if roles.standby and not roles.claimed else {}
        age = time.monotonic() - began - TIMING.tick  # the status may be one tick old
        is_ready = seen.get("copy_age") is not None and not seen["problem"] and seen["copy_age"] < age
        return is_ready and state(cluster, roles.primary, app)["leased"] and roles

    return cluster.wait(f"a standby with a current copy of {app}", timeout, protected)


def violations(cluster, client: diary.Client) -> list[str]:
    """Return what went wrong for a client: two writers, a damaged database, a write that no kept snapshot has."""
    # Two writers would take turns, while a handover takes seconds.
    found = [
        f"two writers: {after.node} answered {after.time - before.time:.2f} s after {before.node}"
        for before, after in client.changes()
        if after.time - before.time < 4 * diary.INTERVAL
    ]
    missing, node = client.missing(), client.writes[-1].node
    cluster.wait("the former primaries to retire", 60, lambda: with_live(cluster, client.app) == [node])
    if "orders" in client.stores:
        found += _postgres_damage(cluster, node)
    for writer, store in sorted({(write.node, write.store) for write in missing}):
        search = f"grep -rahoE 'w[0-9a-f]{{16}}' {layout.POOL}/{client.app}/kept-*/volumes/{store} | sort -u"
        kept = set(cluster.run(writer, search, check=False).out.split())
        lost = [write for write in missing if (write.node, write.store) == (writer, store) and write.key not in kept]
        found += [f"{len(lost)} writes to {store} on {writer} are in no kept snapshot"] if lost else []
    return found


def _postgres_damage(cluster, node: str) -> list[str]:
    check = "CREATE EXTENSION IF NOT EXISTS amcheck; "
    check += "SELECT bt_index_check('entries_pkey', true), bt_index_check('ticks_pkey', true)"
    done = cluster.run(node, f'docker exec {APP}-db-1 psql -U postgres app -c "{check}"', check=False)
    return [f"PostgreSQL is damaged: {done.err}"] if done.code else []
