"""The firewall must block neither the workstation nor a node."""

from pathlib import Path

import pydantic
import pytest
import yaml

from omega.agent.board import Board
from omega.board.network.firewall import AdmitNodes
from omega.cluster.membership import Membership
from omega.system import layout, process
from rpiomega.setup.preflight import refusals
from rpiomega.site import checks
from rpiomega.site.firewall import CLUSTER_PORTS, Firewall
from rpiomega.site.schema import Site

LAN, ELSEWHERE = "192.168.1.0/24", "203.0.113.0/24"
ADDRESSES = {"m": "192.168.1.10", "w": "192.168.1.11"}


def site_with(firewall):
    nodes = {
        "m": {"name": "m", "address": ADDRESSES["m"], "roles": ["master", "manager"]},
        "w": {"name": "w", "address": ADDRESSES["w"]},
    }
    return Site.model_validate({"cluster": "omega", "nodes": nodes, "firewall": firewall})


def refused(firewall, name="m", client="192.168.1.20", port=22, **facts):
    facts = {"start": [ADDRESSES[name]], "node": name, "ssh": [client, "50000", ADDRESSES[name], str(port)], **facts}
    return refusals(site_with(firewall), {name: Membership(**facts)}).get(name)


@pytest.mark.parametrize(
    ("firewall", "connection", "locked_out"),
    [
        ({}, {}, False),
        ({"allow": {"8080/tcp": []}}, {}, False),
        ({"allow": {"22/tcp": [ELSEWHERE]}}, {}, True),
        ({"allow": {"22/tcp": [ELSEWHERE]}, "enabled": False}, {}, False),
        ({"allow": {"22/tcp": []}, "trusted": ["192.168.1.20"]}, {}, False),
        ({"allow": {"default": []}}, {}, True),
        ({"allow": {"default": [], "22/tcp": [LAN]}}, {}, False),
        ({"allow": {"default": [LAN], "22/tcp": []}}, {}, True),
        ({"allow": {"default": [], "22/tcp": [LAN]}}, {"port": 2222}, True),
        ({"allow": {"default": []}}, {"name": "w", "client": ADDRESSES["m"]}, False),  # the master is the jump host
        ({"allow": {"default": [LAN]}}, {"client": "fe80::1%eth0"}, True),
        ({"allow": {"default": [LAN]}}, {"client": "fe80::1%eth0", "node": ""}, False),
        ({"allow": {"default": ["fe80::/10"]}}, {"client": "fe80::1%eth0"}, False),
        ({"allow": {"default": []}}, {"client": "UNKNOWN"}, False),
    ],
)
def test_a_restriction_must_admit_the_workstation(firewall, connection, locked_out):
    assert bool(refused(firewall, **connection)) == locked_out


def test_only_the_masters_report_stops_the_other_nodes():
    assert [refused({"allow": {"default": []}}, name).site_wide for name in "mw"] == [True, False]


def test_a_node_that_connects_from_a_second_address_needs_that_address_to_be_trusted():
    assert "192.168.1.57" in refused({}, source="192.168.1.57").error.hint
    assert not refused({"trusted": ["192.168.1.57"]}, source="192.168.1.57")
    assert not refused({}, source=ADDRESSES["m"])
    assert not refused({}, source="192.168.1.57", start=["192.168.1.57"])  # the bootstrap will replace this address


@pytest.mark.parametrize(
    "allow", [{"22": []}, {"0/tcp": []}, {"65536/tcp": []}, {"default": ["10.0.0.0/33"]}, {"default": ["1::2::3/64"]}]
)
def test_a_value_that_nft_would_reject_is_invalid(allow):
    with pytest.raises(pydantic.ValidationError):
        Firewall(allow=allow)


@pytest.mark.parametrize(
    ("firewall", "keys"),
    [
        ({"trusted": ["0.0.0.0/0", LAN, "::/0"]}, ["firewall.trusted"] * 2),
        ({"trusted": ["0.0.0.0/0"], "enabled": False}, []),
        ({"allow": {"2377/tcp": [LAN], "2377/udp": [LAN], "443/tcp": ["0.0.0.0/0"]}}, ["firewall.allow.2377/tcp"]),
    ],
)
def test_trusting_everybody_or_allowing_a_cluster_port_causes_a_warning(firewall, keys):
    assert [warning.partition(":")[0] for warning in checks.warnings(site_with(firewall))] == keys


def test_the_workstation_knows_the_formulas_cluster_ports():
    defaults = yaml.safe_load((Path(__file__).parents[3] / "salt/rpiomega/defaults.yaml").read_text())
    ports = defaults["firewall"]["cluster_ports"]
    assert {f"{port}/{protocol}" for protocol in ports for port in ports[protocol]} == CLUSTER_PORTS


def test_the_bootstrap_adds_only_missing_addresses_and_only_to_an_existing_ruleset(tmp_path, monkeypatch):
    board, commands = Board(str(tmp_path)), []
    monkeypatch.setattr(process, "logged", commands.append)
    step = AdmitNodes(["10.0.0.1", "10.0.0.11"]).on(board)
    assert not step.check()
    ruleset = tmp_path / layout.FIREWALL_RULESET.lstrip("/")
    ruleset.parent.mkdir(parents=True)
    ruleset.write_text("set nodes {\n elements = { 10.0.0.11, 10.0.0.12 }\n}\nip saddr 10.0.0.1 accept\n")
    assert step.check()
    step.apply()
    assert commands == [["nft", "add element inet rpiomega nodes { 10.0.0.1 }"]]
    assert not step.check()
