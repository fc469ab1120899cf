"""The old host's cron lines and timers in `rpiomega import`: makes jobs of some, and lists the others."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace

from omega.apps.migrate import crontabs, survey
from omega.apps.migrate.crontabs import LINE, TIMER, Entry, HostSchedules
from omega.apps.migrate.survey import Original
from omega.apps.model import jobs
from omega.apps.model.jobs import Job
from omega.plans.cluster import Cluster
from omega.system import files
from omega.system.service_data import is_system_path, within
from rpiomega.apps.project import jobs as project_jobs
from rpiomega.errors import BadInput
from rpiomega.migrate import data
from rpiomega.migrate.candidate import Candidate, OldHost
from rpiomega.migrate.cron_command import NotUnderstood, Understood, understand

HELP = "`rpiomega help jobs import-cron-lines`"
# Anything else in the place of a schedule may be a part of a command.
_NAMES = "sun|mon|tue|wed|thu|fri|sat|jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec"
_CRON_SCHEDULE = re.compile(rf"(?i)@[a-z]{{1,10}}|([0-9*,/ -]|{_NAMES}){{1,100}}")
_CALENDAR = re.compile(r"[\w*,/:.~ -]{1,100}", re.ASCII)
_STARTS = {"up", "start", "restart", "create"}
_OTHER_PROJECT = "its project is not a part of this import"
_REWRITE = "write it as a job, and remove it"


class CronImport:
    """
    Reads what a host runs on a schedule. Raises Failure.

    :param node: the one that gets the apps; "" leaves the choice to the import
    :param keeps_lines: make no jobs
    """

    def __init__(self, cluster: Cluster, host: OldHost, node: str, keeps_lines: bool) -> None:
        self._cluster = cluster
        self._host = host
        self._node = node
        self._keeps_lines = keeps_lines
        folders = {folder for original in host.survey.projects for folder in _folders(original)}
        self.found = cluster.call(host.name, crontabs.read_schedules, sorted(folders))
        self._jobs: dict[int, tuple[str, Understood]] = {}  # {index of an entry: (the job's name, the job)}
        self._obstacles: dict[int, str] = {}

    def add_jobs(self, candidates: Sequence[Candidate]) -> None:
        """Add a job to its candidate's `override` for each line that one can replace."""
        by_name = {candidate.name: candidate for candidate in candidates if candidate.project}
        obstacle = self._common_obstacle() if self.found.entries else ""
        for index, entry in enumerate(self.found.entries):
            try:
                understood = understand(entry, self._host.survey.projects)
                if obstacle or understood.project not in by_name:
                    raise NotUnderstood(obstacle or _OTHER_PROJECT)
                self._jobs[index] = (_add_job(by_name[understood.project], understood.job), understood)
            except NotUnderstood as error:
                self._obstacles[index] = str(error)

    def _common_obstacle(self) -> str:
        if self._keeps_lines:
            return "you have given --keep-cron"
        if self._host.is_node and self._node in ("", self._host.name):
            return ""
        site = self._cluster.site
        nodes = [self._node] if self._node else [node for node in site.addresses if node not in site.remote]
        zones = self._cluster.query_available(nodes, crontabs.read_timezone)
        if others := sorted(node for node, zone in zones.items() if not zone or zone != self.found.timezone):
            return f"{self._host.name} has another time zone than {others[0]}"
        return "" if zones else "no node has reported its time zone"

    def lines(self, candidates: Sequence[Candidate], earlier: Sequence[Candidate]) -> list[str]:
        """Return the table's part on the entries, for the projects that can be imported, and those imported earlier."""
        possible = [candidate for candidate in candidates if not candidate.problems]
        indexes = range(len(self.found.entries))
        lines = [line for index in indexes for line in self._describe(index, possible, earlier)]
        lines += [f"NOT READ: {path} ({cause}); check what it runs" for path, cause in self.found.unread.items()]
        if not (possible and lines):
            return []
        return ["", f"Scheduled on {self._host.name} ({HELP}):", *(f"  {line}" for line in lines)]

    def _describe(self, index: int, candidates: Sequence[Candidate], earlier: Sequence[Candidate]) -> Iterator[str]:
        entry = self.found.entries[index]
        names = {candidate.name for candidate in candidates}
        if index in self._jobs:
            name, understood = self._jobs[index]
            if understood.project in names:
                yield f"{label(entry)}: becomes the job {name} of {understood.project}, and is commented out"
                if understood.needs_terminal:
                    yield "  with -it, the line has failed under cron; the job will run"
                return
        if entry.job_of and entry.job_of not in names:
            return
        if entry.job_of:
            yield f"{label(entry)}: DOES NOT RUN: an earlier import has commented it out; restore it, or write a job"
        else:
            yield from self._describe_effects(entry, [*candidates, *earlier])
        if entry.kind == LINE and names.intersection(_projects_of(entry, self._host.survey.projects)):
            yield f"  it is no job, because {self._obstacles.get(index, _OTHER_PROJECT)}"

    def _describe_effects(self, entry: Entry, imported: Sequence[Candidate]) -> Iterator[str]:
        """Yield what an entry that stays active does, once these projects are apps."""
        projects = _projects_of(entry, self._host.survey.projects)
        affected = [candidate for candidate in imported if candidate.name in projects]
        if any("prune" in words and words[0] in ("system", "container") for words in entry.mentions.commands):
            yield f"{label(entry)}: WOULD DELETE the stopped originals; disable it until you trust the apps"
        elif projects and not affected:
            yield f"{label(entry)}: stays, with {', '.join(projects)}"
        elif not projects:
            yield f"{label(entry)}: stays; it mentions Docker, but no project by name: check what it needs"
        for candidate in affected:
            yield f"{label(entry)}: {_effect(entry, candidate, candidate.node == self._host.name)}"

    def comment_out(self, app: str) -> None:
        """Disable the lines that have become jobs of an app, which has taken over for good."""
        by_path: dict[str, list[str]] = {}
        for index, (_, understood) in self._jobs.items():
            entry = self.found.entries[index]
            if understood.project == app and not entry.job_of:
                by_path.setdefault(entry.path, []).append(entry.text)
        for path, lines in by_path.items():
            copy = self._cluster.call(self._host.name, crontabs.comment_out, app, path, lines)
            self._cluster.say(f"commented out the jobs of {app} in {path} on {self._host.name}; its copy is {copy}")


def label(entry: Entry) -> str:
    """Return the place and the schedule of an entry. It has nothing of its command."""
    place = entry.path
    if entry.kind == LINE:
        place = f"{entry.path}:{entry.number}"
    pattern = _CALENDAR if entry.kind == TIMER else _CRON_SCHEDULE
    return f"{place} ({entry.schedule if pattern.fullmatch(entry.schedule) else 'invalid schedule'})"


def named_paths(found: HostSchedules, original: Original) -> dict[str, str]:
    """
    Return {a path in a project's folder: a phrase for the first entry that names it}. An entry may read or write it.

    Lines that a job could replace are left out, since they reach the data only through a container. So is the folder
    itself, if an entry only changes into it.
    """
    paths: dict[str, str] = {}
    for entry in found.entries:
        with contextlib.suppress(NotUnderstood):
            understand(entry, [original])
            continue
        directories = [path for path in entry.mentions.directories if path != original.folder]
        for path in (*entry.mentions.paths, *directories):
            if within(path, original.folder) and not entry.job_of:
                paths.setdefault(path, phrase_for(entry))
    return paths


def phrase_for(entry: Entry) -> str:
    """Return a name for an entry that says what it is."""
    return f"the {'timer' if entry.kind == TIMER else 'cron job'} {label(entry)}"


def _add_job(candidate: Candidate, job: Job) -> str:
    """Return the name of a job, which a candidate has afterwards. Raise NotUnderstood."""
    assert candidate.project
    existing = jobs.of_compose(candidate.project.model)
    for name, other in existing.items():  # as after `export`, which has printed this line
        is_same = replace(other, schedules=job.schedules, timeout=job.timeout, catch_up=False) == job
        if is_same and job.schedules[0] in other.schedules:
            return name
    services = candidate.project.services
    is_disabled = "profiles" in candidate.override.get("services", {}).get(job.service, {})  # a replaced proxy
    if job.service not in services or is_disabled or (job.is_exec and jobs.ON_DEMAND in services[job.service]):
        raise NotUnderstood("its service is not among those that are imported")
    taken = {*existing, *services, *candidate.override.get(jobs.KEY, {})}
    name = files.free_name(f"cron-{job.service}"[:55], exists=taken.__contains__)
    written = project_jobs.as_written(job) | {"schedule": job.schedules[0]}
    try:
        project_jobs.read({jobs.KEY: {name: written}, "services": {}})
    except BadInput:
        raise NotUnderstood("it lacks a command, or has a user that a job cannot have") from None
    candidate.override.setdefault(jobs.KEY, {})[name] = written
    return name


def _folders(original: Original) -> list[str]:
    """Return a project's folder, and the other paths that it writes."""
    paths = [original.folder, *(mount.path for mount in original.mounts if mount.path and mount.is_writable)]
    return [path for path in paths if path != survey.NO_FOLDER and not is_system_path(path)]


def _names(original: Original) -> set[str]:
    """Return the words by which a Docker command can refer to a project's containers and volumes."""
    volumes = {mount.volume for mount in original.mounts if mount.volume}
    return volumes | {container.name for container in original.containers}


def _projects_of(entry: Entry, originals: Collection[Original]) -> list[str]:
    """Return the projects that an entry refers to. A path belongs to the innermost folder that has it."""
    found = {entry.job_of}
    for path in (*entry.mentions.paths, *entry.mentions.directories):
        owners = [(len(folder), item.name) for item in originals for folder in _folders(item) if within(path, folder)]
        innermost = max(owners, default=(0, ""))[0]
        found.update(name for length, name in owners if length == innermost)
    for words in entry.mentions.commands:
        if words[:1] == ["compose"]:  # its other words are services
            found.update(words[index + 1] for index, word in enumerate(words[:-1]) if word in ("-p", "--project-name"))
        else:
            found.update(original.name for original in originals if _names(original).intersection(words))
    return [original.name for original in originals if original.name in found]


def _effect(entry: Entry, candidate: Candidate, is_in_place: bool) -> str:
    """Return what an entry that stays will do to an imported project, and the next step. The worst counts."""
    name = candidate.name
    commands = entry.mentions.commands
    verbs = {_verb(words) for words in commands if words[:1] == ["compose"]}
    direct = [words for words in commands if words[:1] != ["compose"] and _names(candidate.original) & set(words)]
    if verbs & _STARTS:
        return f"WOULD START the original of {name} beside the app; remove it, and see `rpiomega help updates`"
    if "down" in verbs or "rm" in verbs:
        return f"WOULD DELETE the stopped original of {name}; remove it"
    if "run" in verbs or any(words[0] == "run" for words in direct):
        return f"WOULD RUN a container on the old host's data, not as a part of {name}; {_REWRITE}"
    if "exec" in verbs or (direct and not is_in_place):
        return f"WILL FAIL, since the containers of {name} get another project or host; {_REWRITE}"
    if stale := _copied(entry.mentions.paths, candidate):
        return f"WOULD USE THE OLD COPY of {', '.join(stale)} of {name}; {_REWRITE}"
    if direct:
        return f"goes on working while {name} is on this node; to let it follow a move, {_REWRITE}"
    return f"stays, and uses the old folder of {name}; keep that folder, or remove the entry"


def _verb(words: Sequence[str]) -> str:
    return next((word for word in words if word in (*_STARTS, "down", "rm", "run", "exec")), "")


def _copied(paths: Iterable[str], candidate: Candidate) -> list[str]:
    """Return the labels of a candidate's data that overlaps some paths, and of which the app gets a copy."""
    copied = [item for item in candidate.data if item.origin and item.outcome == data.COPIED]
    labels = [item.label for path in paths for item in copied if within(path, item.origin) or within(item.origin, path)]
    return list(dict.fromkeys(labels))
