"""
Merge the Docker Engine's settings. Precedence: the site file, then the owner's daemon.json, then the defaults.

"Managed" settings are those that rpiomega writes; "unmanaged" settings were written by the owner. All functions are
pure.
"""

from __future__ import annotations

from typing import Any

from omega.board.site import plain_yaml

# Log options are valid only for their driver, so these two keys are resolved together.
LOG_KEYS = ("log-driver", "log-opts")
DEFAULT_LOG_DRIVER = "json-file"


def resolve(
    current: dict[str, Any], site: dict[str, Any], defaults: dict[str, Any], previous: dict[str, Any]
) -> tuple[dict[str, Any], dict[str, Any]]:
    """
    Return ``(managed, desired)``: the managed settings including defaults, and the complete new content of daemon.json.

    :param current: the file's present content
    :param site: ``docker.daemon`` of the site file, plus settings with a site key of their own, such as ``mirrors``. A
        key that is null keeps the owner's value, or the engine's default
    :param defaults: settings that apply unless the owner or the site has others; LOG_KEYS count as one setting
    :param previous: `managed` of the last run
    """
    owner = unmanaged(current, previous)
    managed = {key: value for key, value in site.items() if value is not None}
    if isinstance(managed.get("log-opts"), dict):
        # dockerd accepts only strings, and YAML parses some values as numbers or booleans.
        managed["log-opts"] = {name: plain_yaml.text(value) for name, value in managed["log-opts"].items()}
    current_driver = current.get("log-driver") or DEFAULT_LOG_DRIVER
    if managed.get("log-driver", current_driver) != current_driver:
        owner.pop("log-opts", None)
    not_overridden = unmanaged(_merge(owner, managed), managed)
    left_to_owner = any(key in not_overridden or (key in site and site[key] is None) for key in LOG_KEYS)
    if not left_to_owner and managed.get("log-driver") in (None, defaults.get("log-driver")):
        managed = _merge(log_settings(defaults), managed)
    for key, value in defaults.items():
        if key not in (*LOG_KEYS, *site, *owner):
            managed[key] = value
    return managed, _merge(owner, managed)


def log_settings(settings: dict[str, Any]) -> dict[str, Any]:
    """Return the part of `settings` that configures logging."""
    return {key: settings[key] for key in LOG_KEYS if key in settings}


def unmanaged(settings: dict[str, Any], managed: dict[str, Any]) -> dict[str, Any]:
    """Return `settings` without the values that equal those in `managed`. Mappings are compared entry by entry."""
    result = {}
    for key, value in settings.items():
        if isinstance(value, dict) and isinstance(managed.get(key), dict):
            if entries := {name: entry for name, entry in value.items() if managed[key].get(name) != entry}:
                result[key] = entries
        elif key not in managed or managed[key] != value:
            result[key] = value
    return result


def _merge(base: dict[str, Any], overrides: dict[str, Any]) -> dict[str, Any]:
    """Merge mappings one level deep only: half of a ulimit or a runtime would be invalid."""
    merged = dict(base)
    for key, value in overrides.items():
        nested = isinstance(value, dict) and isinstance(base.get(key), dict)
        merged[key] = {**base[key], **value} if nested else value
    return merged
