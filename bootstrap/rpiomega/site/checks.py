"""Validation rules that involve several keys of the site file."""

from __future__ import annotations

import contextlib
import difflib
import ipaddress
import re
import zoneinfo
from collections.abc import Iterator
from pathlib import Path

from omega.board import authorized_keys
from omega.system import git
from rpiomega.site import checks_backup, checks_ingress, checks_remote, locks
from rpiomega.site.errors import Problem
from rpiomega.site.schema import Site

MINUTES_PER_DAY = 24 * 60
# "This network", multicast and reserved ranges (RFC 6890)
RESERVED_NETWORKS = [ipaddress.ip_network(text) for text in ("0.0.0.0/8", "224.0.0.0/3")]
PACKAGES_PORT = 3142  # cache.packages_port in salt/rpiomega/defaults.yaml


def problems(site: Site, base: Path | None) -> Iterator[Problem]:
    """Yield the problems of a site that has passed schema validation.

    :param base: directory of the site file; None skips the check that referenced files exist
    """
    yield from _roles(site)
    missing = [name for name, node in site.home_nodes.items() if not node.address]
    yield from (Problem(("nodes", name, "address"), "missing", "missing", "add this required key") for name in missing)
    has_lan = bool(site.home_nodes) and not missing
    if has_lan:
        yield from _addresses(site)
    yield from checks_remote.problems(site, ranges(site) if has_lan else {})
    yield from checks_ingress.problems(site, site.lan if has_lan else None)
    if base:
        yield from _files(site, base)
    yield from _pool_sizes(site)
    yield from _admin_keys(site)
    yield from _archive_names(site)
    yield from _upgrades(site)
    yield from checks_backup.problems(site)
    yield from _b2(site)
    yield from _monitoring(site)
    yield from _replication(site)
    yield from _downloads(site)
    if any("master" in node.roles for node in site.nodes.values()):
        yield from _cache(site)


def warnings(site: Site) -> list[str]:
    """Return ``key.path: message`` for each valid setting that is likely to cause trouble."""
    return [
        *_managers(site),
        *_loopback(site),
        *_time_zone(site),
        *pool_warnings(site),
        *_bridge(site),
        *_name_servers(site),
        *site.firewall.warnings(),
    ]


def address_pools(site: Site) -> list[ipaddress.IPv4Network]:
    """Return the ranges from which overlay networks get their subnets. Docker ignores the host bits of a pool."""
    pools = site.swarm.default_addr_pool or [site.default_ranges.overlays]
    return [ipaddress.IPv4Network(pool, strict=False) for pool in pools]


def _pool_sizes(site: Site) -> Iterator[Problem]:
    for pool in address_pools(site):
        if pool.prefixlen > 24:
            cause = f"{pool} is too small: each overlay network takes a /24"
            yield Problem(("swarm", "default_addr_pool"), "range", cause, "use a /16, or remove this key")


def _bridge_ranges(site: Site) -> dict[ipaddress.IPv4Network, str]:
    """Return the ranges of Docker's bridges, each with the key of `docker.daemon` that sets it."""
    pools = site.docker.daemon.get("default-address-pools")
    bases = site.default_ranges.bridges
    if isinstance(pools, list):
        bases = [str(pool.get("base")) for pool in pools if isinstance(pool, dict)]
    keys = dict.fromkeys(bases, "default-address-pools")
    keys[str(site.docker.daemon.get("bip"))] = "bip"
    bridges = {}
    for text, key in keys.items():
        with contextlib.suppress(ValueError):  # not set, IPv6, or left to dockerd's validation
            bridges[ipaddress.IPv4Network(text, strict=False)] = key
    return bridges


def _outside_ranges(site: Site) -> dict[ipaddress.IPv4Network, str]:
    """Return the ranges that containers must be able to reach, each with its description."""
    name_servers = {ipaddress.IPv4Network(address): "the name server" for address in site.network.dns}
    return {site.lan: "the LAN"} | name_servers


def ranges(site: Site) -> dict[ipaddress.IPv4Network, str]:
    """Return the address ranges that the nodes at home use, each with its description."""
    pools = dict.fromkeys(address_pools(site), "the swarm's address pool")
    return dict.fromkeys(_bridge_ranges(site), "Docker's bridge network") | pools | {site.lan: "the LAN"}


def pool_warnings(site: Site) -> list[str]:
    """Return a warning if overlay networks may hide addresses that containers need, otherwise []."""
    in_use = _outside_ranges(site) | dict.fromkeys(_bridge_ranges(site), "Docker's bridge network")
    warnings = [
        f"swarm.default_addr_pool: the address pool {pool} overlaps {name} {network}, which containers may then not "
        "reach; set this key to an unused range before the swarm is created (`rpiomega help states address-ranges`)"
        for pool in address_pools(site)
        for network, name in in_use.items()
        if pool.overlaps(network)
    ]
    return warnings[:1] if site.swarm.enabled else []


def _bridge(site: Site) -> Iterator[str]:
    """Warn if a bridge may hide the LAN. Docker avoids only the routes that exist when it creates the bridge."""
    for bridge, key in _bridge_ranges(site).items():
        for network, name in _outside_ranges(site).items():
            if bridge.overlaps(network):
                yield f"docker.daemon.{key}: {bridge} overlaps {name}, which can cut the nodes off; set another range"
                break


def _time_zone(site: Site) -> Iterator[str]:
    """Warn about an unknown time zone. This is not an error, because the boards may have newer zone data."""
    name = site.system.timezone
    known = zoneinfo.available_timezones()
    if name and known and name not in known:
        close = difflib.get_close_matches(name, known, 1)
        suggestion = f"; did you mean {close[0]}?" if close else ""
        yield f"system.timezone: unknown time zone {name}{suggestion}"


def _managers(site: Site) -> Iterator[str]:
    count = len(site.managers)
    if site.swarm.enabled and count % 2 == 0:
        yield f"nodes: {count} managers tolerate no more failures than {count - 1}; use 1, 3 or 5"
    elif site.swarm.enabled and count > 7:
        yield f"nodes: {count} managers slow down every swarm update; use 3 or 5, at most 7"


def _replication(site: Site) -> Iterator[Problem]:
    """Two managers only get the warning of `_managers`: the eviction of one of three must leave a valid file."""
    size = site.replication.size
    key = ("replication", "size")
    if size and not (site.swarm.enabled and len(site.managers) > 1):
        yield Problem(
            key, "conflict", "replication needs a swarm with three managers", "add managers, or remove this key"
        )
    elif size and int(size[:-1]) * 1024 ** "KMG".index(size[-1]) < 512 * 1024:
        yield Problem(key, "range", f"{size} is too small for a pool", "use at least 512M")


def _loopback(site: Site) -> Iterator[str]:
    for name, node in site.nodes.items():
        if ipaddress.ip_address(node.address).is_loopback:
            yield f"nodes.{name}.address: {node.address} is a loopback address; use an address in your network"


def _name_servers(site: Site) -> Iterator[str]:
    own = {site.ingress.address, *(node.address for node in site.nodes.values())}
    if site.network.dns and own.issuperset(site.network.dns):
        yield (
            "network.dns: all name servers run on the cluster, which could then not pull an image to repair them; "
            "use your router or a public server (`rpiomega help popular-apps pi-hole-for-dns-and-dhcp`)"
        )


def _normalize_host(host: str) -> str:
    """Return the canonical spelling of a host name or address (RFC 4343, RFC 5952)."""
    address, _, zone = host.partition("%")
    try:
        return ipaddress.ip_address(address).compressed + (f"%{zone}" if zone else "")
    except ValueError:
        return host.lower().rstrip(".")


def _roles(site: Site) -> Iterator[Problem]:
    masters = [name for name, node in site.nodes.items() if "master" in node.roles]
    hint = "assign the role to exactly one node"
    if not masters:
        yield Problem(("nodes",), "no_master", "no node has the role master", hint)
    for name in masters[1:]:
        yield Problem(("nodes", name, "roles"), "second_master", f"{masters[0]} is already the master", hint)
    for name, node in site.nodes.items():
        key = ("nodes", name, "roles")
        if {"manager", "worker"} <= set(node.roles):
            yield Problem(key, "swarm_role", "manager and worker are mutually exclusive", "remove one of them")
        elif not {"manager", "worker"} & set(node.roles):
            yield Problem(key, "swarm_role", "no swarm role", "add manager or worker")
        if len(set(node.roles)) < len(node.roles):
            yield Problem(key, "duplicate", "duplicate role", "list each role once")
    if not site.managers:
        yield Problem(("nodes",), "no_manager", "no node has the role manager", "assign the role to 1, 3 or 5 nodes")


def _addresses(site: Site) -> Iterator[Problem]:
    owners: dict[str, str] = {}  # address -> node
    destinations: dict[str, str] = {}  # current SSH destination -> node
    first = next(iter(site.home_nodes.values()))
    network = site.lan
    usable = f"use an address from {network[1]} to {network[-2]}"
    for name, node in site.home_nodes.items():
        if name == "localhost":
            yield Problem(("nodes", name), "reserved", "localhost is a reserved name", "rename the node")
        key = ("nodes", name, "address")
        address = ipaddress.ip_address(node.address)
        if node.address in owners:
            cause = f"{address} is already the address of {owners[node.address]}"
            yield Problem(key, "duplicate", cause, "choose another address")
        elif node.address == site.network.gateway:
            yield Problem(key, "conflict", f"{address} is network.gateway", "choose another address")
        elif address not in network:
            cause = f"{address} is outside {network}, the network of {first.name}"
            yield Problem(key, "outside_network", cause, f"{usable}, or change network.prefix")
        elif address in (network.network_address, network.broadcast_address):
            yield Problem(key, "reserved", f"{address} is not a host address of {network}", usable)
        elif any(address in reserved for reserved in RESERVED_NETWORKS):
            yield Problem(key, "reserved", f"{address} is in a reserved range", "use an address in your network")
        owners.setdefault(node.address, name)
        destination = _normalize_host(node.host) or node.address
        other = destinations.setdefault(destination, name)
        if other != name and (node.host or destination != site.nodes[other].address):
            key = ("nodes", name, "host" if node.host else "address")
            cause = f"{destination} is also the SSH destination of {other}"
            yield Problem(key, "duplicate", cause, "list the boards' current addresses with `rpiomega scan`")
    yield from _host_conflicts(site, owners)
    gateway = site.network.gateway and ipaddress.ip_address(site.network.gateway)
    if gateway and gateway not in network:
        yield Problem(("network", "gateway"), "outside_network", f"{gateway} is outside the nodes' network", usable)
    elif gateway in (network.network_address, network.broadcast_address):
        yield Problem(("network", "gateway"), "reserved", f"{gateway} is not a host address of {network}", usable)


def _host_conflicts(site: Site, owners: dict[str, str]) -> Iterator[Problem]:
    """Yield a problem for each node whose `host` is the future address or name of another node."""
    for name, node in site.home_nodes.items():
        owner = owners.get(node.host)
        # Routers and mDNS resolve host names under their own domains: pi-2.local, pi-2.lan, pi-2.fritz.box.
        label = node.host.lower().partition(".")[0]
        if not owner and label in site.nodes:
            owner = label
        if owner in (None, name):
            continue
        if node.host in owners:
            cause = f"{node.host} is still in use as the `host` of {name}"
            hint = f"choose another address for {owner} until {name} has moved and its `host` is removed"
            yield Problem(("nodes", owner, "address"), "conflict", cause, hint)
        else:
            cause = f"{node.host} is the name of the node {owner}"
            yield Problem(("nodes", name, "host"), "conflict", cause, f"use the current IP address of {name}")


def _files(site: Site, base: Path) -> Iterator[Problem]:
    required = {
        **site.consul.archives,
        ("users", "identity"): site.users.identity,
        ("sources", "ca_bundle"): site.sources.ca_bundle,
    }
    optional = {
        ("users", "known_hosts"): site.users.known_hosts,
        ("network", "wifi", "secret_file"): site.network.wifi.secret_file if site.network.wifi else "",
    }
    for key, value in (required | optional).items():
        try:
            path = base / Path(value).expanduser()
        except RuntimeError:
            cause = f"{value}: unknown user {value[1:].partition('/')[0]}"
            yield Problem(key, "unknown_user", cause, "write ~/ for your home directory")
            continue
        if not value or key not in required:
            continue
        try:
            path.open("rb").close()
        except FileNotFoundError:
            hint = "paths are relative to the site file"
            if key == ("users", "identity"):
                hint += "; for a new computer or a lost key, see `rpiomega help access admins`"
            yield Problem(key, "not_found", f"{path} does not exist", hint)
        except OSError as error:
            yield Problem(key, "unreadable", f"cannot read {path}: {error.strerror}", "check the path and permissions")


def _admin_keys(site: Site) -> Iterator[Problem]:
    users = site.users
    revoked = {authorized_keys.fingerprint(key) for key in users.revoked_keys}
    for name, keys in (("authorized_keys", users.authorized_keys), ("revoked_keys", users.revoked_keys)):
        for index, key in enumerate(keys):
            path = ("users", name, index)
            fingerprint = authorized_keys.fingerprint(key)
            if not fingerprint:
                yield Problem(path, "format", "the key is damaged", "copy the whole line of its .pub file again")
            elif name == "authorized_keys" and fingerprint in revoked:
                yield Problem(path, "conflict", "the key is also in users.revoked_keys", "delete this line")
    if users.revoked_keys and not users.authorized_keys:
        yield Problem(("users", "revoked_keys"), "last_key", "no key would be left", "add one to users.authorized_keys")


def _archive_names(site: Site) -> Iterator[Problem]:
    """The master keeps all archives in one directory, so different archives need different file names."""
    paths: dict[str, str] = {}  # file name -> path
    for key, path in site.consul.archives.items():
        other = paths.setdefault(Path(path).name, path)
        if other != path:
            yield Problem(key, "duplicate", f"{path} has the same file name as {other}", "rename one of the files")


def _b2(site: Site) -> Iterator[Problem]:
    for name in site.b2.credentials:
        if name != "*" and name not in site.nodes:
            hint = 'use a node\'s name, or "*" for all other nodes'
            yield Problem(("b2", "credentials", name), "unknown_node", f"unknown node {name}", hint)


def _monitoring(site: Site) -> Iterator[Problem]:
    name = site.monitoring.node
    if name and name not in site.home_nodes:
        hint = f"use one of {', '.join(site.home_nodes)}, or remove this key to use the master"
        yield Problem(("monitoring", "node"), "unknown_node", f"{name} is not a node at home", hint)
    if not site.monitoring.history and len(site.backed_up) > 1:
        cause = "without Prometheus, no alert would report the other nodes' backups"
        hint = "remove this key, and set monitoring.node to a node with 130 MB of free memory"
        yield Problem(("monitoring", "history"), "several_nodes", cause, hint)


def _downloads(site: Site) -> Iterator[Problem]:
    """Yield a problem for each download that could not be verified as the site file specifies it."""
    if git.needs_signers(site.formula.remote) and not site.formula.signers:
        yield Problem(("formula", "remote"), "unverified", *git.UNVERIFIED)
    if site.consul.archives and "@" in site.consul.image:
        cause = "an image from consul.archive cannot be found by its digest, which `docker save` omits"
        yield Problem(("consul", "image"), "conflict", cause, "remove the digest: the archive determines the image")
    # With `source: auto`, only the bootstrap knows whether a board needs pip.
    if site.salt.source == "pip" and not locks.salt_version(site.salt.version):
        yield Problem(("salt", "version"), "not_locked", *locks.missing_salt(site.salt.version))


def _upgrades(site: Site) -> Iterator[Problem]:
    count = len(site.nodes)
    gap = site.upgrades.gap
    if site.upgrades.reboot and count * gap > MINUTES_PER_DAY:
        cause = f"{count} nodes at intervals of {gap} minutes take more than a day"
        yield Problem(("upgrades", "gap"), "range", cause, f"use at most {MINUTES_PER_DAY // count}")


def _cache(site: Site) -> Iterator[Problem]:
    if site.cache.packages and _proxy_is_master_cache(site):
        cause = f"the package cache on {site.master.name} would use itself ({site.sources.apt_proxy}) as its proxy"
        yield Problem(("sources", "apt_proxy"), "conflict", cause, "remove this key or cache.packages")
    if site.cache.image and not site.cache.images:
        yield Problem(("cache", "image"), "unused", "the image cache is disabled", "set cache.images: true")


def _proxy_is_master_cache(site: Site) -> bool:
    proxy = re.fullmatch(rf"https?://(?:[^/@]*@)?([^/:]+):{PACKAGES_PORT}(/.*)?", site.sources.apt_proxy)
    master = {site.master.name, f"{site.master.name}.local", site.master.host, site.master.address}
    return proxy is not None and proxy[1] in {*master, "localhost", "127.0.0.1"}
