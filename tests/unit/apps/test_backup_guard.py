"""Which mounts of the backup disk get a cover on the backups' folder or on kept data, and which are refused."""

import os

import pytest

from omega.apps.data import backup_guard, kept_guard
from omega.apps.model.mounts import Access, Mount
from omega.apps.model.version import AppVersion
from omega.system import layout, mounts

FOLDER = "/mnt/usb/rpiomega-home"
DISK = "8:1 / /mnt/usb rw - ext4"


@pytest.fixture
def set_mounts(tmp_path, monkeypatch):
    monkeypatch.setattr(layout, "BACKUP_FOLDER", str(tmp_path / "folder"))
    monkeypatch.setattr(mounts, "MOUNTINFO", f"{tmp_path}/{{pid}}")
    monkeypatch.setattr(os, "getxattr", lambda *_: b"/mnt/other=RW:/mnt/usb=RW")
    (tmp_path / "folder").write_text(f"{FOLDER}\n")

    def write(lines, pid="self"):
        (tmp_path / pid).write_text("".join(f"2 1 {line} source rw\n" for line in ["179:2 / / rw - ext4", *lines]))

    return write


@pytest.mark.parametrize(
    ("table", "mount", "outcome"),
    [
        ([DISK], {"source": "/mnt/usb"}, "covered"),
        ([], {"source": "/mnt/usb"}, "covered"),
        ([DISK, "8:1 / /srv/media rw - ext4"], {"source": "/srv/media"}, "covered"),
        ([DISK], {"source": "/mnt/usb/films"}, ""),
        ([], {"source": "/mnt"}, "refused"),
        ([DISK], {"source": FOLDER}, "refused"),
        ([DISK], {"source": "/mnt/usb", "bind": {"propagation": "rslave"}}, "refused"),
        ([DISK, "8:1 / /mnt/usb/again rw - ext4"], {"source": "/mnt/usb"}, "refused"),
        (["0:9 / /mnt/usb rw - cifs"], {"source": "/mnt/usb"}, "refused"),
        ([DISK, "0:9 / /mnt/pool rw - fuse.mergerfs"], {"source": "/mnt/pool"}, "refused"),
        ([DISK, "0:9 / /mnt/pool rw - fuse.mergerfs"], {"source": "/mnt/pool/films"}, ""),
    ],
)
def test_a_mount_that_reaches_the_backups_is_covered_or_refused(set_mounts, table, mount, outcome):
    set_mounts(table)
    version = AppVersion(
        {"name": "shop", "services": {"web": {"volumes": [{"type": "bind", "target": "/m", **mount}]}}}
    )
    covers = [cover["target"] for cover in backup_guard.with_covers(version).services["web"]["volumes"][1:]]
    assert covers == (["/m/rpiomega-home"] if outcome == "covered" else [])
    assert bool(list(backup_guard.problems(version, FOLDER))) == (outcome == "refused")


@pytest.mark.parametrize(("cover", "is_exposed"), [("/m/rpiomega-home", False), ("/m/link/rpiomega-home", True)])
def test_a_container_without_its_cover_is_noticed(set_mounts, cover, is_exposed):
    set_mounts([DISK])
    set_mounts(["8:1 / /m rw - ext4", f"0:7 / {cover} ro - tmpfs"], "42")
    assert backup_guard.is_exposed(42) == is_exposed


@pytest.mark.parametrize(
    ("table", "mount", "covers"),
    [
        ([DISK], {"source": "/mnt/usb"}, ["/m/.rpiomega-kept"]),
        ([DISK], {"type": "volume", "source": "disk"}, ["/m/.rpiomega-kept"]),
        ([DISK, "8:2 / /mnt/b rw - vfat"], {"source": "/mnt"}, ["/m/b/.rpiomega-kept", "/m/usb/.rpiomega-kept"]),
        ([DISK, "8:1 /a /srv/a rw - ext4"], {"source": "/mnt/usb/a"}, ["/m/.rpiomega-kept"]),
        (["0:9 / /mnt/pool rw - fuse.mergerfs"], {"source": "/mnt/pool"}, ["/m/.rpiomega-kept"]),
        ([DISK], {"source": "/mnt/usb/films"}, []),
        ([DISK], {"source": "/mnt/usb", "read_only": True}, []),
        (["8:1 / /mnt/usb ro - ext4"], {"source": "/mnt/usb"}, []),
        ([], {"source": "/mnt/usb"}, []),
    ],
)
def test_the_kept_data_of_each_disk_that_an_app_can_write_is_covered(set_mounts, table, mount, covers):
    set_mounts(table)
    volumes = {"disk": {"driver_opts": {"o": "bind", "device": "/mnt/usb"}}}
    services = {"web": {"volumes": [{"type": "bind", "target": "/m", **mount}]}}
    version = AppVersion({"name": "shop", "services": services, "volumes": volumes})
    added = kept_guard.with_covers(version).services["web"]["volumes"][1:]
    assert [cover["target"] for cover in added] == covers


@pytest.mark.parametrize("writable", [True, False])
@pytest.mark.parametrize("path", ["/mnt/storage/.rpiomega-kept", "/data/.rpiomega-kept/photos-1/mnt"])
def test_a_mount_of_kept_data_needs_the_permission_for_root(path, writable):
    assert Mount(path, writable).access == Access.ROOT
