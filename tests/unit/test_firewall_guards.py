"""The firewall must block neither the workstation nor a node."""

import pydantic
import pytest

from omega.core import layout
from rpiomega.node.board import Board
from rpiomega.node.steps.firewall import AdmitNodes
from rpiomega.node.steps.membership import Membership
from rpiomega.provision.preflight import refusals
from rpiomega.site.firewall import Firewall
from rpiomega.site.schema import Site

LAN, ELSEWHERE = "192.168.1.0/24", "203.0.113.0/24"
ADDRESSES = {"m": "192.168.1.10", "w": "192.168.1.11"}


def refused(firewall, name="m", client="192.168.1.20", port=22, **facts):
    nodes = {
        "m": {"name": "m", "address": ADDRESSES["m"], "roles": ["master", "manager"]},
        "w": {"name": "w", "address": ADDRESSES["w"]},
    }
    site = Site.model_validate({"cluster": "omega", "nodes": nodes, "firewall": firewall})
    facts = {"start": [ADDRESSES[name]], "node": name, "ssh": [client, "50000", ADDRESSES[name], str(port)], **facts}
    return refusals(site, {name: Membership(**facts)}).get(name)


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


def test_the_bootstrap_adds_only_missing_addresses_and_only_to_an_existing_ruleset(tmp_path, monkeypatch):
    board, commands = Board(str(tmp_path)), []
    monkeypatch.setattr(board.shell, "run", commands.append)
    step = AdmitNodes(["10.0.0.1", "10.0.0.11"]).on(board)
    assert not step.check()
    ruleset = tmp_path / layout.FIREWALL_RULESET.lstrip("/")
    ruleset.parent.mkdir(parents=True)
    ruleset.write_text("set nodes {\n elements = { 10.0.0.11, 10.0.0.12 }\n}\nip saddr 10.0.0.1 accept\n")
    assert step.check()
    step.apply()
    assert commands == [["nft", "add element inet rpiomega nodes { 10.0.0.1 }"]]
    assert not step.check()
