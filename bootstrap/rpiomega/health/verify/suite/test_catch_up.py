"""Checks of the state `catch_up`."""

import pytest


def test_the_node_catches_up_after_an_absence(host):
    timer = host.service("rpiomega-catch-up.timer")
    assert timer.is_running, f"{timer.name} is not running"
    assert timer.is_enabled, f"{timer.name} is not enabled"
    keys = "/etc/systemd/system/multi-user.target.wants/rpiomega-catch-up-keys.service"
    assert host.file(keys).exists, "revoked SSH keys are not removed at boot"


def test_returning_nodes_are_told_what_was_applied(host, site, node):
    if not {"master", "manager"} & set(node["roles"]):
        pytest.skip("only the master and the managers answer")
    connection = f"/dev/tcp/{node['address']}/{site['catch_up']['port']}"
    answer = host.run("timeout 30 bash -c %s", f"cat < {connection}").stdout
    assert answer, "rpiomega-revisions.socket does not answer"
    assert answer == host.file(site["catch_up"]["record"]).content_string, "the answer is not this node's record"
