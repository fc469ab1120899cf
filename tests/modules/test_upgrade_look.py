"""What managers say to an upgrade, with real engines and a real Consul: what is sound, and what rests."""

import life_site
import pytest
import swarm_site
from dockerds import missing
from swarm_site import until

from omega.swarm.api import Engine
from omega.upgrade import facts, overlay

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(bool(missing()), reason=missing() or "runs")]
consul, formed, life = swarm_site.consul, life_site.formed, life_site.life


def test_a_manager_describes_the_swarm_and_itself(life):
    life.create("web", 2)
    seen = life.minion.call("upgrade.cluster")
    assert seen["services"]["web"] == [2, 2]
    assert [(node["manager"], node["reachable"], node["ready"], node["resting"]) for node in seen["nodes"]] == [
        (True, True, True, "")
    ] * 3
    life.minion.call("swarm.drain", "pi3", reason="a new fan")
    resting = {node["name"]: node["resting"] for node in life.minion.call("upgrade.cluster")["nodes"]}
    assert resting == {"pi1": "", "pi2": "", "pi3": "a new fan"}
    life.minion.call("swarm.undrain", "pi3")


def test_a_manager_tries_the_published_ports_of_a_node(life):
    listens = life_site.PORT + 1  # of the first task that answers
    life.create("web", 1, on="pi2", web=True, port=listens)
    life.create("deaf", 1, on="pi2", port=9000)
    addresses = {node.hostname: node.address for node in life.engine.nodes()}
    found = {name: life.minion.call("upgrade.ports", name, addresses[name]) for name in ("pi2", "pi3")}
    assert found["pi2"] == {"answering": {str(listens): "web"}, "silent": {"9000": "deaf"}}
    assert found["pi3"] == {"answering": {}, "silent": {}}


def test_each_node_knows_the_tasks_in_the_overlay_networks_of_its_containers(life):
    with life.overlay("inner") as network:
        life.create("everywhere", global_=True, network=network)
        life.create("elsewhere", 1, on="pi2")
        tasks = life.minion.call("upgrade.tasks")
        assert set(tasks) == {network}
        assert list(tasks[network].values()) == ["everywhere"] * 3
        for name in ("pi1", "pi2", "pi3"):
            engine = Engine(life.site.dockerds[name].base_url)
            until(lambda engine=engine: not overlay.missing(tasks, overlay.known(engine)), 30, f"{name} to know them")
            assert set(overlay.known(engine)) == {network}
    assert overlay.missing(tasks, {network: []}) == ["everywhere"]


def test_a_manager_without_a_leader_is_not_sound(life, consul):
    def unhealthy():
        return facts.unhealthy(life.engine, consul.client(), consul.name, swarm=True)

    assert unhealthy() == ""
    for name in ("pi2", "pi3"):
        life.site.dockerds[name].stop()
    until(lambda: "no leader" in unhealthy(), 60, "the loss of the leader to be seen")
    for name in ("pi2", "pi3"):
        life.site.dockerds[name].start()
    until(lambda: unhealthy() == "", 60, "a leader")
