"""Plans as Salt runs them: the real `Cluster`, records and channel, over a socket pair in place of TLS."""

import contextlib
import socket
import threading
from dataclasses import dataclass
from types import SimpleNamespace

import pytest
from simulated_apps import ADDRESSES, APP, record_of, version_of

from omega.apps.records import in_progress, record_store
from omega.master import channel
from omega.master.cluster import PlanRunner
from omega.plans.base import Operation, Plan, Question
from omega.plans.cluster import Cluster, SiteFacts
from omega.plans.transport import SaltCall
from omega.system import execution, job, layout
from omega.system.errors import Failure, Refused

RECORD = record_of(version_of())


@dataclass
class DeploySupervisor(Operation):
    def describe(self):
        return ["deploy"]

    def run(self, cluster):
        cluster.deploy_supervisor(APP, RECORD, wait=True)


def deploy_stack(name, record, test, wait):
    job.progress("committing", commit=True)
    return {"warnings": []}


@execution.errors
def remove_stack(name, test):
    raise Refused("not_found", f"there is no stack {name}")


def call_salt(function, arguments):
    return execution.call({"swarm.deploy_stack": deploy_stack, "swarm.remove_stack": remove_stack}, function, arguments)


@pytest.fixture
def new_job(tmp_path, monkeypatch):
    """Returns a `PlanRunner` on m, which is also the manager."""

    def accept(node):
        ours, theirs = socket.socketpair()
        ours.settimeout(30)
        monkeypatch.setattr(channel, "_connect", lambda *_: theirs)
        threading.Thread(target=channel.serve, args=("m", "", call_salt), daemon=True).start()
        return ours

    monkeypatch.setattr(channel, "Listener", lambda _: SimpleNamespace(accept=accept, close=lambda: None))
    monkeypatch.setattr(Cluster, "manager", "m")
    monkeypatch.setattr(layout, "SECRETS", str(tmp_path))
    monkeypatch.setattr(in_progress, "FOLDER", str(tmp_path / "locks"))
    site = SiteFacts(ADDRESSES, ["m"], master="m")
    minions = SimpleNamespace(start=lambda node, function: None)
    with contextlib.ExitStack() as stack:
        yield lambda test=False, force=False: stack.enter_context(
            contextlib.closing(PlanRunner(site, minions, test, force))
        )


def run(salt_job, *questions, **options):
    return salt_job.run(APP, 0, lambda _: Plan([*questions, DeploySupervisor()], **options))


def saved():
    return record_store.parse_all(record_store.read_all(layout.SECRETS))


def test_a_plan_runs_only_with_force_and_the_managers_commit_saves_the_record(new_job):
    with pytest.raises(Refused) as refusal:
        run(new_job())
    assert refusal.value.kind == "unconfirmed"
    assert run(new_job(test=True)).result is None
    assert run(new_job(test=True, force=True)).result is None
    assert not saved()

    outcome = run(new_job(force=True))
    assert (outcome.result, saved()) == (True, {APP: RECORD})
    assert "hunter2" not in str(outcome)


def test_a_plan_can_do_without_confirmation(new_job):
    assert run(new_job(), needs_confirmation=False).result


def test_force_answers_no_question(new_job):
    assert run(new_job(force=True), Question("risk", "it is risky", "")).result is False
    assert not saved()


def test_no_facts_are_gathered_while_another_command_has_the_lock(new_job):
    with in_progress.hold(APP, 0), pytest.raises(Refused) as refusal:
        new_job(force=True).run(APP, 0, lambda _: pytest.fail("the plan was prepared"))
    assert refusal.value.kind == "locked"


def test_a_node_cannot_commit_outside_a_transaction(new_job):
    arguments = {"name": APP, "record": "", "test": False, "wait": False}
    new_job().cluster.transport.call_salt("a", SaltCall("swarm.deploy_stack", arguments))
    assert not saved()


def test_after_a_failed_commit_the_next_call_gets_its_own_error_with_its_kind(new_job, tmp_path):
    (tmp_path / record_store.FOLDER).write_text("not a directory")
    salt_job = new_job(force=True)
    assert run(salt_job).result is False
    with pytest.raises(Failure) as failure:
        salt_job.cluster.preview_removal(APP)
    assert failure.value.kind == "not_found"
