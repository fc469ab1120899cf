"""
Merge the Docker Engine's settings. Precedence: the site file, then daemon.json and the unit's flags, then the defaults.

"Managed" settings are those that rpiomega writes; "unmanaged" settings were written by the owner. Keys that depend on
each other, such as log-driver and log-opts, are resolved together. All functions are pure.
"""

from __future__ import annotations

from typing import Any

from omega.core import plain_yaml
from omega.docker import logs
from omega.docker.config import ConfigError

# {driver key: the key with that driver's options}
COUPLED = {"log-driver": "log-opts", "storage-driver": "storage-opts"}
# The entries of these mappings are replaced, not merged: half of a ulimit or a runtime would be invalid.
ATOMIC = ("default-ulimits", "runtimes")


def merge(
    current: dict[str, Any], managed: dict[str, Any], previous: dict[str, Any], deep: bool = True
) -> dict[str, Any]:
    """
    Return the content of daemon.json with the managed settings merged in.

    :param current: the file's present content
    :param managed: mappings are merged into those of the file; other values replace the file's
    :param previous: the managed settings of the last run; those that were dropped since are removed unless edited
    :param deep: merge nested mappings too
    """
    merged = dict(current)
    for key, value in previous.items():
        if key in managed and not (isinstance(managed[key], dict) and isinstance(value, dict)):
            continue
        if deep and isinstance(value, dict) and isinstance(merged.get(key), dict):
            merged[key] = merge(merged[key], managed.get(key, {}), value, key not in ATOMIC)
            if not merged[key]:
                del merged[key]
        elif key not in managed and merged.get(key) == value:
            del merged[key]
    for key, value in managed.items():
        nested = deep and isinstance(value, dict) and isinstance(merged.get(key), dict)
        merged[key] = merge(merged[key], value, {}, key not in ATOMIC) if nested else value
    return merged


def resolve(
    current: dict[str, Any],
    site: dict[str, Any],
    defaults: dict[str, Any],
    previous: dict[str, Any],
    flags: dict[str, Any],
    path: str,
) -> tuple[dict[str, Any], dict[str, Any]]:
    """
    Return ``(managed, desired)``: the managed settings including defaults, and the complete new content of daemon.json.

    A key that the site sets to null keeps the value from the file, or the engine's default.

    :param current: the file's present content
    :param site: ``docker.daemon`` of the site file, plus settings with a site key of their own, such as ``mirrors``
    :param defaults: each applies unless the site, the file or the flags set its key or a coupled key
    :param previous: `managed` of the last run
    :param flags: the unit's command line, from `omega.docker.flags.settings`
    :param path: of daemon.json, for error messages
    :raises ConfigError: the owner's log driver does not accept the site's log options
    """
    unmanaged = merge(current, {}, previous)
    managed = {
        key: _stringify(value) if key == "log-opts" else value for key, value in site.items() if value is not None
    }
    for driver, options in COUPLED.items():
        if driver in managed:
            unmanaged.pop(driver, None)
            # The file's options belong to the file's driver.
            if (current.get(driver) or _default_driver(driver)) != managed[driver]:
                unmanaged.pop(options, None)
        elif driver == "log-driver" and options in managed:
            _check_log_options(managed[options], {**unmanaged, **flags}.get(driver), path)
    if "data-root" in managed:
        unmanaged.pop("graph", None)  # the name of data-root until Docker 17.05; dockerd rejects both together
    for key, value in defaults.items():
        group = _coupled_keys(key)
        # A key that the site also sets does not count as the owner's choice.
        chosen = {name for name in unmanaged if name not in managed} | set(flags)
        if not any(name in chosen or site.get(name, 0) is None for name in group):
            if isinstance(value, dict):
                value = {name: entry for name, entry in value.items() if name not in _mapping_at(unmanaged, key)}
            managed = _with_default(managed, key, value, defaults, group)
    return managed, merge(unmanaged, managed, {})


def preexisting(
    managed: dict[str, Any], current: dict[str, Any], previous: dict[str, Any], shared: dict[str, Any]
) -> dict[str, Any]:
    """
    Return the managed settings that daemon.json already had when the site first set them.

    These settings stay in the file when the site drops them. Mappings are compared entry by entry.

    :param managed: the managed settings of this run
    :param current: the file's present content
    :param previous: the managed settings of the last run
    :param shared: this function's result in the last run
    """
    result: dict[str, Any] = {}
    for key, value in managed.items():
        if isinstance(value, dict) and key not in ATOMIC:
            nested = [_mapping_at(settings, key) for settings in (current, previous, shared)]
            if inner := preexisting(value, *nested):
                result[key] = inner
        elif key in current and current[key] == value and (key in shared or key not in previous):
            result[key] = value
    return result


def _mapping_at(settings: dict[str, Any], key: str) -> dict[str, Any]:
    """Return a key's value if that is a mapping, else {}."""
    return value if isinstance(value := settings.get(key), dict) else {}


def without(settings: dict[str, Any], shared: dict[str, Any]) -> dict[str, Any]:
    """Return `settings` without the entries of `shared`, a result of `preexisting`."""
    result: dict[str, Any] = {}
    for key, value in settings.items():
        if isinstance(value, dict) and isinstance(shared.get(key), dict) and key not in ATOMIC:
            if inner := without(value, shared[key]):
                result[key] = inner
        elif key not in shared:
            result[key] = value
    return result


def overridden(current: dict[str, Any], desired: dict[str, Any], previous: dict[str, Any]) -> list[str]:
    """Return the sorted unmanaged keys of `current` that `desired` removes or changes."""
    unmanaged = merge(current, {}, previous)
    return sorted(key for key, value in unmanaged.items() if not _is_subset(value, desired.get(key)))


def _is_subset(value: object, other: object) -> bool:
    if isinstance(value, dict) and isinstance(other, dict):
        return all(_is_subset(item, other.get(key)) for key, item in value.items())
    return value == other


def _coupled_keys(key: str) -> set[str]:
    return next(({driver, options} for driver, options in COUPLED.items() if key in (driver, options)), {key})


def _default_driver(driver: str) -> str | None:
    return logs.DEFAULT if driver == "log-driver" else None


def _with_default(
    managed: dict[str, Any], key: str, value: object, defaults: dict[str, Any], group: set[str]
) -> dict[str, Any]:
    """Return `managed` with a default added, unless the default belongs to a different driver."""
    others = [name for name in group - {key} if name in managed]
    if any(name in COUPLED and managed[name] != defaults.get(name) for name in others):
        return managed  # options of another driver
    if isinstance(value, dict) and isinstance(managed.get(key, {}), dict):
        return {**managed, key: {**value, **managed.get(key, {})}}
    return {key: value, **managed}


def _stringify(options: object) -> object:
    """Convert log options to strings: dockerd accepts no other type, and YAML parses some values as numbers."""
    if not isinstance(options, dict):
        return options  # dockerd reports the error
    return {key: plain_yaml.text(value) if isinstance(value, (bool, int)) else value for key, value in options.items()}


def _check_log_options(options: object, driver: str | None, path: str) -> None:
    unknown = logs.unknown(driver or logs.DEFAULT, options) if isinstance(options, dict) else []
    if unknown and driver:
        raise ConfigError(
            f"docker.daemon.log-opts in the site file: log driver {driver} does not support {', '.join(unknown)}",
            f"this node sets the driver in {path} or in docker.service: set docker.daemon.log-driver too, or remove "
            "the option",
        )
