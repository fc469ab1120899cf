"""`rpiomega shutdown`: the quorum check, the power-off, and refusals."""

import re
import threading
from pathlib import Path
from subprocess import CompletedProcess
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from fake_node import FakeNode

from omega.apps.run import runtime
from omega.health.facts.consul import ConsulMember
from omega.health.facts.model import NodeFacts
from omega.health.facts.node import read_facts
from omega.health.monitoring.alerts import silence_alerts
from omega.master.upgrade import run as upgrade_run
from omega.system import systemctl
from rpiomega.commands import cli
from rpiomega.errors import NodeError
from rpiomega.health.status.view import ClusterView, NodeEntry, Quorum
from rpiomega.remote import reach
from rpiomega.remote.ssh_errors import SshError
from rpiomega.repair import shutdown
from rpiomega.setup import reboot

SALT = Path(__file__).parents[3] / "salt"
ELAPSED = threading.local()  # each board has a thread
SITE = """\
rpiomega:
  cluster: omega
  packages: {extra: [htop], roles: {worker: [tmux]}}
  nodes:
    m: {address: 192.168.1.10, roles: [master, manager]}
    a: {address: 192.168.1.11, roles: [manager]}
    b: {address: 192.168.1.12, roles: [manager]}
    w: {address: 192.168.1.13, packages: [vim, htop]}
"""


@pytest.fixture
def site_file(tmp_path):
    path = tmp_path / "site.sls"
    path.write_text(SITE)
    return path


def cluster_view(up=3, total=3):
    names = ["m", "a", "b"]
    seen = ClusterView(None, {}, {}, swarm=Quorum(total, up), consul=Quorum(total, up))
    seen.swarm_nodes = [NodeEntry(name=n, manager=True, reachable=names.index(n) < up) for n in names]
    seen.members = {n: ConsulMember("alive" if names.index(n) < up else "failed", server=True) for n in names}
    return seen


def test_one_of_three_managers_may_go_and_no_second_one():
    assert shutdown.quorum_problem(cluster_view(), ["a"]) == shutdown.quorum_problem(cluster_view(2), ["w"]) == ""
    assert shutdown.quorum_problem(cluster_view(), ["a", "b"])
    assert shutdown.quorum_problem(cluster_view(2), ["a"])
    assert shutdown.quorum_problem(cluster_view(1), ["m"])


@pytest.mark.parametrize("arguments", [("reset", "a"), ("reset", "--all"), ("shutdown",), ("remove", "gone")])
def test_without_a_terminal_no_node_is_contacted(site_file, arguments, monkeypatch):
    monkeypatch.setattr(reach, "board", None)
    done = CliRunner().invoke(cli.main, [*arguments, "--site", str(site_file)], input="")
    assert (done.exit_code, "--yes" in done.stderr) == (2, True), done.output


def test_the_master_cannot_be_removed(site_file):
    done = CliRunner().invoke(cli.main, ["remove", "--site", str(site_file), "m"])
    assert (done.exit_code, "rpiomega replace m" in done.output) == (2, True)


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    """The command's clock, which only the pauses of a `Board` advance."""
    monkeypatch.setattr(shutdown, "time", SimpleNamespace(monotonic=lambda: getattr(ELAPSED, "seconds", 0)))


def failures(*kinds):
    return [SshError(kind, "", "") for kind in kinds]


def rest(_seconds):
    ELAPSED.seconds = getattr(ELAPSED, "seconds", 0) + 2


class Board:
    """A board that takes the command and goes down: it refuses the login, closes the port of sshd, and is off."""

    at = "board"

    def __init__(self, name, sent, code=0):
        self.name, self.sent, self.code, self.pool = name, sent, code, SimpleNamespace(rest=rest)
        self.asked = failures("auth", "lost", "refused", *["unreachable"] * 10)

    def run(self, script):
        self.sent.append(self.name)
        return CompletedProcess([], self.code, b"", b"Access denied")

    def ask(self, *_):
        raise self.asked.pop(0)

    as_root = staticmethod(str)
    end_master = staticmethod(lambda: None)


@pytest.mark.parametrize("off", [[], ["w"]])
def test_all_reachable_nodes_are_powered_off_even_if_one_fails(site_file, tmp_path, monkeypatch, off):
    sent = []
    boards = {name: Board(name, sent, code=int(name == "b")) for name in "mabw" if name not in off}

    def connected(_pool, _site, name, *_):
        if name in off:
            raise SshError("unreachable", "no route", "")
        return boards[name]

    monkeypatch.setattr(reach, "connected", connected)
    FakeNode({read_facts: NodeFacts()}).install(monkeypatch)
    done = CliRunner().invoke(cli.main, ["shutdown", "--yes", "--site", str(site_file), "--log-dir", str(tmp_path)])
    assert (done.exit_code, list(done.exception.__cause__.errors), sorted(sent)) == (1, ["b"], sorted(boards))
    assert all(board.asked == [] for name, board in boards.items() if name != "b")


def test_a_node_with_an_invalid_status_is_powered_off_and_reported_as_off(site_file, tmp_path, monkeypatch):
    sent = []
    monkeypatch.setattr(reach, "connected", lambda _pool, _site, name, *_: Board(name, sent))

    def status(*_):
        raise SshError("invalid_answer", "not JSON", "")

    FakeNode({read_facts: status}).install(monkeypatch)
    done = CliRunner().invoke(cli.main, ["shutdown", "--yes", "--site", str(site_file), "--log-dir", str(tmp_path)])
    assert (done.exit_code, sorted(sent)) == (0, sorted("mabw"))


def test_a_board_that_misses_some_probes_while_its_apps_stop_is_not_off():
    board = Board("a", [])
    board.asked = failures("refused", *["timeout"] * 9, "refused", *["unreachable"] * 10)
    shutdown._wait_until_off(board)
    assert board.asked == []


def test_a_board_that_stays_on_is_reported(monkeypatch):
    monkeypatch.setattr(shutdown, "POWEROFF_TIMEOUT", 0)
    with pytest.raises(NodeError, match="still on"):
        shutdown._wait_until_off(Board("a", []))


def test_systemd_and_each_command_wait_for_the_whole_stop_time_of_an_app():
    def stop_timeout(path):
        return 60 * int(re.search(r"TimeoutStopSec=(\d+)min", (SALT / path).read_text())[1])

    docker = stop_timeout("docker/service.sls")
    replication = stop_timeout("replication/files/replication.service")
    assert min(docker, replication) > runtime.STOP_TIME
    assert docker < min(reboot.TIMEOUT, upgrade_run.BOOT_TIMEOUT, systemctl.TIMEOUT)
    assert docker + replication < shutdown.POWEROFF_TIMEOUT


def test_a_proxy_command_that_hides_the_power_state_is_reported():
    board = Board("a", [])
    board.asked = failures(*["silent"] * 11)
    with pytest.raises(NodeError, match="ProxyCommand"):
        shutdown._wait_until_off(board)


@pytest.mark.parametrize(("monitor", "expected"), [("m", [("m", ["w"]), "w"]), ("w", ["w"])])
def test_alerts_are_silenced_first_and_a_failure_to_do_so_is_ignored(site_file, monkeypatch, monitor, expected):
    sent = []
    site_file.write_text(f"{SITE}  monitoring: {{node: {monitor}}}\n")
    monkeypatch.setattr(reach, "connected", lambda _pool, _site, name, *_: Board(name, sent))

    def silence(node, given):
        sent.append((node.remote.name, given["names"]))
        raise NodeError("read-only file system")

    FakeNode({read_facts: NodeFacts(), silence_alerts: silence}).install(monkeypatch)
    arguments = ["shutdown", "w", "--yes", "--site", str(site_file), "--log-dir", str(site_file.parent)]
    assert (CliRunner().invoke(cli.main, arguments).exit_code, sent) == (0, expected)
