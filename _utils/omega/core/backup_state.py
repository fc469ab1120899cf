"""Validate the types in state.json, the record of a node's backups."""

from __future__ import annotations

from typing import Any


def invalid_keys(state: dict[str, Any]) -> list[str]:
    """Return the keys whose value has the wrong type. Unknown keys are ignored."""
    return [key for key, value in state.items() if key in _VALIDATORS and not _VALIDATORS[key](value)]


def _is_time(value: Any) -> bool:
    return value is None or isinstance(value, (int, float)) and not isinstance(value, bool)


def _is_size(value: Any) -> bool:
    return value is None or isinstance(value, int) and 0 <= value < 1 << 63


def _is_result(value: Any) -> bool:
    rows = [(value or {}).get(key) or [] for key in ("groups", "checks")] if isinstance(value or {}, dict) else [None]
    return all(isinstance(row, list) and all(isinstance(item, dict) and "name" in item for item in row) for row in rows)


def _is_current_run(value: Any) -> bool:
    return not value or isinstance(value, dict) and "id" in value and _is_time(value.get("started"))


def _is_int_mapping(value: Any) -> bool:
    return isinstance(value, dict) and all(isinstance(item, int) for item in value.values())


def _is_str_mapping(value: Any) -> bool:
    return isinstance(value, dict) and all(isinstance(item, str) for item in value.values())


_VALIDATORS = {
    "last": _is_result,
    "drill": _is_result,
    "success": _is_time,
    "proven": _is_time,
    "current": _is_current_run,
    "files": _is_int_mapping,
    "stored": _is_size,
    "key": lambda value: isinstance(value, str),
    "binds": _is_str_mapping,
}
