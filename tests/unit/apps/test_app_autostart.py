"""An app starts without a supervisor on the node where it belongs, and nowhere else."""

import socket
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from simulated_docker import SimulatedNode, version_of

from omega.apps.migrate import departure
from omega.apps.model import naming
from omega.apps.run import assignment, autostart, control, journal, recovery, release, starter, supervisor, watcher
from omega.apps.run.release import ReleaseOptions
from omega.board.formula import revisions
from omega.system import consul_agent, dockerd, files, layout, local_api

LATE = 3 * autostart.GRACE_PERIOD


class Boot:
    """A node that has run the app shop under a supervisor. Time passes only when `autostart` sleeps.

    :ivar keys: Consul's keys; None while it has no leader
    :ivar swarm_nodes: None unless the node is a manager with a leader
    """

    def __init__(self, root, monkeypatch):
        self.node = SimulatedNode(root, monkeypatch)
        self.keys = None
        self.swarm_nodes = None
        self.now = 0.0
        self._events = []
        self._next_event = 0.0
        self._engine = local_api.request
        clock = SimpleNamespace(monotonic=lambda: self.now, sleep=self._sleep)
        monkeypatch.setattr(autostart, "time", clock)
        monkeypatch.setattr(starter, "time", clock)
        monkeypatch.setattr(assignment, "time", clock)
        assignment._was_board_removed.cache_clear()
        monkeypatch.setattr(supervisor.signal, "signal", lambda *_: None)
        monkeypatch.setattr(local_api, "request", self._request)
        monkeypatch.setattr(dockerd, "is_running", lambda: True)
        monkeypatch.setattr(socket, "gethostname", lambda: "pi1")
        release.activate(version_of("old"), ReleaseOptions(1))
        self.supervise()

    def supervise(self):
        self.node.add_supervisor()
        supervisor.main("start", "shop")

    def cut_power(self):
        self.node.containers.pop("supervisor", None)
        for container in self.node.containers.values():
            container.update(State="exited", Status="Exited (255)")
        files.remove_tree(self.node.app.runtime)
        self.node.starts.clear()

    def run(self, *events):
        """Boot, and call each event LATE seconds after the last. Then a supervisor appears, if the node still waits."""
        self._events = [*events, self.node.add_supervisor]
        self._next_event = self.now + LATE
        autostart.keep_started(self.node.app)

    def assign_to(self, hostname):
        self.keys = {consul_agent.DATA_HOLDERS: {naming.label_of("shop"): hostname}}

    def _sleep(self, seconds):
        self.now += seconds
        if self.now > self._next_event:
            self._next_event += LATE
            self._events.pop(0)()

    def _request(self, address, method, path, timeout, body=None, token=""):
        if path == "/_ping":
            return local_api.Response(200, "OK", None)
        if path == "/nodes":
            return local_api.Response(200 if self.swarm_nodes else 503, "", self.swarm_nodes)
        if address != consul_agent.SOCKET:
            return self._engine(address, method, path, timeout, body)
        if self.keys is None:
            raise ConnectionError("timed out")
        key = path.removeprefix("/v1/kv/").removesuffix("?raw")
        if method == "PUT":
            self.keys[key] = body
        return local_api.Response(200 if key in self.keys else 404, "", self.keys.get(key))


@pytest.fixture
def boot(tmp_path, monkeypatch):
    return Boot(tmp_path, monkeypatch)


def swarm_node(hostname, state="ready"):
    labels = {naming.label_of("shop"): "here", "other": "label"}
    return {"Description": {"Hostname": hostname}, "Status": {"State": state}, "Spec": {"Labels": labels}}


@pytest.mark.parametrize("keys", [None, {}, {consul_agent.DATA_HOLDERS: {"label of another app": "pi2"}}])
def test_an_app_starts_if_nobody_knows_better_and_a_supervisor_takes_it_over(boot, keys):
    boot.cut_power()
    boot.keys = keys
    boot.run()
    assert boot.node.running == {"db", "old"}
    boot.supervise()
    assert boot.node.starts == ["db", "old"]


@pytest.mark.parametrize("is_told_late", [False, True])
def test_a_board_that_was_removed_does_not_run_its_old_apps(boot, monkeypatch, is_told_late):
    def members(time, *names):
        return revisions.Applied("pi1", revisions={"members": revisions.Revision(time, dict.fromkeys(names, "key"))})

    answers = []
    monkeypatch.setattr(revisions, "read", lambda: members(1, "pi1", "pi2"))
    monkeypatch.setattr(revisions, "ask_peers", lambda _: answers)
    boot.cut_power()
    if is_told_late:
        boot.run(lambda: answers.append(members(2, "pi2")))
    else:
        answers.append(members(2, "pi2"))
        boot.run()
    assignment._was_board_removed.cache_clear()
    assert bool(boot.node.starts) == is_told_late
    assert not boot.node.running and not assignment.is_remembered("shop")


def test_a_supervisor_that_comes_in_time_starts_the_app_alone(boot):
    boot.cut_power()
    boot.node.add_supervisor()
    boot.run()
    assert not boot.node.starts


@pytest.mark.parametrize("source", ["Consul", "swarm", "removal"])
def test_a_node_asks_before_it_starts_an_app_and_remembers_the_answer(boot, source):
    boot.cut_power()
    if source == "Consul":
        boot.assign_to("pi2")
    elif source == "swarm":
        boot.assign_to("pi1")  # outdated
        boot.swarm_nodes = [swarm_node("pi2"), swarm_node("pi1", "down")]
    else:
        boot.keys = {consul_agent.DEPLOYMENTS + "shop": {"present": False}}
    boot.run()

    boot.cut_power()
    boot.keys = None
    boot.swarm_nodes = None
    boot.run()
    assert boot.node.journal == ["db", "old"]


def test_a_node_that_learns_it_too_late_stops_the_app_and_keeps_its_writes(boot):
    boot.cut_power()
    boot.run(lambda: boot.assign_to("pi2"))
    assert not boot.node.running
    assert boot.node.journal == ["db", "old", "db", "old"]
    assert not control.read_state("shop").is_assigned


def test_an_app_that_swarm_has_stopped_stays_stopped_until_a_supervisor_returns(boot):
    supervisor.main("stop", "shop")
    boot.cut_power()
    boot.run()
    assert not boot.node.running

    boot.supervise()
    boot.cut_power()
    boot.run()
    assert boot.node.running == {"db", "old"}


def test_a_service_that_the_owner_has_stopped_stays_stopped(boot):
    control.stop("shop", ["web"])
    boot.cut_power()
    boot.run()
    assert boot.node.running == {"db"}


def test_a_replicated_app_needs_a_supervisor_even_with_a_lease(boot):
    release.activate(version_of("old", replicate="auto"), ReleaseOptions(1))
    boot.cut_power()
    boot.run()
    assert not boot.node.running


def test_an_app_waits_for_its_data_and_returns_after_its_disk_has_failed(boot):
    node = boot.node
    away = node.root / "away"
    seen = []

    def bring_data():
        seen.append(node.running)
        away.rename(node.folder)

    def fail_disk():
        watcher.interrupt(node.app)
        watcher.restart_if_interrupted(node.app)
        seen.append(node.running)

    boot.cut_power()
    node.folder.rename(away)
    boot.run(bring_data, fail_disk, lambda: seen.append(node.running))
    assert seen == [set(), set(), {"db", "old"}]


def test_an_interrupted_update_is_finished_without_a_supervisor(boot):
    old = version_of("old")
    journal.ReleaseJournal(journal.SAVING, old, version_of("new"), 1).enter(journal.SAVING)
    boot.cut_power()
    recovery.attempt("shop")  # not before the node has asked
    assert not boot.node.running
    boot.run(lambda: recovery.attempt("shop"))
    assert (journal.phase("shop"), boot.node.running) == ("", {"db", "old"})


def test_the_source_of_an_interrupted_move_waits_for_the_swarm(boot):
    departure.begin("shop", "pi2")
    boot.cut_power()
    boot.run(lambda: recovery.attempt("shop"))
    assert (journal.phase("shop"), boot.node.running) == (journal.LEAVING, set())


@pytest.mark.parametrize("free", [0, 2**30])
def test_the_reserve_is_spent_only_on_a_full_card(boot, monkeypatch, free):
    (reserve,) = Path(layout.APP_RELEASES).iterdir()
    boot.cut_power()
    monkeypatch.setattr(files, "free_bytes", lambda path: free)
    boot.run()
    boot.supervise()
    assert reserve.exists() == bool(free)


def test_a_manager_publishes_the_data_labels_but_nothing_without_a_leader(boot):
    boot.keys = {}
    boot.swarm_nodes = [swarm_node("pi2"), swarm_node("replaced", "down")]
    assignment.publish()
    boot.swarm_nodes = None
    assignment.publish()
    assert boot.keys == {consul_agent.DATA_HOLDERS: {naming.label_of("shop"): "pi2"}}


def test_the_program_can_ask_its_peers_for_as_long_as_an_app_needs_it():
    """In a process of its own: Python starts no pool of threads after the main thread has ended."""
    script = """
import threading
from omega.apps.run import autostart, runtime
from omega.board.formula import revisions

def keep_started(_app):
    threading.main_thread().join(0.5)
    print(revisions.ask_peers(revisions.Applied(peers=["peer"])))

revisions._ask = lambda address, _key: address
runtime.app_names = lambda: ["shop"]
autostart.keep_started = keep_started
autostart.main()
"""
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False, timeout=60)
    assert (done.stdout, done.stderr) == ("['peer']\n", "")
