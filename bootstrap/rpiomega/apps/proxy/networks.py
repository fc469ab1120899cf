"""Which projects still need the network of a proxy that the ingress has replaced."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence

from rpiomega.apps.proxy.container import ProjectService, Unreadable

_CONFIGURATION_FILES = ("*.conf", "*.cfg", "*.env", "*.ini", "*.json", "*.php", "*.toml", "*.xml", "*.y*ml")
_HOST_KEY = r"""(host|server|broker|addr|url|uri|endpoint|connection)\w*["']?\s*(=>|[:=>,\s])\s*["']?"""


def remaining_uses(network: str, containers: Sequence[ProjectService]) -> dict[str, str]:
    """Return {project: why it needs to stay on a network}, for these containers, of which none is the proxy."""
    members = [container for container in containers if network in container.networks]
    uses = {}
    for client in members:
        if client.fixed_addresses:
            uses[client.project.name] = f"{client} has a fixed address"
        own = {name for item in containers if item.project is client.project for name in item.dns_names}
        servers = {name: item for item in members for name in item.dns_names - own}
        for name in _mentioned(client, servers):
            reason = f"{client} refers to {name}"
            uses.setdefault(client.project.name, reason)
            uses.setdefault(servers[name].project.name, reason)
    return uses


def _mentioned(client: ProjectService, names: Collection[str]) -> Iterator[str]:
    """Yield the names that a container's variables, command or configuration files use as a host."""
    if not names:
        return
    values = [*client.environment.values(), *(client.service.get("command") or [])]
    values += [link.partition(":")[0] for link in client.service.get("external_links", [])]
    text = "\n".join([*values, *(f"{key}={value}" for key, value in client.environment.items()), *_files(client)])
    for name in sorted(names):
        host = re.escape(name)
        pattern = rf"(//|@|{_HOST_KEY}){host}(?![\w.-])|(?<![\w./-]){host}:[0-9]{{2,5}}\b"
        if name in values or re.search(pattern, text, re.IGNORECASE):
            yield name


def _files(container: ProjectService) -> Iterator[str]:
    """Yield the mounted files, and the configuration files at the top of each mounted directory."""
    yield from container.copied.values()
    for target in container.mounts:
        for pattern in (target, *(f"{target}/{name}" for name in _CONFIGURATION_FILES)):
            try:
                yield from container.read(pattern).values()
            except Unreadable:
                continue
