"""
One board runs the same project twice, under rpiomega and under plain Compose, through the faults of the years.

Wherever the plain one answers, ours does within a minute. Then at most two commands, typed as the hints print them,
lead to a clean `status`, with each acknowledged write. The tests are steps, and each begins with a healthy board.
"""

import json
import re
import secrets
import signal
import subprocess
import time

import aging
import ledger
import new_router
import pytest
import shortages
from lab_cluster import Cluster, reboot

from rpiomega_lab import engine, household, pi

pytestmark = pytest.mark.long
APP = "notes"
OURS, PLAIN = 8090, 8091  # the published ports
APP_HOST = 53  # the last number of the app's own address
MAX_DELAY = 60  # seconds
MAX_COMMANDS = 2
PROJECT = """\
name: {name}
services:
  main:
    image: {image}
    init: true
    restart: unless-stopped
    ports: ["{port}:8000"]
    volumes: [data:/data]
volumes: {{data: {{}}}}
"""
STACK = """\
name: shop
services:
  db:
    image: python:3-slim
    command: sleep infinity
    init: true
    volumes: [data:/data]
    deploy: {{placement: {{constraints: [node.hostname == {node}]}}}}
volumes: {{data: {{}}}}
"""
BY_HAND = """
docker service create --detach --name by-hand --replicas 0 python:3-slim
echo text | docker secret create by-hand -
docker network create --driver overlay by-hand
docker node update --label-add by-hand=yes $(hostname)
salt-call swarm.end_maintenance  # the job that runs every five minutes
"""
# From the board itself, for the times when nothing else reaches it.
REQUEST = """
import sys, urllib.request
request = urllib.request.Request(sys.argv[2], method=sys.argv[1])
print(urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=5).read().decode())
"""


class Board(Cluster):
    """The cluster of one board, with the writes that each of the two projects has acknowledged, by its port."""

    def __init__(self, lab):
        super().__init__(lab)
        self.releases = ledger.Repository(lab, APP)
        self.writes = {OURS: set(), PLAIN: set()}
        self.hosts = dict.fromkeys((OURS, PLAIN), "127.0.0.1")

    def start_projects(self):
        self.releases.publish()
        file = self.lab.folder / f"{APP}.yaml"
        file.write_text(PROJECT.format(name=APP, image=self.releases.image, port=OURS))
        self.must("deploy", str(file))
        plain = PROJECT.format(name="plain", image=self.releases.image, port=PLAIN)
        self.on(self.master, f"cat > /root/plain.yaml <<'END'\n{plain}END\ndocker compose -f /root/plain.yaml up -d")

    def console(self, command):
        """Run a command as at the board's keyboard."""
        return engine.run(pi.find(engine.connect(), self.lab, self.master), command)

    def request(self, method, port, path):
        """Return the answer of a project at the board's own side of its port; None if there is none."""
        url = f"http://{self.hosts[port]}:{port}/{path}"
        try:
            return json.loads(self.console(["python3", "-c", REQUEST, method, url]))
        except engine.LabError:
            return None

    def write(self, port):
        """Return whether a project has acknowledged a new entry."""
        name = secrets.token_hex(8)
        if not self.request("POST", port, name):
            return False
        self.writes[port].add(name)
        return True

    def assert_keeps_up(self):
        self.wait("the plain project", lambda: self.write(PLAIN), 300)
        started = time.monotonic()
        self.wait("our app", lambda: self.write(OURS), MAX_DELAY)
        print(f"our app answers {time.monotonic() - started:.0f} s after the plain one")

    def errors(self, command="status"):
        """Return the findings of `status` or `doctor` that are errors."""
        findings = json.loads(self.rpiomega(command, "--json").stdout)["findings"]
        return [finding for finding in findings if finding["severity"] == "error"]

    def follow_hints(self, cause):
        """Once `status` reports the check `cause`, type the hint of each first error. Return the output."""
        self.wait(f"status to report {cause}", lambda: cause in [error["check"] for error in self.errors()])
        outputs = []
        while errors := self.errors():
            assert len(outputs) < MAX_COMMANDS, errors
            program, *words = errors[0]["hint"].split()
            assert program == "rpiomega", errors
            outputs.append(self.must(*words, "--yes"))
        return "".join(outputs)

    def assert_hints_agree(self):
        """Assert that `doctor` and `apply` lead where `status` does, and not in a circle."""
        self.wait("doctor to report damage", lambda: "damaged" in [error["check"] for error in self.errors("doctor")])
        (hint,) = {error["hint"] for command in ("status", "doctor") for error in self.errors(command)}
        assert hint in self.rpiomega("apply", timeout=120).stdout

    def assert_healthy(self):
        self.wait_for_status()
        self.assert_keeps_up()
        for port, acknowledged in self.writes.items():
            (stored,) = self.request("GET", port, "entries")["stores"]
            assert acknowledged <= set(stored)


@pytest.fixture(scope="module")
def started_board(restore_lab):
    board = Board(restore_lab("single"))
    board.start_projects()
    board.assert_keeps_up()
    return board


@pytest.fixture
def board(started_board):
    yield started_board
    started_board.assert_healthy()


def test_y1_the_swarms_certificate_has_expired(board):
    board.on(board.master, BY_HAND)
    aging.expire_swarm_certificate(board, board.master)
    reboot(board.lab, board.master)
    board.assert_keeps_up()

    (row,) = json.loads(board.must("ps", "--json"))
    assert (row["name"], row["running"]) == (APP, 1)
    assert "is ready" in board.must("logs", APP)
    board.must("stop", APP)
    assert not board.write(OURS)
    board.must("start", APP)
    assert board.write(OURS)

    board.assert_hints_agree()
    output = board.follow_hints("damaged")
    lost = set(re.findall(r"(?m)^  (\w+) ([\w-]+)", output))
    assert lost == {(kind, "by-hand") for kind in ("service", "secret", "network", "label")}
    kept = re.search(r"/var/lib/rpiomega/before-rebuild/\w+", output)[0]
    board.on(board.master, f"test -d {kept}/swarm/raft -a -d {kept}/consul/raft")
    assert aging.days_left(board, board.master) > 3600


@pytest.mark.parametrize("damage", [aging.damage_swarm_log, aging.damage_consul_log])
def test_y2_a_raft_log_is_damaged(board, damage):
    damage(board, board.master)
    reboot(board.lab, board.master)
    board.assert_keeps_up()
    board.assert_hints_agree()
    board.follow_hints("damaged")


def test_both_raft_logs_are_gone_and_an_apply_waits_for_consul(board):
    aging.erase_logs(board, board.master)
    reboot(board.lab, board.master)
    board.assert_keeps_up()
    with subprocess.Popen(board.command("apply")) as apply:
        board.wait("the apply", lambda: board.salt(board.master, "saltutil.is_running", "state.*"))
        board.follow_hints("damaged")
    assert apply.returncode == 1


def test_a_power_cut_interrupts_a_rebuild_and_a_stack_keeps_its_volume(board):
    file = board.lab.folder / "shop.yaml"
    file.write_text(STACK.format(node=board.master))
    board.must("deploy", str(file), "--kind=stack")
    board.must("exec", "shop", "db", "--", "sh", "-c", "echo kept > /data/note")

    environment = board.environment | {"PYTHONUNBUFFERED": "1"}
    with subprocess.Popen(board.command("rebuild", "--yes"), stdout=subprocess.PIPE, env=environment) as run:
        next(line for line in run.stdout if b"the old state is in" in line)
        run.send_signal(signal.SIGKILL)
    reboot(board.lab, board.master)
    board.assert_keeps_up()
    board.follow_hints("damaged")

    assert board.must("exec", "shop", "db", "--", "cat", "/data/note").strip() == "kept"
    board.must("rm", "shop", "--volumes", "--yes")
    board.on(board.master, "docker image prune --all --force")  # a later test counts the unused images


@pytest.mark.parametrize(
    ("damage", "check"),
    [
        (f"docker service rm {APP}_supervisor", "not-deployed"),
        (f"truncate --size=100 /var/lib/rpiomega/apps/{APP}/compose.json", "service"),
    ],
    ids=["supervisor", "version"],
)
def test_the_hint_restores_what_plain_compose_does_not_have(board, damage, check):
    board.on(board.master, damage)
    reboot(board.lab, board.master)
    (error,) = board.wait(check, lambda: [error for error in board.errors() if error["check"] == check])
    board.must(*error["hint"].split()[1:])


def test_y4_a_power_cut_empties_a_layer_that_was_just_pulled(board):
    board.releases.publish()
    emptied = shortages.cut_power_after_pull(board, board.master, board.command("update", APP))
    assert any(path.endswith("/ledger.py") for path in emptied)
    board.assert_keeps_up()
    board.wait_for_status()
    board.must("update", APP)
    assert board.request("GET", OURS, "")["release"] == board.releases.latest


def test_y5_an_app_takes_all_memory(board):
    shortages.exhaust_memory(board, board.master, f"{APP}-main-1")
    board.assert_keeps_up()
    findings = json.loads(board.rpiomega("status", "--json").stdout)["findings"]
    assert f"{APP}_main" in [item["message"].split()[0] for item in findings if item["check"] == "out-of-memory"]


def test_y6_unused_images_fill_the_card_and_then_it_is_full(board):
    node = board.master
    board.releases.publish()
    with shortages.small_card(board, node):
        unused = shortages.add_unused_image(board, node)
        shortages.fill_card(board, node, free=150 * shortages.MB)
        board.assert_keeps_up()
        board.wait_in_service()
        before = board.on(node, "docker images --all --quiet --no-trunc").split()
        board.must("update", APP)
        after = board.on(node, "docker images --all --quiet --no-trunc").split()
        assert set(before) - set(after) == {unused}
        assert board.request("GET", OURS, "")["release"] == board.releases.latest

        shortages.empty_card(board, node)
        shortages.fill_card(board, node)
        assert board.request("GET", PLAIN, "") and board.request("GET", OURS, "")
        assert "space" in [error["check"] for error in board.errors()]
        board.on(node, "systemctl restart docker", check=False)
        if board.request("GET", PLAIN, ""):
            try:
                board.wait("our app", lambda: board.request("GET", OURS, ""), MAX_DELAY)
            finally:
                print(board.on(node, "journalctl -u rpiomega-autostart -n 20"))


def test_a_boot_without_a_network(board):
    with aging.booted_without_network(board, board.master):
        board.assert_keeps_up()


def test_y3_a_new_router_that_has_no_internet_yet(board):
    former = board.lab
    board.hosts[OURS] = former.address(APP_HOST)
    board.must("deploy", str(former.folder / f"{APP}.yaml"), "--address", board.hosts[OURS])
    aging.damage_swarm_log(board, board.master)  # the app's own address needs no swarm either
    reboot(former, board.master)
    board.assert_keeps_up()
    assert household.request("GET", f"http://{board.hosts[OURS]}:{OURS}/")

    board.lab = new_router.swap_router(former, has_internet=False)
    board.assert_keeps_up()
    assert "new-router" in board.errors()[0]["hint"]
    new_router.edit_site(board.lab, former, has_internet=False)
    board.must("up", "--yes")
    board.hosts[OURS] = board.lab.address(APP_HOST)
    assert household.request("GET", f"http://{board.hosts[OURS]}:{OURS}/")
