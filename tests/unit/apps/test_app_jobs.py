"""Scheduled jobs: cron's syntax, the keys of a project, and the timers. tests/modules/apps runs them."""

import datetime
import os
import re
import shutil
import subprocess
import time
from dataclasses import asdict, replace
from pathlib import Path
from unittest import mock

import pytest
import yaml
from simulated_docker import SimulatedNode, install, version_of

from omega.apps.model import naming
from omega.apps.model.jobs import KEY, Job, Schedule
from omega.apps.model.state import JOB_FAILED, JOB_RUNNING, JOB_SUCCEEDED, JobResult
from omega.apps.model.version import AppVersion
from omega.apps.records.record_store import AppRecord
from omega.apps.run import job_runner, job_timers, jobs, journal, starter
from omega.apps.sealed import definition
from omega.backup import facts as backup_facts
from omega.system import systemctl
from rpiomega.apps.project import app, compose, stack
from rpiomega.apps.project import jobs as job_keys
from rpiomega.errors import BadInput
from rpiomega.migrate import plain_project

FRIDAY = datetime.datetime(2027, 1, 1)
MINUTE = datetime.timedelta(minutes=1)
# The first runs after FRIDAY 00:00, by crontab(5).
RUNS = {
    "30 4 1,15 * 5": ["01-01 04:30", "01-08 04:30", "01-15 04:30", "01-22 04:30", "01-29 04:30", "02-01 04:30"],
    "0 0 */2 * mon": ["01-11 00:00", "01-25 00:00", "02-01 00:00"],  # a field that begins with * is ANDed
    "0 0 1-31 * 1": ["01-02 00:00", "01-03 00:00"],
    "0 0 30 2 tue": ["02-02 00:00", "02-09 00:00"],
    "*/25 * * * *": ["01-01 00:25", "01-01 00:50", "01-01 01:00"],
    "05 8-18/5 * * FRI-sun": ["01-01 08:05", "01-01 13:05", "01-01 18:05", "01-02 08:05"],
    "0 12 * feb,dec 7": ["02-07 12:00", "02-14 12:00"],
    "@weekly": ["01-03 00:00", "01-10 00:00"],
}
needs_systemd = pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="needs systemd-analyze")


def times_of(schedule):
    return [datetime.datetime.fromisoformat(f"2027-{text}") for text in RUNS[schedule]]


@needs_systemd
@pytest.mark.parametrize("schedule", RUNS)
def test_systemd_runs_a_schedule_when_cron_would(schedule):
    command = ["systemd-analyze", "calendar", f"--base-time={FRIDAY}", "--iterations=9"]
    command += Schedule.parse(schedule).calendars()
    output = subprocess.check_output(command, text=True, env={**os.environ, "TZ": "UTC"})
    found = sorted(set(re.findall(r"(?:elapse|#\d+): \w+ (\S+ \S+)", output)))
    assert list(map(datetime.datetime.fromisoformat, found[: len(RUNS[schedule])])) == times_of(schedule)


@pytest.mark.parametrize("schedule", RUNS)
def test_a_missed_run_is_one_that_cron_would_have_started(schedule):
    parsed = Schedule.parse(schedule)
    for last, due in zip([FRIDAY, *times_of(schedule)], times_of(schedule)):
        assert parsed.is_due_between(last, due)
        assert not parsed.is_due_between(last, due - MINUTE)


@pytest.fixture
def load(tmp_path):
    """load(top) reads a project with the service web, the service tool in a profile, and this text."""

    def read(top=""):
        tool = "{image: alpine, profiles: [t], ports: ['80:80'], volumes: ['dumps:/d'], privileged: true}"
        services = f"services: {{web: {{image: nginx}}, tool: {tool}, other: {{image: a, profiles: [t]}}}}"
        (tmp_path / "compose.yaml").write_text(f"name: shop\n{services}\nvolumes: {{dumps: }}\n{top}")
        return compose.load([tmp_path / "compose.yaml"], environment={})

    return read


def converted(project):
    conversion = app.convert(project)
    assert conversion.problems == []
    return conversion.version.with_images({}, {})


BOTH = """
x-jobs:
  cron: {schedule: "*/5 * * * *", exec: web, user: 33, command: "php 'a $$b' 5%", timeout: 1h30m}
  dump: {schedule: ["@daily", "0 12 * * *"], run: tool, catch_up: true}
"""


def test_jobs_are_part_of_the_version_and_bring_their_service_with_its_settings(load):
    plain = converted(load())
    version = AppVersion.from_text(converted(load(BOTH)).to_text())
    assert version.jobs == {
        "cron": Job("web", ["*/5 * * * *"], True, ["php", "a $b", "5%"], "33", 5400),
        "dump": Job("tool", ["@daily", "0 12 * * *"], catch_up=True),
    }
    assert (sorted(version.services), version.on_demand) == (["tool", "web"], ["tool"])
    assert version.services["tool"]["privileged"]  # where the permissions are read
    assert "ports" not in version.services["tool"]
    assert version.data_paths() == [f"{naming.folder_of('shop')}/volumes/dumps"]
    assert converted(load(BOTH.replace("*/5", "*/6"))).id != version.id
    assert "php" not in version.without_settings().to_text()
    assert "job" not in plain.to_text()
    assert converted(load("x-jobs: {}")) == plain


@pytest.mark.parametrize(
    ("entry", "key"),
    [
        *(
            (f"run: web, schedule: '{text}'", "x-jobs.a.schedule")
            for text in ("* * * *", "60 * * * *", "0 0 30 2 *", "5-1 * * * *", "*/0 * * * *", "@reboot", "0 0 L * *")
        ),
        ("run: web", "x-jobs.a.schedule"),
        ("schedule: []", "x-jobs.a needs"),
        ("schedule: [], run: web, exec: web", "x-jobs.a needs"),
        ("schedule: [], run: --help", "x-jobs.a needs"),
        ("schedule: [], run: absent", "absent"),
        ("schedule: [], exec: web", "x-jobs.a.command"),
        ("schedule: [], exec: web, command: a > b", "x-jobs.a.command"),
        ("schedule: [], run: web, privileged: true", "x-jobs.a.privileged"),
        ("schedule: [], run: web, timeout: 5", "x-jobs.a.timeout"),
        ("schedule: [], run: web, user: -x", "x-jobs.a.user"),
    ],
)
def test_an_invalid_job_is_refused_by_its_key(load, entry, key):
    with pytest.raises(BadInput, match=re.escape(key)):
        load(f"x-jobs: {{a: {{{entry}}}}}")


def test_a_backup_finds_the_host_path_that_only_a_job_writes(load, monkeypatch):
    project = load(BOTH)
    project.services["tool"]["volumes"].append({"type": "bind", "source": "/srv/dumps", "target": "/out"})
    monkeypatch.setattr(backup_facts, "installed_versions", lambda **_: [converted(project)])
    docker = mock.MagicMock(info=lambda: {"DockerRootDir": "/var/lib/docker"})
    assert [volume.name for volume in backup_facts.gather(docker, []).volumes] == ["/srv/dumps"]


def test_no_job_is_dropped_in_silence(load, tmp_path):
    with pytest.raises(BadInput, match="x-job"):
        load(BOTH.replace("x-jobs", "x-job"))
    with pytest.raises(BadInput, match="name"):
        load(BOTH.replace("cron:", "../cron:"))
    assert any(KEY in problem for problem in stack.convert(load(BOTH)).problems)
    assert any(KEY in problem for problem in app.convert(load(BOTH.replace("exec: web", "exec: other"))).problems)
    (tmp_path / "more.yaml").write_text(f"services: {{db: {{image: a}}}}\n{BOTH}")
    assert any(KEY in note for note in load("include: [more.yaml]").notes)


def native(**triggers):
    return {"services": {}, "jobs": {"dump": {"image": "a", "triggers": triggers}}}


def test_a_job_of_compose_becomes_a_service_and_a_job():
    document = native(schedule=["0 3 * * *", {"cron": "@weekly", "concurrency": "forbid"}])
    assert job_keys.read(document) == {"dump": Job("dump", ["0 3 * * *", "@weekly"], catch_up=True)}
    assert job_keys.native_services(document) == {"dump": {"image": "a"}}
    assert not job_keys.read(native(schedule=[{"cron": "@daily", "missed_fires": "skip"}]))["dump"].catch_up
    for option in ({"timezone": "UTC"}, {"concurrency": "queue"}, {"cron": "soon"}):
        with pytest.raises(BadInput, match=r"jobs\.dump\.triggers\.schedule"):
            job_keys.read(native(schedule=[{"cron": "@daily", **option}]))
    for triggers in ({"manual": False}, {"webhook": "/a"}):
        with pytest.raises(BadInput, match=r"jobs\.dump\.triggers"):
            job_keys.read(native(**triggers))


def test_the_real_compose_reads_its_own_jobs(load, tmp_path):
    (tmp_path / "job.env").write_text("A=b")
    text = "jobs: {du: {image: a, env_file: job.env, volumes: ['dumps:/d'], triggers: {schedule: ['0 3 * * *']}}}"
    if compose.converted_problems("jobs: {}\nservices: {a: {image: a}}\nname: a"):
        pytest.skip("this Compose has no `jobs`")
    project = load(text)
    version = converted(project)
    assert tmp_path / "job.env" in project.inputs
    assert version.jobs == {"du": Job("du", ["0 3 * * *"], catch_up=True)}
    assert (version.on_demand, version.services["du"]["environment"]) == (["du"], {"A": "b"})
    assert "jobs" not in version.compose
    assert compose.converted_problems(version.to_text()) == []


def test_an_export_keeps_the_jobs_and_has_their_crontab(load, tmp_path):
    version = converted(load(BOTH))
    assert plain_project.crontab(version, "my shop") == [
        r"*/5 * * * * cd 'my shop' && docker compose exec -T --user=33 web php 'a $b' 5\%",
        "@daily cd 'my shop' && docker compose run --rm --no-deps -T tool",
        "0 12 * * * cd 'my shop' && docker compose run --rm --no-deps -T tool",
    ]
    record = AppRecord(created=0, timeout=0, version=version)
    text = plain_project.convert(record, plain_project.Surroundings()).texts()["compose.yaml"]
    assert yaml.safe_load(text)["services"]["tool"]["profiles"]
    (tmp_path / "exported.yaml").write_text(text)
    again = converted(compose.load([tmp_path / "exported.yaml"], environment={}))
    assert (again.jobs, again.on_demand) == (version.jobs, ["tool"])


def test_a_sealed_copy_has_no_jobs_and_does_not_start_their_services(load):
    version = converted(load(BOTH))
    del version.services["tool"]["privileged"]
    copy = definition.sealed(version, definition.Seal("rpiomega-try-shop", dict.fromkeys(version.services, 1 << 26)))
    assert (copy.jobs, copy.on_demand) == ({}, ["tool"])


def with_jobs(**entries):
    version = version_of()
    return replace(version, compose={**version.compose, KEY: {name: asdict(job) for name, job in entries.items()}})


TICK = Job("web", ["0 3 1 * mon"], is_exec=True, command=["secret"])
TIMER = "rpiomega-job@shop.tick.timer"


@pytest.fixture
def node(tmp_path, monkeypatch):
    node = SimulatedNode(tmp_path, monkeypatch)
    (node.folder / "volumes/db").mkdir(parents=True)
    node.units = tmp_path / "units"
    node.systemctl = []
    monkeypatch.setattr(job_timers, "UNIT_FOLDER", str(node.units))
    monkeypatch.setattr(systemctl, "must", lambda *words, **_: node.systemctl.append(" ".join(words)))
    return node


def start(node, version):
    install(version)
    node.app.start(version)


def update_timers(node):
    """Do what rpiomega-jobs.path does, and return the commands that systemctl has got."""
    node.systemctl.clear()
    with pytest.raises(SystemExit, match="0"):
        job_timers.main()
    assert os.listdir(jobs.requests_folder()) == []
    return node.systemctl


def test_an_app_without_jobs_asks_for_no_timer(node):
    start(node, version_of())
    node.app.remove(version_of())
    assert not os.path.exists(jobs.requests_folder())


@pytest.mark.parametrize(
    "leave", [starter.stop_for_good, lambda app, version: app.remove(version), lambda app, _: app.start(version_of())]
)
def test_timers_come_with_the_start_and_go_with_the_app(node, leave):
    version = with_jobs(tick=TICK, by_hand=Job("db"))
    start(node, version)
    assert update_timers(node) == ["daemon-reload", f"start {TIMER}"]
    assert "secret" not in (node.units / TIMER).read_text()
    start(node, version)
    assert update_timers(node) == [f"start {TIMER}"]
    leave(node.app, version)
    assert update_timers(node) == [f"stop {TIMER}", "daemon-reload"]
    assert os.listdir(node.units) == []


@needs_systemd
def test_systemd_accepts_the_timer_and_the_units_of_the_state(node):
    start(node, with_jobs(tick=TICK))
    update_timers(node)
    state = (Path(__file__).parents[3] / "salt/apps/jobs.sls").read_text()
    for entry in yaml.safe_load(re.sub(r"\{[#%{].*?[#%}]\}", "", state))["apps.jobs"]["file.managed"][0]["names"]:
        for path, settings in entry.items():
            (node.units / os.path.basename(path)).write_text(settings[0]["contents"])
    command = ["systemd-analyze", "verify", *map(str, node.units.iterdir())]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr) == (0, "")


@pytest.mark.parametrize(("catch_up", "age", "is_started"), [(True, 9e6, True), (True, 0, False), (False, 9e6, False)])
def test_a_missed_run_is_made_up_only_on_request(node, catch_up, age, is_started):
    node.app.record_job("tick", JobResult(JOB_SUCCEEDED, time.time() - age))
    start(node, with_jobs(tick=replace(TICK, catch_up=catch_up)))
    assert ("start --no-block rpiomega-job@shop.tick.service" in update_timers(node)) == is_started


def test_a_job_without_its_runner_or_its_timer_has_failed(node, monkeypatch):
    version = with_jobs(tick=TICK)
    start(node, version)
    node.app.record_job("tick", JobResult(JOB_RUNNING, 1.0))
    assert jobs.results(node.app, version)["tick"].state == JOB_FAILED

    node.app.record_job("tick", JobResult(JOB_SUCCEEDED, 1.0, 2.0))
    monkeypatch.setattr(systemctl, "is_booted", lambda: True)
    os.utime(jobs.wanted_file(node.app), (0, 0))
    assert jobs.results(node.app, version)["tick"].state == JOB_FAILED
    update_timers(node)
    assert jobs.results(node.app, version)["tick"].state == JOB_SUCCEEDED


@pytest.mark.parametrize("obstacle", ["stopped", "no lease", "locked", "moving", "paused"])
def test_a_job_does_not_start_where_the_app_does_not_run_undisturbed(node, monkeypatch, obstacle):
    version = with_jobs(tick=TICK)
    start(node, version)
    monkeypatch.setattr("omega.system.dockerd.is_running", lambda: True)
    monkeypatch.setattr(job_runner, "START_TIMEOUT", -1)
    if obstacle == "stopped":
        starter.stop_for_good(node.app, version)
    elif obstacle == "no lease":
        install(replace(version, replicate="auto"))
        node.live_volume.mkdir(parents=True)
        node.has_lease = False
    elif obstacle == "moving":
        journal.ReleaseJournal(journal.LEAVING, version, version, 0.0).enter(journal.LEAVING)
    elif obstacle == "paused":
        node.containers["db"]["State"] = "paused"
    with node.app.locked("lock" if obstacle == "locked" else "other"), pytest.raises(job_runner.NotRun):
        job_runner.Runner("shop", "tick").run()
    assert jobs.results(node.app, version)["tick"].state != JOB_SUCCEEDED


def test_the_log_of_a_job_is_bounded_and_private(tmp_path, monkeypatch):
    monkeypatch.setattr(job_runner, "MAX_LOG_SIZE", 1000)
    output = job_runner.Output(str(tmp_path / "log"), echo=False)
    for number in range(200):
        output.note(f"run {number}")
    text = (tmp_path / "log").read_text()
    assert text.startswith("-- ") and text.endswith("run 199\n") and 400 < len(text) < 1100
    assert (tmp_path / "log").stat().st_mode & 0o777 == 0o600
