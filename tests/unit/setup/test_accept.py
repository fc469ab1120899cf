"""`rpiomega accept` on keys that the boards and the master have alike."""

import pytest
from fake_node import FakeNode

from omega.board.salt.keys import AcceptKeys, read_fingerprint, read_minion_keys, wait_for_minions
from rpiomega.remote import reach
from rpiomega.remote.session import Session
from rpiomega.setup import accept

SITE = """rpiomega:
  cluster: home
  nodes:
    pi-1: {address: 10.0.0.1, roles: [master, manager]}
    pi-2: {address: 10.0.0.2}
"""


@pytest.mark.parametrize("state", ["waiting", "accepted"])
def test_a_minion_that_does_not_answer_its_master_is_a_failure(tmp_path, monkeypatch, state):
    """Else `salt '*' state.apply` would leave out its node."""
    answers = {
        read_fingerprint: "aa",
        read_minion_keys: lambda node, given: {name: {state: "aa"} for name in given["fingerprints"]},
        AcceptKeys: [],
        wait_for_minions: ["pi-2"],
    }
    monkeypatch.setattr(reach, "connected", lambda *_: None)
    fake = FakeNode(answers).install(monkeypatch)
    (tmp_path / "site.sls").write_text(SITE)
    with Session(tmp_path / "site.sls", log_dir=tmp_path) as session:
        bulk = session.bulk(session.select())
        accept.accept(session, bulk)
    assert {row.name: row.error and row.error.kind for row in bulk.rows.values()} == {
        "pi-1": None,
        "pi-2": "unresponsive",
    }
    assert len(fake.dry_runs) == 4, "one SSH job for each node, and two on the master"
