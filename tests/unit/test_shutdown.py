"""`rpiomega shutdown`: order, quorum, and what is refused before anything is done."""

import threading
from subprocess import CompletedProcess
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from rpiomega.actions import shutdown
from rpiomega.actions.waves import ClusterFacts, order
from rpiomega.commands import cli
from rpiomega.errors import NodeError
from rpiomega.health.status.view import ClusterView, NodeEntry, Quorum
from rpiomega.node.steps.cluster import ClusterStatus, Member, Swarm, SwarmNode
from rpiomega.remote import reach
from rpiomega.remote.session import Session
from rpiomega.remote.ssh_errors import SshError
from rpiomega.site import load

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


@pytest.fixture
def site(site_file):
    return load(site_file)


def test_workers_go_first_the_leader_late_and_the_master_last(site):
    assert order(site, list(site.nodes), "a") == [["w"], ["b"], ["a"], ["m"]]
    assert order(site, list(site.nodes), "m") == [["w"], ["a", "b"], ["m"]]
    assert order(site, ["m", "w"], "") == [["w"], ["m"]]


def test_the_leader_is_found_by_its_node_id():
    seen = ClusterFacts()
    assert seen.leader == ""
    nodes = [SwarmNode("2", leader=True), SwarmNode("1")]
    seen.facts = {"a": ClusterStatus(Swarm(node_id="1"), nodes), "m": ClusterStatus(Swarm(node_id="2"))}
    assert seen.leader == "m"


def picture(up=3, total=3):
    names = ["m", "a", "b"]
    seen = ClusterView(None, {}, {}, swarm=Quorum(total, up), consul=Quorum(total, up))
    seen.swarm_nodes = [NodeEntry(name=n, manager=True, reachable=names.index(n) < up) for n in names]
    seen.members = {n: Member("alive" if names.index(n) < up else "failed", server=True) for n in names}
    return seen


def test_one_of_three_managers_may_go_and_no_second_one():
    assert shutdown.quorum_problem(picture(), ["a"]) == shutdown.quorum_problem(picture(2), ["w"]) == ""
    assert shutdown.quorum_problem(picture(), ["a", "b"])
    assert shutdown.quorum_problem(picture(2), ["a"])
    assert shutdown.quorum_problem(picture(1), ["m"])


@pytest.mark.parametrize("arguments", [("reset", "a"), ("reset", "--all"), ("shutdown",), ("remove", "gone")])
def test_without_a_terminal_no_node_is_contacted(site_file, arguments, monkeypatch):
    monkeypatch.setattr(reach, "board", None)
    done = CliRunner().invoke(cli.main, [*arguments, "--site", str(site_file)], input="")
    assert (done.exit_code, "--yes" in done.stderr) == (2, True), done.output


def test_the_master_cannot_be_removed(site_file):
    done = CliRunner().invoke(cli.main, ["remove", "--replace", "--site", str(site_file), "m"])
    assert (done.exit_code, "rpiomega move-master NODE" in done.output) == (2, True)


class Board:
    """A board that takes the command and goes down: it refuses the login, closes the port of sshd, and is off."""

    at = "board"

    def __init__(self, name, sent, code=0):
        self.name, self.sent, self.code, self.pool = name, sent, code, SimpleNamespace(rest=lambda seconds: None)
        self.asked = [SshError(kind, "", "") for kind in ("auth", "lost", "refused", "unreachable")]

    def run(self, script, timeout):
        self.sent.append(self.name)
        return CompletedProcess([], self.code, b"", b"Access denied")

    def ask(self, *_):
        raise self.asked.pop(0)

    as_root = staticmethod(str)
    end_master = staticmethod(lambda: None)


def test_each_wave_waits_for_the_one_before_also_where_a_board_fails(site, tmp_path):
    sent, seen, pool = [], ClusterFacts(), SimpleNamespace(stop=threading.Event(), cancel=lambda: None)
    seen.remotes = {name: Board(name, sent, code=int(name == "b")) for name in ("m", "a", "b")}
    seen.errors = {"w": SshError("unreachable", "no route", "")}
    seen.facts = {"a": ClusterStatus(Swarm(node_id="1"), [SwarmNode("1", leader=True)])}
    session = Session(log_dir=tmp_path, jobs=1)
    session.site, session.pool = site, pool
    bulk = shutdown.power_off(session, list(site.nodes), seen)
    assert sent == ["b", "a", "m"]
    assert bulk.errors.keys() == {"w", "b"}
    assert "Access denied" in bulk.errors["b"].message
    assert all(seen.remotes[name].asked == [] for name in ("a", "m"))


def test_a_proxy_command_that_hides_the_power_state_is_reported(monkeypatch):
    monkeypatch.setattr(shutdown, "POWEROFF_TIMEOUT", 0)
    board = Board("a", [])
    board.asked = [SshError("silent", "", "")] * 9
    with pytest.raises(NodeError, match="ProxyCommand"):
        shutdown._wait_until_off(board)
