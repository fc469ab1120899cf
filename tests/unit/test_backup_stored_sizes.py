"""The repository sizes that `rpiomega backup status` shows."""

import io
import json

import pytest
from rich.console import Console

from rpiomega.backup import render
from rpiomega.backup.sizes import StoredSize, stored_sizes
from rpiomega.node.backup import BackupState
from rpiomega.site import Site

NODES = {"m": {"name": "m", "address": "10.0.0.1", "roles": ["master"]}, "w": {"name": "w", "address": "10.0.0.2"}}
SITE = Site.model_validate({"cluster": "home", "nodes": NODES})


def reported(at, **sizes):
    nodes = {name: {"bytes": size, "hidden_bytes": size // 10} for name, size in sizes.items()}
    return BackupState(now=100, configured=True, state={"stored": {"at": at, "nodes": nodes}})


def test_the_newest_report_counts_and_only_the_master_reports_on_others():
    facts = {"m": reported(5, m=400, w=1, removed=10), "w": reported(9, w=600, m=1, invented=1)}
    expected = {"m": StoredSize(400, 40), "w": StoredSize(600, 60), "removed": StoredSize(10, 1)}
    assert stored_sizes(["m", "w"], facts, SITE) == expected
    assert list(stored_sizes(["m"], facts, SITE)) == ["m"]


def test_a_report_dated_in_the_future_does_not_win():
    facts = {"m": reported(4_000_000_000, w=1), "w": reported(9, w=600)}
    assert stored_sizes(["m", "w"], facts, SITE)["w"].bytes == 600


@pytest.mark.parametrize(
    "stored", ["x", [1], -5, float("nan"), float("inf"), None, {"nodes": 3}, {"at": "x", "nodes": {"m": 7}}]
)
def test_a_malformed_report_is_tolerated(stored):
    facts = {"m": BackupState(now=100, configured=True, state={"stored": stored})}
    sizes = stored_sizes(["m"], facts, SITE)
    render.print_status(Console(file=io.StringIO()), ["m"], facts, [], sizes)
    assert not json.loads(render.status_json(["m"], facts, [], sizes))["stored"]["m"]["bytes"]
