"""How scan parses packets and network interfaces; a full scan is in tests/lab/test_bare_boards.py."""

import os
import socket
import struct
import subprocess
from ipaddress import IPv4Interface, IPv4Network
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st

from rpiomega.commands import cli
from rpiomega.setup.scan import hosts, mdns
from rpiomega.setup.scan.run import ScannedHost, SshLogin, _gather_facts, scan


def test_a_query_has_the_names_as_labels():
    packet = mdns.query([("raspberrypi.local", mdns.A)])
    assert packet == b"\0\0\0\0\0\1\0\0\0\0\0\0\x0braspberrypi\x05local\0\0\1\0\1"


def answer(*found):
    """Build a response: (labels or pointer, type, data) each."""
    body = b"".join(name + struct.pack("!HHIH", kind, 1, 120, len(data)) + data for name, kind, data in found)
    return struct.pack("!6H", 0, 0x8400, 0, len(found), 0, 0) + body


NAME = b"\x0braspberrypi\x05local\0"


def test_addresses_services_and_reverse_names_are_read():
    packet = answer(
        (NAME, mdns.A, bytes([192, 168, 1, 7])),
        # A name may point at one that stands before it: here at byte 12.
        (b"\xc0\x0c", mdns.SRV, b"\0\0\0\0\0\x16\xc0\x0c"),
        (b"\x017\x011\x03168\x03192\x07in-addr\x04arpa\0", mdns.PTR, b"\xc0\x0c"),
        (b"\xc0\x0c", 28, bytes(16)),
    )
    assert mdns.records(packet) == [
        (mdns.A, "raspberrypi.local", "192.168.1.7"),
        (mdns.SRV, "raspberrypi.local", "raspberrypi.local"),
        (mdns.PTR, "7.1.168.192.in-addr.arpa", "raspberrypi.local"),
    ]


def test_a_compression_pointer_loop_terminates():
    assert mdns.records(answer((b"\xc0\x0c", mdns.A, bytes(4)))) == []


@given(st.binary(max_size=300))
def test_no_packet_breaks_the_reader(packet):
    mdns.records(packet)


@given(st.binary(max_size=40), st.integers(0, 60))
def test_a_truncated_packet_yields_the_preceding_records(tail, cut):
    whole = answer((NAME, mdns.A, bytes([192, 168, 1, 7])))
    found = mdns.records((whole + tail)[: len(whole) - cut] if cut else whole + tail)
    assert found in ([], [(mdns.A, "raspberrypi.local", "192.168.1.7")])


@pytest.mark.parametrize(
    ("host", "board"),
    [
        ({"mac": "DC:A6:32:01:02:03", "vendor": hosts.vendor("DC:A6:32:01:02:03")}, True),
        ({"vendor": hosts.vendor("00:11:22:33:44:55")}, False),
        ({"names": ["raspberrypi-3"]}, True),
        ({"names": ["printer"]}, False),
        ({"banner": "OpenSSH_9.2p1 Raspbian-2+deb12u2"}, True),
        ({"banner": "OpenSSH_9.2p1 Debian-2"}, False),
        ({"node": "rpiomega-2"}, True),
    ],
)
def test_board_detection(host, board):
    assert ScannedHost("192.168.1.7", **host).board is board


def test_only_lan_interfaces_are_scanned_unless_a_network_is_given(monkeypatch):
    devices = {"lo0": "127.0.0.1", "en0": "192.168.1.5", "en5": "169.254.3.4", "utun3": "100.64.0.7"}
    entries = {
        device: [
            SimpleNamespace(family=socket.AF_INET6, address="fe80::1", netmask="ffff::"),
            SimpleNamespace(family=socket.AF_INET, address=address, netmask="255.255.252.0"),
        ]
        for device, address in devices.items()
    }
    monkeypatch.setattr("psutil.net_if_addrs", lambda: entries)
    assert hosts.interfaces([]) == [("en0", IPv4Interface("192.168.1.5/22"))]
    assert hosts.interfaces(["100.64.0.0/24"]) == [("utun3", IPv4Interface("100.64.0.7/22"))]


LINUX_ARP = """\
IP address       HW type     Flags       HW address            Mask     Device
192.168.1.7      0x1         0x2         00:1e:06:0a:bc:01     *        eth0
192.168.1.8      0x1         0x0         b8:27:eb:00:00:08     *        eth0
172.17.0.2       0x1         0x2         02:42:ac:11:00:02     *        docker0
"""
MACOS_ARP = """\
? (192.168.1.7) at 0:1e:6:a:bc:1 on en0 ifscope [ethernet]
? (192.168.1.8) at (incomplete) on en0 ifscope [ethernet]
? (192.168.1.255) at ff:ff:ff:ff:ff:ff on en0 ifscope [ethernet]
? (224.0.0.251) at 1:0:5e:0:0:fb on en0 ifscope permanent [ethernet]
"""


@pytest.mark.parametrize(("file", "output"), [(LINUX_ARP, ""), (None, MACOS_ARP)], ids=["Linux", "macOS"])
def test_neighbours_are_the_resolved_hosts_of_the_network(monkeypatch, file, output):
    monkeypatch.setattr(hosts.files, "read", lambda path: file)
    monkeypatch.setattr(hosts.process, "run", lambda *_: hosts.process.Result(0, output))
    assert hosts.neighbours([IPv4Network("192.168.1.0/24")]) == {"192.168.1.7": "00:1e:06:0a:bc:01"}


def test_reverse_name():
    assert mdns.reverse("192.168.1.7") == "7.1.168.192.in-addr.arpa"


def test_an_armbian_boards_facts_are_in_their_columns(tmp_path, monkeypatch):
    (tmp_path / "armbian-release").write_text('BOARD=orangepi5\nBOARD_NAME="Orange Pi 5"\n')
    (tmp_path / "os-release").write_text('PRETTY_NAME="Armbian 26.2 trixie"\n')
    # It runs what it is asked here, with the files of an Orange Pi.
    (tmp_path / "ssh").write_text(f"""#!/bin/sh
for last; do :; done
sh -c "$(printf %s "$last" | sed 's#/etc/#{tmp_path}/#g; s#/proc/device-tree#{tmp_path}#')"
""")
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    board = ScannedHost("192.168.1.7")
    _gather_facts(board, SshLogin("pi"))
    machine, name = subprocess.run("uname -m; hostname", shell=True, capture_output=True, text=True).stdout.split()
    assert (board.model, board.system, board.machine) == ("Orange Pi 5", "Armbian 26.2 trixie", machine)
    assert board.names == [name]


def test_a_board_with_cable_and_wifi_is_one_board_at_the_cables_address(tmp_path, monkeypatch):
    """The first board's Wi-Fi has the lower address. The third has no cable, and shares a kernel with the second."""
    boards = [
        {"wlan0": "10.0.0.2", "eth0": "10.0.0.9"},
        {"end0": "10.0.0.3", "wlx0": "10.0.0.4"},
        {"wlan0": "10.0.0.5"},
    ]
    for number, interfaces in enumerate(boards):
        listing = "".join(f"2: {name}    inet {address}/24 scope global\n" for name, address in interfaces.items())
        for address in interfaces.values():
            (tmp_path / address).mkdir()
            (tmp_path / address / "boot_id").write_text("boot-b\n" if number else "boot-a\n")
            (tmp_path / address / "net").symlink_to("net:[2]" if number == 2 else "net:[1]")
            (tmp_path / address / "listing").write_text(listing)
    # It runs the script here, with the files of the board. Two more boards have none, and refuse the login.
    (tmp_path / "ssh").write_text(f"""#!/bin/sh
for word; do address=$script; script=$word; done
cd "{tmp_path}/$address" || exit 255
ip() {{ cat listing; }}
eval "$(printf %s "$script" | sed 's#/proc/sys/kernel/random/##; s#/proc/self/ns/##')"
""")
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    macs = {f"10.0.0.{number}": f"dc:a6:32:00:00:0{number}" for number in (2, 3, 4, 5, 6, 7, 9)}
    monkeypatch.setattr(hosts, "interfaces", lambda _: [("en0", IPv4Interface("10.0.0.100/24"))])
    monkeypatch.setattr(hosts, "fill_arp_table", lambda _: None)
    monkeypatch.setattr(hosts, "neighbours", lambda _: macs)
    monkeypatch.setattr(hosts, "banners", lambda addresses, _: dict.fromkeys(addresses, ("open", "OpenSSH")))
    monkeypatch.setattr(mdns, "lookup", lambda *_: mdns.Answers())
    assert [(host.address, host.other_addresses) for host in scan([], 1, SshLogin("pi"), None)] == [
        ("10.0.0.3", ["10.0.0.4"]),
        ("10.0.0.5", []),
        ("10.0.0.6", []),
        ("10.0.0.7", []),
        ("10.0.0.9", ["10.0.0.2"]),
    ]


def test_a_site_file_with_mistakes_does_not_stop_the_scan(tmp_path):
    site = tmp_path / "site.sls"
    site.write_text("rpiomega: {cluster: omega, nodes: {pi: {roles: [master, manager]}}}\n")
    done = CliRunner().invoke(cli.main, ["scan", "--site", str(site), "--network", "203.0.113.0/24"])
    assert "nodes.pi.address" in done.stderr
    assert (done.exit_code, "203.0.113.0/24" in done.stderr) == (1, True), done.stderr


def test_forged_responses_add_no_invalid_address_and_only_a_few_names():
    answers = mdns.Answers()
    answers.add("not.an.address", "pi.local")
    for number in range(1000):
        answers.add("192.168.1.7", f"pi{number}.local")
    assert list(answers.names) == ["192.168.1.7"]
    assert len(answers.names["192.168.1.7"]) < 100
