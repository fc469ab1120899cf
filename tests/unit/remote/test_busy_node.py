"""Timeouts are extended while a node is busy, and keep their length on an idle node."""

import os
import socket
import threading
import time

import pytest

from omega.agent import api, rpc, salt_call
from omega.agent.board import Board
from omega.cluster.consul.client import Client
from omega.health.facts.model import FactsRequest
from omega.health.facts.node import read_facts
from omega.system import process, timer
from omega.system.polling import InProgress, NotYet, TimedOut, until
from omega.system.timer import MAX_EXTENSION
from rpiomega.remote.bulk import Row

CORES = 4


class FakeNode:
    """A clock, and the kernel's counters of a node that is busy for `share` of the time until `busy_until`."""

    def __init__(self, folder):
        self.folder, self.now = folder, 0.0
        self.counter, self.share, self.busy_until = "running", 0.0, float("inf")
        self.sleep(0)

    def sleep(self, seconds):
        """Let the seconds pass."""
        self.now += seconds
        busy = round(min(self.now, self.busy_until) * self.share * 1e6)
        running, throttled, cpu, storage = (busy if name == self.counter else 0 for name in timer.COUNTERS)
        running *= CORES
        (self.folder / "cpu.stat").write_text(f"usage_usec {running}\nuser_usec 7\nthrottled_usec {throttled}\n")
        for file, total in (("cpu.pressure", cpu), ("io.pressure", storage)):
            (self.folder / file).write_text(f"some avg10=0.00 avg60=0.00 avg300=0.00 total={total}\nfull total=7\n")

    def time_out(self, probe=lambda: False, **options):
        """Wait with a timeout of 10 s for what never happens; return the seconds that this took."""
        with pytest.raises(TimedOut) as caught:
            until(probe, 10, pause=1, clock=lambda: self.now, sleep=self.sleep, **options)
        assert caught.value.timeout == pytest.approx(self.now)
        return self.now


@pytest.fixture
def node(tmp_path, monkeypatch):
    monkeypatch.setattr(timer, "CGROUP", str(tmp_path))
    monkeypatch.setattr(os, "cpu_count", lambda: CORES)
    return FakeNode(tmp_path)


@pytest.fixture
def overloaded(monkeypatch):
    """This machine is always busy."""
    monkeypatch.setattr(timer, "load_counters", lambda: {"running": 2 * time.monotonic()})


@pytest.mark.parametrize("counter", timer.COUNTERS)
@pytest.mark.parametrize(("share", "seconds"), [(0, 10), (0.6, 10), (0.9, 50), (4, 50)])
def test_only_a_busy_node_extends_a_wait_and_not_forever(node, counter, share, seconds):
    node.counter, node.share = counter, share
    assert node.time_out() == pytest.approx(seconds)


def test_an_app_that_keeps_one_core_busy_extends_no_wait(node):
    node.share = 1 / CORES
    assert node.time_out() == 10


def test_the_extension_ends_when_the_node_has_become_idle(node):
    node.share, node.busy_until = 1, 20
    assert node.time_out() == pytest.approx(30)


def test_the_load_of_the_workstation_is_ignored(node):
    node.share = 1
    assert node.time_out(extend=False) == 10


@pytest.mark.parametrize(("working_until", "seconds"), [(25, 35), (999, 10 * MAX_EXTENSION)])
def test_progress_on_another_node_restarts_the_timeout(node, working_until, seconds):
    def probe():
        raise InProgress("pulling") if node.now <= working_until else NotYet("starting")

    assert node.time_out(probe) == seconds


def test_a_long_wait_is_shown_once_for_each_status(node, tmp_path):
    said = []
    row = Row("pi1", tmp_path / "log", said.append, lambda event: None)

    def probe():
        raise NotYet("second" if node.now > 100 else "first" if node.now > 5 else "brief")

    def report(text):
        row.event({"event": "waiting", "text": text})

    with pytest.raises(TimedOut):
        until(probe, 300, "a leader", pause=5, clock=lambda: node.now, sleep=node.sleep, report=report)
    assert [line.split()[-1] for line in said] == ["first", "second"]
    assert "a leader" in row.detail


def test_a_command_on_a_busy_node_outlives_its_timeout(overloaded):
    command = ["sh", "-c", "sleep 1.1; echo done"]
    assert process.logged(command, timeout=0.9).stdout == "done\n"
    assert process.run(command, 0.9).stdout == "done\n"


def test_a_call_shows_that_salt_has_not_started_yet(tmp_path, monkeypatch):
    monkeypatch.setattr(salt_call, "REPORT_INTERVAL", 0)
    events, told = tmp_path / "events", []
    events.touch()

    def tell(event, **values):
        told.append(event)
        events.write_text('{"event": "serving"}\n{"event": "result", "value": 7}\n')

    step = salt_call.SaltJob(salt_call.SaltRequest(rpc.Request("test.ping", {})), "id").on(
        Board(str(tmp_path), tell=tell)
    )
    monkeypatch.setattr(step, "_runs", lambda folder: False)
    assert (step._follow(tmp_path).value, told) == (7, ["waiting"])


def test_a_consul_read_that_times_out_on_a_busy_node_is_repeated(overloaded):
    def answer_the_second_request():
        with agent.accept()[0], agent.accept()[0] as second:
            second.recv(4096)
            second.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n7")

    with socket.create_server(("127.0.0.1", 0)) as agent:
        threading.Thread(target=answer_the_second_request, daemon=True).start()
        client = Client(f"http://127.0.0.1:{agent.getsockname()[1]}", None, 2)
        assert client.request("get", "/v1/agent/self") == (200, 7)
    assert client.slow


@pytest.fixture
def silent_engine(short_folder, monkeypatch):
    """A board whose Docker Engine accepts connections and never responds."""
    board = Board(str(short_folder))
    os.makedirs(os.path.dirname(board.path(api.DOCKER)))
    docker = api.docker
    monkeypatch.setattr(api, "docker", lambda board, path, *_: docker(board, path, 0.05))
    with socket.socket(socket.AF_UNIX) as engine:
        engine.bind(board.path(api.DOCKER))
        engine.listen()
        yield board


def test_a_silent_engine_on_an_overloaded_node_is_busy(silent_engine, overloaded):
    status = read_facts(silent_engine, FactsRequest(["swarm"]))
    assert (status.busy, status.swarm.error) == ("Docker", "")


def test_a_silent_engine_on_an_idle_node_is_a_fault(silent_engine):
    status = read_facts(silent_engine, FactsRequest(["swarm"]))
    assert not status.busy and status.swarm.error
