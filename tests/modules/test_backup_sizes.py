"""The repository sizes of `rpiomega backup status`, compared with the contents of a fake B2."""

import json
import os
from dataclasses import replace

import backup_bucket
import pytest

from omega.backup import retention, stored
from rpiomega.backup import sizes
from rpiomega.node import backup
from rpiomega.node.board import Board
from rpiomega.site import Site
from rpiomega_lab.b2 import s3

pytestmark = pytest.mark.long

NODES = {
    "pi1": {"name": "pi1", "address": "10.0.0.1", "roles": ["master", "manager"]},
    "pi2": {"name": "pi2", "address": "10.0.0.2"},
}
SITE = Site.model_validate({"cluster": "omega", "nodes": NODES})


def facts(node):
    """Return the facts that the workstation reads from a node's state files."""
    return replace(backup.read(Board("/nowhere")), state=json.loads((node.root / "var/state.json").read_text()))


def test_the_reported_sizes_match_the_bucket_after_a_prune(tmp_path):
    with backup_bucket.service(tmp_path) as (service, board):
        nodes = [backup_bucket.Saved(service, board, tmp_path / name, name, name == "pi1") for name in NODES]
        for node in reversed(nodes):  # the master last: it measures all repositories
            for _ in range(3):
                (node.data / "file").write_bytes(os.urandom(500_000))
                assert node.run()["ok"]
            retention.forget(node.repository, {"daily": 1, "weekly": 0, "monthly": 0})
            assert node.run()["ok"]
        bucket = service.control("counters")["stored"]["omega-backup"]
        reported = sizes.stored_sizes(list(NODES), {node.name: facts(node) for node in nodes}, SITE).values()
        assert sum(size.bytes for size in reported) == pytest.approx(bucket["bytes"], rel=0.02)
        assert sum(size.hidden_bytes for size in reported) == pytest.approx(bucket["hidden_bytes"], rel=0.02)


def test_a_failed_size_query_does_not_fail_the_backup(tmp_path):
    with backup_bucket.service(tmp_path) as (service, board):
        node = backup_bucket.Saved(service, board, tmp_path / "pi1")
        (node.data / "file").write_text("x")
        service.control("fault", kind="unavailable", times=1, on="GET /omega-backup?encoding-type")
        assert node.run()["ok"]
        found = facts(node)
        assert "cannot be listed (HTTP Error 503" in found.state["stored"]["problem"]
        assert sizes.stored_sizes(["pi1"], {"pi1": found}, SITE)["pi1"].problem == found.state["stored"]["problem"]
        assert node.run()["ok"]
        assert "problem" not in facts(node).state["stored"]


def test_listings_are_paginated(tmp_path, monkeypatch):
    with backup_bucket.service(tmp_path) as (service, board):
        node = backup_bucket.Saved(service, board, tmp_path / "pi1")
        whole = stored.measure(node.dirs, node.repository)["nodes"]
        pages = s3.Front._list
        monkeypatch.setattr(
            s3.Front, "_list", lambda front, bucket, query: pages(front, bucket, {**query, "max-keys": "1"})
        )
        before = service.calls["C"]
        assert stored.measure(node.dirs, node.repository)["nodes"] == whole
        assert service.calls["C"] - before >= 3  # two keys and a configuration at least
