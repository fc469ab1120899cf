"""The jobs of a bootstrap, from the site file of an example: a board reads each of them as it was meant."""

import threading
from pathlib import Path
from types import SimpleNamespace

import pytest
from fake_node import FakeNode

from omega.board.clock import Clock
from omega.board.cmdline import Cmdline
from omega.board.machineid import Identity, read_identity
from omega.board.network.static_address import ConfigureNetwork, NetworkResult
from omega.board.salt.installation import InstallSalt
from omega.board.salt.inventory import Inventory, SaltKind, ServedFile, read_inventory
from omega.board.salt.master import Master
from omega.board.salt.minion import Minion
from omega.board.sshd import Sshd
from omega.cluster.membership import Membership
from rpiomega.errors import NodeError, Stopped
from rpiomega.remote import reach
from rpiomega.remote.node import Outcome
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import SshError
from rpiomega.setup import formula, prepare, static_address, upload
from rpiomega.setup.bootstrap import SALT_INCOMING, Bootstrap, Options
from rpiomega.setup.upload import INCOMING
from rpiomega.site import load, locks, seen

ROOT = Path(__file__).resolve().parents[3]
SITE = ROOT / "examples/site-seven-mixed.sls"
FINGER = "aa:bb"
# The master has built Salt already.
CACHE = SimpleNamespace(get=lambda builder, key: SimpleNamespace(path=Path("build"), sha256="sum"))


class Row:
    """A node's row, without a console."""

    def __init__(self, name):
        self.name, self.notes = name, []

    def start(self, what):
        pass

    def advance(self, number, total):
        pass

    def event(self, event):
        pass


class Remote:
    """A board that takes files."""

    def __init__(self):
        self.files = []

    def upload(self, path, target):
        self.files.append(target)


def session(site, pool):
    result = Session(SITE)
    result.site, result.pool = site, pool
    return result


@pytest.fixture
def sent(monkeypatch):
    """Answer the jobs of a bootstrap; gives those that were sent, as the board reads them from their JSON."""
    salt = {"kind": "onedir", "platform": "", "installed": ""}
    node = FakeNode(
        {
            read_identity: Identity("a" * 32, {"ed25519": "key"}, swarm=False),
            read_inventory: lambda *_: Inventory(SaltKind(**salt), ["consul.tar"], "old", ""),
            ConfigureNetwork: NetworkResult("netplan", "eth0", []),
            Clock: 0.0,
            InstallSalt: None,
            Minion: "cc:dd",
            Master: FINGER,
        }
    ).install(monkeypatch)
    monkeypatch.setenv(static_address.SECRET, "correct horse")
    monkeypatch.setattr(static_address.known_hosts, "add_address", lambda remote, address: None)
    monkeypatch.setattr(prepare.known_hosts, "add_name", lambda remote, name: None)
    monkeypatch.setattr(prepare.known_hosts, "fingerprints", lambda remote: set())
    monkeypatch.setattr(seen, "remember", lambda *_: None)  # the site is one of the examples
    here = SimpleNamespace(commit="c" * 40, dirty=False, bundle=lambda folder, branch: folder / "bundle")
    monkeypatch.setattr(formula, "find", lambda: here)
    return SimpleNamespace(steps=node.sent, salt=salt, answers=node.answers)


@pytest.mark.parametrize("kind", ["onedir", "pip"])
def test_the_steps_of_a_master_and_of_another_node(sent, kind, monkeypatch, tmp_path):
    site, remote = load(SITE), Remote()
    sent.salt.update(kind=kind, platform="arm64" if kind == "pip" else "")
    run = Bootstrap(session(site, SimpleNamespace(stop=threading.Event())), cache=CACHE)
    run.preflight.memberships[site.master.name] = Membership([])
    monkeypatch.setattr(run.preflight, "passed", lambda name: remote)
    monkeypatch.setattr(upload, "served_files", lambda _: {tmp_path / "consul.tar": ServedFile("consul.tar", "sum", 1)})
    run._steps(Row(site.master.name), site.master)
    names = [step.step_name for step in sent.steps]
    assert names[0] == "hostname"
    assert names[-5:] == ["salt", "formula", "site", "master", "minion"]
    (placed,) = [step for step in sent.steps if step.step_name == "formula"]
    assert placed.files == [ServedFile("consul.tar", "sum", 1, f"{INCOMING}/consul.tar")]
    built = [f"{SALT_INCOMING}/{sent.steps[-5].key}.tar.gz"] if kind == "pip" else []
    assert (placed.commit, remote.files) == ("c" * 40, [*built, f"{INCOMING}/consul.tar", placed.bundle])

    sent.steps.clear()
    other = next(node for node in site.nodes.values() if node is not site.master)
    monkeypatch.setattr(run.identities, "claim", lambda name, own: {})
    run._steps(Row(other.name), other)
    (minion,) = [step for step in sent.steps if step.step_name == "minion"]
    assert (minion.id, minion.master, minion.master_finger) == (other.name, site.master.address, FINGER)
    (salt,) = [step for step in sent.steps if step.step_name == "salt"]
    assert (salt.kind, salt.master) == (kind, False)
    if kind == "onedir":
        assert (salt.repository.uri, salt.lock) == (site.salt.repository.uri, locks.read("onedir"))
    assert [salt.archive] == (built or [""])
    assert run.fingerprints == {site.master.name: "cc:dd", other.name: "cc:dd"}


def test_other_nodes_get_the_master_key_before_the_master_starts_its_own_minion(sent, monkeypatch):
    site = load(SITE)
    run = Bootstrap(session(site, SimpleNamespace(stop=threading.Event())), cache=CACHE)
    run.preflight.memberships[site.master.name] = Membership([])
    monkeypatch.setattr(run.preflight, "passed", lambda name: Remote())
    monkeypatch.setattr(upload, "served_files", lambda _: {})
    sent.answers[Minion] = lambda *_: run.master_fingerprint.result(timeout=0)
    run._steps(Row(site.master.name), site.master)
    assert sent.steps[-1].master_finger == FINGER


@pytest.mark.parametrize(("rebooting", "note"), [(False, "reboot needed to test"), (True, "rebooted to test")])
def test_a_reboot_is_reported_as_needed_or_as_done(sent, monkeypatch, rebooting, note):
    site = load(SITE)
    run = Bootstrap(session(site, SimpleNamespace(stop=threading.Event())), Options(reboot=rebooting), CACHE)
    run.preflight.memberships[site.master.name] = Membership([])
    monkeypatch.setattr(run.preflight, "passed", lambda name: Remote())
    monkeypatch.setattr("rpiomega.setup.bootstrap.reboot", lambda remote, *_: remote)
    sent.answers[Cmdline] = Outcome("changed", [], "to test", None)
    row = Row(site.master.name)
    run._steps(row, site.master)
    assert [line for line in row.notes if "reboot" in line] == [note]
    assert sent.steps.count(Cmdline()) == 1 + rebooting, "the flags are checked again after the reboot"


def test_a_user_who_stops_while_the_master_is_asked_sees_no_traceback(monkeypatch):
    def connected(*_):
        run._stop()
        raise Stopped

    monkeypatch.setattr(reach, "connected", connected)
    run = Bootstrap(session(load(SITE), SimpleNamespace(cancel=lambda: None)), cache=CACHE)
    run._read_master_fingerprint()
    assert isinstance(run.master_fingerprint.exception(), Stopped)


def test_password_logins_come_back_where_a_new_login_hangs(monkeypatch):
    logins = iter([True, SshError("timeout", "pi-1 did not answer within 24 s", "again later")])

    def prove_key(remote):
        found = next(logins)
        if isinstance(found, SshError):
            raise found
        return found

    node = FakeNode({Sshd: Outcome("changed", [], "", None)}, SimpleNamespace(log=lambda line: None))
    monkeypatch.setattr(prepare, "prove_key", prove_key)
    with pytest.raises(NodeError, match="they are on again"):
        prepare.harden(node)
    assert [step.passwords for step in node.sent] == ["off", "keep"]


def test_the_copy_that_is_a_swarm_member_is_not_the_one_to_change():
    identities = prepare.Identities()
    identities.claim("a", Identity("1", {}, swarm=False))
    with pytest.raises(NodeError, match="rpiomega bootstrap a"):
        identities.claim("b", Identity("1", {}, swarm=True))
