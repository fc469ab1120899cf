"""A new router with another subnet: one `rpiomega up` moves the cluster, with its apps and backups.

The former subnet is gone, see new_router.py. `-k single` has one board, and `-k managers` three
managers with a replicated app. The tests are steps, in their order.
"""

import json
import signal
import subprocess
import urllib.request

import new_router
import pytest
from lab_cluster import Cluster

from rpiomega_lab import engine, ingress, pi, registry, usb_disk

pytestmark = pytest.mark.long
APP, APP_HOST = "shop", 53
DOCKERFILE = 'FROM python:3-slim\nCMD ["python", "-m", "http.server", "--directory", "/data", "8000"]\n'
COMPOSE = f"""\
name: {APP}
services:
  web:
    build: .
    init: true
    ports: {{ports}}
    volumes: [data:/data]
    x-ingress: {{{{name: {APP}, port: 8000}}}}
volumes: {{{{data: {{{{}}}}}}}}
"""
RECEIPT = "paid before the move"


def deploy(cluster, ports, *options):
    folder = cluster.lab.folder / APP
    folder.mkdir(exist_ok=True)
    (folder / "Dockerfile").write_text(DOCKERFILE)
    (folder / "compose.yaml").write_text(COMPOSE.format(ports=json.dumps(ports)))
    address = cluster.lab.address(APP_HOST)
    cluster.must("deploy", str(folder / "compose.yaml"), "--allow=all", "--address", address, *options)
    cluster.must("exec", APP, "web", "--", "sh", "-c", f"echo {RECEIPT} > /data/receipt")


def without_hosts(lab):
    """Delete each `host`, so that nothing in the site file says where a node was, or which host key it has."""
    lines = lab.site_file.read_text().splitlines(keepends=True)
    lab.site_file.write_text("".join(line for line in lines if "host:" not in line.split()))


@pytest.fixture(scope="module", params=["single", "managers"])
def cluster(request, restore_lab):
    """A cluster behind its new router, with the site file that its owner has edited."""
    cluster = Cluster(restore_lab(request.param))
    if not cluster.lab.ingress:
        cluster.extend(ingress=True)
    former = cluster.lab
    cluster.edit_site(firewall={"allow": {"22/tcp": [former.subnet, "fe80::/10"]}})
    if request.param == "managers":
        cluster.edit_site(replication={"size": "1G", "interval": 10})
    usb_disk.attach(former, cluster.master)
    cluster.must("backup", "init", "--disk", f"{cluster.master}:{usb_disk.MOUNT_POINT}")  # it applies the edits too
    if request.param == "managers":
        deploy(cluster, ["8080:8000"], "--replicate", "--node", "rpiomega-2")
        without_hosts(former)
    else:
        deploy(cluster, ["8080:8000", f"{former.node_address(cluster.master)}:8081:8000"])
    cluster.must("ca", "--out", str(former.ca_file))
    cluster.lab = new_router.swap_router(former)
    new_router.edit_site(cluster.lab, former)
    return cluster


def addresses(cluster, docker):
    """Return the permanent IPv4 addresses of the boards' cables, without SSH."""
    show = "ip -4 -brief address show dev eth0 scope global permanent | awk '{ print $3, $4 }'"
    return [engine.run(pi.find(docker, cluster.lab, node), show) for node in cluster.names]


def receipt_at(address, port):
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
        f"http://{address}:{port}/receipt", timeout=10
    ) as response:
        return response.read().decode().strip()


def test_nothing_changes_while_an_address_is_in_use(cluster, docker):
    before = addresses(cluster, docker)
    taken = cluster.lab.address(registry.HOST)
    done = cluster.rpiomega("up", "--yes", f"--app-address={APP}={taken}")
    assert (done.returncode, f"{taken} is in use" in done.stderr) == (1, True)
    assert addresses(cluster, docker) == before


def test_a_second_up_finishes_an_interrupted_one(cluster, docker):
    with subprocess.Popen(cluster.command("up", "--yes"), stdout=subprocess.PIPE, text=True) as first:
        for line in first.stdout:
            print(line, end="")
            if "Accept the Salt keys" in line:  # the master has the new site file, and the swarm the former addresses
                first.send_signal(signal.SIGINT)
    assert first.returncode == 130
    cluster.must("up", "--yes")
    assert addresses(cluster, docker) == [f"{cluster.lab.node_address(node)}/24" for node in cluster.names]


def test_the_app_answers_with_its_data(cluster):
    lab = cluster.lab
    assert receipt_at(lab.address(APP_HOST), 8080) == RECEIPT
    if len(cluster.names) == 1:
        assert receipt_at(lab.node_address(cluster.master), 8081) == RECEIPT
    name = f"{APP}.local"
    page = cluster.wait(name, lambda: ingress.get(lab.address(ingress.HOST), name, lab.ca_file, "/receipt"), 60)
    assert page.decode().strip() == RECEIPT
    cluster.wait(f"the new address of {name}", lambda: ingress.resolve(lab, name) == lab.address(APP_HOST), 60)


def test_the_backups_go_on_and_status_is_clean(cluster):
    cluster.must("backup", "now")
    cluster.wait_healthy()


def test_a_replicated_app_takes_its_new_address_to_another_node(cluster):
    if len(cluster.names) == 1:
        pytest.skip("one board")
    cluster.must("move", APP, "--to", "rpiomega-3", "--yes")
    assert receipt_at(cluster.lab.address(APP_HOST), 8080) == RECEIPT
