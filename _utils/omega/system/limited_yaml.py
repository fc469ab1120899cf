"""Reads owners' YAML within `omega.system.input_limits`. A few lines of aliases can expand to billions of values."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import yaml

from omega.system.input_limits import MAX_DEPTH, MAX_EXPANDED_SIZE, MAX_VALUES

_TOO_DEEP = f"nested deeper than the limit of {MAX_DEPTH} levels"
_LibyamlLoader: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)


class LimitExceeded(yaml.MarkedYAMLError):
    """A document exceeds a limit. `problem` names the limit, and quotes nothing of the document."""


@dataclass(frozen=True)
class _Extent:
    """The size of a node after the expansion of its aliases."""

    values: int
    characters: int
    depth: int


class _Composer(yaml.composer.Composer):
    """Counts the nodes as it reads them. An alias means the last anchor of its name (YAML 1.2, section 3.2.2.2)."""

    def __init__(self) -> None:
        yaml.composer.Composer.__init__(self)
        self._values = 0
        self._characters = 0
        self._depth = 0
        self._deepest = 0  # in the node that is being read
        self._extents: dict[yaml.Node, _Extent] = {}  # of the complete nodes that have an anchor

    def compose_node(self, parent: Any, index: Any) -> Any:
        event: Any = self.peek_event()  # type: ignore[attr-defined]
        start = event.start_mark
        if isinstance(event, yaml.AliasEvent):
            node = super().compose_node(parent, index)
            if node not in self._extents:
                raise LimitExceeded(problem="recursive alias", problem_mark=start)
            self._count(self._extents[node], event)
            return node

        self.anchors.pop(event.anchor, None)
        values_before = self._values
        characters_before = self._characters
        deepest_before = self._deepest
        self._deepest = 0
        self._count(_Extent(1, len(getattr(event, "value", "")), 1), event)
        self._depth += 1
        node = super().compose_node(parent, index)
        self._depth -= 1
        if node and event.anchor:
            values = self._values - values_before
            self._extents[node] = _Extent(values, self._characters - characters_before, self._deepest - self._depth)
        self._deepest = max(self._deepest, deepest_before)
        return node

    def _count(self, extent: _Extent, event: Any) -> None:
        self._values += extent.values
        self._characters += extent.characters
        self._deepest = max(self._deepest, self._depth + extent.depth)
        if self._deepest > MAX_DEPTH:
            problem = _TOO_DEEP
        elif self._values > MAX_VALUES:
            problem = f"more than the limit of {MAX_VALUES} keys and values, with the aliases expanded"
        elif self._characters > MAX_EXPANDED_SIZE:
            problem = f"more than the limit of {MAX_EXPANDED_SIZE >> 20} MiB of text, with the aliases expanded"
        else:
            return
        raise LimitExceeded(problem=problem, problem_mark=event.start_mark)


class Loader(_Composer, yaml.SafeLoader):
    """PyYAML's SafeLoader, with the limits."""

    def __init__(self, stream: str | bytes) -> None:
        yaml.SafeLoader.__init__(self, stream)
        _Composer.__init__(self)


class ComposeLoader(_Composer, _LibyamlLoader):  # type: ignore[misc]
    """Likewise with libyaml's parser, if it is installed: like Docker's, it accepts tabs between values."""

    def __init__(self, stream: str | bytes) -> None:
        _LibyamlLoader.__init__(self, stream)
        _Composer.__init__(self)

    def compose_document(self) -> Any:
        try:
            return super().compose_document()
        except yaml.scanner.ScannerError as error:
            if "nesting depth" in str(error.problem):  # libyaml reads ahead, and may reach its own limit first
                raise LimitExceeded(problem=_TOO_DEEP, problem_mark=error.problem_mark) from None
            raise
