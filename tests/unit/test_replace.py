"""`rpiomega replace`: which board may take the place of a dead one, which steps remain, and what is refused."""

import contextlib
import fcntl
import json
import subprocess
import types
from dataclasses import replace

import pytest
from click.testing import CliRunner
from fake_node import FakeNode

from rpiomega.actions.apply import apply, described, failures, returns
from rpiomega.actions.remove import Answers, NotDead
from rpiomega.actions.replace import board, plan, run
from rpiomega.actions.replace.run import Run
from rpiomega.backup import master, phrase
from rpiomega.backup import restore as restores
from rpiomega.commands import cli
from rpiomega.errors import NodeError
from rpiomega.node.steps.master_restore import MasterFile
from rpiomega.node.steps.membership import Membership
from rpiomega.remote import reach
from rpiomega.remote.ssh import SshError
from rpiomega.site import Node, Site

NOW = 1_700_000_000
NODES = {
    "m": {"name": "m", "address": "192.168.1.10", "roles": ["master", "manager"]},
    "w": {"name": "w", "address": "192.168.1.11", "host": "192.168.1.60"},
}


def site(**more):
    return Site.model_validate({"cluster": "omega", "nodes": NODES, **more})


def steps(name="w", wanted=None, record="", now=NOW, **standing):
    return plan.steps(wanted or site(), plan.Facts(name, "x", Membership(start=[], **standing), record, now))


def refused(**standing):
    with pytest.raises(NodeError) as found:
        steps(**standing)
    return str(found.value)


def test_a_blank_board_goes_through_all_steps():
    assert steps() == ["clear", "trust", "bootstrap", "accept", "apply", "services"]
    assert steps(wanted=site(backup={"bucket": "omega-backup"}))[-3:] == ["restore", "apply", "services"]


def test_a_new_master_gets_the_secrets_before_anything_makes_new_ones():
    assert steps("m") == ["trust", "secrets", "bootstrap", "connect", "apply", "services"]


def test_what_only_the_lost_master_had_comes_from_its_backup_before_the_states_recreate_it():
    """With fewer than three managers no other Consul server has the data, and the new one waited for it for ever."""
    backup = {"bucket": "omega-backup"}
    assert steps("m", site(backup=backup))[3:] == ["connect", "restore", "cluster", "apply", "services"]
    assert "cluster" not in steps("w", site(backup=backup))
    three = {
        name: {**node, "roles": [*node.get("roles", []), "manager"]} for name, node in NODES.items() if name != "m"
    }
    three |= {"m": NODES["m"], "x": {"name": "x", "address": "192.168.1.12", "roles": ["manager"]}}
    assert "cluster" not in steps("m", site(nodes=three, backup=backup))


@pytest.mark.parametrize(("managers", "marked"), [(1, False), (3, True)])
def test_a_new_master_starts_consul_again_only_if_no_other_server_is_left(monkeypatch, managers, marked):
    nodes = {"m": NODES["m"]}
    for number in range(1, 3):
        roles = ["manager"] if number < managers else ["worker"]
        nodes[f"n{number}"] = {"name": f"n{number}", "address": f"192.168.1.2{number}", "roles": roles}
    files = [MasterFile(path, "file") for path in (master.CONSUL_MARK, master.MASTER_KEY)]
    brought = []
    monkeypatch.setattr(master, "bring", lambda _remote, files, again: brought.extend(files) or len(files))
    monkeypatch.setattr(Run, "_remote", lambda *_: None)
    Run(site(nodes=nodes), None, "m", None, 0, None, str, lambda _: files)._secrets()
    assert (master.CONSUL_MARK in [item.path for item in brought]) == marked


@pytest.mark.parametrize(
    ("missing", "asked", "error"),
    [("", ["consul", "swarm"], ""), ("consul", ["consul"], ""), ("swarm", ["consul", "swarm"], "no swarm")],
)
def test_a_lone_masters_swarm_is_restored_after_consul(monkeypatch, tmp_path, missing, asked, error):
    seen = []

    def restored(_pool, _site, _row, wanted, _wait):
        seen.append(wanted.what)
        if wanted.what == missing:
            raise restores.NotSaved(f"no {missing}", "")
        return {"actions": ["done"], "left": []}

    monkeypatch.setattr(restores, "run", restored)
    applied = {"state": {"result": True}}
    FakeNode({"state.apply": lambda _, call: seen.append(call["mods"].split(",")) or applied}).install(monkeypatch)
    monkeypatch.setattr(Run, "_remote", lambda *_: None)
    pool = types.SimpleNamespace(cancel=lambda: None)
    work = Run(site(), None, "m", pool, 0, tmp_path, str)
    with pytest.raises(NodeError, match=error) if error else contextlib.nullcontext():
        work._cluster()
    assert seen == [["docker", "backup", "consul"], *asked]
    if missing == "swarm":  # what the error advises
        seen.clear()
        replace(work, new_swarm=True)._cluster()
        assert seen[-1] == "new_swarm"


def test_every_step_is_described():
    backup = site(backup={"bucket": "omega-backup"})
    assert {*steps("m", backup), *steps("w", backup)} == set(plan.TEXTS)


def test_a_run_that_was_cut_short_goes_on_and_ends_no_key_of_the_new_board():
    record = plan.record(site(), "w", NOW)
    half = {"node": "w", "cluster": "omega", "cached_master": "ab:cd"}
    assert steps(record=record, **half) == ["trust", "bootstrap", "accept", "apply", "services"]


@pytest.mark.parametrize(
    "record",
    [
        "",
        "{",
        "[]",
        "null",
        '{"cluster": "omega", "node": "w"}',
        '{"cluster": "omega", "node": "w", "begun": "x"}',
        plan.record(site(), "m", NOW),
        plan.record(site(), "w", NOW - 2 * plan.COUNTS),
        json.dumps({"cluster": "other", "node": "w", "begun": NOW}),
    ],
)
def test_a_node_that_works_is_not_taken_for_half_a_replacement(record):
    assert "is w itself" in refused(record=record, node="w", cluster="omega")


@pytest.mark.parametrize(
    ("standing", "what"),
    [
        ({"node": "attic", "cluster": "home"}, "it is attic of cluster home"),
        ({"site": "rpiomega: {}"}, "it is a Salt master"),
        ({"master_finger": "ab"}, "it is a Salt master"),
        ({"cached_master": "ab"}, "it is the minion of another master"),
        ({"swarm": True}, "it is a member of a swarm"),
    ],
)
def test_a_board_that_is_something_else_stays_what_it_is(standing, what):
    assert what in refused(**standing)


def test_the_new_boards_own_address_is_checked_and_stays_out_of_the_site():
    own = site()
    assert board.with_host(own, "w", "192.168.1.77").nodes["w"].host == "192.168.1.77"
    assert own.nodes["w"].host == "192.168.1.60"
    with pytest.raises(ValueError, match="host"):
        board.with_host(own, "w", "-oProxyCommand=x")


def test_returns_are_read_as_they_come_with_whatever_salt_says_between():
    lines = b'[WARNING ] slow\n{\n    "a": {}\n}\n{\n    "b": "no {\\n}"\n}\nlast words\n{\n  "c": 1,,\n}\n'.splitlines(
        True
    )
    other = []
    assert list(returns(lines, other)) == [("a", {}), ("b", "no {\n}")]
    assert other[:2] == ["[WARNING ] slow", "last words"]


def test_a_node_whose_states_failed_has_answered():
    """`salt` prints its own error behind the last document, without a new line."""
    other = []
    lines = [b"{\n", b'    "a": {}\n', b"}ERROR: Minions returned with non-zero exit code\n"]
    assert list(returns(lines, other)) == [("a", {})]
    assert other == ["ERROR: Minions returned with non-zero exit code"]


def test_a_state_that_failed_is_named_with_its_reason_in_one_line():
    good = {"__id__": "x", "result": True, "changes": {"a": 1}, "comment": ""}
    bad = {"__id__": "engine", "result": False, "changes": {}, "comment": "no\n  way"}
    assert failures({"1": good, "2": bad}) == ["engine: no way"]
    assert described({"1": good, "2": bad}, ["engine: no way"]) == "1 states applied, 1 changed, 1 failed"
    assert failures(["Rendering SLS failed:\n x"]) == ["Rendering SLS failed: x"]
    assert failures("Minion did not return. [No response]") == ["Minion did not return. [No response]"]


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["m", "--yes"], "give --saved FILE or --kit FILE"),
        (["x", "--yes"], "x is not a node"),
        (["x"], "x is not a node"),
        (["w"], "nobody can be asked here"),
        (["w", "--yes", "--host", "a b"], "neither an address nor a name"),
        (["w", "--yes", "--saved", "f", "--kit", "f"], "give one of them"),
        (["w", "--yes", "--new-swarm"], "leave it out for w"),
    ],
)
def test_bad_input_ends_before_any_board_is_asked(tmp_path, monkeypatch, arguments, said):
    monkeypatch.chdir(tmp_path)
    kit = {"cluster": "omega", "bucket": "pi-backups", "endpoint": "https://s3.example.org", "region": "eu"}
    kit |= {"key_id": "1", "key": "k", "recovery": phrase.new(), "nodes": ["m", "w"]}
    (tmp_path / "f").write_text(json.dumps(kit))
    (tmp_path / "site.sls").write_text(
        json.dumps(
            {
                "rpiomega": {
                    "cluster": "omega",
                    "nodes": {
                        name: {key: value for key, value in node.items() if key != "name"}
                        for name, node in NODES.items()
                    },
                }
            }
        )
    )
    done = CliRunner().invoke(cli.main, ["replace", "--site", "site.sls", *arguments])
    assert (done.exit_code, said in done.output) == (2, True), done.output


def test_a_new_board_is_looked_at_and_then_known_in_place_of_the_dead_one(machines, pool, tmp_path):
    """With real SSH servers: the dead board's host key is known for both of the node's places."""
    made = site()
    made = made.model_copy(
        update={"nodes": {"w": Node(name="w", host="127.0.0.57", address="127.0.0.58")} | {"m": made.nodes["m"]}}
    )
    new, dead = machines("new", "127.0.0.57"), machines("dead", "127.0.0.59")
    key, known = (dead.folder / "host.pub").read_text(), tmp_path / "known"
    known.write_text("".join(f"[{at}]:{new.port} {key}" for at in made.nodes["w"].destinations))
    before = known.read_text()
    own = pool(new.settings(identity=tmp_path / "key", known_hosts=known))
    with pytest.raises(SshError, match="host key"):
        reach.board(own, made, made.nodes["w"]).connect(0)

    found = board.look(own, made, "w", 0)
    assert (found.at, known.read_text()) == ("127.0.0.57", before)
    assert plan.steps(made, plan.Facts("w", found.at, found.standing, found.record, NOW))[0] == "clear"
    remote = reach.board(own, made, made.nodes["w"])
    board.trust(remote, found)
    remote.connect(0)
    public = " ".join((new.folder / "host.pub").read_text().split()[:2])
    assert [line.split(" ", 1)[1] for line in known.read_text().splitlines()] == [public] * 2


def test_where_no_board_answers_the_next_step_is_to_find_it(pool, sshd, tmp_path):
    made = site().model_copy(update={"nodes": {"w": Node(name="w", address="127.0.0.57")}})
    with pytest.raises(SshError, match="give --host ADDRESS"):
        board.look(pool(sshd.settings()), made, "w", 0)


@pytest.mark.parametrize(
    ("seen", "looks", "error"),
    [([NotDead, NotDead, None], 3, None), ([Answers], 1, Answers), ([NotDead] * 99, 2, NotDead)],
)
def test_a_death_that_is_not_noticed_yet_is_waited_for(monkeypatch, seen, looks, error):
    """`seen`: what one look after the other raises."""
    made, count = Run(site(), None, "w", types.SimpleNamespace(rest=lambda _: None), 0, None, print), []

    def removal():
        count.append(1)
        if seen[len(count) - 1]:
            raise seen[len(count) - 1]("it is not dead: Consul sees it alive", "switch it off")

    monkeypatch.setattr(made, "_removal", lambda dry_run: types.SimpleNamespace(run=removal), raising=False)
    monkeypatch.setattr(run, "DEATH_TIMEOUT", 0 if error is NotDead else 60)
    with pytest.raises(error, match="it is not dead") if error else contextlib.nullcontext():
        made._dead()
    assert len(count) <= looks


def test_a_second_run_for_the_same_node_is_refused_before_it_looks_at_anything(monkeypatch, tmp_path):
    """It took the states that the first one applied for failures."""
    nodes = {name: {key: value for key, value in node.items() if key != "name"} for name, node in NODES.items()}
    (tmp_path / "site.sls").write_text(json.dumps({"rpiomega": {"cluster": "omega", "nodes": nodes}}))
    lock = tmp_path / "omega/w.replace.lock"
    lock.parent.mkdir()
    monkeypatch.setattr(Run, "look", lambda self: pytest.fail("it looks"))
    with lock.open("a") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        command = ["replace", "w", "--yes", "--site", f"{tmp_path}/site.sls", "--log-dir", str(lock.parent)]
        done = CliRunner().invoke(cli.main, command)
    assert (done.exit_code, "another run replaces w" in done.output) == (1, True), done.output


def test_an_interrupted_apply_does_not_wait_for_the_other_nodes():
    """A signal to the command alone does not reach ssh, which went on until the last state had run."""
    script = """echo '{'; echo '"w": {}'; echo '}'; exec sleep 60"""
    process = subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    master = types.SimpleNamespace(as_root=str, start=lambda _: process, ended=lambda _: None)

    def interrupted(_line):
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        apply(master, ["w", "x"], interrupted)
    assert process.returncode < 0
