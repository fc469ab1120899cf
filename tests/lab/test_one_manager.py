"""Two boards of which one is the only manager: cards that burn."""

import pytest
from lab_cluster import Cluster, failed

from rpiomega_lab import household

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("restic")]
CONSUL = (
    "CONSUL_HTTP_TOKEN=$(cat /etc/rpiomega/secrets/consul/management.token) "
    "docker exec -e CONSUL_HTTP_TOKEN rpiomega-consul consul kv {}"
)


def saved_cluster(lab, manager):
    """Return a cluster of two with the household, a key in Consul, a backup and a kit; `manager`: that node."""
    cluster = Cluster(lab)
    roles = {name: ["manager" if name == manager else "worker"] for name in cluster.names}
    roles[cluster.master].insert(0, "master")
    cluster.edit_site(nodes={name: {"roles": own} for name, own in roles.items()})
    cluster.set_up().deploy(manager)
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
    return saved_cluster(make_lab("onemanager", 2, b2=True, salt="pip"), "rpiomega-master")


def test_the_card_burns_of_a_master_that_is_the_only_manager(cluster):
    """It was Consul's only server, too, and a worker is left."""
    cluster.must("backup", "now", cluster.master)
    cluster.new_cards(cluster.master)
    cluster.must("replace", cluster.master, "--from", cluster.kit, *cluster.admin_key, "--yes", timeout=2400)
    assert_same_cluster(cluster, *cluster.names)


def test_all_cards_burn_of_a_cluster_whose_master_is_a_worker(make_lab):
    """The swarm comes from another board's backup than Consul. This lab takes the place of the first."""
    cluster = saved_cluster(make_lab("onemanager", 2, b2=True, salt="pip"), "rpiomega-2")
    cluster.new_cards(*cluster.names)
    cluster.forget_host_keys(*cluster.names)
    cluster.lab.site_file.unlink()
    cluster.must("restore", "cluster", "--from", cluster.kit, *cluster.admin_key, timeout=2400)
    assert_same_cluster(cluster, *reversed(cluster.names))
