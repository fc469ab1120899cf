"""Derives a `.network` file with the static address from the active file, preserving its other settings.

Source: systemd.network(5). An empty assignment clears the list before it.
"""

from __future__ import annotations

from rpiomega.node.errors import StepError
from rpiomega.node.network import ini
from rpiomega.node.network.stack import CONFLICT_HINT, MARK, InterfaceConfig, ip_version, is_replaced

# Keys of [DHCPv4] and [DHCP] (both families until systemd 243) that can disable the default route.
_NO_ROUTE = ("UseRoutes", "UseGateway")
_LEASE = ("DHCPv4", "DHCP")
_PORT = ("Bridge", "Bond", "BatmanAdvanced", "VRF")
# Options of a default route that are carried over to the new route.
_CARRIED = {"Metric", "MTUBytes", "GatewayOnLink", "GatewayOnlink", "InitialCongestionWindow", "Protocol",
            "InitialAdvertisedReceiveWindow", "QuickAck", "TCPAdvertisedMaximumSegmentSize"}  # fmt: skip
_NAMING = ("Route", "RoutingPolicyRule", "NextHop", "DHCPServer")


def rewrite(base: str, path: str, config: InterfaceConfig) -> str:
    """Return the new file. `base` is the text of the active file `path` with its drop-ins, or "" if there is none.

    Raise StepError with the file and key of a setting that can be neither preserved nor replaced.
    """
    found = ini.parse(base, continued=True)
    if not any(MARK in line for _, _, raw in found[0].items for line in raw):
        found[0].items.insert(0, ("", "", [MARK]))
    match = ini.merged(found, "Match")
    match.drop("Name", "OriginalName")
    match.items.insert(0, ("Name", config.interface, [f"Name={config.interface}"]))
    found.remove(match)
    found.insert(1, match)
    network = ini.merged(found, "Network")
    for key in _PORT:
        if network.values(key) and network.values(key)[-1]:
            raise StepError(
                f"{path}: {key}={network.values(key)[-1]} makes {config.interface} a port of that device", CONFLICT_HINT
            )
    gateways = _gateways(found, network)
    route = _default_route(found, path, config)
    leased = _lease(network)
    if leased and not gateways:
        for section in _LEASE:
            for key in _NO_ROUTE:
                if ini.last(found, section, key).lower() in ("no", "false", "0", "off", "n"):
                    raise StepError(
                        f"{path}: [{section}] {key}= prevents a default route on {config.interface}", CONFLICT_HINT
                    )
            table = ini.last(found, section, "RouteTable")
            if table not in ("", "main", "254"):
                cause = f"{path}: [{section}] RouteTable={table} moves the default route out of the main table"
                raise StepError(cause, CONFLICT_HINT)
        metric = next(filter(None, (ini.last(found, section, "RouteMetric") for section in _LEASE)), "")
        if metric and route is None:
            route = ini.Section("Route", "[Route]")
            route.add("Metric", metric)
            found.append(route)
    removed = _addresses(found, network, config, gateways)
    _check_references(found, path, removed)
    _set(network, route, config)
    return ini.render(found)


def _lease(network: ini.Section) -> bool:
    value = (network.values("DHCP") or ["no"])[-1].lower()
    return ini.true(value) or value in ("ipv4", "v4", "both")


def _gateways(found: list[ini.Section], network: ini.Section) -> set[str]:
    values = network.values("Gateway")
    values += [value for section in found if _is_default(section) for value in section.values("Gateway")]
    return {value for value in values if ip_version(value) == 4}


def _is_default(section: ini.Section) -> bool:
    """Return whether a section is a default route of IPv4 in the main table."""
    if section.name != "Route" or ini.last([section], "Route", "Destination") not in ("", "0.0.0.0/0"):
        return False
    if ini.last([section], "Route", "Type") not in ("", "unicast"):
        return False
    return ip_version(ini.last([section], "Route", "Gateway")) != 6 and _table(section) in ("", "main", "254")


def _table(section: ini.Section) -> str:
    return ini.last([section], "Route", "Table")


def _default_route(found: list[ini.Section], path: str, config: InterfaceConfig) -> ini.Section | None:
    """Return the section of the default route, None if there is none; raise StepError if there are several."""
    routes = [section for section in found if _is_default(section)]
    if len(routes) > 1:
        raise StepError(f"{path} has {len(routes)} default routes for IPv4", CONFLICT_HINT)
    for section in found:
        if section.name == "Route" and section not in routes and "_dhcp4" in section.values("Gateway"):
            raise StepError(f"{path}: a [Route] with Gateway=_dhcp4 has no gateway without a lease", CONFLICT_HINT)
    for route in routes:
        extra = sorted(
            {key for key, _, _ in route.items if key} - _CARRIED - {"Destination", "Gateway", "Table", "Type"}
        )
        if extra:
            raise StepError(f"{path}: {extra[0]}= of the default route would be lost", CONFLICT_HINT)
    return routes[0] if routes else None


def _addresses(found: list[ini.Section], network: ini.Section, config: InterfaceConfig, gateways: set[str]) -> set[str]:
    """Remove and return the addresses that the static address replaces."""
    removed: set[str] = set()

    def stays(value: str) -> bool:
        if is_replaced(value, config, gateways):
            removed.add(value.partition("/")[0])
            return False
        return True

    network.items = [item for item in network.items if item[0] != "Address" or stays(item[1])]
    for section in [section for section in found if section.name == "Address"]:
        if not stays(ini.last([section], "Address", "Address")):
            found.remove(section)
    return removed


def _check_references(found: list[ini.Section], path: str, removed: set[str]) -> None:
    for section in found:
        for key, value, _ in section.items:
            named = section.name in _NAMING and value.partition("/")[0] in removed
            if named and key in ("PreferredSource", "Source", "From", "To", "ServerAddress"):
                raise StepError(f"{path}: [{section.name}] {key}={value} refers to the old address", CONFLICT_HINT)


def _set(network: ini.Section, route: ini.Section | None, config: InterfaceConfig) -> None:
    """Set the address, default route and name servers in [Network]; IPv6 settings are preserved."""
    dhcp = (network.values("DHCP") or ["no"])[-1].lower()
    both = ini.true(dhcp) or dhcp in ("both", "ipv6", "v6")
    for key in ("DNS", "Gateway"):
        given = network.values(key)
        given = given[len(given) - given[::-1].index("") :] if "" in given else given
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
