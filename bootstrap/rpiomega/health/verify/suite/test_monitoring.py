"""Checks of the state `monitoring`."""

import json

import pytest

MAX_AGE = 120  # seconds; the collector rewrites its file every 15 s
FETCH = "import http.client as h, sys; c = h.HTTPConnection(sys.argv[1], timeout=20); c.request('GET', sys.argv[2])"


def test_the_exporter_runs_only_if_configured(host, site):
    service = host.service("rpiomega-node-exporter")
    configured = bool(site["monitoring"]["node"]) and site["monitoring"]["history"]
    assert service.is_running == configured, f"rpiomega-node-exporter is {'not ' if configured else 'still '}running"
    assert not configured or service.is_enabled, "rpiomega-node-exporter is not enabled"


@pytest.mark.hint("on {node}: sudo journalctl -u rpiomega-consul-health")
def test_the_metrics_of_the_node_are_current(host, site):
    if not site["monitoring"]["node"]:
        pytest.skip("the site has no section monitoring")
    path = f"{site['monitoring']['text_dir']}/rpiomega.prom"
    assert host.run("find %s -newermt %s", path, f"-{MAX_AGE} seconds").stdout, f"{path} is missing or outdated"


@pytest.mark.hint("rpiomega apply; if that does not help, on {node}: sudo journalctl -u rpiomega-prometheus")
def test_prometheus_scrapes_exactly_the_nodes_of_the_site(host, site, name):
    if site["monitoring"]["node"] != name or not site["monitoring"]["history"]:
        pytest.skip("this node runs no Prometheus")
    script = f"{FETCH}; sys.stdout.buffer.write(c.getresponse().read())"
    result = host.run("python3 -I -c %s %s /api/v1/targets", script, site["monitoring"]["prometheus"])
    assert result.rc == 0, "Prometheus is not responding"
    targets = {target["labels"]["node"]: target for target in json.loads(result.stdout)["data"]["activeTargets"]}
    assert set(targets) == set(site["nodes"]), f"Prometheus scrapes {', '.join(sorted(targets))}"
    # A target's health is "unknown" until its first scrape.
    errors = [f"{node}: {target['lastError']}" for node, target in targets.items() if target["health"] == "down"]
    assert not errors, "; ".join(errors)
