"""
The names of a swarm's objects, so that `rpiomega rebuild` can say what is lost even if the swarm cannot be read.

A stopped dockerd leaves no container of a task, and the Raft log is encrypted. So each manager saves a list.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable
from dataclasses import asdict, dataclass
from typing import Any

from omega.system import dockerd, files, routes, schema
from omega.system.schema import Name

FILE = "swarm/rpiomega-objects.json"  # in Docker's data root, where it shares the fate of the state that it describes
GIVEN = "rpiomega.given"  # omega.cluster.swarm.nodes.labels.GIVEN


@dataclass(frozen=True)
class SwarmObject:
    """A service, secret, config, network or node label. `stack`: the name of its stack, if it has one."""

    kind: Name
    name: str
    stack: str = ""


def collect(listed: Callable[[str], list[dict[str, Any]]]) -> list[SwarmObject]:
    """
    Return a swarm's objects, without the networks and labels that rpiomega creates by itself.

    :param listed: returns the Engine API's list of a kind, such as "services"
    """
    found = []
    for kind in ("service", "secret", "config"):
        found += [SwarmObject(kind, item["Spec"]["Name"], _stack_of(item["Spec"])) for item in listed(f"{kind}s")]
    for network in listed("networks"):
        is_own = network["Name"] == routes.APPS_NETWORK or network["Name"].startswith(routes.STACK_NETWORK_PREFIX)
        if network["Scope"] == "swarm" and not (network["Ingress"] or is_own):
            found.append(SwarmObject("network", network["Name"], _stack_of(network)))
    for node in listed("nodes"):
        labels = node["Spec"].get("Labels") or {}
        hostname = (node.get("Description") or {}).get("Hostname") or node["ID"]
        for key, value in labels.items():
            if not (key.startswith("rpiomega.") or key in labels.get(GIVEN, "").split()):
                found.append(SwarmObject("label", f"{key}={value} of {hostname}"))
    return sorted(found, key=lambda item: (item.kind, item.name))


def _stack_of(spec: dict[str, Any]) -> str:
    return str((spec.get("Labels") or {}).get(dockerd.STACK_NAME, ""))


def save(data_root: str, objects: list[SwarmObject]) -> None:
    """Write the list if it has changed. A full card is no error: the list only serves a message."""
    if objects != load(data_root):
        with contextlib.suppress(OSError):
            files.write(f"{data_root}/{FILE}", json.dumps([asdict(item) for item in objects]), 0o600)


def load(data_root: str) -> list[SwarmObject]:
    """Return the saved list; an empty one if there is none, or if it is damaged."""
    try:
        return list(schema.decode(list[SwarmObject], json.loads(files.read(f"{data_root}/{FILE}") or "[]"), FILE))
    except (OSError, ValueError):
        return []
