"""Merge an engine's settings: first the site's, then those of the owner's file and the unit's flags, then the defaults.

Keys that depend on each other, such as log-driver and log-opts, are decided together. No file is read or written.
"""

from __future__ import annotations

from typing import Any

from omega.core import plain_yaml
from omega.core.errors import Failure
from omega.docker import logs

# A key that names a driver, and the one with options for that driver.
COUPLED = {"log-driver": "log-opts", "storage-driver": "storage-opts"}
# Mappings whose entries are replaced as a whole: a limit or a runtime made of parts of both sides would be wrong.
WHOLE = ("default-ulimits", "runtimes")


class ChoiceError(Failure):
    """The site's log options do not fit the owner's log driver; the text names both and the next step."""


def merge(found: dict[str, Any], ours: dict[str, Any], before: dict[str, Any], deep: bool = True) -> dict[str, Any]:
    """Return the settings of the file with the site's merged in.

    :param found: what the file contains now
    :param ours: what the site wants; mappings are merged with those in the file, other values replace them
    :param before: what the site wanted last time; what it no longer wants is removed, unless somebody has changed it
    :param deep: whether mappings inside these mappings are merged as well
    """
    merged = dict(found)
    for key, value in before.items():
        if key in ours and not (isinstance(ours[key], dict) and isinstance(value, dict)):
            continue
        if deep and isinstance(value, dict) and isinstance(merged.get(key), dict):
            merged[key] = merge(merged[key], ours.get(key, {}), value, key not in WHOLE)
            if not merged[key]:
                del merged[key]
        elif key not in ours and merged.get(key) == value:
            del merged[key]
    for key, value in ours.items():
        both = deep and isinstance(value, dict) and isinstance(merged.get(key), dict)
        merged[key] = merge(merged[key], value, {}, key not in WHOLE) if both else value
    return merged


def settle(
    found: dict[str, Any],
    site: dict[str, Any],
    defaults: dict[str, Any],
    before: dict[str, Any],
    flags: dict[str, Any],
    path: str,
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return ``(ours, wanted)``: what the site puts into daemon.json, defaults included, and all settings of that file.

    A key that the site sets to null is left to the owner's file, or to the engine.

    :param found: what the file contains now
    :param site: ``docker.daemon`` of the site file, and settings that have their own key there, such as ``mirrors``
    :param defaults: settings; each applies if neither site, file nor flags name its key or one coupled with it
    :param before: what the site put there last time, as this function returned it
    :param flags: the settings that the unit's command line gives, as `omega.docker.flags.settings` returns them
    :param path: the file's path, for the messages
    :raises ChoiceError: the log driver that the owner chose does not take the site's log options
    """
    theirs = merge(found, {}, before)
    ours = {key: _texts(value) if key == "log-opts" else value for key, value in site.items() if value is not None}
    for driver, options in COUPLED.items():
        if driver in ours:
            theirs.pop(driver, None)
            # The options in the file are those of the driver in the file.
            if (found.get(driver) or _implied(driver)) != ours[driver]:
                theirs.pop(options, None)
        elif driver == "log-driver" and options in ours:
            _fits(ours[options], {**theirs, **flags}.get(driver), path)
    if "data-root" in ours:
        theirs.pop("graph", None)  # its name until Docker 17.05; an engine refuses to have both
    for key, value in defaults.items():
        group = _group(key)
        # A key that the site names as well does not count as the owner's choice.
        chosen = {name for name in theirs if name not in ours} | set(flags)
        if not any(name in chosen or site.get(name, 0) is None for name in group):
            if isinstance(value, dict):
                value = {name: one for name, one in value.items() if name not in _entries(theirs, key)}
            ours = _fill(ours, key, value, defaults, group)
    return ours, merge(theirs, ours, {})


def both(ours: dict[str, Any], found: dict[str, Any], former: dict[str, Any], shared: dict[str, Any]) -> dict[str, Any]:
    """Return those settings of `ours` that the owner's file already had when the site first named them.

    They stay in the file when the site no longer names them. Entries of mappings are compared one by one.

    :param ours: what the site wants
    :param found: what the file contains now
    :param former: what the site wanted last time
    :param shared: what this function returned then
    """
    same: dict[str, Any] = {}
    for key, value in ours.items():
        if isinstance(value, dict) and key not in WHOLE:
            below = [_entries(one, key) for one in (found, former, shared)]
            same.update({key: inner} if (inner := both(value, *below)) else {})
        elif key in found and found[key] == value and (key in shared or key not in former):
            same[key] = value
    return same


def _entries(settings: dict[str, Any], key: str) -> dict[str, Any]:
    """Return a key's value if that is a mapping, else {}."""
    return value if isinstance(value := settings.get(key), dict) else {}


def without(settings: dict[str, Any], shared: dict[str, Any]) -> dict[str, Any]:
    """Return settings without those of `shared`, as `both` returns them."""
    left: dict[str, Any] = {}
    for key, value in settings.items():
        if isinstance(value, dict) and isinstance(shared.get(key), dict) and key not in WHOLE:
            left.update({key: inner} if (inner := without(value, shared[key])) else {})
        elif key not in shared:
            left[key] = value
    return left


def lost(found: dict[str, Any], wanted: dict[str, Any], before: dict[str, Any]) -> list[str]:
    """Return the owner's keys in `found` that `wanted` lacks or has with another value, sorted."""
    theirs = merge(found, {}, before)
    return sorted(key for key, value in theirs.items() if not _within(value, wanted.get(key)))


def _within(value: object, now: object) -> bool:
    if isinstance(value, dict) and isinstance(now, dict):
        return all(_within(one, now.get(key)) for key, one in value.items())
    return value == now


def _group(key: str) -> set[str]:
    return next(({driver, options} for driver, options in COUPLED.items() if key in (driver, options)), {key})


def _implied(driver: str) -> str | None:
    return logs.DEFAULT if driver == "log-driver" else None


def _fill(ours: dict[str, Any], key: str, value: object, defaults: dict[str, Any], group: set[str]) -> dict[str, Any]:
    """Return `ours` with a default added, unless the default is for another driver than the site's."""
    others = [name for name in group - {key} if name in ours]
    if any(name in COUPLED and ours[name] != defaults.get(name) for name in others):
        return ours  # options of another driver
    if isinstance(value, dict) and isinstance(ours.get(key, {}), dict):
        return {**ours, key: {**value, **ours.get(key, {})}}
    return {key: value, **ours}


def _texts(options: object) -> object:
    """Return log options with every value as text: the engine takes nothing else, and YAML makes numbers of some."""
    if not isinstance(options, dict):
        return options  # for the engine to refuse
    return {key: plain_yaml.text(value) if isinstance(value, (bool, int)) else value for key, value in options.items()}


def _fits(options: object, driver: str | None, path: str) -> None:
    wrong = logs.unknown(driver or logs.DEFAULT, options) if isinstance(options, dict) else []
    if wrong and driver:
        raise ChoiceError(
            f"docker.daemon.log-opts of the site file: {', '.join(wrong)}: no option of log driver {driver}, which "
            f"{path} or the unit of Docker names on this node: write log-driver beside log-opts in the site file, or "
            "remove it there"
        )
