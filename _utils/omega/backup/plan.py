"""Which groups a run saves, what it leaves out and why, and what fails before it begins. Pure: facts in, plan out."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from omega.backup.facts import REMOTE, Container, Facts, Path, Volume, device_of, volume_path
from omega.backup.restic import escaped
from omega.backup.settings import Settings
from omega.docker.containers import LABEL as OWN

LABEL = "rpiomega.backup"
SERVICE = "com.docker.swarm.service.name"  # the engine's label of a service's container
MODES = ("stop", "dump", "pause", "hot")  # if containers of one volume ask for several, the first of these counts
DEFAULT = "pause"

# Saved on the master, as the group `salt`.
MASTER_PATHS = ("/etc/salt", "/var/lib/salt", "/etc/rpiomega/secrets", "/srv/rpiomega")
# Never saved: the repository's own password and keys, and what is another group or can be made again.
NEVER = ("/etc/rpiomega/backup", "/var/cache/rpiomega", "/var/lib/rpiomega/backup")

_MEMORY = ("tmpfs", "ramfs")
_NO_DATA = (
    "proc",
    "sysfs",
    "cgroup",
    "cgroup2",
    "devtmpfs",
    "devpts",
    "overlay",
    "autofs",
    "nsfs",
    "squashfs",
    "mqueue",
)
_ANONYMOUS = re.compile(r"[0-9a-f]{64}")
_OF_SYSTEM = ("/proc", "/sys", "/dev", "/run", "/var/run", "/etc/localtime", "/etc/timezone", "/tmp")

_Database = tuple[tuple[str, ...], str, str]  # see `_database`


@dataclass(frozen=True)
class Group:
    """The content of one snapshot: what is saved while the same containers are stopped or paused."""

    name: str
    mode: str  # hot, pause, stop, dump
    paths: tuple[str, ...] = ()
    volumes: tuple[Volume, ...] = ()
    exclude: tuple[str, ...] = ()
    containers: tuple[Container, ...] = ()  # those that use the volumes
    dump: str = ""  # the command
    warnings: tuple[str, ...] = ()  # for the owner; the group is saved all the same


@dataclass(frozen=True)
class Skipped:
    """What is left out on purpose."""

    name: str
    why: str


@dataclass(frozen=True)
class Failed:
    """What should be saved and cannot be."""

    name: str
    mode: str
    cause: str
    cure: str = ""


@dataclass(frozen=True)
class Plan:
    """All that a run does, leaves out, and cannot do."""

    groups: tuple[Group, ...] = ()
    skipped: tuple[Skipped, ...] = ()
    failed: tuple[Failed, ...] = ()


@dataclass
class _Draft:
    groups: list[Group] = field(default_factory=list)
    skipped: list[Skipped] = field(default_factory=list)
    failed: list[Failed] = field(default_factory=list)


def own_paths(settings: Settings) -> tuple[str, ...]:
    """Return the paths besides volumes whose state `plan` needs."""
    return tuple(dict.fromkeys([*settings.paths, "/etc/rpiomega", *(MASTER_PATHS if settings.master else ())]))


def plan(facts: Facts, settings: Settings, before: Mapping[str, int] | None = None) -> Plan:
    """Return what to save.

    :param facts: of `omega.backup.facts.read` with the paths of `own_paths`
    :param before: {group: files in its last snapshot}: a group that had files and is empty now is not saved, because a
        disk that is not mounted looks like this; a volume in Docker's own folder is
    """
    draft = _Draft()
    _files(facts, settings, draft)
    _volumes(facts, settings, draft)
    if facts.engine_problem:
        draft.failed.append(Failed("volumes", DEFAULT, facts.engine_problem))
    if facts.manager:
        _one(draft, facts, "swarm", [os.path.join(facts.docker_root, "swarm")])
    if settings.master:
        present = [path for path in MASTER_PATHS if facts.paths.get(path, Path("missing")).kind != "missing"]
        _one(draft, facts, "salt", present)
        draft.groups.append(Group("consul", "hot"))
    _binds(facts, draft)
    emptied = [group for group in draft.groups if (before or {}).get(group.name) and _empty(group, facts)]
    lost = [group for group in emptied if not group.volumes or any(_on_a_disk(one, facts) for one in group.volumes)]
    for group in lost:
        draft.groups.remove(group)
        count = (before or {})[group.name]
        cause = f"{', '.join(group.paths)} is empty, and its last snapshot has {count} files: is its disk mounted?"
        draft.failed.append(Failed(group.name, group.mode, cause, "mount it, or take it out of `backup`"))
    return Plan(tuple(draft.groups), tuple(draft.skipped), tuple(draft.failed))


# -- folders ------------------------------------------------------------------------------------------------


def _files(facts: Facts, settings: Settings, draft: _Draft) -> None:
    wanted = [path for path in settings.paths if path not in MASTER_PATHS or not settings.master]
    own = "/etc/rpiomega"  # what the states wrote; the owner need not name it
    if not any(_within(own, path) for path in wanted) and facts.paths.get(own, Path("missing")).kind == "folder":
        wanted.append(own)
    saved, exclude = [], [*settings.exclude, *NEVER]
    for path in wanted:
        found = facts.paths.get(path, Path("missing"))
        real = found.real or path  # the disk that a link leads to counts
        above, below = _unmounted(real, facts)
        remote = _type_at(real, facts.mounts)
        for point in [above] if above else below:
            cause = f"/etc/fstab mounts {point}, which is not mounted"
            draft.failed.append(Failed(f"files:{path if above else point}", "hot", cause, _mount(point)))
            exclude.append(escaped(point))
        if above:
            continue
        if away := _away(remote):
            draft.skipped.append(Skipped(path, away))
        elif found.kind == "missing":
            draft.failed.append(
                Failed(f"files:{path}", "hot", f"there is no {path}", "correct `backup.paths` in the site file")
            )
        elif found.problem:
            draft.failed.append(Failed(f"files:{path}", "hot", f"{path} cannot be read: {found.problem}"))
        elif remote in _MEMORY:
            draft.skipped.append(Skipped(path, f"in memory ({remote}): gone after each restart"))
        elif found.empty:
            mounted = path in facts.mounts
            draft.skipped.append(Skipped(path, "empty" + " (a mounted file system without files)" * mounted))
            saved.append(path)
        else:
            saved += dict.fromkeys((path, real))  # of a link restic would save the link alone
        for inner, kind in sorted(facts.mounts.items()):
            if real in saved and inner not in wanted and _within(inner, real) and not _within(inner, facts.docker_root):
                why = _why_not(kind)
                if why:
                    draft.skipped.append(Skipped(inner, why))
                    exclude.append(escaped(inner))
    if facts.docker_root:
        exclude.append(escaped(facts.docker_root))
    if saved:
        draft.groups.append(Group("files", "hot", tuple(saved), exclude=tuple(dict.fromkeys(exclude))))


def _why_not(kind: str) -> str:
    return _away(kind) or (f"a file system without data of its own ({kind})" if kind in (*_NO_DATA, *_MEMORY) else "")


def _away(kind: str) -> str:
    """Return why a file system of this type is not saved here: its data is on another machine; "" if it is not."""
    return f"on another machine ({kind}): save it there" if kind in REMOTE or kind.startswith("fuse.") else ""


def _unmounted(path: str, facts: Facts) -> tuple[str, list[str]]:
    """Return the mount point of fstab that has `path` and is not mounted ("" if there is none), and those below it."""
    absent = [point for point in facts.expected if point != "/" and point not in facts.mounts]
    above = next((point for point in absent if _within(path, point)), "")
    return above, [point for point in absent if point != path and _within(point, path)]


def _absent(path: str, facts: Facts) -> str:
    above, below = _unmounted(path, facts)
    return above or next(iter(below), "")


def _mount(point: str) -> str:
    return f"`mount {point}`, and see `dmesg`"


def _type_at(path: str, mounts: Mapping[str, str]) -> str:
    """Return the type of the file system that has `path`."""
    holders = [point for point in mounts if _within(path, point)]
    return mounts[max(holders, key=len)] if holders else ""


def _within(path: str, folder: str) -> bool:
    return bool(folder) and (path == folder or path.startswith(folder.rstrip("/") + "/"))


def _one(draft: _Draft, facts: Facts, name: str, paths: list[str]) -> None:
    """Add a group of folders that have to be there."""
    problems = [path for path in paths if facts.paths.get(path, Path("missing")).kind not in ("folder", "file")]
    if problems or not paths:
        draft.failed.append(Failed(name, "hot", f"there is no {', '.join(problems or MASTER_PATHS)}"))
    else:
        draft.groups.append(Group(name, "hot", tuple(paths), exclude=NEVER))


def _binds(facts: Facts, draft: _Draft) -> None:
    """Report the folders of the host that containers write to and that nothing saves."""
    saved = [*(path for group in draft.groups for path in group.paths), *_OF_SYSTEM, *NEVER]
    for container in facts.containers:
        for path in container.binds:
            if path != "/" and not any(_within(path, one) for one in saved):
                why = f"a folder of this node that container {container.name} writes to: add it to `backup.paths`"
                draft.skipped.append(Skipped(path, why))
                saved.append(path)


def _empty(group: Group, facts: Facts) -> bool:
    found = [facts.paths.get(path) for path in group.paths]
    return bool(found) and all(path is not None and path.empty for path in found)


def _on_a_disk(volume: Volume, facts: Facts) -> bool:
    """Return whether a volume may have its data on another disk than Docker's own folder."""
    path = volume_path(volume)
    linked = bool(facts.paths[path].real) or not _within(path, facts.docker_root)
    return linked or bool(volume.options.get("device")) or path in facts.mounts


# -- volumes ------------------------------------------------------------------------------------------------


def _volumes(facts: Facts, settings: Settings, draft: _Draft) -> None:
    users = {
        volume.name: tuple(item for item in facts.containers if volume.name in item.volumes) for volume in facts.volumes
    }
    ready: list[tuple[Volume, str, tuple[str, ...]]] = []
    for volume in sorted(facts.volumes, key=lambda item: item.name):
        name = f"volume:{volume.name}"
        mode, warnings = mode_of(volume, users[volume.name], settings)
        why = "not to be saved (`no`)" if mode == "no" else _not_here(volume, users[volume.name], facts)
        if not why and volume.name not in settings.volumes and _ours(users[volume.name]):
            why = "of rpiomega's own Consul agent, whose servers must not be paused together: the group `consul` has it"
        found = facts.paths.get(volume_path(volume), Path("missing"))
        if why:
            draft.skipped.append(Skipped(name, why))
        elif found.kind == "missing" and mode != "dump":
            draft.failed.append(
                Failed(
                    name,
                    mode,
                    f"its folder {volume_path(volume)} is missing",
                    f"see `docker volume inspect {volume.name}`",
                )
            )
        elif found.problem and mode != "dump":
            draft.failed.append(Failed(name, mode, f"{volume_path(volume)} cannot be read: {found.problem}"))
        elif mode != "dump" and (point := _absent(volume_path(volume), facts)):
            cause = f"/etc/fstab mounts {point}, which is not mounted"
            draft.failed.append(Failed(name, mode, cause, _mount(point)))
        else:
            ready.append((volume, mode, warnings))
    for mode in ("dump", "stop", "pause"):
        for members in _joined([volume for volume, its, _ in ready if its == mode], users):
            said = tuple(dict.fromkeys(text for volume, _, texts in ready if volume in members for text in texts))
            if mode == "dump":
                _dumps(members, users, said, draft)
            else:
                _group(members, mode, users, said, draft)
    for volume, mode, warnings in ready:
        if mode == "hot":
            _group([volume], mode, users, warnings, draft)


def mode_of(volume: Volume, users: Iterable[Container], settings: Settings) -> tuple[str, tuple[str, ...]]:
    """Return (mode, warnings) of a volume: the site's entry, else its own label, else its containers', else DEFAULT.

    If containers ask for different modes, the first of them in MODES counts; `no` counts only if all with a label ask
    for it. A value that is no mode counts as DEFAULT, with a warning.
    """
    if volume.name in settings.volumes:
        asked = [(settings.volumes[volume.name], "the site file")]
    elif LABEL in volume.labels:
        asked = [(volume.labels[LABEL], f"volume {volume.name}")]
    else:
        asked = [(item.labels[LABEL], _owner(item)) for item in users if LABEL in item.labels]
    resolver = next((item for item in users if item.resolves), None)
    if resolver and not asked:
        why = f"{_owner(resolver)} answers DNS, and is not paused: its files are saved while it writes"
        return "hot", (f"{why} (label {LABEL}={DEFAULT} pauses it all the same)",)
    wrong = {one: None for one in asked if one[0] not in (*MODES, "no")}  # once for all tasks of a service
    known = [DEFAULT if one in wrong else one[0] for one in asked]
    chosen = next((mode for mode in (*MODES, "no") if mode in known), DEFAULT)
    return chosen, tuple(
        f"label {LABEL}={ascii(value)[1:-1][:40]} of {who} is none of hot, pause, dump, stop, no: "
        f"saved in mode {chosen}"
        for value, who in wrong
    )


def _owner(container: Container) -> str:
    """Return what messages call the owner of a container's label: its service, else the container."""
    service = container.labels.get(SERVICE)
    return f"service {service}" if service else f"container {container.name}"


def _ours(users: tuple[Container, ...]) -> bool:
    """Return whether these containers were all made by rpiomega's states: the Consul agent."""
    return bool(users) and all(OWN in item.labels for item in users)


def _not_here(volume: Volume, users: tuple[Container, ...], facts: Facts) -> str:
    """Return why a volume has no data of its own on this node's disk, "" if it has."""
    kind = volume.options.get("type", "")
    if volume.driver != "local":
        return f"of the driver {volume.driver}: its data is not a folder of this node"
    if kind in REMOTE:
        return _away(kind)
    if kind in _MEMORY:
        return f"in memory ({kind}): gone after each restart"
    held = _type_at(volume_path(volume), facts.mounts)
    if away := _away(held):
        return away
    device = volume.options.get("device", "")
    if device and not device_of(volume.options) and volume.path not in facts.mounts:
        return f"on {device}, which Docker mounts only while a container uses it"
    if is_anonymous(volume.name) and not users:
        return "without a name, and no container uses it"
    return ""


def _joined(volumes: list[Volume], users: Mapping[str, tuple[Container, ...]]) -> list[list[Volume]]:
    """Return the volumes in lists, one for each group: volumes with a container in common are saved together."""
    groups: list[tuple[set[str], list[Volume]]] = []
    for volume in volumes:
        ids, members = {item.id for item in users[volume.name]}, [volume]
        for other in [group for group in groups if group[0] & ids]:
            groups.remove(other)
            ids, members = ids | other[0], [*other[1], *members]
        groups.append((ids, members))
    # The first one names the group: an anonymous volume has another name after each deployment.
    return [sorted(one, key=lambda item: (is_anonymous(item.name), item.name)) for _, one in groups]


def is_anonymous(name: str) -> bool:
    """Return whether a volume has the name that the engine gives to one without."""
    return bool(_ANONYMOUS.fullmatch(name))


def _dumps(
    members: list[Volume], users: Mapping[str, tuple[Container, ...]], warnings: tuple[str, ...], draft: _Draft
) -> None:
    """
    Add a group for each running database. Its dump takes the place of the volumes that no other database uses. A volume
    that several databases share, such as one with certificates, is in none of their dumps, so its files are saved.
    """
    having: dict[_Database, set[str]] = {}  # database -> its volumes; tasks of one service are one database
    for item in {item.id: item for volume in members for item in users[volume.name]}.values():
        if item.labels.get(f"{LABEL}.dump") and item.status == "running":
            having.setdefault(_database(item), set()).update(item.volumes)
    holders = {volume.name: [one for one, names in having.items() if volume.name in names] for volume in members}
    shared = [volume for volume in members if len(holders[volume.name]) > 1]
    others = [volume for volume in members if not holders[volume.name] and not is_anonymous(volume.name)]
    if not having or (len(having) == 1 and not others):
        _group(members, "dump", users, warnings, draft)
        return
    for one in sorted(having):
        own = [volume for volume in members if holders[volume.name] == [one]]
        if not own:  # it shares all its volumes: the first one that is left names its group
            own = [volume for volume in shared if volume.name in having[one]][:1]
            shared = [volume for volume in shared if volume not in own]
        its = {volume.name: tuple(item for item in users[volume.name] if _of(item, one)) for volume in own}
        if own:
            _group(own, "dump", its, warnings, draft)
        else:
            volumes = ", ".join(one[0])
            text = f"the dump command `{one[1]}` was not run: other dumps already cover all its volumes ({volumes})"
            draft.failed.append(Failed(f"dump:{','.join(one[0])}", "dump", text, "give it a volume of its own"))
    for volume in shared:
        text = f"several containers with a dump use volume {volume.name}: its files are saved, too"
        _group([volume], "hot", users, (*warnings, text), draft)
    for volume in others:
        _group([volume], "dump", users, warnings, draft)


def _database(container: Container) -> _Database:
    """Return what tasks of one database have in common: their named volumes, the command, and the service."""
    named = tuple(sorted(name for name in container.volumes if not is_anonymous(name)))
    # Without a service, a container that may have its data in an anonymous volume or a bind is a database of its own.
    own = container.name if len(named) < len(container.volumes) or container.binds else ""
    return named, container.labels.get(f"{LABEL}.dump", ""), container.labels.get(SERVICE) or own


def _of(container: Container, database: _Database) -> bool:
    """Return whether a container belongs to this database, or has no dump command."""
    return not container.labels.get(f"{LABEL}.dump") or _database(container) == database


def _group(
    members: list[Volume],
    mode: str,
    users: Mapping[str, tuple[Container, ...]],
    warnings: tuple[str, ...],
    draft: _Draft,
) -> None:
    name = f"volume:{members[0].name}"
    containers = tuple({item.id: item for volume in members for item in users[volume.name]}.values())
    if mode != "dump":
        paths = tuple(volume_path(volume) for volume in members)
        draft.groups.append(Group(name, mode, paths, tuple(members), containers=containers, warnings=warnings))
        return
    able = [item for item in containers if item.labels.get(f"{LABEL}.dump")]
    running = [item for item in able if item.status == "running"]
    if not able:
        cause = f"mode dump, and no container that uses it has the label {LABEL}.dump"
        draft.failed.append(Failed(name, mode, cause, "add the label with the command that writes the dump to stdout"))
    elif not any(item.status == "running" for item in containers):
        # Nobody writes to the volume: its files are as good as a dump.
        text = f"container {able[0].name} is {able[0].status}: the volume's files are saved instead of a dump"
        _group(members, "pause", users, (*warnings, text), draft)
    elif not running:
        cause = f"container {able[0].name} is {able[0].status}, so its dump command cannot run"
        draft.failed.append(Failed(name, mode, cause, "start it, or set `pause` for the volume in the site file"))
    else:
        draft.groups.append(
            Group(
                name,
                mode,
                (),
                tuple(members),
                containers=(running[0],),
                dump=running[0].labels[f"{LABEL}.dump"],
                warnings=warnings,
            )
        )
