"""A master archive, read by the real tar and written by the board's real program, with folders as boards."""

import stat

import backup_master
import pytest

from rpiomega.backup.archive import content, live
from rpiomega.errors import NodeError
from rpiomega.remote.node import Node

SITE = "rpiomega: {cluster: omega, nodes: {m: {address: 192.168.1.10, roles: [master, manager]}}}\n"
MARK = "etc/rpiomega/secrets/consul/bootstrapped"
KEY = "etc/salt/pki/master/master.pem"
FILES = {
    KEY: "private key",
    "etc/salt/pki/master/master.pub": "public key",
    "etc/salt/pki/master/minions/w": "key of w",
    "etc/rpiomega/secrets/consul/ca.pem": "authority",
    "etc/rpiomega/secrets/consul/ca-key.pem": "key of the authority",
    "etc/rpiomega/secrets/consul/gossip.key": "gossip",
    MARK: "",
    "srv/rpiomega/pillar/site.sls": SITE,
}


class Board(backup_master.Board):
    """A board whose tar reads the folder in the place of its root."""

    def run(self, script, stdin=None, timeout=60):
        for place in ("/etc/", "/srv/"):
            script = script.replace(place, f"{self.root}{place}")
        return super().run(script.replace("-cf -", f"--transform 's,^{str(self.root)[1:]}/,,' -cf -"), stdin, timeout)


@pytest.fixture
def files(tmp_path):
    """The files of a lost master, after a round trip through the archive's tar file."""
    old = Board(tmp_path / "old")
    for name, text in FILES.items():
        path = old.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o600)
    return content.from_tar(content.to_tar(live.read(old, content.parse_site(SITE, "test"))), "test").files


@pytest.fixture
def blank(tmp_path):
    return Board(tmp_path / "blank")


def test_a_blank_board_gets_the_files_of_the_lost_master(files, blank):
    assert live.write(Node(blank), files)
    assert {name: (blank.root / name).read_text() for name in FILES} == FILES
    assert stat.S_IMODE((blank.root / KEY).stat().st_mode) == 0o600
    assert live.write(Node(blank), files) == 0


def test_another_masters_key_is_replaced_only_with_force_and_a_copy_is_kept(files, blank):
    key = blank.root / KEY
    key.parent.mkdir(parents=True)
    key.write_text("of a running master")
    with pytest.raises(NodeError, match="master.pem"):
        live.write(Node(blank), files, resume=True)
    assert key.read_text() == "of a running master"
    assert not (blank.root / "etc/salt/pki/master/minions").exists()
    live.write(Node(blank), files, force=True)
    (copies,) = blank.root.glob("root/rpiomega-before-restore-*")
    assert (key.read_text(), (copies / KEY).read_text()) == (FILES[KEY], "of a running master")
    assert stat.S_IMODE(copies.stat().st_mode) == 0o700
