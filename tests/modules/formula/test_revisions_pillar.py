"""The revisions in the pillar, and the state that records them, as Salt loads both."""

import json

import formula_minion
import pytest
import salt.config
import salt.loader

from omega.core import layout, revisions
from omega.core.errors import Failure
from omega.core.pillar import CATCHING_UP

SITE = {
    "cluster": "o",
    "nodes": {
        "pi1": {"address": "192.168.1.10", "roles": ["master", "manager"]},
        "pi2": {"address": "192.168.1.11"},
    },
    "ingress": {"address": "192.168.1.20"},
}
PASSWORD = f"secrets/{layout.DASHBOARD_PASSWORD}"


@pytest.fixture
def pillar(tmp_path, monkeypatch):
    """`pillar(node)` renders the external pillar of a master whose files are in `tmp_path`."""
    monkeypatch.setattr(revisions, "PATH", str(tmp_path / "revisions.json"))
    files = {"pillar/site.sls": json.dumps({"rpiomega": SITE}), "pki/minions/pi1": "one", "pki/minions/pi2": "two"}
    for path, text in files.items():
        write(tmp_path / path, text)
    opts = salt.config.master_config(None)
    opts.update(pillar_dirs=[str(formula_minion.ROOT / "_pillar")], module_dirs=[], pki_dir=str(tmp_path / "pki"))
    opts["pillar_roots"] = {"base": [str(tmp_path / "pillar")]}
    function = salt.loader.pillars(opts, {})["rpiomega"]
    return lambda node: function(node, {}, secrets=str(tmp_path / "secrets"))


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def digests(pillar):
    return {topic: revision["digests"] for topic, revision in pillar["rpiomega_revisions"].items()}


@pytest.mark.parametrize(
    ("path", "text", "topic"),
    [
        (PASSWORD, "new", "page"),
        ("secrets/monitoring/url", "new", "states"),
        ("pillar/site.sls", json.dumps({"rpiomega": {**SITE, "firewall": {"enabled": False}}}), "states"),
        ("pki/minions/pi2", "another board", "members"),
    ],
)
def test_all_nodes_get_the_same_revisions_until_something_changes(pillar, tmp_path, path, text, topic):
    before = digests(pillar("pi2"))  # the first pillar generates only a worker's secrets
    assert digests(pillar("pi1")) == before
    write(tmp_path / path, text)
    assert [name for name, after in digests(pillar("pi2")).items() if after != before[name]] == [topic]


def test_a_revision_is_later_than_the_last_one_also_after_the_clock_was_set_back(pillar):
    revisions.write(revisions.Applied(revisions={"page": revisions.Revision(4e9, {})}))
    assert pillar("pi2")["rpiomega_revisions"]["page"]["time"] > 4e9


@pytest.mark.parametrize("path", [PASSWORD, "secrets/consul/gossip.key"])
@pytest.mark.parametrize("content", [b"", b" \r\n", b"\xef\xbb\xbf\n", "x".encode("utf-16")])
def test_an_empty_secret_stops_the_apply_and_is_named(pillar, tmp_path, path, content):
    pillar("pi1")
    (tmp_path / path).write_bytes(content)
    with pytest.raises(Failure, match=path):
        pillar("pi1")


def test_a_password_counts_as_it_was_typed(pillar, tmp_path):
    write(tmp_path / PASSWORD, "\ufefftulip\r\n")
    assert pillar("pi1")["rpiomega_secrets"]["dashboard"]["password"] == "tulip"


@pytest.mark.parametrize(
    ("result", "options", "is_recorded"),
    [
        ("succeed", {"pillar": {CATCHING_UP: True}}, True),
        ("fail", {"pillar": {CATCHING_UP: True}}, False),
        ("fail", {}, True),
        ("succeed", {"test": True}, False),
    ],
)
def test_a_node_has_caught_up_only_if_no_state_has_failed(
    pillar, tmp_path, machine_grains, result, options, is_recorded
):
    opts = formula_minion.options(tmp_path)
    opts.update(id="pi2", grains={**machine_grains, "id": "pi2"}, pillar={"rpiomega": SITE, **pillar("pi2")})
    opts["pillar"].update(options.get("pillar", {}))
    high = {
        "applied": {"revision": ["recorded", {"name": "states"}, {"order": "last"}]},
        "other": {"test": [f"{result}_without_changes", {"order": 1}]},
    }
    functions = salt.loader.minion_mods(opts, utils=salt.loader.utils(opts))
    done = functions["state.high"](high, test=options.get("test", False))
    assert done["revision_|-applied_|-states_|-recorded"]["result"] is True
    record = revisions.read()
    assert ("states" in record.revisions) == is_recorded
    assert record.peers == (["192.168.1.10"] if is_recorded else [])


def test_the_highstate_without_a_swarm_has_each_state_that_records_a_topic(pillar, tmp_path, machine_grains):
    opts = formula_minion.options(tmp_path)
    site = {**SITE, "ingress": {}, "swarm": {"enabled": False}}
    opts.update(id="pi2", grains={**machine_grains, "id": "pi2"}, pillar={"rpiomega": site, **pillar("pi2")})
    functions = salt.loader.minion_mods(opts, utils=salt.loader.utils(opts))
    assert {"firewall", "dashboard", "catch_up.applied"} <= set(functions["state.show_top"]()["base"])


@pytest.mark.parametrize("node", ["pi1", "pi2"])
def test_the_states_of_a_minion_record_each_topic_and_admit_former_nodes(pillar, tmp_path, machine_grains, node):
    revisions.write(revisions.Applied(addresses=["192.168.1.10", "192.168.1.11", "192.168.1.12"]))
    for path in formula_minion.ROOT.glob("salt/[!_]*/*.sls"):  # as with a master
        text = path.read_text().replace("opts.file_client != 'local'", "true")
        write(tmp_path / path.relative_to(formula_minion.ROOT), text)
    opts = formula_minion.options(tmp_path)
    opts["file_roots"]["base"].insert(0, str(tmp_path / "salt"))
    site = {**SITE, "catch_up": {"record": revisions.PATH}}
    opts.update(id=node, grains={**machine_grains, "id": node}, pillar={"rpiomega": site, **pillar(node)})
    functions = salt.loader.minion_mods(opts, utils=salt.loader.utils(opts))
    chunks = functions["state.show_low_sls"]("catch_up.applied,firewall,dashboard,catch_up")
    assert all(isinstance(chunk, dict) for chunk in chunks), chunks
    assert [chunk["name"] for chunk in chunks if chunk["state"] == "revision"] == ["members", "page", "states"]
    assert chunks[-1]["name"] == "states"
    (ruleset,) = [chunk for chunk in chunks if chunk["__id__"] == "firewall.ruleset"]
    assert ruleset["context"]["former_nodes"] == ["192.168.1.12"]
    assert ("rpiomega-revisions.socket" in [chunk["name"] for chunk in chunks]) == (node == "pi1")
