"""The snapshots that an upgrade takes before its first change."""

import tarfile
import threading

import docker
import pytest
from dockerds import Dockerds, missing

from omega.cluster.swarm.api import Engine
from omega.master.upgrade import save


@pytest.fixture
def nodes():
    with Dockerds(["pi1", "pi2"]) as started:
        yield started


@pytest.mark.cluster
@pytest.mark.skipif(bool(missing()), reason=missing() or "runs")
def test_an_archive_of_a_running_manager_can_be_restored(nodes, tmp_path):
    old, new = nodes["pi1"], nodes["pi2"]
    client = old.client(60)
    client.swarm.init(advertise_addr=old.address)
    client.configs.create(name="before", data=b"precious")
    cluster, stop = Engine(old.base_url).local().cluster_id, threading.Event()

    def write():
        number = 0
        while not stop.is_set():
            number += 1
            client.configs.create(name=f"during-{number}", data=b"x" * 1000)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        path = save.swarm(Engine(old.base_url), str(tmp_path))
    finally:
        stop.set()
        writer.join()
    old.stop()
    new.stop()
    with tarfile.open(path) as archive:
        archive.extractall(new.root / "data", filter="tar")
    new.start()
    # The procedure in docs/how-to/troubleshooting.md.
    restored = docker.DockerClient(base_url=new.base_url, timeout=60)
    restored.swarm.init(advertise_addr=new.address, force_new_cluster=True)
    assert Engine(new.base_url).local().cluster_id == cluster
    assert restored.configs.list(filters={"name": "before"})[0].name == "before"


def test_only_the_newest_snapshots_are_kept(tmp_path):
    for day in range(1, 6):
        (tmp_path / f"swarm-2026010{day}T000000Z.tar.gz").touch()
    (tmp_path / "mine.tar.gz").touch()
    save._prune(str(tmp_path), "swarm")
    assert sorted(path.name[:14] for path in tmp_path.iterdir()) == [
        "mine.tar.gz",
        *(f"swarm-2026010{day}" for day in (3, 4, 5)),
    ]
