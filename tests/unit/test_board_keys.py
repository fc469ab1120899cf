"""Keys the board's part compares: Salt's fingerprints, and who answered."""

import json

import pytest
import salt.utils.crypt
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from rpiomega.node import saltkeys
from rpiomega.node.board import Board
from rpiomega.node.errors import StepError
from rpiomega.node.shell import Result
from rpiomega.node.steps import keys


def test_salt_fingerprint_is_salts_own(tmp_path):
    public = rsa.generate_private_key(65537, 2048).public_key()
    pem = public.public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    (tmp_path / "minion.pub").write_bytes(pem)
    expected = salt.utils.crypt.pem_finger(str(tmp_path / "minion.pub"))
    assert saltkeys.fingerprint(pem.decode()) == expected
    # Salt strips the last line end from the copy the master keeps.
    assert saltkeys.fingerprint(pem.decode().rstrip("\n")) == expected


def test_a_key_that_the_master_notes_as_waiting_again_is_accepted_again(tmp_path, monkeypatch):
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

    monkeypatch.setattr(board.shell, "must", salt_key)
    step = keys.Accept(fingers={"pi2": saltkeys.fingerprint(pem)}).on(board)
    assert step.check()
    step.apply()
    step.verify()
    assert calls == [["salt-key", "--yes", "--accept", "pi2"]] * 2


@pytest.mark.parametrize("text", [None, "", "-----BEGIN PUBLIC KEY-----\n"])
def test_a_key_half_written_has_no_fingerprint(text):
    assert saltkeys.fingerprint(text) == ""


@pytest.mark.parametrize(
    ("output", "expected"),
    [
        ('{"pi1": true, "pi2": false}', [True, False]),
        ('[WARNING ] something unclosed {1}\n{\n    "pi1": true\n}\nERROR: one did not return\n', [False, False]),
        ('[WARNING ] something unclosed\n{\n    "pi1": true\n}\nERROR: pi2 did not return\n', [True, False]),
        ("No minions matched the target.\n", [False, False]),
        ("", [False, False]),
    ],
)
def test_who_answered_is_read_among_warnings(output, expected):
    assert [keys.answers(output).get(name, False) for name in ("pi1", "pi2")] == expected


SITE = {"pi1": "10.0.0.1", "pi2": "10.0.0.2", "pi3": "10.0.0.3"}


def connections(peers):
    """What `ss` prints of a master to which these are connected."""
    return Result(0, "".join(f"0      0      10.0.0.1:4505    {peer}:51260 \n" for peer in peers))


@pytest.mark.parametrize(
    ("peers", "there"),
    [
        (["10.0.0.1", "10.0.0.2", "10.0.0.3"], ["pi1", "pi2", "pi3"]),
        (["10.0.0.1", "[::ffff:10.0.0.2]"], ["pi1", "pi2"]),
        (["10.0.0.1", "10.0.0.92"], ["pi1", "pi2"]),  # the cable of pi2, whose address in the site file is the Wi-Fi's
        ([], []),
    ],
)
def test_a_minion_is_connected_from_any_of_its_addresses(monkeypatch, peers, there):
    def run(argv, **_):
        if argv[0] == "ss":
            return connections(peers)
        if argv[0] == "salt-run":  # manage.present show_ip=True: what Salt 3008 prints
            return Result(0, '{\n    "pi1": "10.0.0.1",\n    "pi2": "10.0.0.92"\n}\n')
        names = argv[argv.index("--list") + 1].split(",")
        return Result(0, json.dumps(dict.fromkeys(names, {"modules": []})))

    board = Board()
    monkeypatch.setattr(board.shell, "run", run)
    assert keys.connected(board, SITE, list(SITE)) == there
    step = keys.Synced(minions=SITE, names=list(SITE)).on(board)
    assert step.result() == []


def test_minions_that_sync_too_slowly_are_named_and_fail_nothing(monkeypatch):
    def run(argv, **_):
        if argv[0] == "salt":
            raise StepError("`salt` did not end within 300 s", "see this node's log")
        return connections(SITE.values())

    step = keys.Synced(minions=SITE, names=list(SITE)).on(Board())
    monkeypatch.setattr(step.board.shell, "run", run)
    assert step.result() == list(SITE)
