"""Computes the netplan edit from file contents: the settings to remove from existing files, and the text of our file.

Existing YAML is edited as a node tree, which preserves all other keys and their quoting.
Sources: netplan-yaml(5): files are merged in name order, mappings key by key (the last scalar wins), and lists are
concatenated. An access point must not be defined in two files, and each file, merged with those before it, must give a
wireless interface its access points (both observed with libnetplan 0.106 and 1.1.2).
"""

from __future__ import annotations

import copy
import json
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import Any

from omega.board.network.stack import (
    CONFLICT_HINT,
    MARK,
    WIFI_HINT,
    InterfaceConfig,
    WifiSettings,
    ip_version,
    is_replaced,
)
from omega.board.network.wifi import derive_psk
from omega.system.errors import Failure

# Options of a default route that are carried over to the new route.
_CARRIED = {"metric", "mtu", "on-link", "congestion-window", "advertised-receive-window", "advertised-mss"}
# Case-insensitive (handle_bool in libnetplan).
_YES, _NO = ("true", "on", "yes", "y"), ("false", "off", "no", "n")


@dataclass
class NetplanEdit:
    """`changed`: path -> new text of existing files; `own`: the text of our file; `removed`: the removed values."""

    changed: dict[str, str] = field(default_factory=dict)
    own: str = ""
    removed: set[str] = field(default_factory=set)


def _yaml() -> Any:
    try:
        import yaml  # netplan.io depends on python3-yaml
    except ImportError:
        raise Failure("PyYAML is not installed", "install python3-yaml, a dependency of netplan.io") from None
    return yaml


def load(text: str, path: str) -> Any:
    """Return the first YAML document of a file as a node, None if it is empty; raise Failure for invalid YAML.

    netplan reads the first document only.
    """
    yaml = _yaml()
    try:
        return next(iter(yaml.compose_all(text, Loader=yaml.SafeLoader)), None)
    except yaml.YAMLError as error:
        line = getattr(getattr(error, "problem_mark", None), "line", 0) + 1
        raise Failure(f"{path} line {line} is invalid YAML: {getattr(error, 'problem', error)}", "correct it") from None


def value(node: Any, *keys: str) -> Any:
    """Return the node below a path of keys, None if there is none."""
    for key in keys:
        found = [item for name, item in getattr(node, "value", ()) if name.value == key] if _mapping(node) else []
        if not found:
            return None
        node = found[-1]
    return node


def _mapping(node: Any) -> bool:
    return getattr(node, "id", "") == "mapping"


def _check_duplicates(node: Any, path: str, way: list[str]) -> None:
    """Raise Failure for a duplicate key on the path `way` to a definition, or inside the definition.

    netplan merges duplicates, whereas `value` returns only the last.
    """
    seen: set[str] = set()
    for key, item in _pairs(node):
        if way and key.value != way[0]:
            continue
        if key.value in seen:
            line = key.start_mark.line + 1
            raise Failure(f"{path} line {line}: `{key.value}` is a duplicate key", "merge the two entries")
        seen.add(key.value)
        _check_duplicates(item, path, way[1:])
    if not way:
        for item in _items(node):
            _check_duplicates(item, path, [])


def _items(node: Any) -> list[Any]:
    return node.value if getattr(node, "id", "") == "sequence" else []


def _pairs(node: Any) -> list[tuple[Any, Any]]:
    """Return the keys and values of a mapping; nothing for any other node."""
    return list(node.value) if _mapping(node) else []


def _drop(node: Any, key: str) -> None:
    node.value = [(name, item) for name, item in node.value if name.value != key]


def _keep(node: Any, key: str, items: list[Any]) -> None:
    """Set the list `key` of a mapping to `items`; without items, remove the key."""
    value(node, key).value = items
    if not items:
        _drop(node, key)


def _text(node: Any) -> str:
    """Return a scalar's text, or the address of an address entry with options."""
    return node.value[0][0].value if _mapping(node) and node.value else str(node.value)


def _entry(route: Any) -> dict[str, str]:
    return {name.value: item.value for name, item in route.value} if _mapping(route) else {}


def _is_default(entry: dict[str, str], path: str) -> bool:
    """Return whether a route is IPv4's default route in the main table."""
    if entry.get("to") not in ("default", "0.0.0.0/0") or entry.get("table", "254") != "254" or "from" in entry:
        return False
    if entry.get("type", "unicast") != "unicast" or ip_version(entry.get("via", "")) == 6:
        return False
    if not entry.get("via"):
        raise Failure(
            f"{path} has a default route without `via`, which would conflict with the new route", CONFLICT_HINT
        )
    extra = sorted(set(entry) - _CARRIED - {"to", "via", "table", "type"})
    if extra:
        raise Failure(f"{path}: `{extra[0]}` of the default route would be lost", CONFLICT_HINT)
    return True


class Definition:
    """One interface's definition across all files. `texts`: path -> text of the existing files, in name order."""

    def __init__(self, texts: dict[str, str], kind: str, name: str):
        self.kind = kind
        self.name = name
        self.texts = texts
        self.roots = {path: load(text, path) for path, text in texts.items()}
        self.nodes = {}
        for path, root in self.roots.items():
            _check_duplicates(root, path, ["network", kind, name])
            parent = value(root, "network", kind)
            node = value(parent, name)
            if _mapping(node):
                # Copy the node: other interfaces may share it through a YAML anchor, and must not change.
                node = copy.deepcopy(node)
                parent.value = [(key, node if key.value == name else old) for key, old in parent.value]
                self.nodes[path] = node

    def scalar(self, *keys: str) -> str:
        """Return the effective (last) value of a key, or "" if no file sets it."""
        found = [value(node, *keys) for node in self.nodes.values()]
        return next((str(node.value) for node in reversed(found) if node is not None), "")

    def matches(self, interface: str, driver: str) -> bool:
        """Return whether `match.name` and `match.driver` select an interface. Both are globs; drivers may be a list."""
        patterns = ["*"]
        for node in self.nodes.values():
            given = value(node, "match", "driver")
            if given is not None:
                patterns = [_text(item) for item in _items(given) or [given]]
        by_name = fnmatchcase(interface, self.scalar("match", "name") or "*")
        return by_name and any(fnmatchcase(driver, pattern) for pattern in patterns)

    def defaults(self) -> list[tuple[str, dict[str, str]]]:
        """Return (path, entry) of each IPv4 default route in the main table."""
        found = []
        for path, node in self.nodes.items():
            if value(node, "gateway4") is not None:
                found.append((path, {"via": _text(value(node, "gateway4"))}))
            found += [(path, entry) for entry in map(_entry, _items(value(node, "routes"))) if _is_default(entry, path)]
        return found


def rewrite(
    texts: dict[str, str], kind: str, name: str, config: InterfaceConfig, drivers: dict[str, str], own: str = ""
) -> NetplanEdit:
    """Return the edits that give the definition `name` the static address.

    :param texts: path -> text of the existing files, in the order netplan reads them
    :param drivers: interface -> kernel driver ("" for a virtual interface), for all interfaces of the board
    :param own: the current text of our file
    :raises Failure: with the file and key of a setting that can be neither preserved nor replaced
    """
    definition = Definition(texts, kind, name)
    _check_single_interface(definition, config.interface, drivers)
    _check_wifi_mode(definition)
    defaults = definition.defaults()
    gateways = {entry["via"] for _, entry in defaults}
    if len(gateways) > 1:
        where = ", ".join(sorted({f"{entry['via']} in {path}" for path, entry in defaults}))
        raise Failure(f"{name} has several default routes ({where})", CONFLICT_HINT)
    routes_disabled = definition.scalar("dhcp4-overrides", "use-routes").lower() in _NO
    if routes_disabled and definition.scalar("dhcp4").lower() in _YES and not defaults:
        raise Failure(f"dhcp4-overrides.use-routes of {name} disables its default route", CONFLICT_HINT)
    previous = copy.deepcopy(value(load(own, "our file"), "network", kind, name)) if own else None
    result = NetplanEdit(own=_own(definition, config, defaults, previous))
    if previous is not None:
        result.removed |= _clear(previous, "our file", config, set(), every=True)
    for path, node in definition.nodes.items():
        result.removed |= _clear(node, path, config, gateways)
    if config.wifi:
        _set_wifi_key(definition, config.wifi)
    for path, node in definition.nodes.items():
        _check_references(node, path, result.removed)
        new = _yaml().serialize(definition.roots[path], Dumper=_yaml().SafeDumper, width=1000, allow_unicode=True)
        original = load(texts[path], path)
        if new != _yaml().serialize(original, Dumper=_yaml().SafeDumper, width=1000, allow_unicode=True):
            if len(list(_yaml().compose_all(texts[path], Loader=_yaml().SafeLoader))) > 1:
                raise Failure(
                    f"{path} has several YAML documents, but netplan reads only the first", "remove the others"
                )
            result.changed[path] = new
    return result


def _check_single_interface(definition: Definition, interface: str, drivers: dict[str, str]) -> None:
    """Raise Failure if the definition also matches another interface, which would get the same address.

    A pattern that matches a single port is kept, so that the address survives a kernel that renames eth0 to end0.
    """
    paths = [path for path, node in definition.nodes.items() if value(node, "match") is not None]
    if not paths or definition.scalar("set-name") == interface or definition.scalar("match", "macaddress"):
        return
    # Docker's interfaces count although they may not exist yet.
    candidates = {"docker0": "", "veth0": "", **drivers}
    others = [name for name, driver in candidates.items() if name != interface and definition.matches(name, driver)]
    if not others:
        return
    # networkd uses the first matching file in name order. With these names, the copies keep their precedence over other
    # definitions of the same ports, such as those without DHCP in Armbian's 20-eth-fixed-mac.yaml.
    edits = [f"keep {definition.name} with `match: {{name: {interface}}}`"]
    edits += [
        f"add a copy {definition.name}_{name} with `match: {{name: {name}}}`" for name in others if candidates[name]
    ]
    cause = f"the netplan definition {definition.name} matches {', '.join(others)} as well as {interface}"
    raise Failure(cause, f"in {paths[-1]}, {', '.join(edits)}, then run the same command again")


def _check_wifi_mode(definition: Definition) -> None:
    """Raise Failure if the interface is not a Wi-Fi client, for example an access point."""
    for path, node in definition.nodes.items():
        points = value(node, "access-points")
        for name, point in _pairs(points):
            mode = value(point, "mode")
            if mode is not None and mode.value != "infrastructure":
                cause = f"{path}: {definition.name} has mode={mode.value} in {name.value}, so it is not a Wi-Fi client"
                raise Failure(cause, CONFLICT_HINT)


def _clear(node: Any, path: str, config: InterfaceConfig, gateways: set[str], every: bool = False) -> set[str]:
    """Remove and return the values that netplan would merge with ours. With `every`, remove all addresses."""
    removed = set()
    addresses = value(node, "addresses")
    if addresses is not None:
        left = [item for item in _items(addresses) if not every and not is_replaced(_text(item), config, gateways)]
        removed |= {_text(item) for item in _items(addresses)} - {_text(item) for item in left}
        _keep(node, "addresses", left)
    if value(node, "gateway4") is not None:
        removed.add(_text(value(node, "gateway4")))
        _drop(node, "gateway4")
    if value(node, "nameservers", "addresses") is not None:
        servers = value(node, "nameservers")
        items = _items(value(servers, "addresses"))
        removed |= {_text(item) for item in items if ip_version(_text(item)) != 6}
        _keep(servers, "addresses", [item for item in items if ip_version(_text(item)) == 6])
        if not servers.value:
            _drop(node, "nameservers")
    if value(node, "routes") is not None:
        items = _items(value(node, "routes"))
        left = [item for item in items if not _is_default(_entry(item), path)]
        removed |= {_entry(item)["via"] for item in items if item not in left}
        _keep(node, "routes", left)
    return removed


def _check_references(node: Any, path: str, removed: set[str]) -> None:
    """Raise Failure if a remaining route or rule refers to a removed address."""
    hosts = {item.partition("/")[0] for item in removed if "/" in item}
    for keys in ("routes", "routing-policy"):
        for rule in _items(value(node, keys)):
            for key, found in _entry(rule).items():
                if key in ("from", "to") and str(found).partition("/")[0] in hosts:
                    cause = f"{path}: `{key}: {found}` in {keys} refers to the old address"
                    raise Failure(cause, "update or remove the rule")


def _set_wifi_key(definition: Definition, wifi: WifiSettings) -> None:
    """Set the Wi-Fi key in the existing access point definition, because netplan rejects a second definition."""
    for path, node in definition.nodes.items():
        point = value(node, "access-points", wifi.ssid)
        if point is None:
            continue
        management = value(point, "auth", "key-management")
        if management is not None and management.value != "psk":
            cause = f"{path}: access point {wifi.ssid} has `key-management: {management.value}`"
            raise Failure(cause, WIFI_HINT)
        for keys in (("password",), ("auth", "password")):
            found = value(point, *keys)
            if found is not None:
                if wifi.psk not in (found.value, derive_psk(found.value, wifi.ssid)):
                    found.value = wifi.psk
                    found.style = '"'
                    found.tag = "tag:yaml.org,2002:str"
                return
        if not _mapping(point):
            raise Failure(f"{path}: access point {wifi.ssid} is not a mapping", "write `{}` for an open network")
        point.value.append((_scalar("password"), _scalar(wifi.psk)))
        return


def _scalar(text: str) -> Any:
    return _yaml().ScalarNode("tag:yaml.org,2002:str", text, style='"')


def _own(
    definition: Definition, config: InterfaceConfig, defaults: list[tuple[str, dict[str, str]]], before: Any
) -> str:
    """Return the text of our file. It holds only the overrides; netplan merges the rest from the existing files."""
    kind = definition.kind
    name = definition.name
    carried = _options(definition, defaults, before)
    route = {"to": "0.0.0.0/0", "via": config.gateway, **carried}  # "default" is not known to netplan before 0.103
    # JSON is valid YAML, so json.dumps does the quoting.
    lines = [
        MARK,
        "network:",
        "  version: 2",
        f"  {kind}:",
        f"    {json.dumps(name)}:",
        "      dhcp4: false",
        f"      addresses: {json.dumps([config.cidr])}",
        f"      routes: {json.dumps([route])}",
        f"      nameservers: {json.dumps({'addresses': list(config.dns)})}",
    ]
    wifi = config.wifi or _wifi(before)
    if wifi.country:
        lines.append(f"      regulatory-domain: {json.dumps(wifi.country)}")
    if wifi.ssid and not any(value(node, "access-points", wifi.ssid) for node in definition.nodes.values()):
        lines += [
            "      access-points:",
            f"        {json.dumps(wifi.ssid, ensure_ascii=False)}:",
            f"          password: {json.dumps(wifi.psk)}",
            "          hidden: true",  # also connects to a network that broadcasts its SSID
        ]
    return "\n".join(lines) + "\n"


def _wifi(before: Any) -> WifiSettings:
    """Return the wireless settings in our current file; missing values are empty."""
    country = value(before, "regulatory-domain")
    points = value(before, "access-points")
    ssid, point = points.value[0] if _mapping(points) and points.value else (None, None)
    return WifiSettings(ssid.value if ssid else "", _entry(point).get("password", ""), country.value if country else "")


def _options(definition: Definition, defaults: list[tuple[str, dict[str, str]]], before: Any) -> dict[str, int | bool]:
    """Return the default route's options: from the existing route, else the DHCP metric, else our current file."""
    if defaults:
        found = {key: item for _, entry in defaults for key, item in entry.items() if key in _CARRIED}
    elif before is None:
        metric = definition.scalar("dhcp4-overrides", "route-metric")
        found = {"metric": metric} if metric else {}
    else:
        found = {key: item for key, item in _entry(next(iter(_items(value(before, "routes"))), None)).items()
                 if key in _CARRIED}  # fmt: skip
    return {key: int(item) if item.isdigit() else item.lower() in _YES for key, item in sorted(found.items())}
