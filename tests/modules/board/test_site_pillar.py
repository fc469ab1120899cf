"""The master's copy of the site file, edited manually: whatever is wrong stops every node's states, in one line."""

import json
import pathlib
import subprocess
import sys

import commands
import pytest
from salt.exceptions import SaltRenderError

from omega.apps.records import record_store
from omega.board.network import wireguard

ROOT = pathlib.Path(__file__).resolve().parents[3]
GOOD = """\
rpiomega:
  cluster: o
  nodes:
    pi1: {address: 192.168.1.10, roles: [master, manager]}
    pi2: {address: 192.168.1.11, roles: [manager]}
"""


@pytest.fixture
def load(tmp_path):
    """The ext_pillar of pi2 as the master loads it, for a site file with the given content."""

    def load(content):
        import salt.config
        import salt.loader

        own = tmp_path / "pillar"
        own.mkdir()
        if content is not None:
            (own / "site.sls").write_bytes(content)
        opts = salt.config.master_config(None)
        opts.update(pillar_dirs=[str(ROOT / "_pillar")], module_dirs=[], id="pi2")
        opts["pillar_roots"] = {"base": [str(own), str(ROOT / "pillar")]}
        return salt.loader.pillars(opts, {})["rpiomega"]("pi2", {}, secrets=str(tmp_path / "secrets"))

    return load


def test_a_valid_file_gives_the_node_its_secrets(load):
    assert load(GOOD.encode())["rpiomega_secrets"]["consul"]


@pytest.mark.parametrize(("role", "expected"), [("manager", {"shop": "{}"}), ("worker", None)])
def test_a_worker_does_not_get_the_records_of_deployed_stacks(load, tmp_path, role, expected):
    record_store.write(str(tmp_path / "secrets"), "shop", "{}")
    assert load(GOOD.replace("[manager]", f"[{role}]").encode())["rpiomega_secrets"].get("stacks") == expected


@pytest.mark.parametrize(
    ("content", "said"),
    [
        (None, "rpiomega init"),
        (b"", "pillar/site.sls: "),
        (b"\xff", "pillar/site.sls: "),
        (GOOD.replace("  nodes", "\tnodes").encode(), "pillar/site.sls:3: "),
        (GOOD.replace("pi2", "pi1").encode(), "pillar/site.sls:5: "),
        (GOOD.replace("[manager]", "[master, manager]").encode(), "rpiomega.nodes.pi2.roles: "),
        (GOOD.replace("master, ", "").encode(), "rpiomega.nodes: "),
        (GOOD.replace("1.11", "1.10").encode(), "rpiomega.nodes.pi2.address: "),
        (GOOD.replace("[manager]", "[manager, worker]").encode(), "rpiomega.nodes.pi2.roles: "),
        (GOOD.replace("manager", "worker").encode(), "rpiomega.nodes: "),
    ],
)
def test_a_mistake_is_one_line_with_its_location(load, content, said):
    with pytest.raises(SaltRenderError) as caught:
        load(content)
    (line,) = str(caught.value).splitlines()
    assert said in line


def test_a_stale_module_copy_is_not_used(tmp_path):
    """In a process of its own, as a worker of the master is: Salt has what a minion synced on the path already."""
    script = """
import json, sys
import salt.config, salt.loader
opts = salt.config.master_config(sys.argv[1])
salt.loader.pillars(opts, {})["rpiomega"]
from omega.board.site import check
print(json.dumps([sys.argv[2] in sys.path, check.__file__]))
"""
    old, config = tmp_path / "extmods/utils", tmp_path / "master"
    (old / "omega/board/site").mkdir(parents=True)
    for name in ("__init__", "board/__init__", "board/site/__init__", "board/site/check"):
        (old / f"omega/{name}.py").write_text("")
    config.write_text(json.dumps({"extension_modules": str(old.parent), "pillar_dirs": [str(ROOT / "_pillar")]}))
    command = [sys.executable, "-c", script, str(config), str(old)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=commands.TIMEOUT)
    assert commands.parsed(done) == [True, str(ROOT / "_utils/omega/board/site/check.py")]


@pytest.mark.parametrize("connected", [False, True])
def test_a_remote_node_gets_an_address_and_secrets_only_while_it_is_in_the_tunnel(load, tmp_path, connected):
    for name, endpoint in (("pi1", ""), ("pi2", "203.0.113.1")) if connected else ():
        wireguard.write_peer(str(tmp_path / "secrets"), name, wireguard.TunnelPeer("A" * 43 + "=", endpoint))
    pillar = load(GOOD.replace("{address: 192.168.1.11, roles: [manager]}", "{host: vps, remote: true}").encode())
    if connected:
        address = pillar["rpiomega"]["nodes"]["pi2"]["address"]
        assert f"Address = {address}/32" in pillar["rpiomega_wireguard"]
        assert pillar["rpiomega_secrets"]["consul"]
    else:
        assert pillar == {}


def alert_secrets(load, tmp_path, node, content="https://ntfy.example/s3cret\n", mode=0o600, role="manager"):
    """Return pi2's secrets of the receivers, if `node` is the monitoring node."""
    if content is not None:
        path = tmp_path / "secrets/monitoring/url"
        path.parent.mkdir(parents=True)
        path.write_text(content)
        path.chmod(mode)
    site = f"{GOOD.replace('[manager]', f'[{role}]')}  monitoring: {{node: {node}, alerts: {{ntfy: url}}}}\n"
    return load(site.encode())["rpiomega_secrets"].get("alerts")


@pytest.mark.parametrize(
    ("node", "role", "has_them"), [("pi2", "worker", True), ("pi1", "manager", True), ("pi1", "worker", False)]
)
def test_only_the_monitoring_node_and_its_deputy_get_the_secrets_of_the_receivers(load, tmp_path, node, role, has_them):
    expected = {"ntfy": "https://ntfy.example/s3cret"} if has_them else None
    assert alert_secrets(load, tmp_path, node, role=role) == expected


@pytest.mark.parametrize("fault", [{"content": None}, {"content": "ntfy.example/s3cret"}, {"mode": 0o644}])
def test_an_unusable_secret_of_a_receiver_is_named_but_not_quoted(load, tmp_path, fault):
    problem = alert_secrets(load, tmp_path, "pi2", **fault)["problem"]
    assert ("monitoring/url" in problem, "s3cret" in problem) == (True, False)
