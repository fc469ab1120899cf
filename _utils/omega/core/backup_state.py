"""Checks the types of the values in state.json, the record of a node's backups."""

from __future__ import annotations

from typing import Any


def misshapen(state: dict[str, Any]) -> list[str]:
    """Return the keys whose value has a wrong type. Keys that only a newer release knows are not checked."""
    return [key for key, value in state.items() if key in _SHAPES and not _SHAPES[key](value)]


def _time(value: Any) -> bool:
    return value is None or isinstance(value, (int, float)) and not isinstance(value, bool)


def _result(value: Any) -> bool:
    rows = [(value or {}).get(key) or [] for key in ("groups", "checks")] if isinstance(value or {}, dict) else [None]
    return all(isinstance(each, list) and all(isinstance(one, dict) and "name" in one for one in each) for each in rows)


def _begun(value: Any) -> bool:
    return not value or isinstance(value, dict) and "id" in value and _time(value.get("started"))


def _counts(value: Any) -> bool:
    return isinstance(value, dict) and all(isinstance(one, int) for one in value.values())


def _texts(value: Any) -> bool:
    return isinstance(value, dict) and all(isinstance(one, str) for one in value.values())


def _stored(value: Any) -> bool:
    if value is None:
        return True
    nodes = value.get("nodes", {}) if isinstance(value, dict) else None
    return isinstance(nodes, dict) and all(isinstance(one, dict) and _numbers(one) for one in nodes.values())


def _numbers(sums: dict[str, Any]) -> bool:
    return all(isinstance(one, str if key == "key" else int) for key, one in sums.items())


_SHAPES = {
    "last": _result, "drill": _result, "success": _time, "proven": _time, "current": _begun, "files": _counts,
    "stored": _stored, "binds": _texts,
}  # fmt: skip
