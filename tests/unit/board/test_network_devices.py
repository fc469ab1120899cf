"""Supported interfaces, dhcpcd, and enabling the Wi-Fi radio."""

import contextlib
import json
import os
import stat

import fake_programs
import pytest

from omega.agent.board import Board
from omega.board.network import dhcpcd, guard, links, networkd, secret_files, static_address, wifi
from omega.board.network.stack import InterfaceConfig, WifiSettings, ip_version, is_replaced
from omega.board.salt import minion, service
from omega.system import process
from omega.system.errors import Failure

WIRED = InterfaceConfig("eth0", "192.168.1.10", 24, "192.168.1.1", ("192.168.1.1",))


@pytest.mark.parametrize(
    ("uevent", "arphrd", "master", "reason"),
    [
        ("", 1, "", ""),
        ("DEVTYPE=wlan", 1, "", ""),
        ("DEVTYPE=dsa", 1, "", ""),
        ("DEVTYPE=bridge", 1, "", "bridge"),
        ("DEVTYPE=vlan", 1, "", "vlan"),
        ("", 65534, "", "Ethernet"),
        ("", 1, "br0", "br0"),
    ],
)
def test_only_plain_interfaces_are_configured(tmp_path, uevent, arphrd, master, reason):
    folder = tmp_path / "sys/class/net/eth0"
    folder.mkdir(parents=True)
    (folder / "uevent").write_text(f"INTERFACE=eth0\n{uevent}\n")
    (folder / "type").write_text(f"{arphrd}\n")
    if master:
        (folder / "master").symlink_to(f"../{master}")
    with pytest.raises(Failure, match=reason) if reason else contextlib.nullcontext():
        links.check_supported(Board(str(tmp_path)), "eth0")


@pytest.mark.parametrize(
    ("address", "gateways", "removed"),
    [
        ("192.168.1.77/24", set(), True), ("192.168.1.77/32", set(), True), ("10.0.0.5/24", set(), False),
        ("10.0.0.5/24", {"10.0.0.1"}, True), ("2001:db8::5/64", {"fe80::1"}, False), ("192.168.0.5/16", set(), True),
    ],
)  # fmt: skip
def test_which_addresses_are_replaced(address, gateways, removed):
    assert is_replaced(address, WIRED, gateways) == removed


@pytest.mark.parametrize(
    ("text", "version"),
    [("1.1.1.1", 4), ("1.1.1.1#cloudflare-dns.com", 4), ("1.1.1.1:53", 4), ("fe80::1", 6), ("fe80::1%eth0", 6),
     ("[2606:4700::1111]:853#one.one", 6), ("2001:db8::5/64", 6), ("_dhcp4", 0), ("", 0)],
)  # fmt: skip
def test_ip_version_accepts_the_forms_in_configuration_files(text, version):
    assert ip_version(text) == version


CONF = """hostname
persistent
interface eth0
static ip_address=192.168.1.77/24
static routers=192.168.1.254
static domain_name_servers=192.168.1.3 2001:db8::53
static ip6_address=2001:db8::5/64
static domain_search=home.arpa
metric 50
nohook resolv.conf
fallback static_eth0

interface wlan0
static routers=10.0.0.1
nogateway

profile static_eth0
static ip_address=192.168.1.99/24
"""


def test_dhcpcd_comments_out_only_conflicting_lines():
    """The first `static routers=` counts and name servers are joined, so the owner's must not stay in force."""
    new = dhcpcd.rewrite(CONF, WIRED)
    off = [line for line in CONF.splitlines() if line not in new.splitlines()]
    assert off == CONF.splitlines()[3:6] and all(f"#rpiomega: {line}" in new for line in off)
    assert "static domain_name_servers=192.168.1.1 2001:db8::53\n" in new
    assert dhcpcd.rewrite(new, WIRED) == new
    again = dhcpcd.rewrite(new, InterfaceConfig("eth0", "192.168.1.20", 24, "192.168.1.1", ("9.9.9.9",)))
    assert "static domain_name_servers=9.9.9.9 2001:db8::53\n" in again and "ip_address=192.168.1.10/" not in again


@pytest.mark.parametrize("text", ["denyinterfaces wlan0\n", "interface wlan0\nnogateway\n", "#nogateway\n; inform\n"])
def test_dhcpcd_ignores_settings_of_other_interfaces(text):
    assert dhcpcd.rewrite(text, WIRED).startswith(text)


# A fake nmcli whose device becomes available on the third query.
NMCLI = """#!/bin/sh
case "$*" in
    "radio wifi") cat {0}/wifi ;;
    "-g WIFI-HW radio") echo {1} ;;
    *) echo x >> {0}/asked; [ $(wc -l < {0}/asked) -gt 2 ] && echo "{2}" || echo "20 (unavailable)" ;;
esac
"""


def _nmcli(tmp_path, radio, hardware, state):
    (tmp_path / "wifi").write_text(radio)
    program = tmp_path / "nmcli"
    program.write_text(NMCLI.format(tmp_path, hardware, state))
    program.chmod(0o755)
    return str(program)


def test_radio_waits_until_the_device_is_available(tmp_path):
    assert guard.radio("wlan0", _nmcli(tmp_path, "enabled", "enabled", "30 (disconnected)"), 5) == 0


def test_radio_reports_the_device_state_on_timeout(tmp_path, capsys):
    assert guard.radio("wlan0", _nmcli(tmp_path, "disabled", "disabled", "20 (unavailable)"), 1) == 1
    assert "20 (unavailable)" in capsys.readouterr().out


class Tools(Board):
    """A board with some commands, whose NetworkManager answers with the `state` of a device."""

    def __init__(self, monkeypatch, root, *commands, state="20 (unavailable)"):
        super().__init__(root)
        self.commands = commands
        fake_programs.replace(monkeypatch, lambda *words, **options: process.Result(0, f"{state}\n"))

    def has(self, command):
        return command in self.commands


def test_the_radio_is_switched_on_in_networkmanager_too(tmp_path, monkeypatch):
    config = InterfaceConfig(
        "wlan0", "192.168.1.10", 24, "192.168.1.1", (), True, WifiSettings("home", "ab" * 32, "GB")
    )
    found = [
        " ".join(argv)
        for argv in wifi.country_commands(Tools(monkeypatch, str(tmp_path), "raspi-config", "nmcli"), config)
    ]
    assert found == [
        "-raspi-config nonint do_wifi_country GB",
        "nmcli radio wifi on",
        "/usr/bin/python3 -I /var/lib/rpiomega/network/guard.py radio wlan0",
    ]
    assert wifi.country_commands(Tools(monkeypatch, str(tmp_path), "raspi-config", "nmcli"), WIRED) == []


def test_unmanaged_radio_is_not_enabled_through_networkmanager(tmp_path, monkeypatch):
    config = InterfaceConfig(
        "wlan0", "192.168.1.10", 24, "192.168.1.1", (), True, WifiSettings("home", "ab" * 32, "GB")
    )
    board = Tools(monkeypatch, str(tmp_path), "rfkill", "nmcli", state="10 (unmanaged)")
    assert wifi.country_commands(board, config) == [["rfkill", "unblock", "wifi"]]


class Unit(Board):
    """A board with wpa_supplicant's unit for wlan0, `enabled` and `running` or not."""

    def __init__(self, enabled, running):
        super().__init__()
        self.enabled, self.running = enabled, running

    def has(self, command):
        return False

    def run(self, argv, **options):
        if argv[-1] == "wpa_supplicant@wlan0.service":
            verb = argv[1]
            if verb.startswith("is-"):
                yes = self.running if verb == "is-active" else self.enabled
                return process.Result(0 if yes else 1, f"{'enabled' if yes else 'disabled'}\n")
            if verb in ("enable", "disable"):
                self.enabled = verb == "enable"
            if verb in ("restart", "stop") or "--now" in argv:
                self.running = verb == "restart"
        return process.Result(0, "")


@pytest.mark.parametrize("stack", [networkd.Networkd, dhcpcd.Dhcpcd])
@pytest.mark.parametrize("enabled", [True, False])
@pytest.mark.parametrize("running", [True, False])
def test_rollback_restores_the_wpa_supplicant_unit(monkeypatch, stack, enabled, running):
    monkeypatch.setattr(links, "wireless", lambda interface: True)
    monkeypatch.setattr(stack, "owns", lambda self: True)
    board = Unit(enabled, running)
    fake_programs.replace(monkeypatch, board.run)
    changed = stack(board, "wlan0")
    activate = changed.activate(
        InterfaceConfig("wlan0", "192.168.1.10", 24, "192.168.1.1", (), True, WifiSettings("home", "ab" * 32))
    )
    restore, boot = changed.restore(), changed.boot()
    for argv in activate:
        board.run(argv)
    assert board.enabled and board.running
    for argv in restore:
        board.run(argv)
    assert (board.enabled, board.running) == (enabled, running)
    board.enabled = board.running = True  # as after a power cut
    for argv in boot:
        board.run(argv)
    assert (board.enabled, board.running) == (enabled, enabled)


def test_a_name_server_line_without_an_address_is_kept(tmp_path, monkeypatch):
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc/resolv.conf").write_text("nameserver \nnameserver 192.168.1.3\n")
    board = Board(str(tmp_path))
    fake_programs.replace(monkeypatch, lambda *words, **options: process.Result(3, "inactive\n"))
    *_, file = networkd.resolver(board, ("9.9.9.9",))
    assert file.text.splitlines()[1:] == ["nameserver ", "nameserver 9.9.9.9"]


def test_guard_ignores_failures_of_optional_commands(tmp_path):
    assert guard.run([["-sh", "-c", "exit 1"], ["-no-such-command"], ["touch", f"{tmp_path}/after"]], True) == ""
    assert (tmp_path / "after").exists()
    assert guard.run([["sh", "-c", "echo no; exit 1"]], True) == "sh -c echo no; exit 1: no"


def test_rollback_preserves_a_symbolic_link(tmp_path):
    (tmp_path / "real").write_text("new\n")
    (tmp_path / "link").symlink_to("real")
    mine = {"uid": os.getuid(), "gid": os.getgid(), "mode": 0o640}
    guard.restore({"files": [{"path": str(tmp_path / "link"), "text": "old\n", **mine}]})
    assert (tmp_path / "link").is_symlink() and (tmp_path / "real").read_text() == "old\n"
    assert stat.S_IMODE((tmp_path / "real").stat().st_mode) == 0o640


def test_a_backup_is_private_and_written_once(tmp_path):
    board = Board(str(tmp_path))
    (tmp_path / "x").write_text("[wifi-security]\npsk=secret\n")
    (copy,) = secret_files.backup_copy(board, "/x")
    assert "secret" not in json.dumps(copy.diff(board).lines)
    copy.apply(board)
    assert stat.S_IMODE((tmp_path / "x.before-rpiomega").stat().st_mode) == 0o600
    assert secret_files.backup_copy(board, "/x") == []


@pytest.mark.parametrize(
    ("before", "settled", "restarts"),
    [(["192.168.1.9"], True, True), (["192.168.1.10"], True, False), (["192.168.1.9"], False, False)],
)
def test_a_minion_that_gets_another_address_is_restarted_by_the_bootstrap(tmp_path, before, settled, restarts):
    board = Board(str(tmp_path))
    if settled:
        (tmp_path / minion.CONF[1:]).parent.mkdir(parents=True)
        (tmp_path / minion.CONF[1:]).touch()
    step = static_address.ConfigureNetwork(WIRED.address, 24).on(board)
    step.config, step._result = WIRED, static_address.NetworkResult("", "", before)
    step._reconnect_minion()
    assert (tmp_path / service.PENDING.format(minion.UNIT)[1:]).exists() == restarts
