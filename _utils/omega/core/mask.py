"""Mask secrets in state results, which Salt stores in its job cache, and in other output. All functions are pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any

HIDDEN = "[hidden]"
# The workstation masks the results of workers, so `masked` must take linear time for any text.
# A password after its name, in arguments, labels and options: `--db-password=..`, `o: password=..`.
_NAMED = re.compile(r"(?i)((?:pass\w{0,64}|pwd|secret|token|api[_-]?key)=)[^,\s]+")
_NAME = re.compile(r"(?i)pass(word|wd)?$|secret$|token$|basicauth|api[_-]?key$")
# The password in a URL: `https://user:password@host`.
_LOGIN = re.compile(r"(://[^\s/@:]*:)[^\s/]+(?=@)")
_USER = re.compile(r"(?<![^\s:])([^\s:]*:).+")
# Broader than `_LOGIN`: also matches a URL without a scheme, or with any character in the password.
_MAY_BE_LOGIN = re.compile(r"(?s)\A(?:(?!//)[^:])*(?://|:).*[@\uff20]|%40")
MIN_LENGTH = 4  # characters; a shorter value would match all over a text
SECRET_NAME = re.compile(r"(?i)pass|secret|token|credential|auth|salt|key|(^|[_.-])(pwd?|pin|psk|code)($|[_.-])")
SECRET_OPTION = re.compile(r"""(?i)(--[\w.-]{0,64}(?:pass|password|secret|token|key)[ =])("[^"]*"|'[^']*'|\S+)""")
_HARMLESS_NAME = re.compile(
    r"(?i)(.*_)?(tz|time_?zone|lang|language|host|hostname|domain|user|username|name|db|database|dir|path|location"
    r"|level|mode|env|version|type)"
)
_HARMLESS_VALUE = re.compile(r"(?i)|true|false|yes|no|on|off|\d{1,5}|\w+://[\w.-]+(:\d+)?/?")
_WORD_LENGTH = 12  # characters; a shorter value may be a part of an ordinary word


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
        return [_argument(item, previous) for item, previous in zip(value, ["", *value])]
    if not isinstance(value, str):
        return value
    if _NAME.search(name):
        return HIDDEN
    return _LOGIN.sub(rf"\1{HIDDEN}", _NAMED.sub(rf"\1{HIDDEN}", value))


def _argument(item: Any, previous: Any) -> Any:
    """Mask a list item, which may be the value of the preceding option: `--password X`, `-u NAME:X`."""
    if not isinstance(item, str) or not isinstance(previous, str) or not previous.startswith("-"):
        return masked(item)
    if previous in ("-u", "--user"):
        return _USER.sub(rf"\1{HIDDEN}", item)
    return masked(item, previous if "=" not in previous else "")


def is_harmless(name: str, value: str) -> bool:
    """Return whether a variable is known to be no secret. Any other variable may be one."""
    if SECRET_NAME.search(name):
        return not value
    return bool(_HARMLESS_NAME.fullmatch(name) or _HARMLESS_VALUE.fullmatch(value))


def possible_secrets(variables: dict[str, Any]) -> set[str]:
    """Return the values of the variables that may be secrets, if they have at least MIN_LENGTH characters."""
    values = {str(value) for name, value in variables.items() if not is_harmless(name, str(value))}
    return {value for value in values if len(value) >= MIN_LENGTH}


def without(values: Iterable[str], lines: list[str]) -> list[str]:
    """Return the lines with HIDDEN in place of these values; of a short value, only where it is a whole word."""
    text = "\n".join(lines)
    patterns = []
    for value in sorted(values, key=len, reverse=True):
        if value and value in text:
            pattern = re.escape(value)
            patterns.append(pattern if len(value) >= _WORD_LENGTH else rf"(?<![^\W_]){pattern}(?![^\W_])")
    if not patterns:
        return lines
    any_value = re.compile("|".join(patterns))
    return [any_value.sub(HIDDEN, line) for line in lines]
