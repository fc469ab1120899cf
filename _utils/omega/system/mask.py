"""Mask secrets in state results, which Salt stores in its job cache, and in other output. All functions are pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

HIDDEN = "[hidden]"
# The workstation masks the results of workers, so `masked` must take linear time for any text.
# A password after its name, in arguments, labels and options: `--db-password=..`, `o: password=..`.
_NAMED = re.compile(r"(?i)((?:pass\w{0,64}|pwd|secret|token|api[_-]?key)=)[^,\s]+")
_NAME = re.compile(r"(?i)pass(word|wd)?$|secret$|token$|basicauth|api[_-]?key$")
# The password in a URL: `https://user:password@host`.
_LOGIN = re.compile(r"(://[^\s/@:]*:)[^\s/]+(?=@)")
# Broader than `_LOGIN`: also matches a URL without a scheme, or with any character in the password.
_MAY_BE_LOGIN = re.compile(r"(?s)\A(?:(?!//)[^:])*(?://|:).*[@\uff20]|%40")


def may_have_login(text: str) -> bool:
    """Return whether a text may be a URL with credentials, which an error message must not show."""
    return _MAY_BE_LOGIN.search(text) is not None


def key(text: Any) -> str:
    """Return a mapping key for an error message; "..." if the key may contain credentials."""
    return "..." if may_have_login(str(text)) else str(text)


def texts_in(value: Any) -> Iterator[str]:
    """Yield all string values in decoded JSON."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict):
        yield from texts_in(list(value.values()))
    elif isinstance(value, list):
        for item in value:
            yield from texts_in(item)


def masked(value: Any, name: str = "") -> Any:
    """
    Return `value` with HIDDEN in place of each password that can be recognised.

    :param value: decoded JSON
    :param name: the key or option that `value` belongs to
    """
    if isinstance(value, dict):
        return {key: masked(item, key) for key, item in value.items()}
    if isinstance(value, list):
        return [masked(item) for item in value]
    if not isinstance(value, str):
        return value
    if _NAME.search(name):
        return HIDDEN
    return _LOGIN.sub(rf"\1{HIDDEN}", _NAMED.sub(rf"\1{HIDDEN}", value))
