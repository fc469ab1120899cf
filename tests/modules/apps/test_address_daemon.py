"""Which node holds an app's address, and what answers there: network namespaces, without Docker."""

import contextlib
import itertools
import json
import signal
import socket
from dataclasses import asdict
from pathlib import Path

import dockerds
import pytest
from address_network import DAEMON, SERVER, ask, await_arp, holders, program, wait

from omega.apps.address.claims import AddressClaim
from omega.apps.run import lease
from omega.system import files, layout

UDP = socket.SOCK_DGRAM
HOST_NUMBERS = itertools.count(100)
MONITOR = """
import sys
from omega.system import arp
while True:
    arp.quick_probe("eth0", bytes([2] * 6), sys.argv[1:], 0.03)
"""


class Worker:
    """A node with the daemon, on which the test plays the app `dns`."""

    def __init__(self, node, ingress, stack):
        self.node = node
        self.root = f"/proc/{node.keeper.pid}/root"
        settings = {"address": node.address, "ports": [22], "ingress": ingress}
        files.write(f"{self.root}/run/settings", json.dumps(settings))
        node.run("sysctl", "net.ipv4.ip_forward=1", "net.ipv4.icmp_ratelimit=0")
        node.run("iptables", "--policy", "FORWARD", "DROP")  # as Docker does
        self.daemon = stack.enter_context(program(node, DAEMON, "/run/settings"))

    def claim(self, address, app="dns", **fields):
        """Return why the daemon refuses a claim, or ""."""
        claim = AddressClaim(address, **fields)
        files.write(f"{self.root}{layout.APP_ADDRESSES}/{app}", json.dumps(asdict(claim)))
        wait("the answer", lambda: self.answer(app)[0] == claim.id)
        return self.answer(app)[1]

    def answer(self, app="dns"):
        return (files.read(f"{self.root}{layout.APP_RUNTIME}/{app}/address") or "\n").split("\n")

    def withdraw(self, app="dns"):
        files.remove(f"{self.root}{layout.APP_ADDRESSES}/{app}")

    def lease(self, seconds):
        files.write(self.root + lease.path("dns"), str(lease.now() + seconds))

    def lifetime(self, address):
        (link,) = json.loads(self.node.run("ip", "-j", "address", "show", "eth0"))
        return next((entry["valid_life_time"] for entry in link["addr_info"] if entry["local"] == address), 0)

    @contextlib.contextmanager
    def hanging(self):
        self.daemon.send_signal(signal.SIGSTOP)
        try:
            wait("the signal", lambda: "(stopped)" in Path(f"/proc/{self.daemon.pid}/status").read_text())
            yield
        finally:
            self.daemon.send_signal(signal.SIGCONT)


@pytest.fixture(scope="module")
def nodes():
    if missing := dockerds.missing():
        pytest.skip(missing)
    with contextlib.closing(dockerds.Dockerds(["pi1", "pi2", "manager"])) as nodes:
        yield nodes


@pytest.fixture(scope="module")
def workers(nodes):
    with contextlib.ExitStack() as stack:
        yield [Worker(nodes[name], nodes["manager"].address, stack) for name in ("pi1", "pi2")]


@pytest.fixture
def worker(workers):
    return workers[0]


@pytest.fixture
def address(nodes):
    return f"{nodes.subnet}.{next(HOST_NUMBERS)}"


def test_a_second_node_waits_for_the_first_and_then_announces_it(nodes, workers, address):
    first, second = workers
    assert not first.claim(address)
    assert second.claim(address)
    assert holders(nodes, address) == ["pi1"]
    assert address not in first.node.run("ip", "address", "show", "scope", "global")
    first.withdraw()
    wait("the move", lambda: holders(nodes, address) == ["pi2"])
    await_arp(f"ds{nodes.fabric.pid}", address, address)
    wait("the rules to go", lambda: "rpiomega" not in first.node.run("nft", "list", "tables"))


def test_neither_the_routers_address_nor_the_nodes_is_taken(nodes, worker):
    assert worker.claim(f"{nodes.subnet}.1")
    assert not holders(nodes, f"{nodes.subnet}.1")
    assert worker.claim(worker.node.address)
    assert holders(nodes, worker.node.address) == ["pi1"]


def test_it_returns_after_a_flush_but_not_to_a_node_that_was_replaced_while_unplugged(nodes, workers, address):
    first, second = workers
    first.claim(address)
    first.node.run("ip", "-4", "address", "flush", "eth0", "scope", "link")
    wait("its return", lambda: first.lifetime(address))
    first.node.unplug()
    try:
        wait("its removal", lambda: not first.lifetime(address))
        assert not second.claim(address)
    finally:
        first.node.plug()
    wait("the probe", lambda: "in use" in first.answer()[1])
    assert holders(nodes, address) == ["pi2"]


def test_it_ends_with_the_lease_although_the_daemon_hangs(worker, address):
    worker.lease(0)
    assert worker.claim(address, needs_lease=True)
    worker.lease(1000)
    wait("the address", lambda: worker.lifetime(address))
    worker.lease(2)
    wait("a shorter lifetime", lambda: worker.lifetime(address) <= 2)
    with worker.hanging():
        wait("the kernel to remove it", lambda: not holders([worker.node], address))


def test_its_lifetime_is_within_the_lease_and_the_fence_removes_it(worker, address):
    worker.lease(20)
    assert not worker.claim(address, needs_lease=True)
    assert 0 < worker.lifetime(address) < 20
    with worker.hanging(), program(worker.node, "from omega.replication.fence import fence; fence('dns')") as fence:
        assert fence.wait() == 0
        assert not worker.lifetime(address)


def test_apps_share_an_address_unless_one_has_a_lease(nodes, workers, address):
    first, second = workers
    try:
        assert not first.claim(address)
        assert not first.claim(address, "mqtt")
        assert "in use by" in second.claim(address, "mqtt")
        assert "in use by" in second.claim(address)
        second.withdraw()
        second.withdraw("mqtt")

        first.withdraw()
        assert not first.claim(address, "mqtt", ports={"tcp": ["1883"]})
        first.lease(1000)
        assert first.claim(address, needs_lease=True) == "it is in use by the app mqtt"
        assert holders(nodes, address) == ["pi1"]
    finally:
        for worker in workers:
            worker.withdraw("mqtt")


def test_the_nodes_programs_do_not_answer_there(worker, address):
    with program(worker.node, SERVER, "node", "", 22, 53):
        wait("the server", lambda: ask(worker.node.address, 53, UDP))
        assert not worker.claim(address, ports={"udp": ["53", "50-60", "9-1", "1 }; flush ruleset"]})
        assert not ask(address, 22)
        assert not ask(address, 53, UDP)
        assert not worker.claim(address, uses_host_network=True)
        assert not ask(address, 22)
        assert not ask(address, 22, UDP)


@pytest.mark.parametrize("is_bound", [False, True])
def test_a_server_on_the_host_network_answers_a_client_that_began_too_early(nodes, worker, address, is_bound):
    client = (f"{nodes.subnet}.1", 20053)
    assert not worker.claim(address, uses_host_network=True)
    assert not ask(address, 53, UDP, client)
    with program(worker.node, SERVER, "dns", address if is_bound else "", 53, 54):
        assert wait("the server", lambda: ask(address, 54)) == f"dns {client[0]}"
        assert ask(address, 53, UDP, client) == f"dns {client[0]}"


def test_a_flow_that_the_node_has_routed_before_it_had_the_address_reaches_the_app(nodes, worker, address):
    client = (f"{nodes.subnet}.1", 20054)
    worker.node.run("iptables", "-I", "FORWARD", "-d", address, "-m", "conntrack", "--ctstate", "NEW", "-j", "ACCEPT")
    with program(worker.node, SERVER, "dns", "", 53):
        worker.claim(address, uses_host_network=True)
        wait("the server", lambda: ask(address, 53, UDP))
        worker.withdraw()
        wait("the rules to go", lambda: "rpiomega" not in worker.node.run("nft", "list", "tables"))
        assert not ask(address, 53, UDP, client, timeout=0.1)  # the client's ARP cache still names the node
        worker.claim(address, uses_host_network=True)
        wait("the answer", lambda: ask(address, 53, UDP, client, timeout=0.1))


def test_a_monitors_probes_do_not_keep_the_address_away(nodes, worker, address):
    with program(nodes["manager"], MONITOR, address):
        await_arp(f"ds{nodes.fabric.pid}", "0.0.0.0", address)
        assert not worker.claim(address)


def test_a_worker_relays_https_only_for_its_own_network(nodes, worker, address):
    def connects(node, source):
        code = f"import socket; socket.create_connection(('{address}', 443), 5, ('{source}', 0))"
        with program(node, code) as client:
            return client.wait() == 0

    stranger = "198.51.100.9"
    nodes["pi2"].run("ip", "address", "add", stranger, "dev", "lo")
    worker.node.run("ip", "route", "add", stranger, "via", nodes["pi2"].address)
    with program(nodes["manager"], SERVER, "ingress", "", 443):
        wait("the ingress", lambda: ask(nodes["manager"].address, 443))
        assert not worker.claim(address)
        assert not ask(address, 443)
        assert not worker.claim(address, has_routes=True)
        assert ask(address, 443) == f"ingress {worker.node.address}"
        assert connects(worker.node, "")
        assert not connects(nodes["pi2"], stranger)
