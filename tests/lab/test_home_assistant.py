"""Real Home Assistant, from its own Compose file to a phone's browser."""

import json
import shutil
from pathlib import Path

import browser
import phone
import pytest
from lab_cluster import Cluster

from rpiomega_lab import image, ingress, registry

pytestmark = pytest.mark.long
ROOT = Path(__file__).parents[2]
OVERRIDE = ROOT / "examples/homeassistant/compose.override.yaml"
SCREENSHOT = ROOT / "build/home-assistant.png"
APP = "homeassistant"
HOST = "homeassistant.local"
DEPLOY = ("deploy", "--allow=all", "--node=rpiomega-3")  # on one node, so that the image is pulled once
# The settings of home-assistant.io/installation/linux. The image has its name on Docker Hub, which the lab mirrors.
UPSTREAM = """\
services:
  homeassistant:
    container_name: homeassistant
    image: homeassistant/home-assistant:stable
    volumes:
      - ./config:/config
      - /etc/localtime:/etc/localtime:ro
      - /run/dbus:/run/dbus:ro
    restart: unless-stopped
    privileged: true
    network_mode: host
"""
# A login with a wrong token, which takes messages in both directions. The result is the types of the server's.
WEBSOCKET = """new Promise(resolve => {
    const types = [];
    const socket = new WebSocket(`wss://${location.host}/api/websocket`);
    socket.onopen = () => socket.send(JSON.stringify({type: "auth", access_token: "wrong"}));
    socket.onmessage = message => types.push(JSON.parse(message.data).type);
    socket.onclose = () => resolve(types);
})"""


@pytest.fixture(scope="module")
def cluster(restore_lab, docker):
    cluster = Cluster(restore_lab("managers"))
    registry.add_storage(docker, cluster.lab, image.ensure_home_assistant(docker, print))
    return cluster


@pytest.fixture
def project(cluster, tmp_path, monkeypatch):
    """The working directory, with upstream's file. The app is removed with its data after a test."""
    folder = tmp_path / APP
    folder.mkdir()
    (folder / "compose.yaml").write_text(UPSTREAM)
    monkeypatch.chdir(folder)
    yield folder
    cluster.rpiomega("rm", APP, "--volumes", "--yes")


def test_the_unchanged_file_gets_a_name_and_a_400_which_the_override_mends(cluster, project):
    configuration = "# the owner's own\ndefault_config:\n"
    (project / "config").mkdir()
    (project / "config/configuration.yaml").write_text(configuration)

    done = cluster.rpiomega(*DEPLOY)
    output = done.stdout + done.stderr
    assert done.returncode == 1
    assert f"https://{HOST}" in output
    assert "400" in output
    assert "A request from a reverse proxy was received from" in output  # Home Assistant's log
    cluster.must("exec", APP, APP, "--", "test", "-s", "/config/.storage/http")  # it still runs, and has settings

    shutil.copy(OVERRIDE, project)
    cluster.must(*DEPLOY)
    lab = cluster.lab
    cluster.must("ca", "--out", str(lab.ca_file))
    steps = json.loads(ingress.get(lab.address(ingress.HOST), HOST, lab.ca_file, "/api/onboarding", lab.timeout(60)))
    assert {"step": "user", "done": False} in steps
    assert cluster.must("exec", APP, APP, "--", "cat", "/config/configuration.yaml") == configuration


def test_after_three_commands_a_phone_has_the_onboarding_page_and_a_websocket(cluster, project, tmp_path):
    shutil.copy(OVERRIDE, project)
    assert f"https://{HOST}" in cluster.must(*DEPLOY)
    cluster.must("ca", "--out", str(cluster.lab.ca_file))

    browser.trust(tmp_path, cluster.lab.ca_file)
    address = cluster.wait(f"{HOST} to resolve", lambda: ingress.resolve(cluster.lab, HOST))
    with phone.start(tmp_path, HOST, address) as tab:
        tab.open(f"https://{HOST}")
        cluster.wait("the onboarding page", lambda: "Create my smart home" in tab.buttons(), 60)
        assert tab.evaluate(WEBSOCKET) == ["auth_required", "auth_invalid"]
        SCREENSHOT.parent.mkdir(exist_ok=True)
        tab.screenshot(SCREENSHOT)
