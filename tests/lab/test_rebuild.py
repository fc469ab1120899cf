"""
`rpiomega rebuild` on three managers and a worker, with a replicated app. One board is in test_one_board.py.

The tests are steps, in their order. Clients write to all nodes throughout, so a second running copy would get writes.
"""

import itertools
import json
import time

import aging
import commands
import ledger
import pytest
from lab_cluster import Cluster

from rpiomega_lab import household

pytestmark = pytest.mark.long
PORTS = {"notes": 8090, "diary": 8091}  # the second app is replicated
APP = """\
name: {name}
services:
  main:
    image: {image}
    init: true
    ports: ["{port}:8000"]
    volumes: [data:/data]
volumes: {{data: {{}}}}
"""


class Home(Cluster):
    """The cluster, with a `ledger.Writer` for each app."""

    def __init__(self, lab):
        super().__init__(lab)
        self.writers = {app: ledger.Writer(lab, self.names, port) for app, port in PORTS.items()}

    def deploy_app(self, app, *options):
        repository = ledger.Repository(self.lab, app)
        repository.publish()
        file = self.lab.folder / f"{app}.yaml"
        file.write_text(APP.format(name=app, image=repository.image, port=PORTS[app]))
        self.must("deploy", str(file), *options)

    def wait_for_write(self, app, node):
        now = time.monotonic()
        writes = self.writers[app].writes
        self.wait(f"{app} on {node}", lambda: any(write.time > now and write.node == node for write in writes))

    def assert_has_writes(self, app, *nodes):
        """Assert that the app has run on these nodes in turn, and that the last has all writes that it acknowledged."""
        self.wait_for_write(app, nodes[-1])
        writer = self.writers[app]
        writes = list(writer.writes)
        assert tuple(node for node, _ in itertools.groupby(write.node for write in writes)) == nodes
        (stored,) = household.request("GET", f"{writer.urls[nodes[-1]]}/entries", 5)["stores"]
        assert {write.name for write in writes if write.node == nodes[-1]} <= set(stored)
        (row,) = commands.parsed(self.rpiomega("ps", app, "--json"))
        assert row["nodes"] == [nodes[-1]]

    def has_copy(self, app):
        (row,) = commands.parsed(self.rpiomega("ps", app, "--json"))
        replica = row.get("replica")
        return replica and replica["copy_age"] is not None and not replica["problem"]

    def wait_for_hint(self):
        """Wait until the first error of `status` leads to a rebuild."""

        def first_hint():
            findings = json.loads(self.rpiomega("status", "--json").stdout)["findings"]
            print(findings)
            return findings and findings[0]["hint"]

        self.wait("the hint", lambda: first_hint() == "rpiomega rebuild")


@pytest.fixture(scope="module")
def home(restore_lab):
    home = Home(restore_lab("workers"))
    _, second, third, worker = home.names
    home.edit_site(replication={"size": "1G", "interval": 10})
    home.must("apply")
    home.deploy_app("notes", "--node", worker)
    home.deploy_app("diary", "--node", second, "--replicate=auto")
    home.wait_for_write("diary", second)
    home.must("move", "diary", "--to", third, "--yes")
    home.consul_kv("put mine/key value")
    yield home
    for writer in home.writers.values():
        writer.stop()


def test_all_certificates_have_expired_and_dockers_stores_are_damaged(home):
    _, second, third, worker = home.names
    for node in home.names:
        aging.expire_swarm_certificate(home, node)
        home.on(node, aging.STOP_DOCKER)
    for store in (aging.CONTAINERD_STORE, aging.NETWORK_STORE):  # on one manager, so that Consul keeps its quorum
        aging.zero_store(home, third, store)
    for node in home.names:
        home.on(node, "systemctl start --no-block docker")
    home.wait_for_write("notes", worker)
    home.wait_for_hint()
    home.wait("the damage", lambda: "containerd's database" in home.rpiomega("status", "--json").stdout)

    home.must("rebuild", "--yes")

    home.wait_for_status()
    home.assert_has_writes("notes", worker)
    home.assert_has_writes("diary", second, third)
    assert home.consul_kv("get mine/key").strip() == "value"
    assert min(aging.days_left(home, node) for node in home.names) > 3600


def test_nodes_that_were_left_out_return_from_their_old_cards(home):
    """The manager among them was the primary, and has missed the failover."""
    _, second, third, worker = home.names
    home.wait("a copy", lambda: home.has_copy("diary"))
    with home.powered_off(third), home.powered_off(worker):
        home.wait_for_write("diary", second)
        home.must("rebuild", "--yes", "--without", third, "--without", worker)
        home.wait_for_write("diary", second)
        home.consul_kv("put mine/key newer")

    home.wait_for_write("notes", worker)
    home.wait_for_hint()
    assert home.consul_kv("get mine/key").strip() == "newer"
    home.must("rebuild", "--yes")

    home.wait_for_status()
    home.assert_has_writes("notes", worker)
    home.assert_has_writes("diary", second, third, second)
    home.wait("a copy on the returned manager", lambda: home.has_copy("diary"))
