"""The states `consul_agent` and `consul_acl` on a node whose Salt lost py-consul in an upgrade (salt#70513)."""

import functools
import json
import os
import sys

import failing_engine
import pytest

from omega.board.docker import containers, engine
from omega.cluster.consul import client
from omega.cluster.secrets import pki
from omega.system import files as core_files

NODES = {
    "pi1": {"address": "10.0.0.1", "roles": ["master", "manager"]},
    "pi2": {"address": "10.0.0.2", "roles": ["worker"]},
}
SITE = {"cluster": "omega", "nodes": NODES}
IMAGE = "consul:1.21.5"


@pytest.fixture(params=[False, True], ids=["run", "test=True"])
def node(request, states, monkeypatch):
    """node(state, name, ..., minion): the state's return."""
    monkeypatch.delitem(sys.modules, "consul", raising=False)
    monkeypatch.setattr(client, "_find_package", lambda name: None)
    ca = pki.new_ca("omega")[0].decode()
    secrets = {"consul": {"gossip_key": "k", "token": "t", "ca": ca, "cert": "c", "key": "k"}}

    def call(state, *arguments, minion="pi2", **more):
        pillar = {"rpiomega": SITE, "rpiomega_secrets": {**secrets, **more}}
        with states(test=request.param, pillar=pillar, minion_id=minion) as loaded:
            return loaded[state](*arguments)

    call.test, call.ca = request.param, ca
    return call


def failed(answer):
    """Its comment; it is a failure that names the cause and the hint."""
    assert (answer["result"], answer["changes"]) == (False, {})
    assert "py-consul" in answer["comment"]
    assert "`rpiomega bootstrap`" in answer["comment"]
    return answer["comment"]


def test_the_wait_for_consul_fails_at_once(node):
    failed(node("consul_agent.ready", "consul", 30))


def test_the_masters_tokens_fail(node, tmp_path):
    own = {"management_token": "m", "node_tokens": {"pi1": "t"}}
    failed(node("consul_acl.cluster_tokens", "consul", str(tmp_path / "marker"), str(tmp_path), minion="pi1", **own))


def test_a_server_that_should_become_a_client_is_untouched(node, tmp_path):
    (tmp_path / "consul.json").write_text('{"server": true}')
    failed(node("consul_agent.configured", str(tmp_path), IMAGE, str(tmp_path / "marker")))
    assert (tmp_path / "consul.json").read_text() == '{"server": true}'


def test_an_agent_of_another_cluster_is_not_reconfigured(node, tmp_path):
    (tmp_path / "tls").mkdir()
    (tmp_path / "tls/ca.pem").write_text(pki.new_ca("omega")[0].decode())
    answer = node("consul_agent.configured", str(tmp_path), IMAGE, str(tmp_path / "marker"))
    assert (answer["result"], answer["changes"]) == (False, {})
    assert "certificate authority" in answer["comment"]


def test_certificates_are_private_and_written_before_the_configuration(node, tmp_path, monkeypatch):
    """Consul logs a warning for each file that is not JSON. Docker may start the agent after any of the writes."""
    written, write = [], core_files.write

    def recording_write(path, *arguments):
        write(path, *arguments)
        written.append(os.path.relpath(path, tmp_path))

    monkeypatch.setattr(core_files, "write", recording_write)
    answer = node("consul_agent.configured", str(tmp_path), IMAGE, str(tmp_path / "marker"))
    assert answer["changes"] == {"files": ["consul.json", "tls/ca.pem", "tls/cert.pem", "tls/key.pem"]}
    if node.test:
        assert (answer["result"], written) == (None, [])
        return
    assert answer["result"] is True, answer
    assert written[-1] == "consul.json"
    assert {path.suffix for path in tmp_path.iterdir() if path.is_file()} == {".json"}
    assert [oct(path.stat().st_mode & 0o777) for path in (tmp_path / "tls", *sorted((tmp_path / "tls").iterdir()))] == [
        "0o700", "0o600", "0o600", "0o600",
    ]  # fmt: skip
    assert all_named_files_exist(tmp_path)
    assert node("consul_agent.configured", str(tmp_path), IMAGE, str(tmp_path / "marker"))["changes"] == {}


def all_named_files_exist(folder):
    """Whether every file that consul.json names is there; the container sees the directory as /etc/consul."""
    named = json.loads((folder / "consul.json").read_text())["tls"]["defaults"]
    files = [value for key, value in named.items() if key.endswith("_file")]
    assert files
    return all((folder / os.path.relpath(file, "/etc/consul")).exists() for file in files)


def test_an_agent_due_for_replacement_keeps_running(node, tmp_path, monkeypatch):
    config = {"Image": IMAGE, "Labels": {containers.LABEL: "another"}}
    running = {"Id": "a1", "State": {"Status": "running"}, "Config": config}
    known = {f"/images/{IMAGE}/json": {"Id": "i1"}, "/containers/rpiomega-consul/json": running}
    with failing_engine.serve(known=known) as url:
        monkeypatch.setattr(engine, "connect", functools.partial(engine.connect, url))
        answer = node("consul_agent.running", "rpiomega-consul", IMAGE, str(tmp_path), "volume")
    if node.test:
        assert (answer["result"], answer["changes"]) == (None, {"rpiomega-consul": "replace"})
    else:
        assert failed(answer).startswith("rpiomega-consul ")


def test_a_node_removed_from_the_site_gets_a_removal_hint(node, tmp_path):
    answer = node("consul_agent.configured", str(tmp_path), IMAGE, str(tmp_path / "marker"), minion="pi9")
    assert (answer["result"], answer["changes"], list(tmp_path.iterdir())) == (False, {}, [])
    assert "`rpiomega remove pi9`" in answer["comment"]


@pytest.mark.parametrize("managers", [1, 3])
def test_after_consul_clean_only_a_lone_server_starts_a_cluster_again(states, tmp_path, managers):
    """With other servers, which may be offline, that would create a second cluster."""
    marker = tmp_path / "bootstrapped"
    marker.touch()
    roles = [["master", "manager"], *[["manager"]] * (managers - 1)]
    nodes = {f"pi{number}": {"address": f"10.0.0.{number}", "roles": own} for number, own in enumerate(roles, 1)}
    with states(pillar={"rpiomega": {"cluster": "omega", "nodes": nodes}}, minion_id="pi1") as loaded:
        answer = loaded["consul_agent.absent"]("rpiomega-none", str(marker))
    assert answer["result"] is True, answer
    assert marker.exists() == (managers == 3)
