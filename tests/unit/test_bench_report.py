"""The report of `make bench`: goals are evaluated in the right direction, and missing results are never a success."""

import json

from tests.bench import report


def section(**seconds):
    times = {name: dict.fromkeys(report.COLUMNS, number) for name, number in seconds.items()}
    return {"run": 1, "date": "2026-01-01", "commit": "abc", "host": "2 cores", "failed": [], "times": times}


def verdicts(results):
    return [row.split("|")[-2].strip(" *") for row in report.goals_table(results).splitlines()[2:]]


def test_goals_are_met_missed_or_not_measured():
    results = {
        "cluster": section(setup=101, apply=2.1, **{"salt apply": 2, "ansible setup": 100, "ansible apply": 10}),
        "slow": section(setup=899),
    }
    assert verdicts(results)[:5] == ["no", "yes", "no", "", "yes"]
    assert not any(verdicts(results)[5:])


def test_a_ratio_of_two_runs_has_no_verdict():
    results = {"cluster": section(setup=100), "scale": section(setup=110)}
    assert verdicts(results)[5:7] == ["yes", "yes"]
    results["cluster"]["run"] = 2
    assert set(verdicts(results)) == {""}


def test_ps_has_half_a_second_extra_and_one_failed_request_misses_the_goal():
    apps = section(deploy=16, ps=0.75, **{"stack deploy": 10, "service ls": 0.2})
    apps["requests"] = {"redeploy": {"failed": 0}, "maintenance": {"failed": 1}}
    assert list(filter(None, verdicts({"apps": apps}))) == ["no", "yes", "yes", "no"]


def test_a_failed_section_is_named_and_has_no_verdict_or_plot():
    results = {"cluster": section() | {"failed": ["the measurement"]}}
    assert set(verdicts(results)) == {""}
    assert report.plots(results) == {}
    assert "the measurement" in report.markdown(results)


def test_the_page_matches_the_committed_results():
    page = report.PAGE.read_text()
    assert report.updated_page(json.loads(report.RESULTS.read_text()), page) == page
