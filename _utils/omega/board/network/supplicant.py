"""Adds the site's wireless network to wpa_supplicant's file of an interface; other settings are preserved.

Source: wpa_supplicant.conf(5). An SSID is text in quotes, or hexadecimal.
"""

from __future__ import annotations

import os
import re

from omega.agent.board import Board
from omega.agent.files import File
from omega.board.network import links
from omega.board.network.secret_files import SecretFile, backup_copy
from omega.board.network.stack import MARK, WIFI_HINT, InterfaceConfig, WifiSettings
from omega.board.network.wifi import derive_psk
from omega.system import systemctl
from omega.system.errors import Failure

FOLDER = "/etc/wpa_supplicant"
# Raspberry Pi OS before bookworm: dhcpcd starts wpa_supplicant itself, with the first of the two files that exists.
HOOK = "/lib/dhcpcd/dhcpcd-hooks/10-wpa_supplicant"
SHARED = f"{FOLDER}/wpa_supplicant.conf"
_BLOCK = re.compile(r"^[ \t]*network=\{[ \t]*(?:#[^\n]*)?\r?\n(.*?)^[ \t]*\}[ \t]*(?:#[^\n]*)?\r?$", re.M | re.S)


def path(interface: str) -> str:
    """Return the file of an interface."""
    return f"{FOLDER}/wpa_supplicant-{interface}.conf"


def files(board: Board, config: InterfaceConfig) -> list[File]:
    """Return the desired wpa_supplicant file and a backup of the old one; [] if the site has no Wi-Fi settings."""
    if not config.wifi:
        return []
    own = path(config.interface)
    source = own if board.exists(own) or not board.exists(HOOK) else SHARED
    old = board.read(source) or ""
    new = edit(old, source, config.wifi)
    copies = backup_copy(board, own) if new != old and source == own else []
    return [*copies, SecretFile(own, new, mode=0o600)]


def ssid(value: str) -> bytes:
    """Return the bytes of an `ssid=` line's value."""
    value = value.strip()
    if value.startswith('"'):
        return value[1:].rpartition('"')[0].encode("utf-8", "surrogateescape")
    try:
        return bytes.fromhex(value)
    except ValueError:
        return b""


def _value(block: str, key: str) -> str:
    found = re.findall(rf"^[ \t]*{key}[ \t]*=[ \t]*(.*?)[ \t\r]*$", block, re.M)
    return found[-1] if found else ""


def edit(text: str, source: str, wifi: WifiSettings) -> str:
    """Return `text`, read from `source`, with the site's wireless network added or updated.

    Raise Failure if an existing entry for this network does not use a pre-shared key.
    """
    psk_line = f"psk={wifi.psk}"
    for found in _BLOCK.finditer(text):
        block = found[1]
        if ssid(_value(block, "ssid")) != wifi.ssid.encode():
            continue
        management = (_value(block, "key_mgmt") or "WPA-PSK").split()
        if "WPA-PSK" not in management:
            cause = f"{source}: key_mgmt={' '.join(management)} of {wifi.ssid} would be lost"
            raise Failure(cause, WIFI_HINT)
        psk = _value(block, "psk")
        if psk != wifi.psk and derive_psk(psk.strip('"'), wifi.ssid) != wifi.psk:
            lines = [line for line in block.splitlines() if not re.match(r"\s*psk\s*=", line)]
            block = "\n".join([*lines, f"\t{psk_line}"]) + "\n"
        # Enable the network if it was disabled.
        block = re.sub(r"^[ \t]*disabled[ \t]*=.*\n", "", block, flags=re.M)
        return _country(text[: found.start(1)] + block + text[found.end(1) :], wifi)
    if not text.strip():
        text = f"{MARK}\nctrl_interface=DIR=/run/wpa_supplicant GROUP=netdev\nupdate_config=0\n"
    lines = [
        "network={",
        f"\tssid={wifi.ssid.encode().hex()}",
        "\tscan_ssid=1",
        "\tkey_mgmt=WPA-PSK",
        f"\t{psk_line}",
        "}",
    ]
    return _country(text.rstrip("\n") + "\n" + "\n".join(lines) + "\n", wifi)


def _country(text: str, wifi: WifiSettings) -> str:
    if not wifi.country or re.search(rf"^country={wifi.country}\s*$", text, re.M):
        return text
    rest = re.sub(r"^country=.*\n", "", text, flags=re.M)
    # Before the first network: global settings end there.
    return re.sub(r"^(?=[ \t]*network=\{)", f"country={wifi.country}\n", rest, count=1, flags=re.M)


def _unit(interface: str) -> str:
    return f"wpa_supplicant@{interface}.service"


def commands(interface: str) -> list[list[str]]:
    """Return the commands that enable and restart wpa_supplicant for an interface."""
    if os.path.exists(HOOK):
        return []
    unit = _unit(interface)
    return [["systemctl", "enable", "--quiet", unit], ["systemctl", "restart", unit]]


def restore(board: Board, interface: str) -> list[list[str]]:
    """Return the commands that undo `commands` by restoring the unit's current enabled and active state."""
    if os.path.exists(HOOK) or not links.wireless(interface):
        return []
    unit = _unit(interface)
    running = systemctl.is_active(unit)
    # The unit may not exist, so ignore a failure to stop it.
    return [*boot(board, interface), ["systemctl", "restart", unit] if running else ["-systemctl", "stop", unit]]


def boot(board: Board, interface: str) -> list[list[str]]:
    """Return the commands that undo `commands` at boot, before an enabled unit starts."""
    if os.path.exists(HOOK) or not links.wireless(interface):
        return []
    unit = _unit(interface)
    disabled = systemctl.query("is-enabled", unit).stdout.strip() == "disabled"
    return [["systemctl", "disable", "--quiet", "--now", unit]] if disabled else []
