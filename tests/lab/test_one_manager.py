"""Two boards of which one is the only manager: a backup that stops a worker's service, and cards that burn."""

import json

import pytest
from lab_cluster import Cluster, failed

from rpiomega_lab import household

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("restic")]
CONSUL = (
    "CONSUL_HTTP_TOKEN=$(cat /etc/rpiomega/secrets/consul/management.token) "
    "docker exec -e CONSUL_HTTP_TOKEN rpiomega-consul consul kv {}"
)
CREATE = (
    "sudo docker service create -q --name wiki --constraint node.hostname=={node} --replicas 1"
    " --container-label rpiomega.backup=stop --mount type=volume,source=wiki,target=/data --stop-grace-period 2s"
    " python:3-slim sh -c 'echo text > /data/page; sleep 1000000'"
)
LOOK = "sudo docker service ls --filter name=wiki --format '{{.Replicas}}'"


def saved_cluster(lab, manager):
    """Return a cluster of two with the household stack, a key in Consul, a backup and a kit; `manager`: that node."""
    cluster = Cluster(lab)
    roles = {name: ["manager" if name == manager else "worker"] for name in cluster.names}
    roles[cluster.master].insert(0, "master")
    cluster.edit_site(nodes={name: {"roles": own} for name, own in roles.items()})
    cluster.set_up().deploy(manager=manager)
    cluster.on(cluster.master, CONSUL.format("put home/light on"))
    cluster.id = cluster.swarm_id(manager)
    cluster.must("backup", "now")
    cluster.must("backup", "kit", "--out", cluster.kit)
    return cluster


def assert_same_cluster(cluster, manager, worker):
    assert cluster.swarm_id(manager) == cluster.id
    assert set(cluster.swarm_nodes(manager)) == {f"{manager} Ready Active Reachable", f"{worker} Ready Active"}
    assert cluster.on(cluster.master, CONSUL.format("get home/light")) == "on"
    household.check(cluster.lab)
    assert failed(cluster.apply()) == {}
    cluster.assert_converged()


@pytest.fixture(scope="module")
def cluster(make_lab):
    """The master is the only manager."""
    return saved_cluster(make_lab("onemanager", 2, b2=True), "rpiomega-master")


@pytest.fixture(scope="module")
def wiki(cluster, wait):
    """The cluster with a service on its worker that asks for the mode `stop`."""
    cluster.node = cluster.names[1]
    cluster.on_master(CREATE.format(node=cluster.node))
    wait("the service", 120, lambda: cluster.on_master(LOOK).strip() == "1/1")
    return cluster


def test_the_backup_of_a_worker_stops_its_service_and_starts_it_again(wiki, wait):
    result = json.loads(wiki.must("backup", "now", wiki.node, "--json", timeout=900))["results"][wiki.node]
    saved = next(group for group in result["groups"] if group["name"] == "volume:wiki")
    assert saved["ok"], saved
    assert (saved["mode"], saved["stopped"]) == ("stop", ["wiki"])
    assert f"wiki stopped for {saved['stopped_seconds']:.1f} s" in wiki.rpiomega("backup", "status").stdout
    wait("the service again", 60, lambda: wiki.on_master(LOOK).strip() == "1/1")


def test_a_backup_that_is_killed_meanwhile_leaves_the_service_running(wiki, wait):
    wiki.on(wiki.node, "systemctl start --no-block rpiomega-backup")
    wait("the service to be stopped", 300, lambda: wiki.on_master(LOOK).strip() == "0/0")
    wiki.on(wiki.node, "systemctl kill -s KILL rpiomega-backup")
    wait("the service again", 90, lambda: wiki.on_master(LOOK).strip() == "1/1")


def test_the_card_burns_of_a_master_that_is_the_only_manager(cluster):
    """It was Consul's only server, too, and a worker is left."""
    cluster.must("backup", "now", cluster.master)
    cluster.new_cards(cluster.master)
    cluster.must("replace", cluster.master, "--from", cluster.kit, *cluster.admin_key, "--yes", timeout=2400)
    assert_same_cluster(cluster, *cluster.names)


def test_all_cards_burn_of_a_cluster_whose_master_is_a_worker(make_lab):
    """The swarm comes from another board's backup than Consul. This lab takes the place of the first."""
    cluster = saved_cluster(make_lab("onemanager", 2, b2=True), "rpiomega-2")
    cluster.new_cards(*cluster.names)
    cluster.forget_host_keys(*cluster.names)
    cluster.lab.site_file.unlink()
    cluster.must("restore", "cluster", "--from", cluster.kit, *cluster.admin_key, timeout=2400)
    assert_same_cluster(cluster, *reversed(cluster.names))
