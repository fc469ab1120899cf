"""The state `arp` in a real kernel: a node with a cable and Wi-Fi in one network, in namespaces without a way out."""

import contextlib
import os
import subprocess
import sys

import formula_minion
import pytest
import salt.loader

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="network namespaces need root")

NODE, INGRESS, LEASE = "192.168.1.10", "192.168.1.20", "192.168.1.51"
SITE = {"cluster": "omega", "nodes": {"pi1": {"address": NODE, "roles": ["master", "manager"]}}}
SYSCTL = "/lib/systemd/systemd-sysctl"
# Arguments: INTERFACE ADDRESS... It prints the addresses that answer.
PROBE = """
import sys
from omega.system import arp
print(*arp.quick_probe(sys.argv[1], bytes([2, 0, 0, 0, 0, 1]), sys.argv[2:], 0.3))
"""


class Home:
    """A node, and a switch with a port for each of the node's interfaces."""

    node = f"arp-node-{os.getpid()}"
    switch = f"arp-switch-{os.getpid()}"

    def run(self, command):
        return subprocess.run(["ip", "netns", "exec", self.node, "sh", "-c", command], check=False).returncode

    def answers(self, port):
        """Return the addresses for which the node answers ARP on a port."""
        command = ["ip", "netns", "exec", self.switch, sys.executable, "-c", PROBE, port, NODE, INGRESS, LEASE]
        environment = {**os.environ, "PYTHONPATH": str(formula_minion.ROOT / "_utils")}
        return set(subprocess.check_output(command, env=environment, text=True).split())


def ip(arguments):
    subprocess.run(["ip", *arguments.split()], check=True)


@pytest.fixture
def home():
    home = Home()
    with contextlib.ExitStack() as cleanup:
        for name in (home.node, home.switch):
            ip(f"netns add {name}")
            cleanup.callback(ip, f"netns delete {name}")
        for port, address in (("eth0", NODE), ("wlan0", LEASE)):
            ip(f"-n {home.node} link add {port} type veth peer {port} netns {home.switch}")
            ip(f"-n {home.node} address add {address}/24 dev {port}")
            ip(f"-n {home.node} link set {port} up")
            ip(f"-n {home.switch} link set {port} up")
        ip(f"-n {home.node} address add {INGRESS}/32 dev eth0 scope link")  # as keepalived and the apps' daemon do
        yield home


@pytest.fixture(scope="module")
def states(tmp_path_factory, machine_grains):
    """The states of `arp` and `arp.clean`, by ID and module."""
    opts = formula_minion.options(tmp_path_factory.mktemp("minion"))
    opts.update(id="pi1", grains={**machine_grains, "id": "pi1"}, pillar={"rpiomega": SITE})
    functions = salt.loader.minion_mods(opts, utils=salt.loader.utils(opts))
    return {(chunk["__id__"], chunk["state"]): chunk for chunk in functions["state.show_low_sls"]("arp,arp.clean")}


def test_each_interface_answers_only_for_its_own_addresses(home, states):
    assert home.run(states["arp.in_force", "cmd"]["name"]) == 0
    assert home.answers("eth0") == {NODE, INGRESS}
    assert home.answers("wlan0") == {LEASE}


@pytest.mark.skipif(not os.path.exists(SYSCTL), reason="systemd is not installed")
def test_a_boot_loads_the_settings_and_clean_reverts_them(home, states, tmp_path):
    config = tmp_path / "arp.conf"
    config.write_text(states["arp.config", "file"]["contents"])
    assert home.run(f"{SYSCTL} {config}") == 0
    assert home.answers("wlan0") == {LEASE}
    assert home.run(states["arp.clean.config", "cmd"]["name"]) == 0
    assert home.answers("wlan0") == {NODE, INGRESS, LEASE}
