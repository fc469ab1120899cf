"""The probe of the backup disk, and what `status` makes of it and of the nodes' last backups."""

import os
import socket
import threading
import time
from types import SimpleNamespace

import pytest

from omega.backup.status import BackupState
from omega.plans.backup_summary import same_disk_warnings
from omega.repository import backup_disk, disk_health
from omega.repository.disk_health import DiskHealth
from omega.system import mount_health
from rpiomega.apps.cluster import site_facts
from rpiomega.backup import findings as backup
from rpiomega.backup import target_findings
from rpiomega.site import Site

NOW = time.time()
GB = 10**9
HEALTHY = DiskHealth(free=50 * GB, size=100 * GB)
SAVED = {"ok": True, "success": NOW}
FAILED = {"ok": False, "success": NOW - 3600, "message": "refused"}
MISSED = {**FAILED, "unavailable": True}


@pytest.fixture
def disk(tmp_path, monkeypatch):
    """A directory that counts as the mounted and served partition sda1."""
    number = os.stat(tmp_path).st_dev
    for folder in ("dev/block", "sda/sda1", "fs/ext4/sda1"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / f"dev/block/{os.major(number)}:{os.minor(number)}").symlink_to(tmp_path / "sda/sda1")
    monkeypatch.setattr(mount_health, "SYS", tmp_path)
    monkeypatch.setattr(backup_disk, "mount_problem", lambda path: "")
    with socket.create_server(("127.0.0.1", 0)) as server:
        monkeypatch.setattr(backup_disk, "PORT", server.getsockname()[1])
        yield tmp_path


def test_a_healthy_disk_names_the_data_that_shares_it(disk):
    health = disk_health.probe(str(disk), [f"{disk}/sda", "/proc", "/gone"])
    assert (health.fault, health.shared) == ("", [f"{disk}/sda"])


@pytest.mark.parametrize(
    ("fault", "name", "value"),
    [
        ("absent", "omega.repository.backup_disk.mount_problem", lambda path: "no disk"),
        ("read_only", "omega.system.mounts._options", lambda path: {"rw", "emergency_ro"}),
        ("full", "shutil.disk_usage", lambda path: SimpleNamespace(free=4096, total=GB)),
        ("errors", "shutil.disk_usage", lambda path: os.stat("/gone")),
        ("not_served", "omega.repository.backup_disk.PORT", 1),
    ],
)
def test_each_fault_is_recognized(disk, monkeypatch, fault, name, value):
    monkeypatch.setattr(name, value)
    assert disk_health.probe(str(disk)).fault == fault


def test_ext4_counts_its_errors(disk):
    (disk / "fs/ext4/sda1/errors_count").write_text("2\n")
    assert disk_health.probe(str(disk)).fault == "errors"


def test_a_hanging_disk_holds_only_one_thread(disk, monkeypatch):
    responds = threading.Event()
    monkeypatch.setattr(backup_disk, "mount_problem", lambda path: not responds.wait())
    before = set(threading.enumerate())
    with monkeypatch.context() as impatient:
        impatient.setattr(mount_health, "TIMEOUT", 0.01)
        assert {disk_health.probe(str(disk)).fault for _ in range(3)} == {"hanging"}
    (thread,) = set(threading.enumerate()) - before
    responds.set()
    thread.join()
    assert disk_health.probe(str(disk)).fault == ""


def cluster(health, **targets):
    """Return a site with the disk on its master, and the states of its two nodes, which have these results."""
    nodes = {
        "m": {"name": "m", "address": "10.0.0.1", "roles": ["master", "manager"]},
        "w": {"name": "w", "address": "10.0.0.2"},
    }
    settings = {"disk": "/mnt/usb", "bucket": "home-backup" if "bucket" in targets else ""}
    last = {"ok": all(result["ok"] for result in targets.values())}
    state = {"last": last, "success": NOW, "proven": NOW, "targets": targets}
    states = {"m": BackupState(NOW, True, state=state, disk=health), "w": BackupState(NOW, True, state=state)}
    return Site.model_validate({"cluster": "home", "nodes": nodes, "backup": settings}), states


@pytest.mark.parametrize(
    ("health", "targets", "expected"),
    [
        (HEALTHY, {"disk": SAVED}, []),
        (DiskHealth("absent"), {"disk": MISSED}, ["error backup-disk"]),
        (DiskHealth("full", 0, GB), {"disk": MISSED, "bucket": SAVED}, ["error backup-disk"]),
        (DiskHealth("{forged}"), {"disk": SAVED}, ["error backup-disk"]),
        (None, {"disk": SAVED}, ["error backup-disk"]),
        (HEALTHY, {"disk": MISSED}, ["warning backup-disk-missed"]),
        (HEALTHY, {"disk": FAILED}, ["warning backup-failed"]),
        (DiskHealth("absent"), {"disk": MISSED, "bucket": FAILED}, ["error backup-disk", "warning backup-failed"]),
        (HEALTHY, {"disk": SAVED, "bucket": {**FAILED, "success": 1}}, ["warning backup-failed", "error backup-copy"]),
        (DiskHealth("", GB, 20 * GB), {"disk": SAVED}, ["warning backup-disk-space"]),
        (DiskHealth(shared=["/mnt/usb/photos"]), {"disk": SAVED}, ["warning backup-same-disk"]),
        (DiskHealth(shared=["/mnt/usb/photos"]), {"disk": SAVED, "bucket": SAVED}, []),
    ],
)
def test_a_fault_of_the_disk_is_one_finding_and_hides_no_other(health, targets, expected):
    site, states = cluster(health, **targets)
    findings = [*target_findings.check(site, states), *backup.check("w", states["w"], site)]
    assert [f"{finding.severity} {finding.check}" for finding in findings] == expected


@pytest.mark.parametrize("health", [DiskHealth("full"), DiskHealth("", GB, 20 * GB)])
def test_a_full_disk_leads_to_the_kept_snapshots_which_no_retention_frees(health):
    (finding,) = target_findings.check(*cluster(health, disk=SAVED))
    assert "rpiomega kept ls" in finding.hint


@pytest.mark.parametrize(
    ("more", "has_copy"), [({}, False), ({"bucket": {"ok": False}}, False), ({"bucket": SAVED}, True)]
)
def test_only_a_backup_in_the_bucket_is_a_copy_away_from_home(more, has_copy):
    summary = target_findings.summary(*cluster(HEALTHY, disk=SAVED, **more))
    assert ("no copy away from home" not in summary) == has_copy


def test_deploy_warns_about_data_on_the_only_backup_disk():
    site, _ = cluster(HEALTHY, disk=SAVED)
    volumes = ["db", "/mnt/usb2", "/mnt/usb/photos"]
    assert [len(same_disk_warnings(site_facts(site), node, volumes)) for node in ("m", "w")] == [1, 0]
