"""Decisions of backups without a daemon: which restic is installed, which snapshots may be forgotten."""

import io
import re
import urllib.request

import pytest

from omega.backup import install, retention, run, state
from omega.backup.settings import BackupDirs, BackupSettings
from omega.repository import restic_release
from omega.repository.errors import ResticError
from omega.repository.restic import Repository
from rpiomega.site.backup import Restic

A, B = "a" * 64, "b" * 64
NOW = 1_800_000_000.0  # 2027-01-15 08:00 UTC
KEEP = {"daily": 7, "weekly": 4, "monthly": 6}


def facts(**changed):
    """A Raspberry Pi with bookworm and nothing of restic."""
    bare = {
        "architecture": "arm64",
        "packaged": "",
        "offered": "0.14.0-1+b1",
        "stamp": {},
        "binary": "",
    }
    return install.InstallFacts(**{**bare, **changed})


def decide(version="0.20.0", sha256=None, mirror="", **changed):
    return install.plan(version, sha256 or {}, mirror, facts(**changed))


OURS = {"stamp": {"version": "0.20.0", "archive": restic_release.SHA256["0.20.0"]["arm64"], "binary": B}, "binary": B}


@pytest.mark.parametrize(
    ("given", "wanted"),
    [
        # bookworm: the vendor's, whatever package is there
        ({}, {"restic": "vendor binary 0.20.0"}),
        ({"packaged": "0.14.0-1+b1"}, {"restic": "vendor binary 0.20.0"}),
        ({**OURS}, {}),
        # corrupted on the card: reinstalled, and the existing file is not known to be ours
        ({**OURS, "binary": A}, {"restic": "vendor binary 0.20.0", install.PROGRAM: "kept as a copy, replaced"}),
        ({**OURS, "version": "0.19.2", "sha256": {"arm64": A}}, {"restic": "vendor binary 0.19.2"}),
        ({**OURS, "sha256": {"arm64": A}}, {"restic": "vendor binary 0.20.0"}),
        ({"binary": A}, {"restic": "vendor binary 0.20.0", install.PROGRAM: "kept as a copy, replaced"}),
        # trixie: its package
        ({"offered": "0.18.0-1+b2"}, {"restic": "package 0.18.0-1+b2"}),
        ({"packaged": "0.18.0-1+b2", "offered": "0.18.0-1+b2"}, {}),
        ({"packaged": "0.18.0-1+b2", "offered": ""}, {}),
        ({"packaged": "0.14.0-1", "offered": "0.18.0-1~bpo12+1"}, {"restic": "package 0.18.0-1~bpo12+1"}),
        # upgraded from bookworm: the binary in /usr/local/bin would still take precedence
        ({**OURS, "packaged": "0.18.0-1", "offered": "0.18.0-1"}, {install.PROGRAM: "removed"}),
        (
            {"binary": A, "packaged": "0.18.0-1", "offered": "0.18.0-1"},
            {install.PROGRAM: "kept as a copy, replaced"},
        ),
    ],
)
def test_restic_source_selection(given, wanted):
    assert decide(**given).changes == wanted


@pytest.mark.parametrize(
    ("given", "said"),
    [
        ({"architecture": "riscv64"}, "riscv64"),
        ({"version": "0.18.1"}, "backup.restic.sha256"),
        ({"version": "0.18.1", "sha256": {"arm": A}}, "backup.restic.sha256"),
    ],
)
def test_an_unavailable_restic_is_reported_with_a_hint(given, said):
    with pytest.raises(install.InstallError) as caught:
        decide(**given)
    assert said in str(caught.value)


def test_the_download_matches_the_architecture():
    for debian, vendor in (("amd64", "amd64"), ("arm64", "arm64"), ("armhf", "arm")):
        made = decide(architecture=debian)
        assert made.url == f"{restic_release.RELEASES}/v0.20.0/restic_0.20.0_linux_{vendor}.bz2"
        assert made.archive == restic_release.SHA256["0.20.0"][vendor]
    assert decide(mirror="http://10.0.0.9/restic/").url.startswith("http://10.0.0.9/restic/v0.20.0/")


def test_the_default_release_is_one_whose_checksums_are_known():
    assert Restic().version == restic_release.NEWEST_TESTED
    assert set(restic_release.SHA256[Restic().version]) == set(restic_release.ARCHITECTURES.values())


# -- retention ----------------------------------------------------------------------------------------------


def snapshot(time, group="files", number=1, tags=None):
    tags = ["rpiomega", f"group={group}", f"run={time}", "mode=hot"] if tags is None else tags
    return {"id": f"{number:08x}" * 8, "time": time, "hostname": "pi2", "tags": tags}


def test_one_forget_call_per_group_using_only_keep_within():
    calls = retention.plan(
        [
            snapshot("2027-01-14T02:00:00Z"),
            snapshot("2027-01-15T02:00:00Z"),
            snapshot("2027-01-15T02:01:00Z", "volume:db"),
        ],
        KEEP,
        NOW,
    )
    assert [call[call.index("--tag") + 1] for call in calls] == ["rpiomega,group=files", "rpiomega,group=volume:db"]
    for call in calls:
        assert call[0] == "forget"
        keeps = [item for item in call if item.startswith("--keep")]
        assert keeps == ["--keep-within-daily", "--keep-within-weekly", "--keep-within-monthly"]
        assert re.search(r"daily 7d .*weekly 28d .*monthly 6m", " ".join(call))


def test_disabled_retention_rules_and_foreign_snapshots_are_skipped():
    (call,) = retention.plan([snapshot("2027-01-14T02:00:00Z")], {"daily": 1, "weekly": 0, "monthly": 0}, NOW)
    assert [item for item in call if item.startswith("--keep")] == ["--keep-within-daily"]
    assert retention.plan([], KEEP, NOW) == []
    assert retention.plan([snapshot("2027-01-14T02:00:00Z", tags=["mine", "group=files"])], KEEP, NOW) == []
    assert retention.plan([{**snapshot("2027-01-14T02:00:00Z"), "tags": None}], KEEP, NOW) == []


@pytest.mark.parametrize(
    ("time", "late"),
    [
        ("2027-01-15T08:59:59.123456789Z", False),
        ("2027-01-15T09:00:01Z", True),
        ("2027-01-15T10:30:00.5+02:00", False),  # 08:30 UTC
        ("2027-01-15T04:30:00.123456789-05:00", True),  # 09:30 UTC
        ("2099-01-01T00:00:00Z", True),
    ],
)
def test_a_snapshot_is_in_the_future_after_one_hour(time, late):
    snapshots = [snapshot("2027-01-14T02:00:00Z"), snapshot(time, number=2, tags=[])]
    if not late:
        assert len(retention.plan(snapshots, KEEP, NOW)) == 1
        return
    with pytest.raises(ResticError) as caught:
        retention.plan(snapshots, KEEP, NOW)
    assert caught.value.kind == "future"
    assert "forget 00000002" in caught.value.hint


def test_a_slow_clock_is_reported_with_the_snapshot_count():
    snapshots = [snapshot(f"2027-01-1{day}T02:00:00Z", number=day) for day in (2, 3, 4)]
    with pytest.raises(ResticError, match="2 more.*1970-01-01"):
        retention.plan(snapshots, KEEP, 0)


def test_a_restored_node_reports_its_source_backup_until_its_first_own(tmp_path):
    path = str(tmp_path / "state.json")
    state.record_restore(path, "a1", 1_000, [])
    assert state.read(path)["success"] == 1_000
    state.record_result(path, {"ended": 2_000, "ok": True, "groups": []})
    state.record_restore(path, "a1", 1_000, ["volume db"])
    assert state.read(path)["success"] == 2_000


def test_the_history_has_the_complete_runs_of_a_month_in_the_current_repository(tmp_path):
    path, day = str(tmp_path / "state.json"), 86400
    state.record_start(path, "one", {"bucket": "s3:https://a/first"})
    for ended, ok, all_groups in ((1, True, True), (20, False, True), (30, True, False), (40, True, True)):
        state.record_result(path, {"ended": ended * day, "ok": ok, "groups": []}, all_groups)
    assert state.read(path)["history"] == [{"ended": 20 * day, "ok": False}, {"ended": 40 * day, "ok": True}]
    state.record_start(path, "two", {"bucket": "s3:https://a/second"})
    assert state.read(path)["history"] == []


@pytest.mark.parametrize(
    ("ping", "failed"),
    [
        ("https://hc-ping.com/4a48/", "https://hc-ping.com/4a48/fail"),
        ("https://hc-ping.com/KEY/pi?create=1", "https://hc-ping.com/KEY/pi/fail?create=1"),
        ("http://kuma/api/push/4a48?status=up&msg=OK&ping=", "http://kuma/api/push/4a48/fail?status=up&msg=OK&ping="),
    ],
)
def test_the_failure_ping_is_correct_for_a_url_with_a_query(tmp_path, monkeypatch, ping, failed):
    """Regression: `/fail` was appended to the query, so the monitor recorded a success."""
    called = []
    monkeypatch.setattr(urllib.request, "urlopen", lambda address, timeout: called.append(address) or io.BytesIO())
    dirs = BackupDirs(*(str(tmp_path / name) for name in ("etc", "var", "run")))
    repository = Repository(str(tmp_path), "", program=str(tmp_path / "no-restic"))
    assert not run.run(dirs, BackupSettings("pi1", ping=ping), repository, synchronised=lambda: None)["ok"]
    assert called == [failed.replace("/fail", "/start"), failed]
