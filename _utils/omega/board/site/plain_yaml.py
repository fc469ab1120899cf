"""The subset of YAML that the bootstrap and Salt both read. Standard library only: it inspects PyYAML's nodes."""

from __future__ import annotations

import re
from collections import Counter
from typing import Any

# Values that PyYAML's `construct_object` refuses: a number with more digits than Python reads, or an impossible date.
UNREADABLE = ("too long a number", "no date")
MERGE = "tag:yaml.org,2002:merge"
_TAGS = ("str", "int", "float", "bool", "null", "timestamp", "map", "seq")
JINJA = re.compile(r"\{\{|\{%|\{#")


def jinja(text: str) -> int | None:
    """
    Return the number of the first line that contains Jinja, counted from 1, or None.

    Comments are ignored only if the file starts with `#!yaml`; otherwise Salt renders Jinja in comments too.
    """
    plain = text.startswith("#!yaml")
    lines = enumerate(text.splitlines(), 1)
    return next(
        (number for number, line in lines if not (plain and line.lstrip()[:1] == "#") and JINJA.search(line)), None
    )


def invisible_cause(text: str, line: int) -> str:
    """Return a hint if a syntax error at a line, counted from 1, may be due to what looks like a space; else ""."""
    for number, content in list(enumerate(text.splitlines()[:line], 1))[-2:]:
        if re.match(" *\t", content):
            return f"line {number} is indented with a tab: use spaces"
        if re.search("(^ *|[:-])\xa0", content):
            return f"line {number} has a no-break space, as from a web page: replace it with a space"
    return ""


def text(value: Any) -> str:
    """Convert a value to a string, with booleans spelled as in YAML: `true`, not `True`."""
    return str(value).lower() if isinstance(value, bool) else str(value)


def unusable(node: Any) -> tuple[str, str] | None:
    """Return (cause, hint) if a PyYAML node is not a JSON type or not valid Unicode, otherwise None."""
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
    """
    Return the sorted keys that several mappings merged by `<<` define, and that the mapping does not override.

    :param node: a PyYAML mapping node
    """
    return sorted(name for name, count in Counter(_merged(node)).items() if count > 1)


def _merged(node: Any) -> list[str]:
    """Return the keys that `<<` adds to a mapping, each once for every merged mapping that has it."""
    own = {key.value for key, _ in node.value}
    merged = list[str]()
    for key, value in node.value:
        if key.tag != MERGE:
            continue
        mappings = value.value if value.id == "sequence" else [value]
        for mapping in mappings:
            if mapping.id == "mapping":
                merged += {key.value for key, _ in mapping.value} | {*_merged(mapping)}
    return [name for name in merged if name not in own]
