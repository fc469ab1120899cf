"""Edits of dhcpcd and wpa_supplicant files preserve existing settings, and diffs hide secrets."""

import hashlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from omega.agent.board import Board
from omega.board.network import dhcpcd, supplicant
from omega.board.network.secret_files import SecretFile, redact
from omega.board.network.stack import InterfaceConfig, WifiSettings
from omega.system.errors import Failure

text = st.text(st.characters(exclude_categories=("Cs",), exclude_characters="\r\x0b\x0c\x1c\x1d\x1e\x85\u2028\u2029"))


def test_dhcpcd_gets_one_block_for_an_interface():
    lines = ["static ip_address=192.168.1.10/24"]
    once = dhcpcd.edit("hostname\npersistent", "eth0", lines)
    assert once.startswith("hostname\npersistent\n")
    both = dhcpcd.edit(once, "wlan0", ["static ip_address=192.168.1.11/24"])
    other = dhcpcd.edit(both, "eth0", ["static ip_address=192.168.1.12/24"])
    assert other.count("interface eth0") == other.count("interface wlan0") == 1
    assert "192.168.1.10/" not in other and "192.168.1.11/24" in other and "192.168.1.12/24" in other


@given(text)
def test_dhcpcd_edit_is_lossless_and_idempotent(owned):
    once = dhcpcd.edit(owned, "eth0", ["static routers=192.168.1.1"])
    assert dhcpcd.edit(once, "eth0", ["static routers=192.168.1.1"]) == once
    assert once.startswith(owned)


@pytest.mark.parametrize(
    "line",
    [
        "psk=correct",
        "\tpsk=deadbeef",
        '  password: "correct"',
        "#psk=correct",
        "sae_password=correct",
        '  home: {password: "correct", hidden: true}',
        "private-key-password=correct",
        "phase2-private-key-password=correct",
        "password-raw=correct",
        "wep-key0=correct",
        "pin=correct",
        "leap-password=correct",
        "client-key-password: correct",
        'access-points: {"home": {auth: {key-management: psk, "password": correct}}}',
        "ca-cert-password=correct",
    ],  # fmt: skip
)
def test_no_key_survives_redaction(line):
    shown = redact(f"[x]\n{line}\nmethod=auto\n")
    assert "correct" not in shown and "deadbeef" not in shown
    assert shown.endswith("********\nmethod=auto\n")


def test_diff_reports_a_changed_key_without_showing_it(tmp_path):
    board = Board(str(tmp_path))
    file = SecretFile("/etc/x.nmconnection", "[wifi]\npsk=aaaaaaaa\n", mode=0o600)
    first = file.diff(board).lines
    assert "+psk=********" in first and not any("aaaaaaaa" in line for line in first)
    file.apply(board)
    assert (tmp_path / "etc/x.nmconnection").stat().st_mode & 0o777 == 0o600
    assert not file.diff(board)
    changed = SecretFile("/etc/x.nmconnection", "[wifi]\npsk=bbbbbbbb\n", mode=0o600).diff(board).lines
    assert len(changed) == 1 and "aaaaaaaa" not in changed[0] and "bbbbbbbb" not in changed[0]


@pytest.mark.parametrize("ssid", ["home", 'a "quoted" \\ name', "Café ☕", "x=1;y", "# no"])
def test_any_ssid_is_written_losslessly(ssid):
    psk = hashlib.pbkdf2_hmac("sha1", b"password", ssid.encode(), 4096, 32).hex()
    config = InterfaceConfig("wlan0", "192.168.1.10", 24, "192.168.1.1", (), True, WifiSettings(ssid, psk, "GB"))
    lines = [line.strip() for line in supplicant.edit("", "p", config.wifi).splitlines()]
    found = next(line.partition("=")[2] for line in lines if line.startswith("ssid="))
    assert bytes.fromhex(found).decode() == ssid
    assert "country=GB" in lines and f"psk={psk}" in lines
    assert psk not in repr(config)


OWNERS = """ctrl_interface=DIR=/var/run/wpa_supplicant GROUP=netdev
update_config=1
country=DE
p2p_disabled=1

network={
    ssid="garden"
    psk="other secret"
    priority=1
}
network={
\tssid=%s
\tscan_ssid=1
\tbssid=00:11:22:33:44:55
\tpsk="%s"
\tdisabled=1
}
"""


@pytest.mark.parametrize("written", ['"home"', "686f6d65"])
def test_the_owners_networks_stay_in_wpa_supplicants_file(written):
    key = hashlib.pbkdf2_hmac("sha1", b"correct horse", b"home", 4096, 32).hex()
    old = OWNERS % (written, "old secret")
    new = supplicant.edit(old, "p", WifiSettings("home", key, "GB"))
    assert set(old.splitlines()) - set(new.splitlines()) == {"country=DE", '\tpsk="old secret"', "\tdisabled=1"}
    assert set(new.splitlines()) - set(old.splitlines()) == {"country=GB", f"\tpsk={key}"}
    assert supplicant.edit(new, "p", WifiSettings("home", key, "GB")) == new
    same = OWNERS % (written, "correct horse")
    assert 'psk="correct horse"' in supplicant.edit(same, "p", WifiSettings("home", key, "GB"))
    assert supplicant.edit(old, "p", WifiSettings("new", key, "")).count("network={") == 3


def test_a_network_with_another_kind_of_key_is_refused():
    with pytest.raises(Failure, match="p: key_mgmt=WPA-EAP"):
        supplicant.edit('network={\n ssid="home"\n key_mgmt=WPA-EAP\n}\n', "p", WifiSettings("home", "ab" * 32))


def test_interface_file_is_derived_from_the_shared_file(tmp_path):
    board = Board(str(tmp_path))
    for path, text in ((supplicant.HOOK, ""), (supplicant.SHARED, OWNERS % ('"home"', "old secret"))):
        (tmp_path / path.lstrip("/")).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path.lstrip("/")).write_text(text)
    config = InterfaceConfig(
        "wlan0", "192.168.1.10", 24, "192.168.1.1", (), True, WifiSettings("home", "ab" * 32, "GB")
    )
    (file,) = supplicant.files(board, config)
    assert file.path.endswith("wpa_supplicant-wlan0.conf") and "garden" in file.text and "p2p_disabled=1" in file.text
    file.apply(board)
    assert not [file for file in supplicant.files(board, config) if file.diff(board)]
