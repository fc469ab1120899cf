"""The revisions in the pillar, and the state that records them, as Salt loads both."""

import json
import os

import formula_minion
import pytest
import salt.config
import salt.crypt
import salt.loader

from omega.board.formula import revisions
from omega.system import layout
from omega.system.errors import Failure
from omega.system.pillar import CATCHING_UP

SITE = {
    "cluster": "o",
    "nodes": {
        "pi1": {"address": "192.168.1.10", "roles": ["master", "manager"]},
        "pi2": {"address": "192.168.1.11"},
    },
    "ingress": {"address": "192.168.1.20"},
}
PASSWORD = f"secrets/{layout.DASHBOARD_PASSWORD}"


@pytest.fixture(scope="module")
def master_key():
    return salt.crypt.gen_keys(2048)[0]


@pytest.fixture
def pillar(tmp_path, monkeypatch, master_key):
    """`pillar(node)` renders the external pillar of a master whose files are in `tmp_path`."""
    monkeypatch.setattr(revisions, "PATH", str(tmp_path / "revisions.json"))
    monkeypatch.setattr(revisions, "IN_CONTACT", str(tmp_path / "in-contact"))
    files = {"pillar/site.sls": json.dumps({"rpiomega": SITE}), "pki/minions/pi1": "one", "pki/minions/pi2": "two"}
    files["pki/master.pem"] = master_key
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


@pytest.mark.parametrize("path", ["consul/gossip.key", "consul/nodes/pi1/key.pem", "local-ca/key.pem"])
@pytest.mark.parametrize("content", [b"", b" \r\n", b"\xef\xbb\xbf\n", "x".encode("utf-16")])
def test_an_empty_secret_stops_the_apply_and_is_named(pillar, tmp_path, path, content):
    pillar("pi1")
    (tmp_path / "secrets" / path).write_bytes(content)
    with pytest.raises(Failure, match=path):
        pillar("pi1")


def test_an_empty_password_fails_only_the_dashboard_which_keeps_its_own(pillar, tmp_path, machine_grains):
    before = {node: pillar(node)["rpiomega_secrets"] for node in SITE["nodes"]}
    write(tmp_path / PASSWORD, "\n")
    assert pillar("pi2")["rpiomega_secrets"] == before["pi2"]
    assert {**pillar("pi1")["rpiomega_secrets"], "dashboard": None} == {**before["pi1"], "dashboard": None}

    opts = formula_minion.options(tmp_path)
    opts.update(id="pi1", grains={**machine_grains, "id": "pi1"}, pillar={"rpiomega": SITE, **pillar("pi1")})
    functions = salt.loader.minion_mods(opts, utils=salt.loader.utils(opts))
    results = functions["state.sls_id"]("dashboard.secrets", "dashboard", test=True)
    comments = [result["comment"] for result in results.values() if result["result"] is False]
    assert len(comments) == len(results) == 3
    (failure,) = [chunk for chunk in functions["state.show_low_sls"]("dashboard") if chunk["state"] == "test"]
    assert f"{PASSWORD} on the master is empty" in failure["comment"]
    assert all("requisite failed" in comment for comment in comments[1:])


def test_a_password_counts_as_it_was_typed(pillar, tmp_path):
    write(tmp_path / PASSWORD, "\ufefftulip\r\n")
    assert pillar("pi1")["rpiomega_secrets"]["dashboard"]["password"] == "tulip"


@pytest.fixture
def apply(pillar, tmp_path, machine_grains):
    """`apply(result)` runs a state with that result on pi2, then records each topic. Returns the record."""
    opts = formula_minion.options(tmp_path)
    opts.update(id="pi2", grains={**machine_grains, "id": "pi2"}, pillar={"rpiomega": SITE, **pillar("pi2")})
    functions = salt.loader.minion_mods(opts, utils=salt.loader.utils(opts))

    def apply(result, is_automatic=False, test=False):
        last = [{"order": "last"}, {"name_order": 9999}]  # as in salt/catch_up/applied.sls
        high = {topic: {"revision": ["recorded", *last]} for topic in ("states", "page")}
        high["other"] = {"test": [f"{result}_without_changes", {"order": "last"}]}
        done = functions["state.high"](high, test=test, pillar={CATCHING_UP: is_automatic})
        assert done["revision_|-states_|-states_|-recorded"]["result"] is True
        return revisions.read()

    return apply


def test_a_failed_apply_is_recorded_until_one_succeeds(apply):
    assert apply("succeed", test=True) == revisions.Applied()
    record = apply("fail")
    assert (record.failures, record.peers) == (1, ["192.168.1.10"])
    assert record.master_key.has_signed("states", record.of("states")), "the nodes that were off must learn of it"
    assert apply("succeed").failures == 0


def test_a_node_stays_behind_after_its_own_failed_apply_until_it_gives_up(apply, monkeypatch):
    monkeypatch.setattr(revisions, "MAX_FAILURES", 2)
    assert list(apply("fail", is_automatic=True).revisions) == ["page"]
    record = apply("fail", is_automatic=True)
    assert (sorted(record.revisions), record.failures) == (["page", "states"], 2)


def test_a_node_that_has_just_applied_does_not_count_as_returning(apply, tmp_path):
    """Else it would catch up with the next `rpiomega apply OTHER`, which leaves it out on purpose."""
    apply("fail", is_automatic=True)
    assert not (tmp_path / "in-contact").exists(), "it must try again"
    apply("succeed")
    assert (tmp_path / "in-contact").exists()


def test_only_the_owners_files_that_have_changed_are_read_again(pillar, tmp_path, monkeypatch):
    monkeypatch.setattr(layout, "SITE_FOLDER", str(tmp_path / "site"))
    edited = tmp_path / "site/salt/.bashrc"
    write(tmp_path / "site/salt/large", "x")
    write(edited, "1")
    (tmp_path / "site/salt/broken link").symlink_to("absent")
    before = digests(pillar("pi2"))

    opened = []
    real_open = open
    monkeypatch.setattr("builtins.open", lambda path, *args, **kw: opened.append(path) or real_open(path, *args, **kw))
    times = edited.stat()
    write(edited, "2")
    os.utime(edited, ns=(times.st_atime_ns, times.st_mtime_ns))
    assert digests(pillar("pi1")) == digests(pillar("pi2")) != before
    assert [path for path in map(str, opened) if path.startswith(layout.SITE_FOLDER)] == [str(edited)]
    write(edited, "1")  # as after a restore of the master
    assert digests(pillar("pi2")) == before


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
    write(tmp_path / "salt/own.sls", "own: {test.nop: [{names: [x, z]}, {order: last}]}")
    chunks = functions["state.show_low_sls"]("catch_up.applied,firewall,dashboard,catch_up,own")
    assert all(isinstance(chunk, dict) for chunk in chunks), chunks
    assert [chunk["name"] for chunk in chunks if chunk["state"] == "revision"] == ["members", "page", "states"]
    assert chunks[-1]["name"] == "states"
    (ruleset,) = [chunk for chunk in chunks if chunk["__id__"] == "firewall.ruleset"]
    assert ruleset["context"]["former_nodes"] == ["192.168.1.12"]
    assert ("rpiomega-revisions.socket" in [chunk["name"] for chunk in chunks]) == (node == "pi1")
