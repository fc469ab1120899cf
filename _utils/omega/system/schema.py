"""Validate JSON against type annotations. The workstation and the nodes use this for untrusted input.

Boards evaluate the annotations with Python 3.9: write ``Optional[X]``, because ``X | None`` is not supported.
"""

import dataclasses
import functools
import re
from typing import Annotated, Any, Union, get_args, get_origin, get_type_hints

MAX_NUMBER = 2**64
MAX_TIMESTAMP = 10**12  # seconds since 1970; `time.localtime` fails for much larger values


class Matches:
    """A constraint for ``Annotated[str, ...]``: the complete string matches a regular expression."""

    def __init__(self, pattern: str):
        self._pattern = re.compile(pattern)

    def __call__(self, value: str, path: str) -> None:
        """Raise ValueError unless the value matches."""
        if not self._pattern.fullmatch(value):
            raise ValueError(f"{path}: expected text of the form {self._pattern.pattern}")


class Keys:
    """A constraint for ``Annotated[dict[str, Any], ...]``: the types of the keys that the workstation reads.

    It suits documents that another release of the formula may have written: other keys are allowed.

    :param required: key -> type
    :param optional: key -> type; such a key may be missing or null
    """

    def __init__(self, required: dict[str, Any], /, **optional: Any):
        self._required = required
        self._optional = optional

    def __call__(self, value: dict[str, Any], path: str) -> None:
        """Raise ValueError if a key is missing or has another type."""
        for key, kind in self._required.items():
            if key not in value:
                raise ValueError(f"{path}: missing: {key}")
            decode(kind, value[key], f"{path}.{key}")
        for key, kind in self._optional.items():
            if value.get(key) is not None:
                decode(kind, value[key], f"{path}.{key}")


def _check_timestamp(value: float, path: str) -> None:
    if abs(value) > MAX_TIMESTAMP:
        raise ValueError(f"{path}: the time is out of range")


# A name, ID or IPv4 address, or "". It is safe in a command that the user copies from a hint.
Name = Annotated[str, Matches(r"([A-Za-z0-9_][A-Za-z0-9_.-]{0,252})?")]
Ipv4Address = Annotated[str, Matches(r"[0-9]{1,3}(\.[0-9]{1,3}){3}")]
Timestamp = Annotated[float, _check_timestamp]


def decode(kind: Any, value: Any, path: str, strict: bool = True) -> Any:
    """Return a JSON value as an instance of the type `kind`.

    :param kind: a dataclass, ``list[X]``, ``tuple[X, ...]``, ``dict[str, X]``, ``Optional[X]``, ``Any``, a scalar
        type, or ``Annotated[X, constraint]``, where ``constraint(value, path)`` raises ValueError
    :param path: the name of the value, for error messages
    :param strict: False to ignore unknown fields, which a newer release may have written
    :raises ValueError: the value has another type, or a field is missing or unknown
    """
    origin = get_origin(kind)
    parameters = get_args(kind)
    if kind is Any:
        return value
    if origin is Annotated:
        decoded = decode(parameters[0], value, path, strict)
        parameters[1](decoded, path)
        return decoded
    if origin is Union:  # Optional
        return None if value is None else decode(parameters[0], value, path, strict)
    if dataclasses.is_dataclass(kind) and isinstance(value, dict):
        return _dataclass(kind, value if strict else known_fields(kind, value), path, strict)
    if origin in (list, tuple) and isinstance(value, (list, tuple)):
        return origin(decode(parameters[0], item, f"{path}[{index}]", strict) for index, item in enumerate(value))
    if origin is dict and isinstance(value, dict):
        keys, values = parameters
        return {decode(keys, key, path): decode(values, item, f"{path}.{key}", strict) for key, item in value.items()}
    if type(value) in (int, float) and not abs(value) <= MAX_NUMBER:  # also true for NaN
        raise ValueError(f"{path}: the number is out of range")
    if kind is float and type(value) is int:
        return float(value)
    if type(value) is not kind:
        raise ValueError(f"{path}: expected {getattr(kind, '__name__', kind)}, got {type(value).__name__}")
    return value


def known_fields(kind: Any, given: dict[str, Any]) -> dict[str, Any]:
    """Return the items of `given` that are fields of the dataclass `kind`."""
    return {field.name: given[field.name] for field in dataclasses.fields(kind) if field.name in given}


@functools.cache
def _annotations(kind: Any) -> dict[str, Any]:
    return get_type_hints(kind, include_extras=True)


def _dataclass(kind: Any, given: dict[str, Any], path: str, strict: bool) -> Any:
    annotations = _annotations(kind)
    fields = {field.name: field for field in dataclasses.fields(kind)}
    required = {name for name, field in fields.items() if field.default is field.default_factory is dataclasses.MISSING}
    for problem, names in (("unknown", given.keys() - fields), ("missing", required - given.keys())):
        if names:
            raise ValueError(f"{path}: {problem}: {', '.join(sorted(names))}")
    return kind(**{name: decode(annotations[name], value, f"{path}.{name}", strict) for name, value in given.items()})
