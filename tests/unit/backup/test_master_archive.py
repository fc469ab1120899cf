"""The master archive: its content, its file format, and the files that are refused before anything is written."""

import io
import os
import pty
import shutil
import stat
import subprocess
import tarfile
import types

import pyrage
import pytest
from click.testing import CliRunner
from fake_node import FakeNode

from omega.agent.board import Board
from omega.backup import saved as node_saved
from omega.backup.master_saved import MasterSaved
from rpiomega.backup.archive import content, encrypted
from rpiomega.commands import cli
from rpiomega.errors import Refused
from rpiomega.remote import reach
from rpiomega.site.selection import RegisteredSites

PHRASE = "correct horse battery staple"
SITE = """\
rpiomega:
  cluster: omega
  nodes:
    m: {address: 192.168.1.10, roles: [master, manager]}
    w: {address: 192.168.1.11}
"""
FILES = {
    "etc/salt/pki/master/master.pem": "private key of the master",
    "etc/salt/pki/master/master.pub": "public key of the master",
    "etc/salt/pki/master/minions/w": "key of w",
    "etc/salt/master.d/own.conf": "worker_threads: 2",
    "etc/salt/master.d/rpiomega.conf": "of the bootstrap",
    "etc/rpiomega/secrets/consul/ca.pem": "authority",
    "etc/rpiomega/secrets/consul/ca-key.pem": "key of the authority",
    "etc/rpiomega/secrets/consul/gossip.key": "gossip",
    "srv/rpiomega/pillar/site.sls": SITE,
}


def tar_of(files, links=None, mode=0o600):
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, text in files.items():
            member = tarfile.TarInfo(name)
            member.size, member.mode, member.uname = len(text.encode()), mode, "salt"
            tar.addfile(member, io.BytesIO(text.encode()))
        for name, target in (links or {}).items():
            member = tarfile.TarInfo(name)
            member.type, member.linkname = tarfile.SYMTYPE, target
            tar.addfile(member)
    return buffer.getvalue()


class Remote:
    """A running master; `codes`: the exit codes of tar's next runs, then 0."""

    def __init__(self, files, codes=()):
        self.files, self.links, self.codes = files, {}, list(codes)

    def as_root(self, script):
        return script

    def run(self, script, timeout):
        code = self.codes.pop(0) if self.codes else 0
        return subprocess.CompletedProcess(
            script, code, b"" if code else tar_of(self.files, self.links), b"tar: it changed"
        )


@pytest.fixture
def workstation(tmp_path, monkeypatch):
    """A folder with a site file and a passphrase, and a running master.

    age spends a second on each key, so a cheap stand-in replaces it; the last tests use the real cipher.
    """
    monkeypatch.chdir(tmp_path)
    (tmp_path / "site.sls").write_text(SITE)
    write_passphrase(tmp_path / "phrase", PHRASE)
    result = types.SimpleNamespace(path=tmp_path, master=Remote(dict(FILES)), file=tmp_path / "saved")
    monkeypatch.setattr(reach, "connected", lambda *_: result.master)
    FakeNode({MasterSaved: "digest"}).install(monkeypatch)

    def encrypt(data, passphrase):
        return encrypted.AGE_HEADER + f"{passphrase}\n".encode() + data

    def decrypt(data, passphrase):
        if not data.startswith(encrypt(b"", passphrase)):
            raise pyrage.DecryptError("Decryption failed")
        return data.partition(b"\n")[2]

    monkeypatch.setattr(pyrage, "passphrase", types.SimpleNamespace(encrypt=encrypt, decrypt=decrypt))
    return result


def write_passphrase(path, text, mode=0o600):
    path.write_text(text + "\n")
    path.chmod(mode)


def rpiomega(*arguments, passphrase="phrase"):
    options = ["--site", "site.sls", "--log-dir", "logs", "--passphrase-file", passphrase]
    return CliRunner().invoke(cli.main, [*arguments, *options])


def save(file="saved", **options):
    return rpiomega("backup", "master", file, **options)


def kind(result):
    assert result.exit_code == 1, result.output
    return result.exception.__cause__.kind


def archive_of(files=FILES, **options):
    return content.create(content.read_tar(tar_of(files, **options), "m"), 1_700_000_000, "m")


def test_the_archive_is_private_and_has_the_masters_files(workstation):
    result = save()
    assert result.exit_code == 0, result.output
    assert stat.S_IMODE(workstation.file.stat().st_mode) == 0o600
    archive = encrypted.read(workstation.file).decrypt(PHRASE)
    expected = {f"/{name}": text.encode() for name, text in FILES.items() if not name.endswith("/rpiomega.conf")}
    assert {item.path: archive.read(item.path) for item in archive.files} == expected
    assert {(item.mode, item.user) for item in archive.files} == {(0o600, "salt")}
    assert rpiomega("backup", "master", "saved", "--check").exit_code == 0


def test_the_masters_key_is_stored_under_the_name_that_any_master_reads():
    """Salt 3008 names the key after the master, and leaves a link."""
    files, folder = dict(FILES), "etc/salt/pki/master"
    files[f"{folder}/m.pem"] = files.pop(f"{folder}/master.pem")
    archive = archive_of(files, links={f"{folder}/master.pem": f"/{folder}/m.pem"})
    assert (archive.read(content.PRIVATE_KEY), archive.read(f"/{folder}/m.pem")) == (b"private key of the master", b"")


def test_a_forged_archive_has_no_foreign_paths_and_no_setuid_files():
    forged = {"etc/cron.d/job": "x", "etc/salt/pki/../../sudoers": "x", "//root/.profile": "x", "etc/salt/master": "x"}
    assert archive_of(FILES | forged, mode=0o4600).files == archive_of().files


def test_a_path_through_a_link_is_refused():
    with pytest.raises(Refused) as caught:
        archive_of(FILES | {"etc/salt/pki/etc/cron.d/job": "x"}, links={"etc/salt/pki/etc": "/etc"})
    assert caught.value.kind == "unsafe"


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (b"not a tar file", "damaged"),
        (tar_of(FILES), "not_an_archive"),
    ],
    ids=["text", "no manifest"],
)
def test_other_content_is_refused(data, expected):
    with pytest.raises(Refused) as caught:
        content.from_tar(data, "FILE")
    assert caught.value.kind == expected


def test_only_an_archive_of_the_same_master_and_passphrase_is_replaced(workstation):
    assert save().exit_code == 0
    workstation.master.files["etc/salt/pki/master/minions/new"] = "key of a new node"
    assert save().exit_code == 0
    assert encrypted.read(workstation.file).decrypt(PHRASE).read(f"{content.MINION_KEYS}/new")
    before = workstation.file.read_bytes()
    write_passphrase(workstation.path / "other", "a second long passphrase")
    assert kind(save(passphrase="other")) == "passphrase"
    workstation.master.files["etc/rpiomega/secrets/consul/ca.pem"] = "created again after a loss"
    assert kind(save()) == "other_master"
    assert kind(save("site.sls")) == "not_an_archive"
    assert (workstation.file.read_bytes(), (workstation.path / "site.sls").read_text()) == (before, SITE)


def test_a_renewed_certificate_does_not_change_the_masters_identity():
    folder = "etc/rpiomega/secrets/consul"
    renewed = FILES | {f"{folder}/ca-first.pem": FILES[f"{folder}/ca.pem"], f"{folder}/ca.pem": "renewed"}
    assert archive_of(renewed).identity == archive_of().identity


def test_a_master_without_secrets_is_not_saved(workstation):
    del workstation.master.files["etc/rpiomega/secrets/consul/ca-key.pem"]
    assert (kind(save()), workstation.file.exists()) == ("incomplete", False)


@pytest.mark.parametrize(("changes", "exit_code"), [(2, 0), (3, 1)])
def test_files_that_change_while_they_are_read_are_read_again(workstation, changes, exit_code):
    workstation.master.codes = [1] * changes
    assert save().exit_code == exit_code


@pytest.mark.parametrize(("text", "mode"), [("short", 0o600), (PHRASE, 0o644), ("", 0o600)])
def test_a_weak_or_exposed_passphrase_is_refused(workstation, text, mode):
    write_passphrase(workstation.path / "weak", text, mode)
    assert (save(passphrase="weak").exit_code, workstation.file.exists()) == (2, False)


def test_without_a_terminal_the_passphrase_must_be_in_a_file(workstation):
    result = CliRunner().invoke(cli.main, ["backup", "master", "saved", "--site", "site.sls"])
    assert (result.exit_code, "--passphrase-file" in result.output) == (2, True)


@pytest.mark.parametrize(
    ("site", "expected"),
    [
        (SITE.replace("cluster: omega", "cluster: other"), "other_cluster"),
        (SITE.replace("    m:", "    n:"), "other_master"),
        (SITE + "  backup: {bucket: home-backup}\n", "no_backup_keys"),
    ],
    ids=["cluster", "master", "bucket"],
)
def test_an_archive_that_does_not_match_the_site_file_is_refused(workstation, site, expected):
    assert save().exit_code == 0
    (workstation.path / "site.sls").write_text(site)
    assert kind(rpiomega("restore", "cluster", "--from", "saved")) == expected


def test_a_cluster_without_backups_is_never_reported_as_restored(workstation, monkeypatch):
    assert save().exit_code == 0
    site_file = workstation.path / "site.sls"
    site_file.unlink()
    assert (rpiomega("restore", "cluster", "--from", "saved", "--dry-run").exit_code, site_file.exists()) == (0, False)
    monkeypatch.setattr("rpiomega.repair.restore_cluster.run_phases", lambda *_: True)
    result = rpiomega("restore", "cluster", "--from", "saved")
    assert (result.exit_code, "lost:" in result.stdout, site_file.read_text()) == (1, True, SITE)


def test_without_a_site_the_restored_one_is_registered_and_no_foreign_file_is_used(workstation, monkeypatch):
    def restore(folder):
        folder.mkdir(exist_ok=True)
        monkeypatch.chdir(folder)
        options = ["--from", workstation.file, "--passphrase-file", workstation.path / "phrase"]
        return CliRunner().invoke(cli.main, ["restore", "cluster", *map(str, options)])

    assert save().exit_code == 0
    monkeypatch.setattr("rpiomega.repair.restore_cluster.run_phases", lambda *_: True)
    assert restore(workstation.path).exit_code == 2  # it has a site file
    site_file, elsewhere = workstation.path / "home/site.sls", workstation.path / "elsewhere"
    for folder in (site_file.parent, elsewhere):
        restore(folder)
        assert (site_file.read_text(), RegisteredSites.read().sites) == (SITE, {"omega": site_file})
        site_file.unlink()
    assert (list(elsewhere.iterdir()), (site_file.parent / ".gitignore").exists()) == ([], True)


@pytest.fixture(scope="module")
def real_file():
    return encrypted.encrypt(archive_of(), PHRASE)


def test_a_wrong_passphrase_and_a_damaged_file_are_told_apart(real_file):
    for data, passphrase, expected in ((real_file, "wrong", "passphrase"), (real_file[:-1], PHRASE, "damaged")):
        with pytest.raises(Refused) as caught:
            encrypted.EncryptedArchive("FILE", data).decrypt(passphrase)
        assert caught.value.kind == expected


def age(*arguments):
    """Run age, which reads a passphrase only from its controlling terminal; return its output."""
    controller, terminal = pty.openpty()
    with open(controller, "wb", buffering=0) as keyboard, open(terminal, "rb") as stdin:
        keyboard.write(f"{PHRASE}\n{PHRASE}\n".encode())
        command = ["setsid", "--ctty", "--wait", "age", *map(os.fspath, arguments)]
        return subprocess.run(command, stdin=stdin, capture_output=True, check=True, timeout=30).stdout


@pytest.mark.skipif(not (shutil.which("age") and shutil.which("setsid")), reason="needs the programs age and setsid")
def test_age_and_tar_open_the_file_and_rpiomega_opens_a_file_from_age(real_file, tmp_path):
    (tmp_path / "saved").write_bytes(real_file)
    tar = age("-d", tmp_path / "saved")
    names = subprocess.run(["tar", "t"], input=tar, capture_output=True, check=True).stdout.decode().split()
    assert names == ["rpiomega-master.json", *sorted(item.path[1:] for item in archive_of().files)]
    (tmp_path / "tar").write_bytes(tar)
    age("-p", "-o", tmp_path / "again", tmp_path / "tar")
    assert set(encrypted.read(tmp_path / "again").decrypt(PHRASE).files) == set(archive_of().files)


def test_the_master_knows_when_its_archive_is_stale(tmp_path):
    board = Board(str(tmp_path))
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert node_saved.state(board) == {}
    before = node_saved.digest(board)
    step = MasterSaved(5, before).on(board)
    assert step.check()
    step.apply()
    step.verify()
    assert node_saved.state(board) == {"at": 5, "stale": False}
    nodes = tmp_path / "etc/rpiomega/secrets/consul/nodes/w"
    nodes.mkdir(parents=True)
    (nodes / "cert.pem").write_text("renewed since")
    assert not node_saved.state(board)["stale"]
    (nodes / "token").write_text("of a new node")
    assert node_saved.state(board)["stale"]
    (tmp_path / node_saved.MARK[1:]).write_text("{")
    assert node_saved.state(board) == {}
