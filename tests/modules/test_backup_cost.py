"""What `rpiomega backup status` says of costs, against the requests and bytes that a stand-in for B2 counted."""

import io
import json
import os
import re
from dataclasses import replace

import backup_bucket
import pytest
from rich.console import Console

from omega.backup import retention, stored
from rpiomega.backup import cost, render
from rpiomega.node import backup
from rpiomega.node.board import Board
from rpiomega.site import Site
from rpiomega_lab.b2 import s3

pytestmark = pytest.mark.long

NEAR = 0.1
PRICES = {"storage_free": 0, "download_free": 0, "class_b": "0.004", "class_c": "0.004", "calls_free": 0}


def site(**prices):
    nodes = {
        "pi1": {"name": "pi1", "address": "10.0.0.1", "roles": ["master", "manager"]},
        "pi2": {"name": "pi2", "address": "10.0.0.2"},
    }
    return Site.model_validate(
        {"cluster": "omega", "nodes": nodes, "backup": {"bucket": "omega-backup", "prices": prices}}
    )


def facts(node):
    """What the workstation reads of a node, from the files that its runs wrote."""
    return replace(backup.read(Board("/nowhere")), state=json.loads((node.root / "var/state.json").read_text()))


class Counted:
    """Requests by class and downloaded bytes since the last look."""

    def __init__(self, service, monkeypatch):
        self.service, self.bytes, self.before = service, 0, dict(service.calls)
        answer = s3.Front.answer

        def noted(front, key, method, path, headers, body):
            reply = answer(front, key, method, path, headers, body)
            self.bytes += len(reply.body) if method == "GET" else 0
            return reply

        monkeypatch.setattr(s3.Front, "answer", noted)

    def since(self):
        now, sent = dict(self.service.calls), self.bytes
        found = {kind: now[kind] - self.before.get(kind, 0) for kind in "ABC"}
        self.before, self.bytes = now, 0
        return found, sent


def test_the_estimate_is_that_of_the_counted_requests(tmp_path, monkeypatch):
    """A19: within 10 %, also after weeks of runs and after a prune."""
    with backup_bucket.service(tmp_path) as (service, board):
        nodes = [backup_bucket.Saved(service, board, tmp_path / name, name, name == "pi1") for name in ("pi1", "pi2")]
        for number, node in enumerate(nodes, 1):
            for file in range(40):
                (node.data / f"f{file}").write_bytes(os.urandom(number * 200_000))
        for day in range(5):
            for node in nodes:
                (node.data / f"day{day}").write_bytes(os.urandom(100_000 * (day + 1)))
                assert node.run()["ok"]
        for node in nodes:
            retention.forget(node.repository, {"daily": 1, "weekly": 0, "monthly": 0})
            (node.data / "more").write_bytes(os.urandom(50_000))
        counted = Counted(service, monkeypatch)
        assert all(node.run()["ok"] for node in reversed(nodes))  # the master last: it knows what all have
        runs, _ = counted.since()
        assert all(node.drill()["ok"] for node in nodes)
        drills, downloaded = counted.since()
        there = service.control("counters")["stored"]["omega-backup"]

        known = {node.name: facts(node) for node in nodes}
        made = cost.bill(list(known), known, site(**PRICES))
        assert made.unknown == {}
        assert made.stored == pytest.approx(there["bytes"], rel=0.02)
        assert made.hidden == pytest.approx(there["hidden_bytes"], rel=0.02)
        for kind in "ABC":
            assert made.calls[kind] == pytest.approx(30 * runs[kind] + 52 / 12 * drills[kind], rel=NEAR), kind
        assert made.downloaded == pytest.approx(52 / 12 * downloaded, rel=NEAR)
        month = {kind: 30 * runs[kind] + 52 / 12 * drills[kind] for kind in "BC"}
        dollars = there["bytes"] / 1e12 * 6.95 + 52 / 12 * downloaded / 1e9 * 0.01
        dollars += month["B"] / 10_000 * 0.004 + month["C"] / 1000 * 0.004
        assert made.total == pytest.approx(dollars, rel=NEAR)

        out = io.StringIO()
        render.status(Console(file=out, width=200), list(known), known, [], made)
        assert re.search(r"^pi2 +\d+\.\d MB +\d+ kB +A \d+, B \d+, C \d+ +A \d+, B", out.getvalue(), re.M), (
            out.getvalue()
        )
        assert "by the prices of 2026-09-12, backup.prices" in out.getvalue()


def test_a_size_that_cannot_be_had_is_no_failure_of_the_backup(tmp_path):
    with backup_bucket.service(tmp_path) as (service, board):
        node = backup_bucket.Saved(service, board, tmp_path / "pi1")
        (node.data / "file").write_text("x")
        service.control("fault", kind="unavailable", times=1, on="GET /omega-backup?encoding-type")
        assert node.run()["ok"]
        found = facts(node)
        assert "cannot be listed (HTTP Error 503" in found.state["stored"]["problem"]
        assert cost.bill(["pi1"], {"pi1": found}, site()).unknown == {"pi1": found.state["stored"]["problem"]}
        assert node.run()["ok"]
        assert "problem" not in facts(node).state["stored"]


def test_a_list_goes_on_where_a_page_ends(tmp_path, monkeypatch):
    with backup_bucket.service(tmp_path) as (service, board):
        node = backup_bucket.Saved(service, board, tmp_path / "pi1")
        whole = stored.look(node.places, node.repository)["nodes"]
        pages = s3.Front._list
        monkeypatch.setattr(
            s3.Front, "_list", lambda front, bucket, query: pages(front, bucket, {**query, "max-keys": "1"})
        )
        before = service.calls["C"]
        assert stored.look(node.places, node.repository)["nodes"] == whole
        assert service.calls["C"] - before >= 3  # two keys and a configuration at least
