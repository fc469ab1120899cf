"""The lab of the rows R1 and up, which has an ingress, backups and a replicated app; its fixtures and helpers."""

import json
import os
import time

import leaks
import pytest
import replicated
from cluster import COUNT, Cluster
from replicated import POOL, TIMING, await_protection

from omega.system import layout
from rpiomega_lab import diary, engine, lifecycle
from rpiomega_lab.diary import APP
from tests import saved_labs

FAILOVER = TIMING.silence + TIMING.takeover + 2 * TIMING.tick  # seconds from a fault to the takeover, at most
FOLDER = f"{layout.APP_DATA}/{APP}"
FILES = ("test_replication.py", "test_partial_faults.py")


class ReplicaCluster(Cluster):
    """The lab `replicas`: three managers with pools, and a worker."""

    def __init__(self, say=print):
        super().__init__(say, saved_labs.blank("replicas", 6, nodes=COUNT, ingress=True, b2=True))

    def build(self):
        replicated.add_cards(self, self.names)
        if not self.commit():
            self.change_site(lambda site: (replicated.with_pools(site), site.update(backup={"bucket": "lab-backup"})))
            self.rpiomega("accept")
            self.rpiomega("backup", "init", "--admin-key-file", str(self.lab.folder / "b2-admin"))
        super().build()
        self.rpiomega("ca", "--out", str(self.lab.ca_file))
        self.deploy()

    def deploy(self, *options):
        return self.rpiomega("deploy", diary.prepare(self.lab), "--yes", *options)

    def findings(self):
        """Return {check: finding} of `rpiomega status`."""
        found = json.loads(self.rpiomega("status", "--json", check=False).stdout)["findings"]
        return {finding["check"]: finding for finding in found}

    def third(self, roles):
        return next(node for node in self.managers if node not in (roles.primary, roles.standby))

    def stays(self, what, seconds, probe):
        """Assert that `probe()` stays true for a time in which the product could do the wrong thing."""
        end = time.monotonic() + seconds
        self.wait(what, seconds + 60, lambda: (probe() or pytest.fail(f"no longer: {what}")) and time.monotonic() > end)


@pytest.fixture(scope="module")
def cluster(request, say):
    made = ReplicaCluster(say)
    made.ensure()
    leaks.note(made)
    yield made
    last_row = [item for item in request.session.items if item.path.name in FILES][-1]
    if last_row.path == request.path and not os.environ.get("RPIOMEGA_KEEP_LAB"):
        lifecycle.down(engine.connect(), made.lab.name)


@pytest.fixture
def group():
    """The checks after a run of rows are those of the other lab."""
    return []


@pytest.fixture
def client(cluster, fault):
    """A client of the app, which is protected by a current copy. After the row, all is healed and checked."""
    for node in cluster.managers:
        cluster.run(node, f"btrfs subvolume delete {POOL}/kept-*", check=False)
    writer = diary.Client(cluster.lab)
    try:
        writer.await_write()
        await_protection(cluster)
        yield writer
        assert fault.heal() == []
        cluster.wait_healthy(240)
        await_protection(cluster)
        assert replicated.violations(cluster, writer) == []
    finally:
        writer.stop()


def cut(fault, cluster, *nodes):
    """Cut the power of nodes, so that what was not flushed to their cards is lost. Return the time."""
    for node in nodes:
        replicated.break_card(cluster, node)
    fault.power_off(*nodes)
    return time.monotonic()


def runs_on(client, node, after):
    return any(write.node == node and write.time > after for write in client.writes)


def containers(cluster, node):
    """Return the IDs and start times of the app's running containers on a node."""
    listed = f"docker ps -q --filter label=rpiomega.app={APP}"
    return cluster.run(node, f"{listed} | xargs -r docker inspect -f '{{{{.Id}}}} {{{{.State.StartedAt}}}}'").out


def fail_over(fault, cluster, client, roles, since):
    """Wait until the standby serves the app by HTTPS; return the seconds of writes that it lacks."""
    fault.recovers("an answer by HTTPS", lambda: runs_on(client, roles.standby, since) and answers(cluster))
    missing = client.missing()
    lost = since - missing[0].time if missing else 0
    fault.lost = f"{len(missing)} writes of {lost:.0f} s, kept on the old card" if missing else "nothing"
    return lost


def answers(cluster):
    try:
        return diary.answers_by_name(cluster.lab)
    except engine.LabError:
        return False
