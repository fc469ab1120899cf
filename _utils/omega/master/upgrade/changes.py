"""Summarize the return of `state.apply`: the changes, the failures, and whether Docker Engine stops."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Any

from omega.board.docker.packages import ENGINES

HOLD_SUFFIX = " hold"  # of a change that only sets a package's apt hold
MAX_CHANGE_LENGTH = 40  # characters; a longer text is a diff
# This release raised the minimum API version from 1.24 (docs.docker.com/engine/release-notes/29).
API_BREAK = 29


@dataclass
class StateSummary:
    """The summary of a state run.

    :param changes: ``{name: "old -> new"}``
    :param failures: the comments of the failed states
    :param stops_engine: the changes stop Docker Engine
    :param drops_old_api: the changes upgrade Docker Engine from an earlier release to API_BREAK or later
    """

    changes: dict[str, str] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)
    stops_engine: bool = False
    drops_old_api: bool = False


def summarize(result: Any) -> StateSummary:
    """Return the summary of a `state.apply`, with or without ``test=True``.

    :param result: the states by key; a message or a list of messages if no state could run
    """
    if not isinstance(result, dict):
        messages = result if isinstance(result, list) else [result]
        return StateSummary(failures=[_single_line(message) for message in messages])
    summary = StateSummary()
    for key, state in sorted(result.items(), key=lambda item: item[1].get("__run_num__", 0)):
        changes = state.get("changes") or {}
        state_id = state.get("__id__", key)
        if state["result"] is False:
            comment = _single_line(state["comment"])
            if "requisite failed" not in comment:  # the failed requisite has the cause
                summary.failures.append(comment)
            continue
        if state_id == "docker.install":
            changes = {name: change for name, change in changes.items() if not name.endswith(HOLD_SUFFIX)}
            summary.stops_engine |= bool(changes)
            summary.drops_old_api = 0 < _engine_major(changes, "old") < API_BREAK <= _engine_major(changes, "new")
        if state_id == "docker.config":
            summary.stops_engine |= changes.get("engine") == "restart"
        for name, change in changes.items():
            summary.changes[_display_name(state_id, name)] = _describe(change)
    return summary


def _engine_major(changes: dict[str, Any], side: str) -> int:
    """Return the engine's "old" or "new" major version, which may be that of another package; 0 if there is none."""
    for name in ENGINES:
        if version := _short_version(changes.get(name, {}).get(side)):
            match = re.match(r"\d+", version)
            return int(match[0]) if match else API_BREAK  # "latest"
    return 0


def _single_line(text: Any) -> str:
    return " ".join(str(text).split())


def _display_name(state_id: str, name: str) -> str:
    """Return the name of a changed package or image; for a changed setting or file, the ID of its state."""
    meaningful = len(name) > 4 or state_id.startswith(f"{name}.")  # not `diff` or `mode`, but `b2` of the state b2.cli
    return name if meaningful and re.fullmatch(r"[a-z0-9][\w.+/:-]*", name) else state_id


def _describe(change: Any) -> str:
    if isinstance(change, dict) and set(change) == {"old", "new"}:
        old, new = (_short_version(change[key]) or "none" for key in ("old", "new"))
        image = new.rpartition(":")[0]
        if image and image == old.rpartition(":")[0]:
            old = old.removeprefix(f"{image}:")
            new = new.removeprefix(f"{image}:")
        return f"{new} reinstalled" if old == new else f"{old} -> {new}"
    if isinstance(change, str) and len(change) < MAX_CHANGE_LENGTH and "\n" not in change:
        return change
    return "changes"


def _short_version(version: Any) -> str:
    """Remove the epoch and the distribution from a package version such as ``5:28.5.1-1~debian.13~trixie``."""
    return re.sub(r"^\d+:|~(?:debian|ubuntu)[.\d]*~\w+$", "", str(version or ""))
