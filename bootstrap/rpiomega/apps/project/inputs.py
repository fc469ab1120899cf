"""Finds the files and variables that a project makes Compose read, and checks the files before it does."""

from __future__ import annotations

import contextlib
import difflib
import os
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, ClassVar

import yaml

from omega.board.site import plain_yaml
from omega.system import input_limits, limited_yaml, mask
from rpiomega.errors import BadInput

SECTIONS = ("services", "networks", "volumes", "configs", "secrets")
_TOP_LEVEL_KEYS = (*SECTIONS, "include", "jobs", "name", "version")
_ASSIGNED_OR_USED = re.compile(r"(?m)^[ \t]*(?:export[ \t]+)?(?P<assigned>[\w.-]+)[ \t]*[=:]|\$\$|\$\{?(?P<used>\w+)")
LIMITS_HINT = "see `rpiomega help commands input-limits`"


def needed(candidates: list[str], suffices: Callable[[list[str]], bool], kept: Sequence[str] = ()) -> list[str]:
    """Return a minimal part of `candidates` that, with `kept`, `suffices`, as all of them do (Junker's QuickXplain)."""
    if not candidates or suffices([*kept]):
        return []
    if len(candidates) == 1:
        return candidates
    first = candidates[::2]
    second = candidates[1::2]
    of_first = needed(first, suffices, [*kept, *second])
    return of_first + needed(second, suffices, [*kept, *of_first])


class _Loader(limited_yaml.ComposeLoader):
    """Reads the names in a Compose file as Compose does: `on` and `010` are text, and `!override` changes nothing."""

    yaml_implicit_resolvers: ClassVar = {first: yaml.SafeLoader.yaml_implicit_resolvers[first] for first in ("<", "")}

    def construct_undefined(self, node: yaml.Node) -> Any:
        if isinstance(node, yaml.ScalarNode):
            return node.value
        if isinstance(node, yaml.MappingNode):
            return self.construct_mapping(node, deep=True)
        return self.construct_sequence(node, deep=True)

    def construct_yaml_binary(self, node: yaml.Node) -> str:
        return os.fsdecode(super().construct_yaml_binary(node))


_Loader.add_constructor(None, _Loader.construct_undefined)
_Loader.add_constructor("tag:yaml.org,2002:binary", _Loader.construct_yaml_binary)


def referenced_files(files: Iterable[Path], folder: Path) -> list[Path]:
    """Return the files that Compose files name, directly or not.

    Which directory a relative path starts from depends on how its file was included, so each candidate counts.

    :raises BadInput: as `read_references`; or the project exceeds a limit
    """
    names = set[tuple[str, bool]]()
    services = set[str]()
    bases = {folder}
    read = set[Path]()
    pending = {*map(Path.absolute, files)}
    while True:
        read |= pending
        _require_at_most(input_limits.MAX_PROJECT_FILES, len(read), "Compose files", folder)
        for file in pending:
            bases.add(file.parent)
            for document in _documents(file):
                names.update(_references(document, file))
                services.update(_services(document))
            _require_at_most(input_limits.MAX_SERVICES, len(services), "services", file)
        paths = {(base / name, is_yaml) for base in bases for name, is_yaml in names}
        paths |= {(Path(os.path.normpath(path)), is_yaml) for path, is_yaml in paths}
        directories = {Path(os.path.normpath(path)) for path, _ in paths if os.path.isdir(path)}
        pending = {Path(os.path.normpath(path)) for path, is_yaml in paths if is_yaml and os.path.isfile(path)} - read
        if not pending and directories <= bases:
            break
        bases |= directories
    found = {path for path, _ in paths} | {base / ".env" for base in bases - {folder}}
    existing = {path for path in found if os.path.lexists(path)}
    _require_small(existing)
    unresolved = {Path(name) for name, _ in names if re.search(r"^~|\$", name)}
    return sorted(existing | unresolved)


def _require_small(paths: Iterable[Path]) -> None:
    for path in filter(os.path.isfile, paths):
        if path.stat().st_size > input_limits.MAX_FILE_SIZE:
            raise BadInput(input_limits.TOO_LARGE, LIMITS_HINT, subject=str(path))


def require_small_variables(env_files: Sequence[Path], compose_files: Sequence[Path] = ()) -> None:
    """Raise BadInput if variables multiply each other. This only estimates their sizes; Compose reads the values."""
    sizes: dict[str, int] = {}
    total = 0
    for path in dict.fromkeys([*env_files, *compose_files]):
        name = ""  # of the variable whose value is being read
        size = 0
        position = 0
        text = ""
        with contextlib.suppress(OSError):  # Compose reports that, if it needs the file
            text = input_limits.read(path).decode(errors="replace")
        for match in _ASSIGNED_OR_USED.finditer(text):
            inserted = sizes.get(match["used"], 0)
            total += inserted
            if total > input_limits.MAX_EXPANDED_SIZE:
                cause = f"its variables expand to more than the limit of {input_limits.MAX_EXPANDED_SIZE >> 20} MiB"
                raise BadInput(cause, LIMITS_HINT, subject=str(path))
            size += match.start() - position + inserted
            position = match.end()
            if match["assigned"] and path in env_files:
                sizes[name] = size
                name = match["assigned"]
                size = 0
        sizes[name] = size + len(text) - position


def _require_at_most(limit: int, count: int, things: str, subject: Path) -> None:
    if count > limit:
        cause = f"the project has more than the limit of {limit} {things}"
        raise BadInput(cause, "divide it into several projects", subject=str(subject))


def read_file(path: Path) -> bytes:
    """Return the content of a Compose file or an env file. Raise BadInput, also if it is too large, or in UTF-16."""
    try:
        content = input_limits.read(path)
    except OSError as error:
        hint = "check its path, size and permissions"
        raise BadInput(f"cannot be read: {error.strerror}", hint, subject=str(path)) from None
    if b"\0" in content:
        raise BadInput("it is not text in UTF-8", "save it with that encoding", subject=str(path))
    return content


def read_references(file: Path) -> Iterator[tuple[str, bool]]:
    """Yield (path, whether it is a Compose file) for what a Compose file names itself.

    :raises BadInput: it is not YAML, exceeds a limit, has an unknown section, or includes what cannot be checked here
    """
    for document in _documents(file):
        yield from _references(document, file)


def _documents(file: Path) -> list[Any]:
    content = read_file(file)
    try:
        documents = list(yaml.load_all(content, _Loader))
    except limited_yaml.LimitExceeded as error:
        raise BadInput(f"line {_line(error)}: {error.problem}", LIMITS_HINT, subject=str(file)) from None
    except yaml.reader.ReaderError as error:
        line = content.count(b"\n", 0, error.position) + 1
        raise BadInput(f"line {line} is not text in UTF-8", "save it with that encoding", subject=str(file)) from None
    except (yaml.YAMLError, ValueError, KeyError, AttributeError) as error:  # its message may quote a secret
        invisible = plain_yaml.invisible_cause(content.decode(errors="replace"), _line(error))
        hint = invisible or "check the indentation, colons and quotes there, and in the line before"
        raise BadInput(f"invalid YAML at line {_line(error)}", hint, subject=str(file)) from None
    for document in documents:
        if isinstance(document, dict):  # Compose rejects any other
            _require_known_sections(document, file)
    return documents


def _line(error: Exception) -> int:
    mark = getattr(error, "problem_mark", None)
    return mark.line + 1 if mark else 1


def _require_known_sections(document: dict[Any, Any], file: Path) -> None:
    """Raise BadInput for a section that would not reach the node. Newer versions of Compose accept more of them."""
    for key in map(str, document):
        if key in _TOP_LEVEL_KEYS or key.startswith("x-"):
            continue
        hint = "remove it, or begin its name with x- to have it ignored"
        if similar := difflib.get_close_matches(key.lower(), _TOP_LEVEL_KEYS, n=1, cutoff=0.75):
            hint = f"did you mean `{similar[0]}`?"
        raise BadInput(f"the top-level section `{mask.key(key)}` is not supported", hint, subject=str(file))


def _services(document: Any) -> dict[str, Any]:
    """Return the services, and the jobs of Compose, which have the same keys."""
    found: dict[str, Any] = {}
    for key in ("services", "jobs"):
        section = document.get(key) if isinstance(document, dict) else None
        if isinstance(section, dict):
            found |= {f"{key}.{name}": entry for name, entry in section.items()}
    return found


def _references(document: Any, file: Path) -> Iterator[tuple[str, bool]]:
    """Yield (path, whether it is a Compose file) for the keys that name a file or directory."""
    services = list(_services(document).values())
    includes = _values([document], "include")
    yaml_files = _texts(includes + _values(includes, "path") + _values(_values(services, "extends"), "file"))
    directories = _texts(_values(includes, "project_directory"))
    for name in (*yaml_files, *directories):
        if re.search(r"^~|\$|://|^git@|^github\.com/", name):
            cause = f"it includes {name}, which cannot be checked before Compose reads it"
            raise BadInput(cause, "name a local file, without variables or ~", subject=str(file))
    env_files = _values(services + includes, "env_file")
    others = _texts(env_files + _values(env_files, "path") + _values(services, "label_file"))
    yield from ((name, True) for name in yaml_files)
    yield from ((name, False) for name in (*directories, *others))


def _values(items: Iterable[Any], key: str) -> list[Any]:
    """Return the values of a key in those items that are mappings. A list counts as its elements."""
    values = []
    for item in items:
        if not isinstance(item, dict) or key not in item:
            continue
        if isinstance(item[key], list):
            values.extend(item[key])
        else:
            values.append(item[key])
    return values


def _texts(items: Iterable[Any]) -> list[str]:
    return [item for item in items if isinstance(item, str)]
