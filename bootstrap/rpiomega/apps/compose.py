"""Reads a Compose project as `docker compose` does: default files, variables, merging, profiles and env files.

The rules are those of the Compose Specification, https://github.com/compose-spec/compose-spec.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml

from omega.core import stack_record
from rpiomega.apps import syntax
from rpiomega.apps.variables import Variables
from rpiomega.errors import BadInput

DEFAULT_FILES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
SECTIONS = ("services", "networks", "volumes", "configs", "secrets")
# The keys whose value is a number or a boolean, also if it comes from a variable.
_TYPED_KEYS = {
    *("attachable", "disable", "external", "hard", "init", "internal", "max_attempts", "max_failure_ratio"),
    *("max_replicas_per_node", "mode", "nocopy", "parallelism", "pids", "pids_limit", "privileged", "read_only"),
    *("replicas", "required", "retries", "scale", "soft", "stdin_open", "tty"),
}
_USER_MAPPINGS = {"args", "driver_opts", "environment", "labels", "options", "sysctls"}  # any key, and text values
_REPLACED_LISTS = ("command", "entrypoint", "test")
# List -> the fields that identify an item: an override file replaces an item that has the same values.
_UNIQUE_ITEMS = {
    "volumes": ("target",),
    "configs": ("target",),
    "secrets": ("target",),
    "ports": ("host_ip", "published", "target", "protocol"),
}


@dataclass(frozen=True)
class Project:
    """A Compose project.

    :param folder: absolute; the base of relative paths
    :param source: the names of its files, for messages
    :param model: the merged files, with all SECTIONS: interpolated, in the long syntax, with env files resolved, and
        without the services of inactive profiles. It still has `build` and the ``x-`` keys of services
    :param variables: those of the environment and the env files
    """

    name: str
    folder: Path
    source: str
    model: dict[str, Any] = field(repr=False)
    variables: Variables = field(repr=False)


class _Loader(yaml.SafeLoader):
    """Reads scalars as Compose does. In PyYAML's YAML 1.1, `no` is a boolean, `22:22` a number, and a date no text."""

    def resolve(self, kind: type, value: str, implicit: tuple[bool, bool]) -> str:
        tag: str = super().resolve(kind, value, implicit)  # type: ignore[no-untyped-call]
        name = tag.rpartition(":")[2]
        is_text = (
            name in ("timestamp", "value")
            or (name == "bool" and value.lower() not in ("true", "false"))
            or (name in ("int", "float") and ":" in value)
        )
        return self.DEFAULT_SCALAR_TAG if is_text else tag


def load(
    files: Sequence[Path] = (),
    name: str = "",
    env_files: Sequence[Path] = (),
    profiles: Sequence[str] = (),
    environment: Mapping[str, str] = os.environ,
) -> Project:
    """Read a project.

    :param files: later files override earlier ones; default: the usual file of the working directory, and its override
    :param name: default: COMPOSE_PROJECT_NAME, then the key `name`, then the name of the first file's directory
    :param env_files: default: .env beside the first file. `environment` takes precedence
    :param profiles: the active profiles; default: COMPOSE_PROFILES
    :raises BadInput: with the file, the key and a hint
    """
    files = files or _default_files()
    folder, source = Path(os.path.abspath(files[0])).parent, ", ".join(map(str, files))
    variables = Variables(environment)
    if not env_files and (folder / ".env").is_file():
        env_files = [folder / ".env"]
    for path in env_files:
        variables.values |= variables.read_env_file(path) | dict(environment)

    documents = [(path, _read(path)) for path in files]
    name = _project_name(name, documents, folder, variables)
    variables.values["COMPOSE_PROJECT_NAME"] = name
    model: dict[str, Any] = {section: {} for section in SECTIONS}
    for path, document in documents:
        model = _merged(model, _expanded(document, str(path), variables))

    active = set(profiles or variables.values.get("COMPOSE_PROFILES", "").split(","))
    for service_name, service in list(model["services"].items()):
        with checking(f"{source}: service {service_name}"):
            own = service.pop("profiles", [])
            if own and not active.intersection([*own, "*"]):
                del model["services"][service_name]
            else:
                _resolve_environment(service, folder, variables)
    if not model["services"]:
        raise BadInput("no service to deploy", "add one under `services`, or select one with --profile", subject=source)
    return Project(name, folder, source, model, variables)


@contextlib.contextmanager
def checking(where: str) -> Iterator[None]:
    """Name a place in the errors of the block, and report a value of the wrong type or format as BadInput."""
    try:
        yield
    except BadInput as error:
        error.subject = error.subject or where
        raise
    except (ValueError, TypeError, KeyError, AttributeError) as error:
        hint = "correct it; `docker compose config` checks the file"
        raise BadInput("invalid or unsupported value", hint, subject=where) from error


def _default_files() -> list[Path]:
    for path in map(Path, DEFAULT_FILES):
        if path.is_file():
            overrides = [Path(f"{path.stem}.override{suffix}") for suffix in (".yml", ".yaml")]
            return [path, *[override for override in overrides if override.is_file()][:1]]
    raise BadInput(f"{Path.cwd()} has no {DEFAULT_FILES[0]}", "name the file: rpiomega deploy FILE")


def _read(path: Path) -> dict[str, Any]:
    try:
        document = yaml.load(path.read_bytes(), _Loader)
    except yaml.MarkedYAMLError as error:  # its text quotes the line, which may contain a password
        where = f"{path}: line {error.problem_mark.line + 1}" if error.problem_mark else str(path)
        raise BadInput(f"invalid YAML: {error.problem}", "correct it", subject=where) from None
    except yaml.YAMLError:
        raise BadInput("not a text file", "save it as UTF-8", subject=str(path)) from None
    if not isinstance(document, dict):
        raise BadInput("not a Compose file", "it needs the key `services`", subject=str(path))
    return document


def _project_name(name: str, documents: list[tuple[Path, dict[str, Any]]], folder: Path, variables: Variables) -> str:
    name = name or variables.values.get("COMPOSE_PROJECT_NAME", "")
    for path, document in reversed(documents):
        name = name or variables.interpolate(str(document.get("name") or ""), f"{path}: name")
    name = name or re.sub("[^a-z0-9_-]", "", folder.name.lower()).strip("_-")
    if not stack_record.NAME.fullmatch(name):
        raise BadInput(f"invalid stack name {name!r}", "choose one with --name: lower-case letters, digits, - and _")
    return name


def _expanded(document: dict[str, Any], file: str, variables: Variables) -> dict[str, Any]:
    """Return the sections of one file, interpolated and in the long syntax."""
    for key in document:
        if key not in (*SECTIONS, "name", "version") and not str(key).startswith("x-"):
            hint = "name the other files too: rpiomega deploy FILE FILE" if key == "include" else "remove or correct it"
            raise BadInput(f"the top-level key `{key}` is not supported", hint, subject=file)
    result = {}
    for section in SECTIONS:
        with checking(f"{file}: {section}"):
            entries = _interpolated(document.get(section) or {}, (section,), file, variables)
            result[section] = {
                name: {key: value for key, value in (entry or {}).items() if value is not None}
                for name, entry in entries.items()
            }
    for name, service in result["services"].items():
        for key in service.keys() & syntax.LONG_SYNTAX.keys():
            with checking(f"{file}: service {name}: {key}"):
                service[key] = syntax.LONG_SYNTAX[key](service[key])
    return result


def _interpolated(value: Any, keys: tuple[str, ...], file: str, variables: Variables) -> Any:
    """Return an interpolated copy of the value at `keys`. The copy shares nothing through YAML anchors."""
    if isinstance(value, dict):
        return {str(key): _interpolated(item, (*keys, str(key)), file, variables) for key, item in value.items()}
    if isinstance(value, list):
        return [_interpolated(item, keys, file, variables) for item in value]
    if not isinstance(value, str):
        return value
    text = variables.interpolate(value, f"{file}: {'.'.join(keys)}")
    is_typed = keys[-1] in _TYPED_KEYS and not _USER_MAPPINGS.intersection(keys[2:])
    return yaml.safe_load(text) if is_typed and re.fullmatch(r"[\w.]+", text) else text


def _merged(base: Any, override: Any, key: str = "") -> Any:
    if isinstance(base, dict) and isinstance(override, dict):
        return base | {name: _merged(base.get(name), value, name) for name, value in override.items()}
    if not (isinstance(base, list) and isinstance(override, list)) or key in _REPLACED_LISTS:
        return override
    if key in _UNIQUE_ITEMS:
        return list({tuple(map(item.get, _UNIQUE_ITEMS[key])): item for item in base + override}.values())
    return base + [item for item in override if item not in base]


def _resolve_environment(service: dict[str, Any], folder: Path, variables: Variables) -> None:
    """Merge a service's env files into its `environment`, and fill in the names that have no value."""
    environment: dict[str, str] = {}
    for entry in service.pop("env_file", []):
        if "format" in entry:
            raise BadInput("`format` of an env_file is not supported", "put the file's values in single quotes")
        if entry.get("required", True) or (folder / entry["path"]).exists():
            environment |= variables.read_env_file(folder / entry["path"])
    for name, value in service.pop("environment", {}).items():
        if value is not None:
            environment[name] = value
        elif name in variables.values:
            environment[name] = variables.values[name]
    if environment:
        service["environment"] = environment
