"""Converts the schema's models to plain data: keys, types and constraints.

Pydantic's JSON Schema is not used: it omits `StringFormat` validators and changes between releases.
"""

from __future__ import annotations

import types
from collections.abc import Iterable
from typing import Annotated, Any, Literal, Union, get_args, get_origin, get_type_hints

from pydantic import AfterValidator, BaseModel
from pydantic.fields import FieldInfo

from rpiomega.site.values import StringFormat

_SCALARS = {str: "string", int: "integer", bool: "boolean", Any: "any"}


def describe(model: type[BaseModel]) -> dict[str, Any]:
    """Return ``{"type": "section", "description", "keys": {name: spec}, "required": [names]}`` for a model.

    Each spec has a `type`: string, integer, boolean, any, list, mapping, section, or several joined by " or ".
    Where they apply, it also has `description`, `default`, `nullable`, `enum`, `min`, `max`, `min_length`, `items`
    (spec of the values of a list or mapping), `names` (constraints on a mapping's keys), `or_single` (a single
    item may replace the mapping), and the fields of `StringFormat`.
    """
    annotations = get_type_hints(model, include_extras=True)
    keys = {}
    for name, field in model.model_fields.items():
        if _is_derived_name(name, field):
            continue
        spec = _describe_type(annotations[name]) | _constraints(field.metadata)
        if not field.is_required() and (spec["type"] != "section" or spec.get("nullable")):
            spec["default"] = field.get_default()
        if field.description:
            spec["description"] = " ".join(field.description.split())
        keys[name] = spec
    required = [name for name, field in model.model_fields.items() if field.is_required()]
    description = " ".join((model.__doc__ or "").split())
    return {"type": "section", "description": description, "keys": keys, "required": required}


def _describe_type(annotation: Any) -> dict[str, Any]:
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    if origin is Annotated:
        return _describe_type(arguments[0]) | _constraints(arguments[1:])
    if origin in (Union, types.UnionType):
        members = [_describe_type(member) for member in arguments if member is not type(None)]
        if members[-1].get("items") == members[0]:  # X | dict[..., X]
            return {**members[-1], "or_single": True}
        spec = members[0] if len(members) == 1 else {"type": " or ".join(member["type"] for member in members)}
        return {**spec, "nullable": True} if len(members) < len(arguments) else spec
    if origin is Literal:
        return {"type": "string", "enum": list(arguments)}
    if origin is list:
        return {"type": "list", "items": _describe_type(arguments[0])}
    if origin is dict:
        names = _derived_name_spec(arguments[1]) or _describe_type(arguments[0])
        del names["type"]
        return {"type": "mapping", **({"names": names} if names else {}), "items": _describe_type(arguments[1])}
    return {"type": _SCALARS[annotation]} if annotation in _SCALARS else describe(annotation)


def _is_derived_name(name: str, field: FieldInfo) -> bool:
    """Return whether a field is filled from its section's key in the file, as a node's name is."""
    return name == "name" and not field.description


def _derived_name_spec(annotation: Any) -> dict[str, Any] | None:
    fields = getattr(annotation, "model_fields", {})
    if "name" in fields and _is_derived_name("name", fields["name"]):
        return _describe_type(get_type_hints(annotation, include_extras=True)["name"])
    return None


def _constraints(metadata: Iterable[object]) -> dict[str, Any]:
    constraints: dict[str, Any] = {}
    for item in metadata:
        if isinstance(item, AfterValidator) and isinstance(item.func, StringFormat):
            constraints |= {name: value for name, value in vars(item.func).items() if value}
        for name, attribute in (("min", "ge"), ("max", "le"), ("min_length", "min_length")):
            if getattr(item, attribute, None) is not None:
                constraints[name] = getattr(item, attribute)
    return constraints
