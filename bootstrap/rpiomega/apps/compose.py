"""Reads a Compose project with `docker compose config`, so that every rule of Compose applies."""

from __future__ import annotations

import os
import re
import shutil
import sys
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import dotenv
import yaml

from omega.apps import record_store, replicas
from omega.core import process, service_data
from rpiomega.apps import inputs
from rpiomega.errors import BadInput

DEFAULT_FILES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
SECTIONS = ("services", "networks", "volumes", "configs", "secrets")
TIMEOUT = 60  # seconds
DOCKER_VOLUMES = "/var/lib/docker/volumes"
CLOCK_FILES = ("/etc/localtime", "/etc/timezone")  # of the node; always mounted read-only
# A project may read these variables of the shell without a permission. Compose needs the first four.
PLAIN_VARIABLES = re.compile("COMPOSE_.*|DOCKER_CONFIG|HOME|PATH|PWD|LANG|TZ|USER|P?[UG]ID")
_WARNING = re.compile(r'level=warning msg="(.*)"|WARN\[\d+\] (.*)')
OFF = "off"
REPLICATE_MODES = (replicas.AUTO, replicas.MANUAL, OFF)


@dataclass(frozen=True)
class Project:
    """A Compose project.

    :param files: those that were named or found; the first one's directory is the base of relative paths
    :param model: with all SECTIONS, in the long syntax, interpolated, and without the services of inactive profiles.
        The paths of mounts, configs and secrets are absolute, or begin with ``~/``
    :param variables: the values of the variables that the files mention
    :param text: of the files and the env files
    :param notes: for the user
    :param inputs: the files that the project makes Compose read; relative only with a variable or a ``~``
    :param shell_variables: the variables that it takes from the shell, except PLAIN_VARIABLES
    :param replicate: its `x-replicate`: one of REPLICATE_MODES, or ""
    """

    files: list[Path]
    model: dict[str, Any] = field(repr=False)
    variables: dict[str, str] = field(repr=False)
    text: str = field(repr=False)
    notes: list[str]
    inputs: list[Path] = field(default_factory=list)
    shell_variables: list[str] = field(default_factory=list)
    replicate: str = ""

    @property
    def name(self) -> str:
        """The project's name."""
        return str(self.model["name"])

    @property
    def services(self) -> dict[str, dict[str, Any]]:
        """The services by name."""
        return dict(self.model["services"])

    @property
    def folder(self) -> Path:
        """The project's directory."""
        return Path(os.path.abspath(self.files[0])).parent

    @property
    def source(self) -> str:
        """The names of the files, for messages."""
        return ", ".join(map(str, self.files))

    @property
    def bind_mounts(self) -> list[tuple[str, bool]]:
        """(source, whether it is writable) of each bind mount, and of each volume that binds a directory."""
        mounts = [mount for service in self.services.values() for mount in service.get("volumes", [])]
        sources = [(mount["source"], not mount.get("read_only")) for mount in mounts if mount["type"] == "bind"]
        return sources + [(path, True) for path in map(bound_directory, self.model["volumes"].values()) if path]

    def local_path(self, source: str) -> Path | None:
        """Return the workstation's path that a mount's source means; None if it means a path of the node."""
        path = Path(os.path.normpath(os.path.expanduser(source)))
        # Compose has made the path absolute. It was relative if the files have its beginning, such as ../shared.
        upwards = re.match(r"(\.\./)+[^/]+", os.path.relpath(path, self.folder))
        is_inside = path.is_relative_to(self.folder) and self.folder != self.folder.parent
        return path if source.startswith("~") or is_inside or (upwards and upwards[0] in self.text) else None

    def content(self, definition: dict[str, Any]) -> bytes | Path:
        """Return the content of a config or secret, or the file that has it. Raise BadInput for an unset variable."""
        if "file" in definition:
            return Path(os.path.normpath(os.path.expanduser(definition["file"])))
        if "environment" in definition and definition["environment"] not in self.variables:
            raise BadInput(f"the variable {definition['environment']} is not set", "set it in .env or in the shell")
        return str(self.variables.get(definition.get("environment", ""), definition.get("content", ""))).encode()


def load(
    files: Sequence[Path] = (),
    name: str = "",
    env_files: Sequence[Path] = (),
    profiles: Sequence[str] = (),
    environment: Mapping[str, str] = os.environ,
) -> Project:
    """Read a project. The arguments are the options of `docker compose`.

    :raises BadInput: Compose is not installed, or rejects the project
    """
    found = [] if files else _default_files(environment)
    files = list(files or found)
    options = [f"--file={path}" for path in files] + [f"--env-file={path}" for path in env_files]
    options += [f"--profile={profile}" for profile in profiles] + ([f"--project-name={name}"] if name else [])
    source = ", ".join(map(str, files))
    home = environment.get("HOME") or str(Path.home())
    folder = Path(os.path.abspath(files[0])).parent
    implicit = [path.absolute() for path in found[1:]] + [folder / ".env"] * (not env_files)
    read = implicit + inputs.referenced_files(files, folder)
    command = [*_program(), *options, "config"]
    private = [key for key in environment if not PLAIN_VARIABLES.fullmatch(key)]
    with tempfile.TemporaryDirectory(prefix="rpiomega-") as scratch:
        # Under this other name, `~` stays recognisable after Compose has expanded it.
        os.symlink(home, alias := f"{scratch}/home")

        def config(names: list[str]) -> process.Result:
            given = {key: value for key, value in environment.items() if key in names or key not in private}
            return process.run(command, TIMEOUT, env={**given, "HOME": alias})

        result = config(private)
        messages = result.stderr.replace(alias, home).splitlines()
        if result.returncode:
            cause = " ".join(line.strip() for line in messages if not _WARNING.search(line))
            hint = "correct it; `docker compose config` checks the files"
            raise BadInput(cause or result.error, hint, subject=source)
        # A search of the text would miss included files and YAML's escapes. Compose does not sort all lists.
        expected = sorted(result.stdout.splitlines())
        used = inputs.needed(private, lambda names: sorted(config(names).stdout.splitlines()) == expected)
    text = re.sub(rf"""\b((?:source|file|device): ["']?){re.escape(alias)}""", r"\1~/.", result.stdout)
    document = yaml.safe_load(text.replace(alias, home).replace("$$", "$"))
    model: dict[str, Any] = {
        "name": str(document["name"]),
        **{section: document.get(section) or {} for section in SECTIONS},
    }
    if not record_store.NAME.fullmatch(model["name"]):
        raise BadInput(f"invalid name {model['name']!r}", "choose one with --name: lower-case letters, digits, - and _")
    for mount in [mount for service in model["services"].values() for mount in service.get("volumes", [])]:
        mount.update({"read_only": True} if mount.get("source") in CLOCK_FILES else {})
    if not model["services"]:
        raise BadInput("no service to deploy", "add one under `services`, or select one with --profile", subject=source)

    warnings = [(match[1] or match[2]).replace('\\"', "") for match in map(_WARNING.search, messages) if match]
    notes = [warning for warning in dict.fromkeys(warnings) if "is obsolete" not in warning]  # the key `version`
    env_files = [path for path in env_files or [files[0].parent / ".env"] if path.is_file()]
    text = "\n".join(path.read_text(errors="replace") for path in (*files, *env_files))
    values = {key: value or "" for path in env_files for key, value in dotenv.dotenv_values(path).items()}
    mentioned = set(re.findall(r"\w+", text + yaml.safe_dump([model["configs"], model["secrets"]])))
    variables = {key: value for key, value in {**values, **environment}.items() if key in mentioned}
    used += [entry.get("environment") for section in ("configs", "secrets") for entry in model[section].values()]
    return Project(files, model, variables, text, notes, read, sorted({*used} & {*private}), _mode(document, source))


def _mode(document: dict[str, Any], source: str) -> str:
    """Return the value of the top-level key `x-replicate`. Raise BadInput."""
    value = document.get("x-replicate", "")
    mode = (replicas.AUTO if value else OFF) if isinstance(value, bool) else value
    if mode not in ("", *REPLICATE_MODES):
        raise BadInput(f"invalid x-replicate {value!r}", f"use one of {', '.join(REPLICATE_MODES)}", subject=source)
    if any("x-replicate" in service for service in document["services"].values()):
        raise BadInput("x-replicate applies to the whole app", "move it to the top level of the file", subject=source)
    return str(mode)


def swarm_features(project: Project, overlays: Iterable[str] = ()) -> list[str]:
    """Return what shows that a project was written for Swarm. `overlays`: the swarm's overlay networks."""
    features = []
    for name, service in project.services.items():
        deploy = service.get("deploy") or {}
        if deploy.get("mode", "replicated") != "replicated":
            features.append(f"service {name} has the mode {deploy['mode']}")
        elif deploy.get("replicas", 1) > 1:
            features.append(f"service {name} has {deploy['replicas']} replicas")
        elif deploy.get("placement"):
            features.append(f"service {name} has a placement")
    for key, network in project.model["networks"].items():
        if network.get("driver") == "overlay" or (network.get("external") and network["name"] in overlays):
            features.append(f"network {key} is an overlay")
    for section in ("configs", "secrets"):
        external = [key for key, entry in project.model[section].items() if entry.get("external")]
        features += [f"{section[:-1]} {key} is external" for key in external]
    return features


def mount_problem(mount: dict[str, Any]) -> str:
    """Return why the data of a mount would not be safe, or ""."""
    source = mount.get("source", "")
    if source == DOCKER_VOLUMES or mount.get("read_only") or not service_data.within(source, DOCKER_VOLUMES):
        return ""
    return f"{source} is in Docker's own directory, where data is not backed up; use a named volume"


def bound_directory(volume: dict[str, Any]) -> str:
    """Return the directory that a volume binds, or ""."""
    options = volume.get("driver_opts") or {}
    return str(options.get("device", "")) if {"bind", "rbind"} & {*options.get("o", "").split(",")} else ""


def all_labels(service: dict[str, Any]) -> dict[str, str]:
    """Return the labels of a service's containers, and those under `deploy`, which take precedence."""
    return {**service.get("labels", {}), **(service.get("deploy") or {}).get("labels", {})}


def refuse(project: Project, problems: Iterable[str]) -> None:
    """Raise one BadInput with all problems of a project, if there are any."""
    if unique := list(dict.fromkeys(problems)):
        error = BadInput("cannot be deployed:", subject=project.source)
        for problem in unique:
            error.add_note(f"  {problem}")
        raise error


def without_extensions(mapping: dict[str, Any]) -> dict[str, Any]:
    """Return a mapping without its own ``x-`` keys, and without those that have no value."""
    return {key: value for key, value in mapping.items() if not key.startswith("x-") and value is not None}


def _program() -> list[str]:
    """Return the command of Compose 2 or later. `make demo` puts one beside this Python."""
    standalone = shutil.which("docker-compose", path=os.path.dirname(sys.executable))
    for command in [[standalone]] if standalone else (["docker", "compose"], ["docker-compose"]):
        version = process.run([*command, "version", "--short"], TIMEOUT)
        if not version.returncode and not version.stdout.startswith("1."):
            return command
    hint = "install it (https://docs.docker.com/compose/install/); it needs no running Docker"
    raise BadInput("this machine has no Docker Compose 2 or later, which reads the Compose files", hint)


def _default_files(environment: Mapping[str, str]) -> list[Path]:
    """Return the files that Compose would choose. They are passed to it, so that it reads no others."""
    if names := environment.get("COMPOSE_FILE") or dotenv.dotenv_values(".env").get("COMPOSE_FILE"):
        files = [Path(name) for name in names.split(":")]
        if all(path.is_file() and path.resolve().is_relative_to(Path.cwd()) for path in files):
            return files
        raise BadInput(f"COMPOSE_FILE is not a list of files in {Path.cwd()}", "name them: rpiomega deploy FILE...")
    for path in map(Path, DEFAULT_FILES):
        if path.is_file():
            overrides = [path.with_name(f"{path.stem}.override.{suffix}") for suffix in ("yml", "yaml")]
            return [path, *[override for override in overrides if override.is_file()][:1]]
    raise BadInput(f"{Path.cwd()} has no {DEFAULT_FILES[0]}", "name the file: rpiomega deploy FILE")
