"""Says what the owner already runs on a board, and what of that is in the cluster's way. Changes nothing."""

from __future__ import annotations

import ipaddress
import shlex
from collections.abc import Iterable, Iterator

from omega.cluster.workload import SCRIPT, Workload, parse
from omega.system import routes
from rpiomega.apps.project import node_ports
from rpiomega.setup.scan.run import SshLogin, run_script
from rpiomega.site import Site, SiteNode, checks

# Docker's sockets stand for published ports, or for a swarm. The states take the others over, as after a reset.
_IGNORED_PROGRAMS = ("dockerd", "containerd", "docker-proxy", "sshd", "apt-cacher-ng", "docker-registry")
_SPARE_POOL = "10.127.0.0/16"


def probe(login: SshLogin, node: SiteNode) -> Workload:
    """Return what runs on a board before its bootstrap; nothing if the owner's key does not admit to it."""
    script = shlex.quote(SCRIPT)
    command = f"sudo -n sh -c {script} 2>/dev/null || sh -c {script}"
    result = run_script(node.host or node.address, login, command)
    try:
        return parse(result.stdout if result else "")
    except ValueError, KeyError, TypeError, AttributeError:  # `up` reads it again
        return Workload()


def describe(site: Site, node: SiteNode, workload: Workload) -> list[str]:
    """Return the lines about a board's containers and ports; none for a board without containers."""
    if not workload.containers:
        return []
    projects = sorted({container.project for container in workload.containers if container.project})
    others = [container.name for container in workload.containers if not container.project]
    temporary = [container.name for container in workload.containers if container.is_temporary]
    lines = [f"{node.name} already runs containers. They keep running, except for a restart of Docker or the board."]
    if projects:
        lines.append(f"  Compose projects: {', '.join(projects)}")
    if others:
        lines.append(f"  other containers: {', '.join(others)}")
    if ports := taken_ports(workload):
        listed = [f"{port.removesuffix('/tcp')} ({holder})" for port, holder in ports.items()]
        lines.append(f"  taken ports: {', '.join(listed)}")
    if temporary:
        lines.append(f"  warning: that restart ends those that were started with --rm: {', '.join(temporary)}")
    if site.network.manage and node.host and node.host != node.address:
        lines.append(f"  warning: their address changes from {node.host} to {node.address}")
    if projects:
        lines.append(f"  to move them into the cluster afterwards: rpiomega import {site.users.admin}@{node.address}")
    return lines


def taken_ports(workload: Workload) -> dict[str, str]:
    """Return {a port such as "80/tcp": the project, container or program that has it}, ordered by number."""
    holders = {}
    for listener in workload.listeners:
        if listener.program and not listener.program.startswith(_IGNORED_PROGRAMS):
            holders[f"{listener.port}/tcp"] = listener.program
    for container in workload.containers:
        holders |= dict.fromkeys(container.ports, container.project or container.name)
    return {port: holders[port] for port in sorted(holders, key=lambda port: (len(port), port))}


def conflicts(site: Site, node: SiteNode, workload: Workload) -> Iterator[tuple[str, str]]:
    """Yield (cause, hint) for what would make the states fail on a board."""
    needed = node_ports.needed_on(site, node)
    for port, holder in taken_ports(workload).items():
        if port in needed:
            cause = f"the cluster needs port {port} of {node.name} for {needed[port]}, but {holder} has it"
            yield cause, f"give {holder} another port, or stop it"
    if not site.swarm.enabled:
        return
    if workload.has_live_restore and site.docker.daemon.get("live-restore") is not False:
        cause = f"Docker on {node.name} has live-restore, which is incompatible with swarm mode"
        yield cause, "set `docker: {daemon: {live-restore: false}}` in the site file"
    if site.ingress.address and "manager" in node.roles and routes.NETWORK in workload.networks:
        cause = f"the ingress needs the name of the Docker network {routes.NETWORK} on {node.name}"
        yield cause, "give that network another name in your Compose files, start them again, and remove it"
    for subnet in workload.subnets:
        if _overlaps_swarm(site, subnet):
            cause = f"the Docker network {subnet} on {node.name} overlaps the swarm's address pool"
            fix = f"set `swarm: {{default_addr_pool: [{_SPARE_POOL}]}}` in the site file"
            own = f"`ip route show {subnet}` has its ID after br-: give it another `subnet` in its Compose file"
            yield cause, f"{own}, and run `docker compose down` and `up -d`; or before the swarm is created, {fix}"


def spare_pool_setting(site: Site, workloads: Iterable[Workload]) -> str:
    """Return lines for a new site file if the swarm needs another pool: Docker's tenth network gets the usual one."""
    if not any(_overlaps_swarm(site, subnet) for found in workloads for subnet in found.subnets):
        return ""
    comment = "# A Docker network on a board has the swarm's usual pool."
    return f"  {comment}\n  swarm: {{default_addr_pool: [{_SPARE_POOL}]}}\n"


def _overlaps_swarm(site: Site, subnet: str) -> bool:
    try:
        network = ipaddress.IPv4Network(subnet)
    except ValueError:  # a board may report anything
        return False
    return any(network.overlaps(pool) for pool in checks.address_pools(site))
