"""What a deployment would change: the specs that the docker CLI would send, compared with those the swarm has. Pure.

The engine completes a spec it is given (measured with engine 20.10 and CLIs 20.10 and 28.2): the defaults below, IDs in
place of networks' names, empty values left out. Both sides are brought into that form before they are compared.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING, Any

from omega.core import dockerd
from omega.core.constraints import constraints_of
from omega.core.mask import HIDDEN, masked
from omega.docker import marks
from omega.swarm import maintenance
from omega.swarm.api import Engine, SwarmError

if TYPE_CHECKING:
    from omega.swarm.stack.proxy import Noted

_SORTED = ("Aliases", "CapabilityAdd", "CapabilityDrop", "Env", "Hosts")
# Mappings with names that the owner chooses: an empty value counts there, such as the label `caddy.file_server: ""`.
_OWNERS_NAMES = ("Labels", "Sysctls", "Options", "DriverOpts")
# {part of a spec: its keys for which 0 or false is not the same as no value}
_MEANT = {"ContainerSpec": {"StopGracePeriod", "Init"}, "RestartPolicy": {"Delay"}}


def held(spec: dict[str, Any]) -> str:
    """Return why a service has no replicas for now, as a clause; "" if it is not held back."""
    return next((why for label, why in marks.WHY.items() if label in (spec.get("Labels") or {})), "")


def _owners(spec: dict[str, Any], scaled: bool, resting: Collection[str]) -> dict[str, Any]:
    """Return a spec without what this project has changed for a while; `scaled`: its replicas are not the owner's."""
    spec = {"TaskTemplate": {}, **spec}  # of one that was removed meanwhile nothing is left
    kept = [one for one in constraints_of(spec) if not maintenance.of_any(one, resting)]
    made = maintenance.placed(spec, kept) if kept != constraints_of(spec) else dict(spec)
    made["Labels"] = {name: value for name, value in (spec.get("Labels") or {}).items() if name not in marks.WHY}
    if scaled:
        made.pop("Mode", None)
    return made


def _completed(spec: dict[str, Any], networks: dict[str, str]) -> dict[str, Any]:
    task = dict(spec.get("TaskTemplate") or {})
    container = dict(task.get("ContainerSpec") or {})
    container.setdefault("Isolation", "default")
    task.setdefault("Runtime", "container")
    task["ContainerSpec"] = container
    # The command stores the image's platforms only when it asks the registry: with another image (docker/cli#386).
    task["Placement"] = {key: value for key, value in (task.get("Placement") or {}).items() if key != "Platforms"}
    if task.get("RestartPolicy"):
        task["RestartPolicy"] = {**task["RestartPolicy"], "Condition": task["RestartPolicy"].get("Condition") or "any"}
    attached = task.get("Networks") or spec.get("Networks") or []
    task["Networks"] = [{**item, "Target": networks.get(item.get("Target"), item.get("Target"))} for item in attached]
    endpoint = dict(spec.get("EndpointSpec") or {})
    endpoint["Mode"] = endpoint.get("Mode") or "vip"
    endpoint["Ports"] = [_port(item) for item in endpoint.get("Ports") or []]
    made = {**spec, "TaskTemplate": task, "EndpointSpec": endpoint}
    made.pop("Networks", None)
    if (spec.get("Mode") or {}).get("Replicated") is not None:
        # As a text, because `_compact` would drop the number 0.
        made["Mode"] = {"Replicated": {"Replicas": str(dockerd.replicas(spec))}}
    job = (spec.get("Mode") or {}).get("ReplicatedJob")
    if job is not None:
        at_once = job.get("MaxConcurrent") or 1
        total = job.get("TotalCompletions") or at_once
        made["Mode"] = {"ReplicatedJob": {"MaxConcurrent": at_once, "TotalCompletions": total}}
    for key in ("UpdateConfig", "RollbackConfig"):
        if spec.get(key):
            given = spec[key]
            made[key] = {
                **given,
                "FailureAction": given.get("FailureAction") or "pause",
                "Order": given.get("Order") or "stop-first",
            }
    return made


def _port(item: dict[str, Any]) -> dict[str, Any]:
    return {**item, "Protocol": item.get("Protocol") or "tcp", "PublishMode": item.get("PublishMode") or "ingress"}


def _compact(value: Any, key: str = "") -> Any:
    """Return a value without empty parts that mean the same as none; lists whose order means nothing are sorted."""
    if isinstance(value, dict):
        kept = {name: _compact(item, name) for name, item in value.items()}
        meant = set(kept) if key in _OWNERS_NAMES else _MEANT.get(key, set())
        return {
            name: item
            for name, item in kept.items()
            if item is not None and (name in meant or item not in ("", 0, False, [], {}))
        }
    if isinstance(value, list):
        made = [_compact(item) for item in value]
        return sorted(made, key=str) if key in _SORTED else made
    return value


def _walk(old: Any, new: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Any, Any]]:
    if isinstance(old, dict) and isinstance(new, dict):
        for key in sorted({**old, **new}):
            yield from _walk(old.get(key), new.get(key), (*path, key))
    elif old != new:
        if isinstance(old, dict) or isinstance(new, dict):
            yield from _walk(old or {}, new or {}, path)
        else:
            yield path, old, new


def service_differences(
    has: dict[str, Any], sent: dict[str, Any], networks: dict[str, str], resting: Collection[str] = ()
) -> dict[str, dict[str, Any]]:
    """
    Return {path: {"old": .., "new": ..}} of two service specs; environment values and passwords are hidden.

    :param has: decoded spec as the engine returns it
    :param sent: decoded spec as the CLI sends it
    :param networks: {name: ID} of the engine's networks
    :param resting: NodeIDs of the nodes in maintenance
    """
    scaled = any(label in (has.get("Labels") or {}) for label in marks.WHY)
    old, new = (_compact(_completed(_owners(spec, scaled, resting), networks)) for spec in (has, sent))
    found = {}
    for path, before, after in _walk(old, new):
        if path[-1] == "Env":
            before, after = (_names_of_changed(one, other) for one, other in ((before, after), (after, before)))
        found[".".join(path)] = {"old": masked(before, path[-1]), "new": masked(after, path[-1])}
    return found


def _names_of_changed(env: list[str] | None, other: list[str] | None) -> list[str]:
    changed = [item for item in env or [] if item not in (other or [])]
    return [item.partition("=")[0] + f"={HIDDEN}" for item in changed]


def planned(noted: list[Noted], engine: Engine) -> dict[str, dict[str, Any]]:
    """
    Return what the noted requests would change: {"service NAME": .., "network NAME": .., ..}; empty if nothing.

    :raises SwarmError: "refused" for a config whose content would change, which the engine cannot do
    """
    has = {
        "services": {item["ID"]: item for item in engine.services()},
        "configs": {item["ID"]: item for item in engine.listed("configs")},
        "secrets": {item["ID"]: item for item in engine.listed("secrets")},
    }
    networks, resting = _networks(noted, engine), maintenance.resting(engine.nodes())
    found: dict[str, dict[str, Any]] = {}
    for item in noted:
        kind = item.kind[:-1]
        before = has.get(item.kind, {}).get(item.target, {}).get("Spec", {})
        name = f"{kind} {item.body.get('Name') or before.get('Name') or item.target}"
        if item.verb == "create":
            found[name] = {"old": None, "new": _image(item.body) if kind == "service" else "present"}
        elif item.verb == "remove":
            found[name] = {"old": _image(before), "new": None}
        elif kind == "service":
            changes = service_differences(before, item.body, networks, resting)
            if changes:
                found[name] = changes
        else:
            if kind == "config" and item.body.get("Data") != before.get("Data"):
                raise SwarmError(
                    "refused",
                    f"{name} has another content, and a config cannot be changed: give the new one another name "
                    "(`name: ...` below it in the compose file), which services then use",
                )
            if (item.body.get("Labels") or {}) != (before.get("Labels") or {}):
                found[name] = {"Labels": {"old": before.get("Labels"), "new": item.body.get("Labels")}}
    return found


def _image(spec: dict[str, Any]) -> str:
    return ((spec.get("TaskTemplate") or {}).get("ContainerSpec") or {}).get("Image") or "present"


def _networks(noted: list[Noted], engine: Engine) -> dict[str, str]:
    """{name: ID} of the swarm's networks. The predefined ones, as `host`, are in no list and have their own ID."""
    found = {item["Name"]: item["Id"] for item in engine.listed("networks", {"scope": "swarm"})}
    for item in noted:
        for network in (item.body.get("TaskTemplate") or {}).get("Networks") or []:
            name = network["Target"]
            if name not in found:
                found[name] = engine.network_id(name) or name
    return found
