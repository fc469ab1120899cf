"""Checks of the state `alerts`."""

import json

import pytest


@pytest.fixture
def monitoring(site, node, name):
    """The section `monitoring`, on the node that sends the alerts."""
    settings = site["monitoring"]
    is_monitor = settings["node"] == name if settings["node"] else "master" in node["roles"]
    if not (is_monitor and (settings["heartbeat"] or any(settings["alerts"].values()))):
        pytest.skip("only the monitoring node of a site with receivers sends alerts")
    return settings


def get(host, url):
    script = "import sys, urllib.request; print(urllib.request.urlopen(sys.argv[1], timeout=30).read().decode())"
    result = host.run("no_proxy='*' python3 -I -c %s %s", script, url)
    assert result.rc == 0, f"{url} does not respond"
    return json.loads(result.stdout)


def test_alertmanager_runs_with_every_receiver(host, monitoring):
    assert host.service("rpiomega-alertmanager").is_enabled, "rpiomega-alertmanager is not enabled"
    loaded = {receiver["name"] for receiver in get(host, f"http://{monitoring['alertmanager']}/api/v2/receivers")}
    desired = {**monitoring["alerts"], "heartbeat": monitoring["heartbeat"]}
    missing = [receiver for receiver, settings in desired.items() if settings and receiver not in loaded]
    assert not missing, f"Alertmanager lacks the receivers {', '.join(missing)}"


def test_prometheus_evaluates_the_alert_rules(host, monitoring):
    if not monitoring["history"]:
        pytest.skip("the site has monitoring.history: false")
    groups = get(host, f"http://{monitoring['prometheus']}/api/v1/rules")["data"]["groups"]
    rules = [rule for group in groups if group["name"] == "rpiomega" for rule in group["rules"]]
    assert rules, "Prometheus has not loaded the rules"
    errors = [f"{rule['name']}: {rule['lastError']}" for rule in rules if rule.get("lastError")]
    assert not errors, errors[0]
