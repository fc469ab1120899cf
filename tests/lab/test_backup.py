"""Backups of real programs to B2: the timer, the secrets, and the sealed copies of the drill and `try`.

The tests are steps, in their order. tests/modules/*/test_backup_*.py has the groups, restores and damaged buckets.
"""

import base64
import json
import os
import subprocess
import time
from pathlib import Path

import pytest
from lab_cluster import Cluster, reboot

from omega.apps.model import naming
from omega.apps.sealed import copies, definition
from rpiomega_lab import engine, household, ingress, registry, remote

pytestmark = pytest.mark.long

STATE = "/var/lib/rpiomega/backup/state.json"
SEARCH = Path(__file__).parents[1] / "faults" / "secrets_search.py"
# Where the secrets of backups belong; everywhere else they are leaks.
PLACES = ("/etc/rpiomega/backup/", "/etc/rpiomega/secrets/backup/", "/var/cache/salt/master/pillar/")
FOLDERS = ("/etc", "/var", "/run", "/srv", "/tmp", "/home", "/root", "/opt/rpiomega")
APPS = ("feeds", "doorbell")
DOORBELL = """\
services:
  broker:
    image: eclipse-mosquitto:2
    network_mode: host
    volumes: ["./mosquitto.conf:/mosquitto/config/mosquitto.conf", "/etc/localtime:/etc/localtime:ro"]
    expose: [1884]
    restart: always
  page:
    image: python:3-slim
    command: python -m http.server 8000
    stop_signal: SIGKILL
    labels:
      traefik.http.routers.doorbell.rule: Host(`doorbell.local`)
      traefik.http.routers.doorbell.middlewares: doorbell
      traefik.http.middlewares.doorbell.basicauth.users: "admin:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="
      traefik.http.services.doorbell.loadbalancer.server.port: "8000"
"""
BROKER = """\
listener 1884
allow_anonymous true
persistence true
persistence_location /mosquitto/data/
autosave_interval 1
"""
# Sends WORD to each address, also without a route, and then looks WORD up.
SEND = """
import contextlib, socket, sys
word, *targets = sys.argv[1:]
for target in (*targets, "255.255.255.255", "224.0.0.1", "ff02::1"):
    with contextlib.suppress(OSError):
        channel = socket.socket(socket.AF_INET6 if ":" in target else socket.AF_INET, socket.SOCK_DGRAM)
        channel.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        channel.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
        channel.sendto(f"{word}-packet".encode(), (target, 9))
with contextlib.suppress(OSError):
    socket.gethostbyname(f"{word}-query.doorbell.local")
"""
# Runs a command, and prints the words that have passed the node's interfaces meanwhile, with the interface.
CAPTURE = """
import re, select, socket, subprocess, sys
capture = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
sender = subprocess.Popen(sys.argv[1], shell=True)
while sender.poll() is None or select.select([capture], [], [], 0)[0]:
    frame, (interface, _, kind, *_) = capture.recvfrom(2000)
    for word in re.findall(rb"(?:copy|live)-(?:packet|query)", frame):
        print(word.decode(), "out" if kind == socket.PACKET_OUTGOING else "in", interface)
sys.exit(sender.returncode)
"""


class Backups(Cluster):
    """A cluster whose site file has backups."""

    def status(self):
        """Return what `rpiomega backup status --json` says."""
        return json.loads(self.rpiomega("backup", "status", "--json").stdout)

    def state(self, node):
        """Return a node's state.json."""
        return json.loads(self.on(node, f"cat {STATE}"))


@pytest.fixture(scope="module")
def cluster(restore_lab, tmp_path_factory):
    """Has Miniflux and Mosquitto on its worker, `node`, and a backup of them."""
    cluster = Backups(restore_lab("pair"))
    cluster.must("ca", "--out", str(cluster.lab.ca_file))
    cluster.node = cluster.names[-1]
    feeds = (household.EXAMPLE.parent / "miniflux/compose.yaml").read_text()
    feeds = feeds.replace("miniflux.local", "feeds.local").replace("8070:", "8071:")
    feeds = feeds.replace("      start_period:", "      start_interval: 2s\n      start_period:")
    folder = tmp_path_factory.mktemp("projects")
    for path, text in {
        "feeds/compose.yaml": feeds,
        "feeds/.env": "DB_PASSWORD=battery\nADMIN_PASSWORD=password\n",
        "doorbell/compose.yaml": DOORBELL,
        "doorbell/mosquitto.conf": BROKER,
    }.items():
        (folder / path).parent.mkdir(exist_ok=True)
        (folder / path).write_text(text)
    cluster.must("deploy", f"{folder}/doorbell/compose.yaml", "--node", cluster.node, "--allow=all")
    in_broker(cluster, "doorbell", "mosquitto_pub -p 1884 -t door -m open -r -q 1")
    cluster.must("deploy", f"{folder}/feeds/compose.yaml", "--node", cluster.node)
    request(cluster, "feeds", "POST", "/v1/categories", json.dumps({"title": "Boards"}))
    cluster.must("backup", "now")
    return cluster


def request(cluster, name, method="GET", path="/", body=None, login=b"admin:password", statuses=(200, 201, 204)):
    headers = {"Authorization": f"Basic {base64.b64encode(login).decode()}"}
    address = cluster.lab.address(ingress.HOST)
    return ingress.request(address, f"{name}.local", cluster.lab.ca_file, method, path, body, headers, 30, statuses)


def categories(cluster, name):
    listed = cluster.wait(name, lambda: request(cluster, name, path="/v1/categories"), 30)
    return {category["title"]: category["id"] for category in json.loads(listed)}


def in_broker(cluster, name, script):
    return cluster.must("exec", name, "broker", "--", "sh", "-ec", script).split()


def leftovers(cluster, name):
    script = "docker ps -a; docker volume ls; docker network ls; ip netns; ls /srv/rpiomega-data"
    return [word for word in cluster.on(cluster.node, script).split() if word.startswith(name)]


def _secrets(cluster):
    """Return name -> [value] of the master's secrets of backups, without what is no secret (IDs, addresses)."""
    folder = "/etc/rpiomega/secrets/backup"
    found = {}
    for path in cluster.on(cluster.master, f"find {folder} -type f ! -name '*.json'").split():
        content = cluster.on(cluster.master, f"cat {path}")
        fields = dict(line.split(": ", 1) for line in content.splitlines() if ": " in line)
        found[path.removeprefix(folder)] = [fields.get("key", content.strip()).strip("\"'")]
    record = json.loads(cluster.on(cluster.master, f"cat {folder}/generations.json"))
    found |= {f"password of {name}": entry["passwords"] for name, entry in record["nodes"].items()}
    assert len(found) >= 3 + 2 * len(cluster.lab.node_names()), sorted(found)
    assert min(len(value[0]) for value in found.values()) > 20
    return found


def _search(cluster, node, secrets, *places):
    remote.send(cluster.lab, node, SEARCH, "/tmp/secrets_search.py")
    line = remote.argv(cluster.lab, node, f"sudo nice -n 19 python3 /tmp/secrets_search.py {' '.join(places)}")
    done = subprocess.run(line, input=secrets, capture_output=True, text=True, timeout=300, check=True)
    return json.loads(done.stdout)


def test_a_timer_starts_a_run_while_the_salt_master_is_stopped(cluster, wait):
    node, drop_in = cluster.node, "/run/systemd/system/rpiomega-backup.timer.d"
    soon = "[Timer]\\nOnCalendar=\\nOnCalendar=*:*:0/20\\nRandomizedDelaySec=0\\n"
    before = cluster.status()["nodes"][node]
    assert 0 < before["next"] - time.time() < 26 * 3600
    cluster.on_master("sudo systemctl stop salt-master")
    try:
        cluster.on(node, f"mkdir -p {drop_in} && printf '{soon}' > {drop_in}/soon.conf && systemctl daemon-reload")
        cluster.on(node, "systemctl restart rpiomega-backup.timer")
        wait(f"the timer of {node}", 300, lambda: cluster.status()["nodes"][node]["success"] != before["success"])
    finally:
        cluster.on(node, f"rm -r {drop_in} && systemctl daemon-reload && systemctl restart rpiomega-backup.timer")
        cluster.on_master("sudo systemctl start salt-master")
    wait("the run's end", 300, lambda: not cluster.status()["nodes"][node]["running"])


def test_a_run_goes_on_without_the_command_that_started_it_and_another_follows_it(cluster, wait):
    before = cluster.state(cluster.node)["last"]["id"]
    line = cluster.command("backup", "now", cluster.node)
    process = subprocess.Popen(line, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    wait("the run to begin", 120, lambda: cluster.status()["nodes"][cluster.node]["running"] == "backup")
    process.kill()
    process.wait(timeout=30)
    done = cluster.rpiomega("backup", "now", cluster.node, timeout=300)
    assert done.returncode == 0, done.stdout
    assert "a backup was already running" in done.stdout
    assert cluster.state(cluster.node)["last"]["id"] != before


def test_no_secret_is_where_it_does_not_belong(cluster):
    """Searched by value: files, job cache, journal; argv and environment while a run and a drill work."""
    secrets = _secrets(cluster)
    text = json.dumps(secrets)
    for what in ("now", "drill"):
        line = cluster.command("backup", what)
        process = subprocess.Popen(line, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        looks = 0
        while process.poll() is None:
            found = [hit for node in cluster.lab.node_names() for hit in _search(cluster, node, text, "environ")]
            assert found == []
            looks += 1
        assert looks > 2
    for node in cluster.lab.node_names():
        hits = _search(cluster, node, text, *FOLDERS, "journal")
        assert [hit for hit in hits if not hit[1].startswith(PLACES)] == []
        assert [hit for hit in hits if hit[2]] == []


def test_a_drill_starts_both_from_their_backups(cluster):
    drill = cluster.must("backup", "drill", cluster.node)
    status = cluster.rpiomega("backup", "status", cluster.node).stdout
    events = cluster.on(cluster.node, "cat /var/lib/rpiomega/events")
    for app in APPS:
        assert all(f"{app} started from" in text for text in (drill, status, events))
    assert leftovers(cluster, naming.DRILL_PREFIX) == []


def test_a_copy_serves_a_deleted_item_until_it_expires(cluster):
    name = naming.TRY_PREFIX + "feeds"
    request(cluster, "feeds", "DELETE", f"/v1/categories/{categories(cluster, 'feeds')['Boards']}")
    cluster.must("try", "feeds", "--dry-run")
    assert leftovers(cluster, name) == []
    cluster.must("try", "feeds")
    assert "Boards" in categories(cluster, "feeds-try")
    cluster.wait("mDNS", lambda: ingress.resolve(cluster.lab, "feeds-try.local"))
    request(cluster, "feeds-try", "POST", "/v1/categories", json.dumps({"title": "Copy"}))
    assert list(categories(cluster, "feeds")) == ["All"]
    assert "https://feeds-try.local" in cluster.must("ps")
    assert "-try" not in cluster.rpiomega("status").stdout

    cluster.on(cluster.node, f"""sed -i 's/"expires": [0-9.]*/"expires": 1/' {copies.term_file(name)}""")
    cluster.wait("the copy to expire", lambda: not cluster.on(cluster.node, "ls /var/lib/rpiomega/sealed"))
    cluster.on(cluster.master, f"docker service update --detach --label-add {naming.EXPIRES_LABEL}=1 {name}")
    cluster.wait("the route to expire", lambda: not leftovers(cluster, name))


def test_an_update_is_rehearsed_behind_the_apps_login(cluster):
    mark = os.urandom(4).hex()
    registry.publish_release(engine.connect(), cluster.lab, "eclipse-mosquitto:2", f"echo new > $out/{mark}")
    cluster.must("try", "doorbell", "--update")
    script = f"cat /{mark}; mosquitto_sub -p 1884 -t door -C 1 -W 9"
    assert in_broker(cluster, "doorbell-try", script) == ["new", "open"]
    in_broker(cluster, "doorbell", f"test ! -e /{mark}")
    cluster.wait("the copy's page", lambda: request(cluster, "doorbell-try"), 30)
    request(cluster, "doorbell-try", login=b"admin:wrong", statuses=(401,))


def test_a_capture_on_the_node_has_the_apps_packets_and_none_of_the_copy(cluster):
    name = naming.TRY_PREFIX + "doorbell"
    targets = [*map(cluster.lab.node_address, cluster.names), cluster.lab.address(ingress.HOST)]
    senders = [
        remote.quote("docker", "exec", f"{project}-page-1", "python", "-c", SEND, word, *targets)
        for project, word in ((name, "copy"), ("doorbell", "live"))
    ]
    seen = set(cluster.on(cluster.node, remote.quote("python3", "-c", CAPTURE, " && ".join(senders))).splitlines())
    assert {"live-packet", "live-query"} <= {line.split()[0] for line in seen}
    # The copy has sent too, but only into its dead end.
    assert {line for line in seen if "copy" in line} == {f"copy-packet out {definition.interface_of(name)}"}


def test_a_reboot_removes_the_copy(cluster):
    assert cluster.on(cluster.node, "ls /var/lib/rpiomega/sealed")
    reboot(cluster.lab, cluster.node)
    cluster.wait("the copy's removal", lambda: not cluster.on(cluster.node, "ls /var/lib/rpiomega/sealed"))
    assert leftovers(cluster, f"{naming.TRY_PREFIX}doorbell-") == []
