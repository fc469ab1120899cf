"""Variables in Compose files: env files and interpolation.

The syntax is that of https://github.com/compose-spec/compose-spec/blob/main/12-interpolation.md.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path

from dotenv.parser import parse_stream

from rpiomega.errors import BadInput

_NAME = r"[A-Za-z_][A-Za-z0-9_]*"
_REFERENCE = re.compile(rf"\$(?:(?P<dollar>\$)|(?P<name>{_NAME})|\{{)")
_EXPRESSION = re.compile(rf"(?P<name>{_NAME})(?:(?P<colon>:?)(?P<operator>[-+?])(?P<argument>.*))?", re.DOTALL)
_SINGLE_QUOTED = re.compile(r"[^=]*=\s*'")
_SYNTAX_HINT = "write ${NAME} or ${NAME:-default}, and $$ for a literal $"


class Variables:
    """The variables of a project. `used` collects the values that have been substituted."""

    def __init__(self, values: Mapping[str, str]):
        self.values = dict(values)
        self.used: set[str] = set()

    def interpolate(self, text: str, where: str) -> str:
        """Return a text with its variables substituted.

        :param where: the file and key, for errors
        :raises BadInput: the syntax is invalid, or a variable without a default is not set
        """
        result = ""
        while reference := _REFERENCE.search(text):
            result += text[: reference.start()]
            text = text[reference.end() :]
            if reference["dollar"]:
                result += "$"
            elif reference["name"]:
                result += self._evaluate(reference["name"], where)
            else:
                end = _closing_brace(text, where)
                result += self._evaluate(text[:end], where)
                text = text[end + 1 :]
        return result + text

    def _evaluate(self, expression: str, where: str) -> str:
        match = _EXPRESSION.fullmatch(expression)
        if not match:
            raise BadInput("invalid interpolation", _SYNTAX_HINT, subject=where)
        name, operator = match["name"], match["operator"]
        value = self.values.get(name)
        if value is None or (match["colon"] and not value):
            if operator == "-":
                return self.interpolate(match["argument"], where)
            if operator == "+":
                return ""
            # `docker compose` only warns, and then starts a database with an empty password.
            reason = f" ({match['argument']})" if match["argument"] else ""
            hint = f"set it in .env or in the environment; if it may be empty, write ${{{name}:-}}"
            raise BadInput(f"the variable {name} is not set{reason}", hint, subject=where)
        if operator == "+":
            return self.interpolate(match["argument"], where)
        self.used.add(value)
        return value

    def read_env_file(self, path: Path) -> dict[str, str]:
        """Return the assignments in an env file. Values may use these variables, and those of earlier lines.

        :raises BadInput: the file is unreadable or invalid
        """
        try:
            with path.open(encoding="utf-8-sig") as file:
                bindings = list(parse_stream(file))
        except (OSError, UnicodeError) as error:
            cause = error.strerror if isinstance(error, OSError) else "not UTF-8 text"
            raise BadInput(f"cannot read the env file: {cause}", "create or correct it", subject=str(path)) from None
        assigned: dict[str, str] = {}
        for binding in bindings:
            where = f"{path}: {binding.key or f'line {binding.original.line}'}"
            if binding.error:
                raise BadInput("invalid line", "write NAME=VALUE", subject=where)
            if binding.key is None:
                continue
            if binding.value is None:
                if binding.key in self.values:
                    assigned[binding.key] = self.values[binding.key]
            elif _SINGLE_QUOTED.match(binding.original.string):  # python-dotenv's own interpolation ignores quotes
                assigned[binding.key] = binding.value
            else:
                assigned[binding.key] = Variables(assigned | self.values).interpolate(binding.value, where)
        return assigned


def _closing_brace(text: str, where: str) -> int:
    """Return the index of the brace that ends the expression at the start of `text`."""
    depth = 1
    for brace in re.finditer("[{}]", text):
        depth += 1 if brace[0] == "{" else -1
        if not depth:
            return brace.start()
    raise BadInput("invalid interpolation", _SYNTAX_HINT, subject=where)
