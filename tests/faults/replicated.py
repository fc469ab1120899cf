"""The replicated app in a lab of these tests: its cards, its roles, and what its client must never see."""

from __future__ import annotations

import dataclasses
import json
import time

from nodes import FOLDER, Failed

from omega.core import layout
from omega.replication import records
from omega.replication.daemon import TIMING_VARIABLE
from omega.replication.protocol import Record, Timing
from rpiomega_lab import diary
from rpiomega_lab.diary import APP

# Shorter than the product's. A virtual Pi needs 20 s to boot, so the takeover is shortened least.
TIMING = Timing(tick=2, lease=12, silence=18, takeover=30, reboot=40, copy=10, max_lag=80, replace_standby=90)
CARD, POOL = "/mnt/card", f"{layout.POOL}/{APP}"
# The pool is on a file system of the test's own, which can lose its power while the container's kernel goes on.
_SET_UP = f"""set -e
mkdir -p {CARD} /etc/systemd/system/rpiomega-replication.service.d
printf '%s\\n' '[Service]' {json.dumps(f"Environment='{TIMING_VARIABLE}={json.dumps(dataclasses.asdict(TIMING))}'")} \\
    > /etc/systemd/system/rpiomega-replication.service.d/faults.conf
if ! grep -q {CARD} /etc/fstab; then
    command -v mkfs.ext4 || {{ apt-get update -qq && apt-get install -qqy --no-install-recommends e2fsprogs; }}
    truncate -s 4G {FOLDER}/card.img && mkfs.ext4 -q {FOLDER}/card.img
    echo '{FOLDER}/card.img {CARD} ext4 loop,noatime 0 0' >> /etc/fstab && mount {CARD}
fi"""
# EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH: what has not reached the device is lost.
_CUT_CARD = f"""python3 -c "import fcntl, os, struct
fcntl.ioctl(os.open('{CARD}', os.O_RDONLY), 0x8004587D, struct.pack('I', 2))" """


def add_cards(cluster, nodes) -> None:
    """Give nodes a card for their apps, and the shorter intervals."""
    for node in nodes:
        cluster.run(node, _SET_UP, 300)


def with_pools(site: dict) -> None:
    """Change a site so that the managers keep a pool on their card."""
    site["replication"] = {"size": "1G"}
    for node in site["nodes"].values():
        node["app_data"] = f"{CARD}/apps"


def break_card(cluster, node: str) -> None:
    """Make a node's card fail from now on, without a flush."""
    cluster.run(node, f"mountpoint -q {CARD} && {_CUT_CARD}")


def record(cluster) -> Record:
    """Return the app's record, read consistently."""
    for node in cluster.on():
        status, value = cluster.ask(node, ["consul", "GET", f"/v1/kv/{records.PREFIX}{APP}?raw&consistent"])[0]
        if status == 200:
            return Record(**value)
    raise Failed("no node can read the record")


def entries(cluster, node: str) -> list[str]:
    """Return the names in the app's directory of a node's pool."""
    return cluster.run(node, f"ls {POOL}", check=False).out.split()


def state(cluster, node: str) -> dict:
    """Return what a node's daemon reports of the app."""
    text = cluster.run(node, "cat /run/rpiomega/replication.json").out
    return json.loads(text)[1]["apps"].get(APP, {})


def await_protection(cluster, timeout: float = 180) -> Record:
    """Wait until the standby has a copy from now on, and would take over; return the record."""
    began = time.monotonic()

    def protected():
        roles = record(cluster)
        seen = state(cluster, roles.standby) if roles.standby and not roles.claimed else {}
        age = time.monotonic() - began - TIMING.tick  # the status may be one tick old
        is_ready = seen.get("copy_age") is not None and not seen["problem"] and seen["copy_age"] < age
        return is_ready and state(cluster, roles.primary)["leased"] and roles

    return cluster.wait("a standby with a current copy", timeout, protected)


def violations(cluster, client: diary.Client) -> list[str]:
    """Return what went wrong for a client: two writers, a damaged database, a write that no kept snapshot has."""
    # Two writers would take turns, while a handover takes seconds.
    found = [
        f"two writers: {after.node} answered {after.time - before.time:.2f} s after {before.node}"
        for before, after in client.changes()
        if after.time - before.time < 4 * diary.INTERVAL
    ]
    missing, node = client.missing(), client.writes[-1].node
    check = "CREATE EXTENSION IF NOT EXISTS amcheck; "
    check += "SELECT bt_index_check('entries_pkey', true), bt_index_check('ticks_pkey', true)"
    done = cluster.run(node, f'docker exec {APP}-db-1 psql -U postgres app -c "{check}"', check=False)
    found += [f"PostgreSQL is damaged: {done.err}"] if done.code else []
    for writer, store in sorted({(write.node, write.store) for write in missing}):
        search = f"grep -rahoE 'w[0-9a-f]{{16}}' {POOL}/kept-*/volumes/{store} | sort -u"
        kept = set(cluster.run(writer, search, check=False).out.split())
        lost = [write for write in missing if (write.node, write.store) == (writer, store) and write.key not in kept]
        found += [f"{len(lost)} writes to {store} on {writer} are in no kept snapshot"] if lost else []
    return found
