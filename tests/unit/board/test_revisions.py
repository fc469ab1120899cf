"""A node that was off learns what it has missed: the decisions, the catching up, the page, and the finding."""

import contextlib
import dataclasses
import json
import socket
import socketserver
import threading
import time
from types import SimpleNamespace

import pytest
import salt.crypt as salt_crypt

from omega.board.formula import catch_up, digests, revisions
from omega.board.formula.revisions import MEMBERS, PAGE, STATES, Applied, Revision
from omega.health.facts.model import NodeFacts
from omega.system import events, process
from rpiomega.health.dashboard import household, login, server
from rpiomega.health.status.evaluate import check_last_apply
from rpiomega.health.status.view import ClusterView
from rpiomega.site.schema import Site

FIRST = {STATES: {"*": "1", "m": "1", "w": "1"}, PAGE: {"*": "1"}, MEMBERS: {"m": "key", "w": "key"}}


def applied(node, time=2, **changes):
    """Return the record of a node that has applied FIRST, and at `time` these other digests."""
    record = Applied(node, revisions={topic: Revision(1, digests) for topic, digests in FIRST.items()})
    for topic, changed in changes.items():
        record = record.with_revision(topic, Revision(time, changed))
    return record


EDITED = {"*": "2", "m": "1", "w": "1"}


@pytest.mark.parametrize(
    ("changes", "has_missed", "catches_up", "was_removed"),
    [
        ({}, False, False, False),
        ({STATES: EDITED}, True, True, False),
        ({STATES: {"*": "1", "m": "1", "w": "2"}}, True, True, False),
        ({STATES: {"*": "1", "m": "2", "w": "1"}}, False, False, False),
        ({PAGE: {"*": "2"}}, True, True, False),
        ({MEMBERS: {"m": "key", "w": "key", "new": "key"}}, False, True, False),
        ({MEMBERS: {"m": "another board", "w": "key"}}, False, False, False),
        ({MEMBERS: {"w": "key"}}, True, True, False),
        ({MEMBERS: {"m": "key"}}, True, False, True),
        ({MEMBERS: {"m": "key", "w": "another board"}, STATES: EDITED}, True, False, True),
    ],
)
def test_what_a_later_revision_means_for_a_node(changes, has_missed, catches_up, was_removed):
    own, peers = applied("w"), [applied("stale"), applied("m", **changes)]
    assert revisions.has_missed_apply(own, peers) == has_missed
    assert catch_up.is_behind(own, peers) == catches_up
    assert revisions.was_removed(own, peers) == was_removed


def test_a_manager_that_was_off_cannot_turn_a_new_board_away():
    own, peers = applied("w", members={"m": "key", "w": "another board"}, states=EDITED), [applied("m")]
    assert not revisions.was_removed(own, peers) and not revisions.has_missed_apply(own, peers)


def test_a_node_whose_set_up_has_not_finished_does_not_apply_by_itself():
    assert not catch_up.is_behind(Applied("w"), [applied("m")])


def test_a_change_that_was_undone_does_not_come_back_with_the_node_that_had_it():
    master, returning = applied("m", 3, states=FIRST[STATES]), applied("w", 2, states=EDITED)
    assert not revisions.has_missed_apply(master, [returning])
    assert revisions.has_missed_apply(returning, [master])


@pytest.fixture(scope="module")
def sign(tmp_path_factory):
    """`sign(record, signer)`: the record as a node stores it whose Salt master is "ours" or "another"."""
    folder = tmp_path_factory.mktemp("keys")
    for name in ("ours", "another"):
        (folder / name).write_text(salt_crypt.gen_keys(2048)[0])

    def sign(record, signer="ours"):
        signed, key = digests.signed(record.revisions, str(folder / signer))
        return dataclasses.replace(record, revisions=signed, master_key=key)

    return sign


@pytest.fixture
def peer(tmp_path, monkeypatch, sign):
    """The node w, whose only peer is a real socket that sends `peer.answer`."""
    peer = SimpleNamespace(answer=b"")
    peer.send_as_is = lambda record: setattr(peer, "answer", json.dumps(dataclasses.asdict(record)).encode() + b"\n")
    peer.send = lambda record: peer.send_as_is(sign(record))

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            self.request.sendall(peer.answer)

    with socketserver.TCPServer(("127.0.0.1", 0), Handler) as listener:
        monkeypatch.setattr(revisions, "PORT", listener.server_address[1])
        monkeypatch.setattr(revisions, "PATH", str(tmp_path / "revisions.json"))
        revisions.write(dataclasses.replace(sign(applied("w")), master="m", peers=["127.0.0.1"]))
        threading.Thread(target=listener.serve_forever, args=(0.01,), daemon=True).start()
        yield peer
        listener.shutdown()


@pytest.mark.parametrize("answer", [b"", b"\xff", b"[]", b'{"revisions": 1}', b"[" * 10**5])
def test_an_invalid_answer_is_none(peer, answer):
    peer.answer = answer
    assert revisions.ask_peers(revisions.read()) == []


def test_an_answer_that_trickles_holds_nothing_up(monkeypatch):
    def trickle():
        with listener.accept()[0] as connection, contextlib.suppress(OSError):
            while time.monotonic() < end:
                connection.sendall(b" ")
                time.sleep(0.01)

    end = time.monotonic() + 20
    with socket.create_server(("127.0.0.1", 0)) as listener:
        monkeypatch.setattr(revisions, "PORT", listener.getsockname()[1])
        monkeypatch.setattr(revisions, "TIMEOUT", 0.3)
        threading.Thread(target=trickle, daemon=True).start()
        assert revisions.ask_peers(Applied(peers=["127.0.0.1"])) == []
    assert time.monotonic() < end


def test_only_the_masters_signature_removes_a_node(peer, sign):
    removal = applied("m", members={"m": "key"})
    valid = sign(removal).of(MEMBERS)
    earlier = sign(applied("m", 0.5, members={"m": "key"})).of(MEMBERS)
    invalid = [
        removal.of(MEMBERS),
        sign(removal, "another").of(MEMBERS),
        dataclasses.replace(sign(applied("m", members=FIRST[MEMBERS])).of(MEMBERS), digests=valid.digests),
        earlier,
        dataclasses.replace(earlier, time=valid.time),
        sign(applied("m", page=valid.digests)).of(PAGE),
        *(dataclasses.replace(valid, signature=text) for text in ("0", "1", "-1", "no number", "f" * 10**5)),
    ]
    own = revisions.read()
    for revision in [*invalid, valid]:
        peer.send_as_is(sign(removal, "another").with_revision(MEMBERS, revision))
        assert revisions.was_removed(own, revisions.ask_peers(own)) == (revision is valid), revision


def test_an_unsigned_answer_starts_no_apply_and_closes_no_page(peer, salt):
    peer.send_as_is(applied("m", states=EDITED, page={"*": "2"}))
    catch_up.apply_keys()
    catch_up.apply_states()
    assert not salt.calls
    assert not household.Gate("password", is_public=False).refusal()


@pytest.fixture
def salt(peer, tmp_path, monkeypatch):
    """A fake salt-call, which fails as often as `failures` says."""
    salt = SimpleNamespace(calls=[], failures=0)

    def run(command, _timeout):
        salt.calls.append(command)
        return process.Result(int(len(salt.calls) <= salt.failures))

    monkeypatch.setattr(process, "run", run)
    monkeypatch.setattr(events, "PATH", str(tmp_path / "events"))
    monkeypatch.setattr(revisions, "IN_CONTACT", str(tmp_path / "in-contact"))
    monkeypatch.setattr(catch_up, "FIRST_PAUSE", 0)
    return salt


def test_a_node_that_returns_applies_the_keys_and_then_the_states_until_they_succeed(peer, salt):
    peer.send(applied("m", states=EDITED))
    salt.failures = 3
    catch_up.apply_keys()
    catch_up.apply_states()
    assert ["rpiomega.modules,admins" in call for call in salt.calls] == [True, False, False, False]


def test_a_node_gives_up_an_apply_that_always_fails(peer, salt):
    peer.send(applied("m", states=EDITED))
    salt.failures = 100
    for _poll in range(3):
        catch_up.apply_states()
    assert len(salt.calls) == revisions.MAX_FAILURES


def test_a_node_waits_for_the_master_before_it_applies_the_states(peer, salt):
    peer.send(applied("another-manager", states=EDITED))
    catch_up.apply_states()
    assert not salt.calls
    peer.send(applied("m", states=EDITED))
    catch_up.apply_states()
    assert len(salt.calls) == 1


def test_a_node_that_was_left_out_waits_until_it_was_cut_off(peer, salt):
    peer.send(applied("m"))
    catch_up.apply_keys()
    catch_up.apply_states()
    peer.send(applied("m", states=EDITED))
    catch_up.apply_states()
    assert not salt.calls

    answer, peer.answer = peer.answer, b""
    catch_up.apply_states()
    peer.answer = answer
    catch_up.apply_states()
    assert len(salt.calls) == 1


def test_the_page_refuses_a_revoked_password_and_its_logins_until_the_node_has_caught_up(peer, monkeypatch):
    monkeypatch.setattr(server, "MAX_AGE", 0)
    live_page = SimpleNamespace(html=lambda _: "the page")
    access, home = login.Login("old", b"key"), {"base_url": "https://home.local"}
    app = server.create_app(live_page, ["home.local"], access, household.Gate("old", is_public=False).refusal)
    phone = app.test_client()
    phone.post(**home, data={"password": "old"})
    assert phone.get(**home).text == "the page"  # it needs no other node

    peer.send(applied("m", page={"*": "2"}))
    assert phone.get(**home).status_code == 503
    peer.send(applied("m"))  # replayed
    assert phone.get(**home).status_code == 503
    peer.answer = b""
    assert app.test_client().get(**home, auth=("", "old")).status_code == 503
    assert phone.get("/unavailable", base_url="https://shop.local").status_code == 200

    revisions.write(revisions.read().with_revision(PAGE, Revision(3, {"*": "2"})))
    assert phone.get(**home).status_code == 200


@pytest.mark.parametrize("is_public", [False, True])
def test_without_a_password_only_a_public_page_opens(peer, is_public):
    assert bool(household.Gate("", is_public).refusal()) != is_public


@pytest.mark.parametrize(
    ("master", "worker", "behind"),
    [
        (applied("m", states=EDITED), applied("w"), ["w"]),
        (applied("m"), Applied(), ["w"]),  # it has missed the first apply of this release
        (applied("m"), applied("w", states=EDITED), []),  # a worker is not believed about the others
        (Applied(), Applied(), []),
        (applied("m"), dataclasses.replace(applied("w"), failures=1), ["w"]),
    ],
)
def test_status_names_the_nodes_that_have_missed_an_apply(master, worker, behind):
    nodes = {
        "m": {"name": "m", "address": "192.168.1.10", "roles": ["master", "manager"]},
        "w": {"name": "w", "address": "192.168.1.11"},
    }
    facts = {"m": NodeFacts(applied=master), "w": NodeFacts(applied=worker)}
    cluster = ClusterView(Site.model_validate({"cluster": "omega", "nodes": nodes}), facts, {})
    assert [finding.node for name in nodes for finding in check_last_apply(cluster, name)] == behind
