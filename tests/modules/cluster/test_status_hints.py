"""Follows the hints of `rpiomega status` on real Docker daemons, in the situations that produce them."""

import dataclasses
import re
import subprocess
from dataclasses import replace

import pytest
from dockerds import Dockerds, missing
from swarm_site import until

from omega.agent import api
from omega.agent.board import Board
from omega.health.facts.consul import ConsulStatus
from omega.health.facts.model import NodeFacts
from omega.health.facts.swarm import Engine, swarm_node, swarm_status
from rpiomega.health.status import evaluate, view
from rpiomega.site.schema import Site

pytestmark = [pytest.mark.long, pytest.mark.skipif(bool(missing()), reason=missing() or "runs")]
NAMES = ("pi1", "pi2", "pi3")


@pytest.fixture(scope="module")
def dockerds():
    with Dockerds(list(NAMES)) as started:
        yield started


@pytest.fixture
def formed(dockerds):
    """A swarm of three managers."""
    dockerds.forget_swarm()
    init(dockerds["pi1"])
    token = dockerds["pi1"].client().swarm.attrs["JoinTokens"]["Manager"]
    for name in NAMES[1:]:
        dockerds[name].client(60).swarm.join([dockerds["pi1"].address], token, advertise_addr=dockerds[name].address)
    until(lambda: len(reachable(dockerds)) == 3, 60, "three managers")
    return dockerds


def init(daemon):
    """Make a swarm of one manager, whose heartbeats end soon."""
    daemon.client(60).swarm.init(advertise_addr=daemon.address, dispatcher_heartbeat_period=1_000_000_000)


def listed(dockerds):
    """The swarm's nodes, as `status` reads them on pi1 after an apply."""
    return [replace(swarm_node(node), vouched=True) for node in dockerds["pi1"].client().api.nodes()]


def reachable(dockerds):
    return [node for node in listed(dockerds) if node.reachable]


def drained(dockerds):
    nodes = dockerds["pi1"].client().api.nodes()
    return [node["Description"]["Hostname"] for node in nodes if node["Spec"]["Availability"] == "drain"]


def findings(dockerds, names=NAMES, **changed):
    """Return check -> finding of `status` with these nodes in the site; `changed` are swarm facts of one node."""
    facts = {}
    for name in names:
        info = {"Swarm": {"LocalNodeState": "inactive"}}
        if dockerds[name].dockerd.poll() is None:
            info = dockerds[name].client().info()
        swarm = dataclasses.replace(swarm_status(Engine(info)), **changed.get(name, {}))
        nodes = listed(dockerds) if name == "pi1" else []
        services = {"salt-minion": True, "salt-master": True}
        consul = ConsulStatus(record={"state": "ready", "cluster_id": swarm.cluster_id} if name == "pi1" else {})
        facts[name] = NodeFacts(swarm=swarm, nodes=nodes, consul=consul, services=services)
    roles = {name: ["manager", *(["master"] if name == "pi1" else [])] for name in names}
    nodes = {name: {"name": name, "address": dockerds[name].address, "roles": roles[name]} for name in names}
    site = Site.model_validate({"cluster": "omega", "nodes": nodes})
    # No agent of Consul runs here.
    return {found.check: found for found in evaluate.evaluate(view.compose(site, facts, {})) if found.check != "consul"}


def do(daemon, hint, pattern):
    """Run the docker command that `pattern` finds in a hint on a daemon; it must succeed."""
    command = re.search(pattern, hint)[0].replace("sudo ", "").replace("docker ", f"docker -H {daemon.base_url} ")
    done = subprocess.run(["sh", "-ec", command], capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, f"{command}: {done.stderr}"


REMOVE = r"(docker node demote \S+ && )?docker node rm [a-z0-9]+"
DRAIN = r"docker node update --availability drain [a-z0-9]+"


def test_a_manager_of_another_swarm_leaves_it(dockerds):
    dockerds.forget_swarm()
    for name in ("pi1", "pi2"):
        init(dockerds[name])
    found = findings(dockerds, ("pi1", "pi2"))["split-swarm"]
    assert found.node == "pi2"
    do(dockerds["pi2"], found.hint, r"sudo docker swarm leave [a-z-]+")
    assert dockerds["pi2"].info()["LocalNodeState"] == "inactive"
    assert "split-swarm" not in findings(dockerds, ("pi1", "pi2"))


def test_a_leaderless_manager_is_not_reported_as_a_dead_engine(formed, monkeypatch):
    leader = next(node.name for node in listed(formed) if node.leader)
    follower = next(name for name in NAMES if name != leader)
    formed[leader].unplug()
    try:
        monkeypatch.setattr(api, "DOCKER", str(formed[follower].socket))
        info, error = api.docker_info(Board("/"))
        assert not error and info["Swarm"]["ControlAvailable"]
    finally:
        formed[leader].plug()
    until(lambda: len(reachable(formed)) == 3, 90, "three managers again")


def test_an_old_entry_of_a_manager_is_removed(formed):
    formed["pi3"].wipe()
    until(lambda: any(node.state == "down" for node in listed(formed)), 60, "the old entry to be down")
    do(formed["pi1"], findings(formed)["stale-node"].hint, REMOVE)
    assert {node.name for node in listed(formed)} == {"pi1", "pi2"}


def test_a_duplicate_node_is_drained_and_removed_once_it_is_down(formed):
    found = findings(formed, pi3={"node_id": "another"})["duplicate-node"]
    do(formed["pi1"], found.hint, DRAIN)
    assert drained(formed) == ["pi3"]
    formed["pi3"].stop()
    until(lambda: any(node.state == "down" for node in listed(formed)), 60, "it to be down")
    do(formed["pi1"], found.hint, REMOVE)
    assert {node.name for node in listed(formed)} == {"pi1", "pi2"}


def test_a_node_that_the_site_does_not_know_is_drained(formed):
    do(formed["pi1"], findings(formed, ("pi1", "pi2"))["unknown-node"].hint, DRAIN)
    assert drained(formed) == ["pi3"]
