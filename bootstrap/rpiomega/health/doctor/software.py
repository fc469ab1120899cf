"""Findings about Docker, Salt, and other software that conflicts with them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from omega.core import engine_fit
from rpiomega.health.finding import Finding
from rpiomega.site import Node, Site

# Key of daemon.json -> ID of its check, if that is not docker-KEY.
CHECK_IDS = {"firewall-backend": "docker-firewall"}


def docker(node: str, facts: dict[str, Any], swarm: bool) -> Iterator[Finding]:
    """Check that Docker responds, has valid settings, and can run a swarm. A board without Docker passes."""
    engine = facts["docker"]
    daemon, info = engine["daemon"], engine["info"]
    if "error" in daemon:
        message = f"cannot read /etc/docker/daemon.json: {daemon['error']}"
        yield Finding(node, "docker", "error", message, "sudo dockerd --validate --config-file /etc/docker/daemon.json")
    elif engine.get("message") or (engine["installed"] and not info):
        message = f"Docker is not responding: {engine.get('message', 'no socket at /run/docker.sock')}"
        yield Finding(node, "docker", "error", message, "systemctl status docker; journalctl -u docker -n 30")
    for key, impact, hint in engine_fit.problems(daemon, info, swarm):
        setting = f"daemon.json sets {key}" if key in daemon else f"Docker runs with {key}"
        where = "see docker.daemon in the site file, /etc/docker/daemon.json and `systemctl cat docker`"
        yield Finding(node, CHECK_IDS.get(key, f"docker-{key}"), "error", f"{setting}: {impact}", f"{hint}; {where}")
    if ["driver-type", "io.containerd.snapshotter.v1"] in (info.get("DriverStatus") or []):
        message = "Docker stores its images in /var/lib/containerd, outside its data root"
        hint = "docker.data_root with move_data moves them, too (docs/reference/states.md)"
        yield Finding(node, "docker-images", "note", message, hint)
    yield from _swarm(node, engine["swarm"])


def _swarm(node: str, swarm: dict[str, Any]) -> Iterator[Finding]:
    state = swarm.get("state", "inactive")
    if state in ("error", "locked", "pending"):
        detail = f": {swarm['error']}" if swarm["error"] else ""
        hint = "journalctl -u docker -n 50; sudo salt-call state.apply"
        if state == "locked":
            hint = "sudo docker swarm unlock"
        yield Finding(node, "swarm", "error", f"the swarm state is {state}{detail}", hint)


def conflicts(node: Node, facts: dict[str, Any], site: Site) -> Iterator[Finding]:
    """Check that no other software competes for the board's ports, firewall rules and containers."""
    name, installed = node.name, facts["leftovers"]
    packages, services = installed["packages"], installed["services"]
    for program in installed["software"]:
        message = f"{program} is installed, and competes for ports, iptables rules and containers"
        yield Finding(name, "leftover", "warning", message, f"uninstall {program}, or use a fresh SD card")
    if {"docker.io", "docker-ce"} <= set(packages):
        message = "docker.io and docker-ce are both installed"
        yield Finding(name, "two-dockers", "error", message, "sudo apt-get remove docker.io")
    if "podman-docker" in packages:
        message = "podman-docker is installed, and replaces the `docker` command"
        yield Finding(name, "two-dockers", "error", message, "sudo apt-get remove podman-docker")
    if "salt-minion" in packages and installed["pip_salt"]:
        message = "Salt is installed twice: as a package and in /opt/rpiomega/salt"
        yield Finding(name, "two-salts", "error", message, "set salt.source in the site file, and remove the other one")
    if "consul" in services or "consul" in packages:
        message = "another Consul is installed, and competes for ports 8300 to 8302 and 8500"
        yield Finding(name, "two-consuls", "warning", message, "sudo systemctl disable --now consul")
    if node is not site.master and services.get("salt-master") == "active":
        message = f"salt-master is running, but the site's master is {site.master.name}"
        yield Finding(name, "two-masters", "warning", message, "sudo systemctl disable --now salt-master")
    for firewall in facts["kernel"]["firewall"]:
        message = f"{firewall} is active, and may conflict with Docker's rules"
        yield Finding(name, "firewall", "note", message, "allow each port that the `port` check reports as blocked")


def salt(node: Node, facts: dict[str, Any], site: Site) -> Iterator[Finding]:
    """Check that the minion, if there is one, is running and belongs to this site."""
    name, minion = node.name, facts["identity"]["salt"]
    if not minion["minion"]:
        return
    bootstrap = f"rpiomega bootstrap {name}"
    if minion.get("id") and minion["id"] != name:
        yield Finding(name, "minion-id", "error", f"the minion ID is {minion['id']}{_set_in(minion, 'id')}", bootstrap)
    master = minion.get("master", "")
    if master and master not in (site.master.address, "127.0.0.1", "localhost", site.master.name):
        message = f"the minion's master is {master}{_set_in(minion, 'master')}, not {site.master.address}"
        yield Finding(name, "minion-master", "error", message, f"{bootstrap} --new-master")
    if minion.get("file_client") == "local":
        message = f"the minion is masterless: file_client is local{_set_in(minion, 'file_client')}"
        yield Finding(name, "minion-masterless", "error", message, bootstrap)
    state = facts["leftovers"]["services"].get("salt-minion")
    if state not in (None, "active", "activating"):
        hint = f"{bootstrap}; journalctl -u salt-minion -n 30"
        yield Finding(name, "minion", "error", f"salt-minion is {state}", hint)


def _set_in(minion: dict[str, Any], key: str) -> str:
    """Return the file that sets a minion option, in parentheses; "" if it is unknown."""
    file = minion.get(f"{key}_file")
    return f" ({file})" if file else ""
