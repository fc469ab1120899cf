"""Parses the site file for the master and the workstation, rejecting YAML errors that Salt's renderer accepts."""

from __future__ import annotations

import copy
import functools
import os
from typing import Any

import yaml

from omega.board.site import plain_yaml
from omega.board.site.check import TOP
from omega.system import formats, input_limits, limited_yaml, mask

NAME = "site.sls"
UPLOAD_HINT = "run `rpiomega apply` on the workstation to upload its site file"
KEY_TAGS = ("tag:yaml.org,2002:str", plain_yaml.MERGE)
CONVERTED_TYPES = ("int", "float", "timestamp")


class InvalidYaml(ValueError):
    """The text is not plain YAML. `line` counts from 1, and is None if the parser does not report it."""

    def __init__(self, cause: str, line: int | None = None):
        super().__init__(f"invalid YAML: {cause}")
        self.line = line


def read(folder: str) -> Any:
    """Return the value of the top-level key `rpiomega`, not yet validated against the schema.

    :param folder: the first directory in the base environment's ``pillar_roots``
    :raises ValueError: the file is missing or is not plain YAML; the message has the path, the cause and a hint
    :raises NewerFormat: it is for a later release
    """
    path = os.path.join(folder, NAME)
    try:
        data = copy.deepcopy(_parse_once(input_limits.read(path).decode("utf-8")))
    except FileNotFoundError:
        raise ValueError(f"{path}: no such site file; {UPLOAD_HINT}, or `rpiomega init` without a master") from None
    except OSError as error:
        raise ValueError(f"{path}: cannot be read: {error.strerror}; {UPLOAD_HINT}") from None
    except UnicodeDecodeError:
        raise ValueError(f"{path}: invalid UTF-8; {UPLOAD_HINT}") from None
    except InvalidYaml as error:
        location = f"{path}:{error.line}" if error.line else path
        raise ValueError(f"{location}: {error}; correct the file, or {UPLOAD_HINT}") from None
    if not isinstance(data, dict) or TOP not in data:
        raise ValueError(f"{path}: the top-level key `{TOP}` is missing; {UPLOAD_HINT}")
    if cause := too_many_nodes(data[TOP]):
        raise ValueError(f"{path}: {cause}; divide them among several sites")
    return formats.SITE.read(data[TOP], path)


def too_many_nodes(site: Any) -> str:
    """Return the cause if a site that is not validated yet exceeds the limit of nodes; else ""."""
    nodes = site.get("nodes") if isinstance(site, dict) else None
    if isinstance(nodes, dict) and len(nodes) > input_limits.MAX_NODES:
        return f"more than the limit of {input_limits.MAX_NODES} nodes"
    return ""


@functools.lru_cache(maxsize=1)
def _parse_once(text: str) -> Any:
    """The master reads the file for the pillar of each node, and the file grows with their number."""
    return parse(text)


def parse(text: str) -> Any:
    """Return the content of a site file; None if it is empty.

    :raises InvalidYaml: a syntax error, Jinja, a duplicate key, a value that YAML converts unexpectedly, or a limit
    """
    if line := plain_yaml.jinja(text):
        raise InvalidYaml("Jinja is not supported, because rpiomega also reads the file without Salt", line)
    try:
        loader = limited_yaml.Loader(text)
        node = loader.get_single_node()
        if node is None:
            return None
        _walk(node)
        return loader.construct_document(node)
    except yaml.MarkedYAMLError as error:
        # Not str(error), which quotes the line: it may contain a secret.
        context = error.context and error.context_mark and f"{error.context} on line {error.context_mark.line + 1}"
        cause = f"{error.problem} ({context})" if context else str(error.problem)
        line = error.problem_mark.line + 1 if error.problem_mark else None
        if line and (hint := plain_yaml.invisible_cause(text, line)):
            cause += f"; {hint}"
        raise InvalidYaml(cause, line) from None
    except (KeyError, AttributeError):  # PyYAML's errors for `!!bool text` and `!!timestamp text`
        raise InvalidYaml("a value does not match its tag; delete the tag") from None
    except (yaml.YAMLError, ValueError) as error:
        raise InvalidYaml(" ".join(str(error).split())) from None


def _walk(node: yaml.Node) -> None:
    unsupported = plain_yaml.unusable(node)
    if unsupported:
        raise _error("; ".join(unsupported), node)
    if isinstance(node, yaml.MappingNode):
        _check_keys(node)
        for _, value in node.value:
            _walk(value)
        _check_merges(node)
    elif isinstance(node, yaml.SequenceNode):
        for value in node.value:
            _walk(value)
    elif isinstance(node, yaml.ScalarNode) and node.style is None and node.tag.rpartition(":")[2] in CONVERTED_TYPES:
        _check_conversion(node)


def _check_conversion(node: yaml.ScalarNode) -> None:
    """Reject scalars that YAML converts unexpectedly (010 is 8). Source: yaml.org/type."""
    is_date = node.tag.endswith("timestamp")
    try:
        value = str(yaml.SafeLoader("").construct_object(node))
    except ValueError:
        value = plain_yaml.UNREADABLE[is_date]
    if value != node.value or is_date:
        source = node.value if len(node.value) <= 40 else f"{node.value[:37]}..."
        hint = "write a plain decimal number, or quote it" if node.tag.endswith("int") else "quote it"
        raise _error(f'YAML reads `{source}` as {value}; {hint}: "{source}"', node)


def _check_keys(node: yaml.MappingNode) -> None:
    """Reject non-string keys and duplicates. PyYAML silently keeps the last duplicate, which could drop a node."""
    seen: dict[str, int] = {}
    for key, _ in node.value:
        if not isinstance(key, yaml.ScalarNode):
            raise _error("keys must be strings", key)
        if key.tag not in KEY_TAGS:
            raise _error(f'YAML does not read `{key.value}` as a string; quote it: "{key.value}"', key)
        if key.value in seen:
            raise _error(f"duplicate key `{mask.key(key.value)}` (first on line {seen[key.value]})", key)
        seen[key.value] = key.start_mark.line + 1


def _check_merges(node: yaml.MappingNode) -> None:
    """Reject a key that several merged mappings define. Salt's renderer does too, but without a line number."""
    shared = plain_yaml.shared(node)
    if shared:
        merge = next(key for key, _ in node.value if key.tag == plain_yaml.MERGE)
        raise _error(f"several merged mappings define `{mask.key(shared[0])}`; set it next to `<<`", merge)


def _error(problem: str, node: yaml.Node) -> yaml.MarkedYAMLError:
    return yaml.MarkedYAMLError(problem=problem, problem_mark=node.start_mark)
