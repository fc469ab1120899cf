"""Raspberry Pi OS trixie after its first boot, where netplan generates NetworkManager's profiles.

The definitions follow the dumps of booted boards in iiab/iiab#4347 (eth0) and iiab/iiab#4267 (wlan0), with another
network name and key. netplan's real generator turns them into profiles.
"""

import dataclasses
import json
import shutil
import stat

import fake_programs
import pytest

from omega.agent.board import Board
from omega.agent.files import apply_all
from omega.board.network import (
    guard,
    ini,
    keyfile,
    links,
    netplan_check,
    networkmanager,
    rollback,
    static_address,
    veth,
)
from omega.board.network.stack import InterfaceConfig, WifiSettings
from omega.system import process

pytestmark = pytest.mark.skipif(not shutil.which("netplan"), reason="netplan.io is not installed")
WIRED = InterfaceConfig("eth0", "192.168.1.10", 24, "192.168.1.1", ("192.168.1.1",))
WIRELESS = dataclasses.replace(WIRED, interface="wlan0", wireless=True)
IMAGER_KEY = "5e" * 32
UUIDS = {"eth0": "75a1216a-9d1a-30cd-8aca-ace5526ec021", "wlan0": "1cdb3920-82f6-3a30-a05d-51bf770adb39"}
ETH0 = f"""network:
  version: 2
  ethernets:
    eth0:
      renderer: NetworkManager
      match: {{}}
      dhcp4: true
      dhcp6: true
      networkmanager:
        uuid: "{UUIDS["eth0"]}"
        name: "netplan-eth0"
        passthrough:
          proxy._: ""
"""
WLAN0 = f"""network:
  version: 2
  wifis:
    wlan0:
      renderer: NetworkManager
      match: {{}}
      dhcp4: true
      access-points:
        "home":
          auth:
            key-management: "psk"
            password: "{IMAGER_KEY}"
          networkmanager:
            uuid: "{UUIDS["wlan0"]}"
            name: "netplan-wlan0-home"
            passthrough:
              proxy._: ""
      networkmanager:
        uuid: "{UUIDS["wlan0"]}"
        name: "netplan-wlan0-home"
"""


class Pi(Board):
    """A board whose nmcli reports the profiles of its files. `active`: interface -> UUID."""

    def __init__(self, monkeypatch, folder, eth0=ETH0):
        super().__init__(str(folder))
        self.folder = folder
        self.active = dict(UUIDS)
        self.commands = []
        fake_programs.replace(monkeypatch, self.run)
        self.write(f"/etc/netplan/90-NM-{UUIDS['eth0']}.yaml", eth0)
        self.write(f"/etc/netplan/90-NM-{UUIDS['wlan0']}.yaml", WLAN0)
        for path, text in netplan_check.generate(netplan_check.definitions(self), "refused", "").items():
            self.write(path, text)

    def write(self, path, text):
        file = self.folder / path[1:]
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def has(self, command):
        return command == "nmcli"

    def run(self, argv, **options):
        self.commands.append(argv)
        if "device" in argv:
            return process.Result(0, f"100 (connected)\n{self.active[argv[-1]]}\n")
        return process.Result(0, "".join(f"{uuid}:{path}\n" for uuid, path in self.profiles().items()))

    def profiles(self):
        paths = self.glob("/*/NetworkManager/system-connections/*")
        return {ini.last(keyfile.sections(self.read(path)), "connection", "uuid"): path for path in paths}

    def tree(self):
        return {path: path.read_text() for path in self.folder.rglob("*") if path.is_file()}

    def configure(self, config):
        """Write and activate the static address; return the new profile."""
        stack = static_address.detect_stack(self, config.interface)
        assert apply_all(self, stack.files(config))[0] == stack.path
        self.active[config.interface] = stack.uuid
        assert apply_all(self, stack.files(config)) == [], "a second run changes something"
        return keyfile.sections(self.read(stack.path))


@pytest.fixture
def pi(tmp_path, monkeypatch):
    return Pi(monkeypatch, tmp_path)


@pytest.mark.parametrize("config", [WIRED, WIRELESS], ids=["cable", "Wi-Fi"])
def test_the_address_goes_into_one_keyfile_that_fits_one_interface(pi, config):
    before = pi.tree()
    profile = pi.configure(config)
    (added,) = pi.tree().keys() - before.keys()
    assert before.items() <= pi.tree().items()
    assert stat.S_IMODE(added.stat().st_mode) == 0o600
    assert ini.last(profile, "connection", "interface-name") == config.interface
    assert ini.last(profile, "connection", "autoconnect-priority") == "999"
    assert ini.last(profile, "ipv4", "method") == "manual"
    assert ini.last(profile, "ipv4", "address1") == "192.168.1.10/24,192.168.1.1"


@pytest.mark.parametrize("wifi", [None, WifiSettings("home", "ab" * 32, "GB"), WifiSettings("garden", "ab" * 32, "GB")])
def test_the_wifi_key_is_only_in_the_keyfile(pi, wifi):
    config = dataclasses.replace(WIRELESS, wifi=wifi)
    key = wifi.psk if wifi else IMAGER_KEY
    stack = static_address.detect_stack(pi, "wlan0")
    diffs = [file.diff(pi).lines for file in stack.files(config)]
    commands = [stack.activate(config), stack.restore()]
    profile = pi.configure(config)
    assert keyfile.ssid(profile) == (wifi.ssid.encode() if wifi else b"home")
    assert ini.last(profile, "wifi-security", "psk") == key
    assert key not in json.dumps([diffs, commands, pi.commands])


def test_the_nodes_interface_outranks_the_other_one(pi):
    """NetworkManager gives the DHCP routes of a cable the metric 100."""
    wired, wireless = (int(ini.last(pi.configure(config), "ipv4", "route-metric")) for config in (WIRED, WIRELESS))
    assert wired < wireless < 100


def test_the_gateway_of_a_static_definition_is_replaced_and_other_routes_stay(tmp_path, monkeypatch):
    static = """addresses: [10.0.0.5/24, 172.16.0.9/24]
      routes:
      - {to: default, via: 10.0.0.1, metric: 70, on-link: true}
      - {to: default, via: 172.16.0.1, table: 100}
      - {to: 10.99.0.0/16, via: 172.16.0.1}"""
    profile = Pi(monkeypatch, tmp_path, ETH0.replace("dhcp4: true", static)).configure(WIRED)
    settings = {key: value for key, value, _ in ini.merged(profile, "ipv4").items if key}
    assert settings == {
        "method": "manual",
        "address1": "192.168.1.10/24,192.168.1.1",
        "address2": "172.16.0.9/24",
        "dns": "192.168.1.1;",
        "route-metric": "70",
        "route2": "0.0.0.0/0,172.16.0.1",
        "route2_options": "table=100",
        "route3": "10.99.0.0/16,172.16.0.1",
    }


@pytest.mark.parametrize("migrated", [False, True], ids=["keyfile", "moved to netplan"])
@pytest.mark.parametrize("mode", ["restore", "boot"])
def test_a_rollback_leaves_only_the_old_profiles(pi, mode, migrated):
    before = pi.tree()
    stack = static_address.detect_stack(pi, "eth0")
    saved = [{**rollback._snapshot(pi, file.path), "path": pi.path(file.path)} for file in stack.files(WIRED)]
    commands = getattr(stack, mode)()
    pi.configure(WIRED)
    if migrated:
        pi.write(f"/etc/netplan/90-NM-{stack.uuid}.yaml", "network: {version: 2}\n")
        shutil.move(pi.path(stack.path), pi.path(f"{networkmanager.GENERATED}/netplan-NM-{stack.uuid}.nmconnection"))
    guard.restore({"files": saved})
    assert guard.run([argv for argv in commands if argv[0] != "nmcli"], False) == ""
    assert pi.tree() == before
    assert mode == "boot" or UUIDS["eth0"] in commands[-1]


def test_networkmanager_is_told_to_leave_containers_alone(pi):
    assert "match-device=type:ethernet\nmanaged=1" in pi.read("/run/NetworkManager/conf.d/netplan.conf")
    step = veth.UnmanageVeth().on(pi)
    assert step.check()
    step.apply()
    assert ini.last(ini.parse(pi.read(veth.CONFIG)), "keyfile", "unmanaged-devices+") == "interface-name:veth*"
    assert pi.commands == [["nmcli", "general", "reload", "conf"]]
    assert not step.check()


@pytest.mark.parametrize(
    ("cable", "target", "chosen"),
    [
        ("192.168.1.50", "192.168.1.10", "eth0"),
        ("192.168.1.50", "192.168.1.51", "wlan0"),
        ("10.0.0.50", "192.168.1.10", "wlan0"),
        ("10.0.0.50", "172.16.0.10", "eth0"),
    ],
)
def test_which_of_two_interfaces_with_a_default_route_is_chosen(monkeypatch, cable, target, chosen):
    leases = {"eth0": cable, "wlan0": "192.168.1.51"}
    monkeypatch.setattr(links, "all_interfaces", lambda: sorted(leases))
    monkeypatch.setattr(links, "addresses", lambda board, name: [links.Address(leases[name], 24, True)])
    monkeypatch.setattr(links, "default_routes", lambda board: [("", "eth0"), ("", "wlan0")])
    assert links.choose(Board(), "", target) == chosen
