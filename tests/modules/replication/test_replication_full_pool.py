"""Pools of 128 MB that really fill, under the real daemons. a is the primary of two apps, and b their standby."""

import contextlib
import os
import shutil

import fake_app
import pytest
from replication_site import Site, wait

from omega.apps.model import naming
from omega.apps.run.replicas import AUTO, ReplicationError
from omega.system import files, layout

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="root is needed for mounts")
NEIGHBOUR = "neighbour"
MB = 1_000_000


@pytest.fixture
def site(short_folder, consul_server):
    with Site(short_folder, consul_server) as site:
        site.start()
        a, _, _ = site.replicate(AUTO)
        files.write(str(a.home / "versions" / NEIGHBOUR / "compose.json"), fake_app.version("").to_text())
        a.call("enable", app=NEIGHBOUR, mode=AUTO)
        wait("the neighbour's standby", lambda: a.call("copy", app=NEIGHBOUR))
        yield site


def available(manager):
    return shutil.disk_usage(manager.path(layout.POOL)).free


def fill(path):
    """Append to a file until the pool refuses it."""
    with open(path, "ab", buffering=0) as file:
        with contextlib.suppress(OSError):
            while True:
                file.write(bytes(MB))
        os.fsync(file.fileno())


def exhaust(manager, path):
    """Fill a pool like a writer that never gives up."""
    fill(path)
    wait("the ballast's release", lambda: not manager.path(f"{layout.POOL}/.ballast").exists())
    fill(path)


def test_a_failed_upload_blocks_no_neighbour_and_both_pools_heal(site):
    a, b, _ = site.managers
    (a.folder / "old").write_bytes(bytes(50 * MB))
    a.call("copy")
    fill(a.folder / "upload")
    wait("room for the neighbour", lambda: available(a) > 3 * MB)
    before = available(b)
    with pytest.raises(ReplicationError):
        a.call("copy")
    assert available(b) == before

    a.path(f"{naming.folder_of(NEIGHBOUR)}/note").write_bytes(bytes(MB))
    a.call("copy", app=NEIGHBOUR)
    assert list(b.path(layout.POOL).glob(f"{NEIGHBOUR}/0*/note"))

    (a.folder / "old").unlink()
    a.call("copy")
    for manager in (a, b):
        (snapshot,) = manager.pool.glob("0*")
        assert fake_app.entries(snapshot) == {"first", "upload"}
    wait("free space", lambda: min(available(a), available(b)) > 40 * MB)
    wait("a new ballast", a.path(f"{layout.POOL}/.ballast").exists)


@pytest.mark.cluster
def test_two_pools_without_any_space_still_promote_and_heal(site):
    a, b, _ = site.managers
    (a.folder / "old").write_bytes(bytes(50 * MB))
    a.call("copy")
    for manager in (a, b):
        exhaust(manager, manager.path(f"{layout.POOL}/filler"))
    (copy,) = b.path(layout.POOL).glob(f"{NEIGHBOUR}/0*")
    folder = f"{layout.POOL}/{NEIGHBOUR}"
    assert b.spawn("btrfs", "subvolume", "snapshot", f"{folder}/{copy.name}", f"{folder}/promoted").wait() == 0

    (a.folder / "old").unlink()
    a.call("copy")
    wait("free space", lambda: min(available(a), available(b)) > 40 * MB)
