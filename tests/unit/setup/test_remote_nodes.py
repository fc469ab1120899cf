"""Remote nodes in the site file, their tunnel's configuration, and the exchange of its keys."""

import base64
import configparser
import re
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml
from fake_node import FakeNode
from site_problems import kinds, on_master, on_workstation

from omega.agent.step import Step
from omega.board.network import address_ranges, wireguard
from omega.board.network.tunnel import RecordPeers, Tunnel, TunnelKey, probe_tunnel
from omega.board.network.wireguard import TunnelPeer
from omega.cluster.membership import Membership
from omega.system import schema
from rpiomega.remote import reach
from rpiomega.remote.session import Session
from rpiomega.setup import firewall, tunnel
from rpiomega.site import load

HOME = {"m": {"address": "192.168.1.10", "roles": ["master", "manager"]}, "w": {"address": "192.168.1.11"}}
VPS = {"host": "203.0.113.5", "remote": True}
AWS = {"provider": "aws", "region": "eu-central-1", "type": "t4g.small", "lifetime": "8h"}
GCP = {"provider": "gcp", "zone": "europe-west3-a", "type": "c4a-standard-1", "lifetime": "7d", "spot": True}


def settings(remote, **sections):
    return {"cluster": "home", "nodes": HOME | remote, **sections}


def text(remote, **sections):
    return yaml.safe_dump({"rpiomega": settings(remote, **sections)}, sort_keys=False)


def site_file(tmp_path, remote, **sections):
    path = tmp_path / "site.sls"
    path.write_text(text(remote, **sections))
    return path


def key(name):
    return base64.b64encode(name.encode().ljust(32)).decode()


def test_a_cloud_node_is_a_node_only_while_it_has_an_instance(tmp_path):
    remote = {"c1": {"cloud": AWS}, "c2": {"cloud": GCP}, "vps": VPS}
    site = load(site_file(tmp_path, remote))
    assert on_master(settings(remote)) == []
    assert (list(site.nodes), list(site.all_nodes)) == (["m", "w", "vps"], ["m", "w", "c1", "c2", "vps"])

    running = site.with_instances({"c2": "203.0.113.9"})
    assert running.nodes["c2"].destinations == ["203.0.113.9"]
    assert running.backed_up == ["m", "w", "vps"]
    assert list(running.with_instances({}).nodes) == list(site.nodes)


def test_the_address_of_a_remote_node_does_not_depend_on_other_nodes(tmp_path):
    alone = load(site_file(tmp_path, {"vps": VPS})).nodes["vps"].address
    assert load(site_file(tmp_path, {"c1": {"cloud": AWS}, "vps": VPS})).nodes["vps"].address == alone
    assert alone == "172.16.35.174", "a change would cut off the remote nodes of existing clusters"


@pytest.mark.parametrize("entry", [VPS, {"cloud": AWS}])
@pytest.mark.parametrize("roles", [["manager"], ["master", "worker"]])
def test_b6_a_remote_manager_or_master_is_refused_with_its_line(tmp_path, entry, roles):
    remote = {"far": {**entry, "roles": roles}}
    (problem,) = [problem for problem in on_workstation(tmp_path, text(remote)) if problem.kind == "remote_role"]
    lines = text(remote).splitlines()
    assert problem.line > lines.index("    far:")
    assert lines[problem.line - 1].strip() == "roles:"
    assert ("nodes.far", "remote_role") in kinds(on_master(settings(remote)))


@pytest.mark.parametrize(
    ("entry", "sections", "problem"),
    [
        ({"cloud": {**AWS, "lifetime": "8"}}, {}, ("nodes.far.cloud.lifetime", "format")),
        ({"cloud": {"provider": "aws", "type": "t3.small"}}, {}, ("nodes.far.cloud.lifetime", "missing")),
        ({"cloud": {**GCP, "lifetime": "121d"}}, {}, ("nodes.far.cloud.lifetime", "range")),
        ({"cloud": {**AWS, "region": ""}}, {}, ("nodes.far.cloud.region", "missing")),
        ({"cloud": {**GCP, "region": "eu-west-1"}}, {}, ("nodes.far.cloud.region", "conflict")),
        ({"cloud": AWS, "host": "example.org"}, {}, ("nodes.far.host", "conflict")),
        ({"remote": True}, {}, ("nodes.far.host", "missing")),
        ({**VPS, "address": "192.168.1.12"}, {}, ("nodes.far.address", "conflict")),
        (VPS, {"wireguard": {"network": "192.168.0.0/16"}}, ("wireguard.network", "conflict")),
        (VPS, {"wireguard": {"network": "172.17.0.0/24"}}, ("wireguard.network", "conflict")),
        (VPS, {"swarm": {"default_addr_pool": ["172.16.128.0/17"]}}, ("wireguard.network", "conflict")),
        (VPS, {"firewall": {"enabled": False}}, ("firewall.enabled", "conflict")),
        ({"host": "pi.local"}, {}, ("nodes.far.address", "missing")),
    ],
)
def test_bad_input_names_its_key(tmp_path, entry, sections, problem):
    assert kinds(on_workstation(tmp_path, text({"far": entry}, **sections))) == [problem]


def test_two_names_with_the_same_tunnel_address_are_refused(tmp_path):
    remote = {f"vps{number}": VPS for number in range(7)}
    problems = on_workstation(tmp_path, text(remote, wireguard={"network": "172.16.0.0/29"}))
    assert {problem.kind for problem in problems} == {"duplicate"}


@pytest.mark.parametrize(
    ("allow", "port", "locked_out"),
    [({"default": []}, 22, False), ({}, 2222, True), ({"2222/tcp": ["0.0.0.0/0"]}, 2222, False)],
)
def test_the_firewall_of_a_remote_node_must_admit_its_ssh_port(tmp_path, allow, port, locked_out):
    site = load(site_file(tmp_path, {"vps": VPS}, firewall={"allow": allow}))
    board = Membership([], ssh=["198.51.100.7", "50000", VPS["host"], str(port)])
    assert bool(list(firewall.conflicts(site, "vps", board))) == locked_out


def test_the_states_use_the_interface_and_the_port_of_the_code():
    salt = Path(__file__).resolve().parents[3] / "salt"
    states = "".join(path.read_text() for path in [*salt.glob("firewall/**/*.*"), *salt.glob("wireguard/*")])
    assert set(re.findall(r"wg-(?!quick)\w+", states)) == {wireguard.INTERFACE}
    assert re.findall(r"'(\d+)/udp'", states) == [str(wireguard.PORT)]


def sections_of(config):
    """Return the interface's settings, and AllowedIPs -> the settings of each peer."""

    def parse(block):
        parser = configparser.ConfigParser(interpolation=None, strict=False)
        parser.read_string(f"[block]\n{block}")
        return dict(parser["block"])

    interface, *peers = map(parse, config.split("[Peer]"))
    return interface, {peer["allowedips"]: peer for peer in peers}


def test_home_dials_out_and_each_peer_may_use_only_its_own_address():
    site = settings({"a": {**VPS, "address": "172.16.0.1"}, "b": {**VPS, "address": "172.16.0.2"}})
    peers = {"m": TunnelPeer(key("m")), "w": TunnelPeer(key("w")), "removed": TunnelPeer(key("removed"), "203.0.113.3")}
    assert wireguard.render(site, peers, "m") == ""
    peers |= {"a": TunnelPeer(key("a"), "203.0.113.1"), "b": TunnelPeer(key("b"), "203.0.113.2")}

    interface, remote = sections_of(wireguard.render(site, peers, "w"))
    assert (interface["address"], "listenport" in interface) == ("192.168.1.11/32", False)
    endpoints = {address: peer["endpoint"] for address, peer in remote.items()}
    assert endpoints == {"172.16.0.1/32": "203.0.113.1:51900", "172.16.0.2/32": "203.0.113.2:51900"}

    interface, others = sections_of(wireguard.render(site, peers, "a"))
    assert interface["listenport"] == "51900"
    dialled = {address: "endpoint" in peer for address, peer in others.items()}
    assert dialled == {"192.168.1.10/32": False, "192.168.1.11/32": False, "172.16.0.2/32": True}


@pytest.mark.parametrize("answer", ["", f"{key('w')}\nPostUp = touch /tmp/owned", "x" * 43 + "="])
def test_a_node_cannot_send_anything_but_a_key(answer):
    with pytest.raises(ValueError, match="expected text"):
        schema.decode(Step.result_type(TunnelKey), answer, "key")


@pytest.fixture
def set_up(tmp_path, monkeypatch):
    """`set_up(answers)` connects the bootstrapped node vps; returns the errors, and node -> its peers' addresses."""
    path, records, configured, started = site_file(tmp_path, {"vps": VPS}), {"m": TunnelPeer(key("m"))}, {}, []

    def connected(pool, site, name, *_):
        machine = SimpleNamespace(mark=SimpleNamespace(node=name))
        return SimpleNamespace(name=name, at=site.nodes[name].host, machine=machine, effective=dict)

    def run(answers):
        defaults = {
            TunnelKey: lambda node, _: key(node.remote.name),
            RecordPeers: lambda _, step: records.update(step.peers) or dict(records),
            Tunnel: lambda node, step: configured.update({node.remote.name: set(sections_of(step.config)[1])}),
            probe_tunnel: [],
        }
        FakeNode(defaults | answers).install(monkeypatch)
        with Session(path, log_dir=tmp_path) as session:
            bulk = session.run(["vps"], lambda row: None)
            tunnel.TunnelSetup(session, bulk).run(lambda name, node: started.append(name))
        return SimpleNamespace(errors=bulk.errors, configured=configured, records=records, started=started)

    monkeypatch.setattr(reach, "connected", connected)
    return run


def test_a_new_remote_node_becomes_a_peer_of_the_nodes_outside_the_run(set_up):
    done = set_up({})
    address = wireguard.tunnel_address("vps", address_ranges.USUAL.tunnel) + "/32"
    assert done.configured == {"m": {address}, "w": {address}, "vps": {"192.168.1.10/32", "192.168.1.11/32"}}
    assert (done.errors, done.started, done.records["vps"]) == ({}, ["vps"], TunnelPeer(key("vps"), VPS["host"]))


def test_a_node_that_claims_the_key_of_another_is_not_recorded(set_up):
    done = set_up({TunnelKey: lambda node, _: key("w" if node.remote.name == "w" else "m")})
    assert (list(done.errors), done.started, set(done.records)) == (["vps"], [], {"m", "w"})


def test_a_blocked_tunnel_fails_the_node_before_its_minion_starts(set_up):
    done = set_up({probe_tunnel: lambda _, given: given["addresses"]})
    assert f"{VPS['host']}:{wireguard.PORT}" in done.errors["vps"].hint
    assert done.started == []
