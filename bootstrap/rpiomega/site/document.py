"""Parses YAML into plain data and records the line of every key, for error messages."""

from __future__ import annotations

import yaml

from omega.core import mask, plain_yaml
from rpiomega.site import yaml_errors
from rpiomega.site.errors import KeyPath, Problem

TOP = "rpiomega"
_STRING_TAG = "tag:yaml.org,2002:str"
_KEY_TAGS = {_STRING_TAG, plain_yaml.MERGE}


def implicit_value(node: yaml.ScalarNode) -> object:
    """Return the date or number that YAML converts an unquoted scalar to, or None if it reads as written.

    `omega.site.file` applies the same rule on the master. Source: yaml.org/type/int.html, float.html, timestamp.html.
    """
    kind = node.tag.rpartition(":")[2]
    if node.style is not None or kind not in ("int", "float", "timestamp"):
        return None
    try:
        value = yaml.SafeLoader("").construct_object(node)
    except ValueError:
        return plain_yaml.UNREADABLE[kind == "timestamp"]
    return value if kind == "timestamp" or str(value) != node.value else None


def same_settings(text: str, other: str) -> bool:
    """Return whether two site files are equal apart from comments, key order and formatting."""
    return Document(text).data == Document(other).data


class Document:
    """A parsed YAML file.

    :ivar data: the content as plain objects; None if it cannot be parsed
    :ivar lines: key path -> line number
    :ivar unquoted: key path -> source text of each unquoted scalar
    :ivar problems: syntax errors and unsupported YAML features
    :ivar ambiguous: problems of scalars that YAML converts unexpectedly (010 is 8, 1:30 is 90)
    """

    def __init__(self, text: str):
        self.data: object = None
        self.lines: dict[KeyPath, int] = {}
        self.unquoted: dict[KeyPath, str] = {}
        self.problems: list[Problem] = []
        self.ambiguous: list[Problem] = []
        self._parse(text)

    def line(self, key: KeyPath) -> int | None:
        """Return the line of `key`, or of its nearest ancestor in the file."""
        for length in range(len(key), -1, -1):
            if key[:length] in self.lines:
                return self.lines[key[:length]]
        return None

    def _parse(self, text: str) -> None:
        jinja_line = plain_yaml.jinja(text)
        if jinja_line:
            hint = "use plain YAML: rpiomega reads the file without Salt"
            self.problems.append(Problem((), "jinja", "Jinja is not supported", hint, jinja_line))
            return
        try:
            loader = yaml.SafeLoader(text)
            node = loader.get_single_node()
            if node is not None:
                self._walk(node, (), set())
                self.data = loader.construct_document(node)
            if self.data is None:
                hint = "generate it with `rpiomega init --force`"
                self.problems.append(Problem((), "empty", "the file is empty", hint))
        except (yaml.YAMLError, ValueError, RecursionError) as error:
            self.data = None
            if isinstance(error, ValueError) and self.ambiguous:
                self.problems += self.ambiguous  # unlike the ValueError, these have line numbers
            else:
                self.problems.append(yaml_errors.explain(text, error))

    def _walk(self, node: yaml.Node, path: KeyPath, parents: set[int]) -> None:
        line = node.start_mark.line + 1
        self.lines.setdefault(path, line)
        if id(node) in parents:
            raise yaml.MarkedYAMLError(problem="recursive alias", problem_mark=node.start_mark)
        parents = parents | {id(node)}
        unsupported = plain_yaml.unusable(node)
        if unsupported:
            self.problems.append(Problem(path, "unsupported", *unsupported, line))
            if isinstance(node, yaml.ScalarNode):
                node.tag = _STRING_TAG
        if isinstance(node, yaml.ScalarNode) and node.style is None:
            self._visit_unquoted(node, path, line)
        elif isinstance(node, yaml.SequenceNode):
            for index, item in enumerate(node.value):
                self._walk(item, (*path, index), parents)
        elif isinstance(node, yaml.MappingNode):
            self._walk_mapping(node, path, parents)

    def _visit_unquoted(self, node: yaml.ScalarNode, path: KeyPath, line: int) -> None:
        self.unquoted[path] = node.value
        value = implicit_value(node)
        if value is None:
            return
        source = node.value if len(node.value) <= 40 else f"{node.value[:37]}..."
        hint = f'quote it: "{source}"'
        if isinstance(value, int):
            hint = f"write {value}, or {hint}"
        self.ambiguous.append(Problem(path, "ambiguous", f"YAML reads `{source}` as {value}", hint, line))

    def _walk_mapping(self, node: yaml.MappingNode, path: KeyPath, parents: set[int]) -> None:
        seen: dict[str, int] = {}
        for key_node, value in node.value:
            line = key_node.start_mark.line + 1
            if not isinstance(key_node, yaml.ScalarNode):
                raise yaml.MarkedYAMLError(problem="keys must be strings", problem_mark=key_node.start_mark)
            name = key_node.value
            key = (*path, name)
            if key_node.tag not in _KEY_TAGS:
                cause = f"YAML does not read `{name}` as a string"
                self.problems.append(Problem(key, "ambiguous", cause, f'quote it: "{name}"', line))
                key_node.tag = _STRING_TAG
            if name in seen:
                # PyYAML silently keeps the last value, which could drop a node.
                cause = f"duplicate key (first on line {seen[name]})"
                self.problems.append(Problem(key, "duplicate", cause, "remove one of them", line))
            seen.setdefault(name, line)
            self.lines[key] = line
            self._walk(value, key, parents)
        for name in plain_yaml.shared(node):
            # PyYAML takes the first value, but Salt's renderer rejects the file.
            cause = f"several merged mappings define `{mask.key(name)}`"
            self.problems.append(Problem((*path, "<<"), "duplicate", cause, "set it next to `<<`", seen["<<"]))
