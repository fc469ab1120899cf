"""Decides which of the paths that containers only read belong in the backups. A stack has the answers in a label."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterable, Mapping

LABEL = "rpiomega.read-only-backups"  # of a stack's containers: {path: whether it is saved} as JSON


def decide(
    paths: Iterable[str], answers: Mapping[str, bool], earlier: Collection[str], ask: Callable[[str], bool]
) -> dict[str, bool]:
    """Return {path: whether to save it}. One of the `earlier` paths that has no answer was left out, and stays so."""
    decided = {}
    for path in paths:
        if path in answers:
            decided[path] = answers[path]
        elif path not in earlier:
            decided[path] = ask(path)
    return decided


def to_labels(answers: Mapping[str, bool]) -> dict[str, str]:
    """Return the labels for a result of `decide`."""
    return {LABEL: json.dumps(answers, sort_keys=True)} if answers else {}


def of_labels(labels: Mapping[str, str]) -> dict[str, bool]:
    """Return the argument of `to_labels`. Another text answers nothing, so that `status` names the paths."""
    try:
        answers = json.loads(labels.get(LABEL, "{}"))
        return {path: answer for path, answer in answers.items() if isinstance(answer, bool)}
    except (ValueError, AttributeError):
        return {}
