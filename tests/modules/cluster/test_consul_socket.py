"""An attacker in the host's network gets no Consul token.

The states start a real agent in a container, on a node with its own network and /run. No address is overridden, so each
client finds the agent as it does on a board. The attacker's sockets are in that node's network namespace.
"""

import contextlib
import ctypes
import os
import select
import shlex
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import consul_server
import pytest
import testinfra
from consul_site import IMAGE
from dockerds import Dockerds, missing

from omega.board.docker import engine
from omega.cluster.secrets.store import Store
from omega.system import consul_agent, polling
from rpiomega.health.verify.suite import test_consul as checks

ROOT = Path(__file__).resolve().parents[3]
ALL_PROTOCOLS = 3  # ETH_P_ALL
SO_RCVBUFFORCE = 33
NOBODY = 65534
PRELUDE = """
import os
from omega.cluster.consul import client
from omega.system import consul_agent
token = os.environ["TOKEN"]
pillar = {"rpiomega_secrets": {"consul": {"token": token}}}
consul_agent.own_token = lambda *path: token
"""
# Each program fails unless the agent accepts its token.
CLIENTS = {
    "Salt": "client.from_salt({}, pillar).put('key', 'value')",
    "another formula": "client.for_owner({}, pillar, 'http://127.0.0.1:8500').put('key', 'value')",
    "steps": "from omega.agent import api, board; assert api.consul(board.Board(), '/v1/acl/token/self')[0]",
    "replication": "from omega.replication import records; records.read('shop')",
    "health": "from omega.health.monitoring import consul_health; assert not consul_health.token_problem(token)",
}


class Node:
    """A master with its own Docker Engine."""

    def __init__(self, daemon):
        self.daemon = daemon
        site = {"cluster": "omega", "nodes": {"pi1": {"address": daemon.address, "roles": ["master", "manager"]}}}
        store = Store(daemon.root / "secrets")
        secrets = {"consul": store.consul_for(site, "pi1"), **store.consul_management(site)}
        self.pillar = {"rpiomega": site, "rpiomega_secrets": secrets}
        self.token = secrets["management_token"]

    def start_agent(self, states):
        repository, tag = IMAGE.split(":")
        self.daemon.client().api.import_image_from_data(consul_server.image(), repository=repository, tag=tag)
        config = str(self.daemon.root / "consul")
        with pytest.MonkeyPatch.context() as patch, states(pillar=self.pillar, minion_id="pi1") as loaded:
            patch.setattr(engine, "connect", self.daemon.client)
            answer = loaded["consul_agent.configured"](config, IMAGE, f"{config}.marker", raft_multiplier=1)
            assert answer["result"], answer["comment"]
            answer = loaded["consul_agent.running"](consul_agent.CONTAINER, IMAGE, config, consul_agent.VOLUME)
            assert answer["result"], answer["comment"]
        self.wait_ready()

    def wait_ready(self):
        done = self.python("client.connect(token=token).wait_ready(60, acl=True)")
        assert done.returncode == 0, done.stderr

    def container(self):
        return self.daemon.client().containers.get(consul_agent.CONTAINER)

    def python(self, program):
        environment = {**os.environ, "PYTHONPATH": f"{ROOT}/_utils:{ROOT}/bootstrap", "TOKEN": self.token}
        command = [*self.daemon.keeper.enter("net", "mount", "pid"), sys.executable, "-c", PRELUDE + program]
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120, check=False)

    def socket(self, *arguments):
        """Create a socket in the node's network namespace. setns(2) moves only the calling thread."""

        def create():
            with open(f"/proc/{self.daemon.keeper.pid}/ns/net") as namespace:
                assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0
            return socket.socket(*arguments)

        with ThreadPoolExecutor(1) as thread:
            return thread.submit(create).result()


@pytest.fixture(scope="module")
def shared_node():
    if missing():
        pytest.skip(missing())
    with Dockerds(["pi1"]) as daemons:
        yield Node(daemons["pi1"])


@pytest.fixture
def node(shared_node, states):
    """The node with a running agent. The first test starts it, because `states` is a fixture of a single test."""
    if not shared_node.daemon.client().containers.list(all=True):
        shared_node.start_agent(states)
    return shared_node


@contextlib.contextmanager
def capturing(node):
    """Yield a bytearray that, after the block, has all packets of the node's interfaces."""
    packets = bytearray()
    end = b"end of the capture"
    with node.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ALL_PROTOCOLS)) as raw:
        raw.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 16 << 20)
        raw.settimeout(30)
        yield packets
        with node.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
            sender.sendto(end, ("127.0.0.1", 9))
        while end not in packets:
            packets += raw.recv(1 << 16)


@pytest.mark.parametrize("name", CLIENTS)
def test_no_token_crosses_the_hosts_network(node, name):
    with capturing(node) as packets:
        done = node.python(CLIENTS[name])
    assert done.returncode == 0, done.stderr
    assert node.token.encode() not in packets


def test_the_command_in_the_container_uses_the_socket(node):
    with capturing(node) as packets:
        done = node.container().exec_run("consul kv put key value", environment={"CONSUL_HTTP_TOKEN": node.token})
    assert done.exit_code == 0, done.output
    assert node.token.encode() not in packets


def test_the_agent_has_no_http_port(node):
    with node.socket() as attacker, pytest.raises(ConnectionRefusedError):
        attacker.connect(("127.0.0.1", 8500))


def test_verify_reaches_the_agent_and_finds_an_open_socket(node, monkeypatch):
    host = testinfra.get_host("local://")
    run_local = host.backend.run_local
    shell = [*node.daemon.keeper.enter("net", "mount", "pid"), "sh", "-c"]
    monkeypatch.setattr(host.backend, "run_local", lambda command: run_local(shlex.join([*shell, command])))
    checks.test_there_is_a_leader(host)
    checks.test_the_http_api_is_a_socket_for_root_only(host)
    node.daemon.run("chmod", "666", consul_agent.SOCKET)
    with pytest.raises(AssertionError, match=consul_agent.SOCKET):
        checks.test_the_http_api_is_a_socket_for_root_only(host)
    node.daemon.run("chmod", "600", consul_agent.SOCKET)


def test_no_client_connects_to_an_impostor(node):
    node.container().stop()
    try:
        with node.socket() as impostor:
            impostor.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            impostor.bind(("127.0.0.1", 8500))
            impostor.listen()
            for name, program in CLIENTS.items():
                assert node.python(program).returncode != 0, name
                has_connection = select.select([impostor], [], [], 0)[0]
                assert not has_connection, name
    finally:
        node.container().start()
        node.wait_ready()


def test_the_agent_replaces_the_socket_that_a_crash_left(node):
    node.container().kill()
    polling.until(lambda: node.container().status == "exited", 30, "the agent's exit")
    node.daemon.run("test", "-S", consul_agent.SOCKET)
    node.container().start()
    node.wait_ready()


def test_after_a_boot_the_socket_is_back_and_only_for_root(node):
    node.daemon.stop()
    node.daemon.run("rm", "-r", "/run/rpiomega")
    node.daemon.start()
    node.wait_ready()
    for attack in ("socket.socket(socket.AF_UNIX).connect", "os.unlink"):
        done = node.python(f"import socket; os.setuid({NOBODY}); {attack}(consul_agent.SOCKET)")
        assert "PermissionError" in done.stderr
