"""The handover of an import, with a fault at each of its calls: one side runs at most, and no write is lost."""

from types import SimpleNamespace

import pytest
from simulated_apps import (
    CTRL_C,
    ERROR,
    FAULTS,
    INTERRUPT,
    LOST_ANSWER,
    PARTITION,
    Call,
    CtrlC,
    Interrupted,
    failing_runs,
    version_of,
)

from omega.apps.data.model import ASIDE, Checkpoint
from omega.apps.migrate import originals
from omega.apps.migrate.tree import Changes, Checksum
from omega.apps.model.trees import Tree
from omega.apps.run.release import Activation
from omega.plans.cluster import Cluster
from omega.plans.importing import ImportedApp, Transfer, plan_import
from omega.system.errors import Failure


class Machines(Cluster):
    """The machines "old" and "new", and the manager "m". Whichever side runs accepts a write before each call."""

    manager = "m"
    placement = SimpleNamespace(node_id=lambda node: node)

    def __init__(self, differences=()):
        self.differences = list(differences)
        self.original = []
        self.staged = []
        self.installed = None
        self.kept = []
        self.accepted = []
        self.running = {"old"}
        self.phase = ""
        self.calls = []
        self.faults = {}
        self.unreachable = set()
        self.error = None

    def say(self, *lines):
        pass

    warn = say
    transport = SimpleNamespace(resume_after=lambda error: isinstance(error, CtrlC))

    def call(self, node, function, /, *args):
        return self._send(node, function.__name__, *args)

    query = call

    def copy(self, source, target, copy_pass):
        return self._send(target, "copy")

    def _send(self, node, name, *args):
        assert len(self.running) <= 1
        for side in self.running:
            self.accepted.append(len(self.accepted))
            (self.original if side == "old" else self.installed).append(self.accepted[-1])
        call = Call(node, name, sum((item.node, item.function) == (node, name) for item in self.calls))
        self.calls.append(call)
        fault = self.faults.get(call)
        if fault == INTERRUPT:
            raise Interrupted
        if fault == CTRL_C:
            raise CtrlC
        if fault == PARTITION:
            self.unreachable.add(node)
        if fault == ERROR or node in self.unreachable:
            raise Failure("no answer")
        result = getattr(self, f"_{name}", lambda *_: [])(*args)
        if fault == LOST_ANSWER:
            raise Failure("no answer")
        return result

    def _open_incoming(self, app, trees, origin):
        return Checkpoint(app, "1", ASIDE, "", 0.0, trees, folders={tree.path: "/staging" for tree in trees})

    def _list_changes(self, *_):
        return Changes(0, [])

    def _copy(self):
        self.staged = list(self.original)
        return 0

    def _checksum_original(self, *_):
        return Checksum("")

    _checksum_copy = _checksum_original

    def _stop(self, *_):
        self.running.discard("old")
        self.phase = originals.STOPPED

    def _set_phase(self, _projects, phase):
        self.phase = phase

    def _resume(self, _projects):
        self.running.add("old")
        self.phase = ""

    def _install(self, *_):
        self.installed = self.staged
        return []

    def _start_received(self, _app):
        self.running.add("new")

    def _activate(self, *_):
        return Activation()

    def _await_same(self, *_):
        return self.differences

    def _remove_containers(self, _app):
        self.running.discard("new")

    def _withdraw(self, *_):
        self.running.discard("new")
        self.kept += self.installed or []
        self.installed = None
        return []


def bring_in(machines, settings=()):
    imported_app = ImportedApp(version_of(), [Transfer("/old/db", "/app/db", "./db")], [Tree("/app")])
    imported_app.compare = lambda containers: list(settings)
    plan_import([imported_app], "old", "new", 30).run(machines)


def test_the_app_goes_on_with_all_writes_of_its_original():
    machines = Machines()
    bring_in(machines)
    assert machines.running == {"new"}
    assert machines.installed == machines.accepted


def test_a_large_new_file_is_copied_while_the_original_runs_again():
    machines = Machines()
    machines._list_changes = lambda *_: Changes(0, [], size=10**10 * (Call("old", "stop") in machines.calls))
    bring_in(machines)
    steps = [call.function for call in machines.calls if call.function in ("read", "stop", "resume", "copy")]
    assert steps == ["copy", "copy", "read", "stop", "resume", "copy", "stop", "copy"]
    assert machines.installed == machines.accepted


def test_other_answers_bring_the_original_back_and_the_apps_writes_are_kept():
    machines = Machines(["port 80 of web gives a redirection to /install instead of status 200"])
    with pytest.raises(Failure) as failure:
        bring_in(machines)
    assert failure.value.kind == "other_answers"
    assert machines.running == {"old"}
    assert {*machines.original, *machines.kept} == set(machines.accepted)


def test_other_settings_bring_the_original_back_without_a_wait_for_answers():
    machines = Machines()
    with pytest.raises(Failure) as failure:
        bring_in(machines, ["service web differs in Config.User"])
    assert failure.value.kind == "other_settings"
    assert machines.running == {"old"}
    assert Call("new", "activate") not in machines.calls


@pytest.mark.parametrize("fault", FAULTS)
def test_after_any_fault_the_record_names_the_side_with_the_newest_data(fault):
    for machines in failing_runs(Machines, bring_in, fault):
        assert len(machines.running) <= 1
        if "new" in machines.running:
            assert machines.phase == originals.HANDED_OVER
        if machines.phase == originals.HANDED_OVER and machines.installed is not None:  # the next command goes on
            assert machines.installed == machines.accepted
        else:
            assert {*machines.original, *machines.kept} == set(machines.accepted)
        if fault in (ERROR, LOST_ANSWER):
            assert machines.running == {"old"}


def test_ctrl_c_before_the_handover_starts_the_original_again():
    for machines in failing_runs(Machines, bring_in, CTRL_C):
        assert machines.running == {"old"}
        assert machines.original == machines.accepted
        if Call("new", "install") in machines.calls:
            break


def test_the_app_that_brings_a_directory_arrives_before_one_that_mounts_a_part_of_it():
    machines = Machines()
    arrived = []
    machines._install = lambda version, *_: arrived.append(version.images) or []
    inner = ImportedApp(version_of("inner"), [], [Tree("/inner")])
    outer = ImportedApp(version_of("outer"), [], [Tree("/outer"), Tree("/srv/media")])
    machines.installed = []
    plan_import([inner, outer], "old", "new", 30).run(machines)
    assert arrived == [["outer"], ["inner"]]


def test_a_node_that_dies_before_the_handover_does_not_keep_the_original_down():
    machines = Machines()
    machines.faults[Call("new", "install")] = PARTITION
    with pytest.raises(Failure):
        bring_in(machines)
    assert machines.running == {"old"}
