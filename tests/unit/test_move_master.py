"""`rpiomega move-master`: which node is the working master, what remains to be done, and what is refused."""

import dataclasses
import json

import pytest
from click.testing import CliRunner

from rpiomega.actions.move_master.plan import MovePlan, check_site_change, plan_move
from rpiomega.commands import cli
from rpiomega.errors import Refused
from rpiomega.node.board import Board
from rpiomega.node.steps.master_retire import MasterRetire
from rpiomega.node.steps.membership import Membership
from rpiomega.site import Site

ADDRESS = {"a": "192.168.1.10", "b": "192.168.1.11", "c": "192.168.1.12", "d": "192.168.1.13"}
ALL = ["copy", "switch", "retire", "reconnect", "apply", "clean_up"]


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
    members = {}
    for name, master in zip("abc", obeyed, strict=True):
        text = json.dumps({"rpiomega": {"cluster": "omega"}}) if name in serving else ""
        stage = (takeover or {}).get(name)
        members[name] = Membership(
            start=[name],
            node=name,
            master=ADDRESS[master],
            site=text,
            accepted=["a", "b", "c"],
            takeover={"from": "a", "stage": stage} if stage else {},
            held=name in held,
            kept=name in kept,
        )
    return members


@pytest.mark.parametrize(
    ("members", "expected"),
    [
        pytest.param(facts(), MovePlan("a", ALL, ["a"]), id="begin"),
        pytest.param(facts(takeover={"b": "begun"}, held="ab"), MovePlan("a", ALL, ["a"]), id="the copy was cut short"),
        pytest.param(facts("aba", "ab", {"b": "copied"}, "ab"), MovePlan("a", ALL, ["a"]), id="on trial"),
        pytest.param(facts("aba", "ab", {"b": "done"}, "ab"), MovePlan("b", ALL[2:], ["a"]), id="after it"),
        pytest.param(facts("aba", "b", {"b": "done"}, kept="a"), MovePlan("b", ALL[3:]), id="the old one is retired"),
        pytest.param(facts("bba", "b"), MovePlan("b", ALL[3:5]), id="a minion that was off"),
        pytest.param(facts("bbb", "b", kept="a"), MovePlan("b", ["clean_up"]), id="the old one still has the keys"),
        pytest.param(facts("bbb", "b"), MovePlan("b"), id="done"),
        pytest.param(facts("bbb", "ab", held="a"), MovePlan("b", ALL[2:], ["a"]), id="the old one was off and is back"),
    ],
)
def test_each_moment_has_one_master_and_a_way_on(members, expected):
    assert plan_move(site(), members) == expected


def refusal(function, *arguments):
    with pytest.raises(Refused) as caught:
        function(*arguments)
    return caught.value


def test_a_move_is_given_up_by_the_old_site_file():
    half = facts("aba", "ab", {"b": "copied"}, "ab")
    assert plan_move(site("a"), half) == MovePlan("a", ALL[2:], ["b"])
    assert plan_move(site("a"), facts(takeover={"b": "begun"})) == MovePlan("a", ALL[2:], ["b"])
    del half["b"]
    assert plan_move(site("a"), half) == MovePlan("a", ALL[3:5]), "the new one died: the old one starts again"


def test_a_master_that_has_handed_over_names_its_successor():
    members = facts("aba", "ab", {"b": "done"}, "a")
    members["a"] = dataclasses.replace(members["a"], successor="b")
    assert plan_move(site("a"), members) == MovePlan("b", ALL, ["b"])


def test_without_a_master_that_answers_only_a_whole_copy_goes_on():
    assert refusal(plan_move, site(), facts(serving="")).kind == "no_master"
    dead = facts(takeover={"b": "copied"}, held="ab")
    del dead["a"]
    assert plan_move(site(), dead) == MovePlan("a", ["take_over", "reconnect", "apply"])
    dead["b"].takeover["stage"] = "begun"
    assert refusal(plan_move, site(), dead).kind == "no_master"


@pytest.mark.parametrize("stage", ["", "done"])
def test_a_worker_that_claims_to_be_the_master_is_never_the_source(stage):
    members = facts("aac", "ac", {"c": stage})
    assert refusal(plan_move, site(), members).kind == "two_masters"
    assert plan_move(site(), facts("aac", "ac", {"c": stage}, held="c")).old == "a"
    del members["a"]
    assert refusal(plan_move, site(), members).kind == "no_master"


def test_a_node_that_the_old_master_does_not_know_is_refused():
    members = facts()
    members["a"].accepted.remove("b")
    assert refusal(plan_move, site(), members).kind == "not_a_minion"


def test_the_site_file_may_move_the_role_if_consuls_servers_stay():
    check_site_change(site("a"), site("b"))
    error = refusal(check_site_change, site("a", nodes="abcd"), site("d", nodes="abcd"))
    assert (error.kind, "b or c" in error.hint) == ("consul_servers", True)
    assert refusal(check_site_change, site("a", managers="a"), site("b", managers="a")).kind == "single_consul_server"


def test_other_changes_of_the_site_file_are_refused():
    newer = site("b").model_copy(update={"docker": site().docker.model_copy(update={"version": "28.5.2"})})
    for changed, name in ((site("b", nodes="abcd"), "node d"), (site("b", managers="ab"), "node c"), (newer, "docker")):
        error = refusal(check_site_change, site("a"), changed)
        assert (error.kind, error.message.endswith(name)) == ("other_changes", True)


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
    assert (done.exit_code, "role to b" in done.output) == (2, True), done.output


def test_a_former_master_keeps_what_is_its_own(tmp_path):
    files = {
        "etc/rpiomega/secrets/consul/ca-key.pem": 0,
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
    assert step.check().lines[0] == "disable salt-master.service"
