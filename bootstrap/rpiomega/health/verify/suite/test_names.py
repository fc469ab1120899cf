"""Checks of the state `names`."""

import json

import pytest

from omega.core import routes

pytestmark = pytest.mark.hint("on {node}: sudo journalctl -u rpiomega-names")


@pytest.fixture(scope="module")
def local_names(host, site, node):
    """The .local names of the swarm's services."""
    if not site["ingress"]["address"] or "manager" not in node["roles"]:
        pytest.skip("only the managers of a site with ingress.address publish names")
    command = "docker service ls --quiet | xargs --no-run-if-empty docker service inspect --format '{{json .Spec}}'"
    specs = map(json.loads, host.check_output(command).splitlines())
    return sorted({name for spec in specs for name in routes.hosts(spec) if name.endswith(".local")})


def test_each_local_name_resolves_to_the_ingress_address(host, site, local_names):
    assert host.service("rpiomega-names").is_running, "rpiomega-names is not running"
    for name in local_names:
        answer = host.run("avahi-resolve -4 --name %s", name).stdout.split()[1:]
        assert answer == [site["ingress"]["address"]], f"{name} resolves to {' '.join(answer) or 'nothing'}"


def test_each_local_name_has_a_valid_certificate(host, node, local_names):
    if host.check_output("docker node inspect self --format '{{.Spec.Availability}}'") == "drain":
        pytest.skip("the node is drained")
    command = "curl -sS -o /dev/null --max-time 30 --cacert /etc/rpiomega/local-ca/root.pem --resolve %s %s"
    for name in local_names:
        result = host.run(command, f"{name}:443:{node['address']}", f"https://{name}/")
        assert result.rc == 0, f"{name}: {result.stderr.strip()}"
