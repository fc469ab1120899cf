"""Which groups a run saves, what it leaves out and why, and what fails before it begins. Pure: facts in, plan out."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from omega.backup import manifest, pick, placing
from omega.backup.facts import Container, Facts, Path, Volume, is_bind, is_remote, mount_point, volume_path
from omega.backup.restic import escaped
from omega.backup.settings import Settings
from omega.core import dockerd, service_data
from omega.core.service_data import MEMORY_FILE_SYSTEMS, bound_folder, is_anonymous, within
from omega.docker.containers import LABEL as OWN

LABEL = "rpiomega.backup"
MODES = ("stop", "dump", "pause", "hot")  # if containers of one volume ask for several, the first of these counts
DEFAULT = "pause"

# Saved on the master, as the group `salt`.
MASTER_PATHS = ("/etc/salt", "/var/lib/salt", "/etc/rpiomega/secrets", "/srv/rpiomega")
# Never saved: the repository's own password and keys, and what is another group or can be made again.
NEVER = ("/etc/rpiomega/backup", "/var/cache/rpiomega", "/var/lib/rpiomega/backup")
# No service's data, even if a container mounts them: restored on another board, they would lock its owner out.
_OF_NODE = (*NEVER, "/etc/ssh", "/etc/salt", "/etc/rpiomega", "/var/lib/salt", "/opt/rpiomega", "/opt/saltstack")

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
    "fuse.gvfsd-fuse",
    "fuse.portal",
    "fuse.lxcfs",
)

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
    """What is left out. With a `hint` it is a finding: data that the owner has not said to leave out."""

    name: str
    why: str
    hint: str = ""


@dataclass(frozen=True)
class Failed:
    """What should be saved and cannot be."""

    name: str
    mode: str
    cause: str
    hint: str = ""


@dataclass(frozen=True)
class Plan:
    """All that a run does, leaves out, and cannot do."""

    groups: tuple[Group, ...] = ()
    skipped: tuple[Skipped, ...] = ()
    failed: tuple[Failed, ...] = ()
    binds: dict[str, str] = field(default_factory=dict)  # {bind mount: mount point of its disk}, for the next run


@dataclass
class _Draft:
    groups: list[Group] = field(default_factory=list)
    skipped: list[Skipped] = field(default_factory=list)
    failed: list[Failed] = field(default_factory=list)
    binds: dict[str, str] = field(default_factory=dict)
    separate: list[str] = field(default_factory=list)  # paths that the group `files` leaves to the volumes' groups
    unwanted: list[str] = field(default_factory=list)  # paths of bind mounts that the owner does not want saved


def own_paths(settings: Settings) -> tuple[str, ...]:
    """Return the paths besides volumes whose state `plan` needs."""
    return tuple(dict.fromkeys([*settings.paths, "/etc/rpiomega", *(MASTER_PATHS if settings.master else ())]))


def plan(
    facts: Facts, settings: Settings, before: Mapping[str, int] | None = None, binds: Mapping[str, str] | None = None
) -> Plan:
    """Return what to save.

    :param facts: of `omega.backup.facts.read` with the paths of `own_paths`
    :param before: {group: files in its last snapshot}: a group that had files and is empty now is not saved, because a
        disk that is not mounted looks like this; a volume in Docker's own folder is
    :param binds: `Plan.binds` of the run before
    """
    draft = _Draft(binds=dict(binds or {}))
    _volumes(facts, settings, draft)
    _files(facts, settings, draft)
    if facts.engine_problem:
        draft.failed.append(Failed("volumes", DEFAULT, facts.engine_problem))
    if facts.manager:
        _one(draft, facts, "swarm", [os.path.join(facts.docker_root, "swarm")])
    if settings.master:
        present = [path for path in MASTER_PATHS if facts.paths.get(path, Path("missing")).kind != "missing"]
        _one(draft, facts, "salt", present)
        draft.groups.append(Group("consul", "hot"))
    emptied = [group for group in draft.groups if (before or {}).get(group.name) and _empty(group, facts)]
    lost = [group for group in emptied if not group.volumes or any(_on_a_disk(one, facts) for one in group.volumes)]
    for group in lost:
        draft.groups.remove(group)
        count = (before or {})[group.name]
        cause = f"{', '.join(group.paths)} is empty, and its last snapshot has {count} files: is its disk mounted?"
        draft.failed.append(Failed(group.name, group.mode, cause, "mount it, or take it out of `backup`"))
    return Plan(tuple(draft.groups), tuple(draft.skipped), tuple(draft.failed), draft.binds)


# -- folders ------------------------------------------------------------------------------------------------


def _files(facts: Facts, settings: Settings, draft: _Draft) -> None:
    wanted = [path for path in settings.paths if path not in MASTER_PATHS or not settings.master]
    own = "/etc/rpiomega"  # what the states wrote; the owner need not name it
    if not any(within(own, path) for path in wanted) and facts.paths.get(own, Path("missing")).kind == "folder":
        wanted.append(own)
    saved: list[str] = []
    exclude = [*settings.exclude, *NEVER]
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
        hint = "take it out of `backup.paths`, or add it to `backup.exclude` if it is /home or /etc"
        if why := _why_not(remote) if remote != "overlay" else "":  # an overlay may be the node's root file system
            draft.failed.append(Failed(f"files:{path}", "hot", f"{path} is {why}", hint))
        elif found.kind == "missing":
            hint = "correct `backup.paths` in the site file; a path of one node goes into `nodes.NAME.backup.paths`"
            draft.failed.append(Failed(f"files:{path}", "hot", f"there is no {path}", hint))
        elif found.problem:
            draft.failed.append(Failed(f"files:{path}", "hot", f"{path} cannot be read: {found.problem}"))
        elif any(within(real, one) for one in draft.separate):
            saved += [path] if found.real else []  # the link; a volume's group has the data
        elif found.empty:
            mounted = path in facts.mounts
            draft.skipped.append(Skipped(path, "empty" + " (a mounted file system without files)" * mounted))
            saved.append(path)
        else:
            saved += dict.fromkeys((path, real))  # of a link restic would save the link alone
        if real in saved:
            apart = _below(real, [*draft.separate, *draft.unwanted])
            foreign = _foreign_mounts(real, facts, settings, draft, apart)
            exclude += map(escaped, [*apart, *foreign])
    if facts.docker_root:
        exclude.append(escaped(facts.docker_root))
    if saved:
        draft.groups.insert(0, Group("files", "hot", tuple(saved), exclude=tuple(dict.fromkeys(exclude))))


def _below(folder: str, paths: Iterable[str]) -> list[str]:
    return sorted({path for path in paths if path != folder and within(path, folder)})


def _foreign_mounts(folder: str, facts: Facts, settings: Settings, draft: _Draft, apart: list[str]) -> list[str]:
    """Return the mount points below a saved folder that have no data of this node, and report them as skipped.

    :param apart: paths below it that are left out anyway
    """
    found, excluded = [], manifest.excluder(settings.exclude)
    for point in _below(folder, facts.mounts):
        why = _why_not(facts.mounts[point])
        if why and not any(within(point, one) for one in (facts.docker_root, *apart)):
            unasked = is_remote(facts.mounts[point]) and not excluded(point)
            draft.skipped.append(Skipped(point, why, f"add {point} to `backup.exclude`" if unasked else ""))
            found.append(point)
    return found


def _why_not(kind: str) -> str:
    return _away(kind) or (
        f"on a file system without lasting data ({kind})" if kind in (*_NO_DATA, *MEMORY_FILE_SYSTEMS) else ""
    )


def _away(kind: str) -> str:
    """Return why a file system of this type is not saved here: its data is on another machine; "" if it is not."""
    return f"on another machine ({kind}): save it there" if is_remote(kind) else ""


def _unmounted(path: str, facts: Facts) -> tuple[str, list[str]]:
    """Return the mount point of fstab that has `path` and is not mounted ("" if there is none), and those below it."""
    absent = [point for point in facts.expected if point != "/" and point not in facts.mounts]
    above = next((point for point in absent if within(path, point)), "")
    return above, [point for point in absent if point != path and within(point, path)]


def _absent(path: str, facts: Facts) -> str:
    above, below = _unmounted(path, facts)
    return above or next(iter(below), "")


def _mount(point: str) -> str:
    return f"`mount {point}`, and see `dmesg`"


def _type_at(path: str, mounts: Mapping[str, str]) -> str:
    """Return the type of the file system that has `path`."""
    return mounts.get(mount_point(path, mounts), "")


def _one(draft: _Draft, facts: Facts, name: str, paths: list[str]) -> None:
    """Add a group of folders that have to be there."""
    problems = [path for path in paths if facts.paths.get(path, Path("missing")).kind not in ("folder", "file")]
    if problems or not paths:
        draft.failed.append(Failed(name, "hot", f"there is no {', '.join(problems or MASTER_PATHS)}"))
    else:
        draft.groups.append(Group(name, "hot", tuple(paths), exclude=NEVER))


def _empty(group: Group, facts: Facts) -> bool:
    found = [facts.paths.get(path) for path in group.paths]
    return bool(found) and all(path is not None and path.empty for path in found)


def _on_a_disk(volume: Volume, facts: Facts) -> bool:
    """Return whether a volume may have its data on another disk than Docker's own folder."""
    if is_bind(volume.name):
        return False  # `_problem` knows which disk it was on
    path = volume_path(volume)
    linked = bool(facts.paths[path].real) or not within(path, facts.docker_root)
    return linked or bool(volume.options.get("device")) or path in facts.mounts


# -- volumes ------------------------------------------------------------------------------------------------


def _volumes(facts: Facts, settings: Settings, draft: _Draft) -> None:
    users = {
        volume.name: tuple(item for item in facts.containers if volume.name in item.volumes) for volume in facts.volumes
    }
    ready: list[tuple[Volume, str, tuple[str, ...]]] = []
    for volume in sorted(facts.volumes, key=lambda item: item.name):
        path, its = volume_path(volume), users[volume.name]
        if is_bind(volume.name) and not _is_data(volume, its, facts, draft):
            draft.binds.pop(volume.name, None)
            continue
        mode, warnings = mode_of(volume, its, settings)
        unnamed = not (is_anonymous(volume.name) or volume.name in settings.volumes or LABEL in volume.labels)
        if mode == "dump" and unnamed and _has_other_folder(volume, its, facts, settings):
            mode, warnings = _beside_dump(volume, facts)
        if why := _declined(volume, mode, its, settings):
            draft.skipped.append(Skipped(_name(volume), why))
            draft.binds.pop(volume.name, None)
            # A home folder or an entry of `backup.paths` is more than the data of the service that mounts it.
            asked = os.path.dirname(volume.name) == "/home" or any(within(one, volume.name) for one in settings.paths)
            draft.unwanted += [path] if is_bind(volume.name) and not asked else []
        elif skipped := _not_here(volume, its, facts):
            draft.skipped.append(skipped)
        elif problem := _problem(volume, mode, facts, draft):
            draft.failed.append(Failed(_name(volume), mode, *problem))
        else:
            ready.append((volume, mode, warnings))
            if is_bind(volume.name):
                draft.binds[volume.name] = volume.disk
    _groups(ready, users, facts, settings, draft)


def _groups(
    ready: list[tuple[Volume, str, tuple[str, ...]]],
    users: dict[str, tuple[Container, ...]],
    facts: Facts,
    settings: Settings,
    draft: _Draft,
) -> None:
    """Add the groups of the volumes that are to be saved, given as (volume, mode, warnings)."""
    for volume, mode, warnings in [*ready]:
        for disk in _disks_below(volume, facts, draft) if is_bind(volume.name) and mode != "dump" else ():
            if not any(volume_path(other) == disk.path for other, _, _ in ready):
                ready.append((disk, mode, warnings))
                users[disk.name] = users[volume.name]
    draft.separate = [volume_path(one) for one, _, _ in ready if not within(volume_path(one), facts.docker_root)]
    # Below a bind mount, the data with another mode or on another disk has a snapshot of its own.
    kinds = {volume_path(one): (mode, mount_point(volume_path(one), facts.mounts)) for one, mode, _ in ready}
    apart = {path: [one for one in _below(path, draft.separate) if kinds[one] != kinds[path]] for path in kinds}
    for mode in ("dump", "stop", "pause", "hot"):
        for joined in _joined([one for one, its, _ in ready if its == mode], {} if mode == "hot" else users):
            said = tuple(dict.fromkeys(text for volume, _, texts in ready if volume in joined for text in texts))
            if mode == "dump":
                _dumps(joined, users, said, draft)
                continue
            # restic cannot exclude a folder from one path of a snapshot and save it as another.
            excluded = {path for volume in joined for path in apart[volume_path(volume)]}
            depth = {one.name: sum(within(volume_path(one), path) for path in excluded) for one in joined}
            for level in sorted({*depth.values()}):
                _group([one for one in joined if depth[one.name] == level], mode, users, said, draft)
    draft.groups = [replace(group, exclude=_excludes(group, apart, facts, settings, draft)) for group in draft.groups]


def _name(volume: Volume) -> str:
    return f"volume:{pick.tag_value(volume.name)}"


def _is_data(bind: Volume, users: tuple[Container, ...], facts: Facts, draft: _Draft) -> bool:
    """Return whether a bind mount is data of a service, and is or should be on this node."""
    kind = facts.paths.get(bind.path, Path("missing")).kind
    if kind == "special" or _ours(users) or any(within(bind.path, one) for one in (*_OF_NODE, facts.docker_root)):
        return False
    in_use = any(item.status in ("running", "paused") for item in users)
    disk_absent = bind.name in draft.binds and draft.binds[bind.name] not in facts.mounts
    return kind != "missing" or in_use or disk_absent


def _has_other_folder(volume: Volume, users: tuple[Container, ...], facts: Facts, settings: Settings) -> bool:
    """Return whether the containers of a volume have data in another folder that the dump may stand for."""
    names = {name for item in users for name in item.volumes if not (name in item.exempt or is_anonymous(name))}
    names = {name for name in names if settings.volumes.get(name, "dump") == "dump"}
    others = [volume_path(one) for one in facts.volumes if one.name in names - {volume.name}]
    return any(facts.paths.get(path, Path("missing")).kind == "folder" for path in others)


def _beside_dump(volume: Volume, facts: Facts) -> tuple[str, tuple[str, ...]]:
    """Return (mode, warnings) of a volume of a dumped container that has other data: which one is the database?"""
    if facts.paths.get(volume_path(volume), Path("missing")).kind == "file":
        return "hot", ()  # a configuration file
    hint = f"in `backup.volumes`, set {volume.name} to dump if it has the database, else to hot"
    return "dump", (f"only a dump is saved, and not the files of {volume.name}: {hint}",)


def _declined(volume: Volume, mode: str, users: tuple[Container, ...], settings: Settings) -> str:
    """Return how the owner has said that a volume is not to be saved, "" if it is to be saved."""
    if mode == "no":
        return "not to be saved (`no`)"
    if volume.name in settings.volumes:
        return ""
    if users and all(volume.name in item.exempt for item in users):
        return f"{users[0].exempt[volume.name]} (label {service_data.LABEL})"
    if _ours(users):
        return "of rpiomega's own Consul agent, whose servers must not be paused together: the group `consul` has it"
    whole_paths = [pattern for pattern in settings.exclude if pattern.lstrip("!").startswith("/")]
    return "in `backup.exclude`" if is_bind(volume.name) and manifest.excluder(whole_paths)(volume.name) else ""


def _problem(volume: Volume, mode: str, facts: Facts, draft: _Draft) -> tuple[str, str] | None:
    """Return (cause, hint) if the files of a volume cannot be saved."""
    path = volume_path(volume)
    found, disk = facts.paths.get(path, Path("missing")), draft.binds.get(volume.name, "")
    if disk and disk not in facts.mounts and (found.empty or found.kind == "missing"):
        hint = f'{_mount(disk)}; if the data is gone for good, set `backup.volumes` to {{{volume.name}: "no"}}'
        return f"its disk is not mounted at {disk}", hint
    if mode == "dump":
        return None
    if found.kind == "missing":
        hint = "restart its container" if is_bind(volume.name) else f"see `docker volume inspect {volume.name}`"
        return f"its folder {path} is missing", hint
    if found.problem:
        return f"{path} cannot be read: {found.problem}", ""
    point = _absent(path, facts)
    return (f"/etc/fstab mounts {point}, which is not mounted", _mount(point)) if point else None


def _disks_below(bind: Volume, facts: Facts, draft: _Draft) -> list[Volume]:
    """Return the disks that are mounted below a bind mount, as bind mounts: each is restored on its own file system."""
    left_out = (facts.docker_root, *_OF_NODE, *draft.unwanted)
    points = [point for point in _below(bind.path, facts.mounts) if not _why_not(facts.mounts[point])]
    return [Volume(at, path=at, disk=at) for at in points if not any(within(at, one) for one in left_out)]


def _excludes(
    group: Group, apart: Mapping[str, list[str]], facts: Facts, settings: Settings, draft: _Draft
) -> tuple[str, ...]:
    """Return the patterns of restic for what is below the folders of a volumes' group and does not belong to it."""
    found: list[str] = []
    for path in group.paths:
        others = [*apart[path], *_below(path, [*_OF_NODE, *MASTER_PATHS, facts.docker_root, *draft.unwanted])]
        found += map(escaped, [*others, *_foreign_mounts(path, facts, settings, draft, others)])
        # Only patterns that name this folder: `*.log` is meant for homes, and would break a database.
        found += _below(path, settings.exclude)
        found += [f"{escaped(path)}/{name}*" for name in (placing.STAGING, placing.KEPT) if path in facts.mounts]
    return tuple(dict.fromkeys(found))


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
    service = container.labels.get(dockerd.SERVICE_NAME)
    return f"service {service}" if service else f"container {container.name}"


def _ours(users: tuple[Container, ...]) -> bool:
    """Return whether these containers were all made by rpiomega's states: the Consul agent."""
    return bool(users) and all(OWN in item.labels for item in users)


def _not_here(volume: Volume, users: tuple[Container, ...], facts: Facts) -> Skipped | None:
    """Return why a volume has no data of its own on this node's disk, None if it has."""
    name, kind = _name(volume), volume.options.get("type", "")
    hint = f'if it is saved elsewhere or not needed, set `backup.volumes` to {{{volume.name}: "no"}} in the site file'
    if volume.driver != "local":
        return Skipped(name, f"of the driver {volume.driver}: its data is not a folder of this node", hint)
    if is_remote(kind):
        return Skipped(name, _away(kind))  # the owner has declared it as a network volume
    held = _type_at(volume_path(volume), facts.mounts)
    if kind in MEMORY_FILE_SYSTEMS or (is_bind(volume.name) and held in MEMORY_FILE_SYSTEMS):
        return Skipped(name, f"in memory ({kind or held}): gone after each restart")
    if away := _away(held):
        return Skipped(name, away, hint)
    device = volume.options.get("device", "")
    if device and not bound_folder(volume.options) and volume.path not in facts.mounts:
        return Skipped(name, f"on {device}, which Docker mounts only while a container uses it", hint)
    if is_anonymous(volume.name) and not users:
        return Skipped(name, "without a name, and no container uses it")
    return None


def _joined(volumes: list[Volume], users: Mapping[str, tuple[Container, ...]]) -> list[list[Volume]]:
    """Return the volumes in lists, one for each group: those with a container or files in common are saved together."""
    groups: list[tuple[set[str], list[Volume]]] = []
    for volume in volumes:
        outer = {path for path in map(volume_path, volumes) if within(volume_path(volume), path)}
        keys, members = {item.id for item in users.get(volume.name, ())} | outer, [volume]
        for other in [group for group in groups if group[0] & keys]:
            groups.remove(other)
            keys, members = keys | other[0], [*other[1], *members]
        groups.append((keys, members))
    # The first one names the group: an anonymous volume has another name after each deployment.
    return [sorted(one, key=lambda item: (is_anonymous(item.name), is_bind(item.name), item.name)) for _, one in groups]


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
    # Without a service, a container that may have its data in an anonymous volume is a database of its own.
    own = container.name if len(named) < len(container.volumes) else ""
    return named, container.labels.get(f"{LABEL}.dump", ""), container.labels.get(dockerd.SERVICE_NAME) or own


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
    name = _name(members[0])
    containers = tuple({item.id: item for volume in members for item in users[volume.name]}.values())
    if mode != "dump":
        every = dict.fromkeys(map(volume_path, members))
        paths = tuple(path for path in every if not any(_below(other, [path]) for other in every))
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
