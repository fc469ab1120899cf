"""No backup saves an app's data during a release, or from both sides of one."""

import pytest
from simulated_docker import version_of

from omega.apps.model import naming
from omega.apps.run import journal
from omega.apps.run.runtime import BACKUP_LOCK, App
from omega.backup import releases
from omega.backup.facts import Volume
from omega.backup.groups import BackupGroup
from omega.repository.errors import ResticError
from omega.system import files, layout


@pytest.fixture
def version(tmp_path, monkeypatch):
    for name in ("APP_VERSIONS", "APP_RUNTIME", "APP_RELEASES"):
        monkeypatch.setattr(layout, name, str(tmp_path / name))
    monkeypatch.setattr(releases, "RELEASE_TIMEOUT", 0)
    return version_of(binds=["/mnt/disk/photos"])


def group_of(path, *exclude):
    return BackupGroup(path, "hot", (path,), exclude=exclude)


def is_saved(locks, group):
    try:
        with locks.holding(group):
            return True
    except ResticError:
        return False


@pytest.mark.parametrize("phase", journal.UNSETTLED)
def test_a_group_waits_for_each_journal_that_overlaps_it(version, phase):
    journal.ReleaseJournal("", version, version, 0).enter(phase)
    dump = BackupGroup("db", "dump", volumes=(Volume("shop_db", path="/docker/db"),))
    for group in (group_of("/mnt/disk"), group_of("/mnt/disk/photos/2026"), dump):
        assert not is_saved(releases.ReleaseLocks([group]), group)
    for group in (group_of("/mnt/disk", "/mnt/disk/photos"), group_of("/mnt/disk/films")):
        assert is_saved(releases.ReleaseLocks([group]), group)


def test_no_release_begins_between_the_groups_of_an_app(version):
    files.write(App("shop").version_file, version.to_text())
    groups = [group_of(path) for path in ("/etc", naming.folder_of("shop"), "/home", "/mnt/disk/photos", "/opt")]
    locks = releases.ReleaseLocks(groups)
    held_afterwards = []
    for group in groups:
        assert is_saved(locks, group)
        held_afterwards.append(files.locked(f"{App('shop').runtime}/{BACKUP_LOCK}"))
    assert held_afterwards == [False, True, True, False, False]
