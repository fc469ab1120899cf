"""Edits the section `apps` in the text of a site file, and keeps the comments and the layout of all other keys."""

from __future__ import annotations

import json
import re
import sys
import textwrap
from typing import Any

import yaml

from rpiomega.site.apps import ListedApp
from rpiomega.site.document import APPS, TOP, Document, settings

WIDTH = 100  # characters; a longer list gets a line for each item


def with_entry(text: str, name: str, entry: ListedApp) -> str:
    """Return a valid site file's text with this entry. A new one becomes the last."""
    old = settings(text).get(APPS, {}).get(name)
    new = entry.model_dump(exclude_defaults=True)
    if old is None:
        return _with_value(text, (TOP, APPS, name), new)
    for key in new | old:
        if new.get(key) != old.get(key):
            text = _with_value(text, (TOP, APPS, name, key), new.get(key))
    return text


def without_entry(text: str, name: str) -> str:
    """Return a valid site file's text without the entry of an app."""
    names = list(settings(text).get(APPS, {}))
    if name not in names:
        return text
    return _with_value(text, (TOP, APPS) if names == [name] else (TOP, APPS, name), None)


def _with_value(text: str, path: tuple[str, ...], value: object) -> str:
    """Set a key, or remove it for None. Where flow style prevents that, rewrite the mapping around it."""
    desired = json.loads(json.dumps(Document(text).data))  # a copy in which aliases share nothing
    parents = [desired]
    for key in path[:-1]:
        parents.append(parents[-1].setdefault(key, {}))
    if value is None:
        del parents[-1][path[-1]]
    else:
        parents[-1][path[-1]] = value

    for depth in range(len(path), 1, -1):
        edited = _with_lines(text, path[:depth], parents[depth - 1].get(path[depth - 1]))
        if Document(edited).data == desired:
            return edited
    return yaml.safe_dump(desired, sort_keys=False)


def _with_lines(text: str, path: tuple[str, ...], value: object) -> str:
    """Replace the lines of a key, or add them after those of its siblings. The result may be invalid."""
    numbers = Document(text).lines
    lines = text.removesuffix("\n").split("\n")
    siblings = [key for key in numbers if key and key[:-1] == path[:-1]]
    if not siblings:
        return text
    replaced = path if path in numbers else path[:-1]
    end = max(number for key, number in numbers.items() if key[: len(replaced)] == replaced)
    start = numbers[path] - 1 if path in numbers else end
    sibling = lines[numbers[siblings[0]] - 1]
    indent = " " * (len(sibling) - len(sibling.lstrip()))

    new = [] if value is None else textwrap.indent(_dumped(path[-1], value), indent).split("\n")
    if new and start < end and (comment := re.search(r"\s+#.*", lines[start])):
        new[0] += comment[0]
    return "\n".join([*lines[:start], *new, *lines[end:]]) + "\n"


def _dumped(key: str, value: Any) -> str:
    """Return a key with its value: a mapping in block style, and a short list on one line."""
    name = yaml.safe_dump(key).split("\n")[0]
    if isinstance(value, dict) and value:
        children = "\n".join(_dumped(*item) for item in value.items())
        return f"{name}:\n{textwrap.indent(children, '  ')}"
    line = yaml.safe_dump([value], default_flow_style=True, width=sys.maxsize).strip()[1:-1]
    if isinstance(value, list) and len(line) > WIDTH:
        return f"{name}:\n{textwrap.indent(yaml.safe_dump(value, width=sys.maxsize).strip(), '  ')}"
    return f"{name}: {line}"
