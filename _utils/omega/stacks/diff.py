"""
Compare the specs that the Docker CLI would send with those in the swarm.

The engine normalises a spec (measured with engine 20.10 and CLIs 20.10 and 28.2): it fills in defaults, replaces
network names with IDs, and omits empty values. Both sides are normalised the same way before the comparison.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING, Any

from omega.cluster.swarm import maintenance
from omega.cluster.swarm.api import Engine, SwarmError
from omega.system import dockerd
from omega.system.constraints import constraints_of
from omega.system.mask import HIDDEN

if TYPE_CHECKING:
    from omega.stacks.proxy import Mutation

_SORTED = ("Aliases", "CapabilityAdd", "CapabilityDrop", "Env", "Hosts")
# Mappings with user-defined keys, in which an empty value is significant: the label `caddy.file_server: ""`.
_USER_MAPPINGS = ("Labels", "Sysctls", "Options", "DriverOpts")
# The parts of a spec with the owner's own text, which may have a password in any form.
_FREE_TEXT = ("Args", "Command", "Test", *_USER_MAPPINGS)
# {part of a spec: the keys for which 0 or false differs from an absent value}
_SIGNIFICANT_ZERO = {"ContainerSpec": {"StopGracePeriod", "Init"}, "RestartPolicy": {"Delay"}}


def _without_maintenance(spec: dict[str, Any], in_maintenance: Collection[str]) -> dict[str, Any]:
    """Return a spec without the temporary constraints for the nodes in maintenance."""
    spec = {"TaskTemplate": {}, **spec}  # the spec is empty if the service has just been removed
    kept = [
        constraint
        for constraint in constraints_of(spec)
        if not maintenance.is_constraint_for(constraint, in_maintenance)
    ]
    return maintenance.with_constraints(spec, kept) if kept != constraints_of(spec) else spec


def _task_with_defaults(spec: dict[str, Any], networks: dict[str, str]) -> dict[str, Any]:
    task = dict(spec.get("TaskTemplate") or {})
    container = dict(task.get("ContainerSpec") or {})
    container.setdefault("Isolation", "default")
    task.setdefault("Runtime", "container")
    task["ContainerSpec"] = container
    # The CLI sets the platforms only when it queries the registry, that is, when the image changes (docker/cli#386).
    task["Placement"] = {key: value for key, value in (task.get("Placement") or {}).items() if key != "Platforms"}
    if task.get("RestartPolicy"):
        task["RestartPolicy"] = {**task["RestartPolicy"], "Condition": task["RestartPolicy"].get("Condition") or "any"}
    attached = task.get("Networks") or spec.get("Networks") or []
    task["Networks"] = [{**item, "Target": networks.get(item.get("Target"), item.get("Target"))} for item in attached]
    return task


def _with_defaults(spec: dict[str, Any], networks: dict[str, str]) -> dict[str, Any]:
    task = _task_with_defaults(spec, networks)
    endpoint = dict(spec.get("EndpointSpec") or {})
    endpoint["Mode"] = endpoint.get("Mode") or "vip"
    endpoint["Ports"] = [_port(item) for item in endpoint.get("Ports") or []]
    result = {**spec, "TaskTemplate": task, "EndpointSpec": endpoint}
    result.pop("Networks", None)
    if (spec.get("Mode") or {}).get("Replicated") is not None:
        # A string, because `_compact` would drop the number 0.
        result["Mode"] = {"Replicated": {"Replicas": str(dockerd.replicas(spec))}}
    job = (spec.get("Mode") or {}).get("ReplicatedJob")
    if job is not None:
        concurrent = job.get("MaxConcurrent") or 1
        total = job.get("TotalCompletions") or concurrent
        result["Mode"] = {"ReplicatedJob": {"MaxConcurrent": concurrent, "TotalCompletions": total}}
    for key in ("UpdateConfig", "RollbackConfig"):
        if spec.get(key):
            config = spec[key]
            result[key] = {
                **config,
                "FailureAction": config.get("FailureAction") or "pause",
                "Order": config.get("Order") or "stop-first",
            }
    return result


def _port(item: dict[str, Any]) -> dict[str, Any]:
    return {**item, "Protocol": item.get("Protocol") or "tcp", "PublishMode": item.get("PublishMode") or "ingress"}


def _compact(value: Any, key: str = "") -> Any:
    """Remove empty values that mean the same as absent ones, and sort lists whose order is irrelevant."""
    if isinstance(value, dict):
        kept = {name: _compact(item, name) for name, item in value.items()}
        significant = set(kept) if key in _USER_MAPPINGS else _SIGNIFICANT_ZERO.get(key, set())
        return {
            name: item
            for name, item in kept.items()
            if item is not None and (name in significant or item not in ("", 0, False, [], {}))
        }
    if isinstance(value, list):
        result = [_compact(item) for item in value]
        return sorted(result, key=str) if key in _SORTED else result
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
    current: dict[str, Any], sent: dict[str, Any], networks: dict[str, str], in_maintenance: Collection[str] = ()
) -> dict[str, dict[str, Any]]:
    """
    Return {path: {"old": .., "new": ..}} of two service specs; environment values and free text are hidden.

    :param current: decoded spec as the engine returns it
    :param sent: decoded spec as the CLI sends it
    :param networks: {name: ID} of the engine's networks
    :param in_maintenance: NodeIDs of the nodes in maintenance
    """
    old = _compact(_with_defaults(_without_maintenance(current, in_maintenance), networks))
    new = _compact(_with_defaults(_without_maintenance(sent, in_maintenance), networks))
    differences = {}
    for path, before, after in _walk(old, new):
        if path[-1] == "Env":
            before, after = (_names_of_changed(env, other) for env, other in ((before, after), (after, before)))
        key = next((part for part in path if part in _FREE_TEXT), "")
        differences[".".join(path)] = {"old": _shown(before, key), "new": _shown(after, key)}
    return differences


def _shown(value: Any, key: str = "") -> Any:
    """Return a part of a spec for Salt's job cache."""
    if key in _FREE_TEXT and value is not None:
        return HIDDEN
    if isinstance(value, dict):
        return {name: _shown(item, name) for name, item in value.items()}
    return [_shown(item) for item in value] if isinstance(value, list) else value


def _names_of_changed(env: list[str] | None, other: list[str] | None) -> list[str]:
    changed = [item for item in env or [] if item not in (other or [])]
    return [item.partition("=")[0] + f"={HIDDEN}" for item in changed]


def planned(mutations: list[Mutation], engine: Engine) -> dict[str, dict[str, Any]]:
    """
    Return the changes that the mutations would cause: ``{"service NAME": ..., "network NAME": ...}``.

    :raises SwarmError: "refused" if the content of a config would change; configs are immutable
    """
    current = {
        "services": {item["ID"]: item for item in engine.services()},
        "configs": {item["ID"]: item for item in engine.listed("configs")},
        "secrets": {item["ID"]: item for item in engine.listed("secrets")},
    }
    networks = _networks(mutations, engine)
    in_maintenance = maintenance.node_ids(engine.nodes())
    differences: dict[str, dict[str, Any]] = {}
    for item in mutations:
        kind = item.kind[:-1]
        before = current.get(item.kind, {}).get(item.target, {}).get("Spec", {})
        name = f"{kind} {item.body.get('Name') or before.get('Name') or item.target}"
        if item.verb == "create":
            differences[name] = {"old": None, "new": _image(item.body) if kind == "service" else "present"}
        elif item.verb == "remove":
            differences[name] = {"old": _image(before), "new": None}
        elif kind == "service":
            changes = service_differences(before, item.body, networks, in_maintenance)
            if changes:
                differences[name] = changes
        else:
            if kind == "config" and item.body.get("Data") != before.get("Data"):
                raise SwarmError(
                    "refused",
                    f"{name} has changed, but configs are immutable: give the new content another `name:` in the "
                    "compose file",
                )
            if (item.body.get("Labels") or {}) != (before.get("Labels") or {}):
                differences[name] = {"Labels": {"old": HIDDEN, "new": HIDDEN}}
    return differences


def _image(spec: dict[str, Any]) -> str:
    return ((spec.get("TaskTemplate") or {}).get("ContainerSpec") or {}).get("Image") or "present"


def _networks(mutations: list[Mutation], engine: Engine) -> dict[str, str]:
    """Return {name: ID} of the swarm's networks, including predefined ones such as `host`, which are not listed."""
    ids = {item["Name"]: item["Id"] for item in engine.listed("networks", {"scope": "swarm"})}
    for item in mutations:
        for network in (item.body.get("TaskTemplate") or {}).get("Networks") or []:
            name = network["Target"]
            if name not in ids:
                ids[name] = engine.network_id(name) or name
    return ids
