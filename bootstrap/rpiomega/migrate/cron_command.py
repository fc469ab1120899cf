"""Reads the few commands of a crontab that a job can replace exactly. Pure functions."""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Collection, Sequence
from dataclasses import dataclass

from omega.apps.migrate.crontabs import DOCKER, LINE, Entry
from omega.apps.migrate.survey import Original
from omega.apps.model.jobs import Job, Schedule
from rpiomega.apps.project.compose import DEFAULT_FILES, OVERRIDE_FILES

# All of the shell's syntax that is understood. In a word, the shell only removes the quotes and expands `~/`.
_TOKEN = re.compile(
    r"""[ \t]*+(?:
        (?:[12&]?>>?[ \t]*/dev/null|[12]?>&[12])(?![^ \t])
      | (?<=[ \t])\#.*
      | (?P<word>&&|(?!\d+>)(?P<home>(?<=[ \t])~(?=/))?(?:[\w@+=:,./-]|'[^']*'|"[^"$`\\]*")++(?![^ \t&>]))
    )""",
    re.VERBOSE,
)
_SYNTAX = {r"\$|`": "a variable or a substitution", r"(?<!\|)\|(?!\|)": "a pipe", "[<>]": "a redirection"}
_PROGRAM_FOLDERS = ("", "/bin", "/usr/bin", "/usr/local/bin", "/snap/bin")
_NO_EFFECT = ("MAILTO", "MAILFROM", "PATH", "SHELL")  # Compose may put any other variable into a new container
_OF_EXEC = re.compile("(CRON_)?TZ|HOME|(DOCKER|COMPOSE)_.*")
_TERMINAL_FLAGS = ("-i", "-t", "-it", "-ti", "--interactive", "--tty")
_COMPOSE_FLAGS = {"exec": (*_TERMINAL_FLAGS, "-T", "--no-TTY"), "run": ("-T", "--no-TTY", "--rm", "--no-deps")}
_OTHER_FORM = "it is no plain `docker exec`, `docker compose exec` or `docker compose run`"


class NotUnderstood(Exception):
    """Why an entry cannot become a job. The text has nothing of its command."""


@dataclass(frozen=True)
class Understood:
    """The job that does what a line does. `needs_terminal`: Docker has refused the line under cron."""

    project: str
    job: Job
    needs_terminal: bool = False


def understand(entry: Entry, originals: Collection[Original]) -> Understood:
    """Return the job for an entry of a host with these projects. Raise NotUnderstood."""
    if entry.kind != LINE:
        raise NotUnderstood(f"it is a {entry.kind}")
    words = _words(entry)
    folder = entry.home
    if words[:1] == ["cd"] and words[2:3] == ["&&"]:
        folder = _resolved(folder, words[1])
        words = words[3:]
    if "&&" in words:
        raise NotUnderstood("it has several commands")
    directory, program = posixpath.split(words[0] if words else "")
    if directory not in _PROGRAM_FOLDERS or program not in DOCKER:
        raise NotUnderstood(_OTHER_FORM)
    words = [*program.split("-")[1:], *words[1:]]
    if words[:1] == ["exec"]:
        understood = _docker_exec(entry, words[1:], originals)
    elif words[:1] == ["compose"]:
        understood = _compose(entry, words[1:], folder, originals)
    else:
        raise NotUnderstood(_OTHER_FORM)
    _require_same_conditions(entry, understood.job)
    return understood


def _words(entry: Entry) -> list[str]:
    """Return the words of a command, without its comment and its redirections to /dev/null."""
    command = entry.command.rstrip(" \t")
    if "%" in command:
        raise NotUnderstood("it has a %, which cron treats specially")
    if not command.replace("\t", " ").isprintable():
        raise NotUnderstood("it has a control character, or is not UTF-8")
    words = []
    position = 0
    while position < len(command):
        token = _TOKEN.match(command, position)
        if not token:
            found = (name for pattern, name in _SYNTAX.items() if re.search(pattern, command[position:]))
            raise NotUnderstood(f"it has {next(found, 'syntax that needs a shell')}")
        if token["home"]:
            words.append(entry.home + shlex.split(token["word"][1:])[0])
        elif token["word"]:
            words += shlex.split(token["word"])
        position = token.end()
    return words


def _options(words: Sequence[str], flags: Collection[str], short: str, long: str) -> tuple[list[str], list[str]]:
    """Return (the values of the one option that has any, the words from the first that is no option)."""
    values = []
    rest = list(words)
    while rest and rest[0].startswith("-"):
        option = rest.pop(0)
        if option in (short, long) and rest:
            values.append(rest.pop(0))
        elif option.startswith(f"{long}="):
            values.append(option.partition("=")[2])
        elif option not in flags:
            raise NotUnderstood("it has an option that a job lacks")
    if not rest:
        raise NotUnderstood(_OTHER_FORM)
    return values, rest


def _docker_exec(entry: Entry, words: Sequence[str], originals: Collection[Original]) -> Understood:
    users, (name, *command) = _options(words, _TERMINAL_FLAGS, "-u", "--user")
    options = set(words[: len(words) - len(command)])
    needs_terminal = bool(options & {"-it", "-ti"}) or options >= {"-i", "-t"}
    for original in originals:
        services = [container.service for container in original.containers]
        for container in original.containers:
            if container.name == name and services.count(container.service) == 1:
                job = Job(container.service, [entry.schedule], True, command, "".join(users[-1:]))
                return Understood(original.name, job, needs_terminal)
    raise NotUnderstood("it does not name the only container of a service")


def _compose(entry: Entry, words: Sequence[str], folder: str, originals: Collection[Original]) -> Understood:
    names, (verb, *rest) = _options(words, (), "-f", "--file")
    if verb not in _COMPOSE_FLAGS:
        raise NotUnderstood(_OTHER_FORM)
    users, (service, *command) = _options(rest, _COMPOSE_FLAGS[verb], "-u", "--user")
    files = [_resolved(folder, name) for name in names]
    matching = [original for original in originals if _is_meant(original, folder, files, verb)]
    if len(matching) != 1:
        raise NotUnderstood("it does not name the files with which one project was started")
    return Understood(matching[0].name, Job(service, [entry.schedule], verb == "exec", command, "".join(users[-1:])))


def _is_meant(original: Original, folder: str, files: list[str], verb: str) -> bool:
    """`exec` only has to find the project. `run` creates its container from the files that it reads."""
    if verb == "exec":
        return files[0] in original.files if files else folder == original.folder
    if original.env_files not in ([], [f"{original.folder}/.env"]):
        return False
    if files:
        return files == original.files
    defaults = {posixpath.join(folder, name) for name in (*DEFAULT_FILES, *OVERRIDE_FILES)}
    return folder == original.folder and defaults.issuperset(original.files)


def _require_same_conditions(entry: Entry, job: Job) -> None:
    try:
        Schedule.parse(entry.schedule)
    except ValueError:
        raise NotUnderstood("a job cannot have its schedule") from None
    if not entry.is_effective:
        raise NotUnderstood("its user may not use Docker, or cron ignores a file of that name, owner or mode")
    for name in entry.variables:
        if _OF_EXEC.fullmatch(name) or not (job.is_exec or name in _NO_EFFECT):
            raise NotUnderstood(f"its crontab sets {name}")


def _resolved(folder: str, path: str) -> str:
    return posixpath.normpath(posixpath.join(folder, path))
