"""Parses the site file with the master's YAML rules, and records the line of every key for error messages."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

import yaml

from omega.board.site import file as site_file
from omega.system import limited_yaml
from rpiomega.site.errors import KeyPath, Problem

TOP = "rpiomega"
APPS = "apps"  # only `rpiomega deploy` reads this section, so the master's copy of it may be outdated
# The keys whose values are paths on the workstation. The master gets a copy of each of the NAMED_FILES.
IDENTITY = "users.identity"
KNOWN_HOSTS = "users.known_hosts"
CONSUL_ARCHIVE = "consul.archive"  # a path, or one for each architecture
NAMED_FILES = (CONSUL_ARCHIVE, "sources.ca_bundle", "network.wifi.secret_file")


def settings(text: str) -> dict[str, Any]:
    """Return the mapping below the top-level key of a site file; {} if the text has none."""
    data = Document(text).data
    body = data.get(TOP) if isinstance(data, dict) else None
    return body if isinstance(body, dict) else {}


def flatten(mapping: dict[str, Any], prefix: str = "") -> dict[str, Any]:
    """Return dotted key -> value for the scalars and lists in a nested mapping."""
    flat = {}
    for key, value in mapping.items():
        flat.update(flatten(value, f"{prefix}{key}.") if isinstance(value, dict) else {f"{prefix}{key}": value})
    return flat


def named_files(text: str) -> dict[str, str]:
    """Return dotted key -> path for the NAMED_FILES of a valid site file."""
    return {key: path for key, path in flatten(settings(text)).items() if key.startswith(NAMED_FILES) and path}


def file_name(path: str) -> str:
    """Return the name of a named file on another workstation, where it must not become a hidden file such as .git."""
    return Path(path).name.lstrip(".")


def shared_settings(mapping: dict[str, Any]) -> dict[str, Any]:
    """Return the flattened settings without what differs between workstations: SSH's files, folders, and APPS."""
    shared = {}
    for key, value in flatten(mapping).items():
        if key.startswith(NAMED_FILES):
            shared[key] = file_name(str(value))
        elif key not in (IDENTITY, KNOWN_HOSTS) and not key.startswith(f"{APPS}."):
            shared[key] = value
    return shared


def same_settings(text: str, other: str) -> bool:
    """Return whether two site files have the same `shared_settings`, whatever their comments and layout are."""
    return shared_settings(settings(text)) == shared_settings(settings(other))


def with_values(text: str, values: Mapping[str, str]) -> str:
    """Return a valid site file's text with new strings for dotted keys. A missing key is added unless its value is "".

    Comments and layout are preserved, unless YAML's anchors or block scalars make an edit in place inexact.
    """
    for key, value in values.items():
        if flatten(settings(text)).get(key, "") == value:
            continue
        path = [TOP, *key.split(".")]
        desired = json.loads(json.dumps(Document(text).data))  # a copy in which aliases share nothing
        section = desired
        for name in path[:-1]:
            section = section.setdefault(name, {})
        section[path[-1]] = value
        text = _edited(text, yaml.compose(text, limited_yaml.Loader), path, value)
        if Document(text).data != desired:
            text = yaml.safe_dump(desired, sort_keys=False)
    return text


def _edited(text: str, node: Any, path: list[str], value: object) -> str:
    """Return the text with a new value at `path` below a YAML node. A missing key becomes the first of its mapping."""
    start = node.start_mark.index
    if not path:
        return text[:start] + json.dumps(value) + text[node.end_mark.index :]
    for key, child in node.value:
        if key.value == path[0]:
            return _edited(text, child, path[1:], value)
    for name in reversed(path[1:]):
        value = {name: value}
    entry = f"{path[0]}: {json.dumps(value)}"
    if node.flow_style:
        return f"{text[: start + 1]}{entry}, {text[start + 1 :]}"
    indent = " " * node.start_mark.column
    return f"{text[:start]}{entry}\n{indent}{text[start:]}"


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
    :ivar problem: why the file cannot be used: it is empty, or `omega.board.site.file.parse` rejects it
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
        root = yaml.compose(text, limited_yaml.Loader)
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
