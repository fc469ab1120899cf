"""The cluster as the household's devices see it: the page, the names, and the alerts, from Debian's ntfy server.

The tests are steps, in their order. The journey has the alert for a dead node, and test_app_address_lab.py has DNS and
DHCP. The screenshots are in the lab's folder of results.
"""

import contextlib
import http.client
import json
import re
import socket
import struct
import subprocess
import time
import urllib.parse

import browser
import dashboard_data
import pytest
import yaml
from lab_cluster import Cluster
from ntfy import TOPIC, Ntfy

from omega.system import layout, polling
from rpiomega_lab import diary, engine, household, ingress, registry

pytestmark = pytest.mark.long
MASTER, SECOND, THIRD, WORKER = "rpiomega-master", "rpiomega-2", "rpiomega-3", "rpiomega-4"
GUIDES = household.EXAMPLE.parents[1] / "docs/how-to"
# Serves until the file /tmp/hang exists; the container then keeps running, with its port closed.
WEB = "python -m http.server 8000 -d /etc & until [ -e /tmp/hang ]; do sleep 1; done; kill $$!; sleep infinity"
FETCH = "import sys, urllib.request; print(urllib.request.urlopen(sys.argv[1], timeout=4).status)"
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
TOMORROWS_HISTORY = """
set -e
systemctl stop rpiomega-prometheus; rm -rf /var/lib/rpiomega/prometheus.unusable
printf 'up{job="node"} 1 %s\\n# EOF\\n' $(date -d tomorrow +%s) > /tmp/samples
runuser -u prometheus -- promtool tsdb create-blocks-from openmetrics /tmp/samples /var/lib/rpiomega/prometheus
systemctl start rpiomega-prometheus
"""


class Home(Cluster):
    """Three managers and a worker, with the household. The master has the monitoring, and a replicated app."""

    @property
    def address(self):
        return self.lab.address(ingress.HOST)

    def deploy_web(self, name, *options, **route):
        """Deploy an app with the route NAME.local; return the finished process."""
        service = {"image": "python:3-slim", "init": True, "command": ["sh", "-c", WEB]}
        service["x-ingress"] = {"name": name, "port": 8000, **route}
        (folder := self.lab.folder / f"{name}-project").mkdir(exist_ok=True)
        (folder / "compose.yaml").write_text(yaml.safe_dump({"name": name, "services": {"web": service}}))
        return self.rpiomega("deploy", str(folder / "compose.yaml"), *options)

    def page(self):
        return ingress.dashboard(self.lab, self.password)

    def wait_for_tile(self, name, text, timeout=120):
        """Wait until a tile has a text; return that page."""
        return self.wait(
            f"{name} to show {text}",
            lambda: page if text in dashboard_data.tiles(page := self.page()).get(name, "") else "",
            timeout,
        )

    def screenshot(self, name, page, home):
        self.lab.results.mkdir(exist_ok=True)
        (file := self.lab.results / f"{name}.html").write_text(dashboard_data.without_script(page))
        layout = browser.screenshot(file, home, file.with_suffix(".png"))
        assert (layout["overflow"], layout["requests"]) == (0, [])

    def unavailable(self, name, method="GET"):
        """Wait for the status 503 at https://NAME; return its page."""
        arguments = self.address, name, self.lab.ca_file, method, "/some/path", "x" * 10**5 if method != "GET" else None
        return self.wait(f"503 at {name}", lambda: ingress.request(*arguments, timeout=30, statuses=(503,))).decode()

    def plain(self, name, path="/"):
        """Return the status of http://NAME/PATH."""
        connection = http.client.HTTPConnection(self.address, timeout=30)
        connection.request("GET", path, headers={"Host": name})
        return connection.getresponse().status

    def query(self, expression):
        """Return the series of a PromQL expression."""
        url = f"http://127.0.0.1:9090/api/v1/query?query={urllib.parse.quote(expression)}"
        return json.loads(self.on(MASTER, f"curl -fsS '{url}'"))["data"]["result"]

    def wait_for_query(self, expression, timeout):
        polling.until(lambda: self.query(expression), self.lab.timeout(timeout), expression, engine.LabError, pause=5)

    def last_heartbeat(self):
        return self.phone.messages("heartbeat")[-1]["time"]

    def errors(self):
        findings = json.loads(self.rpiomega("status", "--json").stdout)["findings"]
        return [finding for finding in findings if finding["severity"] == "error"]


@pytest.fixture(scope="module")
def cluster(restore_lab):
    cluster = Home(restore_lab("workers"))
    cluster.phone = Ntfy(cluster.lab)
    cluster.set_alert_url("ntfy-url", f"{cluster.phone.url}/{TOPIC}")
    cluster.set_alert_url("heartbeat-url", f"{cluster.phone.url}/heartbeat")
    # The example of the guide, in the lab's network.
    guide = re.search(r"default: (\[.*\])", (GUIDES / "access.md").read_text())[1]
    cluster.edit_site(
        monitoring={"alerts": {"ntfy": "ntfy-url"}, "heartbeat": "heartbeat-url"},
        firewall={"allow": {"default": yaml.safe_load(guide.replace("192.168.1.0/24", cluster.lab.subnet))}},
        replication={"size": "1G"},
    )
    cluster.must("apply")
    cluster.deploy(THIRD)
    cluster.must("ca", "--out", str(cluster.lab.ca_file))
    cluster.must("deploy", diary.prepare(cluster.lab), "--node", MASTER)
    for command in (["now"], ["drill"], ["kit", "--out", cluster.kit], ["kit", "--check", cluster.kit]):
        cluster.must("backup", *command)
    cluster.password = cluster.must("dashboard", "--password").strip()
    return cluster


def test_a_phone_logs_in_and_sees_the_apps(cluster, tmp_path):
    name = f"{cluster.lab.name}.local"
    assert ingress.resolve(cluster.lab, name) == cluster.address
    browser.trust(tmp_path, cluster.lab.ca_file)
    resolver = f"--host-resolver-rules=MAP {name} {cluster.address}"
    assert dashboard_data.tiles(browser.load(f"https://{name}", tmp_path, resolver)) == {}
    (tmp_path / "login.html").write_text(
        f'<body onload="document.forms[0].submit()"><form method="post" action="https://{name}/">'
        f'<input name="password" value="{cluster.password}"></form>'
    )
    browser.load((tmp_path / "login.html").as_uri(), tmp_path, resolver, "--virtual-time-budget=20000")
    dom = browser.load(f"https://{name}", tmp_path, resolver)  # Chromium prints no DOM of a page that navigates
    tiles = dashboard_data.tiles(dom)
    assert {"front", household.APP, diary.APP} <= tiles.keys() and "traefik" not in dom
    pattern = rf"Running .* Node {MASTER} Version python .* Deployed .* Memory [\d.]+ MB Backup .* ago Copy .* ago"
    assert re.match(pattern, tiles[diary.APP]), tiles
    assert dashboard_data.sections(dom)["findings"] == ""
    cluster.screenshot("all-well", cluster.page(), tmp_path)


def test_a_query_for_aaaa_is_denied(cluster):
    name = b"\x09household\x05local\0"
    query = struct.pack("!6H", 0, 0, 2, 0, 0, 0) + name + b"\0\x01\0\x01" + b"\xc0\x0c\0\x1c\0\x01"  # as a Mac asks
    own, group = socket.inet_aton(cluster.lab.address(1)), "224.0.0.251"
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as channel:
        channel.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        channel.bind((group, 5353))
        channel.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(group) + own)
        channel.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, own)
        channel.settimeout(cluster.lab.timeout(3))
        channel.sendto(query, (group, 5353))
        while name + b"\0\x2f" not in (response := channel.recv(9000)):
            pass
    assert response.endswith(name + b"\0\x01\x40"), "the NSEC record must list only the type A"
    assert ingress.resolve(cluster.lab, household.HOST_NAME) == cluster.address


def test_a_wrong_url_fails_the_test_alert_and_the_right_url_delivers_it(cluster):
    cluster.set_alert_url("ntfy-url", f"{cluster.phone.url}/{TOPIC}/wrong/path")
    try:
        done = cluster.rpiomega("alerts", "test")
        status = cluster.rpiomega("status", "--json").stdout
    finally:
        cluster.set_alert_url("ntfy-url", f"{cluster.phone.url}/{TOPIC}")
    assert (done.returncode, "page not found" in done.stderr) == (1, True)
    assert "alert-delivery" in [finding["check"] for finding in json.loads(status)["findings"]]
    assert TOPIC not in done.stderr + status + cluster.on(MASTER, "journalctl -u rpiomega-alertmanager")
    assert cluster.on(MASTER, f"grep -rls {TOPIC} /var/cache/salt/master/jobs /var/log/salt || true") == ""
    cluster.wait_for_query("absent(cluster:starting or node:unsettled or ALERTS{alertname!='Heartbeat'})", 900)
    cluster.phone.take_messages()
    cluster.must("alerts", "test")
    cluster.on(MASTER, "systemctl stop rpiomega-alertmanager")
    findings = json.loads(cluster.rpiomega("status", "--json").stdout)["findings"]
    cluster.on(MASTER, "systemctl start rpiomega-alertmanager")
    assert "monitoring" in [finding["check"] for finding in findings]
    assert [message["title"] for message in cluster.phone.take_messages(1)] == ["Test alert"]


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
    node, victim = THIRD, WORKER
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
        cluster.on(node, "docker kill household-notes-1")
        alerts = cluster.phone.take_messages(4)
        cluster.wait_for_query("count_over_time(alert:NodeDown:condition[2m]) >= 8", DEADLINE)
        cluster.on(MASTER, "systemctl restart rpiomega-prometheus rpiomega-alertmanager")
    subjects = {"disk": node, "backup": node, "front_web": "front_web", "An app": node}
    assert_one_message_each(alerts, cluster.phone.take_messages(4), subjects)
    assert all(alert["time"] - started < cluster.lab.timeout(DEADLINE) for alert in alerts if "_web" in alert["title"])
    cluster.wait("no errors", lambda: not cluster.errors())


def test_an_app_calls_one_that_is_deployed_later_and_a_sensor_needs_no_tls(cluster):
    assert cluster.deploy_web("login", "--node", SECOND).returncode == 0
    output = cluster.deploy_web("sensor", "--node", WORKER, tls=False).stdout
    assert "http://sensor.local" in output and "http://sensor.local" in cluster.must("ps", "sensor")
    statuses = [cluster.plain(*url) for url in (["sensor.local"], ["sensor.local", "/ping"], ["login.local"])]
    assert statuses == [200, 404, 301]
    for caller, url in (("login", "https://sensor.local"), ("sensor", "https://login.local")):
        assert cluster.must("exec", caller, "web", "--", "python", "-c", FETCH, url).strip() == "200"
    assert cluster.must("run", "login", "web", "--", "python", "-c", FETCH, "https://login.local").strip() == "200"
    lookup = "import socket, sys; socket.getaddrinfo(sys.argv[1], 443)"
    assert cluster.rpiomega("exec", "login", "web", "--", "python", "-c", lookup, "printer.local").returncode == 1
    assert cluster.deploy_web(cluster.lab.name).returncode == 2, "the dashboard has this name"


def test_an_app_that_runs_but_does_not_answer_is_down_and_a_stopped_one_is_not(cluster):
    cluster.must("exec", "login", "web", "--", "touch", "/tmp/hang")
    cluster.must("stop", "sensor")
    for method in ("GET", "PUT"):
        assert 'http-equiv="refresh"' in cluster.unavailable("login.local", method)
    assert cluster.plain("sensor.local") == 503
    assert "Stopped" in dashboard_data.tiles(cluster.wait_for_tile("login", "Not answering"))["sensor"]
    assert ["login" in finding["message"] for finding in cluster.errors()] == [True]


def test_an_update_is_shown_until_it_is_installed(cluster):
    registry.publish_release(engine.connect(), cluster.lab, "python:3-slim", "touch $out/new")
    cluster.on(SECOND, "systemctl start rpiomega-update-check")
    cluster.wait_for_tile("login", "rpiomega update login")
    cluster.must("update", "login", "--no-backup")
    assert "rpiomega update" not in dashboard_data.tiles(cluster.wait_for_tile("login", "Deployed 0 min"))["login"]
    for app in ("login", "sensor"):
        cluster.must("rm", app, "--volumes", "--yes")


def test_the_page_and_one_alert_outlast_the_monitoring_node(cluster, tmp_path):
    cluster.wait("no errors", lambda: not cluster.errors())
    cluster.phone.take_messages()
    assert time.time() - cluster.last_heartbeat() < 2 * HEARTBEAT_INTERVAL
    with cluster.powered_off(MASTER):
        cut = time.time()
        page = cluster.wait_for_tile(diary.APP, "back in about a minute")
        assert 'http-equiv="refresh"' in cluster.unavailable(diary.HOST_NAME)
        assert page.count('<span class="badge">error') == 1 and MASTER in dashboard_data.sections(page)["summary"]
        cluster.screenshot("node-down", page, tmp_path)
        page = cluster.wait_for_tile(diary.APP, "Running", 240)
        assert f"{diary.APP} failed over from {MASTER}" in dashboard_data.sections(page)["events"]
        cluster.screenshot("after-failover", page, tmp_path)
        failover, alert = sorted(cluster.phone.take_messages(2), key=lambda message: diary.APP not in message["title"])
        assert f"rpiomega kept ls {diary.APP}" in failover["message"]
        assert MASTER in alert["title"] and alert["time"] - cut < cluster.lab.timeout(DEADLINE)
        assert cluster.last_heartbeat() <= cut
    resolved = f"Resolved: {alert['title']}"
    cluster.wait(resolved, lambda: resolved in [message["title"] for message in cluster.phone.take_messages()], 180)


def test_a_manager_that_was_off_serves_nothing_revoked_and_catches_up(cluster, tmp_path):
    def page_status(password):
        """Ask THIRD's own server, whichever manager has the ingress address."""
        url = f"http://{cluster.lab.node_address(THIRD)}:5495/"
        return cluster.on(THIRD, f"curl -so /dev/null -w '%{{http_code}}' -u :{password} -H 'Host: {host}' {url}")

    def behind():
        findings = json.loads(cluster.rpiomega("status", "--json").stdout)["findings"]
        return [finding["node"] for finding in findings if finding["check"] == "missed-apply"]

    host, old_password = f"{cluster.lab.name}.local", cluster.password
    subprocess.run(["ssh-keygen", "-qt", "ed25519", "-N", "", "-C", "lost", "-f", tmp_path / "key"], check=True)
    key = (tmp_path / "key.pub").read_text().strip()
    cluster.on(THIRD, f"echo '{key}' >> /home/pi/.ssh/authorized_keys; sync")
    cluster.on(THIRD, "systemctl disable rpiomega-catch-up.timer; sync")  # so that the test sees the time in between
    with cluster.powered_off(THIRD):
        cluster.password = "a-new-password"
        cluster.on(MASTER, f"echo {cluster.password} > {layout.SECRETS}/{layout.DASHBOARD_PASSWORD}")
        users = yaml.safe_load(cluster.lab.site_file.read_text())["rpiomega"]["users"]
        cluster.edit_site(users={**users, "revoked_keys": [key]})
        cluster.rpiomega("apply", *cluster.others(THIRD))
    assert key not in cluster.on(THIRD, "cat /home/pi/.ssh/authorized_keys")
    assert page_status(old_password) == "503"
    assert behind() == [THIRD]

    cluster.on(THIRD, "systemctl start rpiomega-catch-up.timer")
    cluster.wait(f"{THIRD} to catch up", lambda: not behind(), 600)
    assert [page_status(old_password), page_status(cluster.password)] == ["401", "200"]


def test_a_history_from_the_future_fails_the_checks_until_it_is_set_aside(cluster):
    cluster.on(MASTER, TOMORROWS_HISTORY)
    cluster.wait("status to notice", lambda: "monitoring" in [item["check"] for item in cluster.errors()], 180)
    assert cluster.rpiomega("alerts", "test").returncode == 1
    assert "Heartbeat" not in cluster.on(MASTER, "curl -fsS http://127.0.0.1:9090/api/v1/alerts")
    kept = "ls /var/lib/rpiomega/prometheus.unusable"
    cluster.wait("the history to be set aside", lambda: cluster.on(MASTER, kept), 360)
    repaired = time.time()
    cluster.wait("the heartbeat to resume", lambda: cluster.last_heartbeat() > repaired, 180)
    assert "monitoring" not in [item["check"] for item in cluster.errors()]


def test_a_reset_stops_the_apps_and_keeps_the_pool(cluster):
    output = cluster.must("reset", "--all", "--yes")
    assert output.partition(" was reset.")[2].count(layout.POOL_IMAGE) == 3
    assert [node for node in cluster.names if cluster.on(node, "pgrep containerd-shim", check=False)] == []
    read = f"mkdir /pool && mount -o ro {layout.POOL_IMAGE} /pool && ls /pool/{diary.APP}/live-*/volumes; umount /pool"
    assert any("notes" in cluster.on(node, read, check=False).split() for node in (MASTER, SECOND, THIRD))
