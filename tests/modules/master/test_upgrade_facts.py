"""The facts and probes of an upgrade, with real Docker Engines and a real Consul."""

import pytest
import services_site
import swarm_site
from dockerds import missing
from swarm_site import until

from omega.cluster.swarm.api import Engine
from omega.master.upgrade import facts, overlay

pytestmark = [pytest.mark.long, pytest.mark.skipif(bool(missing()), reason=missing() or "runs")]
consul, formed, swarm = swarm_site.consul, services_site.formed, services_site.swarm


def test_a_manager_probes_the_published_ports_of_a_node(swarm):
    port = services_site.PORT + 1  # the first web task listens on it
    swarm.create("web", 1, on="pi2", web=True, port=port)
    swarm.create("unresponsive", 1, on="pi2", port=9000)
    addresses = {node.hostname: node.address for node in swarm.engine.nodes()}
    probed = {name: swarm.minion.call("upgrade.probe_ports", name, addresses[name]) for name in ("pi2", "pi3")}
    assert probed["pi2"] == {"open": {str(port): "web"}, "closed": {"9000": "unresponsive"}}
    assert probed["pi3"] == {"open": {}, "closed": {}}


def test_each_node_knows_the_tasks_in_the_overlay_networks_of_its_containers(swarm):
    with swarm.overlay("inner") as network:
        swarm.create("everywhere", global_=True, network=network)
        swarm.create("elsewhere", 1, on="pi2")
        tasks = swarm.minion.call("upgrade.overlay_tasks")
        assert set(tasks) == {network}
        assert list(tasks[network].values()) == ["everywhere"] * 3
        for name in ("pi1", "pi2", "pi3"):
            engine = Engine(swarm.site.dockerds[name].base_url)
            until(
                lambda engine=engine: not overlay.unresolved_services(tasks, overlay.endpoints(engine)),
                30,
                f"{name} to know them",
            )
            assert set(overlay.endpoints(engine)) == {network}
    assert overlay.unresolved_services(tasks, {network: []}) == ["everywhere"]


def test_a_manager_without_a_leader_is_unhealthy(swarm, consul):
    def problem():
        return facts.health_problem(swarm.engine, consul.client(), consul.name, swarm=True)

    assert problem() == ""
    for name in ("pi2", "pi3"):
        swarm.site.dockerds[name].stop()
    until(lambda: "no leader" in problem(), 60, "the loss of the leader")
    for name in ("pi2", "pi3"):
        swarm.site.dockerds[name].start()
    until(lambda: problem() == "", 60, "a leader")
