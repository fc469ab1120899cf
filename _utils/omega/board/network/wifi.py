"""Derives the Wi-Fi key, sets the regulatory country and enables the radio."""

from __future__ import annotations

import hashlib
import re

from omega.agent.board import Board
from omega.agent.files import File
from omega.board.network import guard
from omega.board.network.stack import MARK, InterfaceConfig, WifiSettings
from omega.system import process


def derive_psk(passphrase: str, ssid: str) -> str:
    """Return the key of a passphrase (IEEE 802.11, annex J.4.1: PBKDF2 with SHA-1, 4096 rounds)."""
    return hashlib.pbkdf2_hmac("sha1", passphrase.encode(), ssid.encode(), 4096, 32).hex()


def country(wifi: WifiSettings | None) -> list[File]:
    """Return the modprobe file that sets the regulatory country, for stacks that cannot set it."""
    if not wifi or not wifi.country:
        return []
    return [File("/etc/modprobe.d/rpiomega-wifi.conf", f"{MARK}\noptions cfg80211 ieee80211_regdom={wifi.country}\n")]


def _managed(board: Board, interface: str) -> bool:
    """Return whether NetworkManager runs and manages an interface."""
    if not board.has("nmcli"):
        return False
    shown = process.logged(["nmcli", "-g", "GENERAL.STATE", "device", "show", interface], timeout=15)
    state = re.match(r"\d+", shown.stdout)
    # nm-device-state: 10 is unmanaged; a managed device whose radio is off has 20 (unavailable).
    return not shown.returncode and state is not None and int(state.group()) > 10


def country_commands(board: Board, config: InterfaceConfig) -> list[list[str]]:
    """Return the commands that set the regulatory country and enable the radio, using the installed tools.

    Raspberry Pi OS images since 2024-10-31 ship NetworkManager with ``WirelessEnabled=false``. Neither setting the
    country nor rfkill changes that, and no profile can be activated until it is changed.
    """
    wifi = config.wifi
    commands = []
    if not wifi:
        return []
    if wifi.country and board.has("raspi-config"):
        # raspi-config can exit with 1 after setting the country, for example if wpa_supplicant is not running.
        commands.append(["-raspi-config", "nonint", "do_wifi_country", wifi.country])
    if wifi.country and board.has("iw"):
        commands.append(["iw", "reg", "set", wifi.country])
    if board.has("rfkill"):
        commands.append(["rfkill", "unblock", "wifi"])
    if _managed(board, config.interface):
        verify = [guard.PYTHON, "-I", f"{guard.FOLDER}/guard.py", "radio", config.interface]
        commands += [["nmcli", "radio", "wifi", "on"], verify]
    return commands
