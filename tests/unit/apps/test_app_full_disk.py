"""The files that a rewind displaces from a full disk, which is a real tmpfs."""

import os
import subprocess
from pathlib import Path

import pytest
from simulated_docker import SimulatedNode

from omega.apps.data import backends, store
from omega.apps.run.runtime import App

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="root is needed for mounts")


@pytest.fixture
def disk(tmp_path):
    point = tmp_path / "disk"
    subprocess.run(["mount", "--mkdir", "-t", "tmpfs", "-o", "size=64k", "tmpfs", point], check=True)
    yield point
    subprocess.run(["umount", point], check=True)


@pytest.mark.parametrize("fits", [True, False])
def test_displaced_files_leave_a_full_disk_if_they_fit_elsewhere(disk, tmp_path, monkeypatch, fits):
    SimulatedNode(tmp_path, monkeypatch)
    monkeypatch.setattr(backends, "RESERVE", 0 if fits else 10**18)
    content = os.urandom(64 << 10)
    scratch = disk / "scratch"
    scratch.write_bytes(content)
    store.displace(App("shop"), {str(disk): [str(scratch)]})
    (kept,) = store.read_all("shop")
    assert Path(kept.place_of(str(scratch))).read_bytes() == content
    assert bool(os.statvfs(disk).f_bavail) == fits
