"""Checks of the state `swarm`: every node in its role, in the one swarm the record names."""

import json

import pytest

from omega.system import dockerd


@pytest.fixture(autouse=True)
def _enabled(site):
    if not site["swarm"]["enabled"]:
        pytest.skip("the site has swarm.enabled: false")


@pytest.fixture
def record(consul):
    """The permanent record of the swarm, as Consul keeps it."""
    return json.loads(consul("kv get rpiomega/swarm/record"))


@pytest.fixture
def node_list(host, node):
    """The swarm's nodes as this manager lists them."""
    if "manager" not in node["roles"]:
        pytest.skip("only managers list the nodes")
    result = host.run("docker node ls --format '{{json .}}'")
    assert result.rc == 0, f"cannot list the nodes: {result.stderr.strip()}"
    return [json.loads(line) for line in result.stdout.splitlines()]


def test_the_node_is_active_in_its_role(docker_info, node):
    swarm = docker_info["Swarm"]
    state = dockerd.swarm_state(swarm)
    assert state == "active", f"the swarm state is {state}"
    role = "manager" if swarm["ControlAvailable"] else "worker"
    assert swarm["ControlAvailable"] == ("manager" in node["roles"]), f"the node is a {role}"


def test_the_node_advertises_its_configured_address(docker_info, node):
    actual = docker_info["Swarm"]["NodeAddr"]
    assert actual == node["address"], f"the node advertises {actual or 'no address'}"


def test_the_swarm_matches_its_record_in_consul(record, docker_info, node):
    assert record["state"] == "ready", f"the record says {record['state']}"
    if "manager" in node["roles"]:
        actual = (docker_info["Swarm"].get("Cluster") or {}).get("ID", "none")
        assert actual == record["cluster_id"], f"the record names {record['cluster_id']}, its swarm is {actual}"


@pytest.mark.hint("rpiomega status: the problem is on the node that the cause names, not on {node}")
def test_a_manager_sees_every_node_ready(node_list, site):
    states = {row["Hostname"]: row["Status"] for row in node_list}
    cut_off = (
        row for row in node_list if row["Status"] == "Ready" and row["ManagerStatus"] not in ("", "Leader", "Reachable")
    )
    states.update({row["Hostname"]: row["ManagerStatus"] for row in cut_off})
    wrong = [f"{name} is {states.get(name, 'absent')}" for name in site["nodes"] if states.get(name) != "Ready"]
    assert wrong == [], ", ".join(wrong)


def test_the_swarm_has_no_unknown_nodes(node_list, site):
    names = [row["Hostname"] for row in node_list]
    wrong = [name for name in names if name not in site["nodes"] or names.count(name) > 1]
    assert wrong == [], f"too many entries: {', '.join(wrong)}"


def test_a_manager_sees_every_node_in_its_role(node_list, site):
    managers = {row["Hostname"] for row in node_list if row["ManagerStatus"]}
    expected = {name for name, entry in site["nodes"].items() if "manager" in entry["roles"]}
    assert managers == expected, f"the managers are {', '.join(sorted(managers))}"
