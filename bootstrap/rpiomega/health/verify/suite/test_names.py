"""Checks of the state `names`."""

import json

import pytest

from omega.apps.address.local_names import of_service
from omega.system import routes
from rpiomega.health.verify.suite.desired import is_remote

pytestmark = pytest.mark.hint("on {node}: sudo journalctl -u rpiomega-names")
# Prints the address of NAME.local, which is at the end of the response (RFC 1035, 4.1).
QUERY = r"""
import socket, sys
channel, name = socket.socket(type=socket.SOCK_DGRAM), sys.argv[2].encode()
channel.settimeout(20)
question = bytes([len(name)]) + name + b"\5local\0\0\1\0\1"
channel.sendto(bytes.fromhex("0001 0100 0001 0000 0000 0000") + question, (sys.argv[1], 53))
response = channel.recv(512)
print(socket.inet_ntoa(response[-4:]) if response[7] else "")
"""


@pytest.fixture(scope="module")
def local_names(host, site, node):
    """The .local names of the swarm's services, with their addresses."""
    if not site["ingress"]["address"] or "manager" not in node["roles"]:
        pytest.skip("only the managers of a site with ingress.address publish names")
    command = "docker service ls --quiet | xargs --no-run-if-empty docker service inspect --format '{{json .Spec}}'"
    addresses = {}
    specs = [json.loads(line) for line in host.check_output(command).splitlines()]
    for spec in specs:
        address = of_service(spec, specs) or site["ingress"]["address"]
        addresses |= {name: address for name in routes.hosts(spec) if name.endswith(".local")}
    return addresses


def test_each_local_name_resolves_to_its_address(host, local_names):
    assert host.service("rpiomega-names").is_running, "rpiomega-names is not running"
    for name, address in local_names.items():
        answer = host.run("avahi-resolve -4 --name %s", name).stdout.split()[1:]
        assert answer == [address], f"{name} resolves to {' '.join(answer) or 'nothing'}"


def test_each_local_name_has_a_valid_certificate(host, node, local_names):
    if host.check_output("docker node inspect self --format '{{.Spec.Availability}}'") == "drain":
        pytest.skip("the node is drained")
    command = "curl -sS -o /dev/null --max-time 30 --cacert /etc/rpiomega/local-ca/root.pem --connect-to %s %s"
    for name in local_names:
        result = host.run(command, f"::{node['address']}:{routes.PUBLISHED_PORTS[443]}", f"https://{name}/")
        assert result.rc == 0, f"{name}: {result.stderr.strip()}"


@pytest.mark.hint("rpiomega apply; then on {node}: sudo journalctl -u rpiomega-resolver")
def test_the_resolver_of_the_apps_knows_the_local_names(host, site, node):
    if not (site["ingress"]["address"] and site["firewall"]["enabled"]) or is_remote(node):
        pytest.skip("only nodes at home with the firewall and an ingress have a resolver")
    answer = host.run("python3 -I -c %s %s %s", QUERY, site["names"]["resolver"], site["cluster"]).stdout.strip()
    assert answer == site["ingress"]["address"], f"{site['cluster']}.local resolves to {answer or 'nothing'}"
