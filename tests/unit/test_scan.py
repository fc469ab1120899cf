"""How scan parses packets and network interfaces; a full scan is in tests/lab/test_scan_boards.py."""

import os
import struct
import subprocess

import pytest
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st

from rpiomega.commands import cli
from rpiomega.provision.scan import hosts, mdns
from rpiomega.provision.scan.run import ScannedHost, SshLogin, _gather_facts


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
