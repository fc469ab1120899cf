"""`rpiomega replace`: which board may take the place of a dead one, which steps remain, and what is refused."""

import contextlib
import fcntl
import json
import types
from pathlib import Path

import pytest
from click.testing import CliRunner
from fake_node import FakeNode

from omega.backup.master_restore import MasterFile
from omega.board.salt.keys import DeleteKey
from omega.board.salt.minion import RestartMinion
from omega.cluster.membership import Membership
from omega.system import layout
from rpiomega.backup import phrase
from rpiomega.backup.archive import content, live
from rpiomega.backup.kit import render_page
from rpiomega.commands import cli
from rpiomega.errors import BadInput, Refused
from rpiomega.remote import reach
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import SshError
from rpiomega.repair import new_board, replace
from rpiomega.repair.replace import Replacement, ReplaceRequest
from rpiomega.site import Site, SiteNode

NOW = 1_700_000_000
NODES = {
    "m": {"name": "m", "address": "192.168.1.10", "roles": ["master", "manager"]},
    "w": {"name": "w", "address": "192.168.1.11", "host": "192.168.1.60"},
}


def site(**more):
    return Site.model_validate({"cluster": "omega", "nodes": NODES, **more})


def session_of(site, pool=None):
    session = Session(wait=0)
    session.site, session.pool = site, pool
    return session


def refusal(**membership):
    with pytest.raises(Refused) as caught:
        new_board.require_blank(site(), "w", Membership(start=[], **membership))
    return caught.value


@pytest.mark.parametrize(("managers", "marked"), [(1, False), (3, True)])
def test_a_new_master_starts_consul_again_only_if_no_other_server_is_left(monkeypatch, managers, marked):
    nodes = {"m": NODES["m"]}
    for number in range(1, 3):
        roles = ["manager"] if number < managers else ["worker"]
        nodes[f"n{number}"] = {"name": f"n{number}", "address": f"192.168.1.2{number}", "roles": roles}
    files = [MasterFile(path, "file") for path in (layout.CONSUL_MARKER, content.PRIVATE_KEY)]
    brought = []
    monkeypatch.setattr(live, "write", lambda _node, files, resume: brought.extend(files) or len(files))
    monkeypatch.setattr(reach, "connected", lambda *_: None)
    Replacement(session_of(site(nodes=nodes)), ReplaceRequest("m"), files)._restore_secrets()
    assert (layout.CONSUL_MARKER in [item.path for item in brought]) == marked


@pytest.mark.parametrize(
    "marker",
    [
        "",
        "{",
        "[]",
        "null",
        '{"cluster": "omega", "node": "w"}',
        '{"cluster": "omega", "node": "w", "started": "x"}',
        new_board.marker_text(site(), "m", NOW),
        new_board.marker_text(site(), "w", NOW - 2 * new_board.MARKER_LIFETIME),
        json.dumps({"cluster": "other", "node": "w", "started": NOW}),
    ],
)
def test_only_a_recent_marker_for_this_node_resumes_a_replacement(marker):
    assert new_board.is_resumed(site(), "w", new_board.marker_text(site(), "w", NOW), NOW)
    assert not new_board.is_resumed(site(), "w", marker, NOW)


@pytest.mark.parametrize(
    ("membership", "kind"),
    [
        ({"node": "w", "cluster": "omega"}, "alive"),
        ({"node": "attic", "cluster": "home"}, "not_blank"),
        ({"site": "rpiomega: {}"}, "not_blank"),
        ({"master_finger": "ab"}, "not_blank"),
        ({"cached_master": "ab"}, "not_blank"),
        ({"swarm": True}, "not_blank"),
    ],
)
def test_a_board_that_is_not_blank_is_refused(membership, kind):
    assert refusal(**membership).kind == kind


def test_a_running_master_is_refused_with_the_documented_commands():
    backed_up = site(backup={"bucket": "pi-backups"})
    with pytest.raises(Refused) as caught:
        new_board.require_blank(backed_up, "m", Membership(start=[], node="m", cluster="omega"))
    document = (Path(__file__).parents[3] / "docs/how-to/restore.md").read_text()
    block = document.partition("### Replace a running master")[2].split("```")[1]
    block = block.replace("rpiomega-master", "m").replace("master.tar.age", "FILE")
    commands = [line.partition("#")[0].strip() for line in block.splitlines()[1:]]
    assert (caught.value.kind, caught.value.hint.rpartition(": ")[2].split(" && ")) == ("alive", commands)


def test_the_new_boards_own_address_is_checked_and_stays_out_of_the_site():
    own = site()
    assert new_board.with_host(own, "w", "192.168.1.77").nodes["w"].host == "192.168.1.77"
    assert own.nodes["w"].host == "192.168.1.60"
    with pytest.raises(BadInput):
        new_board.with_host(own, "w", "-oProxyCommand=x")


def write_kit(path):
    kit = {"cluster": "omega", "bucket": "pi-backups", "endpoint": "https://s3.example.org", "region": "eu"}
    kit |= {"key_id": "1", "key": "k", "recovery": phrase.generate(), "master": "m", "nodes": ["m", "w"]}
    path.write_text(render_page(kit, NOW))


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["m", "--yes"], "--from FILE"),
        (["x", "--yes"], "x is not a node"),
        (["x"], "x is not a node"),
        (["w"], "--yes"),
        (["w", "--yes", "--host", "a b"], "--host"),
        (["w", "--yes", "--from", "f"], "omit --from"),
        (["w", "--yes", "--new-swarm"], "--new-swarm"),
    ],
)
def test_bad_input_ends_before_any_board_is_asked(tmp_path, monkeypatch, arguments, said):
    monkeypatch.chdir(tmp_path)
    write_kit(tmp_path / "f")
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


def test_a_lost_site_file_is_left_to_the_kit(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_kit(tmp_path / "kit")
    loaded = []

    def load(_session, kit, _passphrase_file, disk):
        loaded.append(kit["master"])
        return types.SimpleNamespace(files=["a file of the master"])

    monkeypatch.setattr(replace.master_archive, "load", load)
    done = CliRunner().invoke(cli.main, ["replace", "--site", "site.sls", "m", "--from", "kit", "--dry-run"])
    assert (done.exit_code, loaded) == (0, ["m"]), done.output


def test_a_new_board_is_looked_at_and_then_known_in_place_of_the_dead_one(machines, pool, tmp_path):
    """With real SSH servers: the dead board's host key is known for both of the node's places."""
    made = site()
    made = made.model_copy(
        update={"nodes": {"w": SiteNode(name="w", host="127.0.0.57", address="127.0.0.58")} | {"m": made.nodes["m"]}}
    )
    new, dead = machines("new", "127.0.0.57"), machines("dead", "127.0.0.59")
    key, known = (dead.folder / "host.pub").read_text(), tmp_path / "known"
    known.write_text("".join(f"[{at}]:{new.port} {key}" for at in made.nodes["w"].destinations))
    before = known.read_text()
    own = pool(new.settings(identity=tmp_path / "key", known_hosts=known))
    with pytest.raises(SshError, match="127.0.0.58"):  # the machine at its former address is not the node
        reach.board(own, made, made.nodes["w"]).connect(0)

    found = new_board.probe(session_of(made, own), "w")
    assert (found.address, known.read_text()) == ("127.0.0.57", before)
    new_board.require_blank(made, "w", found.membership)
    remote = reach.board(own, made, made.nodes["w"])
    new_board.trust(remote, found)
    remote.connect(0)
    public = " ".join((new.folder / "host.pub").read_text().split()[:2])
    assert [line.split(" ", 1)[1] for line in known.read_text().splitlines()] == [public] * 2


def test_where_no_board_answers_the_next_step_is_to_find_it(pool, sshd, tmp_path):
    made = site().model_copy(update={"nodes": {"w": SiteNode(name="w", address="127.0.0.57")}})
    with pytest.raises(SshError, match="--host ADDRESS"):
        new_board.probe(session_of(made, pool(sshd.settings())), "w")


@pytest.mark.parametrize(
    ("refusals", "timeout", "probes", "kind"),
    [(["alive", "alive", None], 60, 3, None), (["responds"], 60, 1, "responds"), (["alive"], 0, 1, "alive")],
)
def test_replace_waits_until_the_old_board_is_reported_as_down(monkeypatch, refusals, timeout, probes, kind):
    session = session_of(site(), types.SimpleNamespace(rest=lambda _: None))
    replacement, seen = Replacement(session, ReplaceRequest("w"), []), []

    def preflight():
        seen.append(refusals[len(seen)])
        if seen[-1]:
            raise Refused(seen[-1], "the old board is running")

    monkeypatch.setattr(replacement.removal, "preflight", preflight)
    monkeypatch.setattr(replace, "OFFLINE_TIMEOUT", timeout)
    with pytest.raises(Refused) if kind else contextlib.nullcontext() as raised:
        replacement._wait_offline()
    assert (len(seen), raised and raised.value.kind) == (probes, kind)


def test_a_minion_key_that_changed_after_the_master_was_saved_is_replaced(monkeypatch):
    fake, states = FakeNode().install(monkeypatch), ["accepted", "mismatch"]
    monkeypatch.setattr(reach, "connected", lambda *_: None)
    monkeypatch.setattr(Session, "bulk", lambda _session, names: names)
    monkeypatch.setattr(replace, "accept", lambda *_: [types.SimpleNamespace(name="w", state=states.pop())])
    Replacement(session_of(site()), ReplaceRequest("m"), [])._accept_changed_keys(["w"])
    assert (fake.sent, states) == ([DeleteKey("w"), RestartMinion()], [])


def test_a_second_run_for_the_same_node_is_refused_before_it_contacts_the_board(monkeypatch, tmp_path):
    nodes = {name: {key: value for key, value in node.items() if key != "name"} for name, node in NODES.items()}
    (tmp_path / "site.sls").write_text(json.dumps({"rpiomega": {"cluster": "omega", "nodes": nodes}}))
    lock = tmp_path / "omega/replace.w.lock"
    lock.parent.mkdir()
    monkeypatch.setattr(new_board, "probe", lambda *_: pytest.fail("the board was contacted"))
    with lock.open("a") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        command = ["replace", "w", "--yes", "--site", f"{tmp_path}/site.sls", "--log-dir", str(lock.parent)]
        done = CliRunner().invoke(cli.main, command)
    assert (done.exit_code, done.exception.__cause__.kind) == (1, "locked"), done.output
