"""Reads a project's `x-jobs`, and Compose's own `jobs`, into `omega.apps.model.jobs`. Raises BadInput for the rest."""

from __future__ import annotations

import difflib
import re
import shlex
from collections.abc import Collection, Mapping
from dataclasses import asdict
from typing import Any

from omega.apps.model.jobs import DEFAULT_TIMEOUT, KEY, NAME, ON_DEMAND, Job, Schedule
from omega.system import mask, routes
from rpiomega.errors import BadInput

HELP = "see `rpiomega help jobs`"
NATIVE = "jobs"  # Compose's section (compose-go, schema/compose-spec.json: job, schedule)
_KEYS = ("schedule", "exec", "run", "command", "user", "timeout", "catch_up")
# The values that rpiomega's timers can honour. None: the key is absent.
_NATIVE_OPTIONS = {"concurrency": (None, "forbid"), "missed_fires": (None, "one", "skip")}
_UNITS = {"s": 1, "m": 60, "h": 3600, "d": 86400}
_QUOTED = re.compile(r"""\\.|'[^']*'|"(?:\\.|[^"\\])*\"""", re.DOTALL)
_USER = re.compile(r"\w[\w.-]*(:\w[\w.-]*)?", re.ASCII)


def read(document: Mapping[str, Any]) -> dict[str, Job]:
    """Return the jobs in the output of `docker compose config`, by name."""
    _require_no_typo(document)
    section = _mapping(document.get(KEY) or {}, KEY)
    jobs = {str(name): _job(f"{KEY}.{mask.key(str(name))}", entry) for name, entry in section.items()}
    for name, entry in (document.get(NATIVE) or {}).items():
        if name in jobs or name in document["services"]:
            raise BadInput(f"{NATIVE}.{name} has the name of a service, or of one of {KEY}", "rename it")
        jobs[name] = _native_job(name, entry)
    for name, job in jobs.items():
        if not NAME.fullmatch(name):
            raise BadInput(f"invalid job name {mask.key(name)!r}", "use at most 63 letters, digits, _, . and -")
        if name in document["services"] and name != job.service:  # `rpiomega run` takes both
            raise BadInput(f"{KEY}.{name} has the name of another service", "rename it")
    return jobs


def native_services(document: Mapping[str, Any]) -> dict[str, dict[str, Any]]:
    """Return each of Compose's own jobs as a service, which an older Compose can run."""
    services = {}
    for name, entry in (document.get(NATIVE) or {}).items():
        services[name] = {key: value for key, value in entry.items() if key not in ("name", "triggers")}
    return services


def add_to_model(model: dict[str, Any], jobs: Mapping[str, Job], services: Mapping[str, dict[str, Any]]) -> None:
    """Add jobs to a `Project.model`, with the `services` that only they run."""
    if not jobs:
        return
    active = set(model["services"])
    for name, service in services.items():
        dependencies = service.get("depends_on", {})
        for other in sorted(dependencies.keys() - active):
            if dependencies[other].get("required", True):
                hint = "a job starts nothing else: enable that service, or remove the dependency"
                raise BadInput(f"{name}, which a job runs, depends on {other}, which does not run", hint)
            del dependencies[other]
        service.pop("ports", None)  # as under `docker compose run`
        labels = service.get("labels", {})
        service["labels"] = {key: value for key, value in labels.items() if not key.lower().startswith("traefik.")}
        model["services"][name] = service | {ON_DEMAND: True, routes.EXTENSION: routes.NONE}
    model[KEY] = {name: asdict(job) for name, job in jobs.items()}


def as_written(job: Job) -> dict[str, Any]:
    """Return the entry of `x-jobs` from which `read` gets a job."""
    entry = {
        "schedule": job.schedules,
        "exec" if job.is_exec else "run": job.service,
        "command": job.command,
        "user": job.user,
        "timeout": "" if job.timeout == DEFAULT_TIMEOUT else f"{job.timeout}s",
        "catch_up": job.catch_up,
    }
    return {key: value for key, value in entry.items() if value or key == "schedule"}


def _require_no_typo(document: Mapping[str, Any]) -> None:
    """Compose accepts any key that begins with x-, so nothing else would notice a job that never runs."""
    for name, service in document["services"].items():
        if KEY in service:
            raise BadInput(f"{KEY} is in the service {name}", f"move it to the top level of the file; {HELP}")
    for key, section in document.items():
        if key in (KEY, NATIVE) or not isinstance(section, dict):
            continue
        has_job = any(isinstance(entry, dict) and "schedule" in entry for entry in section.values())
        if has_job and difflib.get_close_matches(key, [KEY], cutoff=0.75):
            raise BadInput(f"unknown key {key}", f"write {KEY}")


def _mapping(value: object, path: str, keys: Collection[str] = ()) -> dict[str, Any]:
    """Return a value that must be a mapping; with `keys`, one that has no others."""
    if not isinstance(value, dict):
        raise BadInput(f"{path} must be a mapping", HELP)
    for key in map(str, value):
        if keys and key not in keys and not key.startswith("x-"):
            raise BadInput(f"{path}.{mask.key(key)} is not supported", f"the keys are {', '.join(keys)}; {HELP}")
    return value


def _job(path: str, value: object) -> Job:
    entry = _mapping(value, path, _KEYS)
    service = entry.get("exec") or entry.get("run")
    if not isinstance(service, str) or not NAME.fullmatch(service) or entry.keys() >= {"exec", "run"}:
        raise BadInput(f"{path} needs either `exec: SERVICE` or `run: SERVICE`", HELP)
    if "schedule" not in entry:
        raise BadInput(f"{path}.schedule is missing", 'add one, such as "30 4 * * *"; or [] to run it only by hand')
    command = _command(f"{path}.command", entry.get("command", []))
    if "exec" in entry and not command:
        raise BadInput(f"{path}.command is missing", "add the command to run in the service's container")
    user = str(entry.get("user", ""))
    if user and not _USER.fullmatch(user):
        raise BadInput(f"{path}.user is invalid", "write USER or USER:GROUP")
    if not isinstance(entry.get("catch_up", False), bool):
        raise BadInput(f"{path}.catch_up is invalid", "write true or false")
    schedules = entry["schedule"] if isinstance(entry["schedule"], list) else [entry["schedule"]]
    return Job(
        service,
        schedules=[_schedule(f"{path}.schedule", text) for text in schedules],
        is_exec="exec" in entry,
        command=command,
        user=user,
        timeout=_seconds(f"{path}.timeout", entry.get("timeout", f"{DEFAULT_TIMEOUT}s")),
        catch_up=entry.get("catch_up", False),
    )


def _schedule(path: str, value: object) -> str:
    text = " ".join(str(value).split())
    try:
        Schedule.parse(text)
    except ValueError as error:  # not the text: a whole line of a crontab may have a password
        raise BadInput(f"{path} is invalid: {error}", f'write it like "30 4 * * *"; {HELP}') from None
    return text


def _command(path: str, value: object) -> list[str]:
    """Split a text into words, as Compose does. It runs no shell, so what only a shell understands is refused."""
    if isinstance(value, list) and all(type(word) in (str, int) and "\0" not in str(word) for word in value):
        return list(map(str, value))
    if not isinstance(value, str) or "\0" in value:
        raise BadInput(f"{path} must be a text, or a list of texts", "quote its words")
    if re.search(r"[|&;<>`$\n]", _QUOTED.sub("", value.strip())):
        raise BadInput(f"{path} needs a shell", 'write it as [sh, -c, "COMMAND"]')
    try:
        return shlex.split(value)
    except ValueError:
        raise BadInput(f"{path} has an unclosed quote", "close it") from None


def _seconds(path: str, value: object) -> int:
    if not re.fullmatch(r"([1-9][0-9]{0,6}[smhd])+", str(value)):
        raise BadInput(f"{path} is invalid", "write a duration such as 90s, 10m or 1h30m")
    return sum(int(number) * _UNITS[unit] for number, unit in re.findall(r"(\d+)(\w)", str(value)))


def _native_job(name: str, entry: Mapping[str, Any]) -> Job:
    path = f"{NATIVE}.{name}.triggers"
    triggers = _mapping(entry.get("triggers"), path, ("manual", "schedule"))
    if triggers.get("manual", True) is not True:
        raise BadInput(f"{path}.manual is not supported unless it is true", "remove it: `rpiomega run` starts any job")
    path += ".schedule"
    schedules = []
    catches_up = set[bool]()
    for item in triggers.get("schedule") or []:
        options = _mapping({"cron": item} if isinstance(item, str) else item, path, ("cron", *_NATIVE_OPTIONS))
        for key, supported in _NATIVE_OPTIONS.items():
            if options.get(key) not in supported:
                raise BadInput(f"{path}.{key}: {options[key]} is not supported", f"remove it; {HELP}")
        schedules.append(_schedule(path, options.get("cron")))
        catches_up.add(options.get("missed_fires") != "skip")
    if len(catches_up) > 1:
        raise BadInput(f"{path}.missed_fires differs between the schedules", "give all the same value")
    return Job(name, schedules, catch_up=True in catches_up)
