"""Alerts on three managers with the household and Debian's ntfy server. The tests are steps, in their order.

The journey has the alert for a dead node.
RPIOMEGA_LAB may name such a cluster on trixie, with backups. It is left healthy, and keeps sending to the ntfy server.
"""

import contextlib
import json
import os
import time
import urllib.parse

import pytest
from lab_cluster import Cluster
from ntfy import TOPIC, Ntfy

from omega.core import polling
from rpiomega import site
from rpiomega_lab import engine, household, state

pytestmark = pytest.mark.long
DEADLINE = 180  # seconds for an alert about a node or a service
HEARTBEAT_INTERVAL = 60
# In a container, a new mount does not propagate to the namespace of a running unit.
FILL_DISK = """
mkdir -p /mnt/full; mount -t tmpfs -o size=1m tmpfs /mnt/full; fallocate -l 1000k /mnt/full/file
systemctl restart rpiomega-node-exporter
"""
KEY_FILE = "/etc/rpiomega/backup/aws"
BREAK_KEY = f"sed -i.good '/^aws_access_key_id/s/$/0/' {KEY_FILE}; systemctl start --no-block rpiomega-backup"
# No node can run the new tasks. A service that is scaled to 0 would not be down, and one that is not pinned gets ten
# minutes to move off a node that has left.
STOP_WEB = (
    "docker service update --detach --update-parallelism 0 --reserve-memory 100T "
    "--constraint-add node.hostname==$(hostname) front_web"
)


class MonitoredCluster(Cluster):
    """`monitor` sends the alerts, `victim` is switched off and has no database, and `third` gets the other faults."""

    def assign_nodes(self):
        self.monitor = site.load(self.lab.site_file).monitoring_node or self.master
        database = self.node_of("db")
        self.victim, self.third = sorted(self.others(self.monitor), key=lambda node: node == database)
        self.ntfy = Ntfy(self.lab)

    def query(self, expression):
        """Return the series of a PromQL expression."""
        url = f"http://127.0.0.1:9090/api/v1/query?query={urllib.parse.quote(expression)}"
        return json.loads(self.on(self.monitor, f"curl -fsS '{url}'"))["data"]["result"]

    def wait_for_query(self, expression, timeout):
        polling.until(lambda: self.query(expression), self.lab.timeout(timeout), expression, engine.LabError, pause=5)


@pytest.fixture(scope="module")
def cluster(make_lab):
    if name := os.environ.get("RPIOMEGA_LAB"):
        cluster = MonitoredCluster(state.existing(name))
    else:
        cluster = MonitoredCluster(make_lab("alertslab", 3, b2=True, ingress=True, release="trixie")).set_up()
        cluster.deploy()
        cluster.must("backup", "now")
    cluster.assign_nodes()
    cluster.set_alert_url("ntfy-url", f"{cluster.ntfy.url}/{TOPIC}/wrong/path")
    cluster.set_alert_url("heartbeat-url", f"{cluster.ntfy.url}/heartbeat")
    cluster.edit_site(monitoring={"alerts": {"ntfy": "ntfy-url"}, "heartbeat": "heartbeat-url"})
    assert TOPIC not in cluster.must("apply")
    return cluster


def test_a_wrong_url_fails_the_test_alert_and_the_right_url_delivers_it(cluster):
    try:
        done = cluster.rpiomega("alerts", "test")
        status = cluster.rpiomega("status", "--json").stdout
    finally:
        cluster.set_alert_url("ntfy-url", f"{cluster.ntfy.url}/{TOPIC}")
    assert (done.returncode, "page not found" in done.stderr) == (1, True)
    assert "alert-delivery" in [finding["check"] for finding in json.loads(status)["findings"]]
    assert TOPIC not in done.stderr + status + cluster.on(cluster.monitor, "journalctl -u rpiomega-alertmanager")
    assert cluster.on(cluster.master, f"grep -rls {TOPIC} /var/cache/salt/master/jobs /var/log/salt || true") == ""
    cluster.wait_for_query("absent(cluster:starting or node:unsettled or ALERTS{alertname!='Heartbeat'})", 900)
    cluster.ntfy.take_messages()
    cluster.must("alerts", "test")
    cluster.on(cluster.monitor, "systemctl stop rpiomega-alertmanager")
    findings = json.loads(cluster.rpiomega("status", "--json").stdout)["findings"]
    cluster.on(cluster.monitor, "systemctl start rpiomega-alertmanager")
    assert "monitoring" in [finding["check"] for finding in findings]
    assert [message["title"] for message in cluster.ntfy.take_messages(1)] == ["Test alert"]


def assert_one_message_each(alerts, recoveries, subjects):
    """`subjects`: a word of each expected alert's title -> the node or service that the alert and its command name."""
    assert len(alerts) == len(subjects)
    for word, subject in subjects.items():
        (alert,) = [message for message in alerts if word in message["title"]]
        assert subject in alert["title"]
        assert subject in alert["message"].partition("rpiomega ")[2]
    assert sorted(each["title"] for each in recoveries) == sorted(f"Resolved: {each['title']}" for each in alerts)


def test_a_maintenance_sends_nothing_but_a_stopped_service_a_failing_app_a_full_disk_and_a_broken_backup_key_do(
    cluster,
):
    node, victim = cluster.third, cluster.victim
    with contextlib.ExitStack() as repairs:
        repairs.callback(cluster.must, "backup", "now", node)
        repairs.callback(cluster.on, node, f"mv {KEY_FILE}.good {KEY_FILE}")
        cluster.on(node, BREAK_KEY)
        repairs.callback(cluster.must, "maintenance", victim, "--end")
        cluster.must("maintenance", victim, "--stop")
        repairs.enter_context(cluster.powered_off(victim))
        repairs.callback(cluster.on, node, "umount /mnt/full; rmdir /mnt/full")
        cluster.on(node, FILL_DISK)
        started = time.time()
        cluster.wait("the update of the web service", lambda: cluster.on(node, STOP_WEB))
        repairs.callback(cluster.on, node, "docker service rollback --detach front_web")
        repairs.callback(cluster.must, "start", "household")
        cluster.on(home := cluster.node_of("notes", cluster.others(victim)), "docker kill household-notes-1")
        alerts = cluster.ntfy.take_messages(4)
        cluster.wait_for_query("count_over_time(alert:NodeDown:condition[2m]) >= 8", DEADLINE)
        cluster.on(cluster.monitor, "systemctl restart rpiomega-prometheus rpiomega-alertmanager")
    subjects = {"disk": node, "backup": node, "front_web": "front_web", "An app": home}
    assert_one_message_each(alerts, cluster.ntfy.take_messages(4), subjects)
    assert all(alert["time"] - started < cluster.lab.timeout(DEADLINE) for alert in alerts if "_web" in alert["title"])
    cluster.wait_healthy()


def test_the_heartbeat_stops_with_the_monitoring_node_and_its_deputy_sends_one_alert(cluster):
    def silent_for():
        return time.time() - cluster.ntfy.messages("heartbeat")[-1]["time"]

    assert silent_for() < 2 * HEARTBEAT_INTERVAL
    with cluster.powered_off(cluster.monitor):
        polling.until(lambda: silent_for() > 2 * HEARTBEAT_INTERVAL, DEADLINE, "the heartbeat to stop", pause=3)
        (alert,) = cluster.ntfy.take_messages(1, DEADLINE)
    cluster.wait("the heartbeat to resume", lambda: silent_for() < HEARTBEAT_INTERVAL, DEADLINE)
    cluster.wait_healthy()
    household.check(cluster.lab)
    assert cluster.query("ALERTS{alertname!='Heartbeat'}") == []
    assert [message["title"] for message in cluster.ntfy.take_messages(1)] == [f"Resolved: {alert['title']}"]
