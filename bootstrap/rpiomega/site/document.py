"""Parses the site file with the master's YAML rules, and records the line of every key for error messages."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import yaml

from omega.site import file as site_file
from rpiomega.site.errors import KeyPath, Problem

TOP = "rpiomega"


def settings(text: str) -> dict[str, Any]:
    """Return the mapping below the top-level key of a site file; {} if the text has none."""
    data = Document(text).data
    body = data.get(TOP) if isinstance(data, dict) else None
    return body if isinstance(body, dict) else {}


def same_settings(text: str, other: str) -> bool:
    """Return whether two site files are equal apart from comments, key order and formatting."""
    return Document(text).data == Document(other).data


def comment_out(text: str, keys: Iterable[KeyPath]) -> str:
    """Return a site file's text with the lines of these keys turned into comments. Missing keys are skipped.

    :raises ValueError: that would also change another setting, such as one on the same line
    """
    for key in keys:
        document = Document(text)
        if key not in document.lines:
            continue
        # A mapping without entries would be null, which the schema rejects.
        while sum(path[:-1] == key[:-1] for path in document.lines if path) == 1 and len(key) > 2:
            key = key[:-1]
        last = max(line for path, line in document.lines.items() if path[: len(key)] == key)
        lines = text.splitlines(keepends=True)
        for index in range(document.lines[key] - 1, last):
            lines[index] = f"# {lines[index]}"
        text = "".join(lines)
        remaining = {path for path in document.lines if path[: len(key)] != key}
        if Document(text).lines.keys() != remaining:
            raise ValueError(f"cannot comment out line {document.lines[key]}")
    return text


class Document:
    """A parsed YAML file.

    :ivar data: the content as plain objects; None if there is a `problem`
    :ivar problem: why the file cannot be used: it is empty, or `omega.site.file.parse` rejects it
    :ivar lines: key path -> line number
    :ivar unquoted: key path -> source text of each unquoted scalar
    """

    def __init__(self, text: str):
        self.data: object = None
        self.problem: Problem | None = None
        self.lines: dict[KeyPath, int] = {}
        self.unquoted: dict[KeyPath, str] = {}
        try:
            self.data = site_file.parse(text)
        except site_file.InvalidYaml as error:
            self.problem = Problem((), "syntax", str(error), line=error.line)
            return
        if self.data is None:
            self.problem = Problem((), "empty", "the file is empty", "generate it with `rpiomega init --force`")
            return
        root = yaml.compose(text, yaml.SafeLoader)
        assert root  # the file is not empty
        self._index(root, ())

    def line(self, key: KeyPath) -> int | None:
        """Return the line of `key`, or of its nearest ancestor in the file."""
        for length in range(len(key), -1, -1):
            if key[:length] in self.lines:
                return self.lines[key[:length]]
        return None

    def _index(self, node: yaml.Node, path: KeyPath) -> None:
        self.lines.setdefault(path, node.start_mark.line + 1)
        if isinstance(node, yaml.MappingNode):
            for key, value in node.value:
                self.lines[(*path, key.value)] = key.start_mark.line + 1
                self._index(value, (*path, key.value))
        elif isinstance(node, yaml.SequenceNode):
            for index, item in enumerate(node.value):
                self._index(item, (*path, index))
        elif isinstance(node, yaml.ScalarNode) and node.style is None:
            self.unquoted[path] = node.value
