"""What the wait for a stack's services says about their tasks."""

from datetime import datetime, timedelta, timezone

import pytest

from omega.cluster.swarm.tasks import PORT_IN_USE, StackService

SPEC = {"Name": "front_web", "TaskTemplate": {}}
PREVIOUS = {"Networks": [{"Target": "old"}]}
EXIT = "task: non-zero exit (255)"
DAY = 86400


def task(desired, state, error="", age=0, slot=1, spec=None):
    created = (datetime.now(timezone.utc) - timedelta(seconds=age)).isoformat()
    status = {"State": state, "Err": error, "Timestamp": created}
    return {"Spec": spec or {}, "DesiredState": desired, "Status": status, "CreatedAt": created, "Slot": slot}


def error_suffix(tasks, update=""):
    return StackService({"ID": "1", "Spec": SPEC, "UpdateStatus": {"State": update}}, tasks, {}).error_suffix()


@pytest.mark.parametrize(("predecessor", "is_error"), [("running", False), ("shutdown", True)])
def test_a_taken_port_is_no_error_while_the_previous_task_is_stopping(predecessor, is_error):
    waiting = task("running", "pending", f"no suitable node ({PORT_IN_USE} on 1 node)")
    assert (PORT_IN_USE in error_suffix([task("shutdown", predecessor, age=DAY), waiting])) == is_error


@pytest.mark.parametrize("update", ["", "updating"])
def test_an_update_does_not_report_a_power_cut_that_came_before_it(update):
    cut = task("shutdown", "failed", EXIT, age=DAY, spec=PREVIOUS)
    assert error_suffix([cut, task("running", "starting")], update) == ""


@pytest.mark.parametrize(("uptime", "is_error"), [(DAY, False), (1, True)])
def test_a_new_replica_does_not_report_an_error_from_which_another_has_recovered(uptime, is_error):
    tasks = [
        task("shutdown", "failed", EXIT, age=2 * DAY),
        task("running", "running", age=uptime),
        task("running", "starting", slot=2),
    ]
    assert (EXIT in error_suffix(tasks)) == is_error


def test_a_start_first_update_reports_an_error_while_the_previous_task_runs():
    tasks = [task("running", "running", age=DAY, spec=PREVIOUS), task("shutdown", "failed", EXIT)]
    assert EXIT in error_suffix(tasks, "updating")


@pytest.mark.parametrize(
    ("update", "spec"),
    [("paused", None), ("rollback_started", PREVIOUS), ("rollback_paused", PREVIOUS), ("rollback_completed", PREVIOUS)],
)
def test_a_failed_update_keeps_its_cause(update, spec):
    tasks = [
        task("shutdown", "failed", "an earlier power cut", age=3 * DAY),
        task("shutdown", "failed", EXIT, age=2 * DAY, spec=spec),
        task("running", "running", age=DAY),
    ]
    assert EXIT in error_suffix(tasks, update)
