"""Validate JSON against type annotations. Both sides use this; a node's answer is untrusted input.

Boards evaluate the annotations with Python 3.9: write ``Optional[X]``, because ``X | None`` is not supported.
"""

import dataclasses
from typing import Any, Union, get_args, get_origin, get_type_hints


def decode(kind: Any, value: Any, path: str) -> Any:
    """Return a JSON value as an instance of the type `kind`.

    :param kind: a dataclass, ``list[X]``, ``dict[str, X]``, ``Optional[X]``, ``Any``, or a scalar type
    :param path: the name of the value, for error messages
    :raises ValueError: the value has another type, or a field is missing or unknown
    """
    origin, parameters = get_origin(kind), get_args(kind)
    if kind is Any:
        return value
    if origin is Union:  # Optional
        return None if value is None else decode(parameters[0], value, path)
    if dataclasses.is_dataclass(kind) and isinstance(value, dict):
        return _dataclass(kind, value, path)
    if origin is list and isinstance(value, (list, tuple)):
        return [decode(parameters[0], item, f"{path}[{index}]") for index, item in enumerate(value)]
    if origin is dict and isinstance(value, dict):
        keys, values = parameters
        return {decode(keys, key, path): decode(values, item, f"{path}.{key}") for key, item in value.items()}
    if kind is float and type(value) is int:
        return float(value)
    if type(value) is not kind:
        raise ValueError(f"{path}: expected {getattr(kind, '__name__', kind)}, got {type(value).__name__}")
    return value


def _dataclass(kind: Any, given: dict[str, Any], path: str) -> Any:
    annotations = get_type_hints(kind)
    fields = {field.name: field for field in dataclasses.fields(kind)}
    required = {name for name, field in fields.items() if field.default is field.default_factory is dataclasses.MISSING}
    for problem, names in (("unknown", given.keys() - fields), ("missing", required - given.keys())):
        if names:
            raise ValueError(f"{path}: {problem}: {', '.join(sorted(names))}")
    return kind(**{name: decode(annotations[name], value, f"{path}.{name}") for name, value in given.items()})
