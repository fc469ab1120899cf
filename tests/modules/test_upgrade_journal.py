"""One upgrade at a time: the lock, the journal, and who may take over, with a real Consul."""

import os
import signal
import subprocess
import sys
import time

import pytest

from omega.upgrade import journal
from omega.upgrade.journal import Busy

# Another run: it takes the lock, says so, and waits to be killed.
HOLDER = """
import sys, time
from omega.consul import client
from omega.upgrade import journal
with journal.only(client.connect(sys.argv[1], sys.argv[2]), "server1", "eva@laptop", "docker", sys.argv[3]) as run:
    run.node("pi2", drained=True)
    run.write(at="drain pi2")
    print("held", flush=True)
    time.sleep(600)
"""


@pytest.fixture
def client(consul_server):
    client = consul_server.client()
    yield client
    client.delete(journal.RUN)
    client.delete(journal.LOCK)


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


def only(client, tmp_path, node="server1", name="lock"):
    return journal.only(client, node, "test", "docker", str(tmp_path / name))


def test_a_second_run_is_refused_with_who_since_when_and_what(client, holder, tmp_path):
    for name in ("lock", "of-another-machine"):
        with pytest.raises(Busy) as refused, only(client, tmp_path, node="server9", name=name):
            pass
        said = str(refused.value)
        assert f"eva@laptop upgrades docker since {time.strftime('%Y-%m-%d %H:')}" in said
        assert "now at `drain pi2`" in said


def test_a_killed_run_is_free_at_once_and_resumed(client, holder, tmp_path):
    holder.send_signal(signal.SIGKILL)
    holder.wait()
    began = time.monotonic()
    with only(client, tmp_path) as run:
        assert time.monotonic() - began < 5
        assert run.content["nodes"] == {"pi2": {"drained": True}}
        run.done("pi2")
        run.write(ended=1)
    assert journal.read(client)[0] == {}
    with only(client, tmp_path) as run:
        assert not run.content.get("nodes")


def test_a_run_of_a_master_that_is_gone_is_taken_over(client, tmp_path):
    session = client.session_create("upgrade", ttl=900, lock_delay=0, checks=[])
    assert client.put(journal.LOCK, {"node": "former-master"}, acquire=session)
    began = time.monotonic()
    with only(client, tmp_path):
        assert time.monotonic() - began < 5


def test_what_a_skipped_node_still_needs_outlives_the_run(client, tmp_path):
    with only(client, tmp_path) as run:
        run.node("pi3", drained=True)
        run.write(ended=1, saved=["x"], moved=True)
    assert journal.read(client)[0] == {"nodes": {"pi3": {"drained": True}}}
