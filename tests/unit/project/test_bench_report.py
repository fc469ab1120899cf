"""`make bench` without labs: goals are evaluated in the right direction, and missing results are never a success."""

import contextlib
import json

from click.testing import CliRunner

from tests.bench import __main__ as bench
from tests.bench import report

RECORDED = json.loads(report.RESULTS.read_text())


def section(**values):
    return {"date": "2026-01-01", "commit": "abc", "host": "2 cores", "values": values}


def verdicts(results):
    """Return the verdicts of the goals that have one, in their order."""
    cells = [row.split("|")[-2].strip(" *") for row in report.goals_table(results).splitlines()[2:]]
    return list(filter(None, cells))


def test_goals_are_met_missed_or_not_measured():
    assert verdicts({}) == []
    assert verdicts({"evening": section(init=1, **{"up --reboot": 180})}) == ["yes", "yes", "no"]
    assert verdicts({"setup": section(ansible={"seconds": 100}, rpiomega={"seconds": 91})}) == ["no"]
    assert verdicts({"requests": section(failed=0), "power": section(returned=19)}) == ["yes", "no"]
    assert verdicts({"requests": section(failed=1), "power": section(returned=20)}) == ["no", "yes"]


def test_sections_share_one_cluster_and_a_failed_one_has_no_verdict(tmp_path, monkeypatch):
    events = []

    @contextlib.contextmanager
    def cluster():
        events.append("cluster")
        yield None
        events.append("removed")

    def stand_in(name):
        def measure(*_, **_options):
            events.append(name)
            if name == "requests":
                raise OSError("no answer")
            return RECORDED.get(name, section(ps={"warm": 1, "cold": 2, "plain": 0.5}))["values"]

        return measure

    monkeypatch.delenv("RPIOMEGA_LAB", raising=False)
    monkeypatch.setattr(bench, "cluster", cluster)
    monkeypatch.setattr(bench.evening, "measure", stand_in("evening"))
    monkeypatch.setattr(bench.home, "measure", stand_in("home"))
    monkeypatch.setattr(bench.setup_time, "measure", stand_in("setup"))
    monkeypatch.setattr(bench, "ON_ONE_CLUSTER", {name: stand_in(name) for name in bench.ON_ONE_CLUSTER})
    done = CliRunner().invoke(bench.main, ["--output", str(tmp_path)])

    assert events == ["evening", "cluster", *bench.ON_ONE_CLUSTER, "removed", "home", "setup", "setup"]
    assert done.exit_code == 1
    results = json.loads((tmp_path / "results.json").read_text())
    assert [name for name, result in results.items() if not result["values"]] == ["requests"]
    assert len(verdicts(results)) == len(report.goals(results)) - 1
    assert "`requests` (**failed**)" in (tmp_path / report.PAGE.name).read_text()


def test_the_page_matches_the_committed_results():
    page = report.PAGE.read_text()
    assert report.updated_page(RECORDED, page) == page
