"""What a YAML file for the bootstrap and for Salt may contain. Standard library only: it looks at PyYAML's nodes."""

from __future__ import annotations

import re
from typing import Any

# Values that PyYAML's `construct_object` refuses: a number with more digits than Python reads, or an impossible date.
UNREADABLE = ("too long a number", "no date")
MERGE = "tag:yaml.org,2002:merge"
_TAGS = ("str", "int", "float", "bool", "null", "timestamp", "map", "seq")
JINJA = re.compile(r"\{\{|\{%|\{#")


def jinja(text: str) -> int | None:
    """
    Return the number (from 1) of the first line with Jinja; None if there is none. In a file that begins with `#!yaml`
    comments do not count; in any other file Salt renders the Jinja in comments, too.
    """
    plain, lines = text.startswith("#!yaml"), enumerate(text.splitlines(), 1)
    return next((at for at, line in lines if not (plain and line.lstrip()[:1] == "#") and JINJA.search(line)), None)


def text(value: Any) -> str:
    """Return a value as text; a bool as it is written in YAML, `true`, and not as Python's `True`."""
    return str(value).lower() if isinstance(value, bool) else str(value)


def unusable(node: Any) -> tuple[str, str] | None:
    """Return (cause, hint) for a value that is of no type JSON has, or no text in UTF-8; None if it is usable.

    :param node: a node of PyYAML's
    """
    kind = node.tag.rpartition(":")[2]
    if node.tag != f"tag:yaml.org,2002:{kind}" or kind not in _TAGS:
        if isinstance(node.value, str) and kind in ("value", "merge"):
            return f"`{node.value}` without quotes means something else to YAML", f'put it in quotes: "{node.value}"'
        tag = f"!!{kind}" if node.tag.startswith("tag:yaml.org") else node.tag
        return f"the tag {tag} is written here", "delete it, and write text, numbers, lists or keys"
    if isinstance(node.value, str) and re.search("[\ud800-\udfff]", node.value):
        return "half of a character is written here (\\ud800 to \\udfff)", "write the character itself"
    return None


def shared(node: Any) -> list[str]:
    """Return, sorted, the keys that more than one of the mappings merged by `<<` has, and the mapping itself has not.

    :param node: a mapping of PyYAML's
    """
    names = _merged(node)
    return sorted({name for name in names if names.count(name) > 1})


def _merged(node: Any) -> list[str]:
    """Return the keys that `<<` adds to a mapping, each once for every merged mapping that has it."""
    own, found = {key.value for key, _ in node.value}, list[str]()
    for value in (value for key, value in node.value if key.tag == MERGE):
        for each in value.value if value.id == "sequence" else [value]:
            if each.id == "mapping":
                found += {key.value for key, _ in each.value} | {*_merged(each)}
    return [name for name in found if name not in own]
