"""The text of the Compose files that an import or an export writes or changes. Pure functions."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import yaml

from omega.system import limited_yaml

RESET = object()  # as a value of an override: the key of the earlier files is removed
_FILE_KEYS = ("env_file", "label_file")
_SHARED_VARIABLES = re.compile("TZ|P?[UG]ID")  # as in `literal_values`
_VARIABLE = re.compile(r"[A-Za-z_]\w*", re.ASCII)
_UNQUOTED = re.compile(r"[\w./:@,+=-]*", re.ASCII)
_QUOTABLE = re.compile(r"[ -&(-\[\]-~]*")  # printable ASCII without ' and \
_ONLY_TEXT = re.compile(r"[A-Za-z/][\w./:@=-]*|\.\.?/[\w./:-]*", re.ASCII)


class _ReplacingList(list[Any]):
    pass


class _ReplacingDict(dict[str, Any]):
    pass


def replacing(value: Any) -> Any:
    """Return a value for an override that Compose does not merge with that of the earlier files (Compose 2.24.4)."""
    if isinstance(value, list):
        return _ReplacingList(value)
    return _ReplacingDict(value) if isinstance(value, dict) else value


class _Dumper(yaml.SafeDumper):
    def ignore_aliases(self, data: Any) -> bool:
        return True

    def increase_indent(self, flow: bool = False, indentless: bool = False) -> None:
        """Indent the items of a list, as Docker's documentation does."""
        super().increase_indent(flow, False)


def _represent_text(dumper: _Dumper, text: str) -> yaml.Node:
    """Compose reads YAML 1.2, in which texts such as 1e3 and 0o7 are numbers."""
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, None if _ONLY_TEXT.fullmatch(text) else '"')


_Dumper.add_representer(str, _represent_text)
_Dumper.add_representer(object, lambda dumper, _: dumper.represent_scalar("!reset", "null"))  # the value is ignored
_Dumper.add_representer(_ReplacingList, lambda dumper, items: dumper.represent_sequence("!override", items))
_Dumper.add_representer(_ReplacingDict, lambda dumper, items: dumper.represent_mapping("!override", items))


def dumps(document: Mapping[str, Any]) -> str:
    """Return YAML in which Compose finds nothing to interpolate. The document may have `RESET` and `replacing`."""
    return yaml.dump(_escaped(document), Dumper=_Dumper, sort_keys=False, width=1 << 30)


def _escaped(value: Any) -> Any:
    if isinstance(value, dict):
        return type(value)({key: _escaped(item) for key, item in value.items()})
    if isinstance(value, list):
        return type(value)(map(_escaped, value))
    return value.replace("$", "$$") if isinstance(value, str) else value


def split_environment(environment: Mapping[str, str]) -> tuple[str, dict[str, str]]:
    """Return (the text of an env file, the variables that are no secrets or that such a file cannot have)."""
    lines = []
    rest = {}
    for name, value in environment.items():
        if _SHARED_VARIABLES.fullmatch(name) or not (_VARIABLE.fullmatch(name) and _QUOTABLE.fullmatch(value)):
            rest[name] = value
        elif _UNQUOTED.fullmatch(value):
            lines.append(f"{name}={value}\n")
        else:
            lines.append(f"{name}='{value}'\n")
    return "".join(lines), rest


def with_env_files(text: str, replace: Callable[[str], str]) -> str:
    """Return a Compose file in which only the paths of env files and label files are replaced. Raise YAMLError."""
    # A node begins at its anchor, and a token after it.
    tokens = [token for token in yaml.scan(text, limited_yaml.Loader) if isinstance(token, yaml.ScalarToken)]
    starts = {token.end_mark.index: token.start_mark.index for token in tokens if token.end_mark and token.start_mark}
    documents = yaml.compose_all(text, limited_yaml.Loader)
    nodes = [node for document in documents for node in _paths(document, False)]
    paths = {node.end_mark.index: node.value for node in nodes if node.end_mark}
    for end, path in sorted(paths.items(), reverse=True):
        if end in starts and (new := replace(path)) != path:
            text = text[: starts[end]] + new + text[end:]
    return text


def _paths(node: yaml.Node, is_path: bool) -> Iterator[yaml.Node]:
    if isinstance(node, yaml.MappingNode):
        for key, value in node.value:
            yield from _paths(value, key.value == "path" if is_path else key.value in _FILE_KEYS)
    elif isinstance(node, yaml.SequenceNode):
        for item in node.value:
            yield from _paths(item, is_path)
    elif is_path:
        yield node
