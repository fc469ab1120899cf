"""Salt key fingerprints and the list of responding minions, as the board program reads them."""

import pytest
import salt.utils.crypt
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from omega.agent.board import Board
from omega.board.salt import keys, saltkeys
from omega.board.salt.eviction import BlockNode
from omega.system import files, process


def test_salt_fingerprint_is_salts_own(tmp_path):
    public = rsa.generate_private_key(65537, 2048).public_key()
    pem = public.public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    (tmp_path / "minion.pub").write_bytes(pem)
    expected = salt.utils.crypt.pem_finger(str(tmp_path / "minion.pub"))
    assert saltkeys.fingerprint(pem.decode()) == expected
    # Salt strips the last line end from the copy the master keeps.
    assert saltkeys.fingerprint(pem.decode().rstrip("\n")) == expected


def test_a_key_that_is_pending_again_is_accepted_again(tmp_path, monkeypatch):
    """While the key is accepted, the master answers the minion (seen with Salt 3008)."""
    pem = "-----BEGIN PUBLIC KEY-----\nQUJD\n-----END PUBLIC KEY-----\n"
    waiting, accepted = (tmp_path / "etc/salt/pki/master" / folder / "pi2" for folder in ("minions_pre", "minions"))
    for file in (waiting, accepted):
        file.parent.mkdir(parents=True)
    waiting.write_text(pem)
    board, calls = Board(str(tmp_path)), []

    def salt_key(argv, *_, **__):
        calls.append(argv)
        waiting.replace(accepted)
        if len(calls) == 1:
            waiting.write_text(pem)

    monkeypatch.setattr(process, "must", salt_key)
    step = keys.AcceptKeys(fingerprints={"pi2": saltkeys.fingerprint(pem)}).on(board)
    assert step.check()
    step.apply()
    step.verify()
    assert calls == [["salt-key", "--yes", "--accept", "pi2"]] * 2


def test_the_key_of_an_evicted_node_is_not_accepted(tmp_path):
    pem, board = "-----BEGIN PUBLIC KEY-----\nQUJD\n-----END PUBLIC KEY-----\n", Board(str(tmp_path))
    for name in ("pi2", "pi3"):
        files.rewrite(board.path(f"/etc/salt/pki/master/minions_pre/{name}"), pem)
    BlockNode("pi2").on(board).apply()
    step = keys.AcceptKeys(dict.fromkeys(["pi2", "pi3"], saltkeys.fingerprint(pem))).on(board)
    assert (step._pending(), step.result()) == (["pi3"], ["pi2"])


@pytest.mark.parametrize("text", [None, "", "-----BEGIN PUBLIC KEY-----\n"])
def test_a_truncated_key_has_no_fingerprint(text):
    assert saltkeys.fingerprint(text) == ""


SITE = {"pi1": "10.0.0.1", "pi2": "10.0.0.2", "pi3": "10.0.0.3"}


def connections(peers):
    """What `ss` prints of a master to which these are connected."""
    return process.Result(0, "".join(f"0      0      10.0.0.1:4505    {peer}:51260 \n" for peer in peers))


@pytest.mark.parametrize(
    ("peers", "pings", "unresponsive"),
    [
        (list(SITE.values()), "[WARNING ] slow\npi1: True\npi2: True\npi3: True\n", []),
        (list(SITE.values()), "pi1: True\npi2: Minion did not return. [No response]\npi3: True\n", ["pi2"]),
        (["10.0.0.1", "[::ffff:10.0.0.2]"], None, ["pi3"]),
        (["10.0.0.1", "10.0.0.92"], "pi1: True\npi2: True\n", ["pi3"]),  # pi2 connects from its second address
        ([], None, list(SITE)),
    ],
)
def test_a_minion_responds_if_it_is_connected_and_answers_a_ping(monkeypatch, peers, pings, unresponsive):
    board = Board()
    monkeypatch.setattr(
        process, "logged", lambda argv, **_: connections(peers) if argv[0] == "ss" else process.Result(0, pings)
    )
    assert keys.wait_for_minions(board, SITE, list(SITE), 0) == unresponsive
