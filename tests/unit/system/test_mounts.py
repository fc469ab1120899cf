"""Under which paths a node shows one directory."""

import os

import pytest

from omega.system import mounts

DISK = "8:1 / /mnt/usb rw - ext4"
POOL = "0:9 / /mnt/pool rw - fuse.mergerfs"


@pytest.mark.parametrize(
    ("table", "directory", "others"),
    [
        ([DISK], "/mnt/usb/photos", set()),
        ([DISK, "8:1 /photos /export/photos rw - ext4"], "/export/photos/2024", {"/mnt/usb/photos/2024"}),
        ([DISK, "8:1 /photos /export/photos rw - ext4"], "/mnt/usb/photos", {"/export/photos"}),
        # A writer of the whole disk is no rival of the app that mounts this part.
        ([DISK, "8:1 /photos /export/photos rw - ext4"], "/mnt/usb", set()),
        # The disk covers that directory of the card.
        ([DISK, "179:2 / /card rw - ext4"], "/card/mnt/usb/photos", set()),
        ([DISK, POOL], "/mnt/usb/photos", {"/mnt/pool/photos"}),
        ([DISK, POOL], "/mnt/pool/photos", {"/mnt/usb/photos", "/mnt/other/photos"}),
        ([DISK, POOL, "0:9 /a /export rw - fuse.mergerfs"], "/export", {"/mnt/pool/a", "/mnt/usb/a", "/mnt/other/a"}),
    ],
)
def test_bind_mounts_and_pools_show_a_directory_elsewhere(tmp_path, monkeypatch, table, directory, others):
    monkeypatch.setattr(mounts, "MOUNTINFO", f"{tmp_path}/{{pid}}")
    monkeypatch.setattr(os, "getxattr", lambda *_: b"/mnt/other=RW:/mnt/usb=RW")
    (tmp_path / "1").write_text("".join(f"2 1 {line} source rw\n" for line in ["179:2 / / rw - ext4", *table]))
    assert mounts.all_paths([directory]) == {directory: {directory, *others}}
