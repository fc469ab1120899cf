"""Derives a NetworkManager profile with the static address from the active profile, preserving its other settings.

Source: nm-settings-keyfile(5). `addressN` is ``address/prefix[,gateway]``, formerly ``address;prefix;gateway;``.
"""

from __future__ import annotations

import re

from rpiomega.node.errors import StepError
from rpiomega.node.network import ini
from rpiomega.node.network.stack import MANUAL_HINT, MARK, WIFI_HINT, InterfaceConfig, ip_version, is_replaced

# Legacy section names that NetworkManager still reads.
ALIASES = {
    "802-3-ethernet": "ethernet",
    "802-11-wireless": "wifi",
    "802-11-wireless-security": "wifi-security",
}
TYPES = {"ethernet": "ethernet", "802-3-ethernet": "ethernet", "wifi": "wifi", "802-11-wireless": "wifi"}
_PORT = ("master", "controller", "slave-type", "port-type")
_ADDRESS = re.compile(r"(?:address|addresses)\d*")
_ROUTE = re.compile(r"(?:route|routes)\d*")
_ROUTING = re.compile(r"(?:(?:route|routes|routing-rule)\d*|route\d+_options)")


def sections(text: str) -> list[ini.Section]:
    """Parse a profile, and normalize legacy section names."""
    found = ini.parse(text)
    for section in found:
        section.name = ALIASES.get(section.name, section.name)
    return found


def ssid(profile: list[ini.Section]) -> bytes:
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

    Raise StepError with the file and key of a setting that can be neither preserved nor replaced.
    """
    profile = sections(base)
    connection = ini.merged(profile, "connection")
    _check_conflicts(profile, path, config)
    drop = ("id", "uuid", "interface-name", "autoconnect", "autoconnect-priority", "autoconnect-retries", "timestamp")
    connection.drop(*drop)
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
    _address(ini.merged(profile, "ipv4"), path, config)
    if not any(MARK in line for _, _, raw in profile[0].items for line in raw):
        profile[0].items.insert(0, ("", "", [MARK]))
    return ini.render(profile)


def _check_conflicts(profile: list[ini.Section], path: str, config: InterfaceConfig) -> None:
    """Raise StepError if a setting of the profile conflicts with a static address."""
    name, connection = ini.last(profile, "connection", "id") or path, ini.merged(profile, "connection")
    kind = ini.last(profile, "connection", "type")
    modify = f"nmcli connection modify '{name}'"
    if TYPES.get(kind) != ("wifi" if config.wireless else "ethernet"):
        cause = f"the profile {name} of {config.interface} ({path}) has type={kind or '(none)'}"
        raise StepError(cause, MANUAL_HINT)
    mode = ini.last(profile, "wifi", "mode")
    if mode not in ("", "infrastructure"):
        cause = (
            f"the profile {name} of {config.interface} ({path}) has mode={mode}, but only Wi-Fi clients are supported"
        )
        raise StepError(cause, f"set another `interface` for the node, or {MANUAL_HINT}")
    for key in _PORT:
        if connection.values(key):
            cause = f"{config.interface} is a port of {connection.values(key)[-1]} ({path}: {key})"
            raise StepError(cause, "set the node's `interface` in the site file to the interface that has the address")
    if connection.values("permissions") and connection.values("permissions")[-1]:
        cause = f"{path}: permissions={connection.values('permissions')[-1]} ties the profile to a user's session"
        raise StepError(cause, f"run `{modify} connection.permissions ''`")
    method = ini.last(profile, "ipv4", "method") or "auto"
    if method not in ("auto", "manual", "disabled"):
        raise StepError(
            f"{path}: [ipv4] method={method} would be lost",
            f"run `{modify} ipv4.method auto`, or set another `interface`",
        )
    if ini.true(ini.last(profile, "ipv4", "never-default")):
        cause = f"{path}: [ipv4] never-default=true prevents a default route on {config.interface}"
        raise StepError(cause, "remove the key, or set another `interface` in the site file")
    table = ini.last(profile, "ipv4", "route-table")
    if table not in ("", "0", "254"):
        cause = f"{path}: [ipv4] route-table={table} moves the default route out of the main table"
        raise StepError(cause, f"run `{modify} ipv4.route-table 0`")
    management = ini.last(profile, "wifi-security", "key-mgmt")
    if config.wifi and management != "wpa-psk":
        cause = f"{path}: key-mgmt={management or '(none)'} of {config.wifi.ssid} would be lost"
        raise StepError(cause, WIFI_HINT)


def _address(ipv4: ini.Section, path: str, config: InterfaceConfig) -> None:
    """Set the address, gateway and name servers in [ipv4]; unrelated addresses and routes are preserved."""
    old, gateways = [], set(ipv4.values("gateway"))
    for value in (value for key, value, _ in ipv4.items if _ADDRESS.fullmatch(key)):
        words = re.split(r"[;,]", value)
        if "/" not in words[0]:
            words = [f"{words[0]}/{words[1] if len(words) > 1 and words[1] else 24}", *words[2:]]
        old.append(words[0].strip())
        gateways |= {word.strip() for word in words[1:2]} - {"", "0.0.0.0"}
    removed = {cidr.partition("/")[0] for cidr in old if is_replaced(cidr, config, gateways)}
    options = {key[: -len("_options")]: value for key, value, _ in ipv4.items if key.endswith("_options")}
    for key, value, _ in ipv4.items:
        default = _ROUTE.fullmatch(key) and value.startswith(("0.0.0.0/0", "0.0.0.0;0"))
        if default and "table=" not in options.get(key, ""):
            raise StepError(
                f"{path}: {key}={value} is a second default route", "remove it: the site file sets the gateway"
            )
        if _ROUTING.fullmatch(key) and removed & set(re.split(r"[^\d.]+", value)):
            raise StepError(f"{path}: {key}={value} refers to the old address", "update or remove the setting")
    preserved = [cidr for cidr in old if cidr.partition("/")[0] not in removed and cidr != config.cidr]
    ipv4.drop("method", "gateway", "dns", *(key for key, _, _ in ipv4.items if _ADDRESS.fullmatch(key)))
    ipv4.add("method", "manual")
    for number, cidr in enumerate([f"{config.cidr},{config.gateway}", *preserved], 1):
        ipv4.add(f"address{number}", cidr)
    ipv4.add("dns", "".join(f"{server};" for server in config.dns if ip_version(server) != 6))
