"""Loads and validates the site file, reporting all schema errors at once."""

from __future__ import annotations

import difflib
import functools
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Any

from pydantic import ValidationError

from omega.board.network.wireguard import tunnel_address
from omega.board.site import file as site_file
from omega.system import formats, input_limits, mask
from rpiomega.site import checks
from rpiomega.site.describe import describe
from rpiomega.site.document import TOP, Document
from rpiomega.site.errors import KeyPath, Problem, SiteError
from rpiomega.site.schema import Site
from rpiomega.site.values import LOCATION_MARKERS

MAX_PROBLEMS = 200  # that are reported
# Pydantic's error type -> the expected type
_EXPECTED = {
    "string_type": "a string",
    "int_type": "an integer",
    "bool_type": "true or false",
    "list_type": "a list, such as [one, two]",
    "dict_type": "a mapping",
    "model_type": "a mapping",
}


def load(path: Path, files: bool = True) -> Site:
    """Read and validate a site file. Its cloud nodes have no instances yet: see `rpiomega.site.instances.located`.

    :param files: check that the files it refers to exist; False for a site file from a backup
    :raises SiteError: the file is missing, unreadable or invalid
    :raises NewerFormat: it is for a later release
    """
    try:
        text = input_limits.read(path).decode("utf-8")
    except FileNotFoundError:
        hint = "create it with `rpiomega init`, run `rpiomega site add` in a moved folder, or see `rpiomega site ls`"
        raise SiteError(path, [Problem((), "no_site_file", "no such site file", hint)]) from None
    except OSError as error:
        hint = "check the file and its permissions, or select another site with --site"
        raise SiteError(path, [Problem((), "unreadable", f"cannot be read: {error.strerror}", hint)]) from None
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise SiteError(path, [Problem((), "encoding", "invalid UTF-8", "save the file as UTF-8", line)]) from None
    return parse(text, path, files)


def parse(text: str, path: Path, files: bool = True) -> Site:
    """Validate `text` as the content of the site file `path`. `files` and errors are as for `load`."""
    document = Document(text)
    if document.problem:
        raise SiteError(path, [document.problem])
    if isinstance(document.data, dict) and isinstance(document.data.get(TOP), dict):
        document.data[TOP] |= formats.SITE.read(document.data[TOP], str(path))  # a later format has unknown keys
    site, problems = _validate(document.data, document.unquoted)
    if site and not problems:
        problems += [_under_top(problem) for problem in checks.problems(site, path.parent if files else None)]
    if problems or site is None:
        raise SiteError(path, [_with_line(problem, document) for problem in problems[:MAX_PROBLEMS]])
    return _with_tunnel_addresses(site).with_instances({})


def _with_tunnel_addresses(site: Site) -> Site:
    nodes = {
        name: node.model_copy(update={"address": node.address or tunnel_address(name, site.tunnel_network)})
        for name, node in site.nodes.items()
    }
    return site.model_copy(update={"nodes": nodes})


def unknown_node(site: Site, names: Iterable[str]) -> str:
    """Return an error message for the first of `names` that is not in the site, or "" if all are."""
    for name in names:
        if name in site.cloud_nodes and name not in site.nodes:
            return f"{name} has no instance: see `rpiomega cloud --help`"
        if name not in site.nodes:
            return f"{name} is not a node of this site: {_suggestion(name, list(site.nodes))}"
    return ""


def _validate(data: object, unquoted: dict[KeyPath, str]) -> tuple[Site | None, list[Problem]]:
    if not isinstance(data, dict) or TOP not in data:
        return None, [Problem((), "missing", f"the top-level key `{TOP}` is missing", _top_level_hint(data))]
    if cause := site_file.too_many_nodes(data[TOP]):
        return None, [Problem((TOP, "nodes"), "range", cause, "divide them among several sites")]
    hint = f"put all settings under `{TOP}`"
    problems = [Problem((str(key),), "unknown_key", "unknown top-level key", hint) for key in data if key != TOP]
    body, name_problems = _with_node_names(data[TOP])
    problems += name_problems
    try:
        return Site.model_validate(body), problems
    except ValidationError as error:
        details = _merge_union_errors([{**detail} for detail in error.errors(include_url=False)])
        reported = details[:MAX_PROBLEMS]
        problems += [_under_top(_translate(detail, unquoted.get((TOP, *detail["loc"])))) for detail in reported]
        return None, problems


def _top_level_hint(data: object) -> str:
    keys = [str(key) for key in data] if isinstance(data, dict) else []
    if "nodes" in keys or "cluster" in keys:
        return f"start the file with `{TOP}:` and indent the rest"
    close = difflib.get_close_matches(TOP, keys, n=1) + [key for key in keys if key.lower() == TOP]
    return f"replace `{close[0]}` with `{TOP}`" if close else f"start the file with `{TOP}:`"


def _with_node_names(body: object) -> tuple[object, list[Problem]]:
    """Copy each node's key to its `name` field; return the new body, and a problem for each explicit `name`."""
    nodes = body.get("nodes") if isinstance(body, dict) else None
    if not isinstance(body, dict) or not isinstance(nodes, dict):
        return body, []  # the schema reports the wrong type
    problems = [
        Problem((TOP, "nodes", key, "name"), "unknown_key", "unknown key", f"the node's name is its key, `{key}`")
        for key, value in nodes.items()
        if isinstance(value, dict) and "name" in value
    ]
    named = {key: {**value, "name": str(key)} if isinstance(value, dict) else value for key, value in nodes.items()}
    return {**body, "nodes": named}, problems


def _merge_union_errors(details: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return one error per value: pydantic reports two for a value of type ``str | int``."""
    unions = {detail["loc"][:-1] for detail in details if detail["loc"] and detail["loc"][-1] == "str"}
    merged = []
    for detail in details:
        if detail["loc"][:-1] not in unions:
            merged.append(detail)
        elif detail["loc"][-1] == "str":
            merged.append({**detail, "loc": detail["loc"][:-1], "union": True})
    return merged


def _under_top(problem: Problem) -> Problem:
    return replace(problem, key=(TOP, *problem.key))


def _with_line(problem: Problem, document: Document) -> Problem:
    key = problem.key
    # The `name` field is not in the file: report an invalid name at the node's key.
    if len(key) == 4 and key[1] == "nodes" and key[3] == "name" and problem.kind != "unknown_key":
        key = key[:3]
    return replace(problem, key=key, line=document.line(key))


def _translate(detail: dict[str, Any], unquoted: str | None) -> Problem:
    """Convert a pydantic error to a Problem. `unquoted` is the value's source text if it has no quotes."""
    key = tuple(part for part in detail["loc"] if part not in LOCATION_MARKERS)
    error_type = detail["type"]
    value = detail["input"]
    context = detail.get("ctx", {})
    if error_type == "extra_forbidden":
        return _unknown_key(key)
    if error_type == "missing":
        return Problem(key, "missing", "missing", "add this required key")
    if error_type == "value_error":
        cause, _, hint = str(context["error"]).partition("|")
        return Problem(key, "format", cause, hint)
    if error_type == "literal_error":
        quote = _quote_hint(value, unquoted) if f"'{unquoted}'" in context["expected"] else ""  # `off` is False
        return Problem(key, "choice", f"{_display(value)} is not allowed", f"use {context['expected']}{quote}")
    if error_type in ("dict_type", "model_type") and isinstance(value, list):
        entry = "NAME: {address: ...}" if key == ("nodes",) else "KEY: VALUE"
        return Problem(key, "type", "expected a mapping, not a list", f"write one `{entry}` per line, without hyphens")
    if error_type in ("too_short", "dict_type", "model_type") and key == ("nodes",):
        return Problem(key, "empty", "no nodes", "add each board with its address and roles")
    if error_type == "too_short":
        return Problem(key, "empty", "empty", "add at least one entry")
    if error_type in _EXPECTED:
        return _wrong_type(key, detail, unquoted)
    kind = "range" if error_type in ("greater_than_equal", "less_than_equal") else "type"
    return Problem(key, kind, f"{_display(value)}: {detail['msg'][0].lower()}{detail['msg'][1:]}")


def _unknown_key(key: tuple[Any, ...]) -> Problem:
    name, _, rest = str(key[-1]).partition(":")
    known = list(_spec_at(key[:-1])["keys"])
    if rest and name in known:
        return Problem(key, "missing_space", f"missing space after `{name}:`", f"write `{name}: {mask.key(rest)}`")
    return Problem(key, "unknown_key", "unknown key", _suggestion(str(key[-1]), known))


def _wrong_type(key: tuple[Any, ...], detail: dict[str, Any], unquoted: str | None) -> Problem:
    error_type = detail["type"]
    value = detail["input"]
    hint = "expected a string or an integer" if detail.get("union") else f"expected {_EXPECTED[error_type]}"
    if error_type == "string_type":
        hint += _quote_hint(value, None if _spec_at(key).get("sensitive") else unquoted)
    return Problem(key, "type", "no value" if value is None else f"{_display(value, key)} has the wrong type", hint)


def _quote_hint(value: object, unquoted: str | None) -> str:
    """Return a hint to quote a scalar that YAML converted to a number or boolean; otherwise ""."""
    if value is None or isinstance(value, (str, list, dict)):
        return ""
    return f'; quote it: "{unquoted}"' if unquoted else "; quote it"


def _display(value: object, key: KeyPath = ()) -> str:
    """Return a value for an error message: shortened, or withheld if it may contain a secret."""
    text = repr(value)
    if _spec_at(key).get("sensitive") or mask.may_have_login(text):
        return "the value"
    return text if len(text) < 40 else text[:37] + "..."


def _suggestion(word: str, known: list[str]) -> str:
    close = difflib.get_close_matches(word, known, n=1, cutoff=0.6)
    return f"did you mean `{close[0]}`?" if close else f"allowed: {', '.join(known)}"


@functools.cache
def site_spec() -> dict[str, Any]:
    """Return the spec (see `describe`) of the whole site."""
    return describe(Site)


def _spec_at(path: KeyPath) -> dict[str, Any]:
    """Return the spec (see `describe`) of a key path, or {} if the schema has no such key."""
    spec = site_spec()
    for part in path:
        spec = spec.get("items") or spec.get("keys", {}).get(part, {})
    return spec["items"] if spec.get("or_single") else spec
