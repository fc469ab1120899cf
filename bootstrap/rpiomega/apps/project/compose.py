"""Reads a Compose project with `docker compose config`, so that every rule of Compose applies."""

from __future__ import annotations

import contextlib
import difflib
import functools
import ipaddress
import json
import os
import re
import shutil
import sys
import tempfile
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, ClassVar

import yaml

from omega.apps.model import mounts
from omega.apps.model.jobs import KEY as JOBS_KEY
from omega.apps.model.jobs import ON_DEMAND
from omega.apps.records import record_store
from omega.apps.run import replicas
from omega.system import compose_file, process, service_data
from rpiomega.apps.project import inputs, jobs
from rpiomega.apps.project.inputs import SECTIONS
from rpiomega.errors import BadInput
from rpiomega.site import selection

DEFAULT_FILES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
# Compose takes the first that exists, whichever name the main file has.
OVERRIDE_FILES = (
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
)
TIMEOUT = 60  # seconds
DOCKER_VOLUMES = "/var/lib/docker/volumes"
CLOCK_FILES = ("/etc/localtime", "/etc/timezone")  # of the node; always mounted read-only
# A project may read these variables of the shell without a permission. Compose needs the first four.
PLAIN_VARIABLES = re.compile("COMPOSE_.*|DOCKER_CONFIG|HOME|PATH|PWD|LANG|TZ|USER|P?[UG]ID")
# Any project may use these variables; see `rpiomega.apps.project.url_variables`. The values are valid as host names.
URL_PLACEHOLDERS = {
    f"RPIOMEGA_{name}": f"rpiomega-{name.lower()}.invalid" for name in ("URL", "URLS", "HOST", "HOSTS", "DOMAIN")
}
_WARNING = re.compile(r'level=warning msg="(.*)"|WARN\[\d+\] (.*)')
# Compose's errors about a variables file or a `$` end with the text that it could not read, which may be a password.
_QUOTED_INPUT = re.compile(r"""(failed to read .*?: [\w :]+?):? ["'].*|(with another \$\.).*""")
# Each word of an env file that may be a variable's name. Compose decides which of them are.
_POSSIBLE_NAME = re.compile(r"(?<![\w.-])[A-Za-z_][\w.-]*+(?=\s*[=:])", re.ASCII)
_COMMENT = re.compile(r"(^|\s)#[^\r\n]*")
AUTO = "auto"
OFF = "off"
UPDATE_MODES = (AUTO, OFF)
REPLICATE_MODES = (replicas.AUTO, replicas.MANUAL, OFF)


@dataclass(frozen=True)
class Project:
    """A Compose project.

    :param files: those that were named or found; the first one's directory is the base of relative paths
    :param model: with all `inputs.SECTIONS`, in the long syntax, interpolated, and without inactive profiles.
        It has the scheduled jobs, if there are any, and the services that only they run.
        The paths of mounts, configs and secrets are absolute, or begin with ``~/``
    :param variables: the values from the env files, of PLAIN_VARIABLES, and of `shell_variables`
    :param text: of the files and the env files
    :param notes: for the user
    :param inputs: the files that the project makes Compose read; relative only with a variable or a ``~``
    :param shell_variables: the variables that it takes from the shell, except PLAIN_VARIABLES
    :param replicate: its `x-replicate`: one of REPLICATE_MODES, or ""
    :param update: its `x-update`: one of UPDATE_MODES, or ""
    :param address: its `x-address`: an IPv4 address, OFF, or ""
    :param env_files: the absolute paths of those that were named, or of .env if it exists
    :param profiles: those that were named
    :param site_folder: without links, if the project is in it; see `rpiomega.apps.deploy.listing.located`
    """

    files: list[Path]
    model: dict[str, Any] = field(repr=False)
    variables: dict[str, str] = field(repr=False)
    text: str = field(repr=False)
    notes: list[str]
    inputs: list[Path] = field(default_factory=list)
    shell_variables: list[str] = field(default_factory=list)
    replicate: str = ""
    update: str = ""
    address: str = ""
    env_files: list[Path] = field(default_factory=list)
    profiles: list[str] = field(default_factory=list)
    site_folder: Path | None = None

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
    def started_services(self) -> set[str]:
        """The names of the `services`, without those that only jobs run."""
        return {name for name, service in self.services.items() if not service.get(ON_DEMAND)}

    @property
    def bind_mounts(self) -> list[tuple[str, bool]]:
        """(source, whether it is writable) of each bind mount, and of each volume that binds a directory."""
        return list(mounts.sources(self.model))

    @property
    def used_variables(self) -> dict[str, str]:
        """The variables that the files refer to."""
        names = set(re.findall(r"\$\{?(\w+)", self.text))
        return {key: value for key, value in self.variables.items() if key in names}

    @property
    def origin(self) -> str:
        """The path of the first file, which tells projects of the same name apart; the same in each checkout."""
        return self.site_path(self.files[0]) or os.path.abspath(self.files[0])

    def site_path(self, path: Path) -> str:
        """Return a path relative to the site folder; "" unless both it and the project are in there."""
        return selection.relative_path(self.site_folder, path) if self.site_folder else ""

    def local_path(self, source: str) -> Path | None:
        """Return the workstation's path that a mount's source means; None if it means a path of the node."""
        path = Path(os.path.normpath(os.path.expanduser(source)))
        if source.startswith("~"):
            return path
        if not path.is_absolute():  # Compose leaves the `device` of some volumes as it is
            return None
        if path.is_relative_to(self.folder) and self.folder != self.folder.parent:
            return path
        # Compose has made the path absolute. It was relative if the files have its beginning, such as ../shared.
        # A project gains nothing by misleading this: its permissions follow from the converted mount.
        upwards = re.match(r"(\.\./)+[^/]+", os.path.relpath(path, self.folder))
        if upwards and upwards[0] in _COMMENT.sub("", self.text):
            return path
        return None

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
    implicit_files = []
    if not files:
        files = default_files(environment)
        implicit_files = [path.absolute() for path in files[1:]]
    command = _config_command(files, name, env_files, profiles)
    source = ", ".join(map(str, files))
    folder = Path(os.path.abspath(files[0])).parent
    if not env_files:
        env_files = [folder / ".env"]
        implicit_files += env_files
    env_files = [path for path in env_files if path.is_file()]
    referenced_files = inputs.referenced_files(files, folder)  # first, because it refuses remote includes
    text = "\n".join(inputs.read_file(path).decode(errors="replace") for path in (*files, *env_files))
    existing = list(filter(os.path.isfile, referenced_files))
    other_env_files = [path for path in existing if path.suffix not in (".yaml", ".yml")]
    inputs.require_small_variables([*env_files, *other_env_files], [*files, *existing])

    config = _run_config(command, environment, source)
    model = _model(config.document, source)
    used_by_jobs = _add_jobs(model, config.document, command, environment, source)
    contents, used_by_contents = _variables_of_secrets(model, env_files, environment, source)
    shell_variables = sorted({*config.shell_variables, *used_by_contents, *used_by_jobs})
    return Project(
        files=list(files),
        model=model,
        variables=_variables(env_files, _restricted(environment, shell_variables)) | contents,
        text=text,
        notes=[*config.warnings, *_ignored_jobs(files, existing)],
        inputs=implicit_files + referenced_files,
        shell_variables=shell_variables,
        replicate=_mode(config.document, "x-replicate", REPLICATE_MODES, source),
        update=_mode(config.document, "x-update", UPDATE_MODES, source),
        address=_address(config.document, source),
        env_files=[Path(os.path.abspath(path)) for path in env_files],
        profiles=list(profiles or filter(None, environment.get("COMPOSE_PROFILES", "").split(","))),
    )


def converted_problems(text: str) -> list[str]:
    """Return why Compose rejects the text of a converted file, if it does. Raise BadInput if it is not installed."""
    environment = {name: os.environ[name] for name in ("DOCKER_CONFIG", "HOME", "PATH") if name in os.environ}
    with _private_file(text) as path:
        result = process.run([*_program(), f"--file={path}", "config", "--quiet"], TIMEOUT, env=environment)
    if not result.returncode:
        return []
    cause = result.error.replace(str(path), "the file")
    return [f"Compose rejects the file that the node would get: {cause}; change that setting, and report this as a bug"]


@contextlib.contextmanager
def _private_file(text: str) -> Iterator[Path]:
    """Yield a temporary Compose file. It has its own directory, in which Compose finds no .env."""
    with tempfile.TemporaryDirectory(prefix="rpiomega-") as scratch:
        path = Path(scratch, "compose.json")
        path.write_text(text, encoding="utf-8")
        yield path


class _OutputLoader(yaml.SafeLoader):
    """Reads the YAML that Compose prints; its JSON lacks the services' ``x-`` keys.

    Compose does not quote texts such as `=` and `2001-13-45`, in which PyYAML's own rules see other types.
    """

    yaml_implicit_resolvers: ClassVar = {  # type: ignore[misc]
        None: [
            ("tag:yaml.org,2002:null", re.compile("null$")),
            ("tag:yaml.org,2002:bool", re.compile("(true|false)$")),
            ("tag:yaml.org,2002:int", re.compile("-?[0-9]{1,20}$")),
            ("tag:yaml.org,2002:float", re.compile(r"-?[0-9]{1,20}\.[0-9]+$")),
        ]
    }

    def scan_block_scalar_indicators(self, start_mark: yaml.Mark) -> tuple[bool | None, int]:
        """Compose indents by 2, but omits that indicator for a text that begins with a line break and a space."""
        chomping, indentation = super().scan_block_scalar_indicators(start_mark)
        return chomping, indentation or 2


def _refuse_binary(_loader: yaml.SafeLoader, _node: yaml.Node) -> None:
    raise BadInput("a variable or path of the project is not valid UTF-8", "convert it, for example with iconv")


_OutputLoader.add_constructor("tag:yaml.org,2002:binary", _refuse_binary)


@dataclass(frozen=True)
class _ConfigOutput:
    """The result of `docker compose config`, and the private variables of the shell on which it depends."""

    document: dict[str, Any] = field(repr=False)
    warnings: list[str]
    shell_variables: list[str]


def _config_command(files: Sequence[Path], name: str, env_files: Sequence[Path], profiles: Sequence[str]) -> list[str]:
    options = [f"--file={path}" for path in files]
    options += [f"--env-file={path}" for path in env_files]
    options += [f"--profile={profile}" for profile in profiles]
    if name:
        options.append(f"--project-name={name}")
    return [*_program(), *options, "config"]


def _run_config(command: list[str], environment: Mapping[str, str], source: str) -> _ConfigOutput:
    """Run `docker compose config`. Raise BadInput if it rejects the project."""
    home = environment.get("HOME") or str(Path.home())
    private = _private_names(environment)
    with tempfile.TemporaryDirectory(prefix="rpiomega-") as scratch:
        # Under this other name, `~` stays recognisable after Compose has expanded it.
        alias = f"{scratch}/home"
        os.symlink(home, alias)

        def config(names: list[str]) -> process.Result:
            return process.run(
                command, TIMEOUT, env={**_restricted(environment, names), **URL_PLACEHOLDERS, "HOME": alias}
            )

        with ThreadPoolExecutor(1) as background:  # most projects use no private variable, which this run shows
            without_private = background.submit(config, [])
            result = config(private) if private else without_private.result()
        messages = result.stderr.replace(alias, home).splitlines()
        if result.returncode:
            raise _rejection(result, messages, source)

        def suffices(names: list[str]) -> bool:
            other = config(names) if names else without_private.result()
            return sorted(other.stdout.splitlines()) == sorted(result.stdout.splitlines())  # not all lists are sorted

        used = inputs.needed(private, suffices)  # a search of the text would miss included files and YAML's escapes
    text = re.sub(rf"""\b((?:source|file|device): ["']?){re.escape(alias)}""", r"\1~/.", result.stdout)
    document = yaml.load(text.replace(alias, home).replace("$$", "$"), _OutputLoader)
    return _ConfigOutput(document, _warnings(messages), used)


def _rejection(result: process.Result, messages: Iterable[str], source: str) -> BadInput:
    cause = " ".join(line.strip() for line in messages if not _WARNING.search(line))
    cause = _QUOTED_INPUT.sub(r"\1\2", cause)
    return BadInput(cause or result.error, "correct it; `docker compose config` checks the files", subject=source)


def _warnings(messages: Iterable[str]) -> list[str]:
    warnings = []
    for message in messages:
        match = _WARNING.search(message)
        if match and "is obsolete" not in message:  # the key `version`
            warnings.append((match[1] or match[2]).replace('\\"', ""))
    return list(dict.fromkeys(warnings))


def _model(document: dict[str, Any], source: str) -> dict[str, Any]:
    """Return `Project.model` for the output of Compose. Raise BadInput."""
    model: dict[str, Any] = {"name": str(document["name"])}
    for section in SECTIONS:
        model[section] = document.get(section) or {}
    if not record_store.NAME.fullmatch(model["name"]):
        raise BadInput(f"invalid name {model['name']!r}", "choose one with --name: lower-case letters, digits, - and _")
    if not model["services"]:
        raise BadInput("no service to deploy", "add one under `services`, or select one with --profile", subject=source)
    for name, service in model["services"].items():
        if awaited := service.get("depends_on", {}).keys() & (document.get(jobs.NATIVE) or {}).keys():
            hint = "make that a service, and wait with `condition: service_completed_successfully`"
            raise BadInput(f"service {name} depends on the job {min(awaited)}", hint, subject=source)
        remove_inactive_dependencies(service, model["services"].keys())
        _protect_clock_files(service)
        if service.pop(ON_DEMAND, None):
            raise BadInput(f"{ON_DEMAND} is reserved", "give the service a profile", subject=source)
    return model


def _protect_clock_files(service: dict[str, Any]) -> None:
    for mount in service.get("volumes", []):
        if mount.get("source") in CLOCK_FILES:
            mount["read_only"] = True


def _add_jobs(
    model: dict[str, Any], document: dict[str, Any], command: list[str], environment: Mapping[str, str], source: str
) -> list[str]:
    """Add the scheduled jobs to a model. Return the private variables of the shell that their services use."""
    shell_variables = []
    try:
        found = jobs.read(document)
        services = jobs.native_services(document)
        named = {job.service for job in found.values() if not job.is_exec}
        if inactive := sorted(named - model["services"].keys() - services.keys()):
            config = _run_config([*command, *inactive], environment, source)  # naming a service enables its profile
            shell_variables = config.shell_variables
            services |= {name: config.document["services"][name] for name in inactive}
            for section in set(SECTIONS) - {"services"}:
                model[section] = (config.document.get(section) or {}) | model[section]
        for service in services.values():
            _protect_clock_files(service)
        jobs.add_to_model(model, found, services)
    except BadInput as error:
        error.subject = source
        raise
    return shell_variables


def _ignored_jobs(files: Sequence[Path], referenced: Iterable[Path]) -> Iterator[str]:
    """Yield a note for each included file with jobs. Compose takes no top-level extension from such a file."""
    own = {path.resolve() for path in files}
    for path in referenced:
        is_included = path.suffix in (".yaml", ".yml") and path.resolve() not in own
        if is_included and re.search(f"(?m)^{JOBS_KEY}:", inputs.read_file(path).decode(errors="replace")):
            yield f"the {JOBS_KEY} of {path} will not run; move them to {files[0]}"


def remove_inactive_dependencies(service: dict[str, Any], active: Collection[str]) -> None:
    """Remove the references to services whose profile is off. Compose has accepted them, so they are not `required`."""
    if "depends_on" in service:
        service["depends_on"] = {name: entry for name, entry in service["depends_on"].items() if name in active}
    if "links" in service:
        service["links"] = [link for link in service["links"] if link.partition(":")[0] in active]


def _private_names(environment: Mapping[str, str]) -> list[str]:
    """Return the variables of the shell for which a project needs a permission."""
    return [name for name in environment if not PLAIN_VARIABLES.fullmatch(name)]


def _restricted(environment: Mapping[str, str], names: Sequence[str]) -> dict[str, str]:
    """Return an environment with only PLAIN_VARIABLES and `names`."""
    return {name: value for name, value in environment.items() if name in names or PLAIN_VARIABLES.fullmatch(name)}


def _variables(env_files: Sequence[Path], environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables of env files as Compose reads them, and those of `environment`. Raise BadInput."""
    names = [name for path in env_files for name in _possible_names(path)]
    if not names:
        return dict(environment)
    with _reader_of(names) as path:
        # In JSON, an unused value that is not valid UTF-8 does no harm.
        command = [*_config_command([path], "reader", env_files, ()), "--format=json"]
        result = process.run(command, TIMEOUT, env={**environment, **URL_PLACEHOLDERS})
    if result.returncode:
        raise _rejection(result, result.stderr.splitlines(), ", ".join(map(str, env_files)))
    values = json.loads(result.stdout)["services"]["reader"].get("environment", {})
    from_files = {name: compose_file.unescaped(value) for name, value in values.items() if value is not None}
    return {**from_files, **environment}


def _possible_names(env_file: Path) -> list[str]:
    return _POSSIBLE_NAME.findall(inputs.read_file(env_file).decode(errors="replace"))


def _reader_of(names: Iterable[str]) -> contextlib.AbstractContextManager[Path]:
    """Return a temporary project whose service has these variables, so that `config` prints their values."""
    service = {"image": "scratch", "environment": dict.fromkeys(names)}
    return _private_file(compose_file.dumps({"services": {"reader": service}}))


def _variables_of_secrets(
    model: dict[str, Any], env_files: Sequence[Path], environment: Mapping[str, str], source: str
) -> tuple[dict[str, str], list[str]]:
    """Return ({variable: value} for the configs and secrets, the private variables of the shell that those depend on).

    Compose does not print their content.
    """
    definitions = [*model["configs"].values(), *model["secrets"].values()]
    names = [entry["environment"] for entry in definitions if "environment" in entry]
    if not names:
        return {}, []
    with _reader_of(names) as path:
        config = _run_config(_config_command([path], model["name"], env_files, ()), environment, source)
    values = config.document["services"]["reader"].get("environment", {})
    return {name: value for name, value in values.items() if value is not None}, config.shell_variables


def _mode(document: dict[str, Any], key: str, modes: Sequence[str], source: str) -> str:
    """Return the value of a top-level key, such as `x-replicate`: one of `modes`, or "". Raise BadInput."""
    value = document.get(key, "")
    mode = value
    if isinstance(value, bool):
        mode = AUTO if value else OFF
    if mode not in ("", *modes):
        raise BadInput(f"invalid {key} {value!r}", f"use one of {', '.join(modes)}", subject=source)
    _require_top_level(document, key, lambda given: given in modes, source)
    return str(mode)


def is_address(value: object) -> bool:
    """Return whether a value is valid for `x-address`: an IPv4 address, or OFF."""
    try:
        return value == OFF or str(ipaddress.IPv4Address(value)) == value
    except ValueError:
        return False


def _address(document: dict[str, Any], source: str) -> str:
    value = document.get("x-address", "")
    if value is False:
        value = OFF
    if value != "" and not is_address(value):
        raise BadInput(f"invalid x-address {value!r}", "use an address such as 192.168.1.53, or off", subject=source)
    _require_top_level(document, "x-address", is_address, source)
    return str(value)


def _require_top_level(document: dict[str, Any], key: str, is_valid: Callable[[object], bool], source: str) -> None:
    """Raise BadInput if a key is in a service, or is misspelled. `is_valid` recognizes its values."""
    if any(key in service for service in document["services"].values()):
        raise BadInput(f"{key} applies to the whole app", "move it to the top level of the file", subject=source)
    # Compose accepts any key that begins with x-, so nothing else would notice a misspelled one.
    for section in (document, *document["services"].values()):
        others = [name for name, given in section.items() if name != key and is_valid(given)]
        if typos := difflib.get_close_matches(key, others, cutoff=0.75):
            raise BadInput(f"unknown key {typos[0]}", f"write {key}, at the top level of the file", subject=source)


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


@functools.cache
def _program() -> list[str]:
    """Return the command of Compose 2 or later. `make demo` puts one beside this Python."""
    if standalone := shutil.which("docker-compose", path=os.path.dirname(sys.executable)):
        return [standalone]
    for command in (["docker", "compose"], ["docker-compose"]):
        version = process.run([*command, "version", "--short"], TIMEOUT)
        if not version.returncode and not version.stdout.startswith("1."):
            return command
    hint = "install it (https://docs.docker.com/compose/install/); it needs no running Docker"
    raise BadInput("this machine has no Docker Compose 2 or later, which reads the Compose files", hint)


def has_default_files() -> bool:
    """Return whether Compose would find a project in the working directory."""
    return any(map(os.path.isfile, DEFAULT_FILES)) or bool(_named_files(os.environ))


def _named_files(environment: Mapping[str, str]) -> str:
    """Return COMPOSE_FILE, from the shell or from the working directory's .env; "" if it is not set."""
    env_file = Path(".env")
    if env_file.is_file() and "COMPOSE_FILE" in _possible_names(env_file):
        inputs.require_small_variables([env_file])
        environment = _variables([env_file], environment)
    return environment.get("COMPOSE_FILE", "")


def default_files(environment: Mapping[str, str]) -> list[Path]:
    """Return the files that Compose would choose. They are passed to it, so that it reads no others."""
    if names := _named_files(environment):
        files = [Path(name) for name in names.split(":")]
        if all(path.is_file() and path.resolve().is_relative_to(Path.cwd()) for path in files):
            return files
        raise BadInput(f"COMPOSE_FILE is not a list of files in {Path.cwd()}", "name them: rpiomega deploy FILE...")
    for path in map(Path, DEFAULT_FILES):
        if path.is_file():
            existing = [override for override in map(Path, OVERRIDE_FILES) if override.is_file()]
            return [path, *existing[:1]]
    raise BadInput(f"{Path.cwd()} has no {DEFAULT_FILES[0]}", "name the file: rpiomega deploy FILE")
