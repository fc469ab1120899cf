"""The choice and the record of the tests that CI does not always run."""

import os
import re
import shutil
import subprocess
import sys

import pytest
import yaml

from tests import code_paths, last_green, stale, stories
from tests.faults import results
from tests.last_green import ROOT, GreenRun

JOURNEY = """
import os, pytest
pytestmark = pytest.mark.step
def step(name): assert name != os.environ.get("FAIL")
@pytest.mark.set_up
def test_up(): step("up")
def test_backup(): step("backup")
@pytest.mark.needs("test_backup")
def test_kit(): pass
@pytest.mark.story("cloud")
def test_cloud(): pass
@pytest.mark.story("restore")
@pytest.mark.needs("test_kit")
def test_restore(): pass
"""
# With getattr, a search for the marker does not find this file.
LONG = """
import os, pytest
pytestmark = getattr(pytest.mark, "long")
@pytest.fixture(scope="module", autouse=True)
def lab():
    if os.environ.get("FAIL") == "skip": pytest.skip()
    yield
    assert os.environ.get("FAIL") != "teardown"
def test_first(): assert os.environ.get("FAIL") != "first"
def test_second(): pass
"""
FAULTS = """
import pytest
@pytest.fixture
def fault(): pass
def test_f01_one(fault): pass
def test_f02_one(fault): pass
def test_f02_two(fault): assert False
"""


@pytest.fixture
def checkout(tmp_path, monkeypatch):
    """A repository with our plugins and small suites, committed on January 1."""
    (tmp_path / "tests/faults").mkdir(parents=True)
    for name in ("conftest", "code_paths", "commands", "last_green", "steps", "stories"):
        shutil.copy(ROOT / f"tests/{name}.py", tmp_path / "tests")
    shutil.copy(ROOT / "setup.cfg", tmp_path)
    (tmp_path / last_green.FILE).touch()
    (tmp_path / "tests/test_journey.py").write_text(JOURNEY)
    (tmp_path / "tests/test_long.py").write_text(LONG)
    (tmp_path / "tests/faults/test_rows.py").write_text(FAULTS)
    monkeypatch.setattr(last_green, "ROOT", tmp_path)
    last_green.git("init")
    commit(day=1)
    return tmp_path


def commit(day, path="README"):
    """Commit a change to a file on a day of January; return the commit."""
    file = last_green.ROOT / path
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(os.urandom(8).hex())
    last_green.git("add", ".")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("GIT_COMMITTER_DATE", f"2026-01-{day:02}T12:00:00Z")
        last_green.git("-c", "user.name=T", "-c", "user.email=t@example.com", "commit", "-m", "x").check_returncode()
    return last_green.git("rev-parse", "--short=10", "HEAD").stdout.strip()


def run_pytest(*arguments, **variables):
    """Run pytest in the checkout; return step -> the outcome that was printed with its time."""
    environment = {"PATH": os.environ["PATH"], "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", **variables}
    command = [sys.executable, "-m", "pytest", *arguments]
    done = subprocess.run(command, cwd=last_green.ROOT, env=environment, capture_output=True, text=True, check=False)
    print(done.stdout, done.stderr)
    assert done.returncode in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED)
    return {name: outcome for outcome, name in re.findall(r"\d s  (\w+) +test_(\w+)", done.stdout)}


def test_a_failed_step_skips_only_the_steps_that_need_it(checkout):
    outcomes = run_pytest("tests/test_journey.py", FAIL="backup")
    assert outcomes == {"up": "passed", "backup": "failed", "kit": "skipped", "cloud": "passed", "restore": "skipped"}
    assert list(last_green.load()) == ["story:cloud"]


def test_a_failed_set_up_skips_all_steps(checkout):
    assert list(run_pytest("tests/test_journey.py", FAIL="up").values()) == ["failed", *["skipped"] * 4]


def test_only_the_selected_story_runs(checkout):
    assert list(run_pytest("tests/test_journey.py", RPIOMEGA_STORY="restore")) == ["up", "backup", "kit", "restore"]
    with pytest.raises(ValueError, match="restor"):
        stories.select("restor")


def test_one_step_runs_on_a_kept_lab_and_is_not_recorded(checkout):
    assert run_pytest("tests/test_journey.py", "-k", "test_restore", RPIOMEGA_LAB="kept") == {"restore": "passed"}
    assert last_green.load() == {}


def test_parallel_workers_add_their_green_suites(checkout):
    head = commit(day=2)
    last_green.save("fault:F02", GreenRun("older", "2026-01-01T13:00:00Z", 1))
    run_pytest("-p", "xdist.plugin", "-n2", "--dist=loadfile", "tests/test_long.py", "tests/faults")
    commits = {suite: run.commit for suite, run in last_green.load().items()}
    assert commits == {"long:tests/test_long.py": head, "fault:F01": head, "fault:F02": "older"}


@pytest.mark.parametrize(
    ("selection", "failure"), [("::test_first", ""), (" -k second", ""), ("", "first"), ("", "teardown"), ("", "skip")]
)
def test_a_partial_failed_or_skipped_run_is_not_recorded(checkout, selection, failure):
    run_pytest(*f"tests/test_long.py{selection}".split(), FAIL=failure)
    assert last_green.load() == {}


def test_a_run_with_uncommitted_changes_is_not_recorded(checkout):
    (checkout / "README").write_text("edited")
    run_pytest("tests/test_long.py")
    assert last_green.load() == {}


def green_stories(head, order):
    return {f"story:{name}": GreenRun(head, f"2026-01-03T13:0{index}:00Z", 1) for index, name in enumerate(order)}


def test_stories_rotate_from_the_oldest_although_nobody_records_them(checkout):
    order = ["eviction", "cloud", "restore", "upgrade", "faults"]
    runs = green_stories(commit(day=3), order)
    chosen = []
    for day in (3, 4, 8, 12, 13):
        commit(day)
        chosen.append(stories.choose(runs)[0])
    assert chosen == order


def test_a_touched_story_comes_first_until_it_has_passed_or_the_change_is_old(checkout):
    runs = green_stories(commit(day=3), ["eviction", "cloud", "restore", "upgrade", "faults"])
    commit(day=3, path="_utils/omega/master/upgrade/run.py")
    head = commit(day=3)
    assert stories.choose(runs)[0] == "upgrade"
    assert stories.choose(runs | {"story:upgrade": GreenRun(head, "2026-01-03T14:00:00Z", 1)})[0] == "eviction"
    commit(day=5)
    assert stories.choose(runs)[0] == "cloud"


def test_each_story_has_steps_and_a_job_on_github():
    marked = re.findall(r'mark\.story\("(\w+)"\)', (ROOT / "tests/lab/test_journey.py").read_text())
    workflow = yaml.safe_load((ROOT / ".github/workflows/test.yml").read_text())
    jobs = workflow["jobs"]["tier"]["strategy"]["matrix"]["include"]
    assert set(marked) == {job["story"] for job in jobs if "story" in job} == set(code_paths.STORIES)


def test_each_lab_file_and_each_layer_of_faults_has_code():
    files = [suite.removeprefix("long:") for suite in stale.all_suites() if suite.startswith("long:tests/lab/")]
    assert [file for file in files if not code_paths.of_long_file(file)] == []
    assert {row["layer"] for row in results.table().values()} == set(code_paths.FAULT_LAYERS)


def test_each_path_of_the_map_matches_a_file():
    pathspecs = [f"tests/{pattern}" for pattern in code_paths.LONG_FILES]
    for table in (code_paths.STORIES, code_paths.FAULT_LAYERS, code_paths.LONG_FILES):
        pathspecs += [pathspec for entry in table.values() for pathspec in entry]
    assert last_green.git("ls-files", "--error-unmatch", "--", *pathspecs).stderr == ""


def test_a_change_selects_its_suites_until_they_have_passed(checkout, monkeypatch):
    upgrade, lessons = "long:tests/lab/test_upgrade.py", "long:tests/lab/test_lessons.py"
    monkeypatch.setattr(stale, "all_suites", lambda: [upgrade, lessons, "fault:F01", "fault:R1", "story:upgrade"])
    base = commit(day=2)
    assert stale.touched_suites(base, {}) == []
    commit(day=3, path="_utils/omega/master/upgrade/run.py")
    head = commit(day=3, path="_utils/omega/replication/fence.py")
    assert stale.touched_suites(base, {}) == [upgrade, "fault:R1"]
    commit(day=3, path="tests/lab/test_lessons.py")
    assert stale.touched_suites(base, {upgrade: GreenRun(head, "2026-01-03", 1)}) == [lessons, "fault:R1"]


def test_the_change_begins_at_the_fork_from_main_or_else_a_day_ago(checkout):
    last_green.git("branch", "--move", "main")
    older = commit(day=2)
    fork = commit(day=5)
    assert code_paths.default_base().startswith(older)
    last_green.git("switch", "--create", "feature")
    commit(day=6)
    commit(day=9)
    assert code_paths.default_base().startswith(fork)


def test_touched_suites_that_do_not_fit_are_named_and_not_run(checkout, monkeypatch, capsys):
    monkeypatch.setattr(stale, "touched_suites", lambda base, runs: ["long:huge.py", "long:small.py"])
    last_green.save("long:huge.py", GreenRun("a", "2026-01", 9000))
    started = []
    monkeypatch.setattr(stale.subprocess, "call", lambda command, cwd: started.append(command[-1]))
    with pytest.raises(SystemExit):
        stale.main(["--changed", "--minutes=45"])
    assert started == ["TESTS=small.py"]
    assert capsys.readouterr().out.endswith("long:huge.py\n")


def test_the_oldest_suites_that_fit_are_run_and_fault_rows_share_a_lab():
    runs = {
        "long:recent.py": GreenRun("c", "2026-03", 60),
        "long:huge.py": GreenRun("a", "2026-01", 9000),
        "fault:F01": GreenRun("b", "2026-02", 60),
        "fault:F02": GreenRun("a", "2026-01", 60),
    }
    seconds = stale.KINDS["long"].estimate + stale.KINDS["fault"].set_up + 150
    selected = stale.plan([*runs, "long:new.py"], runs, seconds)
    assert [command[-1] for command in stale.commands(selected)] == ["TESTS=new.py", "ONLY=F02,F01"]
