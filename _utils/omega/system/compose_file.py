"""Writes Compose files from which Compose and the Docker CLI read each value unchanged."""

from __future__ import annotations

import json
import re
from typing import Any

_NEEDS_ESCAPE = re.compile(r"[\x7f-\uffff]")


def dumps(document: Any) -> str:
    """
    Return JSON that means the same to a YAML parser, which is what Docker uses.

    YAML rejects the surrogate pairs with which JSON escapes an emoji, so characters beyond U+FFFF stay as they are:
    write the text as UTF-8. Below that, YAML rejects some unescaped characters, such as DEL, and takes others for line
    breaks, such as U+0085 (YAML 1.1, sections 5.1 and 5.4).
    """
    text = json.dumps(document, ensure_ascii=False, sort_keys=True, indent=1, default=str)
    return _NEEDS_ESCAPE.sub(lambda match: f"\\u{ord(match[0]):04x}", text)


def escaped(document: Any) -> Any:
    """Return a document in which Docker finds nothing to interpolate. It never interpolates keys."""
    return _replace_in_values(document, "$", "$$")


def unescaped(document: Any) -> Any:
    """Return the argument of `escaped` for its result."""
    return _replace_in_values(document, "$$", "$")


def _replace_in_values(value: Any, old: str, new: str) -> Any:
    if isinstance(value, dict):
        return {key: _replace_in_values(item, old, new) for key, item in value.items()}
    if isinstance(value, list):
        return [_replace_in_values(item, old, new) for item in value]
    return value.replace(old, new) if isinstance(value, str) else value
