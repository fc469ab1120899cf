"""Data in the system's directories is backed up, moved and restored, and still needs the owner's permission."""

import pytest
from simulated_apps import bind, version_of

from omega.apps.model.mounts import Access, Mount
from omega.backup.facts import BackupContainer, BackupFacts, PathInfo, Volume
from omega.backup.plan import plan
from omega.backup.restore.destinations import Destinations
from omega.backup.settings import BackupSettings
from omega.repository.errors import RestoreError

DOCKER = "/var/lib/docker"


@pytest.mark.parametrize(
    "path",
    ["/usr/lib/unifi/data", "/run/media/pi/disk", "/run/mnt/ssd", f"{DOCKER}/appdata", f"{DOCKER}/images/photos"],
)
def test_data_in_a_directory_of_the_system(path):
    assert version_of(mounts=[bind(path)]).host_data() == [path]
    assert Mount(path, writable=True).access == Access.ROOT
    user = BackupContainer("1", "web", "running", volumes=(path,))
    facts = BackupFacts((Volume(path, path=path),), (user,), {path: PathInfo("folder")}, docker_root=DOCKER)
    assert [group.paths for group in plan(facts, BackupSettings("pi1")).groups] == [(path,)]
    Destinations((path,), DOCKER).require(path, "web")


@pytest.mark.parametrize(
    "path",
    [
        *("/usr/lib", "/lib/modules", "/usr/lib/arm-linux-gnueabihf/dri", "/usr/lib/libmali.so.1", "/run", "/run/dbus"),
        *("/run/media/../docker.sock", DOCKER, f"{DOCKER}/volumes", f"{DOCKER}/containers/1"),
    ],
)
def test_the_system_itself_is_no_data(path):
    assert version_of(mounts=[bind(path)]).paths() == {}


@pytest.mark.parametrize(("path", "named"), [("/ssd/docker/swarm", "/ssd"), ("/ssd/docker/unknown", "/home")])
def test_a_snapshot_cannot_write_elsewhere_in_the_data_root(path, named):
    with pytest.raises(RestoreError):
        Destinations((named,), "/ssd/docker").require(path, "web")
