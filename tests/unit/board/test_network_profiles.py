"""Derived NetworkManager profiles and networkd files differ from the active ones only in the address."""

import os
import shutil
import subprocess

import fake_programs
import pytest

from omega.agent.board import Board
from omega.board.network import dhcpcd, ini, keyfile, network_file, networkd, networkmanager, secret_files, supplicant
from omega.board.network.stack import InterfaceConfig, WifiSettings
from omega.system import process
from omega.system.errors import Failure

WIRED = InterfaceConfig("eth0", "192.168.1.10", 24, "192.168.1.1", ("192.168.1.1", "9.9.9.9"))
WIRELESS = InterfaceConfig("wlan0", "192.168.1.10", 24, "192.168.1.1", ("192.168.1.1",), True)
UUID = "6a5e1a4e-3a1c-4b57-9d5f-0f2b8c3c7d11"
PROFILE = """# mine
[connection]
id=office
uuid=0b2bfc40-0000-4000-8000-000000000001
type=802-3-ethernet
autoconnect-priority=5
autoconnect=false
zone=home
metered=2
permissions=user:pi:;
timestamp=1700000000

[802-3-ethernet]
mtu=9000
cloned-mac-address=stable
wake-on-lan=64

[802-1x]
eap=peap;
identity=pi
password=secret
phase2-auth=mschapv2

[ipv4]
method=manual
address1=192.168.1.77/24,192.168.1.254
address2=10.9.0.1/16
dns=192.168.1.3;
dns-search=home.arpa;
route1=10.0.0.0/8,10.9.0.2,5
route2=0.0.0.0/0,10.9.0.3
route2_options=table=100
routing-rule1=priority 5 from 10.9.0.0/16 table 100
route-metric=50

[ipv6]
method=manual
address1=2001:db8::5/64,fe80::1
dns=2001:db8::53;

[proxy]
"""


def _offline(text):
    """Return a profile as NetworkManager's own parser reads and writes it."""
    done = subprocess.run(
        ["nmcli", "--offline", "connection", "modify", "connection.autoconnect", "yes"],
        input=text, capture_output=True, text=True, check=True, env={**os.environ, "LC_ALL": "C"},
    )  # fmt: skip
    return done.stdout


def _pairs(text):
    return {(keyfile.ALIASES.get(section.name, section.name), key, value)
            for section in ini.parse(text) for key, value, _ in section.items if key}  # fmt: skip


def test_a_profile_is_preserved_except_its_address():
    new = keyfile.rewrite(PROFILE, "office.nmconnection", WIRED, "rpiomega-eth0", UUID)
    lost = sorted((name, key) for name, key, _ in _pairs(PROFILE) - _pairs(new))
    assert lost == [
        ("connection", "autoconnect"), ("connection", "autoconnect-priority"), ("connection", "id"),
        ("connection", "permissions"), ("connection", "timestamp"), ("connection", "uuid"),
        ("ipv4", "address1"), ("ipv4", "dns"),
    ]  # fmt: skip
    assert {("ipv4", "address1", "192.168.1.10/24,192.168.1.1"), ("ipv4", "address2", "10.9.0.1/16"),
            ("ipv4", "dns", "192.168.1.1;9.9.9.9;"),
            ("connection", "interface-name", "eth0")} < _pairs(new)  # fmt: skip
    assert keyfile.rewrite(new, "own", WIRED, "rpiomega-eth0", UUID) == new


@pytest.mark.skipif(
    not shutil.which("nmcli"), reason="nmcli is not installed: it would take over this machine's network"
)
def test_nmcli_parses_the_derived_profile():
    new = keyfile.rewrite(PROFILE, "office.nmconnection", WIRED, "rpiomega-eth0", UUID)
    assert {("802-1x", "identity", "pi"), ("ipv4", "route1", "10.0.0.0/8,10.9.0.2,5"), ("ethernet", "mtu", "9000"),
            ("ipv4", "dns-search", "home.arpa;"), ("ipv4", "method", "manual")} < _pairs(_offline(new))  # fmt: skip


BASES = {
    "none": "",
    "a comment": "# mine\n",
    "spaces": "\n\n  # mine  \n\n",
    "ours of before": "# Written by rpiomega from the site file.\n",
}


@pytest.mark.parametrize("head", BASES)
@pytest.mark.parametrize("tail", ["", "\n\n\n", "\n[ipv6]\nmethod=auto", "\n[ipv4]\n# twice\ndns-search=a;\n\n\n"])
def test_profile_rewrite_is_idempotent(head, tail):
    base = BASES[head] + "[connection]\ntype=ethernet\nid=Wired connection 1\n\n[ipv4]\nmethod=auto" + tail
    once = keyfile.rewrite(base, "p", WIRED, "rpiomega-eth0", UUID)
    assert keyfile.rewrite(once, "p", WIRED, "rpiomega-eth0", UUID) == once


@pytest.mark.parametrize("head", BASES)
@pytest.mark.parametrize("tail", ["", "\n\n", "\n[Network]\n# twice\nDomains=a\n\n", "\n[Route]\nGateway=192.168.1.9"])
def test_network_file_rewrite_is_idempotent(head, tail):
    once = network_file.rewrite(BASES[head] + "[Network]\nDHCP=yes\n\n[Match]\nName=e*" + tail, "p", WIRED)
    assert network_file.rewrite(once, "p", WIRED) == once


def test_a_profile_that_shares_its_connection_is_refused():
    with pytest.raises(Failure, match="method=shared"):
        keyfile.rewrite(PROFILE.replace("method=manual", "method=shared", 1), "p", WIRED, "rpiomega-eth0", UUID)


WIFI = "[connection]\nid=home\ntype=wifi\n\n[wifi]\nssid=home\nband=a\npowersave=2\n\n[wifi-security]\n" \
       "key-mgmt=wpa-psk\npsk=correct horse\npmf=2\n\n[ipv4]\nmethod=auto\n"  # fmt: skip


def test_the_wifi_of_a_profile_stays_and_only_the_key_is_replaced():
    config = InterfaceConfig(
        "wlan0", "192.168.1.10", 24, "192.168.1.1", ("192.168.1.1",), True, WifiSettings("home", "ab" * 32, "GB")
    )
    new = _pairs(keyfile.rewrite(WIFI, "p", config, "rpiomega-wlan0", UUID))
    assert {("wifi", "band", "a"), ("wifi-security", "pmf", "2"), ("wifi-security", "psk", "ab" * 32)} < new
    with pytest.raises(Failure, match="p: key-mgmt=sae"):
        keyfile.rewrite(WIFI.replace("wpa-psk", "sae"), "p", config, "rpiomega-wlan0", UUID)
    assert ("wifi-security", "psk", "correct horse") in _pairs(keyfile.rewrite(WIFI, "p", WIRELESS, "x", UUID))


@pytest.mark.parametrize("written", ["ssid=home", "ssid=104;111;109;101;", "ssid = home "])
def test_an_ssid_is_read_in_both_forms(written):
    assert keyfile.ssid(keyfile.sections(f"[802-11-wireless]\n{written}\n")) == b"home"


# What libnetplan 0.106 makes of our profile.
MOVED = """[connection]
id=rpiomega-eth0
type=ethernet
uuid={}
interface-name=eth0
#Netplan: passthrough setting
autoconnect-priority=999

[ethernet]
wake-on-lan=1

[ipv4]
method=manual
#Netplan: passthrough override
address1=192.168.1.9/24,192.168.1.1
dns=192.168.1.1;
"""


class Managed(networkmanager.NetworkManager):
    """NetworkManager on a board whose eth0 has the profile of file `taken`."""

    taken = ""

    def active(self):
        return 100, self.uuid, self.taken


def test_a_profile_migrated_to_netplan_is_restored(tmp_path, monkeypatch):
    """Ubuntu's package does so when it is upgraded."""
    board = Board(str(tmp_path))
    monkeypatch.setattr(board, "has", lambda command: False)
    stack = Managed(board, "eth0")
    stack.taken = f"/run/NetworkManager/system-connections/netplan-NM-{stack.uuid}.nmconnection"
    definition = f"/etc/netplan/90-NM-{stack.uuid}.yaml"
    for path, text in ((stack.taken, MOVED.format(stack.uuid)), (definition, "network: {version: 2}\n")):
        (tmp_path / path[1:]).parent.mkdir(parents=True)
        (tmp_path / path[1:]).write_text(text)
    found = {file.path: file.text for file in stack.files(WIRED)}
    assert found[stack.taken] is None and found[definition] is None
    assert "address1=192.168.1.10/24,192.168.1.1\n" in found[stack.path]
    assert f"{definition}.before-rpiomega" in found
    # NetworkManager still reports the removed file when the step verifies its result.
    (tmp_path / stack.path[1:]).parent.mkdir(parents=True)
    (tmp_path / stack.path[1:]).write_text(found[stack.path])
    (tmp_path / stack.taken[1:]).unlink()
    assert {file.path: file.text for file in stack.files(WIRED)}[stack.path] == found[stack.path]


NETWORK = """[Match]
Name=e*
MACAddress=dc:a6:32:00:00:01

[Link]
MTUBytes=1400
RequiredForOnline=no

[Network]
# the trunk
VLAN=lan.20
VLAN=lan.30
DHCP=yes
IPv6AcceptRA=no
Address=192.168.1.77/24
Address=2001:db8::5/64
Address=10.9.0.1/16
DNS=192.168.1.3 2001:db8::53
Domains=home.arpa \\
   ~lan
Gateway=fe80::1

[Address]
Address=192.168.1.78/24
Label=eth0:1

[DHCPv4]
UseDNS=false

[Route]
Gateway=192.168.1.254
Metric=50
GatewayOnLink=yes

[Route]
Destination=10.0.0.0/8
Gateway=192.168.1.5

[Route]
Gateway=192.168.1.5
Table=100

[RoutingPolicyRule]
From=10.9.0.0/16
Table=100
"""


def test_a_network_file_is_preserved_except_its_address():
    new = network_file.rewrite(NETWORK, "20-wired.network", WIRED)
    before, after = _pairs(NETWORK.replace("\\\n", "")), _pairs(new.replace("\\\n", ""))
    assert sorted(before - after) == [
        ("Address", "Address", "192.168.1.78/24"), ("Address", "Label", "eth0:1"), ("Match", "Name", "e*"),
        ("Network", "Address", "192.168.1.77/24"), ("Network", "DHCP", "yes"),
        ("Network", "DNS", "192.168.1.3 2001:db8::53"), ("Route", "Gateway", "192.168.1.254"),
    ]  # fmt: skip
    assert sorted(after - before) == [
        ("Match", "Name", "eth0"), ("Network", "Address", "192.168.1.10/24"), ("Network", "DHCP", "ipv6"),
        ("Network", "DNS", "192.168.1.1"), ("Network", "DNS", "2001:db8::53"), ("Network", "DNS", "9.9.9.9"),
        ("Route", "Gateway", "192.168.1.1"),
    ]  # fmt: skip
    assert "[Route]\nMetric=50\nGatewayOnLink=yes\nGateway=192.168.1.1" in new and "# the trunk" in new
    assert network_file.rewrite(new, "own", WIRED) == new


def test_a_new_network_file_keeps_the_lease_metric():
    assert network_file.rewrite("", "", WIRED).splitlines()[1:] == [
        "", "[Match]", "Name=eth0", "", "[Network]", "Address=192.168.1.10/24", "Gateway=192.168.1.1",
        "DNS=192.168.1.1", "DNS=9.9.9.9",
    ]  # fmt: skip
    base = "[Match]\nName=!wlan*\n[Network]\nDHCP=ipv4\n[DHCPv4]\nRouteMetric=700\n"
    new = network_file.rewrite(base, "p", WIRED)
    assert "DHCP=" not in new and "[Route]\nMetric=700\nGateway=192.168.1.1\n" in new
    again = network_file.rewrite(new, "p", InterfaceConfig("eth0", "192.168.1.20", 24, "192.168.1.2", ("9.9.9.9",)))
    assert "Metric=700\nGateway=192.168.1.2" in again and "192.168.1.1" not in again


def test_several_default_routes_are_refused():
    with pytest.raises(Failure, match="2 default routes"):
        network_file.rewrite("[Route]\nGateway=192.168.1.1\n[Route]\nGateway=192.168.1.2\nMetric=5\n", "p", WIRED)


class Wired(networkd.Networkd):
    """The networkd stack with a fixed active file."""

    file = "/etc/systemd/network/20-wired.network"


@pytest.fixture
def stack(tmp_path, monkeypatch):
    folder = tmp_path / "etc/systemd/network"
    folder.mkdir(parents=True)
    (tmp_path / "etc/resolv.conf").symlink_to("../run/systemd/resolve/stub-resolv.conf")
    found = Wired(Board(str(tmp_path)), "eth0")
    monkeypatch.setattr(networkd, "status", lambda board, interface: ("configured", found.file))
    (folder / "20-wired.network").write_text("[Match]\nName=e*\n[Network]\nDHCP=ipv4\n")

    def write(path, text):
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(text)

    return found, write


def test_drop_ins_of_the_active_file_are_merged_by_precedence(stack):
    found, write = stack
    write("etc/systemd/network/20-wired.network.d/10-vlan.conf", "[Network]\nVLAN=lan.20\n")
    write("run/systemd/network/20-wired.network.d/10-vlan.conf", "[Network]\nVLAN=lan.99\n")
    write("usr/lib/systemd/network/20-wired.network.d/20-mtu.conf", "[Link]\nMTUBytes=1400\n")
    (text,) = [file.text for file in found.files(WIRED)]
    assert "VLAN=lan.20" in text and "MTUBytes=1400" in text and "lan.99" not in text and "DHCP=" not in text


def test_our_network_file_is_stable_once_active_and_keeps_its_drop_ins_apart(stack):
    found, write = stack
    (file,) = found.files(WIRED)
    assert file.path == "/etc/systemd/network/00-rpiomega-eth0.network"
    file.apply(found.board)
    found.file = file.path
    write(f"{file.path[1:]}.d/mtu.conf", "[Link]\nMTUBytes=1400\n")
    assert not [file for file in found.files(WIRED) if file.diff(found.board)]


def test_resolv_conf_keeps_all_but_ipv4_name_servers(tmp_path, monkeypatch):
    board = Board(str(tmp_path))
    (tmp_path / "etc").mkdir()
    conf = tmp_path / "etc/resolv.conf"
    conf.write_text("search home.arpa\nnameserver 192.168.1.3\nnameserver 2001:db8::53\noptions timeout:1\n")
    fake_programs.replace(monkeypatch, lambda *words, **options: process.Result(3))
    for file in networkd.resolver(board, ("9.9.9.9",)):
        file.apply(board)
    assert conf.read_text().splitlines()[1:] == [
        "search home.arpa", "nameserver 2001:db8::53", "options timeout:1", "nameserver 9.9.9.9",
    ]  # fmt: skip
    assert "192.168.1.3" in (tmp_path / "etc/resolv.conf.before-rpiomega").read_text()
    assert networkd.resolver(board, ("9.9.9.9",)) == []


def test_access_point_profile_is_refused():
    access_point = WIFI.replace("ssid=home", "ssid=home\nmode=ap").replace("method=auto", "method=manual")
    with pytest.raises(Failure, match="mode=ap"):
        keyfile.rewrite(access_point, "p", WIRELESS, "rpiomega-wlan0", UUID)
    assert keyfile.rewrite(WIFI.replace("ssid=home", "ssid=home\nmode=infrastructure"), "p", WIRELESS, "x", UUID)


def test_a_name_server_cleared_by_a_drop_in_stays_cleared():
    base = "[Network]\nDHCP=ipv4\nDNS=2001:db8::1\n\n[Network]\nDNS=\nDNS=2001:db8::2 1.1.1.1\n"
    new = network_file.rewrite(base, "p", WIRED)
    assert "2001:db8::1" not in new and "DNS=2001:db8::2" in new


def test_wpa_supplicant_block_with_comments_is_recognized():
    text = 'network={ # at home\n\tssid="home"\n\tpsk="old secret"\n} # end\n'
    new = supplicant.edit(text, "p", WifiSettings("home", "ab" * 32, ""))
    assert new.count("network={") == 1 and "old secret" not in new and f"psk={'ab' * 32}" in new


@pytest.mark.parametrize("line", ["key: SECRET", "keys: {private: SECRET}", "shared: SECRET", "preshared-key=SECRET",
                                  "private: 'SECRET'", "wireguard-private-key: SECRET"])  # fmt: skip
def test_tunnel_keys_appear_in_no_diff(line):
    assert "SECRET" not in secret_files.redact(f"      mtu: 1400\n        {line}\n")
    assert secret_files.redact("key-management: psk\nkey-mgmt=wpa-psk\n") == "key-management: psk\nkey-mgmt=wpa-psk\n"


@pytest.mark.parametrize(
    "rewrite",
    [
        lambda text, config: keyfile.rewrite(text or keyfile.default_profile(config), "", config, "ours", UUID),
        lambda text, config: network_file.rewrite(text, "", config),
        dhcpcd.rewrite,
    ],
)
def test_nothing_of_the_former_subnet_is_left_behind_a_new_router(rewrite):
    text = rewrite(rewrite("", WIRED), InterfaceConfig("eth0", "10.0.0.10", 24, "10.0.0.1", ("10.0.0.1",)))
    assert "10.0.0.10/24" in text
    assert "192.168.1." not in text
