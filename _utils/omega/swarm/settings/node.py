"""Change the spec of a node in the swarm: role, availability and labels."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from omega.core import plain_yaml
from omega.swarm.api import MANAGER, WORKER, Engine, SwarmError, demotion_problem

AVAILABILITIES = ("active", "pause", "drain")
MERGE, REPLACE = "merge", "replace"


def problem(
    role: object = None,
    availability: object = None,
    labels: object = None,
    labels_state: object = MERGE,
    labels_to_remove: object = None,
) -> str:
    """Validate the arguments; return a message that names the first invalid one, or ""."""
    if role not in (None, MANAGER, WORKER):
        return f"role {role!r}: must be manager or worker"
    if availability not in (None, *AVAILABILITIES):
        return f"availability {availability!r}: must be one of {', '.join(AVAILABILITIES)}"
    if labels_state not in (MERGE, REPLACE):
        return f"labels_state {labels_state!r}: must be {MERGE} or {REPLACE}"
    if labels is not None and not isinstance(labels, dict):
        return f"labels {labels!r}: must be a mapping of names to values"
    if labels_to_remove is not None and not isinstance(labels_to_remove, (list, tuple)):
        return f"labels_to_remove {labels_to_remove!r}: must be a list of label names"
    return ""


def merged_labels(
    current: dict[str, str] | None,
    labels: Mapping[str, Any] | None = None,
    labels_state: str = MERGE,
    labels_to_remove: Iterable[str] | None = None,
) -> dict[str, str]:
    """
    Return the resulting labels, with all values as strings.

    With `labels_state` "replace", only the given labels remain. `labels` takes precedence over `labels_to_remove`.
    """
    given = {str(name): plain_yaml.text(value) for name, value in (labels or {}).items()}
    kept = {} if labels_state == REPLACE else current or {}
    removed = {str(name) for name in labels_to_remove or ()} - set(given)
    return {name: value for name, value in {**kept, **given}.items() if name not in removed}


def changed(
    spec: dict[str, Any],
    role: str | None = None,
    availability: str | None = None,
    labels: Mapping[str, Any] | None = None,
    labels_state: str = MERGE,
    labels_to_remove: Iterable[str] | None = None,
) -> dict[str, Any]:
    """Return a node's decoded spec with the given settings applied."""
    if labels is None and labels_state == MERGE and not labels_to_remove:
        after = dict(spec)
    else:
        after = {**spec, "Labels": merged_labels(spec.get("Labels"), labels, labels_state, labels_to_remove)}
    after["Role"] = role or spec["Role"]
    after["Availability"] = availability or spec["Availability"]
    return after


def differences(before: dict[str, Any], after: dict[str, Any]) -> dict[str, dict[str, Any]]:
    """Return the differences between two decoded specs, as {"role": {"old": ..., "new": ...}, ...}."""
    return {
        key.lower(): {"old": before.get(key), "new": after.get(key)}
        for key in ("Role", "Availability", "Labels")
        if (before.get(key) or {}) != (after.get(key) or {})
    }


def apply(engine: Engine, name: str, test: bool = False, **desired: Any) -> dict[str, dict[str, Any]]:
    """
    Update the node `name` (a unique hostname or a NodeID) and return the differences.

    :param test: only compute the differences
    :param desired: role, availability, labels, labels_state and labels_to_remove, as for `changed`
    :raises SwarmError: "refused" for invalid arguments or a demotion that would lose the quorum; "not_found";
        "conflict" if every attempt collided with a concurrent update
    """
    invalid = problem(**desired)
    if invalid:
        raise SwarmError("refused", invalid)
    node = engine.find(name)
    if desired.get("role") == WORKER and node.role == MANAGER:
        reason = demotion_problem(engine.nodes(), node.id)
        if reason:
            raise SwarmError("refused", f"cannot demote {node.hostname}: {reason}")
    if test:
        before = engine.inspect_node(node.id)["Spec"]
        return differences(before, changed(before, **desired))
    return differences(*engine.update_node(node.id, lambda spec: changed(spec, **desired)))
