"""The real Docker and Consul on damaged files: the facts name the damage, and a rebuild's first step cures it."""

import base64
import json
import shutil

import pytest
import tiny_image
from consul_server import ConsulServer
from dockerds import Dockerds, Unsupported, missing

from omega.agent.board import Board
from omega.apps.model.naming import APP_LABEL
from omega.cluster import damage
from omega.health.facts import damage as damage_facts
from omega.health.facts.swarm import Engine
from omega.master.recovery import rebuild
from omega.system import dockerd, files, layout, process

pytestmark = [pytest.mark.long, pytest.mark.skipif(bool(missing()), reason=missing())]
META_PAGES = 8192  # bytes; BoltDB has checksums only for these
STORES = {
    "network/files/local-kv.db": "network/files",
    "swarm/worker/tasks.db": "swarm",
    "volumes/metadata.db": "volumes/metadata.db",
    "buildkit/containerdmeta.db": "buildkit",
}


class Node:
    """A private dockerd, which stands behind `systemctl` and `journalctl`."""

    def __init__(self, daemon, monkeypatch):
        self.daemon = daemon
        self.data = daemon.root / "data"
        self.board = Board(str(daemon.root))
        files.write(self.board.path(layout.DOCKER_CONFIG), json.dumps({"data-root": "/data"}))
        monkeypatch.setattr(dockerd, "SOCKET", str(daemon.socket))
        monkeypatch.setattr(process, "logged", self._run)
        monkeypatch.setattr(self.board, "has", lambda command: True)

    def _run(self, command, **_):
        if command[0] == "journalctl" and "--unit=docker.service" in command:
            return process.Result(0, self.daemon.log.read_text(errors="replace"))
        if command[-1] == "docker.service" and command[1] == "stop":
            self.daemon.stop()
        if command[-1] == "docker.service" and command[1] == "start":
            return process.Result(0 if self.start() else 1)
        return process.Result(0)

    def start(self):
        """Return whether dockerd has started."""
        self.daemon.log.unlink()
        try:
            self.daemon.start()
        except Unsupported:
            return False
        return True

    def zero(self, path, start):
        content = (self.data / path).read_bytes()
        (self.data / path).write_bytes(content[:start].ljust(len(content), b"\0"))


@pytest.fixture
def node(monkeypatch):
    """A stopped manager with the network, the volume and the container of an app."""
    with Dockerds(["pi"]) as daemons:
        node = Node(daemons["pi"], monkeypatch)
        client = node.daemon.client()
        client.swarm.init(advertise_addr=node.daemon.address)
        tiny_image.build(client)
        client.networks.create("notes_default")
        client.volumes.create("notes_db")
        (node.data / "volumes/notes_db/_data/entry").write_text("kept")
        client.containers.create(tiny_image.TAG, ["true"], labels={APP_LABEL: "notes"}, network="notes_default")
        node.daemon.stop()
        yield node


def assert_is_cured(node, has_lost_networks):
    client = node.daemon.client()
    assert client.info()["Swarm"]["LocalNodeState"] == "inactive"
    assert client.volumes.get("notes_db") and (node.data / "volumes/notes_db/_data/entry").read_text() == "kept"
    # A container without its network could not start.
    assert len(client.networks.list(["notes_default"])) == len(client.containers.list(all=True)) != has_lost_networks


@pytest.mark.parametrize("start", [0, META_PAGES])
@pytest.mark.parametrize("path", STORES)
def test_a_zeroed_store_of_docker_is_named_and_set_aside(node, path, start):
    node.zero(path, start)
    if node.start():  # only its swarm has failed
        assert list(damage_facts.of_daemons(node.board, Engine(node.daemon.client().info()))) == ["Swarm"]
    else:
        assert damage_facts.of_daemons(node.board, Engine(None))["Docker"].startswith(f"{STORES[path]} is damaged")
    rebuild.set_state_aside(node.board)
    assert_is_cured(node, has_lost_networks=path.startswith("network"))


def test_one_rebuild_cures_all_stores(node):
    for path in STORES:
        node.zero(path, META_PAGES)
    node.zero("swarm/docker-state.json", 0)
    node.zero(next(node.data.glob("image/*/repositories.json")), 0)
    rebuild.set_state_aside(node.board)
    assert_is_cured(node, has_lost_networks=True)


class EncryptedServer(ConsulServer):
    def configuration(self):
        return {**super().configuration(), "encrypt": base64.b64encode(bytes(32)).decode()}


@pytest.mark.parametrize("path", ["node-id", "raft/raft.db", "serf/local.keyring"])
def test_a_zeroed_file_of_consul_is_named_and_goes_with_its_data(path):
    with EncryptedServer() as server:
        server.kill()
        file = server.folder / "data" / path
        if not file.exists():
            pytest.skip(f"this Consul has no {path}")
        file.write_bytes(bytes(file.stat().st_size))
        assert server.start().process.wait(60)
        assert damage.of_consul((server.folder / "log").read_text(errors="replace"))
        shutil.rmtree(server.folder / "data")
        server.start().wait_ready()
