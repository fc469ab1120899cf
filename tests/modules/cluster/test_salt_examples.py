"""Each example of a `consul` or `swarm` function succeeds as it is written, with the nodes' own tokens.

Salt's loader and its parser of arguments, Consul with its ACLs, and the Docker daemons are real. Stand-ins: Salt's
transport is a loop over the target's nodes, and absolute paths lead into a temporary folder.
"""

import fnmatch
import functools
import inspect
import json
import re
import signal
import types
import uuid

import consul_server
import pytest
import salt.config
import salt.loader
import salt.utils.args
import salt_examples
import tiny_image
from consul_server import ConsulServer
from dockerds import Dockerds, missing
from swarm_catalog import Catalog
from swarm_site import ROOT, Site, until

import salt.minion
from omega.board.docker import engine as docker_engine
from omega.cluster.consul import client as consul_client
from omega.cluster.consul import engine_lock, recover
from omega.cluster.consul.agent import CONFIG_DIR, DATA_DIR
from omega.cluster.swarm.api import Engine
from omega.cluster.swarm.record import PREFIX, RECORD
from omega.system import consul_agent, layout

MASTER, MANAGER, WORKER = "rpiomega-master", "rpiomega-2", "rpiomega-4"
ROLES = {MASTER: "manager", MANAGER: "manager", "rpiomega-3": "manager", WORKER: "worker", "cloud-1": "worker"}
IMAGE = "rpiomega-test/consul:example"
NEED_DOCKER = ("swarm.", "consul.recover_peers")
EXAMPLES = salt_examples.all_examples()
needs_daemons = [pytest.mark.cluster, pytest.mark.skipif(bool(missing()), reason=missing() or "runs")]


class Cluster:
    """The nodes of ROLES. `values`: what a reader types for the examples' words in capitals."""

    def __init__(self, dockerds, consul, root, grains):
        self.dockerds, self.consul, self.grains = dockerds, consul, grains
        self.site = Site(dockerds, ROLES, consul, root)
        self.site.pillar["rpiomega"]["consul"] = {"image": IMAGE}
        self.site.set_node(MASTER, roles=["master", "manager"])
        self.files = root / "files"
        for folder in ("var/backups", "root", "var/lib/rpiomega/consul-snapshots"):  # as on a master
            (self.files / folder).mkdir(parents=True)
        self.values = {"MASTER": MASTER, "MANAGER": MANAGER, "NODE": MANAGER}
        self.settings = {}
        self.is_intact = False

    def functions(self, name, is_local=False):
        """Return the execution modules of a node whose owner has set no `consul.token`."""
        opts = salt.config.minion_config(str(self.site.root / name / "minion"), minion_id=name)
        del opts["consul.token"]
        pillar = self.site.pillar | self.site.secrets(name)
        if name == MASTER:
            pillar["rpiomega_secrets"]["management_token"] = self.consul.token
        opts.update(self.settings, pillar={} if is_local else pillar, grains={**self.grains, "id": name})
        opts["file_roots"] = {"base": [str(ROOT / "salt")]}
        (self.site.root / name / "root/var/cache/salt/minion").mkdir(parents=True, exist_ok=True)
        return salt.loader.minion_mods(opts, utils=salt.loader.utils(opts))

    def call(self, name, function, *words, is_local=False):
        """Return the result of a function, whose arguments are as on the command line."""
        loaded = self.functions(name, is_local)[function]
        words = [re.sub(r"^(\w+=)/", rf"\1{self.files}/", word) for word in words]
        args, kwargs = salt.minion.load_args_and_kwargs(loaded, salt.utils.args.parse_input(words, condition=True))
        if "secrets" in inspect.signature(loaded).parameters:
            kwargs["secrets"] = f"{self.files}{layout.SECRETS}"
        return loaded(*args, **kwargs)

    def fill_in(self, text):
        return re.sub(r"\b[A-Z][A-Z_]+\b", lambda word: str(self.values.get(word[0], word[0])), text)

    def run(self, example):
        """Return {node: result}. `salt-call` runs on the master; with --local, on NODE."""
        target = self.fill_in(example.target) or (self.values["NODE"] if example.is_local else MASTER)
        names = fnmatch.filter(ROLES, target)
        assert names, f"the tutorial's cluster has no node {target}"
        words = [self.fill_in(word) for word in example.arguments]
        return {name: self.call(name, example.function, *words, is_local=example.is_local) for name in names}

    def forget_own_keys(self):
        """Delete all keys but the cluster's, without the lock-delay of a session that ends."""
        client = self.consul.client()
        for entry in client.list(""):
            if not entry.key.startswith(PREFIX):
                client.delete(entry.key)

    def form_swarm(self):
        if self.is_intact:
            return
        for name, daemon in zip(ROLES, self.dockerds):
            self.site.pillar["rpiomega"]["nodes"].setdefault(name, {"address": daemon.address})
        self.site.restore()
        self.site.set_node(MASTER, roles=["master", "manager"])
        self.consul.client().delete(PREFIX, recurse=True)
        self.site.form()
        self.site.vouch()
        self.is_intact = True

    def switch_off(self, *names):
        self.is_intact = False
        for name in names:
            self.dockerds[name].stop(signal.SIGKILL)

    def engine(self, name=MASTER):
        return Engine(self.dockerds[name].base_url)


# -- the situations that the text around an example describes ----------------------------------------------------------


def elected(cluster, _monkeypatch):
    cluster.values["LEADER"] = cluster.call(MANAGER, "consul.elect", "service/leader")["leader"]


def locked(cluster, _monkeypatch):
    lease = cluster.call(MANAGER, "consul.lock", "jobs/backup", "lock_delay=0")
    cluster.values |= {"SESSION": lease["session"], "FENCE": lease["fence"]}


def with_snapshots(cluster, _monkeypatch):
    cluster.values["FILE"] = "daily.snap"
    for path in ("/var/backups/consul.snap", "/var/lib/rpiomega/consul-snapshots/daily.snap"):
        assert cluster.call(MASTER, "consul.snapshot_save", f"path={path}")["res"]


def with_a_token_file(cluster, _monkeypatch):
    (cluster.files / "root/consul.token").write_text(cluster.consul.token)


def with_the_image(cluster, _monkeypatch):
    repository, tag = IMAGE.split(":")
    api = cluster.dockerds["cloud-1"].client(timeout=60).api
    api.import_image_from_data(tiny_image.root(bin_consul="/bin/true"), repository, tag)


def in_maintenance(cluster, _monkeypatch):
    cluster.call(MASTER, "swarm.drain", "rpiomega-3")


def with_a_dead_worker(cluster, _monkeypatch):
    cluster.switch_off(WORKER)


def with_a_stolen_worker(cluster, _monkeypatch):
    cluster.is_intact = False
    del cluster.site.pillar["rpiomega"]["nodes"][WORKER]
    cluster.site.write_pillar()


def with_one_manager_left(cluster, monkeypatch):
    cluster.values["CLUSTER_ID"] = cluster.call(MANAGER, "swarm.info")["cluster_id"]
    monkeypatch.setattr(engine_lock, "restart_unhealthy", lambda *_: cluster.dockerds[MANAGER].restart())  # no systemd
    cluster.switch_off(MASTER, "rpiomega-3")
    until(lambda: cluster.engine(MANAGER).local().leaderless, 60, "the swarm to have no leader")


def with_an_unfinished_bootstrap(cluster, _monkeypatch):
    cluster.values["NODE"] = MASTER
    if cluster.dockerds[MASTER].dockerd.poll() is None:
        cluster.switch_off(MASTER)
    intent = {"state": "initializing", "by": MASTER, "fence": 1, "cluster_id": None, "at": ""}
    cluster.consul.client().put(RECORD, intent)


def with_one_consul_server_left(cluster, monkeypatch):
    """Run a server in the node's container, with a Raft configuration whose two other voters never answer."""
    daemon = cluster.dockerds[MANAGER]
    folder = daemon.root / f"consul-{uuid.uuid4().hex[:8]}"
    for name in ("config", "data"):
        (folder / name).mkdir(parents=True)
    socket = f"{DATA_DIR}/http.sock"
    config = {"server": True, "bootstrap_expect": 1, "node_name": MANAGER, "data_dir": DATA_DIR}
    config |= {"bind_addr": daemon.address, "advertise_addr": daemon.address, "disable_update_check": True}
    config |= {"addresses": {"http": f"unix://{socket}"}, "performance": {"raft_multiplier": 1}}
    (folder / "config/consul.json").write_text(json.dumps(config))
    engine = daemon.client(timeout=120)
    for container in engine.containers.list(all=True, filters={"name": consul_agent.CONTAINER}):
        container.remove(force=True)
    engine.api.import_image_from_data(tiny_image.root(), "rpiomega-test/tiny", "1")
    volumes = [f"{folder}/config:{CONFIG_DIR}", f"{folder}/data:{DATA_DIR}"]
    for path in [consul_server.binary(), *tiny_image.libraries(consul_server.binary())]:
        volumes.append(f"{path}:{path}:ro")
    command = [str(consul_server.binary()), "agent", f"-config-dir={CONFIG_DIR}"]
    options = {"name": consul_agent.CONTAINER, "volumes": volumes, "network_mode": "host", "detach": True}
    agent = engine.containers.run("rpiomega-test/tiny:1", entrypoint=command, **options)
    url = f"unix://{folder}/data/http.sock"
    consul_client.connect(url).wait_ready(60)
    agent.kill()
    peers = recover.peers(f"{folder}/data", daemon.address)
    for name in (MASTER, "rpiomega-3"):
        peers.append({"id": str(uuid.uuid4()), "address": f"{cluster.dockerds[name].address}:8300"})
    (folder / "data/raft/peers.json").write_text(json.dumps(peers))
    agent.start()
    until(lambda: consul_client.connect(url).request("get", "/v1/agent/self"), 60, "the agent")
    monkeypatch.setattr(recover, "POLL_INTERVAL", 0)
    monkeypatch.setattr(cluster, "settings", {"rpiomega.consul_url": url})
    monkeypatch.setattr(docker_engine, "connect", functools.partial(docker_engine.connect, daemon.base_url))


SITUATIONS = {
    "consul.leader": elected,
    "consul.resign": elected,
    "consul.unlock": locked,
    "consul.session_renew": locked,
    "consul.session_destroy": locked,
    "consul.session_info": locked,
    "consul.txn": locked,
    "consul.snapshot_rotate": with_a_token_file,
    "consul.snapshot_restore": with_snapshots,
    "consul.recover_peers": with_one_consul_server_left,
    "swarm.probe_node": with_the_image,
    "swarm.undrain": in_maintenance,
    "swarm.drop": with_a_dead_worker,
    "swarm.evict": with_a_stolen_worker,
    "swarm.force_new_cluster": with_one_manager_left,
    "swarm.bootstrap_takeover": with_an_unfinished_bootstrap,
}


@pytest.fixture(scope="module")
def without_docker(tmp_path_factory, machine_grains):
    root = tmp_path_factory.mktemp("site")
    absent = {
        name: types.SimpleNamespace(name=name, address=f"192.0.2.{number}", base_url=f"unix://{root}/absent")
        for number, name in enumerate(ROLES, 1)
    }
    with ConsulServer(acl=True) as consul:
        cluster = Cluster(absent, consul, root, machine_grains)
        consul.client().put(RECORD, {"state": "ready"})
        yield cluster


@pytest.fixture(scope="module")
def with_docker(tmp_path_factory, machine_grains):
    with Dockerds(list(ROLES)) as dockerds, ConsulServer(acl=True) as consul, Catalog(consul, dockerds) as catalog:
        catalog.set(MANAGER)  # the survivor of every situation
        yield Cluster(dockerds, consul, tmp_path_factory.mktemp("site"), machine_grains)


def parameters():
    """Return the examples; last those with a situation, several of which destroy the swarm."""
    order = ["", *SITUATIONS]
    ranked = sorted(EXAMPLES, key=lambda each: order.index(each.function if each.function in order else ""))
    return [
        pytest.param(each, id=str(each), marks=needs_daemons if each.function.startswith(NEED_DOCKER) else ())
        for each in ranked
    ]


@pytest.mark.parametrize("example", parameters())
def test_an_example_succeeds(request, monkeypatch, example):
    cluster = request.getfixturevalue("with_docker" if example.function.startswith(NEED_DOCKER) else "without_docker")
    cluster.values["NODE"] = MANAGER
    cluster.forget_own_keys()
    if example.function.startswith("swarm.") and example.function != "swarm.bootstrap_takeover":
        cluster.form_swarm()
    if situation := SITUATIONS.get(example.function):
        situation(cluster, monkeypatch)

    for result in cluster.run(example).values():  # a function of `swarm` raises its errors
        if example.function == "consul.recover_peers" and not example.arguments:  # the preview
            assert f"to do it: confirm={MANAGER}" in result["message"]
        elif isinstance(result, dict):
            assert False not in (result.get("res"), result.get("result")), result


def test_one_node_wins_the_documented_election_and_a_worker_can(without_docker):
    (example,) = [each for each in EXAMPLES if each.function == "consul.elect"]
    without_docker.forget_own_keys()
    assert without_docker.call(WORKER, example.function, *example.arguments)["elected"]
    results = without_docker.run(example)
    assert {name: (result["elected"], result["leader"]) for name, result in results.items()} == {
        name: (name == WORKER, WORKER) for name in ROLES
    }


@pytest.mark.parametrize(("name", "key"), [(WORKER, "jobs/leader"), (MANAGER, "rpiomega/leader")])
def test_a_refused_key_names_those_that_are_allowed(without_docker, name, key):
    result = without_docker.call(name, "consul.elect", key)
    assert (result["kind"], "below service/" in result["message"]) == ("denied", True)


def test_the_example_of_each_docstring_is_found():
    for function, text in salt_examples.docstrings().items():
        if "Only `rpiomega " not in text:  # their example is that command, which the journey runs
            assert function in [example.function for example in salt_examples.find(text)]


def test_examples_are_found_in_blocks_and_sentences():
    text = "Run `sudo salt '*' swarm.info`.\nsalt -t 9 pi consul.put 'a\n b' # c\nsalt-call sys.doc consul.get\n"
    assert [str(example) for example in salt_examples.find(text)] == ["'*' swarm.info", "pi consul.put 'a\n b'"]
