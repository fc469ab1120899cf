"""The master's card is lost: its backup is read with the kit alone, and written to a blank board.

A real restic, the stand-in for B2 with the very keys of `init`, and the board's real program on a folder.
"""

import dataclasses
import json
import os
import pathlib
import shutil
import time

import backup_master
import pytest
import restic_program
from click.testing import CliRunner

from omega.backup.master_restore import MasterRestore
from omega.backup.restore import fetch
from omega.repository import restic
from rpiomega.backup import kit as kits
from rpiomega.backup import master_archive
from rpiomega.backup.archive import live, snapshot
from rpiomega.backup.repositories import Repositories
from rpiomega.commands import cli
from rpiomega.errors import NodeError
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session
from rpiomega.site import load
from rpiomega_lab.b2 import server

pytestmark = pytest.mark.long

KEYS = "etc/salt/pki/master"
FILES = {
    f"{KEYS}/master.pem": "the master's own key",
    f"{KEYS}/master.pub": "its public one",
    f"{KEYS}/minions/pi1": "key of pi1",
    f"{KEYS}/minions/pi2": "key of pi2",
    "etc/salt/pki/minion/minion.pem": "key of the master's minion",
    "etc/salt/master.d/own.conf": "worker_threads: 2",
    "etc/salt/master.d/rpiomega.conf": "of the bootstrap",
    "etc/salt/master": "of Salt's package",
    "etc/rpiomega/secrets/consul/management.token": "token of tests 7f31",
    "etc/rpiomega/secrets/consul/ca.key": "key of tests 9b12",
    "srv/rpiomega/formula/salt/top.sls": "of the formula",
    "srv/rpiomega/served/consul.tar": "an image that the bootstrap brings",
}


class Lost:
    """A master `pi1` whose group `salt` was saved; then there are `kit`, and in `blank` a board without anything."""

    def __init__(self, service, tmp_path):
        self.service, self.tmp_path, self.of_node = service, tmp_path, {}
        self.board = backup_master.Board(tmp_path / "root")
        backup_master.init(service, self.board)
        self.site = backup_master.text(service)
        for name, text in {**FILES, "srv/rpiomega/pillar/site.sls": self.site}.items():
            path = self.board.root / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
            path.chmod(0o600)
        os.chown(self.board.root / "etc/rpiomega/secrets/consul/ca.key", 2, 2)  # bin, which every board has
        (self.board.root / KEYS / "minions").chmod(0o750)
        self._repository()
        self.saved = self.save()
        self.kit = kits.read_from_master(self.board, "pi1")
        self.kit["nodes"] = ["pi1", "pi2"]
        self.repositories = Repositories(self.kit, restic_program.path())

    def _repository(self):
        found, folder = self.board.bucket(), self.tmp_path / "own"
        folder.mkdir()
        (folder / "password").write_text("of the node")
        for node in ("pi1", "pi2"):
            key_id, key = self.board.key(f"nodes/{node}/key")
            (folder / node).write_text(f"[default]\naws_access_key_id = {key_id}\naws_secret_access_key = {key}\n")
            url = f"s3:{found['endpoint']}/{found['bucket']}/hosts/{node}"
            own = restic.Repository(
                url,
                str(folder / "password"),
                str(folder / node),
                found["region"],
                str(folder / "c"),
                restic_program.path(),
            )
            restic.run(own, ["init"])
            phrase = str(self.board.folder / "recovery")
            restic.run(own, ["key", "add", "--user", "rpiomega", "--host", "recovery", "--new-password-file", phrase])
            self.of_node[node] = own
        self.repository = self.of_node["pi1"]

    def save(self, cluster="omega", node="pi1", into="pi1"):
        return backup_master.save_salt_group(self.board, self.of_node[into], self.tmp_path, cluster, node)

    def read(self, master="pi1", at=0, repositories=None):
        repositories = repositories or self.repositories
        return snapshot.read(repositories, snapshot.find(repositories, master, at))

    def write(self, archive, force=False, dry_run=False):
        step = MasterRestore(archive.files, force)
        return Node(self.blank).steps([step], dry_run)[MasterRestore]

    def there(self, name):
        return self.blank.root / name


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    with server.running() as found:
        yield Lost(found, tmp_path_factory.mktemp("lost"))


@pytest.fixture
def lost(made, tmp_path):
    """The lost master with its one snapshot, and a new blank board."""
    made.blank = backup_master.Board(tmp_path / "blank")
    shutil.rmtree(tmp_path / "blank/etc")
    yield made
    later = [row["id"] for row in restic.snapshots(made.repository) if row["id"] != made.saved]
    if later:
        restic.run(made.repository, ["forget", *later])


def test_a_blank_board_gets_secrets_keys_and_site_file_with_the_kit_alone(lost):
    archive = lost.read()
    assert (archive.site.master.name, archive.site.cluster) == ("pi1", "omega")
    shown = lost.write(archive, dry_run=True)
    assert shown.status == "would change"
    assert not (lost.blank.root / "etc").exists()
    done = lost.write(archive)
    assert done.status == "changed"
    for name, text in FILES.items():
        brought = not name.startswith(("srv/rpiomega/formula", "srv/rpiomega/served")) and name not in (
            "etc/salt/master.d/rpiomega.conf",
            "etc/salt/master",
        )
        assert lost.there(name).exists() == brought, name
        if brought:
            assert lost.there(name).read_text() == text
            assert lost.there(name).stat().st_mode & 0o777 == 0o600
    assert lost.there("srv/rpiomega/pillar/site.sls").read_text() == lost.site
    assert lost.there("etc/rpiomega/secrets/backup/recovery").read_text() == f"{lost.kit['recovery']}\n"
    assert {lost.there(name).stat().st_mode & 0o777 for name in ("etc", "etc/salt", "srv/rpiomega/pillar")} == {0o755}
    assert lost.there("etc/rpiomega/secrets").stat().st_mode & 0o777 == 0o700
    assert lost.there(f"{KEYS}/minions").stat().st_mode & 0o777 == 0o750
    owner = lost.there("etc/rpiomega/secrets/consul/ca.key").stat()
    assert (owner.st_uid, owner.st_gid) == (2, 2)
    for text in FILES.values():
        assert text not in repr([shown, done])
    assert lost.write(archive).status == "ok", "a second run writes nothing"


def test_a_run_that_was_cut_short_brings_what_is_missing_and_keeps_what_was_edited_since(lost):
    archive = lost.read()
    assert live.write(Node(lost.blank), archive.files, resume=True) == len(archive.files)
    site, key = lost.there("srv/rpiomega/pillar/site.sls"), lost.there(f"{KEYS}/minions/pi2")
    site.write_text("edited since")
    assert live.write(Node(lost.blank), archive.files, resume=True) == 0
    key.unlink()
    assert live.write(Node(lost.blank), archive.files, resume=True) == 1
    assert (site.read_text(), key.read_text()) == ("edited since", "key of pi2")


def refusal(lost, *arguments, **options):
    with pytest.raises(NodeError) as caught:
        lost.read(*arguments, **options)
    return caught.value.kind


def test_a_snapshot_of_another_cluster_or_node_is_refused(lost):
    for manifest in ({"cluster": "other"}, {"node": "pi2"}):
        lost.save(**manifest)
        assert refusal(lost) == "other_cluster"
    assert refusal(lost, "pi2") == "no_snapshot"
    assert refusal(lost, "pi9") == "unknown_node"
    assert refusal(lost, "pi1", 1_000_000_000) == "no_snapshot"
    wrong = dataclasses.replace(lost.repositories, kit={**lost.kit, "recovery": "these are other words"})
    assert refusal(lost, repositories=wrong) == "wrong_phrase"


def test_secrets_of_another_bucket_are_refused(lost):
    path = lost.board.folder / "bucket.json"
    before = path.read_text()
    path.write_text(json.dumps({**lost.board.bucket(), "bucket": "other-backup"}))
    lost.save()
    path.write_text(before)
    assert refusal(lost) == "other_cluster"


def test_a_newer_master_backup_in_the_repository_of_a_worker_is_ignored(lost, tmp_path):
    """The worker knows even the recovery phrase."""
    site_file = lost.board.root / "srv/rpiomega/pillar/site.sls"
    site_file.write_text(backup_master.text(lost.service, names=("pi2", "pi1")))
    forged = lost.save(node="pi2", into="pi2")
    site_file.write_text(lost.site)
    try:
        assert master_archive.load(Session(tmp_path / "site.sls"), lost.kit).site.master.name == "pi1"
        # The owner's site file takes precedence over the kit.
        (tmp_path / "site.sls").write_text(backup_master.text(lost.service, names=("pi2", "pi1")))
        assert master_archive.load(Session(tmp_path / "site.sls"), lost.kit).site.master.name == "pi2"
    finally:
        restic.run(lost.of_node["pi2"], ["forget", forged])


def test_a_master_backup_that_is_dated_in_the_future_is_ignored(lost):
    restic.run(lost.repository, ["rewrite", "--new-time", "2099-01-01 00:00:00", lost.saved])
    assert snapshot.find(lost.repositories, "pi1", 0).id == lost.saved


def test_a_node_that_does_not_know_the_recovery_phrase_is_not_taken_for_the_master(lost):
    """The site file may give the role to a node that wrote its snapshots as a worker."""
    path = lost.board.folder / "recovery"
    before = path.read_text()
    path.write_text("guessed by a worker")
    lost.save()
    path.write_text(before)
    assert refusal(lost) == "other_cluster"


def test_a_dry_run_writes_no_site_file_and_prints_no_secret(lost, tmp_path, monkeypatch):
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/restic").symlink_to(restic_program.path())
    monkeypatch.setenv("PATH", f"{tmp_path / 'bin'}:{os.environ['PATH']}")
    kit = tmp_path / "kit.txt"
    kit.write_text(kits.render_page(lost.kit, 0))
    site = tmp_path / "new/site.sls"
    line = ["restore", "cluster", "--from", str(kit), "--site", str(site), "--log-dir", str(tmp_path / "logs")]
    shown = CliRunner().invoke(cli.main, [*line, "--dry-run"])
    assert shown.exit_code == 0, shown.output
    assert lost.saved[:8] in shown.output
    assert not site.exists()
    for secret in (lost.kit["key"], lost.kit["recovery"], *FILES.values()):
        assert secret not in shown.output
    site.parent.mkdir()
    site.write_text(backup_master.text(lost.service, cluster="other"))
    refused = CliRunner().invoke(cli.main, [*line, "--dry-run"])
    assert (refused.exit_code, refused.exception.__cause__.kind) == (1, "other_cluster"), refused.output


def test_a_new_checkout_gets_the_site_file_and_the_files_that_it_names(lost, tmp_path):
    site = json.loads(lost.site)
    site["rpiomega"]["consul"] = {"archive": "/lost/workstation/consul.tar"}
    site["rpiomega"]["sources"] = {"ca_bundle": "certs/ca.pem"}
    site["rpiomega"]["users"] = {"identity": "/lost/workstation/key", "known_hosts": "/lost/workstation/hosts"}
    pillar = lost.board.root / "srv/rpiomega/pillar"
    (pillar / "site-files").mkdir()
    (pillar / "site-files/sources.ca_bundle").write_text("certificates")
    (pillar / "site.sls").write_text(json.dumps(site))
    own_states = pillar.with_name("site") / "salt"
    own_states.mkdir(parents=True)
    (own_states / "top.sls").write_text("of the owner")
    lost.save()
    shutil.rmtree(own_states.parent)
    (pillar / "site.sls").write_text(lost.site)
    shutil.rmtree(pillar / "site-files")
    site_file = tmp_path / "site.sls"

    master_archive.load(Session(site_file), lost.kit)
    restored = load(site_file)
    assert restored.backup.bucket == lost.kit["bucket"]
    assert (tmp_path / restored.consul.archive).read_text() == FILES["srv/rpiomega/served/consul.tar"]
    assert (tmp_path / "certs/ca.pem").read_text() == "certificates"
    assert (tmp_path / "salt/top.sls").read_text() == "of the owner"
    assert (restored.users.identity, (tmp_path / restored.users.known_hosts).parent.is_dir()) == ("", True)
    assert not os.path.exists("/lost"), "a backup names no place outside the site file's folder"
    (tmp_path / "certs/ca.pem").unlink()  # as in a checkout that has the site file, but not its files
    master_archive.load(Session(site_file), lost.kit)
    assert load(site_file) == restored


def test_a_restore_reads_without_a_lock_at_the_storage_cap(lost, tmp_path):
    lost.service.control("capped", on=True)
    try:
        began = time.monotonic()
        (row,) = restic.snapshots(lost.repository)
        restored = fetch.restore_into(lost.repository, row, "/srv/rpiomega/pillar/site.sls", str(tmp_path / "to"))
        assert time.monotonic() - began < restic.RETRY_LIMIT.refused
    finally:
        lost.service.control("capped", on=False)
    assert pathlib.Path(restored).read_text() == lost.site
