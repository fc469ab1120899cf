"""Validates a manifest that was read from a snapshot. Root on a node can write any manifest to its repository.

This checks form only. `destinations` decides whether a well-formed path may be written.
"""

from __future__ import annotations

import re
from typing import Any

from omega.repository.snapshots import is_clean_path

_VOLUME_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]*")  # moby, daemon/names


def _is_volume_name(value: object) -> bool:
    return is_clean_path(value) or (isinstance(value, str) and bool(_VOLUME_NAME.fullmatch(value)))


def _is_path_or_empty(value: object) -> bool:
    return value in ("", "/") or is_clean_path(value)


def _is_subpath(value: object) -> bool:
    return isinstance(value, str) and not value.startswith("/") and ".." not in value.split("/")


def _is_string_map(value: object) -> bool:
    return isinstance(value, dict) and all(isinstance(item, str) for item in value.values())


# A type, a predicate, a list with the schema of its items, or a dict of schemas. Keys that end with ? are optional.
_OWNER = {"uid": int, "gid": int, "mode": int}
_VOLUME = {
    "name": _is_volume_name,
    "driver?": str,
    "options?": _is_string_map,
    "labels?": _is_string_map,
    "path?": _is_path_or_empty,
    "data?": _is_path_or_empty,
    "disk?": _is_path_or_empty,
    "containers?": [{"name": str, "image?": str, "image_id?": str, "labels": _is_string_map}],
}
_CONTAINER = {
    "image": str,
    "image_id": str,
    "config": dict,
    "host_config": dict,
    "stop_timeout": int,
    "mounts": [{"type": str, "source": str, "target": str, "read_only": bool, "subpath": _is_subpath, **_OWNER}],
    "files": [{"target": str, "content": str, **_OWNER}],
    "program": str,
    "ports": {"public": [int], "loopback": [int]},
}
_MANIFEST = {
    "mode": str,
    "volumes": [_VOLUME],
    "sample": [{"path": is_clean_path, "mtime": int, "sha256": str}],
    "counts": {"files": int, "bytes": int},
    "dump?": {"path": is_clean_path, "size": int, "sha256": str},
    "container?": _CONTAINER,
}


def validate(manifest: Any) -> dict[str, Any]:
    """Return the manifest. Raise ValueError, which names the invalid key but never its value."""
    _check(manifest, _MANIFEST, "manifest")
    has_container = "container" in manifest and any(volume.get("containers") for volume in manifest["volumes"])
    if "dump" in manifest and not has_container:
        raise ValueError("the dump has no container")
    return dict(manifest)


def _check(value: Any, schema: Any, location: str) -> None:
    expected = type(schema) if isinstance(schema, (dict, list)) else schema
    if not (isinstance(value, expected) if isinstance(expected, type) else expected(value)):
        raise ValueError(f"{location} is missing or invalid")
    if isinstance(schema, list):
        for item in value:
            _check(item, schema[0], location)
    elif isinstance(schema, dict):
        for key, inner in schema.items():
            name = key.rstrip("?")
            if name in value or name == key:
                _check(value.get(name), inner, f"{location}.{name}")
