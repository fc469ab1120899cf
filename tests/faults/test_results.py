"""Results are kept by row, whatever letter the row's ID begins with."""

import os
import subprocess
import sys

import pytest
import report
import results

from rpiomega_lab import state

ROW = {"fault": "a fault", "test": "test_any.py", "timeout_s": 10}
ENTRY = {"outcome": results.PASSED, "seconds": 1.0, "timeout": 10, "injected": "it", "lost": "nothing", "measured": {}}


@pytest.fixture
def kept(tmp_path, monkeypatch):
    """Results in a directory of the test's own."""
    monkeypatch.setattr(state, "ROOT", tmp_path)
    monkeypatch.delenv("RPIOMEGA_FAULTS_LAB", raising=False)
    return results


@pytest.mark.parametrize(
    ("name", "row"),
    [
        ("test_f21_leader_killed", "F21"),
        ("test_g01_join_fails", "G01"),
        ("test_x7_other", "X7"),
        ("test_every_row_has_a_test_in_its_file", ""),
        ("test_group_of_rows", ""),
    ],
)
def test_the_row_id_is_parsed_from_the_test_name(name, row):
    assert results.row_of(name) == row


def test_the_report_includes_rows_of_every_id_prefix(kept, monkeypatch):
    monkeypatch.setattr(results, "table", lambda: {"F21": {"id": "F21", **ROW}, "G01": {"id": "G01", **ROW}})
    results.save("test_f21_a", {"row": "F21", **ENTRY}, "1111111")
    results.save("test_g01_a", {"row": "G01", **ENTRY}, "1111111")
    assert set(results.load()) == {"test_f21_a", "test_g01_a"}
    assert [line[:7] for line in report.lines(results.load())] == ["| F21 |", "| G01 |"]
    assert report.summary(results.load()).startswith("2 of 2 rows passed")


def test_selected_rows_come_from_the_table(kept):
    assert results.chosen("f21, G01 F22", ["F21", "F22", "G01"]) == {"F21", "F22", "G01"}
    assert results.chosen("", ["F21"]) == set()


def test_an_unknown_row_is_rejected_with_the_valid_ids(kept):
    with pytest.raises(ValueError, match=r"no row G99.*F21.*G01"):
        results.chosen("G99", ["F21", "G01"])


def test_results_and_histories_outlive_the_lab(kept, tmp_path, monkeypatch):
    # A lab without nodes, removed by the real command, which queries the engine for its containers.
    name = "keptresults"
    monkeypatch.setenv("RPIOMEGA_FAULTS_LAB", name)
    lab = state.Lab(name)
    lab.save()
    results.save("test_f21_a", {"row": "F21", **ENTRY}, "1111111")
    (results.folder() / "nemesis-7.jsonl").write_text("{}\n")
    results.save("test_g01_a", {"row": "G01", **ENTRY}, "1111111")
    environment = os.environ | {"RPIOMEGA_LAB_DIR": str(tmp_path), "RPIOMEGA_CACHE": str(tmp_path / "cache")}
    command = [sys.executable, "-m", "rpiomega", "lab", "down", "--name", name]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False, timeout=120)
    if "no Docker daemon" in done.stderr:
        pytest.skip(done.stderr)
    assert done.returncode == 0, done.stderr
    assert not lab.folder.exists()
    assert f"kept: {lab.results}" in done.stdout
    assert set(results.load()) == {"test_f21_a", "test_g01_a"}
    assert (results.folder() / "nemesis-7.jsonl").read_text() == "{}\n"


def test_the_report_marks_rows_that_passed_at_an_earlier_commit(kept, monkeypatch):
    monkeypatch.setattr(results, "table", lambda: {key: {"id": key, **ROW} for key in ("F21", "G01")})
    first, second = report.lines(
        {
            "test_f21_a": {"row": "F21", **ENTRY, "commit": "1111111", "at": "2026-01-01T00:00:00Z"},
            "test_g01_a": {"row": "G01", **ENTRY, "commit": "2222222", "at": "2026-01-02T00:00:00Z"},
        }
    )
    assert "passed at 1111111 |" in first
    assert "passed |" in second
