"""Edits of existing netplan definitions, verified with netplan's generator."""

import dataclasses
import re
import shutil

import pytest
import yaml

from omega.agent.board import Board
from omega.board.network import netplan, netplan_check, netplan_edit
from omega.board.network.stack import InterfaceConfig, WifiSettings
from omega.system.errors import Failure

pytestmark = pytest.mark.skipif(not shutil.which("netplan"), reason="netplan.io is not installed")
WIRED = InterfaceConfig("eth0", "192.168.1.10", 24, "192.168.1.1", ("192.168.1.1",))
PSK = netplan_edit.derive_psk("correct horse", "home")
WIRELESS = InterfaceConfig(
    "wlan0", "192.168.1.10", 24, "192.168.1.1", ("192.168.1.1",), True, WifiSettings("home", PSK, "GB")
)
CARD_WIFI = ["optional: true", "regulatory-domain: GB", f'access-points: {{home: {{password: "{PSK}", hidden: true}}}}']


class Tree:
    """A board's files, with netplan in front of networkd for one interface."""

    def __init__(self, folder, config, generated=""):
        self.board, self.config, self.folder = Board(str(folder)), config, folder
        self.generated = generated or config.interface
        (folder / "etc").mkdir()
        (folder / "etc/resolv.conf").symlink_to("../run/systemd/resolve/stub-resolv.conf")

    def write(self, name, text, folder="etc/netplan"):
        path = self.folder / folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o600)

    def plug(self, **drivers):
        """Add interfaces to sysfs: `plug(eth0="r8152")`."""
        for interface, driver in drivers.items():
            self.write("uevent", f"DRIVER={driver}\n", f"sys/class/net/{interface}/device")

    def files(self, config=None):
        stack = netplan.Netplan(self.board, self.config.interface)
        stack._generated = lambda: self.generated
        return [file for file in stack.files(config or self.config) if file.diff(self.board)]

    def apply(self, config=None):
        changed = self.files(config)
        for file in changed:
            file.apply(self.board)
        assert not self.files(config), "a second run changes something"
        return [file.path for file in changed]

    def read(self, name):
        return (self.folder / "etc/netplan" / name).read_text()

    def network(self, definition=""):
        generated = netplan_check.generate(netplan_check.definitions(self.board), "refused", "")
        return generated[f"/run/systemd/network/10-netplan-{definition or self.generated}.network"]

    def supplicant(self):
        return netplan_check.generate(netplan_check.definitions(self.board), "", "")["/run/netplan/wpa-wlan0.conf"]


@pytest.fixture
def tree(tmp_path):
    return Tree(tmp_path, WIRED)


@pytest.fixture
def radio(tmp_path):
    return Tree(tmp_path, WIRELESS)


def definition(name, *lines, kind="ethernets"):
    body = "".join(f"      {line}\n" for line in lines)
    return f"network:\n  version: 2\n  {kind}:\n    {name}:\n{body}"


def lines(network):
    return [line for line in network.splitlines() if line]


def test_first_boot_wifi_definition_is_not_modified(radio, tmp_path):
    """cloud-init writes network-config to 50-cloud-init.yaml; both generators want its access points to stay."""
    radio.write("50-cloud-init.yaml", definition("wlan0", "dhcp4: true", *CARD_WIFI, kind="wifis"))
    before = radio.read("50-cloud-init.yaml")
    assert radio.apply() == ["/etc/netplan/99-rpiomega.yaml"]
    assert radio.read("50-cloud-init.yaml") == before
    assert "Address=192.168.1.10/24" in lines(radio.network()) and "DHCP=ipv4" not in radio.network()
    assert radio.supplicant().count("network={") == 1


def test_a_static_address_card_keeps_its_access_point(radio):
    address = ["dhcp4: false", "addresses: [192.168.1.10/24]", "nameservers: {addresses: [192.168.1.1]}"]
    route = "routes: [{to: default, via: 192.168.1.1}]"
    radio.write("50-cloud-init.yaml", definition("wlan0", *address, route, *CARD_WIFI, kind="wifis"))
    before = radio.network()
    radio.apply()
    assert sorted(lines(radio.network())) == sorted(lines(before))
    assert radio.supplicant().count("network={") == 1 and PSK in radio.supplicant()


def test_wifi_key_is_updated_in_the_existing_file(radio):
    points = ['access-points: {"home": {hidden: true, auth: {key-management: psk, password: "old secret"}}}']
    radio.write("50-cloud-init.yaml", definition("wlan0", "dhcp4: true", *points, kind="wifis"))
    assert "/etc/netplan/50-cloud-init.yaml.before-rpiomega" in radio.apply()
    generated = radio.supplicant()
    assert (
        PSK in generated
        and "old secret" not in generated
        and "scan_ssid=1" in generated
        and generated.count("network={") == 1
    )


@pytest.mark.parametrize("name", ["99-wifi.yaml", "99_config.yaml", "99z.yaml", "zz.yaml"])
def test_an_owners_wifi_file_that_sorts_after_ours(radio, name):
    radio.write(
        name, definition("wlan0", "dhcp4: true", "access-points: {home: {password: correct horse}}", kind="wifis")
    )
    radio.apply()
    assert "Address=192.168.1.10/24" in lines(radio.network()) and "DHCP=" not in radio.network()


def test_other_wireless_networks_are_preserved(radio):
    radio.write("50.yaml", definition("wlan0", "access-points: {garden: {password: correct horse}}", kind="wifis"))
    radio.apply()
    assert radio.supplicant().count("network={") == 2


def test_wifi_settings_stay_where_the_site_file_has_none(tmp_path):
    radio = Tree(tmp_path, InterfaceConfig("wlan0", "192.168.1.10", 24, "192.168.1.1", ("192.168.1.1",), True))
    points = "access-points: {home: {auth: {key-management: eap, method: peap, identity: me, password: x}}}"
    radio.write("50.yaml", definition("wlan0", "dhcp4: true", points, kind="wifis"))
    assert radio.apply() == ["/etc/netplan/99-rpiomega.yaml"]
    assert "identity=" in radio.supplicant()


def test_the_sites_wifi_stays_when_it_is_taken_out_of_the_site_file(radio):
    radio.write("50.yaml", definition("wlan0", "access-points: {garden: {password: correct horse}}", kind="wifis"))
    radio.apply()
    before = radio.supplicant()
    without = dataclasses.replace(WIRELESS, wifi=None)
    assert radio.apply(without) == []
    radio.apply(dataclasses.replace(without, address="192.168.1.20"))
    assert radio.supplicant() == before and PSK in before and "country=GB" in before


def test_an_access_point_with_a_certificate_is_refused_before_it_is_lost(radio):
    points = "access-points: {home: {auth: {key-management: eap, method: peap, identity: me, password: x}}}"
    radio.write("50.yaml", definition("wlan0", points, kind="wifis"))
    with pytest.raises(Failure, match="50.yaml: access point home has `key-management: eap`"):
        radio.files()


@pytest.mark.parametrize("name", ["99_config.yaml", "99-z.yaml", "99_rpiomega-old.yaml", "z.yaml"])
def test_an_owners_file_that_sorts_last_does_not_win(tree, name):
    tree.write("99-rpiomega.yaml", definition("eth0", "dhcp4: false", 'addresses: ["192.168.1.9/24"]'))
    tree.write(name, definition("eth0", "dhcp4: true"))
    changed = tree.apply()
    assert len(changed) == 2 and "/etc/netplan/99-rpiomega.yaml" in changed
    assert not (tree.folder / "etc/netplan/99-rpiomega.yaml").exists()
    assert "DHCP=" not in tree.network()
    assert [line for line in lines(tree.network()) if line.startswith("Address=")] == ["Address=192.168.1.10/24"]


def test_file_that_sorts_after_all_our_names_is_refused(tree):
    tree.write("zzzzz.yaml", definition("eth0", "dhcp4: true"))
    with pytest.raises(Failure, match=r"after zzzzz\.yaml"):
        tree.files()


OWNER = (
    'addresses: [192.168.1.77/24, "10.9.0.1/16", "2001:db8::5/64"]',
    "nameservers: {addresses: [192.168.1.3, 2001:db8::53], search: [home.arpa]}",
    "routes:",
    "- {to: default, via: 192.168.1.254, metric: 50, on-link: true}",
    '- {to: default, via: "fe80::1", on-link: true}',
    "- {to: default, via: 192.168.1.5, table: 100}",
    "- {to: 10.0.0.0/8, via: 192.168.1.5}",
    "routing-policy: [{from: 10.9.0.0/16, table: 100}]",
    "mtu: 1400",
    "wakeonlan: true",
    "optional: true",
    "link-local: [ipv6]",
    "accept-ra: false",
    "dhcp6: true",
    "dhcp6-overrides: {use-dns: false}",
    "ipv6-privacy: true",
)


def test_unrelated_settings_are_preserved(tree):
    tree.write("50-mine.yaml", "# my own words\n" + definition("eth0", *OWNER))
    before = lines(tree.network())
    changed = tree.apply()
    assert "/etc/netplan/50-mine.yaml.before-rpiomega" in changed
    assert tree.read("50-mine.yaml.before-rpiomega").startswith("# my own words")
    after = lines(tree.network())
    removed = [line for line in before if line not in after]
    assert removed == ["Address=192.168.1.77/24", "DNS=192.168.1.3", "Gateway=192.168.1.254"]
    assert sorted(set(after) - set(before)) == ["Address=192.168.1.10/24", "DNS=192.168.1.1", "Gateway=192.168.1.1"]
    assert tree.network().count("Metric=50") == 1 and tree.network().count("GatewayOnLink=true") == 2


def test_the_metric_of_a_lease_is_kept(tree):
    tree.write("50.yaml", definition("eth0", "dhcp4: true", "dhcp4-overrides: {route-metric: 700}"))
    tree.apply()
    assert "Metric=700" in tree.network()


def test_address_can_be_changed_again(tree):
    tree.write("50.yaml", definition("eth0", "dhcp4: true", "dhcp4-overrides: {route-metric: 700}"))
    tree.apply()
    tree.apply(InterfaceConfig("eth0", "192.168.1.20", 24, "192.168.1.2", ("9.9.9.9",)))
    assert "Address=192.168.1.20/24" in lines(tree.network()) and "192.168.1.10" not in tree.network()
    assert "Metric=700" in tree.network()


def test_address_from_a_previous_network_is_removed(tree):
    tree.write("50.yaml", definition("eth0", "addresses: [10.0.0.5/24]", "gateway4: 10.0.0.1"))
    tree.apply()
    assert "10.0.0" not in tree.network()


REFUSED = {
    "several": (["routes: [{to: default, via: 192.168.1.1, metric: 1}, {to: default, via: 192.168.1.2, metric: 2}]"],
                r"several default routes \(192.168.1.1 in /etc/netplan/50.yaml, 192.168.1.2 in"),
    "no via": (["routes: [{to: default, scope: link}]"], "50.yaml .*`via`"),
    "kept off": (["dhcp4: true", "dhcp4-overrides: {use-routes: false}"], "dhcp4-overrides.use-routes of eth0"),
    "rule": (["addresses: [192.168.1.77/24]", "routing-policy: [{from: 192.168.1.77, table: 5}]"],
             "`from: 192.168.1.77` in routing-policy"),
    "every name": (["match: {name: '*'}", "dhcp4: true"], "docker0"),
    "empty match": (["match: {}", "dhcp4: true"], "docker0"),
    "broken": (["dhcp4: true", "no-such-key: 1"], "50.yaml.*no-such-key"),
}  # fmt: skip


@pytest.mark.parametrize("name", REFUSED)
def test_conflicting_settings_are_refused_before_writing(tree, name):
    written, why = REFUSED[name]
    tree.write("50.yaml", definition("eth0", *written))
    with pytest.raises(Failure, match=why) as caught:
        tree.files()
    assert "\n" not in str(caught.value) and str(tree.folder) not in str(caught.value)


@pytest.mark.parametrize("match", ["match: {macaddress: 'dc:a6:32:00:00:01'}", "match: {driver: [bcmgenet, smsc95xx]}"])
def test_a_definition_with_a_name_of_its_own(tmp_path, match):
    """As Ubuntu's image for the Pi has it."""
    tree = Tree(tmp_path, WIRED, "id0")
    tree.write("50.yaml", definition("id0", match, "set-name: eth0", "dhcp4: true", "optional: true"))
    assert tree.apply() == ["/etc/netplan/99-rpiomega.yaml"]
    assert "Address=192.168.1.10/24" in lines(tree.network("id0"))


DHCP = "all-eth-interfaces"


@pytest.fixture
def armbian(tmp_path):
    """The definitions of Armbian's minimal image after the first boot of an ODROID-C2."""
    tree = Tree(tmp_path, WIRED, DHCP)
    patterns = {DHCP: "e*", "all-lan-interfaces": "lan*", "all-wan-interfaces": "wan*"}
    ethernets = {name: {"match": {"name": glob}, "dhcp4": True, "dhcp6": True} for name, glob in patterns.items()}
    tree.write("10-dhcp.yaml", yaml.safe_dump({"network": {"version": 2, "ethernets": ethernets}}))
    tree.write("20-eth-fixed-mac.yaml", definition("eth0", "macaddress: 02:00:00:00:0c:02"))
    tree.plug(eth0="meson8b-dwmac", wlan0="brcmfmac")
    return tree


def test_a_pattern_that_matches_one_port_gets_the_address(armbian):
    assert armbian.apply() == ["/etc/netplan/99-rpiomega.yaml"]
    assert {"Name=e*", "Address=192.168.1.10/24", "DHCP=ipv6"} <= set(lines(armbian.network()))
    assert "DHCP=yes" in lines(armbian.network("all-lan-interfaces"))


@pytest.mark.parametrize("match", ["{driver: r8152}", "{driver: [r81*, asix]}", "{name: 'e*', driver: r8152}"])
def test_a_driver_that_matches_one_port_gets_the_address(tree, match):
    tree.write("50.yaml", definition("eth0", f"match: {match}", "dhcp4: true"))
    tree.plug(eth0="r8152", eth1="bcmgenet")
    tree.apply()
    assert "Address=192.168.1.10/24" in lines(tree.network())
    tree.plug(eth2="r8152")
    with pytest.raises(Failure, match="eth2"):
        tree.files()


@pytest.mark.parametrize("bootstrapped", [False, True], ids=["blank board", "port added later"])
def test_the_hint_for_a_pattern_that_matches_several_ports_works(armbian, bootstrapped):
    if bootstrapped:
        armbian.apply()
    armbian.plug(eth1="r8152")
    with pytest.raises(Failure, match="eth1") as caught:
        armbian.files()

    # Follow the hint literally: it names the file, then a definition and its `match` for each port.
    file = re.search(r"/etc/netplan/(\S+\.yaml)", caught.value.hint)[1]
    content = yaml.safe_load(armbian.read(file))
    ethernets = content["network"]["ethernets"]
    for name, match in re.findall(r"(\S+) with `(match: .*?)`", caught.value.hint):
        ethernets[name] = ethernets[DHCP] | yaml.safe_load(match)
    armbian.write(file, yaml.safe_dump(content))
    armbian.apply()

    # networkd uses the first file in name order that matches (systemd.network(5)).
    generated = netplan_check.generate(netplan_check.definitions(armbian.board), "refused", "")
    networks = [lines(text) for path, text in sorted(generated.items()) if path.endswith(".network")]
    eth0, eth1 = (
        next(each for each in networks if {f"Name={port}", "Name=e*"} & set(each)) for port in ("eth0", "eth1")
    )
    assert "Address=192.168.1.10/24" in eth0
    assert "DHCP=yes" in eth1 and "Address=192.168.1.10/24" not in eth1


ODD = {
    "CRLF": definition("eth0", "addresses: [192.168.1.77/24]", "mtu: 1400").replace("\n", "\r\n"),
    "anchors": "network:\n  version: 2\n  ethernets:\n    eth0: &a\n      addresses: [192.168.1.77/24]\n"
    "      mtu: 1400\n"
               "    eth1: *a\n",
    "quoted": "network:\n  version: 2\n  ethernets:\n    'eth0':\n      addresses:\n      - '192.168.1.77/24'\n"
              "      mtu: 1400\n      dhcp6: yes\n",
    "JSON": '{"network": {"version": 2, "ethernets": {"eth0": {"addresses": ["192.168.1.77/24"], "mtu": 1400}}}}',
}  # fmt: skip


@pytest.mark.parametrize("name", ODD)
def test_yaml_in_other_forms(tree, name):
    tree.write("50.yaml", ODD[name])
    other = tree.network("eth1") if name == "anchors" else ""
    tree.apply()
    assert "192.168.1.77" not in tree.network() and "MTUBytes=1400" in tree.network()
    assert not other or tree.network("eth1") == other


def test_files_that_netplan_does_not_read_are_untouched(tree):
    for name in ("50.yaml.save", ".50.yaml.swp", ".hidden.yaml", "50.yml", "README"):
        tree.write(name, "no: [yaml")
    tree.write("40.yaml", "")
    tree.write("50.yaml", definition("eth0", "dhcp4: true"))
    assert tree.apply() == ["/etc/netplan/99-rpiomega.yaml"]


def test_a_symlink_is_preserved(tree):
    tree.write("mine.yaml", definition("eth0", "addresses: [192.168.1.77/24]"), "srv")
    (tree.folder / "etc/netplan").mkdir(parents=True)
    link = tree.folder / "etc/netplan/50.yaml"
    link.symlink_to(tree.folder / "srv/mine.yaml")
    tree.apply()
    assert link.is_symlink() and "192.168.1.77" not in link.read_text()


def test_address_in_a_vendor_directory_is_refused(tree):
    tree.write("50.yaml", definition("eth0", "dhcp4: true"))
    tree.write("10-vendor.yaml", definition("eth0", "addresses: [192.168.1.77/24]"), "usr/lib/netplan")
    with pytest.raises(Failure, match=r"/usr/lib/netplan/10-vendor.yaml"):
        tree.files()
    tree.write("10-vendor.yaml", "")
    assert tree.apply() == ["/etc/netplan/99-rpiomega.yaml"]


def test_definitions_of_one_interface_in_several_files(tree):
    tree.write("10.yaml", definition("eth0", "dhcp4: true", "mtu: 1400"))
    tree.write("20.yaml", definition("eth0", "addresses: [192.168.1.77/24]"))
    tree.write("30.yaml", definition("eth0", "addresses: [192.168.1.78/24, 172.16.0.9/12]", "dhcp4: false"))
    tree.apply()
    found = [line for line in lines(tree.network()) if line.startswith("Address=")]
    assert found == ["Address=172.16.0.9/12", "Address=192.168.1.10/24"]


def test_an_owner_who_edits_again_keeps_a_second_copy(tree):
    for number in (77, 78):
        tree.write("50.yaml", definition("eth0", f"addresses: [192.168.1.{number}/24]"))
        tree.apply()
    assert "192.168.1.77" in tree.read("50.yaml.before-rpiomega")
    assert "192.168.1.78" in tree.read("50.yaml.before-rpiomega.2")


def test_a_bridge_of_netplan_is_reported(tmp_path):
    tree = Tree(tmp_path, InterfaceConfig("br0", "192.168.1.10", 24, "192.168.1.1", ("192.168.1.1",)))
    tree.write(
        "50.yaml",
        "network:\n  version: 2\n  ethernets: {eth0: {}}\n  bridges: {br0: {interfaces: [eth0], dhcp4: true}}\n",
    )
    with pytest.raises(Failure, match="br0 .* bridges"):
        tree.files()


@pytest.mark.parametrize("yes", ["True", "ON", "y"])
def test_every_spelling_of_yes_that_netplan_knows_is_kept(tree, yes):
    routes = f"routes: [{{to: default, via: 192.168.1.1, on-link: {yes}}}]"
    tree.write("50.yaml", definition("eth0", "addresses: [192.168.1.7/24]", routes))
    assert "GatewayOnLink=true" in tree.network()
    tree.apply()
    assert "GatewayOnLink=true" in tree.network()


@pytest.mark.parametrize("no", ["False", "N", "OFF"])
def test_every_spelling_of_no_keeps_the_default_route_away(tree, no):
    tree.write("50.yaml", definition("eth0", "dhcp4: TRUE", f"dhcp4-overrides: {{use-routes: {no}}}"))
    with pytest.raises(Failure, match="dhcp4-overrides.use-routes of eth0"):
        tree.files()


TWICE = {
    "section": "network:\n  version: 2\n  ethernets:\n    eth0: {addresses: [192.168.1.9/24]}\n"
    "  ethernets:\n    eth1: {dhcp4: true}\n",
    "definition": "network:\n  version: 2\n  ethernets:\n    eth0: {mtu: 1400}\n    eth0: {dhcp4: true}\n",
    "inside": definition("eth0", "addresses: [192.168.1.9/24]", "mtu: 1400", "addresses: [192.168.1.8/24]"),
}


@pytest.mark.parametrize("name", TWICE)
def test_duplicate_key_is_refused(tree, name):
    """netplan joins both; an address in the first one would stay beside the new one."""
    tree.write("50.yaml", TWICE[name])
    assert "192.168.1.10/24" not in tree.network()
    with pytest.raises(Failure, match=r"50\.yaml line \d: `\w+` .*duplicate"):
        tree.files()


def test_an_ad_hoc_network_is_refused(radio):
    point = "access-points: {home: {mode: adhoc, password: correct horse}}"
    radio.write("50.yaml", definition("wlan0", point, kind="wifis"))
    with pytest.raises(Failure, match="50.yaml: wlan0 has mode=adhoc"):
        radio.files()
    radio.write("50.yaml", definition("wlan0", point.replace("adhoc,", "infrastructure,"), kind="wifis"))
    assert radio.files()


def test_nothing_of_the_former_subnet_is_left_behind_a_new_router(tree):
    tree.write("50-cloud-init.yaml", definition("eth0", "dhcp4: true"))
    tree.apply()
    tree.apply(InterfaceConfig("eth0", "10.0.0.10", 24, "10.0.0.1", ("10.0.0.1",)))
    assert "Address=10.0.0.10/24" in tree.network()
    assert "192.168.1." not in tree.network()
