"""Selects the packages that `rpiomega up` installs together with Salt: see `omega.board.salt.preinstall`.

The names are the formula's. tests/modules/states/test_preinstalled_packages.py compares the selection with the states.
"""

from __future__ import annotations

from typing import Any

from omega.board.salt.preinstall import DropIn, Preinstall, VendorDocker
from omega.repository import restic_release
from rpiomega import paths
from rpiomega.site import Site, SiteNode, formula_defaults

UNUSED_UNIT = paths.FORMULA / "salt/packages/files/unused-unit.conf"
IDLE_UPGRADES = paths.FORMULA / "salt/upgrades/files/preinstalled.conf"


def preinstall(site: Site, node: SiteNode) -> Preinstall | None:
    """Return the packages that the states will install on a node, or None if they have to wait for the states."""
    # The site's package cache is set up by a state, and a remote node has other settings than the site's.
    if site.cache.packages or node.is_remote:
        return None
    defaults = formula_defaults.read()
    names = list(defaults["packages"]["development"])
    for group in _groups(site, node):
        names += defaults["packages"]["groups"][group]
    # The owner expects the daemons of the site's own packages to start.
    requested = site.packages.extra + node.packages
    for role in node.roles:
        requested += site.packages.roles.get(role, [])
    packages = {name: "" for name in names if name not in requested}
    if site.backup.enabled:
        packages["restic"] = ".".join(map(str, restic_release.OLDEST))
    drop_ins = {name: drop_in for name, drop_in in _drop_ins(defaults).items() if name in packages}
    return Preinstall(packages, drop_ins, _docker(site, node, defaults))


def _drop_ins(defaults: dict[str, Any]) -> dict[str, DropIn]:
    """Return {package: its drop-in} for all packages that need one."""
    drop_ins = {}
    for name in defaults["packages"]["unused_units"]:
        path = f"/etc/systemd/system/{name}.service.d/rpiomega.conf"
        drop_ins[name] = DropIn(path, UNUSED_UNIT.read_text(encoding="utf-8"))
    for name in defaults["packages"]["groups"]["upgrades"]:
        drop_ins[name] = DropIn(defaults["upgrades"]["config"], IDLE_UPGRADES.read_text(encoding="utf-8"))
    return drop_ins


def _groups(site: Site, node: SiteNode) -> list[str]:
    """Return the keys of `packages.groups` in the formula's defaults that a node needs."""
    has_swarm = site.swarm.enabled
    has_ingress = has_swarm and bool(site.ingress.address)
    is_manager = "manager" in node.roles
    is_monitor = node.name == site.monitoring_node
    is_needed = {
        "haproxy": has_swarm,
        "resolver": has_ingress and site.firewall.enabled,
        "keepalived": has_ingress and is_manager,
        "names": has_ingress and is_manager,
        "dashboard": has_ingress and is_manager,
        "replication": has_swarm and is_manager and bool(site.replication.size),
        "rest_server": node.name == site.backup_node,
        "upgrades": site.upgrades.security,
        "exporter": bool(site.history_node),
        "prometheus": node.name == site.history_node,
        "history": node.name == site.history_node,
        "alertmanager": bool(site.monitoring.receivers) and (is_monitor or node.name == site.monitoring_deputy),
    }
    return [group for group in is_needed if is_needed[group]]


def _docker(site: Site, node: SiteNode, defaults: dict[str, Any]) -> VendorDocker | None:
    source = site.docker.source if node.docker.source == "site" else node.docker.source
    if source != "vendor":
        return None
    settings = defaults["docker"]
    repository = site.docker.repository
    packages = list(settings["packages"]["vendor"])
    if site.swarm.enabled:
        packages.append(defaults["apps"]["compose"]["vendor"])
    return VendorDocker(
        uris={codename: f"{repository.uri}/{folder}" for codename, folder in settings["repository_of"].items()},
        key_url=repository.key_url,
        fingerprint=repository.fingerprint,
        also=settings["vendor_places"],
        packages=packages,
        conflicting=settings["packages"]["conflicting"]["vendor"],
        version=site.docker.version,
    )
