"""Reads the return of `state.apply` for an upgrade: what changes, what fails, and whether the engine stops."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Any

HOLD = " hold"


@dataclass
class Outcome:
    """changes: {what: "old -> new"}; problems: comments of the states that failed; stops: the engine stops for it."""

    changes: dict[str, str] = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)
    stops: bool = False


def read(answer: Any) -> Outcome:
    """Return the Outcome of a `state.apply`, with `test=True` or without.

    :param answer: mapping of states; a list of texts, or a text, where nothing could be applied
    """
    if not isinstance(answer, dict):
        said = answer if isinstance(answer, list) else [answer]
        return Outcome(problems=[" ".join(str(text).split()) for text in said])
    found = Outcome()
    for name, state in sorted(answer.items(), key=lambda item: item[1].get("__run_num__", 0)):
        changes, identity = state.get("changes") or {}, state.get("__id__", name)
        if state["result"] is False:
            comment = " ".join(str(state["comment"]).split())
            if "requisite failed" not in comment:  # the one that failed says why
                found.problems.append(comment)
            continue
        if identity == "docker.install":
            found.stops |= any(not what.endswith(HOLD) for what in changes)
        if identity == "docker.config":
            found.stops |= changes.get("engine") == "restart"
        for what, how in changes.items():
            if not (identity == "docker.install" and what.endswith(HOLD)):
                found.changes[_name(identity, what)] = _how(how)
    return found


def _name(identity: str, what: str) -> str:
    """Return what changes: packages and images have names of their own, settings that of their state."""
    named = len(what) > 4 or identity.startswith(f"{what}.")  # `b2` of the state b2.cli
    return what if named and re.fullmatch(r"[a-z0-9][\w.+/:-]*", what) else identity


def _how(how: Any) -> str:
    if isinstance(how, dict) and set(how) == {"old", "new"}:
        old, new = (_version(how[key]) or "none" for key in ("old", "new"))
        image = new.rpartition(":")[0]
        if image and image == old.rpartition(":")[0]:
            old, new = old.removeprefix(f"{image}:"), new.removeprefix(f"{image}:")
        return f"{new} reinstalled" if old == new else f"{old} -> {new}"
    return how if isinstance(how, str) and len(how) < 40 and "\n" not in how else "changes"


def _version(version: Any) -> str:
    """Return a package's version without the parts that name the distribution: ``5:28.5.1-1~debian.13~trixie``."""
    return re.sub(r"^\d+:|~(?:debian|ubuntu)[.\d]*~\w+$", "", str(version or ""))
