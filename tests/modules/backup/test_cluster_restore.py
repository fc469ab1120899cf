"""Restoring a lost cluster's shared state from one node's backup: Consul's data and the swarm."""

import pytest
import stack_site
import tiny_image
from backup_repository import restore_fails
from backup_site import Node, entry
from consul_server import ConsulServer
from docker.types import ContainerSpec, TaskTemplate
from dockerds import Dockerds, missing
from swarm_minion import Minion
from swarm_site import Site, until

from omega.backup import run as backup_run
from omega.backup.restore.common import RestoreOptions
from omega.cluster.consul import snapshot
from omega.cluster.swarm import check, data_labels
from omega.cluster.swarm.api import Engine
from omega.cluster.swarm.record import SwarmStore
from omega.master.recovery import consul as recovery_consul
from omega.master.recovery import swarm as recovery_swarm
from omega.system.dockerd import autolocked
from omega.system.service_data import VOLUME, Data

pytestmark = pytest.mark.cluster


def interrupted(*_arguments):
    raise KeyboardInterrupt


@pytest.mark.long
def test_a_new_consul_gets_the_lost_clusters_data_but_not_its_agents(tmp_path, monkeypatch):
    node = Node(tmp_path, None).init()
    with ConsulServer(name="pi1", acl=True) as lost:
        lost.client().put("kept", "value")
        lost.client().request("put", "/v1/catalog/register", data={"Node": "pi2", "Address": "192.0.2.2"})
        node.write_settings(master=True)

        def saved(folder):
            snapshot.rotate(lost.client(), folder, 1)

        report = backup_run.run(node.dirs, node.settings, node.repository, ["consul"], saved, lambda: None)
        assert entry(report, "consul")["ok"], report
        token = lost.token
    with ConsulServer(name="pi1", acl=True, token=token) as new:
        client = new.client(timeout=20)

        def restore(**how):
            return recovery_consul.restore(node.repository, client, "pi1", RestoreOptions(**how), node.dirs)

        assert restore(dry_run=True)["snapshot"]
        assert client.get("kept") is None
        with monkeypatch.context() as cut, pytest.raises(KeyboardInterrupt):
            cut.setattr(recovery_consul, "_reset_catalog", interrupted)
            restore()
        assert client.get("kept").text() == "value"
        assert recovery_consul.catalog_nodes(client) == ["pi1", "pi2"]
        assert "pi2" in restore()["actions"][1], "the next run completes it"
        assert recovery_consul.catalog_nodes(client) == ["pi1"]
        client.session_destroy(client.session_create("a lock is possible"))
        client.put("kept", "newer")
        assert restore()["snapshot"] == ""
        assert client.get("kept").text() == "newer"


class Unit:
    """Docker's unit, of a daemon of the tests.

    :param deaf: the gossip port is closed after its first start, as after moby#36860
    """

    def __init__(self, daemon, deaf=False):
        self.daemon, self.stop, self.deaf, self.starts = daemon, daemon.stop, deaf, 0

    def restart(self):
        self.starts += 1
        if self.deaf and self.starts in (1, 2):
            (self.daemon.block if self.starts == 1 else self.daemon.unblock)(check.GOSSIP)
        self.daemon.restart()


def start_database(engine, daemons, node):
    """Start a service with a volume and its data label on this node; return the volume."""
    for daemon in daemons:
        client = daemon.client(timeout=60)
        client.api.tag(tiny_image.build(client), stack_site.REPOSITORY, "1")
    container = ContainerSpec(stack_site.IMAGE, stack_site.SLEEP, mounts=["db:/data"], stop_grace_period=10**9)
    data = Data(VOLUME, "db")
    data_labels.set_labels(engine, engine.find(node).id, [data.label], "here")
    engine.api.create_service(TaskTemplate(container, placement=[data.constraint], networks=["host"]), "db")
    until(lambda: [task for task in engine.listed("tasks") if task["Status"]["State"] == "running"], 60, "its task")
    return data


@pytest.mark.long
@pytest.mark.skipif(bool(missing()), reason=missing())
def test_a_swarm_is_restored_from_one_managers_state(tmp_path, monkeypatch):
    monkeypatch.setattr(check, "GOSSIP_TIMEOUT", 3)
    names = ["pi1", "pi2", "pi3"]
    with Dockerds(names) as daemons, ConsulServer("pi1", acl=True, address=f"{daemons.subnet}.1") as consul:
        site = Site(daemons, dict.fromkeys(names, "manager"), consul, tmp_path / "site", inside=True)
        site.form()
        engine = Engine(daemons["pi1"].base_url)
        cluster_id = engine.local().cluster_id
        engine.api.create_secret("word", b"x")
        data = start_database(engine, daemons, "pi2")
        node = Node(tmp_path / "node", daemons["pi1"]).init()
        assert entry(node.run(["swarm"]), "swarm")["ok"]
        for daemon in daemons:
            daemon.wipe()

        others = {name: daemons[name].address for name in names[1:]}
        store = SwarmStore(consul.client(timeout=20), "pi1")
        engine = Engine(daemons["pi1"].base_url)
        unit = Unit(daemons["pi1"], deaf=True)

        def restore(**how):
            work = (node.repository, engine, store, others, RestoreOptions(**how), node.dirs, unit)
            return recovery_swarm.SwarmRestore(*work).run()

        assert "only manager" in restore(dry_run=True)["actions"][-1]
        assert engine.local().state == "inactive"
        restore()
        assert engine.local().cluster_id == cluster_id
        assert [one["Spec"]["Name"] for one in engine.api.secrets()] == ["word"]
        assert check.manager_unreachable(daemons["pi1"].address) == ""
        starts = unit.starts
        assert (restore()["snapshot"], unit.starts) == ("", starts)
        assert [one.hostname for one in engine.nodes() if data.label in one.labels] == ["pi2"]
        # Here no event of the master's calls a manager whose run ended before the others had joined.
        until(lambda: all(one["result"] for one in site.apply().values()), 300, "all nodes in the swarm")
        assert site.clusters() == {cluster_id}
        assert Minion(site, "pi1", file_client="remote").state("swarm.nodes_managed", "omega")["result"]
        assert sorted((one.hostname, one.labels.get(data.label)) for one in engine.nodes()) == [
            ("pi1", None),
            ("pi2", "here"),
            ("pi3", None),
        ]
        assert not daemons["pi1"].client().volumes.list(), "it has never started on the first manager"
        node.close()


@pytest.mark.long
@pytest.mark.skipif(bool(missing()), reason=missing())
def test_an_abandoned_swarm_is_recreated_and_the_losses_are_reported(tmp_path):
    with Dockerds(["pi1"]) as daemons, ConsulServer("pi1", acl=True, address=f"{daemons.subnet}.1") as consul:
        site = Site(daemons, {"pi1": "manager"}, consul, tmp_path / "site", inside=True)
        site.form()
        engine, store = Engine(daemons["pi1"].base_url), SwarmStore(consul.client(timeout=20), "pi1")
        (old,) = site.clusters()
        engine.api.create_secret("word", b"x")
        node = Node(tmp_path / "node", daemons["pi1"]).init()
        saved = entry(node.run(["swarm"]), "swarm")
        assert node.manifest(saved["snapshot"], "swarm")["swarm"]["secrets"] == ["word"]

        def give_up(**how):
            done = recovery_swarm.discard(node.repository, engine, store, {}, (), RestoreOptions(**how), node.dirs)
            return done["actions"][0].split()[0], [one["name"] for one in done["left"]]

        assert give_up() == ("skip:", [])
        daemons["pi1"].wipe()
        # A sole manager's state makes it the leader again with no further steps.
        work = (node.repository, engine, store, {}, RestoreOptions(), node.dirs)
        recovery_swarm.SwarmRestore(*work, Unit(daemons["pi1"])).run()
        assert (site.clusters(), [one["Spec"]["Name"] for one in engine.api.secrets()]) == ({old}, ["word"])

        daemons["pi1"].wipe()
        assert give_up(dry_run=True) == ("discard", ["docker secret word"])
        assert store.record()
        assert give_up()[1] == ["docker secret word"]
        assert store.record() is None
        assert site.apply()["pi1"]["result"]
        assert site.clusters() - {old, ""}
        node.close()


@pytest.mark.long
@pytest.mark.skipif(bool(missing()), reason=missing())
def test_a_manually_autolocked_swarm_fails_its_backup_and_its_restore(tmp_path):
    with Dockerds(["pi1"]) as daemons, ConsulServer("pi1", acl=True, address=f"{daemons.subnet}.1") as consul:
        Site(daemons, {"pi1": "manager"}, consul, tmp_path / "site", inside=True).form()
        engine, store = Engine(daemons["pi1"].base_url), SwarmStore(consul.client(timeout=20), "pi1")
        engine.update_swarm(lambda spec: {**spec, "EncryptionConfig": {"AutoLockManagers": True}})
        until(lambda: autolocked(engine.local().data_root), 30, "the encrypted key")
        node = Node(tmp_path / "node", daemons["pi1"]).init()
        report = node.run()
        assert (report["ok"], entry(report, "autolock")["ok"], entry(report, "swarm")["ok"]) == (False, False, True)
        daemons["pi1"].wipe()
        unit = Unit(daemons["pi1"])
        with restore_fails("not_restored"):
            recovery_swarm.SwarmRestore(node.repository, engine, store, {}, RestoreOptions(), node.dirs, unit).run()
        assert (engine.local().state, unit.starts) == ("inactive", 0)
        node.close()
