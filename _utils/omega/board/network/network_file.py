"""Derives a `.network` file with the static address from the active file, preserving its other settings.

Source: systemd.network(5). An empty assignment clears the list before it.
"""

from __future__ import annotations

from omega.board.network import ini
from omega.board.network.stack import CONFLICT_HINT, MARK, InterfaceConfig, ip_version, is_replaced
from omega.system.errors import Failure

# [DHCP] is the name of [DHCPv4] before systemd 243.
_DHCP_SECTIONS = ("DHCPv4", "DHCP")


def rewrite(base: str, path: str, config: InterfaceConfig) -> str:
    """Return the new file. `base` is the text of the active file `path` with its drop-ins, or "" if there is none.

    Raise Failure if it has several default routes for IPv4.
    """
    sections = ini.parse(base, continued=True)
    if not any(MARK in line for _, _, raw in sections[0].items for line in raw):
        sections[0].items.insert(0, ("", "", [MARK]))
    match = ini.merged(sections, "Match")
    match.drop("Name", "OriginalName")
    match.items.insert(0, ("Name", config.interface, [f"Name={config.interface}"]))
    sections.remove(match)
    sections.insert(1, match)
    network = ini.merged(sections, "Network")
    route = _default_route(sections, path)
    gateways = set(network.values("Gateway"))
    if route:
        gateways.update(route.values("Gateway"))
    _remove_addresses(sections, network, config, gateways)
    _set(network, route, config)
    return ini.render(sections)


def _default_route(sections: list[ini.IniSection], path: str) -> ini.IniSection | None:
    """Return the section of the default route, or None. If DHCP has a route metric, add a section that keeps it."""
    routes = [section for section in sections if _is_default_route(section)]
    if len(routes) > 1:
        raise Failure(f"{path} has {len(routes)} default routes for IPv4", CONFLICT_HINT)
    if routes:
        return routes[0]
    for name in _DHCP_SECTIONS:
        if metric := ini.last(sections, name, "RouteMetric"):
            route = ini.IniSection("Route")
            route.add("Metric", metric)
            sections.append(route)
            return route
    return None


def _is_default_route(section: ini.IniSection) -> bool:
    """Return whether a section is a default route of IPv4 in the main table."""
    settings = {key: value for key, value, _ in section.items}
    return (
        section.name == "Route"
        and settings.get("Destination", "") in ("", "0.0.0.0/0")
        and settings.get("Type", "") in ("", "unicast")
        and settings.get("Table", "") in ("", "main", "254")
        and ip_version(settings.get("Gateway", "")) != 6
    )


def _remove_addresses(
    sections: list[ini.IniSection], network: ini.IniSection, config: InterfaceConfig, gateways: set[str]
) -> None:
    """Remove the addresses that the static address replaces."""
    network.items = [
        item for item in network.items if item[0] != "Address" or not is_replaced(item[1], config, gateways)
    ]
    for section in list(sections):
        if is_replaced(ini.last([section], "Address", "Address"), config, gateways):
            sections.remove(section)


def _set(network: ini.IniSection, route: ini.IniSection | None, config: InterfaceConfig) -> None:
    """Set the address, default route and name servers in [Network]; IPv6 settings are preserved."""
    dhcp = (network.values("DHCP") or ["no"])[-1].lower()
    both = ini.true(dhcp) or dhcp in ("both", "ipv6", "v6")
    for key in ("DNS", "Gateway"):
        given = network.values(key)
        if "" in given:
            given = given[len(given) - given[::-1].index("") :]
        left = [word for value in given for word in value.split() if ip_version(word) == 6 or word == "_ipv6ra"]
        network.drop(key)
        for word in left:
            network.add(key, word)
    had = network.values("DHCP")
    network.drop("DHCP")
    if had and both:
        network.add("DHCP", "ipv6")
    network.add("Address", config.cidr)
    if route is None:
        network.add("Gateway", config.gateway)
    else:
        route.drop("Gateway")
        route.add("Gateway", config.gateway)
    for server in config.dns:
        if server not in network.values("DNS"):
            network.add("DNS", server)
