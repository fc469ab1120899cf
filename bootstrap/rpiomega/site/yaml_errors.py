"""Explains YAML syntax errors. PyYAML often reports a later line than the faulty one, in parser terminology."""

from __future__ import annotations

import re

import yaml

from omega.core import mask
from rpiomega.site.errors import Problem

_UNICODE_SPACE = re.compile(r"[\u00a0\u2000-\u200b\u202f\u3000\ufeff]")
_CONTROL = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]")
_NO_SPACE = re.compile(r"\s*(?:- )?([A-Za-z_][\w-]*):([^\s/].*)")
# Limited to the length of a host name, so that a line of a pasted private key (64 characters or more) is never echoed.
_NO_COLON = re.compile(r"\s*(?:- )?([A-Za-z_][\w-]{0,62})(?: [^:'\"\[{]*)?")
_BRACKETS = {"while parsing a flow mapping": "{", "while parsing a flow sequence": "["}
_HINT = "check indentation, colons and quotes"


def explain(text: str, error: Exception) -> Problem:
    """Return the most likely cause of the `error` that parsing `text` raised."""
    lines = re.split(r"\r\n|\n|\r", text)
    for number, content in enumerate(lines, 1):
        if _CONTROL.search(content):
            return _problem("control_character", "control character", "delete it, or retype the line", number)
    if not isinstance(error, yaml.MarkedYAMLError):
        return _problem("syntax", " ".join(str(error).split()), "", None)
    mark = error.problem_mark or error.context_mark
    line = mark.line + 1 if mark else len(lines)
    opened = error.context_mark.line + 1 if error.context_mark else line
    if error.problem == "found unexpected end of stream":
        return _problem("unclosed", "unterminated quoted string", "add the closing quote", opened)
    if error.context in _BRACKETS:
        return _problem("unclosed", f"unclosed `{_BRACKETS[error.context]}` or missing comma", _HINT, opened)
    # The parser notices wrong indentation or a missing colon only at the next key or value.
    previous = next((number for number in range(line - 1, 0, -1) if _strip_comment(lines[number - 1]).strip(" ")), 0)
    for number in filter(None, (min(line, len(lines)), previous)):
        problem = _check_line(_strip_comment(lines[number - 1]), number, is_previous=number == previous)
        if problem:
            return problem
    if "block mapping" in (error.context or "") or error.problem == "mapping values are not allowed here":
        return _problem("indentation", "inconsistent indentation", "align the keys of one section", line)
    return _problem("syntax", " ".join(part for part in (error.context, error.problem) if part), _HINT, line)


def _problem(kind: str, cause: str, hint: str, line: int | None) -> Problem:
    return Problem((), kind, f"invalid YAML: {cause}", hint, line)


def _strip_comment(content: str) -> str:
    return re.split(r"(?:^|(?<=\s))#", content, maxsplit=1)[0]


def _check_line(content: str, line: int, is_previous: bool) -> Problem | None:
    """Return a common typing error in the reported line or (`is_previous`) in the preceding non-empty line."""
    if "\t" in content and not is_previous:
        return _problem("tab", "tab character", "use spaces", line)
    if _UNICODE_SPACE.search(content):
        return _problem("unicode_space", "non-ASCII space, probably pasted from a web page", "retype the spaces", line)
    if match := _NO_SPACE.fullmatch(content.rstrip()):
        hint = f"write `{match[1]}: {mask.key(match[2])}`"
        return _problem("missing_space", f"missing space after `{match[1]}:`", hint, line)
    if is_previous and (match := _NO_COLON.fullmatch(content.rstrip())):
        return _problem("missing_colon", f"missing colon after `{match[1]}`", f"write `{match[1]}:`", line)
    return None
