"""Backups to a disk at home, with restic's real REST server: isolation, an absent disk, retention, and the kit."""

import contextlib
import dataclasses
import json
import os
import pathlib
import subprocess
import time
from types import SimpleNamespace
from unittest.mock import Mock

import backup_master
import disk_site
import psutil
import pytest
import restic_program
import restic_repository

from omega.apps.data.backends import BackupSnapshot
from omega.apps.data.model import BACKUP, Checkpoint
from omega.apps.data.writers import Writers
from omega.apps.model.trees import Tree
from omega.apps.run.runtime import App
from omega.backup import history, repositories, retention, state
from omega.backup.disk_retention import DiskRetention
from omega.backup.restore import file as restore_file
from omega.backup.restore.common import RestoreOptions
from omega.backup.restore.drill import Drill
from omega.repository import backup_disk, disk_health, recovery_kit, restic
from omega.repository.backup_disk import DiskLocation
from omega.repository.errors import ResticError
from omega.system import layout
from rpiomega.backup import backup_access, master_archive, retired_repositories
from rpiomega.backup import jobs as backups
from rpiomega.backup import kit as kits
from rpiomega.backup.archive import content
from rpiomega.errors import NodeError, Refused
from rpiomega.remote import reach
from rpiomega.remote.session import Session
from rpiomega.repair import recovery
from rpiomega.site import load
from rpiomega_lab.state import FAST_KEY_EXCHANGE

DAY = 86400
ROW = SimpleNamespace(name="pi2", start=lambda _step: None, log=lambda _line: None, event=lambda _event: None)
DEAD_BUCKET = "http://127.0.0.1:1"
site = disk_site.site


@pytest.fixture
def session(site, monkeypatch):
    """The workstation; every node is the master's board."""
    monkeypatch.setattr(reach, "connected", lambda *_: site.board)
    monkeypatch.setattr(layout, "BACKUP_LOAN", f"{site.board.root}{layout.BACKUP_LOAN}")
    with Session(log_dir=site.root / "logs", yes=True) as session:
        session.site = content.parse_site(site.site_text(), "test")
        session.site.nodes["pi2"] = session.site.nodes["pi2"].model_copy(update={"address": site.address})
        assert session.site.nodes["pi2"].address == site.address
        yield session


def failure(function, *arguments):
    with pytest.raises(ResticError) as caught:
        function(*arguments)
    return caught.value.kind


def restored_letter(site, repository):
    target = site.root / "restored"
    restore_file.restore_file(repository, str(site.letter), RestoreOptions(), str(target), site.dirs("pi2"))
    return (target / "letter").read_text()


def set_up_repositories(site):
    site.configure("pi1")
    setup = repositories.RepositorySetup(site.dirs("pi1").settings, restic_program.path())
    setup.run()
    return setup


def test_a_node_can_neither_delete_its_history_nor_read_another_repository(site):
    own = site.configure("pi2")
    snapshot = site.back_up(own, "dear")["groups"][0]["snapshot"]
    with contextlib.suppress(ResticError):  # only some releases of restic report the refusal in their exit code
        restic.run(own, ["forget", snapshot])
    assert restored_letter(site, own) == "dear"

    other = site.configure("pi1")
    assert failure(restic.snapshots, dataclasses.replace(other, login_file=own.login_file)) == "denied"
    deleting = own.url.replace(str(backup_disk.PORT), str(backup_disk.MAINTENANCE_PORT))
    assert failure(restic.snapshots, dataclasses.replace(own, url=deleting)) == "denied"

    masters = site.secrets("pi1")["disk"]
    for secret in (masters["password"], masters["login"], masters["maintenance"]["login"]):
        assert secret.rpartition(":")[2] not in json.dumps(site.secrets("pi2"))
    assert [child.uids().effective != 0 for child in psutil.Process(site.server.pid).children()] == [True, True]
    assert not [entry for entry in restic.run(own, ["ls", snapshot]) if entry.get("name") == "rpiomega-omega"]


def test_without_the_disk_the_card_gets_nothing_and_the_bucket_takes_over(site):
    restic_repository.make(site.root / "bucket")
    own = site.configure("pi2", bucket=site.root / "bucket")
    assert site.back_up(own, "on both")["ok"]

    site.unplug()
    assert not site.back_up(own, "only in the bucket")["ok"]
    targets = state.read(site.dirs("pi2").state_file)["targets"]
    assert (targets["disk"]["ok"], targets["bucket"]["ok"]) == (False, True)
    assert restored_letter(site, own) == "only in the bucket"
    setup = set_up_repositories(site)
    assert (setup.problems, len(setup.warnings)) == ([], 1)
    assert os.listdir(site.disk) == []

    site.plug()
    assert [history.source(snapshot).target for snapshot in history.snapshots(own)] == ["disk", "bucket"]
    offline = site.configure("pi2", bucket=f"s3:{DEAD_BUCKET}/bucket")
    assert restored_letter(site, offline) == "on both"


def test_an_absent_disk_beside_an_empty_bucket_does_not_mean_that_there_is_no_backup(site):
    restic_repository.make(site.root / "bucket")
    site.unplug()
    assert failure(history.snapshots, site.configure("pi2", bucket=site.root / "bucket")) == "unreachable"


def test_a_repository_is_opened_again_only_if_its_keys_or_its_configuration_have_changed(site, monkeypatch):
    def count_opened():
        spy = Mock(wraps=restic.run)
        with monkeypatch.context() as patch:
            patch.setattr(restic, "run", spy)
            setup = set_up_repositories(site)
        return len({call.args[0].url for call in spy.call_args_list}), setup

    assert count_opened()[0] == 2
    assert count_opened()[0] == 0
    restic_repository.edit(site.folder_of("pi2") / "config", id=os.urandom(32).hex())
    assert count_opened()[0] == 1

    site.unplug()
    assert len(count_opened()[1].warnings) == 1
    site.plug()
    assert count_opened()[0] == 0

    recovery = pathlib.Path(site.dirs("pi1").settings, "maintenance/recovery")
    recovery.write_text("another phrase\n")
    setup = repositories.RepositorySetup(site.dirs("pi1").settings, restic_program.path(), dry_run=True)
    setup.run()
    assert len(setup.changes) == 2

    for key in (site.folder_of("pi2") / "keys").iterdir():
        key.write_bytes(key.read_bytes().replace(b'"salt": "', b'"salt": "AAAA'))
    assert len(count_opened()[1].problems) == 1


def test_forged_snapshots_do_not_make_retention_delete_real_ones(site):
    own = site.configure("pi2")
    site.back_up(own, "dear")
    (real,) = restic.snapshots(own)
    noon = time.time() // DAY * DAY + DAY / 2

    def add(days_ago, minutes=0):
        date = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(noon - days_ago * DAY + minutes * 60))
        restic_repository.add_snapshot(site.folder_of("pi2"), {**real, "time": date})

    site.configure("pi1")
    masters = repositories.all_repositories(site.dirs("pi1").settings, restic_program.path())["pi2"]
    masters = dataclasses.replace(masters, cache=own.cache)

    def forget():
        return retention.forget(masters, disk_site.SETTINGS["keep"], disk=DiskRetention(str(site.root / "seen"), 30))

    for days_ago, minutes in ((400, 0), (130, 0), (90, 0), (5, 0), (5, 1)):
        add(days_ago, minutes)
    assert forget() == {"kept": 5, "removed": 1}
    add(90, minutes=1)
    assert [failure(forget), failure(forget)] == ["future", "future"]
    assert len(restic.snapshots(own)) == 6
    subprocess.run(f"{restic.shell_command(masters).removeprefix('sudo ')} --no-cache check", shell=True, check=True)


def test_a_replaced_board_loses_its_login_without_an_admin_key(site, session):
    old = site.configure("pi2", "old")
    other = site.configure("pi1")
    site.back_up(old, "dear")
    keys = backup_access.KeyRevocation(session, ["pi2"])
    keys.phases()[0].run()
    keys.require_complete("replaced")
    site.serve()
    assert failure(restic.snapshots, old) == "denied"
    assert restic.snapshots(other) == []
    assert restored_letter(site, site.configure("pi2")) == "dear"


def test_a_recovery_stops_if_the_only_backups_are_unavailable(site, session, monkeypatch):
    monkeypatch.setattr(recovery, "apply_on_node", lambda *_: None)
    (phase,) = recovery.Recovery(session, "").serve_disk()
    phase.run()
    (site.disk / "rpiomega-omega").rename(site.disk / "rpiomega-other")
    with pytest.raises(NodeError):
        phase.run()


def ssh_config(folder):
    """Return an ssh_config with which every host is a real sshd on this machine."""
    pathlib.Path("/run/sshd").mkdir(exist_ok=True)
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / "key"], check=True)
    options = f"HostKey {folder}/key\nAuthorizedKeysFile {folder}/key.pub\nStrictModes no\nSetEnv HOME={folder}\n"
    (folder / "sshd").write_text(f"{options}{FAST_KEY_EXCHANGE}\n")
    (folder / "ssh").write_text(f"IdentityFile {folder}/key\nProxyCommand /usr/sbin/sshd -i -f {folder}/sshd\n")
    return folder / "ssh"


def test_a_new_workstation_reads_the_master_from_a_moved_disk_while_the_bucket_is_down(site):
    site.site["users"] = {"admin": "root"}
    for path, text in ((content.PRIVATE_KEY, "key"), (content.PUBLIC_KEY, "k"), (content.SITE_FILE, site.site_text())):
        file = site.board.root / path[1:]
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
    backup_master.save_salt_group(site.board, site.configure("pi1"), site.root)
    kit = kits.parse(kits.render_page(kits.read_from_master(site.board, "pi1"), 0, "install"))
    assert kit == recovery_kit.fields("pi1", str(site.board.folder))
    site.unplug()
    site.stop()

    with Session(site.root / "new/site.sls", ssh_config=ssh_config(site.root)) as session:
        with pytest.raises(NodeError) as caught:
            master_archive.load(session, kit)
        assert caught.value.kind == "no_repository"
        kit |= {"bucket": "omega-backup", "endpoint": DEAD_BUCKET, "region": "r", "key_id": "i", "key": "k"}
        archive = master_archive.load(session, kit, disk=DiskLocation(str(site.medium), "192.168.9.11"))
    assert archive.read(content.PRIVATE_KEY) == b"key"
    restored = load(session.site_file)
    assert (restored.backup_node, restored.backup.disk) == ("pi1", str(site.medium))


@pytest.mark.cluster
def test_a_blank_disk_gets_repositories_and_the_drill_checks_both_targets(site):
    assert not set_up_repositories(site).changes
    site.unplug()
    site.medium /= "blank"
    site.medium.mkdir()
    site.plug()
    setup = set_up_repositories(site)
    assert (len(setup.changes), len(setup.warnings), setup.problems) == (2, 2, [])

    restic_repository.make(site.root / "bucket")
    own = site.configure("pi2", bucket=site.root / "bucket")
    assert site.back_up(own, "dear")["ok"]
    next((site.root / "bucket/snapshots").iterdir()).unlink()
    checks = Drill(own, site.dirs("pi2")).run()["checks"]
    assert [check["name"] for check in checks if not check["ok"]] == ["snapshots (bucket)"]


@pytest.mark.cluster
def test_a_full_or_read_only_disk_can_still_be_restored_from(site, monkeypatch):
    monkeypatch.setattr(restic, "SHORT_RETRY", 1)
    own = site.configure("pi2")
    site.back_up(own, "dear")
    for size in ("1M", "1K"):
        subprocess.run(["dd", "if=/dev/zero", f"of={site.disk}/{size}", f"bs={size}", "conv=fsync"], check=False)
    assert not site.back_up(own, os.urandom(1 << 20).hex())["ok"]
    assert restored_letter(site, own) == "dear"
    subprocess.run(["mount", "-o", "remount,ro", site.medium], check=True)
    assert restored_letter(site, own) == "dear"


@pytest.mark.cluster
def test_a_former_manager_reads_its_old_repository_only_on_loan(site, session):
    old = site.configure("pi2", "old")
    site.back_up(old, "a manager's secret")
    site.site["nodes"]["pi2"]["roles"] = ["worker"]
    site.create_repository("pi2")
    site.serve()
    new = site.configure("pi2")
    assert failure(restic.snapshots, old) == "denied"
    assert history.snapshots(new) == []
    with backup_access.lend_access(session, ROW, denied=False):
        assert restored_letter(site, new) == "a manager's secret"

    with pytest.raises(Refused):
        retired_repositories.delete(session, "pi2", pytest.fail)
    retired_repositories.delete(session, "pi2", pytest.fail, force=True)
    assert sorted(os.listdir(site.disk / "rpiomega-omega")) == ["pi1.1", "pi2.2"]


@pytest.mark.cluster
def test_a_rotation_replaces_every_secret_and_keeps_the_history(site, session, monkeypatch):
    monkeypatch.setattr(backups, "apply_on_node", lambda *_: site.serve())
    monkeypatch.setattr(backups, "apply_states", lambda *_: None)
    site.back_up(site.configure("pi2"), "dear")
    before = site.secrets("pi1")
    backups.init(session, None, rotate_all=True)
    after = site.secrets("pi1")
    assert before["recovery"] != after["recovery"]
    assert not [key for key in before["disk"] if before["disk"][key] == after["disk"][key]]
    assert restored_letter(site, site.configure("pi2")) == "dear"


def test_a_checkpoint_leaves_the_space_for_the_next_backup(site, monkeypatch):
    own = site.configure("pi2")
    monkeypatch.setattr(restic, "node_repository", lambda: own)
    monkeypatch.setattr(layout, "BACKUP_SETTINGS", f"{site.dirs('pi2').settings}/settings.json")
    monkeypatch.setattr(disk_health, "MIN_FREE_BYTES", 35_000_000)
    film = site.letter.with_name("film")
    film.write_bytes(os.urandom(10_000_000))
    site.back_up(own, "dear")
    draft = Checkpoint("shop", "1", BACKUP, "", 0.0, [Tree(str(film))])
    backend = BackupSnapshot(App("shop"))
    assert 0 < disk_health.spare_space(own.url) < 10_000_000
    assert not backend.problem(draft.trees)  # the backup has that film

    film.write_bytes(os.urandom(60_000_000))
    assert backend.problem(draft.trees)
    assert failure(backend.save, draft, Writers(App("shop"))) == "no_space"
    assert disk_health.spare_space(own.url) > 0

    monkeypatch.setattr(restic, "_OPTIONS", (*restic._OPTIONS, "--limit-upload", "8000"))
    assert failure(backend.prepare, draft) == "no_space"  # as if the film had come after the plan
    film.write_bytes(os.urandom(10_000_000))
    assert site.back_up(own, "again")["ok"]
