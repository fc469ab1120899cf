"""A move of the master that is cut short after each of its actions, on three folders that stand for boards.

The scripts for the boards run in a real shell, with a `systemctl` that knows one unit, salt-master, and its condition.
"""

import contextlib
import dataclasses
import json
import shutil
import subprocess
from types import SimpleNamespace

import pytest
from test_move_master import ADDRESS, site

from omega.core import layout
from rpiomega.actions.move_master import run
from rpiomega.errors import NodeError
from rpiomega.node.board import Board
from rpiomega.node.steps.master_retire import MasterRetire
from rpiomega.node.steps.membership import HELD, ReadMembership
from rpiomega.remote.phases import run_phases
from rpiomega.remote.session import Session

MINION = "etc/salt/minion.d/rpiomega.conf"
SECRET = "etc/rpiomega/secrets/consul/ca-key.pem"
UNIT = "run/salt-master-runs"
SYSTEMCTL = f"""
systemctl() {{
    case "$1 $2" in
    "start salt-master") [ -e /{MINION} ] && {{ [ ! -e {HELD} ] || [ -e {run.START_ALLOWED} ]; }} &&
        touch /{UNIT}; true;;
    "stop salt-master") rm -f /{UNIT};;
    "is-active --quiet") [ -e /{UNIT} ];;
    esac
}}
"""


class GoneError(BaseException):
    """The workstation is gone: nothing more is done from here."""


class Boards:
    """The nodes a, b and c; a is the master. `act` counts what a run does to them, and cuts it short."""

    def __init__(self, folder):
        self.folder, self.dead, self.count, self.cut = folder, set(), 0, lambda: None
        for name in "abc":
            self.write(name, MINION, f"id: {name}\nmaster: {ADDRESS['a']}\n")
            (folder / name / "run").mkdir()
        self.write("a", layout.MASTER_CONFIG[1:], "")
        self.write("a", SECRET, "secret")
        self.write("a", "srv/rpiomega/pillar/site.sls", json.dumps({"rpiomega": {"cluster": "omega"}}))
        self.write("a", UNIT, "")

    def write(self, name, path, text):
        (self.folder / name / path).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / name / path).write_text(text)

    def shell(self, name, script):
        root = str(self.folder / name)
        for top in ("/etc/", "/run/", "/root/"):
            script = script.replace(top, f"{root}{top}")
        done = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=False)
        assert done.returncode == 0, (script, done.stderr)

    def running(self):
        return "".join(name for name in "abc" if name not in self.dead and (self.folder / name / UNIT).exists())

    def obeyed(self):
        masters = {f"master: {address}": name for name, address in ADDRESS.items()}
        there = [name for name in "abc" if name not in self.dead]
        return "".join(masters[(self.folder / name / MINION).read_text().splitlines()[1]] for name in there)

    def reboot(self, name):
        shutil.rmtree(self.folder / name / "run", ignore_errors=True)
        (self.folder / name / "run").mkdir()
        if (self.folder / name / layout.MASTER_CONFIG[1:]).exists():
            self.shell(name, f"{SYSTEMCTL} systemctl start salt-master")

    def act(self, *names):
        """Something is about to be done on these nodes."""
        self.count += 1
        self.cut()
        assert len(self.running()) <= 1, f"masters run on {self.running()}"
        self.reach(*names)

    def reach(self, *names):
        for name in names:
            if name in self.dead:
                raise NodeError(f"{name} does not answer", "switch it on")


class Simulated(run.MasterMove):
    """A run over `Boards`."""

    def __init__(self, boards, master="b"):
        session = Session(log_dir=boards.folder, yes=True)
        session.site, session.pool = site(master), SimpleNamespace()
        super().__init__(session)
        self.boards = boards

    def _read_members(self):
        for name in sorted({*"abc"} - self.boards.dead):
            membership = ReadMembership().on(Board(str(self.boards.folder / name))).result()
            self.members[name] = dataclasses.replace(membership, accepted=[*"abc"])
        if self.new not in self.members:
            raise NodeError(f"{self.new} does not answer", "switch it on")

    def _old_site(self):
        return site(self.old)

    def _require_old_master_down(self):
        assert self.old in self.boards.dead

    def _remote(self, name):
        self.boards.reach(name)
        return SimpleNamespace(run=lambda script: SimpleNamespace(returncode=0))

    def _run_as_root(self, name, script):
        self.boards.act(name)
        self.boards.shell(name, SYSTEMCTL + script)

    def _copy_archive(self):
        self.boards.act(self.old, self.new)
        self.boards.write(self.new, SECRET, (self.boards.folder / self.old / SECRET).read_text())

    def _copy_data(self, *options):
        self.boards.act(self.old, self.new)

    def _secrets_digest(self, name):
        return (self.boards.folder / name / SECRET).read_text()

    def _bootstrap(self, names, standby=False):
        for name in names:
            self.boards.act(name)
            if name == self.new:
                assert (self.boards.folder / name / SECRET).exists(), "the gate refuses a master without its key"
                text = json.dumps({"rpiomega": {"cluster": "omega"}})
                self.boards.write(name, "srv/rpiomega/pillar/site.sls", text)
                if not standby:
                    self.boards.write(name, layout.MASTER_CONFIG[1:], "")
                self.boards.shell(name, f"{SYSTEMCTL} systemctl start salt-master")  # so does Salt's package
            if not standby:
                self.boards.write(name, MINION, f"id: {name}\nmaster: {ADDRESS[self.new]}\n")

    def _retire(self, names):
        for name in names:
            self.boards.act(name)
            step = MasterRetire().on(Board(str(self.boards.folder / name)))
            (self.boards.folder / name / UNIT).unlink(missing_ok=True)
            step.apply()
            step.verify()

    def _apply(self):
        self.boards.act(self.new)
        assert (self.boards.running(), {*self.boards.obeyed()}) == (self.new, {self.new})


@pytest.fixture
def boards(tmp_path, monkeypatch):
    def silent(_pool, site, names):
        return [] if made.running() == site.master.name else names

    monkeypatch.setattr(run, "unresponsive_minions", silent)
    monkeypatch.setattr(Session, "fork", lambda session: contextlib.nullcontext(session))
    made = Boards(tmp_path)
    return made


def move(boards, master="b", cut=None):
    """Move the master; `cut` is called before each action on a board. Return the run."""
    boards.count, boards.cut = 0, cut or (lambda: None)
    made = Simulated(boards, master)
    try:
        run_phases(made.session, made.phases(made.plan()))
    finally:
        boards.cut = lambda: None
    return made


def assert_moved(boards, master, former):
    """The master is this one, all obey it, and the former has neither keys nor anything that holds a master back."""
    assert (boards.running(), boards.obeyed()) == (master, master * 3)
    assert (boards.folder / master / SECRET).read_text() == "secret"
    left = [path for path in (boards.folder / former).rglob("*") if path.is_file() and path.name != "rpiomega.conf"]
    assert left in ([], [boards.folder / former / run.START_ALLOWED[1:]])
    boards.reboot(master)
    assert boards.running() == master
    assert Simulated(boards, master).plan().phases == []


def test_a_whole_move_and_back(boards):
    move(boards)
    assert_moved(boards, "b", "a")
    move(boards, "a")
    assert_moved(boards, "a", "b")


def ctrl_c(boards):
    boards.cut = lambda: None  # what the run does then is not cut short
    raise KeyboardInterrupt


def gone(_boards):
    raise GoneError


def reboots(name):
    def cut(boards):
        boards.cut = lambda: None
        boards.reboot(name)

    return cut


def power_cut(boards):
    for name in "abc":
        boards.reboot(name)
    raise GoneError


CUTS = {
    "Ctrl-C": ctrl_c,
    "the workstation is gone": gone,
    "the old master reboots": reboots("a"),
    "the new master reboots": reboots("b"),
    "a power cut": power_cut,
}


def at(boards, number, cut):
    """Return what cuts a run short before its action of that number; a workstation that is gone stays so."""
    return lambda: boards.count >= number and cut(boards)


@pytest.mark.cluster
@pytest.mark.parametrize(("cut", "wanted"), [*((cut, "b") for cut in CUTS), ("the workstation is gone", "a")])
def test_a_run_that_was_cut_short_is_finished_or_given_up(tmp_path, boards, cut, wanted):
    move(boards)
    actions = boards.count
    assert actions > 12
    for number in range(1, actions + 1):
        boards.__init__(tmp_path / str(number))
        with contextlib.suppress(GoneError, KeyboardInterrupt, NodeError):
            move(boards, cut=at(boards, number, CUTS[cut]))
        if cut == "Ctrl-C":
            boards.reboot("a"), boards.reboot("b")
            assert boards.running(), f"no master starts after Ctrl-C before action {number}"
        move(boards, wanted)
        assert_moved(boards, wanted, "a" if wanted == "b" else "b")


@pytest.mark.cluster
def test_the_old_master_dies_and_the_same_command_goes_on(tmp_path, boards):
    """From the moment the copy is whole; before, it is refused. When the dead one is back it is no master."""
    move(boards)
    finished = []
    for number in range(1, boards.count + 1):
        boards.__init__(tmp_path / str(number))
        with contextlib.suppress(NodeError):
            move(boards, cut=at(boards, number, lambda boards: boards.dead.add("a")))
        try:
            move(boards)
        except NodeError as error:
            assert error.kind == "no_master"
            assert not finished
            boards.dead.clear()
        else:
            finished.append(number)
            assert boards.running() == "b"
            boards.dead.clear()
            boards.reboot("a")
            assert boards.running() == "b", "the dead one is back, and no master"
        move(boards)
        assert_moved(boards, "b", "a")
    assert len(finished) > 10
