"""The upgrade lock and the journal, with a real Consul."""

import os
import signal
import subprocess
import sys
import time

import pytest

from omega.upgrade import journal
from omega.upgrade.errors import UpgradeError

# Another run: it takes the lock, prints a line, and waits to be killed.
HOLDER = """
import sys, time
from omega.consul import client
from omega.upgrade import journal
consul = client.connect(sys.argv[1], sys.argv[2])
with journal.upgrade_lock(consul, "server1", "eva@laptop", "docker", sys.argv[3]) as run:
    run.update_node("pi2", drained=True)
    run.update(step="drain pi2")
    print("held", flush=True)
    time.sleep(600)
"""


@pytest.fixture
def client(consul_server):
    client = consul_server.client()
    yield client
    client.delete(journal.JOURNAL_KEY)
    client.delete(journal.LOCK_KEY)


@pytest.fixture
def holder(consul_server, tmp_path):
    """The process of another run, with the lock file of this machine."""
    command = [sys.executable, "-c", HOLDER, consul_server.url, consul_server.token, str(tmp_path / "lock")]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment)
    assert process.stdout.readline() == "held\n"
    yield process
    process.kill()
    process.wait()


def upgrade_lock(client, tmp_path, node="server1", name="lock"):
    return journal.upgrade_lock(client, node, "test", "docker", str(tmp_path / name))


def test_a_second_run_is_refused_and_told_about_the_first(client, holder, tmp_path):
    for name in ("lock", "of-another-machine"):
        with pytest.raises(UpgradeError) as refused, upgrade_lock(client, tmp_path, node="server9", name=name):
            pass
        assert refused.value.kind == "locked"
        for detail in ("eva@laptop", "docker", time.strftime("%Y-%m-%d"), "drain pi2"):
            assert detail in refused.value.message


def test_a_killed_run_is_resumed_without_waiting_for_the_ttl(client, holder, tmp_path):
    holder.send_signal(signal.SIGKILL)
    holder.wait()
    started = time.monotonic()
    with upgrade_lock(client, tmp_path) as run:
        assert time.monotonic() - started < 5
        assert run.content["nodes"] == {"pi2": {"drained": True}}
        run.remove_node("pi2")
        run.update(ended=1)
    assert journal.read(client)[0] == {}
    with upgrade_lock(client, tmp_path) as run:
        assert not run.content.get("nodes")


def test_the_lock_of_a_dead_master_is_taken_over(client, tmp_path):
    session = client.session_create("upgrade", ttl=900, lock_delay=0, checks=[])
    assert client.put(journal.LOCK_KEY, {"node": "former-master"}, acquire=session)
    started = time.monotonic()
    with upgrade_lock(client, tmp_path):
        assert time.monotonic() - started < 5


def test_the_entry_of_a_skipped_node_outlives_the_run(client, tmp_path):
    with upgrade_lock(client, tmp_path) as run:
        run.update_node("pi3", drained=True)
        run.update(ended=1, saved=["x"], rebalance=True)
    assert journal.read(client)[0] == {"nodes": {"pi3": {"drained": True}}}
