"""Partial network faults: poor quality and blocked ports."""

import json
import time

import pytest
from cluster import documents, failures
from nodes import Failed, Unsupported
from test_swarm import leave, up

MEAN, JITTER, LOSS = 0.3, 0.2, 0.1
SECONDS = 150


def test_f19_poor_wifi_quality(fault, cluster):
    """300 +- 200 ms delay and 10 % loss on packets from other nodes."""
    try:
        fault.weather(MEAN, JITTER, LOSS, SECONDS + 60)
    except Unsupported as error:
        pytest.skip(str(error))
    fault.begins(f"{MEAN * 1000:.0f} +- {JITTER * 1000:.0f} ms and {LOSS:.0%} loss between all nodes for {SECONDS} s")
    leaders, demoted = [], []
    job = fault.holder(cluster.managers[1], "rpiomega/swarm/faults/lock", hold=SECONDS)
    other = fault.holder(cluster.managers[2], "rpiomega/swarm/faults/lock", hold=5, wait=SECONDS)
    run = cluster.later(cluster.master, "salt --out=json --hide-timeout '*' state.apply swarm")
    while fault.since() < SECONDS:
        leader = cluster.consul_leader()
        leaders += [leader] if leader and leader not in leaders[-1:] else []
        demoted += [
            one["name"] for one in _listed(cluster) if one["role"] != "manager" and one["name"] in cluster.managers
        ]
        time.sleep(3)
    holders = [line["event"] for line in job.lines() + other.lines() if line["event"] == "held"]
    fault.measured |= {"holders of the lock": len(holders), "leaders of Consul": len(leaders)}
    # At most one change of either in that time.
    assert 1 <= len(holders) <= 2, job.read() + other.read()
    assert len(leaders) <= 2, leaders
    assert demoted == []
    # On this network an apply may fail, but must give a cause (I6); a minion's return may be lost.
    returned = documents(run.result(fault.timeout).out)
    assert set(returned) == set(cluster.names)
    cluster.applied.append({"test": False, "seconds": fault.since(), "returned": returned})
    fault.measured["successful applies"] = f"{len(returned) - len(failures(returned))} of {len(returned)} nodes"
    fault.heal()
    fault.recovers("the cluster to be whole", lambda: not cluster.problems())
    fault.seconds = round(fault.since() - SECONDS, 1)
    cluster.wait_salt(cluster.names)
    cluster.must_apply(sls="swarm")


def _listed(cluster):
    try:
        return cluster.nodes_seen()
    except Failed:
        return []


def test_f20_a_blocked_port_is_reported_with_its_peer(fault, cluster):
    node = cluster.workers[0]
    leave(fault, cluster, node)
    for port in (2377, 7946):
        fault.begins(f"{port}/tcp of every manager blocked for {node}, which wants to join")
        for manager in cluster.managers:
            fault.rule(node, f"OUTPUT -d {cluster.address(manager)} -p tcp --dport {port} -j DROP")
        result = cluster.member(node, 'timeouts={"join": 5}')
        took = fault.since()
        assert result["result"] is False
        for manager in cluster.managers:
            assert f"{cluster.address(manager)}:{port}/tcp" in result["comment"], result["comment"]
        assert took < fault.timeout, f"{took:.0f} s"
        fault.measured[f"{port} named after, s"] = round(took, 1)
        fault.join_network_again()
    fault.seconds = fault.measured["2377 named after, s"]
    assert cluster.member(node)["result"] is True
    cluster.wait("the node to be ready", 30, lambda: node in [one["name"] for one in cluster.nodes_seen() if up(one)])
    fault.begins(f"4789/udp into {node} blocked")
    fault.block(node, "udp", 4789)
    said = cluster.rpiomega("doctor", "--json", check=False).stdout
    found = json.loads(said)["findings"]
    named = {one["node"] for one in found if one["check"] == "port" and f"{node} at 4789/udp" in one["message"]}
    assert named == {name for name in cluster.names if name != node}, found
    fault.measured["4789 named by doctor, with source and peer"] = f"{len(named)} times"
