"""The master in one encrypted file: what is in it, and which files are refused before anything is written."""

import io
import os
import stat
import subprocess
import tarfile
import types

import pytest
from click.testing import CliRunner
from fake_node import FakeNode

from rpiomega.backup.saved import master, sealed
from rpiomega.commands import cli
from rpiomega.errors import NodeError
from rpiomega.node import saved as node_saved
from rpiomega.node.board import Board
from rpiomega.node.steps.master_saved import MasterSaved
from rpiomega.remote import reach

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
    "srv/rpiomega/files/web/compose.yml": "services: {}",
}


def archive(files, links):
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, text in files.items():
            member = tarfile.TarInfo(name)
            member.size, member.mode, member.uname = len(text.encode()), 0o600, "salt"
            tar.addfile(member, io.BytesIO(text.encode()))
        for name, target in links.items():
            member = tarfile.TarInfo(name)
            member.type, member.linkname = tarfile.SYMTYPE, target
            tar.addfile(member)
    return buffer.getvalue()


class Remote:
    """A running master; `codes`: what tar ends with, one run after the other, then 0."""

    def __init__(self, files, codes=()):
        self.files, self.links, self.codes = files, {}, list(codes)

    def as_root(self, script):
        return script

    def run(self, script, timeout):
        code = self.codes.pop(0) if self.codes else 0
        return subprocess.CompletedProcess(
            script, code, b"" if code else archive(self.files, self.links), b"tar: it changed"
        )


@pytest.fixture(scope="module", autouse=True)
def cheap_keys():
    """scrypt takes half a second for each key; test_saved_master_restore.py runs with the real cost."""
    real = sealed.Scrypt
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sealed, "Scrypt", lambda **options: real(**options | {"n": 2}))
        yield


@pytest.fixture
def place(tmp_path, monkeypatch):
    """A folder with site file, passphrase, and a master that answers; `rpiomega(...)` runs the command there."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "site.sls").write_text(SITE)
    (tmp_path / "phrase").write_text(PHRASE + "\n")
    (tmp_path / "phrase").chmod(0o600)
    found = types.SimpleNamespace(path=tmp_path, remote=Remote(dict(FILES)), file=tmp_path / "saved")

    monkeypatch.setattr(reach, "connected", lambda *_: found.remote)
    FakeNode({MasterSaved: "d"}).install(monkeypatch)

    def rpiomega(*arguments, phrase="phrase"):
        return CliRunner().invoke(cli.main, [*arguments, "--site", "site.sls", "--passphrase-file", phrase])

    found.rpiomega = rpiomega
    return found


@pytest.fixture(scope="module")
def data():
    """A saved master's file."""
    head = {"cluster": "omega", "master": "m", "saved": 1_700_000_000, "authority": "a" * 32}
    return sealed.seal(b"secret content", head, PHRASE)


def test_a_master_is_saved_for_its_owner_alone_and_read_back(place):
    done = place.rpiomega("save-master", "saved")
    assert done.exit_code == 0, done.output
    assert stat.S_IMODE(place.file.stat().st_mode) == 0o600
    assert b"private key" not in place.file.read_bytes()
    saved = master.opened(place.file.read_bytes(), PHRASE, "saved")
    paths = [item.path for item in saved.files]
    assert "/etc/salt/master.d/own.conf" in paths
    assert "/srv/rpiomega/files/web/compose.yml" in paths
    assert "/etc/salt/master.d/rpiomega.conf" not in paths, "the bootstrap writes it"
    assert saved.site == SITE
    assert place.rpiomega("save-master", "saved", "--check").exit_code == 0
    assert sorted(os.listdir(place.path)) == ["phrase", "saved", "site.sls"]


def test_the_masters_key_is_saved_under_the_name_that_any_master_reads(place):
    """Salt 3008 names the key after the master, and leaves a link."""
    folder = "etc/salt/pki/master"
    for kind in ("pem", "pub"):
        place.remote.files[f"{folder}/m.{kind}"] = place.remote.files.pop(f"{folder}/master.{kind}")
        place.remote.links[f"{folder}/master.{kind}"] = f"/{folder}/m.{kind}"
    assert place.rpiomega("save-master", "saved").exit_code == 0
    found = {item.path: item for item in master.opened(place.file.read_bytes(), PHRASE, "saved").files}
    assert [found[f"/{folder}/master.{kind}"].kind for kind in ("pem", "pub")] == ["file", "file"]
    assert f"/{folder}/m.pem" not in found


def test_a_file_is_replaced_by_one_of_the_same_master_only(place):
    assert place.rpiomega("save-master", "saved").exit_code == 0
    place.remote.files["etc/salt/pki/master/minions/new"] = "key of a new node"
    assert place.rpiomega("save-master", "saved").exit_code == 0
    kept = place.file.read_bytes()
    assert "new" in [item.path.rpartition("/")[2] for item in master.opened(kept, PHRASE, "saved").files]
    place.remote.files["etc/rpiomega/secrets/consul/ca.pem"] = "made again after a loss"
    done = place.rpiomega("save-master", "saved")
    assert (done.exit_code, "may be their only copy" in done.output) == (1, True)
    (place.path / "letter").write_text("dear all")
    done = place.rpiomega("save-master", "letter")
    assert (done.exit_code, "is no file of `rpiomega save-master`" in done.output) == (1, True)
    assert (place.file.read_bytes(), (place.path / "letter").read_text()) == (kept, "dear all")


def test_a_master_whose_authority_was_renewed_is_the_same(place):
    """Its scheduled save would fail from then on."""
    assert place.rpiomega("save-master", "saved").exit_code == 0
    folder = "etc/rpiomega/secrets/consul"
    place.remote.files[f"{folder}/ca-first.pem"] = place.remote.files[f"{folder}/ca.pem"]
    place.remote.files[f"{folder}/ca.pem"] = "renewed"
    assert place.rpiomega("save-master", "saved").exit_code == 0


def write_other_passphrase(place):
    (place.path / "other").write_text("a second one, as long as it has to be\n")
    (place.path / "other").chmod(0o600)


def test_another_passphrase_for_the_same_file_is_said(place):
    write_other_passphrase(place)
    said = [place.rpiomega("save-master", "saved", phrase=phrase).output for phrase in ("phrase", "phrase", "other")]
    assert ["had another passphrase" in text for text in said] == [False, False, True]


def test_another_passphrase_is_said_also_if_the_run_is_interrupted_after_the_file_was_replaced(place, monkeypatch):
    assert place.rpiomega("save-master", "saved").exit_code == 0
    former = place.file.read_bytes()
    write_other_passphrase(place)

    def run(*_, **__):
        if place.file.read_bytes() != former:
            raise KeyboardInterrupt
        return "d"

    FakeNode({MasterSaved: run}).install(monkeypatch)
    done = place.rpiomega("save-master", "saved", phrase="other")
    assert (done.exit_code, "had another passphrase" in done.output) == (130, True)


def test_a_master_without_secrets_is_not_saved(place):
    del place.remote.files["etc/rpiomega/secrets/consul/ca-key.pem"]
    done = place.rpiomega("save-master", "saved")
    assert "the master has no /etc/rpiomega/secrets/consul/ca-key.pem" in done.output
    assert (done.exit_code, place.file.exists()) == (1, False)


def test_files_that_change_while_they_are_read_are_read_again(place):
    place.remote.codes = [1, 1]
    assert place.rpiomega("save-master", "saved").exit_code == 0
    place.remote.codes = [1, 1, 1]
    assert "cannot be read (tar: it changed)" in place.rpiomega("save-master", "other").output


@pytest.mark.parametrize(
    ("text", "mode", "said"),
    [("short", 0o600, "12 are the least"), (PHRASE, 0o644, "chmod 600"), ("\n", 0o600, "empty")],
)
def test_a_passphrase_that_protects_nothing_is_refused(place, text, mode, said):
    (place.path / "weak").write_text(text)
    (place.path / "weak").chmod(mode)
    done = place.rpiomega("save-master", "saved", phrase="weak")
    assert said in done.output
    assert (done.exit_code, place.file.exists()) == (1, False)


def test_without_a_terminal_the_passphrase_has_to_be_in_a_file(place):
    place.file.write_bytes(b"rpiomega-master 1\n")
    done = CliRunner().invoke(cli.main, ["save-master", "new", "--site", "site.sls"])
    assert (done.exit_code, "give --passphrase-file FILE" in done.output) == (2, True)


def refused(data, phrase=PHRASE):
    with pytest.raises(NodeError) as found:
        sealed.opened(data, phrase, "FILE")
    assert "\n" not in str(found.value)
    return str(found.value)


def test_what_was_sealed_is_opened(data):
    assert sealed.opened(data, PHRASE, "FILE") == b"secret content"


def test_a_damaged_file_and_a_wrong_passphrase_have_different_errors(data):
    assert "the passphrase does not open FILE" in refused(data, "correct horse battery stapler")
    for place in (30, len(data) // 2, len(data) - 1):
        assert "is damaged" in refused(data[:place] + bytes([data[place] ^ 1]) + data[place + 1 :])
    for length in (18, 40, len(data) - 1):
        assert "is damaged" in refused(data[:length])


def test_other_files_and_newer_versions_are_named(data):
    assert "is no file of" in refused(b"")
    assert "is no file of" in refused(b"\x1f\x8b of gzip")
    assert "version 2" in refused(data.replace(b"master 1\n", b"master 2\n", 1))


def test_a_file_of_another_cluster_or_master_is_refused_before_the_passphrase(place):
    assert place.rpiomega("save-master", "saved").exit_code == 0
    (place.path / "site.sls").write_text(SITE.replace("cluster: omega", "cluster: other"))
    done = place.rpiomega("restore-master", "saved", phrase="/dev/null")
    assert "is of cluster omega, the site file of cluster other" in done.output
    (place.path / "site.sls").write_text(SITE.replace("    m:", "    n:"))
    assert "is of the master m, the site file gives that role to n" in place.rpiomega("restore-master", "saved").output


def test_the_master_knows_when_its_saved_file_is_stale(tmp_path):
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
