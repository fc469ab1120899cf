"""Activity concurrent with a backup: pruning of the same repositories, and clients of a paused service."""

import collections
import concurrent.futures
import os
import threading
import time

import backup_bucket
import backup_site
import pytest
from backup_site import entry
from dockerds import missing

from omega.backup import retention
from omega.repository import restic
from rpiomega_lab.b2 import s3

pytestmark = pytest.mark.long

daemon, node = backup_site.daemon, backup_site.node

KEEP = {"daily": 1, "weekly": 0, "monthly": 0}


def test_concurrent_backups_and_pruning_all_succeed(tmp_path, monkeypatch):
    """A12: ten times on three nodes; each lock is removed by the key that made it."""
    locks, answer = collections.defaultdict(list), s3.Front.answer

    def noted(front, key, method, path, headers, body):
        if method in ("PUT", "DELETE") and "/locks/" in path:
            locks[path].append((method, key.application_key_id))
        return answer(front, key, method, path, headers, body)

    monkeypatch.setattr(s3.Front, "answer", noted)
    names = ("pi1", "pi2", "pi3")
    with backup_bucket.service(tmp_path, names) as (service, board), concurrent.futures.ThreadPoolExecutor(6) as pool:
        nodes = [backup_bucket.Saved(service, board, tmp_path / name, name) for name in names]
        masters = [node.of_the_master(board) for node in nodes]
        for turn in range(10):
            for node in nodes:
                (node.data / f"f{turn}").write_bytes(os.urandom(300_000))
            runs = [pool.submit(node.run) for node in nodes]
            kept = [pool.submit(retention.forget, one, KEEP) for one in masters]
            assert all(one.result(600)["ok"] for one in runs), [one.result()["message"] for one in runs]
            assert all(one.result(600)["kept"] or not turn for one in kept)  # the first may find nothing yet
        for node in nodes:
            restic.run(node.repository, ["check"])
    assert len(locks) >= 3 * 10 * 4
    # `restic unlock` may read a lock, find its process gone, and delete it after its owner has: that does no harm.
    assert [seen for seen in locks.values() if seen[:2] != [("PUT", seen[0][1]), ("DELETE", seen[0][1])]] == []


@pytest.mark.skipif(bool(missing()), reason=missing())
def test_the_reported_pause_matches_what_a_client_measures(node):
    """A8: continuous requests to a service whose 200 MB are being saved, and to an unaffected service."""
    volume = node.volume()
    for number in range(200):
        (node.path(volume) / f"f{number}").write_bytes(os.urandom(1_000_000))
    paused, other = Client(node, volume), Client(node, node.volume())
    try:
        report = node.run(only=[f"volume:{volume.name}"])
    finally:
        longest, beside = paused.end(), other.end()
    assert report["ok"], report
    said = entry(report, f"volume:{volume.name}")["paused_seconds"]
    # The client of the other service shows how long an answer takes on this machine without a pause.
    assert 0.9 * said - 0.3 <= longest <= 1.1 * said + beside + 0.3
    assert beside < longest


class Client:
    """Polls a service that responds over two pipes in its volume; `end` returns the longest latency."""

    def __init__(self, node, volume):
        self.folder, self.longest, self.ended = node.path(volume), 0.0, threading.Event()
        for name in ("ask", "answer"):
            os.mkfifo(self.folder / name)
        node.container(
            f"cd /{volume.name}; exec 3<>ask 4<>answer; while read line <&3; do echo $line >&4; done", [volume]
        )
        self.thread = threading.Thread(target=self._ask, daemon=True)
        self.thread.start()

    def _ask(self):
        # Open for both directions, a pipe outlives each single question.
        with open(self.folder / "ask", "r+b", 0) as ask, open(self.folder / "answer", "r+b", 0) as answer:
            while not self.ended.is_set():
                began = time.monotonic()
                ask.write(b"question\n")
                assert answer.read(9) == b"question\n"
                self.longest = max(self.longest, time.monotonic() - began)

    def end(self):
        self.ended.set()
        self.thread.join(60)
        assert not self.thread.is_alive()
        return self.longest
