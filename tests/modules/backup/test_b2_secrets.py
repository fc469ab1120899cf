"""Which node gets which B2 account, from the master's secrets through the ext_pillar."""

import pathlib

import pytest
import yaml
from salt.exceptions import SaltRenderError

from omega.agent.board import Board
from omega.board.salt.eviction import BlockNode
from omega.cluster.secrets import store
from omega.repository.b2 import client, files
from omega.system import files as core_files

ROOT = pathlib.Path(__file__).resolve().parents[3]
NODES = {
    "m": {"address": "10.0.0.1", "roles": ["master", "manager"]},
    "w": {"address": "10.0.0.2", "roles": ["worker"]},
}


@pytest.fixture
def give(tmp_path, load_pillar):
    """Return the B2 part of a node's pillar under the given `b2.credentials`."""
    folder = tmp_path / "secrets/b2"
    for name in ("admin", "backup"):
        core_files.write(str(folder / name), f"key_id: {name}-id\nkey: {name}-key\n", 0o600)

    def give(node, **credentials):
        site = {"cluster": "omega", "nodes": NODES, "b2": {"credentials": credentials}}
        return load_pillar(node, site, tmp_path / "secrets").get("rpiomega_secrets", {}).get("b2")

    give.folder = folder
    return give


@pytest.fixture
def load_pillar(tmp_path):
    """The ext_pillar as the master loads it; `sent` is what the minion sends along."""

    def load(node, site, secrets, sent=None):
        import salt.config
        import salt.loader

        (tmp_path / "site.sls").write_text(yaml.safe_dump({"rpiomega": site}))
        opts = salt.config.master_config(None)
        opts.update(pillar_dirs=[str(ROOT / "_pillar")], module_dirs=[], id=node)
        opts["pillar_roots"] = {"base": [str(tmp_path)]}
        return salt.loader.pillars(opts, {})["rpiomega"](node, {"rpiomega": sent or site}, secrets=str(secrets))

    return load


def test_a_node_gets_its_configured_account(give):
    assert give("m", m="admin", **{"*": "backup"}) == {"key_id": "admin-id", "key": "admin-key"}
    assert give("w", m="admin", **{"*": "backup"}) == {"key_id": "backup-id", "key": "backup-key"}


def test_other_nodes_get_no_account(give):
    assert give("w", m="admin") is None
    assert give("unknown", m="admin", **{"*": "backup"}) is None
    assert give("w") is None


def test_no_node_gets_an_account_if_b2_is_disabled(give, load_pillar, tmp_path):
    site = {"cluster": "omega", "nodes": NODES, "b2": {"enabled": False, "credentials": {"*": "admin"}}}
    assert "b2" not in load_pillar("m", site, tmp_path / "secrets")["rpiomega_secrets"]


def test_a_missing_file_fails_only_its_dependents(give):
    found = give("w", w="none")
    assert str(give.folder / "none") in found["problem"]
    with pytest.raises(client.B2Error, match="does not exist") as error:
        client.account({"rpiomega_secrets": {"b2": found}})
    assert "b2.credentials" not in str(error.value), "the owner has named it there"


def test_a_file_that_others_can_read_is_refused(give):
    (give.folder / "admin").chmod(0o640)
    assert "chmod 600" in give("m", m="admin")["problem"]


@pytest.mark.parametrize("text", ["secret-text", "key_id: secret-text", "{", "key_id:\nkey: secret-text"])
def test_a_malformed_file_is_rejected_without_showing_its_content(give, text):
    (give.folder / "admin").write_text(text)
    problem = give("m", m="admin")["problem"]
    assert "key_id" in problem
    assert "secret-text" not in problem


@pytest.mark.parametrize("key_id", ["001400000000000000000001", "0x14", "1e5", "no", "2026-01-02"])
def test_a_key_id_is_read_as_a_literal_string(give, key_id):
    (give.folder / "admin").write_text(f"key_id: {key_id}\nkey: K001\n")
    assert give("m", m="admin") == {"key_id": key_id, "key": "K001"}


@pytest.mark.parametrize("name", ["../consul/management.token", "/etc/shadow", ".hidden"])
def test_no_file_outside_the_directory_is_read(give, name):
    with pytest.raises(SaltRenderError, match=r"b2\.credentials\.m: "):
        give("m", m=name)
    site = {"nodes": NODES, "b2": {"credentials": {"m": name}}}
    assert "base name" in store.Store(str(give.folder.parent)).b2_for(site, "m")["problem"]


def test_an_environment_file_is_read_back(tmp_path):
    account = {"key_id": "id", "key": "k=ey", "endpoint": "http://127.0.0.1:1"}
    (tmp_path / "env").write_text(files.environment(account))
    assert files.read_environment(tmp_path / "env") == account
    assert files.read_environment(tmp_path / "none") is None


def test_an_evicted_node_gets_no_secrets_even_if_its_key_is_accepted_again(load_pillar, tmp_path):
    site, secrets = {"cluster": "omega", "nodes": NODES}, tmp_path / "etc/rpiomega/secrets"
    evicted, other = list(NODES)[-1], next(iter(NODES))
    BlockNode(evicted).on(Board(str(tmp_path))).apply()
    with pytest.raises(SaltRenderError, match=f"rpiomega replace {evicted}"):
        load_pillar(evicted, site, secrets)
    assert load_pillar(other, site, secrets)["rpiomega_secrets"]
    BlockNode(evicted, blocked=False).on(Board(str(tmp_path))).apply()
    assert load_pillar(evicted, site, secrets)["rpiomega_secrets"]


def test_f38_a_pillar_override_grants_no_extra_secrets(load_pillar, tmp_path):
    """`salt-call pillar.items pillar=...` reaches the ext_pillar: root on a worker could call itself the master."""
    site = {"cluster": "omega", "nodes": NODES}
    worker = next(name for name, node in NODES.items() if "master" not in node["roles"])
    sent = {"cluster": "omega", "nodes": {worker: {"address": "192.0.2.1", "roles": ["master", "manager"]}}}
    secrets = tmp_path / "secrets"
    plain = load_pillar(worker, site, secrets)
    assert "management_token" not in str(plain)
    overridden = load_pillar(worker, site, secrets, sent)
    for pillar in (plain, overridden):
        for revision in pillar["rpiomega_revisions"].values():
            del revision["time"]  # of the request
    assert overridden == plain
