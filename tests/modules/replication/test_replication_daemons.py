"""Three replication daemons and fences with real Consul and btrfs. At first, a is the primary and b the standby."""

import concurrent.futures
import os
import signal
import subprocess

import fake_app
import pytest
from fake_app import LAST_WRITE
from replication_site import Site, wait

from omega.apps.model import naming
from omega.apps.run.replicas import AUTO, MANUAL, ReplicationError
from omega.cluster.secrets import pki
from omega.replication.protocol import Timing
from omega.system import layout

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="root is needed for mounts")
TIMING = Timing()


@pytest.fixture
def site(short_folder, consul_server):
    with Site(short_folder, consul_server) as site:
        site.start()
        yield site


def pass_time(site, standby):
    """Advance the clock by one wait of a failover: the silence, or that from the claim to the takeover."""
    site.advance(max(TIMING.silence, TIMING.takeover))
    standby.await_decision()


def pass_time_until_takeover(site, standby):
    def has_taken_over():
        pass_time(site, standby)
        # Unlike the status, the event is written within the round. One more jump would end the new lease.
        return (standby.home / "events").exists()

    wait("the takeover", has_taken_over)
    wait("the new primary's mount", standby.is_mounted)


def error_kind(sender, operation, receiver, **arguments):
    with pytest.raises(ReplicationError) as raised:
        sender.call(operation, receiver, **arguments)
    return raised.value.kind


def test_a_cut_off_primary_is_killed_before_the_takeover_and_keeps_its_unsent_writes(site):
    a, b, _ = site.replicate(AUTO)
    container = a.start_container()
    a.write("sent")
    a.call("copy")
    (a.home / "cut-off").touch()
    a.write("unsent")
    assert container.poll() is None

    site.advance(TIMING.lease)
    assert container.wait(60) == -signal.SIGKILL
    assert not a.is_mounted()
    b.await_decision()  # the claim, because the silence is shorter than the lease
    assert not b.is_mounted()
    pass_time_until_takeover(site, b)
    assert b.data() == {"first", "sent"}

    (a.home / "cut-off").unlink()
    b.write("later")
    wait("a copy to the former primary", lambda: b.call("copy") == "a")
    assert not a.is_mounted()
    assert fake_app.entries(a.pool / a.call("snapshots")[-1]) == {"first", "sent", "later"}
    (kept,) = a.pool.glob("kept-*")
    assert (kept / "unsent").read_text() == "unsent"
    assert b.state().loss


def test_a_manual_app_fails_over_only_on_command(site):
    a, b, c = site.replicate(MANUAL)
    a.cut_power()
    for _ in range(3):
        pass_time(site, b)
    assert b.state().primary == "a"
    assert not c.state().forecast
    assert not b.is_mounted()

    with concurrent.futures.ThreadPoolExecutor() as executor:
        command = executor.submit(b.call, "take_over")
        pass_time_until_takeover(site, b)
    command.result()
    wait("the third manager's forecast", lambda: c.state().forecast)
    assert b.data() == {"first"}

    assert a.spawn("umount", "--lazy", layout.POOL).wait() == 0
    a.boot()
    wait("a copy to the rebooted node, whose daemon mounts the pool", lambda: b.call("copy") == "a")
    wait("the news that nothing is missing", lambda: not b.state().loss)
    assert not a.is_mounted()


def test_no_write_is_lost_by_a_move_or_switching_off(site):
    a, b, c = site.replicate(AUTO)
    container = a.start_container()
    checkpoint = b.pool / "checkpoint-1"  # as from before a rollback, when b was the primary
    subprocess.run(["btrfs", "subvolume", "create", checkpoint], check=True)
    assert a.call("move", target="c") == "c"
    assert container.returncode is not None
    assert not a.is_mounted()
    assert c.data() == {"first", LAST_WRITE}
    wait("the former primary to retire", lambda: not a.folder.exists())
    assert not list(a.pool.glob("kept-*"))

    c.write("later")
    c.call("disable")
    assert not c.is_mounted()
    assert c.data() == {"first", LAST_WRITE, "later"}
    wait("the copies to be deleted", lambda: not a.call("snapshots") and not b.call("snapshots"))
    assert checkpoint.exists()


def test_the_standby_accepts_a_stream_only_from_the_primary(site):
    a, b, c = site.replicate(AUTO)
    before = b.call("snapshots")
    version = fake_app.version(AUTO).to_text()
    name = f"00000009-abcdef-{naming.digest(version)}"
    forge = f"cd {layout.POOL}; btrfs subvolume snapshot -r . {name}.new; btrfs send -f /run/stream {name}.new"
    assert c.spawn("sh", "-ec", forge).wait() == 0
    stream = [c.path("/run/stream").read_bytes(), b""]
    request = {"stream": stream, "name": name, "parent": "", "version": version, "age": 0}

    assert error_kind(c, "receive", b, **request) == "refused"
    assert error_kind(c, "snapshots", b, app="../etc") == "refused"
    c.issue_certificate(site.ca, "a")  # stolen, and used from another address
    assert error_kind(c, "receive", b, **request) == "unreachable"
    c.issue_certificate(pki.new_ca("test"), "c")
    assert error_kind(c, "snapshots", b) == "unreachable"
    assert b.call("snapshots") == before

    a.call("receive", b, **request)
    assert b.call("snapshots") == [name]


@pytest.mark.parametrize("fault", ["hung daemon", "stopped fence"])
def test_no_container_outlives_the_watch_over_its_lease(site, fault):
    a, _, _ = site.replicate(AUTO)
    container = a.start_container()
    a.processes["daemon"].send_signal(signal.SIGSTOP)
    os.waitpid(a.processes["daemon"].pid, os.WUNTRACED)
    if fault == "hung daemon":
        site.advance(TIMING.lease)
    else:
        a.processes["fence"].terminate()
    assert container.wait(60) == -signal.SIGKILL
    assert not a.is_mounted()
