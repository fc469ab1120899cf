"""`rpiomega move-master`: which node is the working master, what remains to be done, and what is refused."""

import json
import subprocess
import threading
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from rpiomega.actions.move_master import turn as turns
from rpiomega.actions.move_master.plan import Plan, plan, refuse_more
from rpiomega.commands import cli
from rpiomega.errors import NodeError
from rpiomega.node.board import Board
from rpiomega.node.steps.master_retire import MasterRetire
from rpiomega.node.steps.membership import Membership
from rpiomega.site import Site

ADDRESS = {"a": "192.168.1.10", "b": "192.168.1.11", "c": "192.168.1.12", "d": "192.168.1.13"}
ALL = ["copy", "switch", "retire", "connect", "apply", "forget"]


def site(master="b", managers="abc", nodes="abc"):
    """A site with this master and these managers."""
    made = {}
    for name in nodes:
        roles = ["master"] * (name == master) + ["manager" if name in managers else "worker"]
        made[name] = {"name": name, "address": ADDRESS[name], "roles": roles}
    return Site.model_validate({"cluster": "omega", "nodes": made})


def facts(obeyed="aaa", serving="a", takeover=None, held="", kept=""):
    """What three nodes are: whom each one's minion obeys, who serves a site file, who is being made the master (and how
    far it is), whose master starts only by this command, who keeps what it had as the master.
    """
    found = {}
    for name, master in zip("abc", obeyed, strict=True):
        text = json.dumps({"rpiomega": {"cluster": "omega"}}) if name in serving else ""
        stage = (takeover or {}).get(name)
        found[name] = Membership(
            start=[name],
            node=name,
            master=ADDRESS[master],
            site=text,
            accepted=["a", "b", "c"],
            takeover={"from": "a", "stage": stage} if stage else {},
            held=name in held,
            kept=name in kept,
        )
    return found


@pytest.mark.parametrize(
    ("found", "wanted"),
    [
        pytest.param(facts(), Plan("a", ALL, ["a"]), id="begin"),
        pytest.param(facts(takeover={"b": "begun"}, held="ab"), Plan("a", ALL, ["a"]), id="the copy was cut short"),
        pytest.param(facts("aba", "ab", {"b": "copied"}, "ab"), Plan("a", ALL, ["a"]), id="on trial"),
        pytest.param(facts("aba", "ab", {"b": "done"}, "ab"), Plan("b", ALL[2:], ["a"]), id="after it"),
        pytest.param(facts("aba", "b", {"b": "done"}, kept="a"), Plan("b", ALL[3:]), id="the old one is retired"),
        pytest.param(facts("bba", "b"), Plan("b", ALL[3:5]), id="a minion that was off"),
        pytest.param(facts("bbb", "b", kept="a"), Plan("b", ["forget"]), id="the old one still has the keys"),
        pytest.param(facts("bbb", "b"), Plan("b"), id="done"),
        pytest.param(facts("bbb", "ab", held="a"), Plan("b", ALL[2:], ["a"]), id="the old one was off and is back"),
    ],
)
def test_each_moment_has_one_master_and_a_way_on(found, wanted):
    assert plan(site(), found) == wanted


def test_a_move_is_given_up_by_the_old_site_file():
    half = facts("aba", "ab", {"b": "copied"}, "ab")
    assert plan(site("a"), half) == Plan("a", ALL[2:], ["b"])
    assert plan(site("a"), facts(takeover={"b": "begun"})) == Plan("a", ALL[2:], ["b"])
    del half["b"]
    assert plan(site("a"), half) == Plan("a", ALL[3:5]), "the new one died: the old one starts again"


def test_without_a_master_that_answers_only_a_whole_copy_goes_on():
    with pytest.raises(NodeError, match="no node that answers is the master"):
        plan(site(), facts(serving=""))
    dead = facts(takeover={"b": "copied"}, held="ab")
    del dead["a"]
    assert plan(site(), dead) == Plan("a", ["take", "connect", "apply"])
    dead["b"].takeover["stage"] = "begun"
    with pytest.raises(NodeError, match="no node that answers is the master"):
        plan(site(), dead)


def test_a_node_that_the_old_master_does_not_know_is_refused():
    found = facts()
    found["a"].accepted.remove("b")
    with pytest.raises(NodeError, match="b is no minion of the master a yet"):
        plan(site(), found)


def refused(before, after):
    with pytest.raises(NodeError) as found:
        refuse_more(before, after)
    return str(found.value)


def test_the_role_moves_alone_and_where_consuls_servers_stay():
    refuse_more(site("a"), site("b"))
    assert "more than the role master: node d" in refused(site("a"), site("b", nodes="abcd"))
    assert "more than the role master: node c" in refused(site("a"), site("b", managers="ab"))
    newer = site("b").model_copy(update={"docker": site().docker.model_copy(update={"version": "28.5.2"})})
    assert "more than the role master: docker" in refused(site("a"), newer), "its engine would stop in the last step"
    assert "fewer than three managers" in refused(site("a", managers="a"), site("b", managers="a"))
    assert "choose b or c" in refused(site("a", nodes="abcd"), site("d", nodes="abcd"))


def test_the_site_file_says_who_becomes_the_master(tmp_path):
    path = tmp_path / "site.sls"
    path.write_text(
        json.dumps(
            {
                "rpiomega": site("a").model_dump(mode="json", include={"cluster"})
                | {
                    "nodes": {
                        name: {"address": ADDRESS[name], "roles": ["master", "manager"] if name == "a" else ["manager"]}
                        for name in "abc"
                    }
                }
            }
        )
    )
    done = CliRunner().invoke(cli.main, ["move-master", "b", "--yes", "--site", str(path)])
    assert (done.exit_code, "gives the role master to a: give that role to b" in done.output) == (2, True), done.output


def test_a_second_run_is_refused_until_the_first_has_ended(tmp_path, monkeypatch):
    class Remote:
        at, pool = "b", SimpleNamespace(stop=threading.Event(), settings=None)

        def as_root(self, script):
            return script

        def start(self, script):
            pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
            return subprocess.Popen(["sh", "-c", script], **pipes)

        def ended(self, process):
            assert process.poll() is not None

    monkeypatch.setattr(turns, "LOCK", str(tmp_path / "lock"))
    with turns.turn(Remote(), "b"):
        second = turns.turn(Remote(), "b")
        with pytest.raises(NodeError, match="b: another run moves the master, by .*@.* since"):
            second.__enter__()
    with turns.turn(Remote(), "b"):
        pass


def test_a_former_master_keeps_what_is_its_own(tmp_path):
    files = {
        "etc/rpiomega/secrets/consul/ca-key.pem": 0,
        "etc/rpiomega/secrets/swarm/unlock-key": 1,
        "etc/rpiomega/node.json": 1,
        "etc/salt/pki/master/master.pem": 0,
        "etc/salt/pki/minion/minion.pem": 1,
        "etc/salt/master.d/rpiomega.conf": 0,
        "etc/salt/master.d/own.conf": 1,
        "srv/rpiomega/pillar/site.sls": 0,
        "var/cache/salt/master/pillar/w.p": 0,
        "var/lib/rpiomega/consul-snapshots/a.snap": 0,
        "etc/rpiomega/takeover.json": 0,
    }
    for name in files:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(name)
    step = MasterRetire().on(Board(str(tmp_path)))
    assert step.check().lines[-1].startswith("move /etc/salt/master.d/rpiomega.conf")
    step.apply()
    step.verify()
    (kept,) = tmp_path.glob("root/rpiomega-master-until-*")
    assert {name: int((tmp_path / name).exists()) for name in files} == files
    assert all((kept / name).read_text() == name for name, own in files.items() if not own)
    assert kept.stat().st_mode & 0o777 == 0o700


def test_a_half_made_master_is_switched_off_too(tmp_path):
    (tmp_path / "etc/rpiomega").mkdir(parents=True)
    (tmp_path / "etc/rpiomega/takeover.json").write_text("{}")
    step = MasterRetire().on(Board(str(tmp_path)))
    assert step.check().lines[0] == "switch salt-master.service off"
