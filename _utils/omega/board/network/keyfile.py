"""Derives a NetworkManager profile with the static address from the active profile, preserving its other settings.

Source: nm-settings-keyfile(5). `addressN` is ``address/prefix[,gateway]``, and `routeN` is
``destination/prefix[,gateway[,metric]]``.
"""

from __future__ import annotations

import re

from omega.board.network import ini
from omega.board.network.stack import (
    CONFLICT_HINT,
    MANUAL_HINT,
    MARK,
    WIFI_HINT,
    InterfaceConfig,
    ip_version,
    is_replaced,
)
from omega.system.errors import Failure

# Legacy section names that NetworkManager still reads.
ALIASES = {
    "802-3-ethernet": "ethernet",
    "802-11-wireless": "wifi",
    "802-11-wireless-security": "wifi-security",
}
_ADDRESS = re.compile(r"(?:address|addresses)\d*")
_ROUTE = re.compile(r"routes?\d*")
# With two interfaces in one network, connections get the address of the one with the lower metric, and the other nodes
# admit only the node's address. NetworkManager's defaults are 50 for a VPN, 100 for Ethernet and 600 for Wi-Fi.
WIRED_METRIC = "90"
WIRELESS_METRIC = "95"


def sections(text: str) -> list[ini.IniSection]:
    """Parse a profile, and normalize legacy section names."""
    found = ini.parse(text)
    for section in found:
        section.name = ALIASES.get(section.name, section.name)
    return found


def ssid(profile: list[ini.IniSection]) -> bytes:
    """Return the SSID of a profile: text with GKeyFile's escapes, or a list of bytes."""
    value = ini.last(profile, "wifi", "ssid")
    if re.fullmatch(r"(\d{1,3};)+", value):
        return bytes(int(byte) & 255 for byte in value.split(";")[:-1])
    escapes = {"s": " ", "t": "\t", "n": "\n", "r": "\r", "\\": "\\", ";": ";"}
    return re.sub(r"\\(.)", lambda found: escapes.get(found[1], found[0]), value).encode("utf-8", "surrogateescape")


def default_profile(config: InterfaceConfig) -> str:
    """Return a default DHCP profile for an interface that has no profile."""
    lines = ["[connection]", f"type={'wifi' if config.wireless else 'ethernet'}"]
    if config.wifi:
        name = "".join(f"{byte};" for byte in config.wifi.ssid.encode())
        # Without this, the board does not connect to a hidden network at boot.
        lines += ["", "[wifi]", "mode=infrastructure", f"ssid={name}", "hidden=true"]
        lines += ["", "[wifi-security]", "key-mgmt=wpa-psk"]
    return "\n".join([*lines, "", "[ipv4]", "method=auto", "", "[ipv6]", "method=auto", ""])


def rewrite(base: str, path: str, config: InterfaceConfig, name: str, uuid: str) -> str:
    """Return the profile text `base`, read from `path`, with the static address and a new name and UUID.

    Raise Failure if the profile is that of an access point, shares its connection, or needs another kind of Wi-Fi
    key.
    """
    profile = sections(base)
    connection = ini.merged(profile, "connection")
    _check_conflicts(profile, path, config)
    # `permissions` would tie the profile to a user's login session.
    connection.drop("id", "uuid", "interface-name", "timestamp", "permissions")
    connection.drop("autoconnect", "autoconnect-priority", "autoconnect-retries")
    for key, value in (
        ("id", name),
        ("uuid", uuid),
        ("interface-name", config.interface),
        ("autoconnect-priority", "999"),
        # 0 retries forever: the board must reconnect even if its switch boots slowly.
        ("autoconnect-retries", "0"),
    ):
        connection.add(key, value)
    if config.wifi:
        security = ini.merged(profile, "wifi-security")
        security.drop("psk", "psk-flags")
        security.add("psk", config.wifi.psk)
    _set_address(ini.merged(profile, "ipv4"), config)
    if not any(MARK in line for _, _, raw in profile[0].items for line in raw):
        profile[0].items.insert(0, ("", "", [MARK]))
    return ini.render(profile)


def _check_conflicts(profile: list[ini.IniSection], path: str, config: InterfaceConfig) -> None:
    mode = ini.last(profile, "wifi", "mode")
    if mode not in ("", "infrastructure"):
        raise Failure(f"{path} has mode={mode}, but only Wi-Fi clients are supported", MANUAL_HINT)
    method = ini.last(profile, "ipv4", "method")
    if method not in ("", "auto", "manual", "disabled"):
        raise Failure(f"{path}: [ipv4] method={method} would be lost", CONFLICT_HINT)
    management = ini.last(profile, "wifi-security", "key-mgmt")
    if config.wifi and management != "wpa-psk":
        cause = f"{path}: key-mgmt={management or '(none)'} of {config.wifi.ssid} would be lost"
        raise Failure(cause, WIFI_HINT)


def _set_address(ipv4: ini.IniSection, config: InterfaceConfig) -> None:
    """Set the address, gateway and name servers in [ipv4]; unrelated addresses and routes are preserved."""
    entries = [value.partition(",") for key, value, _ in ipv4.items if _ADDRESS.fullmatch(key)]
    gateways = {*ipv4.values("gateway"), *(gateway for _, _, gateway in entries)}
    metric = WIRELESS_METRIC if config.wireless else WIRED_METRIC
    for key, gateway, route_metric in _default_routes(ipv4):
        ipv4.drop(key, f"{key}_options")
        gateways.add(gateway)
        metric = route_metric or metric
    if not ipv4.values("route-metric"):
        ipv4.add("route-metric", metric)
    preserved = [cidr for cidr, _, _ in entries if not is_replaced(cidr, config, gateways)]
    ipv4.drop("method", "gateway", "dns", *(key for key, _, _ in ipv4.items if _ADDRESS.fullmatch(key)))
    ipv4.add("method", "manual")
    for number, cidr in enumerate([f"{config.cidr},{config.gateway}", *preserved], 1):
        ipv4.add(f"address{number}", cidr)
    ipv4.add("dns", "".join(f"{server};" for server in config.dns if ip_version(server) != 6))


def _default_routes(ipv4: ini.IniSection) -> list[tuple[str, str, str]]:
    """Return key, gateway and metric ("" if unset) of the main table's default routes: netplan's form of a gateway."""
    found = []
    for key, value, _ in ipv4.items:
        destination, _, rest = value.partition(",")
        if not _ROUTE.fullmatch(key) or destination != "0.0.0.0/0":
            continue
        options = ",".join(ipv4.values(f"{key}_options")).split(",")
        if any(option.startswith("table=") and option != "table=254" for option in options):
            continue
        gateway, _, metric = rest.partition(",")
        found.append((key, gateway, metric))
    return found
