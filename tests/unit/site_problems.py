"""Validates a site file as the workstation and as the master do."""

import json
from pathlib import Path

import pytest

from omega.board.site import check
from rpiomega.site import SiteError, load

SCHEMA = json.loads((Path(__file__).resolve().parents[2] / "_pillar/site_schema.json").read_text())


def on_workstation(tmp_path, text):
    """Return the problems of a site file that must be invalid."""
    path = tmp_path / "site.sls"
    path.write_text(text, encoding="utf-8")
    with pytest.raises(SiteError) as caught:
        load(path)
    lines = str(caught.value).splitlines()
    assert len(lines) == len(caught.value.problems)
    assert all(line.startswith(str(path)) for line in lines)
    return caught.value.problems


def on_master(site):
    """Return the problems that the ext_pillar finds in the value of `rpiomega`."""
    return check.problems(site, SCHEMA)


def kinds(problems):
    """Return (dotted key path below `rpiomega`, kind) for each problem of either side."""
    paths = [problem.key if isinstance(problem.key, str) else ".".join(map(str, problem.key)) for problem in problems]
    return [(path.removeprefix("rpiomega."), problem.kind) for path, problem in zip(paths, problems)]
