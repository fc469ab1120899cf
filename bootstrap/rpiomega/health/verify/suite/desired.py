"""The desired settings: the site file merged over the formula's defaults, as salt/rpiomega/map.jinja does."""

import pathlib

import yaml

from omega.board.network import address_ranges
from rpiomega import paths

DEFAULTS = paths.FORMULA / "salt" / "rpiomega"


def merge(base, override):
    """Return `override` merged into `base`: mappings are merged recursively, other values are replaced."""
    mappings = isinstance(base, dict) and isinstance(override, dict)
    return {**base, **{key: merge(base.get(key), value) for key, value in override.items()}} if mappings else override


def read_site(path):
    """Return the merged settings (`omega` in map.jinja), with the defaults filled in for each node."""
    defaults = yaml.safe_load((DEFAULTS / "site.yaml").read_text())
    site_file = yaml.safe_load(pathlib.Path(path).read_text())["rpiomega"]
    formula = yaml.safe_load((DEFAULTS / "defaults.yaml").read_text())
    merged = merge(merge(defaults["site"], formula), site_file)
    merged["nodes"] = {name: merge(defaults["node"], entry) for name, entry in site_file["nodes"].items()}
    master = next(name for name, entry in merged["nodes"].items() if "master" in entry["roles"])
    ranges = address_ranges.for_lan(merged["nodes"][master]["address"])
    merged["swarm"]["default_addr_pool"] = merged["swarm"]["default_addr_pool"] or [ranges.overlays]
    merged["docker"]["bridge_pools"] = ranges.bridges
    if "monitoring" in site_file and not merged["monitoring"]["node"]:
        merged["monitoring"]["node"] = master
    backup = merged["backup"]
    backup["node"] = (backup["node"] or master) if backup["disk"] else ""
    backup["enabled"] = bool(backup["disk"] or backup["bucket"])
    if any(map(is_remote, merged["nodes"].values())):
        from rpiomega.site import instances, load

        members = instances.located(load(pathlib.Path(path), files=False)).nodes
        merged["nodes"] = {name: {**merged["nodes"][name], "address": node.address} for name, node in members.items()}
    return merged


def is_remote(node):
    """Return whether an entry of the site's `nodes` describes a remote node."""
    return bool(node["remote"] or node["cloud"])


def on_node(site, name):
    """Return the settings with the overrides for a node."""
    node = site["nodes"].get(name)
    if node and is_remote(node):
        site = merge(site, site["overrides"]["remote"])
    return merge(site, site["overrides"]["cloud"]) if node and node["cloud"] else site


def docker_settings(site, node):
    """Return Docker's settings on a node (`docker` in map.jinja)."""
    settings = dict(site["docker"])
    if site["cache"]["images"]:
        settings["mirrors"] = [image_cache_url(site), *settings["mirrors"]]
    if node["docker"]["source"] != "site":
        settings["source"] = node["docker"]["source"]
    if node["docker"]["data_root"]:
        settings["data_root"] = node["docker"]["data_root"]
    return settings


def image_cache_url(site):
    """Return the URL of the master's image cache."""
    master = next(entry for entry in site["nodes"].values() if "master" in entry["roles"])
    return f"http://{master['address']}:{site['image_cache']['port']}"
