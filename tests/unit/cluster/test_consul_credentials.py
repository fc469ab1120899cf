"""Code without a pillar finds Consul's tokens in the node's files."""

import json

import pytest

from omega.cluster.consul import client
from omega.cluster.consul.client import ConsulError
from omega.cluster.secrets.store import Store
from omega.cluster.swarm import minion
from omega.master import removal
from omega.system import consul_agent, layout


@pytest.fixture
def config(tmp_path, monkeypatch):
    monkeypatch.setattr(consul_agent, "CONFIG", str(tmp_path / "consul.json"))
    return tmp_path / "consul.json"


def test_a_manager_uses_the_name_and_token_of_its_agent(config):
    config.write_text(json.dumps({"node_name": "pi-2", "acl": {"tokens": {"agent": "own"}}}))
    _, store = minion.of_node()
    assert (store.node, store.client.api.token) == ("pi-2", "own")


@pytest.mark.parametrize("text", [None, "", "[]", '{"node_name": "pi-2", "acl": {}}'])
def test_a_damaged_configuration_does_not_make_the_client_anonymous(config, text):
    if text is not None:
        config.write_text(text)
    with pytest.raises(ConsulError, match="consul.json is missing or damaged"):
        minion.of_node()


def test_only_the_master_has_the_management_token(tmp_path, monkeypatch):
    monkeypatch.setattr(layout, "CONSUL_MANAGEMENT_TOKEN", str(tmp_path / "token"))
    with pytest.raises(ConsulError, match="only the master has it"):
        client.of_master()
    (tmp_path / "token").write_text("all\n")
    assert client.of_master().api.token == "all"


def test_an_interrupted_rotation_is_repeated_without_the_token_that_it_has_revoked(tmp_path, monkeypatch):
    monkeypatch.setattr(layout, "CONSUL_MANAGEMENT_TOKEN", str(tmp_path / "consul/management.token"))
    site = {"nodes": {"m": {"address": "192.168.1.10", "roles": ["master", "manager"]}}}
    store = Store(tmp_path)
    first = store.consul_for(site, "m")
    store.consul_management(site)
    (tmp_path / "consul/exported-keys.json").write_text("[]")
    for _ in range(2):
        removal.rotate_secrets(client.of_master, True, str(tmp_path))
    assert store.consul_for(site, "m")["ca"] != first["ca"]
