"""Checks of the state `firewall`."""

import json

import pytest

from omega.board.network import wireguard
from rpiomega.health.verify.suite.desired import is_remote


@pytest.fixture(scope="module")
def table(host, site):
    """The objects of rpiomega's table in the kernel, as in libnftables-json(5)."""
    if not site["firewall"]["enabled"]:
        pytest.skip("the site has firewall.enabled: false")
    result = host.run("/usr/sbin/nft --json list table inet rpiomega")
    return json.loads(result.stdout)["nftables"] if result.rc == 0 else []


def test_the_firewall_is_loaded_and_starts_at_boot(host, table):
    assert any(item["rule"]["chain"] == "input" for item in table if "rule" in item), "the table is missing or empty"
    assert host.service("rpiomega-firewall").is_enabled, "rpiomega-firewall is not enabled"


def test_the_firewall_admits_exactly_the_nodes_of_the_site(site, table):
    sets = {item["set"]["name"]: item["set"].get("elem", []) for item in table if "set" in item}
    admitted = set(sets.get("nodes", []))
    addresses = {node["address"] for node in site["nodes"].values()}
    assert addresses <= admitted, f"not admitted: {', '.join(sorted(addresses - admitted))}"
    assert admitted <= addresses, f"admitted, but not in the site file: {', '.join(sorted(admitted - addresses))}"


def test_the_firewall_restricts_the_configured_ports(site, node, table):
    chains = [item["chain"]["name"] for item in table if "chain" in item]
    restricted = {name.removeprefix("allow_").replace("_", "/") for name in chains if name.startswith("allow_")}
    public = {"default", f"{site['users']['port']}/tcp", f"{wireguard.PORT}/udp"} if is_remote(node) else set()
    assert restricted == {*site["firewall"]["allow"], *public}, (
        f"restricted: {', '.join(sorted(restricted)) or 'no port'}"
    )
