"""The cluster as the household's devices see it: the page, the names, and the alerts about the monitoring itself.

The tests are steps, in their order. RPIOMEGA_LAB may name a lab that this file has set up. The screenshots are in the
lab's folder of results.
"""

import http.client
import json
import os
import re
import socket
import struct
import time

import browser
import commands
import dashboard_data
import pytest
import yaml
from lab_cluster import Cluster, reboot
from ntfy import TOPIC, Ntfy

from omega.core import layout
from rpiomega_lab import diary, engine, household, ingress, registry, state

pytestmark = pytest.mark.long
MASTER, SECOND, THIRD, WORKER = "rpiomega-master", "rpiomega-2", "rpiomega-3", "rpiomega-4"
GUIDES = household.EXAMPLE.parents[1] / "docs/how-to"
# Serves until the file /tmp/hang exists; the container then keeps running, with its port closed.
WEB = "python -m http.server 8000 -d /etc & until [ -e /tmp/hang ]; do sleep 1; done; kill $$!; sleep infinity"
FETCH = "import sys, urllib.request; print(urllib.request.urlopen(sys.argv[1], timeout=4).status)"
# The lab's own DHCP server answers only its nodes.
REQUEST_LEASE = "printf '#!/bin/sh\\necho dns=$dns\\n' > /show; chmod +x /show; busybox udhcpc -n -q -s /show -i eth0"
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

    def errors(self):
        findings = json.loads(self.rpiomega("status", "--json").stdout)["findings"]
        return [finding for finding in findings if finding["severity"] == "error"]


@pytest.fixture(scope="module")
def cluster(make_lab):
    if name := os.environ.get("RPIOMEGA_LAB"):
        cluster = Home(state.existing(name))
    else:
        cluster = Home(make_lab("home", 4, b2=True, ingress=True, release="trixie"))
        cluster.edit_site(monitoring={}, replication={"size": "1G"})
        cluster.set_up().deploy(THIRD)
    cluster.phone = Ntfy(cluster.lab)
    if "heartbeat" not in cluster.lab.site_file.read_text():
        cluster.set_alert_url("ntfy-url", f"{cluster.phone.url}/{TOPIC}")
        cluster.set_alert_url("heartbeat-url", f"{cluster.phone.url}/heartbeat")
        # The example of the guide, in the lab's network.
        guide = re.search(r"default: (\[.*\])", (GUIDES / "firewall.md").read_text())[1]
        cluster.edit_site(
            monitoring={"alerts": {"ntfy": "ntfy-url"}, "heartbeat": "heartbeat-url"},
            firewall={"allow": {"default": yaml.safe_load(guide.replace("192.168.1.0/24", cluster.lab.subnet))}},
        )
        cluster.must("apply")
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


def test_a_dns_and_dhcp_server_sees_its_clients_and_the_cluster_does_not_need_it(cluster):
    """Debian's dnsmasq stands in for the example's image, in a new release of python:3-slim."""
    install = "apt-get update -qq && apt-get install -qqy --no-install-recommends dnsmasq-base && add /usr/sbin/dnsmasq"
    registry.publish_release(client := engine.connect(), cluster.lab, "python:3-slim", install)
    (folder := cluster.lab.folder / "dnsmasq").mkdir(exist_ok=True)
    for file in (household.EXAMPLE.parent / "dnsmasq").iterdir():
        text = file.read_text().replace("dockurr/dnsmasq", "python:3-slim").replace("9.9.9.9", cluster.lab.address(2))
        (folder / file.name).write_text(text.replace("192.168.1.", cluster.lab.address(1)[:-1]))
    cluster.must("deploy", str(folder / "compose.yaml"), "--node", SECOND, "--allow=all", "--ingress=none")

    device = client.containers.get(f"{cluster.lab.network}-registry")
    server = cluster.lab.address(53)
    lease = engine.run(device, REQUEST_LEASE)
    assert f"dns={server}" in lease.split(), lease
    engine.run(device, f"busybox nslookup example.org {server}", check=False)
    assert f"example.org from {cluster.lab.address(registry.HOST)}" in cluster.must("logs", "dnsmasq")
    socket.create_connection((server, 53), timeout=10).close()

    cluster.must("stop", "dnsmasq")
    reboot(cluster.lab, SECOND)
    cluster.on(SECOND, "docker pull eclipse-mosquitto:2")
    assert "dns" not in [item["check"] for item in commands.parsed(cluster.rpiomega("doctor", "--json"))["findings"]]
    cluster.must("rm", "dnsmasq", "--volumes", "--yes")


def test_an_update_is_shown_until_it_is_installed(cluster):
    cluster.on(SECOND, "systemctl start rpiomega-update-check")
    cluster.wait_for_tile("login", "rpiomega update login")
    cluster.must("update", "login", "--no-backup")
    assert "rpiomega update" not in dashboard_data.tiles(cluster.wait_for_tile("login", "Deployed 0 min"))["login"]
    for app in ("login", "sensor"):
        cluster.must("rm", app, "--volumes", "--yes")


def test_the_page_and_one_alert_outlast_the_monitoring_node(cluster, tmp_path):
    cluster.wait("no errors", lambda: not cluster.errors())
    cluster.phone.take_messages()
    count_restarts = "grep -c 'has rebooted' /run/rpiomega/replication.json || true"
    cluster.wait("a copy since the standby's reboot", lambda: cluster.on(SECOND, count_restarts) == "0")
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
        assert MASTER in alert["title"] and alert["time"] - cut < cluster.lab.timeout(180)
    resolved = f"Resolved: {alert['title']}"
    cluster.wait(resolved, lambda: resolved in [message["title"] for message in cluster.phone.take_messages()], 180)


def test_a_history_from_the_future_fails_the_checks_until_it_is_set_aside(cluster):
    def last_heartbeat():
        return cluster.phone.messages("heartbeat")[-1]["time"]

    cluster.on(MASTER, TOMORROWS_HISTORY)
    cluster.wait("status to notice", lambda: "monitoring" in [item["check"] for item in cluster.errors()], 180)
    assert cluster.rpiomega("alerts", "test").returncode == 1
    assert "Heartbeat" not in cluster.on(MASTER, "curl -fsS http://127.0.0.1:9090/api/v1/alerts")
    kept = "ls /var/lib/rpiomega/prometheus.unusable"
    cluster.wait("the history to be set aside", lambda: cluster.on(MASTER, kept), 360)
    repaired = time.time()
    cluster.wait("the heartbeat to resume", lambda: last_heartbeat() > repaired, 180)
    assert "monitoring" not in [item["check"] for item in cluster.errors()]


def test_a_reset_stops_the_apps_and_keeps_the_pool(cluster):
    output = cluster.must("reset", "--all", "--yes")
    assert output.partition(" was reset.")[2].count(layout.POOL_IMAGE) == 3
    assert [node for node in cluster.names if cluster.on(node, "pgrep containerd-shim", check=False)] == []
    read = f"mkdir /pool && mount -o ro {layout.POOL_IMAGE} /pool && ls /pool/{diary.APP}/live-*/volumes; umount /pool"
    assert any("notes" in cluster.on(node, read, check=False).split() for node in (MASTER, SECOND, THIRD))
