"""Checks of the state `keepalived`."""

import pytest


@pytest.fixture
def address(site, node):
    """The ingress address."""
    if not site["ingress"]["address"] or "manager" not in node["roles"]:
        pytest.skip("only the managers of a site with ingress.address run keepalived")
    return site["ingress"]["address"]


def test_keepalived_runs_and_starts_at_boot(host, address):
    service = host.service("rpiomega-keepalived")
    assert service.is_running, "rpiomega-keepalived is not running"
    assert service.is_enabled, "rpiomega-keepalived is not enabled"


@pytest.mark.hint("on the managers: sudo journalctl -u rpiomega-keepalived -u rpiomega-ingress-ports")
def test_the_ingress_address_responds(host, address):
    command = "curl --fail --silent --show-error --output /dev/null --max-time 30 %s"
    result = host.run(command, f"http://{address}/ping")
    assert result.rc == 0, result.stderr.strip()
