"""Scheduled jobs in real containers. The tests start the runner; tests/lab/test_apps.py has systemd."""

import contextlib
import subprocess

import app_site
import pytest

from omega.apps.run import job_runner, jobs

pytestmark = pytest.mark.cluster
RUNNER = f"exec python3 -I {app_site.PROGRAMS}/omega/run.py omega.apps.run.job_runner"
SLOW = "trap 'echo ended >> /data/log; exit 0' TERM; echo slow >> /data/log; sleep infinity & wait"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with app_site.running(["pi1", "pi2"], tmp_path_factory.mktemp("workstation")) as site:
        yield site


def job(script, **keys):
    return {"schedule": "@daily", "command": ["/bin/sh", "-c", script.replace("$", "$$")], **keys}


@contextlib.contextmanager
def timer(app, name, host=None):
    """Start a job as its unit does."""
    with subprocess.Popen([*(host or app.host).shell, "-c", f"{RUNNER} {app.name}.{name}"]) as runner:
        try:
            yield runner
        except BaseException:
            runner.kill()
            raise


def fire(app, name, host=None):
    with timer(app, name, host) as runner:
        return runner.wait(app_site.TIMEOUT)


def state(app, name):
    return app.row()["jobs"][name]["state"]


def test_jobs_run_report_and_follow_a_move_and_a_rollback(app, site):
    app.compose["services"]["tool"] = app.service("echo tool >> /data/log; echo no space >&2; exit 3", profiles=["t"])
    app.compose["x-jobs"] = {
        "tick": job("echo tick $VERSION >> /data/log", exec="main"),
        "tool": {"schedule": "0 3 * * *", "run": "tool"},
    }
    app.deploy("--node=pi1")
    assert (app.row()["running"], app.row()["desired"], state(app, "tick")) == (1, 1, "not run yet")
    assert app.command("logs", "--job=tool").stdout == ""
    assert fire(app, "tick") == 0
    app.command("run", "tool", code=3)
    assert app.log() == ["start 1 a", "tick 1", "tool"]
    assert "job tool: failed" in app.command("ps").stdout
    assert "no space" in app.command("logs", "--job=tool").stdout
    assert len(app.containers(stopped_too=True)) == 1
    app.command("run", "absent", code=2)
    app.command("logs", "--job=../absent", code=2)

    app.command("move", "--to=pi2", "--yes")
    app.host = site["pi2"]
    app.wait_supervised()
    assert (state(app, "tick"), state(app, "tool")) == ("succeeded", "failed")
    assert (fire(app, "tick", site["pi1"]), fire(app, "tick")) == (job_runner.NOT_RUN, 0)
    assert app.log().count("tick 1") == 2

    del app.compose["x-jobs"]["tick"]
    started = app.containers()[0]["Id"]
    app.deploy()
    assert (fire(app, "tick"), app.containers()[0]["Id"]) == (job_runner.NOT_RUN, started)
    app.command("rollback", "--yes")
    assert fire(app, "tick") == 0


@pytest.mark.parametrize("kind", ["exec", "run"])
def test_a_job_runs_once_at_a_time_and_is_no_success_when_it_is_ended(app, kind):
    app.compose["x-jobs"] = {"slow": job(SLOW, **{kind: "main"}), "late": job(SLOW, timeout="4s", **{kind: "main"})}
    app.deploy("--node=pi1")
    with timer(app, "slow") as runner:
        app.site.wait("the job", lambda: "slow" in app.log())
        assert (fire(app, "slow"), state(app, "slow")) == (job_runner.NOT_RUN, "running")
        app.command("stop")
        assert runner.wait(app_site.TIMEOUT) == 1
    assert (app.log()[1:], state(app, "slow")) == (["slow", "ended", "stop"], "failed")
    assert (fire(app, "slow"), state(app, "slow")) == (job_runner.NOT_RUN, "skipped")

    app.command("start")
    assert (fire(app, "late"), state(app, "late")) == (1, "failed")
    assert app.log()[-2:] == ["slow", "ended"]
    assert app.host.containers(jobs.JOB_LABEL, stopped_too=True) == []


def test_a_release_waits_for_a_running_job(app):
    script = "echo begun >> /data/log; until [ -e /data/go ]; do sleep 1; done; echo done >> /data/log"
    app.compose["x-jobs"] = {"work": job(script, run="main")}
    app.deploy("--node=pi1")
    with timer(app, "work") as runner:
        app.site.wait("the job", lambda: "begun" in app.log())
        lock = f"/run/rpiomega/apps/{app.name}/backup"  # a release takes it as it begins
        release = f"until [ -e {lock} ] && ! flock -n {lock} true; do sleep 0.1; done"
        with subprocess.Popen([*app.host.shell, "-c", f"{release}; touch {app.volume}/go"]) as releaser:
            try:
                app.deploy(version="2")
            finally:
                releaser.kill()
        assert runner.wait(app_site.TIMEOUT) == 0
    assert app.log() == ["start 1 a", "begun", "done", "stop", "start 2 a"]
