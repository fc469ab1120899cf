"""
Translate the swarm settings of the site file into the engine's spec. No I/O.

Engine behaviour that this module depends on (measured on 20.10):

- An update resets omitted fields to their defaults (moby daemon/cluster/swarm.go, Update), so the desired values are
  merged into the current spec. Settings that are not given keep their values.
- The engine rejects a swarm name other than "default", and a certificate lifetime below one hour.
- The engine accepts an election tick that is not above the heartbeat tick, although Raft cannot work with it. This
  module rejects it.
- The engine never returns a signing key, and returns an external CA's certificate only if it has one.
"""

from __future__ import annotations

import copy
import re
from collections.abc import Collection, Iterable, Mapping
from typing import Any

from omega.swarm.api import SwarmError
from omega.swarm.settings import node as labels_of

NANO = 10**9
UNITS = {"d": 86400, "h": 3600, "m": 60, "s": 1}
_DURATION = re.compile(r"(\d+d)?(\d+h)?(\d+m)?(\d+s)?")

# name -> (path in the spec, minimum value)
NUMBERS = {
    "task_history": (("Orchestration", "TaskHistoryRetentionLimit"), -1),
    "snapshot_interval": (("Raft", "SnapshotInterval"), 1),
    "keep_old_snapshots": (("Raft", "KeepOldSnapshots"), 0),
    "log_entries_for_slow_followers": (("Raft", "LogEntriesForSlowFollowers"), 0),
    "heartbeat_tick": (("Raft", "HeartbeatTick"), 1),
    "election_tick": (("Raft", "ElectionTick"), 2),
    "ca_force_rotate": (("CAConfig", "ForceRotate"), 0),
}
DURATIONS = {
    "dispatcher_heartbeat": (("Dispatcher", "HeartbeatPeriod"), 1),
    "cert_expiry": (("CAConfig", "NodeCertExpiry"), 3600),
}
AUTOLOCK = ("EncryptionConfig", "AutoLockManagers")
EXTERNAL_CAS = ("CAConfig", "ExternalCAs")
NAMES = ("autolock", *NUMBERS, *DURATIONS, "external_cas", "labels", "labels_state", "labels_to_remove")
# Settings that only `swarm init` takes: name -> key of the engine's description of the swarm.
FIXED = {"data_path_port": "DataPathPort", "default_addr_pool": "DefaultAddrPool", "subnet_size": "SubnetSize"}


def seconds(name: str, value: object) -> int:
    """
    Return a duration in seconds. An integer is seconds; a string has the form "90d", "2160h" or "1h30m".

    :raises SwarmError: "refused", naming the setting
    """
    if isinstance(value, int) and not isinstance(value, bool):
        return value
    match = _DURATION.fullmatch(str(value))
    if not value or not match:
        raise SwarmError("refused", f'{name} {value!r}: not a duration; write "90d", "2160h", "1h30m" or "5s"')
    return sum(int(part[:-1]) * UNITS[part[-1]] for part in match.groups() if part)


def shown(name: str, value: Any) -> Any:
    """Format a spec value for a state's changes: durations as text, other values unchanged."""
    if name not in DURATIONS or not value:
        return value
    rest, text = divmod(value, NANO)[0], ""
    for unit in ("h", "m", "s"):
        count, rest = divmod(rest, UNITS[unit])
        text += f"{count}{unit}" if count else ""
    return text or f"{value}ns"


def _integer(name: str, value: object, minimum: int) -> int:
    if isinstance(value, bool) or not isinstance(value, int):
        raise SwarmError("refused", f"{name} {value!r}: must be an integer")
    if value < minimum:
        raise SwarmError("refused", f"{name} {value}: must be {minimum} or more")
    return value


def _get(spec: Any, path: tuple[str, str]) -> Any:
    for key in path:
        spec = (spec or {}).get(key)
    return spec


def _put(spec: dict[str, Any], path: tuple[str, str], value: object) -> None:
    spec[path[0]] = {**(spec.get(path[0]) or {}), path[1]: value}


def merged(spec: dict[str, Any], desired: Mapping[str, Any]) -> dict[str, Any]:
    """
    Return a copy of the decoded spec with the desired settings applied.

    :param desired: {name in NAMES: value}; None leaves a setting unchanged
    :raises SwarmError: "refused", naming the invalid setting
    """
    after = copy.deepcopy(spec)
    unknown = sorted(set(desired) - set(NAMES))
    if unknown:
        raise SwarmError("refused", f"unknown setting {', '.join(unknown)}; valid settings: {', '.join(NAMES)}")
    given = {name: value for name, value in desired.items() if value is not None}
    for name, (path, minimum) in NUMBERS.items():
        if name in given:
            _put(after, path, _integer(name, given[name], minimum))
    for name, (path, minimum) in DURATIONS.items():
        if name in given:
            _put(after, path, _integer(name, seconds(name, given[name]), minimum) * NANO)
    if "autolock" in given:
        if not isinstance(given["autolock"], bool):
            raise SwarmError("refused", f"autolock {given['autolock']!r}: must be true or false")
        _put(after, AUTOLOCK, given["autolock"])
    if "external_cas" in given:
        _put_external(after, given["external_cas"])
    _put_labels(after, given)
    _check_ticks(after, given)
    _check_counter(spec, after)
    return after


def _put_labels(after: dict[str, Any], given: dict[str, Any]) -> None:
    about = {name: given[name] for name in ("labels", "labels_state", "labels_to_remove") if name in given}
    invalid = labels_of.problem(**about)
    if invalid:
        raise SwarmError("refused", invalid)
    if "labels" in about or "labels_to_remove" in about:
        after["Labels"] = labels_of.merged_labels(after.get("Labels"), **about)


def _put_external(after: dict[str, Any], desired: Iterable[object]) -> None:
    before = _get(after, EXTERNAL_CAS) or []
    built = [_external(number, item) for number, item in enumerate(desired)]
    if [_comparable(item) for item in built] == [_comparable(item) for item in before]:
        return
    if built:
        _put(after, EXTERNAL_CAS, built)
    elif before:
        del after["CAConfig"]["ExternalCAs"]


def _external(number: int, item: object) -> dict[str, Any]:
    if not isinstance(item, dict) or not str(item.get("url") or "").startswith("https://"):
        raise SwarmError("refused", f"external_cas.{number}: needs `url`, an https:// address of its signing endpoint")
    unknown = sorted(set(item) - {"protocol", "url", "options", "ca_cert"})
    if unknown:
        allowed = "allowed: protocol, url, options, ca_cert"
        raise SwarmError("refused", f"external_cas.{number}: unknown key {unknown[0]}; {allowed}")
    protocol = item.get("protocol") or "cfssl"
    if protocol != "cfssl":
        raise SwarmError("refused", f"external_cas.{number}: protocol {protocol!r}: only cfssl is supported")
    built = {"Protocol": protocol, "URL": str(item["url"])}
    if item.get("options"):
        built["Options"] = {str(key): str(value) for key, value in item["options"].items()}
    if item.get("ca_cert"):
        built["CACert"] = item["ca_cert"].strip() + "\n"
    return built


def _comparable(item: dict[str, Any]) -> dict[str, Any]:
    return {**item, "Options": item.get("Options") or {}, "CACert": (item.get("CACert") or "").strip()}


def _check_ticks(after: dict[str, Any], given: dict[str, Any]) -> None:
    heartbeat, election = (_get(after, NUMBERS[name][0]) or 0 for name in ("heartbeat_tick", "election_tick"))
    if {"heartbeat_tick", "election_tick"} & set(given) and election <= heartbeat:
        raise SwarmError(
            "refused",
            f"election_tick {election} must be above heartbeat_tick {heartbeat}: a manager could not elect a leader",
        )


def _check_counter(before: dict[str, Any], after: dict[str, Any]) -> None:
    old, new = (_get(spec, NUMBERS["ca_force_rotate"][0]) or 0 for spec in (before, after))
    if new < old:
        raise SwarmError(
            "refused",
            f"ca_force_rotate {new}: the swarm's counter is already {old}, and any other value rotates the CA; set "
            f"{old} to keep the CA or {old + 1} to rotate it",
        )


def differences(before: dict[str, Any], after: dict[str, Any]) -> dict[str, dict[str, Any]]:
    """Return {setting: {"old": .., "new": ..}} of two decoded specs, by the names of the site file."""
    paths = {name: path for name, (path, _) in {**NUMBERS, **DURATIONS}.items()}
    paths.update(autolock=AUTOLOCK, external_cas=EXTERNAL_CAS)
    found = {}
    for name, path in paths.items():
        old, new = _get(before, path), _get(after, path)
        if (old or None) != (new or None):
            found[name] = {"old": shown(name, _readable(name, old)), "new": shown(name, _readable(name, new))}
    if (before.get("Labels") or {}) != (after.get("Labels") or {}):
        found["labels"] = {"old": before.get("Labels") or {}, "new": after.get("Labels") or {}}
    return found


def _readable(name: str, value: Any) -> Any:
    return [item["URL"] for item in value or []] if name == "external_cas" else value


def fixed_differences(
    attrs: dict[str, Any], desired: Mapping[str, Any], data_path: tuple[str, Collection[str]] | None = None
) -> list[str]:
    """
    Return a warning for each immutable setting whose desired value differs from the swarm's.

    :param attrs: the engine's description of the swarm
    :param desired: {name: value} for FIXED and data_path_addr; empty values are ignored
    :param data_path: (the data path address that this node joined with, the addresses that `data_path_addr` resolves
        to), or None if unknown
    """
    lines = []
    for name, key in FIXED.items():
        has, value = attrs.get(key), desired.get(name)
        if value and has is not None and _normalized(value) != _normalized(has):
            lines.append(f"{name} is {_as_text(has)} in this swarm, the site says {_as_text(value)}: {_ONLY_INIT}")
    if desired.get("data_path_addr") and data_path and data_path[0] not in data_path[1]:
        has = data_path[0] or "the advertised address"
        lines.append(
            f"data_path_addr is {has} on this node, the site says {desired['data_path_addr']}: it can be set only when "
            "a node joins; apply swarm.absent and then the state swarm to rejoin"
        )
    return lines


_ONLY_INIT = "it can be set only when a swarm is initialised: write the current value into the site file"


def _normalized(value: object) -> list[str] | str:
    return sorted(str(item) for item in value) if isinstance(value, (list, tuple)) else str(value)


def _as_text(value: object) -> str:
    return ", ".join(str(item) for item in value) if isinstance(value, (list, tuple)) else str(value)
