"""`rpiomega restore-master`: a saved master's file, written by the board's real program to a folder in its place."""

import stat

import backup_master
import pytest
from click.testing import CliRunner

from rpiomega.commands import cli
from rpiomega.remote import reach

PHRASE = "correct horse battery staple"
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
def place(tmp_path, monkeypatch):
    """`rpiomega(...)` with `board` in the place of the master's SSH; `saved` is the file of a master that is lost."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "phrase").write_text(PHRASE)
    (tmp_path / "phrase").chmod(0o600)
    (tmp_path / "site.sls").write_text(SITE)
    boards = [Board(tmp_path / "old")]
    for name, text in FILES.items():
        path = boards[0].root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o600)

    monkeypatch.setattr(reach, "connected", lambda *_: boards[-1])

    def rpiomega(*arguments):
        command = [*arguments, "saved", "--site", "site.sls", "--passphrase-file", "phrase"]
        return CliRunner().invoke(cli.main, command)

    done = rpiomega("save-master")
    assert done.exit_code == 0, done.output
    boards.append(Board(tmp_path / "blank"))
    return tmp_path, boards[-1].root, rpiomega


def test_a_blank_board_gets_what_the_lost_master_had(place):
    folder, root, rpiomega = place
    (folder / "site.sls").unlink()
    done = rpiomega("restore-master", "--dry-run")
    assert "nothing is written" in done.output
    assert not (root / "etc/salt").exists()
    done = rpiomega("restore-master")
    assert done.exit_code == 0, done.output
    assert {name: (root / name).read_text() for name in FILES if name != MARK} | {MARK: ""} == FILES
    assert stat.S_IMODE((root / KEY).stat().st_mode) == 0o600
    assert (folder / "site.sls").read_text() == SITE
    assert "no backup has them" in done.output
    assert "all is there as it was saved" in rpiomega("restore-master").output


def test_a_lone_master_is_not_asked_to_wait_for_other_servers_of_consul(place):
    _, root, rpiomega = place
    assert rpiomega("restore-master").exit_code == 0
    assert (root / "etc/rpiomega/secrets/consul/ca.pem").exists()
    assert not (root / "etc/rpiomega/secrets/consul/bootstrapped").exists()


def test_another_masters_key_is_kept(place):
    _, root, rpiomega = place
    (root / KEY).parent.mkdir(parents=True)
    (root / KEY).write_text("of a master that works")
    done = rpiomega("restore-master")
    assert (done.exit_code, "--force moves it to" in done.output) == (1, True)
    assert (root / KEY).read_text() == "of a master that works"
    assert not (root / "etc/salt/pki/master/minions").exists()
