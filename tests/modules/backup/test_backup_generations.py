"""A board or a role that has ended loses its access to the backups, and the owner keeps it: real restic, fake B2."""

import dataclasses
import json
import subprocess
from types import SimpleNamespace

import backup_master
import pytest
import restic_program
import restic_repository
from backup_master import client, init, refusal
from click.testing import CliRunner

from omega.agent.board import Board
from omega.backup import config_files, history, repositories, state
from omega.backup import status as backup_facts
from omega.backup.restore import file as restore_file
from omega.backup.restore.common import RestoreOptions
from omega.backup.settings import BackupDirs
from omega.cluster.secrets.store import Store
from omega.repository import restic
from omega.system import layout
from rpiomega.backup import jobs as backups
from rpiomega.backup import kit, kit_commands, retired_repositories
from rpiomega.backup.account import format_key_file
from rpiomega.backup.backup_access import KeyRevocation, lend_access
from rpiomega.backup.repositories import Repositories
from rpiomega.commands import cli
from rpiomega.errors import Refused
from rpiomega.remote import reach
from rpiomega.remote.session import Session
from rpiomega.repair.remove import Removal
from rpiomega_lab.b2 import server

pytestmark = pytest.mark.cluster

BUCKET = "omega-backup"
ROW = SimpleNamespace(name="pi2", start=lambda _step: None, log=lambda _line: None, event=lambda _event: None)


class Cluster:
    """A master `pi1` and a second node `pi2`; each node's backup configuration is a folder."""

    def __init__(self, service, folder, session):
        self.service, self.folder, self.session = service, folder, session
        self.admin_key = service.key_id, service.key
        (folder / "admin").write_text(format_key_file(*self.admin_key))
        (folder / "admin").chmod(0o600)
        self.key_option = f"--admin-key-file={folder}/admin"
        session.site = backup_master.site(service)
        self.board = backup_master.Board(folder / "root")
        self.site = json.loads(backup_master.text(service))["rpiomega"]
        init(service, self.board)

    def secrets(self, node):
        return Store(self.board.folder.parent).backup_for(self.site, node)

    def set_roles(self, **roles):
        for node, names in roles.items():
            self.site["nodes"][node]["roles"] = names

    def configure(self, node, card):
        """Write the node's configuration to a card, as the state `backup` does; return its repository."""
        folder = str(self.folder / card)
        files = config_files.render(node, self.site, {"backup": self.secrets(node)}, {})
        config_files.apply(folder, files, config_files.diff(folder, files))
        repository = restic.node_repository(folder)
        return dataclasses.replace(repository, program=restic_program.path(), cache=str(self.folder / "cache"))

    def create_repository(self, node):
        """Create the node's current repository with keys that open at once; the state's would take seconds."""
        secrets, phrase = self.secrets(node), (self.board.folder / "recovery").read_text().strip()
        prefix = secrets["repository"].partition(f"/{BUCKET}/")[2]
        local = self.folder / "local" / prefix.replace("/", "-")
        local.parent.mkdir(exist_ok=True)
        restic_repository.make(local, secrets["password"], phrase)
        uploader = client(self.service, *self.board.key("maintenance"))
        for path in filter(lambda path: path.is_file(), local.rglob("*")):
            uploader.put_object(Bucket=BUCKET, Key=f"{prefix}/{path.relative_to(local)}", Body=path.read_bytes())

    def back_up(self, repository, text, date, group="files"):
        """Save /data with a text."""
        tags = f"rpiomega,group={group},run={date},mode=hot"
        source = ["--stdin-filename", "/data", "--stdin-from-command", "--", "printf", text]
        restic.run(repository, ["backup", "--time", f"{date} 01:00:00", "--tag", tags, *source])

    def revoke(self, node, admin_key, **options):
        """Run the phase of `remove` and `replace`."""
        keys = KeyRevocation(self.session, [node], lambda: admin_key)
        for phase in keys.phases(**options):
            phase.run()
        return keys

    def evict(self, node, admin_key):
        """Run the phase of `remove --compromised`; the user then puts the node back into the site file."""
        site = self.session.site
        self.session.site = backup_master.site(self.service, names=[name for name in site.nodes if name != node])
        self.revoke(node, admin_key)
        self.session.site = site

    def record_backup(self, repository, ok=True, failed=()):
        """Write the state file of a node that has backed up. All nodes share the master's board."""
        path = f"{self.board.root}{backup_facts.STATE}"
        state.record_restore(path, "a1", 1000, list(failed))
        state.record_start(path, "b2", {"bucket": repository.url})
        report = {"ended": 2000, "ok": ok, "groups": [], "message": "", "hint": ""}
        state.record_target_result(path, "bucket", report, all_groups=True)

    def delete(self, node):
        self.session.yes = True
        retired_repositories.delete(self.session, node, lambda: self.admin_key)

    def command(self, *words):
        """Run a command line with a site file that has only the master."""
        (self.folder / "site.sls").write_text(backup_master.text(self.service, names=("pi1",)))
        options = ["--site", f"{self.folder}/site.sls", "--log-dir", f"{self.folder}/logs"]
        return CliRunner().invoke(cli.main, [*words, *options])

    def versions(self, prefix):
        """Return the names of all file versions and hide markers below a prefix."""
        listed = client(self.service, *self.board.key("reader")).list_object_versions(Bucket=BUCKET, Prefix=prefix)
        return [item["Key"] for item in (*listed.get("Versions", ()), *listed.get("DeleteMarkers", ()))]

    def read(self, repository, at=None):
        """Return the text that a restore of /data gives."""
        dirs, target = BackupDirs(*(str(self.folder / name) for name in "abc")), self.folder / "restored"
        restore_file.restore_file(repository, "/data", RestoreOptions(at), str(target), dirs)
        return (target / "data").read_text()

    def kit(self):
        return kit.read_from_master(self.board, "pi1")

    def read_with_kit(self, fields, node):
        """Return the texts of all snapshots, oldest first."""
        opened = Repositories(fields, restic_program.path())
        return [opened.dump(node, snapshot["id"], "/data").decode() for snapshot in opened.snapshots(node)]

    def exposed_keys(self):
        return backup_facts.read(Board(str(self.board.root))).exposed_keys

    def is_refused(self, secrets, prefix):
        """Return whether B2 refuses to list a prefix with a key."""
        s3 = client(self.service, secrets["key_id"], secrets["key"])
        return refusal(s3.list_objects_v2, Bucket=BUCKET, Prefix=prefix) is not None


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    with server.running() as service, Session(log_dir=tmp_path / "logs") as session:
        cluster = Cluster(service, tmp_path, session)
        monkeypatch.setattr(reach, "connected", lambda *_: cluster.board)
        monkeypatch.setattr(layout, "BACKUP_LOAN", f"{cluster.board.root}{layout.BACKUP_LOAN}")
        yield cluster


def first_backup(cluster, node):
    """Back a node up from the card `old`; return the repository as that card opens it."""
    cluster.create_repository(node)
    repository = cluster.configure(node, "old")
    cluster.back_up(repository, "old", "2026-01-01")
    return repository


def on_card(cluster, card, text):
    return subprocess.run(["grep", "-rqF", "-e", text, cluster.folder / card], check=False).returncode == 0


def test_init_deletes_the_key_of_a_node_that_left_the_site(cluster):
    old = cluster.secrets("pi2")
    assert not cluster.is_refused(old, "hosts/pi2/")
    assert init(cluster.service, cluster.board, names=("pi1",))
    assert cluster.is_refused(old, "hosts/pi2/")
    assert not init(cluster.service, cluster.board, names=("pi1",))
    init(cluster.service, cluster.board)
    new = cluster.secrets("pi2")
    assert all(new[name] != old[name] for name in ("repository", "password", "key"))


def test_a_demoted_manager_loses_the_password_and_then_the_key_of_its_repository(cluster):
    cluster.set_roles(pi2=["manager"])
    cluster.configure("pi2", "card")
    old = cluster.secrets("pi2")
    cluster.set_roles(pi2=["worker"])
    cluster.configure("pi2", "card")
    assert not on_card(cluster, "card", old["password"])
    init(cluster.service, cluster.board)
    assert cluster.is_refused(old, "hosts/pi2/snapshots/")
    assert cluster.is_refused(cluster.secrets("pi2"), "hosts/pi2/snapshots/")
    cluster.create_repository("pi2")
    cluster.back_up(cluster.configure("pi2", "card"), "as a worker", "2026-01-02")


def test_a_promotion_keeps_the_repository_and_the_key(cluster):
    before = cluster.secrets("pi2")
    cluster.set_roles(pi2=["manager"])
    assert cluster.secrets("pi2") == before
    assert not init(cluster.service, cluster.board)


@pytest.mark.long
def test_a_former_master_keeps_no_secret_and_init_revokes_all_keys_that_it_knew(cluster):
    cluster.configure("pi1", "card")
    old, other = cluster.secrets("pi1"), cluster.secrets("pi2")
    reader = dict(zip(("key_id", "key"), cluster.board.key("reader"), strict=True))
    cluster.set_roles(pi1=["manager"], pi2=["master", "manager"])
    cluster.configure("pi1", "card")
    for secret in (old["password"], old["recovery"], old["maintenance"]["key"], other["password"]):
        assert not on_card(cluster, "card", secret)
    init(cluster.service, cluster.board)
    for key in (old, old["maintenance"], reader, other, cluster.secrets("pi1")):
        assert cluster.is_refused(key, "hosts/pi1/snapshots/")
        assert cluster.is_refused(key, "hosts/pi2/snapshots/")
    assert cluster.secrets("pi2")["repository"] == other["repository"]


def test_a_new_board_gets_a_new_key_and_continues_the_repository(cluster):
    old, old_secrets = first_backup(cluster, "pi2"), cluster.secrets("pi2")
    other_key = cluster.board.key("nodes/pi1/key")
    cluster.revoke("pi2", cluster.admin_key).require_complete("replaced")
    assert cluster.is_refused(old_secrets, "hosts/pi2/")
    assert (cluster.exposed_keys(), cluster.board.key("nodes/pi1/key")) == ([], other_key)
    new = cluster.configure("pi2", "new")
    assert (new.url, len(restic.snapshots(new))) == (old.url, 1)
    assert retired_repositories.sizes(cluster.session) == {}


def test_the_new_board_of_an_evicted_node_gets_a_new_repository_and_restores_from_the_old(cluster):
    old, old_kit = first_backup(cluster, "pi2"), cluster.kit()
    cluster.evict("pi2", cluster.admin_key)
    cluster.revoke("pi2", cluster.admin_key).require_complete("replaced")
    new = cluster.configure("pi2", "new")
    assert new.url == f"{old.url}/2"
    assert cluster.read(new) == "old"  # before the master has created the new repository
    cluster.create_repository("pi2")
    cluster.back_up(new, "new", "2026-01-03")
    assert (cluster.read(new), cluster.read(new, "2026-01-02")) == ("new", "old")
    assert cluster.read_with_kit(old_kit, "pi2") == ["old", "new"]
    with pytest.raises(restic.ResticError) as caught:
        restic.snapshots(dataclasses.replace(new, password_file=old.password_file))
    assert caught.value.kind == "wrong_password"


@pytest.mark.parametrize("admin_key", [None, ("wrong", "key")])
def test_without_the_admin_key_the_old_key_is_reported_until_init_revokes_it(cluster, monkeypatch, admin_key):
    old = cluster.secrets("pi2")
    with pytest.raises(Refused) as caught:
        cluster.revoke("pi2", admin_key).require_complete("replaced")
    assert (caught.value.kind, "rpiomega backup init" in caught.value.hint) == ("key_not_revoked", True)
    assert cluster.exposed_keys() == ["nodes/pi2/key"]
    applied = []
    monkeypatch.setattr(backups, "apply_states", lambda _node, names: applied.extend(names))
    backups.init(cluster.session, cluster.admin_key)
    assert cluster.is_refused(old, "hosts/pi2/")
    assert (cluster.exposed_keys(), applied) == ([], ["backup", "backup"])


@pytest.mark.long
def test_snapshots_that_the_old_board_adds_later_are_ignored(cluster):
    old = first_backup(cluster, "pi2")
    cluster.evict("pi2", None)
    cluster.create_repository("pi2")
    new = cluster.configure("pi2", "new")
    cluster.back_up(new, "new", "2026-01-03")
    cluster.back_up(old, "forged", "2026-01-04")
    assert cluster.read(new) == "new"
    assert cluster.read_with_kit(cluster.kit(), "pi2") == ["old", "new"]


def test_a_resumed_replacement_keeps_the_new_key(cluster):
    cluster.revoke("pi2", cluster.admin_key)
    before = cluster.secrets("pi2")
    cluster.revoke("pi2", None, resumed=lambda _name: True).require_complete("replaced")
    assert cluster.secrets("pi2") == before


@pytest.mark.long
def test_a_removed_node_loses_its_key_and_the_kit_still_opens_its_repository(cluster, monkeypatch):
    first_backup(cluster, "pi2")
    old = cluster.secrets("pi2")

    def already_removed(removal):
        """Stand in for the phases of the swarm, Consul and Salt."""
        removal.facts = SimpleNamespace(removed=True)
        return []

    monkeypatch.setattr(Removal, "phases", already_removed)

    def remove(*options):
        return cluster.command("remove", "pi2", "--yes", *options)

    assert remove().exception.__cause__.kind == "key_not_revoked"
    assert remove(cluster.key_option).exit_code == 0
    assert cluster.is_refused(old, "hosts/pi2/")
    assert remove().exit_code == 0
    assert "pi2" in cluster.kit()["nodes"]
    assert cluster.read_with_kit(cluster.kit(), "pi2") == ["old"]


@pytest.mark.long
def test_a_master_from_an_older_backup_restores_the_newest_data_without_the_admin_key(cluster):
    first_backup(cluster, "pi2")
    saved = {path: path.read_bytes() for path in cluster.board.folder.rglob("*") if path.is_file()}
    cluster.evict("pi2", cluster.admin_key)
    cluster.revoke("pi2", cluster.admin_key)
    cluster.create_repository("pi2")
    second = cluster.configure("pi2", "second")
    cluster.back_up(second, "second", "2026-01-02")
    for path, content in saved.items():
        path.write_bytes(content)
    cluster.revoke("pi2", None, restored_master=True)
    third = cluster.configure("pi2", "third")
    assert third.url == second.url
    with pytest.raises(restic.ResticError) as caught:
        history.snapshots(third)
    assert caught.value.kind == "denied"
    with lend_access(cluster.session, ROW, denied=True):
        assert cluster.read(third) == "second"
    assert not (cluster.board.root / "run/rpiomega/backup-loan").exists()


@pytest.mark.long
def test_a_master_from_an_older_backup_reports_the_keys_that_were_replaced_since(cluster):
    saved = cluster.board.folder / "nodes/pi2/key"
    content = saved.read_bytes()
    cluster.revoke("pi2", cluster.admin_key)
    saved.write_bytes(content)
    assert cluster.revoke("pi1", cluster.admin_key, restored_master=True).problem
    assert cluster.exposed_keys() == ["nodes/pi2/key"]


@pytest.mark.long
def test_the_new_board_of_a_demoted_manager_is_lent_the_old_repository(cluster):
    cluster.set_roles(pi2=["manager"])
    first_backup(cluster, "pi2")
    with lend_access(cluster.session, ROW, denied=True) as lent:  # a lie: the node's key is valid
        assert not lent
    cluster.set_roles(pi2=["worker"])
    cluster.secrets("pi2")
    cluster.revoke("pi2", cluster.admin_key)
    new = cluster.configure("pi2", "new")
    with lend_access(cluster.session, ROW, denied=False):
        assert cluster.read(new) == "old"
    with pytest.raises(restic.ResticError) as caught:
        history.snapshots(new)
    assert caught.value.kind == "no_repository"


def test_delete_frees_a_retired_repository_once_the_current_one_has_a_complete_backup(cluster):
    def refusal_kind():
        with pytest.raises(Refused) as caught:
            cluster.delete("pi2")
        return caught.value.kind

    cluster.record_backup(first_backup(cluster, "pi2"))
    assert refusal_kind() == "not_retired"
    cluster.evict("pi2", None)
    cluster.create_repository("pi2")
    new = cluster.configure("pi2", "new")
    cluster.back_up(new, "new", "2026-01-03")
    assert refusal_kind() == "last_backup"
    for problem in ({"ok": False}, {"failed": ["volume db"]}):
        cluster.record_backup(new, **problem)
        assert refusal_kind() == "last_backup"
    cluster.record_backup(new)
    current, cluster.session.dry_run = cluster.versions("hosts/pi2/2/"), True
    cluster.delete("pi2")
    assert list(retired_repositories.sizes(cluster.session)) == ["pi2"]
    cluster.session.dry_run = False
    cluster.delete("pi2")
    assert cluster.versions("hosts/pi2/") == current
    assert retired_repositories.sizes(cluster.session) == {}
    assert (cluster.read(new), cluster.read_with_kit(cluster.kit(), "pi2")) == ("new", ["new"])


@pytest.mark.long
def test_delete_needs_force_for_a_removed_node_and_leaves_locked_files_to_the_lifecycle_rule(cluster):
    cluster.create_repository("pi1")
    cluster.create_repository("pi2")
    init(cluster.service, cluster.board, change_bucket=True, immutable=30)
    cluster.back_up(cluster.configure("pi2", "old"), "locked", "2026-01-01")
    cluster.session.site = backup_master.site(cluster.service, names=("pi1",))
    cluster.revoke("pi2", cluster.admin_key)
    with pytest.raises(Refused) as caught:
        cluster.delete("pi2")
    assert caught.value.kind == "last_backup"
    assert cluster.command("backup", "delete", "pi2", "--force", "--yes", cluster.key_option).exit_code == 0
    assert "hosts/pi2/config" not in cluster.versions("hosts/pi2/")
    assert list(retired_repositories.sizes(cluster.session)) == ["pi2"]
    cluster.service.control("clock", offset=31 * 86400)
    cluster.service.control("lifecycle")
    assert retired_repositories.sizes(cluster.session) == {}
    kit_commands.check(cluster.session, cluster.kit())


@pytest.mark.long
def test_a_stolen_master_is_reported_until_init_has_replaced_the_recovery_phrase(cluster):
    old_kit = cluster.kit()
    keys = KeyRevocation(cluster.session, ["pi1"], stolen_master=True)
    keys.phases(restored_master=True)[0].run()
    keys.rotate_all()
    assert keys.problem
    assert "recovery" in cluster.exposed_keys()
    init(cluster.service, cluster.board)
    assert cluster.is_refused(old_kit, "hosts/")
    assert (cluster.exposed_keys(), cluster.kit()["recovery"] != old_kit["recovery"]) == ([], True)
    assert not init(cluster.service, cluster.board)


@pytest.mark.long
def test_rotate_all_leaves_a_stolen_master_nothing_and_the_new_kit_opens_everything(cluster):
    first_backup(cluster, "pi1")
    old, old_kit = cluster.secrets("pi1"), cluster.kit()
    init(cluster.service, cluster.board, rotate_all=True)
    for key in (old, old["maintenance"], old_kit):
        assert cluster.is_refused(key, "hosts/pi1/")
    new = cluster.secrets("pi1")
    assert new["recovery"] != old["recovery"]
    assert not set(new["passwords"].values()) & set(old["passwords"].values())
    cluster.create_repository("pi1")
    repository = cluster.configure("pi1", "new")
    cluster.back_up(repository, "new", "2026-01-02")
    recovery = f"{repository.folder}/maintenance/recovery"
    assert repositories.add_recovery_key_to_retired(repository.folder, recovery, repository.program) == []
    assert cluster.read_with_kit(cluster.kit(), "pi1") == ["old", "new"]
    cluster.service.requests.clear()
    assert repositories.add_recovery_key_to_retired(repository.folder, recovery, repository.program) == []
    assert not cluster.service.requests
