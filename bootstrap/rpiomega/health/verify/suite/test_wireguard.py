"""Checks of the state `wireguard`."""

import pytest

from omega.board.network import wireguard
from rpiomega.health.verify.suite.desired import is_remote


@pytest.fixture(scope="module")
def peers(site, name, node):
    """The addresses of the nodes that this node reaches through the tunnel."""
    others = [entry for other, entry in site["nodes"].items() if other != name]
    addresses = {entry["address"] for entry in others if is_remote(node) or is_remote(entry)}
    if not addresses:
        pytest.skip("the cluster has no remote node")
    return addresses


def test_the_tunnel_has_exactly_its_peers_and_starts_at_boot(host, peers):
    lines = host.check_output("wg show %s allowed-ips", wireguard.INTERFACE).splitlines()
    actual = {line.split()[-1].removesuffix("/32") for line in lines}
    assert actual == peers, f"the peers are {', '.join(sorted(actual)) or 'missing'}"
    assert host.service(wireguard.UNIT).is_enabled, f"{wireguard.UNIT} is not enabled"


def test_packets_to_peers_have_the_address_of_the_node(host, node, peers):
    for peer in peers:
        route = host.check_output("ip route get %s", peer).splitlines()[0]
        assert f"dev {wireguard.INTERFACE} src {node['address']} " in route, f"the route is {route}"
