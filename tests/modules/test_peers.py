"""Peer calls of several managers to a Salt master that has no worker pools, with a real Consul for their lock."""

from concurrent.futures import ThreadPoolExecutor

from omega.consul import lock as consul_lock
from omega.services import pinning
from omega.swarm.record import Store


def test_before_salt_3008_a_manager_calls_its_peers_only_while_it_has_the_lock(consul_server):
    def ask(name):
        def publish(names, *_arguments, **_options):
            return {names[0]: consul_lock.holder(consul_server.client(), pinning.PEER_LOCK)}

        module = {"__opts__": {"id": name}, "__pillar__": {}, "__salt__": {"publish.publish": publish}}
        module["__grains__"] = {"saltversioninfo": [3007, 8]}
        peers = pinning.Peers.of_minion(module, Store(consul_server.client(), name))
        return peers.call(["worker"], pinning.FIND, [])["worker"]

    managers = ["pi1", "pi2", "pi3"]
    with ThreadPoolExecutor() as pool:
        assert list(pool.map(ask, managers)) == managers
