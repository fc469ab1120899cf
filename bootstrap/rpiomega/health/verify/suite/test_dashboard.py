"""Checks of the state `dashboard`."""

import pytest

pytestmark = pytest.mark.hint("rpiomega apply; then on {node}: sudo journalctl -u rpiomega-dashboard")


def test_the_dashboard_answers_and_is_private_unless_configured_otherwise(host, site, node):
    if not site["ingress"]["address"]:
        pytest.skip("the site has no ingress.address")
    assert host.service("rpiomega-facts.socket").is_running, "rpiomega-facts.socket is not running"
    if "manager" in node["roles"]:
        command = "curl -s --noproxy '*' -o /dev/null -w '%%{http_code}' --max-time 120 -H %s %s"
        url = f"http://{node['address']}:{site['dashboard']['port']}/"
        status = host.run(command, f"Host: {site['cluster']}.local", url).stdout
        assert status == ("200" if site["ingress"]["dashboard"] == "public" else "401"), f"{url} returns {status}"
