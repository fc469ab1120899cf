"""The drill passes for an intact backup, and fails with a distinct cause for each kind of damage."""

import os
import pathlib
import shutil
import sqlite3
import uuid

import backup_repository
import pytest
from backup_repository import restore_fails

from omega.backup import state
from omega.backup.restore import check, compare, drill
from omega.backup.settings import BackupDirs
from omega.repository import manifest, restic
from omega.repository.backup_targets import BUCKET

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="owners are set by root")

client, image = backup_repository.client, backup_repository.image


def record_backup(node, groups):
    report = {"ok": True, "message": "", "hint": "", "groups": groups}
    state.record_target_result(node.dirs.state_file, BUCKET, report, all_groups=False)


class Node:
    """A node with a group of files and one of a volume, saved as a run saves them."""

    def __init__(self, folder, image):
        self.folder = folder
        self.dirs = BackupDirs(settings=str(folder), state=str(folder / "state"), run=str(folder / "run"))
        self.repo = backup_repository.Repo(folder)
        backup_repository.fill(folder / "home")
        self.volume = folder / "volumes/db/_data"
        self.volume.mkdir(parents=True)
        (self.volume / "rows").write_bytes(os.urandom(1 << 20))
        with sqlite3.connect(self.volume / "one.sqlite") as database:
            database.execute("create table t (x)")
            database.executemany("insert into t values (?)", [(str(number) * 50,) for number in range(2000)])
        self.image = image
        self.command = "[ -s $RPIOMEGA_RESTORED/db/rows ]"
        self.saved = {}

    def save(self, group="volume:db", tell=True, time=None):
        mode, path = ("pause", self.volume) if group == "volume:db" else ("hot", self.folder / "home")
        survey = manifest.scan([str(path)])
        labels = {"rpiomega.backup.check": self.command}
        service = {"name": "db.1", "image": self.image, "image_id": "", "labels": labels}
        volumes = [{"name": "db", "driver": "local", "options": {}, "path": str(self.volume), "containers": [service]}]
        head = {"group": group, "mode": mode, "volumes": volumes if mode == "pause" else []}
        at = manifest.path(self.dirs.run, group)
        manifest.write(at, head, survey["sample"], survey["counts"])
        row = self.repo.save(path, at, group=group, mode=mode, time=time)
        if tell:
            self.saved[group] = {"name": group, "ok": True, "snapshot": row["id"]}
            record_backup(self, list(self.saved.values()))
        return row

    def drill(self, client=None):
        report = drill.Drill(self.repo.repository, self.dirs, client, parts=1).run()
        assert state.read(self.dirs.state_file)["drill"] == report
        self.nothing_left(client)
        return report

    def nothing_left(self, client):
        left = [name for base in (self.dirs.run, self.dirs.state) for name in os.listdir(base)]
        assert [name for name in left if name.startswith("drill-")] == []
        assert client is None or client.containers.list(all=True, filters={"label": check.CONTAINER_LABEL}) == []


@pytest.fixture(scope="module")
def whole(image, tmp_path_factory):
    """A node with an intact backup; tests copy the parts that they corrupt."""
    node = Node(tmp_path_factory.mktemp("node"), image)
    node.save("files")
    node.save()
    return node


@pytest.fixture
def node(whole):
    """The node; repository and state are as they were afterwards."""
    for name in ("repo", "state"):
        shutil.rmtree(whole.folder / f"{name}.before", ignore_errors=True)
        shutil.copytree(whole.folder / name, whole.folder / f"{name}.before")
    saved, command = dict(whole.saved), whole.command
    yield whole
    whole.saved, whole.command = saved, command
    for name in ("repo", "state"):
        shutil.rmtree(whole.folder / name)
        shutil.copytree(whole.folder / f"{name}.before", whole.folder / name)
    shutil.rmtree(whole.folder / "cache", ignore_errors=True)


def failed(report):
    assert report["ok"] is False
    assert "\n" not in report["message"]
    return {one["name"]: one["message"] for one in report["checks"] if not one["ok"]}


def test_an_intact_backup_passes(node, client):
    report = node.drill(client)
    assert report["message"] == ""
    assert [one["name"] for one in report["checks"]] == ["snapshots", "files", "volume:db", "repository"]
    assert state.read(node.dirs.state_file)["proven"] == report["ended"]
    assert [one["note"] for one in report["checks"]] == [""] * 4


def test_a_flipped_byte_in_a_pack(node, client):
    pack = node.repo.packs()[0]
    content = bytearray(pack.read_bytes())
    content[len(content) // 3] ^= 1
    pack.chmod(0o600)
    pack.write_bytes(content)
    causes = failed(node.drill(client))
    assert "repository" in causes
    assert state.read(node.dirs.state_file)["proven"] is None


def test_a_missing_pack(node, client):
    pack = node.repo.packs()[0]
    pack.unlink()
    assert "repository" in failed(node.drill(client))


def test_an_old_snapshot_passed_off_as_new(node, client):
    node.save(tell=False, time="2030-01-01 00:00:00")
    causes = failed(node.drill(client))
    assert list(causes) == ["snapshots"]
    assert "volume:db" in causes["snapshots"]


def test_a_missing_snapshot(node, client):
    restic.run(node.repo.repository, ["forget", node.saved["volume:db"]["snapshot"]])
    assert list(failed(node.drill(client))) == ["snapshots"]


def test_a_check_command_that_fails(node, client):
    node.command = "echo the table is missing >&2; exit 7"
    node.save()
    causes = failed(node.drill(client))
    assert list(causes) == ["volume:db"]
    assert "code 7: the table is missing" in causes["volume:db"]


def test_a_check_has_no_network_and_a_writable_copy(node, client):
    node.command = "[ ! -e /sys/class/net/eth0 ] && echo x >$RPIOMEGA_RESTORED/db/written"
    node.save()
    assert node.drill(client)["message"] == ""
    assert not (node.volume / "written").exists()


def test_a_check_that_hangs(node, client, monkeypatch):
    monkeypatch.setattr(check, "TIMEOUT", 1)
    node.command = "sleep 600"
    node.save()
    assert "timed out" in failed(node.drill(client))["volume:db"]


def test_a_check_without_its_image_or_its_engine(node, client):
    assert list(failed(node.drill(None))) == ["volume:db"]
    node.image, before = f"rpiomega/none:{uuid.uuid4().hex[:8]}", node.image
    node.save()
    assert node.image in failed(node.drill(client))["volume:db"]
    record_backup(node, [node.saved["files"]])
    assert node.drill(client)["message"] == "", "its service was removed"
    node.image = before


def test_files_that_do_not_match_the_manifest(node, client):
    survey = manifest.scan

    def wrong(*arguments, **keywords):
        found = survey(*arguments, **keywords)
        found["sample"][0]["sha256"] = "0" * 64
        return found

    manifest.scan = wrong
    try:
        node.save()
    finally:
        manifest.scan = survey
    (cause,) = failed(node.drill(client)).values()
    assert "one.sqlite" in cause and "checksum" in cause


def test_a_corrupt_database_in_a_volume(node, client):
    path, good = node.volume / "one.sqlite", (node.volume / "one.sqlite").read_bytes()
    path.write_bytes(good[:8192] + os.urandom(4096) + good[12288:])
    try:
        node.save()
        causes = failed(node.drill(client))
    finally:
        path.write_bytes(good)
    assert causes["volume:db"].startswith(f"{path}: the SQLite database is damaged: ")


def test_a_snapshot_without_the_files_of_its_source_is_not_verified(node, client):
    good = manifest.scan([str(node.volume)])["counts"]
    at = manifest.path(node.dirs.run, "volume:db")
    manifest.write(at, {"group": "volume:db", "mode": "hot", "volumes": []}, [], good)
    node.repo.save("--exclude=_data/*", node.volume, at, group="volume:db")
    node.saved.pop("volume:db")
    record_backup(node, list(node.saved.values()))
    assert "0 files" in failed(node.drill(client))["volume:db"]


def test_a_group_larger_than_the_free_space_is_verified_by_sample(node, client, monkeypatch):
    monkeypatch.setattr(drill, "MAX_SPACE_FRACTION", 0.0)
    report = node.drill(client)
    assert report["message"] == ""
    assert [one["name"] for one in report["checks"] if one["note"]] == ["files", "volume:db"]


def test_weekly_subsets_cover_the_entire_repository(node, monkeypatch):
    asked = []
    monkeypatch.setattr(restic, "run", lambda repository, arguments, **_: asked.append(arguments) or [])
    monkeypatch.setattr(restic, "snapshots", lambda *arguments: [])
    for week in range(drill.CHECK_PARTS):
        drill.Drill(node.repo.repository, node.dirs, now=1.8e9 + week * 7 * 86400).run()
    asked = [arguments[-1] for arguments in asked if arguments[0] == "check"]
    assert sorted(asked) == [
        f"--read-data-subset={part}/{drill.CHECK_PARTS}" for part in range(1, drill.CHECK_PARTS + 1)
    ]


def test_a_wrong_password_is_reported_once(node):
    before = pathlib.Path(node.repo.repository.password_file).read_text()
    pathlib.Path(node.repo.repository.password_file).write_text("another\n")
    try:
        assert "wrong password" in failed(node.drill())["snapshots"]
    finally:
        pathlib.Path(node.repo.repository.password_file).write_text(before)


def test_leftovers_of_a_killed_drill_are_removed(node, client):
    os.makedirs(f"{node.dirs.state}/drill-killed/files")
    client.containers.create(node.image, ["sh"], labels={check.CONTAINER_LABEL: "x"})
    assert node.drill(client)["ok"] is True  # and nothing_left


def test_changed_files_are_tolerated_only_in_hot_mode(tmp_path):
    data, root = tmp_path / "data", tmp_path / "root"
    data.mkdir()
    for number in range(10):
        (data / str(number)).write_text(str(number))
    survey = manifest.scan([str(data)])
    restored = shutil.copytree(data, pathlib.Path(f"{root}{data}"))

    def problems(mode):
        return compare.with_manifest({"mode": mode, **survey}, str(root), [str(data)])

    (restored / "3").write_text("changed later")
    (restored / "4").unlink()
    assert (len(problems("hot")), len(problems("pause"))) == (0, 2)
    for name in "5678":
        (restored / name).unlink()
    (problem,) = problems("hot")
    assert "4 of 10" in problem


def swarm(folder, *, wal=True, key=True):
    root = folder / "var/lib/docker/swarm"
    for name in ("raft/wal-v3-encrypted", "certificates"):
        (root / name).mkdir(parents=True)
    for name in ("raft/wal-v3-encrypted/0.wal",) * wal + ("certificates/swarm-node.crt",):
        (root / name).write_text("x")
    (root / "certificates/swarm-node.key").write_text("x" * key)


def test_swarm_state_and_consul_snapshot_are_verified(tmp_path):
    paths = ["/var/lib/docker/swarm"]
    swarm(tmp_path / "good")
    check.validate_files("swarm", str(tmp_path / "good"), paths)
    swarm(tmp_path / "wal", wal=False)
    swarm(tmp_path / "key", key=False)
    for name, said in (("wal", "raft/wal-v3-encrypted is missing or empty"), ("key", "swarm-node.key is missing or")):
        with pytest.raises(check.RestoreError, match=said):
            check.validate_files("swarm", str(tmp_path / name), paths)
    (tmp_path / "consul/run").mkdir(parents=True)
    with restore_fails("damaged"):
        check.validate_files("consul", str(tmp_path / "consul"), ["/run"])
    (tmp_path / "consul/run/consul-20260101T000000Z.snap").write_text("no archive")
    with pytest.raises(check.RestoreError, match=r"Consul snapshot /run/consul-.*: damaged"):
        check.validate_files("consul", str(tmp_path / "consul"), ["/run"])


def test_a_restic_pattern_matches_exactly_one_file():
    assert restic.escape_pattern("a*b?[c]\\") == "a\\*b\\?\\[c]\\\\"
