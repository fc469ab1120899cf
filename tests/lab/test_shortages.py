"""One board survives a power cut after a pull, a card full of images, and a greedy app."""

import json

import ledger
import pytest
import shortages
import yaml
from lab_cluster import Cluster

from rpiomega_lab import household

pytestmark = pytest.mark.long
NODE = "rpiomega-master"
APP = "notes"
PORT = 8320


@pytest.fixture(scope="module")
def cluster(restore_lab):
    return Cluster(restore_lab("single"))


@pytest.fixture(scope="module")
def releases(cluster):
    """The repository of an app that runs its first release."""
    repository = ledger.Repository(cluster.lab, APP)
    repository.publish()
    web = {"image": repository.image, "init": True, "restart": "unless-stopped", "ports": [f"{PORT}:8000"]}
    file = cluster.lab.folder / f"{APP}/compose.yaml"
    file.parent.mkdir(exist_ok=True)
    file.write_text(yaml.safe_dump({"services": {"web": web}}))
    cluster.must("deploy", str(file), "--allow=all")
    return repository


def running_release(cluster):
    return household.request("GET", f"http://{cluster.lab.node_address(NODE)}:{PORT}/entries")["release"]


def test_a_greedy_app_is_killed_and_named(cluster, releases):
    assert cluster.on(NODE, "systemctl show --value -p MemoryMin docker ssh system.slice").split().count("0") == 0
    shortages.exhaust_memory(cluster, NODE, f"{APP}-web-1")
    findings = json.loads(cluster.rpiomega("status", "--json").stdout)["findings"]
    assert f"{APP}_web" in [item["message"].split()[0] for item in findings if item["check"] == "out-of-memory"]
    assert running_release(cluster) == releases.latest


def test_a_layer_that_a_power_cut_has_emptied_is_pulled_again(cluster, releases):
    releases.publish()
    emptied = shortages.cut_power_after_pull(cluster, NODE, cluster.command("update", APP))
    assert any(path.endswith("/ledger.py") for path in emptied)
    cluster.wait_for_status()
    cluster.must("update", APP)
    assert running_release(cluster) == releases.latest


def test_an_unused_image_makes_way_for_an_update(cluster, releases):
    releases.publish()
    with shortages.card_full_of_images(cluster, NODE) as unused:
        before = cluster.on(NODE, "docker images --all --quiet --no-trunc").split()
        unused_id = cluster.on(NODE, f"docker images --quiet --no-trunc {unused}")
        cluster.must("update", APP)
        assert set(before) - set(cluster.on(NODE, "docker images --all --quiet --no-trunc").split()) == {unused_id}
        assert running_release(cluster) == releases.latest
