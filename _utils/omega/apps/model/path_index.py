"""Finds the items whose paths overlap a path, without comparing it with each of them."""

from __future__ import annotations

from typing import Generic, TypeVar

Item = TypeVar("Item")


class PathIndex(Generic[Item]):
    """Items by normalized absolute paths. Any other key, such as a volume's name, overlaps only itself."""

    def __init__(self) -> None:
        self._at: dict[str, list[Item]] = {}
        self._below: dict[str, list[Item]] = {}

    def add(self, key: str, item: Item) -> None:
        """Add an item under one of its keys."""
        self._at.setdefault(key, []).append(item)
        for parent in _parents(key):
            self._below.setdefault(parent, []).append(item)

    def overlapping(self, key: str) -> list[Item]:
        """Return the items at, above and below a key; each once for every key of it that matches."""
        above = [item for parent in _parents(key) for item in self._at.get(parent, ())]
        return [*above, *self._at.get(key, ()), *self._below.get(key, ())]


def _parents(key: str) -> list[str]:
    if not key.startswith("/") or key == "/":
        return []
    return [key[:position] or "/" for position, character in enumerate(key) if character == "/"]
