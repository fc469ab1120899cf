"""A restored Consul snapshot and a restored kept snapshot, with real daemons, Consul and btrfs."""

import os

import fake_app
import pytest
from replication_site import Site, wait

from omega.apps.run.replicas import AUTO
from omega.system import local_api

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="root is needed for mounts")


@pytest.fixture
def site(short_folder, consul_server):
    with Site(short_folder, consul_server) as site:
        site.start()
        yield site


def request(site, method, body=None):
    """Read or replace the app's key. A whole snapshot would disturb the other tests of this Consul; R13 takes one."""
    settings = site.settings
    path = f"/v1/kv/{settings['prefix']}{fake_app.APP}?raw"
    return local_api.request(settings["consul"], method, path, 60, body, settings["token"]).data


def test_an_old_record_stops_nothing_and_a_kept_snapshot_becomes_the_data_and_the_copy(site):
    a, b, _ = site.replicate(AUTO)
    old_record = request(site, "GET")
    a.call("move", target="b")
    container = b.start_container()
    b.write("newest")
    request(site, "PUT", old_record)
    wait("the repair", lambda: request(site, "GET")["primary"] == "b")
    b.await_decision()
    assert container.poll() is None
    assert not a.is_mounted()

    pool = "/srv/rpiomega-pool/diary"
    assert b.spawn("btrfs", "subvolume", "snapshot", "-r", f"{pool}/live-2", f"{pool}/kept-1").wait() == 0
    b.write("mistake")
    (b.folder / "first").write_text("damaged")
    b.call("copy")
    b.call("restore_kept", name="kept-1", version=fake_app.version(AUTO).to_text())
    b.call("await_primary")
    b.call("delete_kept", name="kept-1")
    wait("a copy", lambda: b.call("copy"))
    copy = a.pool / a.call("snapshots")[-1]
    assert b.data() == fake_app.entries(copy) == {"first", "newest"}
    assert (copy / "first").read_text() == "first"
    (former,) = b.pool.glob("kept-*")
    assert "mistake" in fake_app.entries(former)
