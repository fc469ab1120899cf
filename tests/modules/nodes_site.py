"""A formed swarm for tests of `swarm.nodes_managed`: three managers, a worker, and a daemon outside, pi9."""

import copy
from concurrent.futures import ThreadPoolExecutor

import pytest
from dockerds import Dockerds
from swarm_catalog import Catalog
from swarm_site import Site, until

from omega.cluster.consul import client as consul_client
from omega.cluster.swarm import tokens
from omega.cluster.swarm.api import Engine
from omega.cluster.swarm.nodes import run as nodes_run
from omega.cluster.swarm.record import NODES, SwarmStore

ROLES = {"pi1": "manager", "pi2": "manager", "pi3": "manager", "pi4": "worker"}
MANAGERS = ["pi1", "pi2", "pi3"]
UNKNOWN = "pi9"


# Test files import these fixtures, and `consul` and `kv` of swarm_site, by assignment.


@pytest.fixture(scope="module")
def formed(consul, tmp_path_factory):
    """A Site whose nodes are in the swarm and alive in Consul's catalog."""
    with Dockerds([*ROLES, UNKNOWN]) as dockerds, Catalog(consul, dockerds) as catalog:
        site = Site(dockerds, ROLES, consul, tmp_path_factory.mktemp("site"))
        site.first, site.catalog = copy.deepcopy(site.pillar), catalog
        for name in ROLES:
            catalog.set(name)
        site.form()
        yield site


@pytest.fixture
def site(formed, kv):
    """The reconciled swarm of four: the site file as at first, all nodes active and without labels, no others."""
    site = formed
    site.pillar = copy.deepcopy(site.first)
    site.write_pillar()
    for name in ROLES:
        site.catalog.set(name)
    wipe(site, UNKNOWN)
    engine = Engine(site.dockerds["pi1"].base_url)
    for node in engine.nodes():
        if node.hostname not in ROLES or node.id != published(kv, node.hostname)["node_id"]:
            engine.api.remove_node(node.id, force=True)
        else:
            engine.update_node(node.id, lambda spec: {**spec, "Availability": "active", "Labels": {}})
    reconcile(site, "pi1")
    run_all(rotator(site, "pi1"))
    return site


def wipe(site, name):
    daemon = site.dockerds[name]
    if daemon.info()["LocalNodeState"] != "inactive":
        daemon.client(60).swarm.leave(force=True)


def published(kv, name):
    return kv.get(NODES + name).json()


def _manager_run(kind, site, name, **options):
    store = SwarmStore(consul_client.connect(site.consul_url, site.tokens[name]), name)
    return kind(Engine(site.dockerds[name].base_url), store, site.pillar["rpiomega"], **{"timeout": 5, **options})


def reconciler(site, name, **options):
    return _manager_run(nodes_run.Reconciler, site, name, **{"gather": 0, **options})


def publisher(site, name):
    return _manager_run(tokens.WorkerTokenPublisher, site, name)


def rotator(site, name, **options):
    return _manager_run(tokens.JoinTokenRotator, site, name, **options)


def run_all(*runs):
    """Execute the runs in parallel and assert that they succeed; return them, each with its `comment`."""
    with ThreadPoolExecutor(len(runs)) as pool:
        results = list(pool.map(lambda run: run.run(), runs))
    for run, (result, comment) in zip(runs, results):
        assert result is True, comment
        run.comment = comment
    return list(runs)


def reconcile(site, *names, **options):
    """Reconcile on these managers in parallel; return the run, or a list of the runs if there are several."""
    runs = run_all(*(reconciler(site, name, **options) for name in names))
    return runs[0] if len(runs) == 1 else runs


def join(site, name, hostname=None):
    """Join the swarm with the worker token, as anybody could who has it; returns the NodeID."""
    daemon = site.dockerds[name]
    token = Engine(site.dockerds["pi1"].base_url).worker_token()
    daemon.client(40).swarm.join([f"{site.dockerds['pi1'].address}:2377"], token, advertise_addr=daemon.address)
    engine = Engine(site.dockerds["pi1"].base_url)
    node_id = daemon.info()["NodeID"]
    until(lambda: [node for node in engine.nodes() if node.id == node_id and node.ready], 20, f"{name} to be ready")
    return node_id


def spec_of(site, name):
    """(availability, labels without our own) of a node, by hostname or NodeID."""
    node = Engine(site.dockerds["pi1"].base_url).find(name)
    return node.availability, {key: value for key, value in node.labels.items() if not key.startswith("rpiomega.")}


def label(site, name, availability="active", **labels):
    """Set labels manually, as an operator would."""
    engine = Engine(site.dockerds["pi1"].base_url)
    node = engine.find(name)
    engine.update_node(
        node.id, lambda spec: {**spec, "Availability": availability, "Labels": {**spec["Labels"], **labels}}
    )


def writes(site):
    return {name: [w for w in site.dockerds[name].writes() if "/swarm/leave" not in w] for name in ROLES}


def pi_url(site, name="pi1"):
    return site.dockerds[name].base_url
