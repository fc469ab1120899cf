"""Decides which groups a backup saves, which items it skips and which it must report as failed. Performs no I/O."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from omega.backup import catalog, manifest, swap
from omega.backup.facts import BackupFacts, Container, PathInfo, Volume, is_bind, is_remote, mount_point, volume_path
from omega.backup.restic import escape_pattern
from omega.backup.settings import BackupSettings
from omega.core import dockerd, layout, service_data
from omega.core.service_data import MEMORY_FILE_SYSTEMS, bound_folder, is_anonymous, within
from omega.docker.containers import LABEL as MANAGED_LABEL

LABEL = "rpiomega.backup"
MODES = ("stop", "dump", "pause", "hot")  # in order of precedence, if the containers of a volume disagree
DEFAULT_MODE = "pause"

# Backed up on the master as the group `salt`.
MASTER_PATHS = ("/etc/salt", "/var/lib/salt", layout.SECRETS, "/srv/rpiomega")
# The repository's own credentials, caches and temporary dumps.
ALWAYS_EXCLUDED = (layout.BACKUP_CONFIG, "/var/cache/rpiomega", layout.BACKUP_STATE)
# Never treated as service data, even if a container mounts them: restoring them on another board could lock the owner
# out.
_NODE_PATHS = (
    *ALWAYS_EXCLUDED,
    "/etc/ssh",
    "/etc/salt",
    "/etc/rpiomega",
    "/var/lib/salt",
    "/opt/rpiomega",
    "/opt/saltstack",
)

_VIRTUAL_FILE_SYSTEMS = (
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

_Database = tuple[tuple[str, ...], str, str]  # see `_database_key`


@dataclass(frozen=True)
class BackupGroup:
    """The content of one snapshot: the data that is saved while the same containers are stopped or paused."""

    name: str
    mode: str  # hot, pause, stop, dump
    paths: tuple[str, ...] = ()
    volumes: tuple[Volume, ...] = ()
    exclude: tuple[str, ...] = ()
    containers: tuple[Container, ...] = ()  # the containers that use the volumes
    dump: str = ""  # dump command
    warnings: tuple[str, ...] = ()  # reported to the user; the group is still saved


@dataclass(frozen=True)
class SkippedItem:
    """An item that is not backed up. A `hint` makes it a finding: the user did not opt out of backing it up."""

    name: str
    why: str
    hint: str = ""


@dataclass(frozen=True)
class FailedItem:
    """An item that should be backed up but cannot be."""

    name: str
    mode: str
    message: str
    hint: str = ""


@dataclass(frozen=True)
class BackupPlan:
    """The groups to save, the skipped items and the items that cannot be saved."""

    groups: tuple[BackupGroup, ...] = ()
    skipped: tuple[SkippedItem, ...] = ()
    failed: tuple[FailedItem, ...] = ()
    binds: dict[str, str] = field(default_factory=dict)  # {bind mount: mount point of its disk}, kept for the next run


@dataclass
class _Draft:
    groups: list[BackupGroup] = field(default_factory=list)
    skipped: list[SkippedItem] = field(default_factory=list)
    failed: list[FailedItem] = field(default_factory=list)
    binds: dict[str, str] = field(default_factory=dict)
    separate: list[str] = field(
        default_factory=list
    )  # paths that volume groups save, so the group `files` excludes them
    opted_out: list[str] = field(default_factory=list)  # bind mounts that the user excluded from backups


def paths_to_probe(settings: BackupSettings) -> tuple[str, ...]:
    """Return the paths other than volumes that `plan` needs facts about."""
    return tuple(dict.fromkeys([*settings.paths, "/etc/rpiomega", *(MASTER_PATHS if settings.master else ())]))


def plan(
    facts: BackupFacts,
    settings: BackupSettings,
    file_counts: Mapping[str, int] | None = None,
    binds: Mapping[str, str] | None = None,
) -> BackupPlan:
    """Return the backup plan for a node.

    :param facts: result of `omega.backup.facts.gather` for the paths from `paths_to_probe`
    :param file_counts: {group: number of files in its last snapshot}. A group that had files and is now empty fails,
        because an unmounted disk looks the same. Volumes in Docker's data root are exempt from this rule.
    :param binds: `BackupPlan.binds` of the previous run
    """
    draft = _Draft(binds=dict(binds or {}))
    _plan_volumes(facts, settings, draft)
    _plan_files(facts, settings, draft)
    if facts.engine_problem:
        draft.failed.append(FailedItem("volumes", DEFAULT_MODE, facts.engine_problem))
    if facts.manager:
        _add_required_group(draft, facts, "swarm", [os.path.join(facts.docker_root, "swarm")])
    if facts.autolocked:
        hint = "run `docker swarm update --autolock=false` on a manager, after `docker swarm unlock` if it is locked"
        draft.failed.append(FailedItem("autolock", "hot", "an autolocked swarm cannot be restored", hint))
    if settings.master:
        present = [path for path in MASTER_PATHS if facts.paths.get(path, PathInfo("missing")).kind != "missing"]
        _add_required_group(draft, facts, "salt", present)
        draft.groups.append(BackupGroup("consul", "hot"))
    emptied = [group for group in draft.groups if (file_counts or {}).get(group.name) and _is_empty(group, facts)]
    suspect = [
        group
        for group in emptied
        if not group.volumes or any(_may_be_on_other_disk(volume, facts) for volume in group.volumes)
    ]
    for group in suspect:
        draft.groups.remove(group)
        count = (file_counts or {})[group.name]
        cause = (
            f"{', '.join(group.paths)} is empty, but its last snapshot has {count} files; its disk may not be mounted"
        )
        draft.failed.append(
            FailedItem(group.name, group.mode, cause, "mount the disk, or remove the path from `backup`")
        )
    return BackupPlan(tuple(draft.groups), tuple(draft.skipped), tuple(draft.failed), draft.binds)


# -- files and directories ----------------------------------------------------------------------------------


def _plan_files(facts: BackupFacts, settings: BackupSettings, draft: _Draft) -> None:
    requested = [path for path in settings.paths if path not in MASTER_PATHS or not settings.master]
    config_dir = "/etc/rpiomega"  # written by the states, so it is included by default
    if (
        not any(within(config_dir, path) for path in requested)
        and facts.paths.get(config_dir, PathInfo("missing")).kind == "folder"
    ):
        requested.append(config_dir)
    saved: list[str] = []
    exclude = [*settings.exclude, *ALWAYS_EXCLUDED]
    for path in requested:
        info = facts.paths.get(path, PathInfo("missing"))
        real = info.real or path  # for a symlink, the target's disk matters
        above, below = _unmounted(real, facts)
        fs_type = _file_system_type(real, facts.mounts)
        for point in [above] if above else below:
            cause = f"{point} is in /etc/fstab but is not mounted"
            draft.failed.append(FailedItem(f"files:{path if above else point}", "hot", cause, _mount_hint(point)))
            exclude.append(escape_pattern(point))
        if above:
            continue
        hint = "remove it from `backup.paths`, or add it to `backup.exclude` if it is /home or /etc"
        if (
            reason := _unsupported_reason(fs_type) if fs_type != "overlay" else ""
        ):  # the root file system may be an overlay
            draft.failed.append(FailedItem(f"files:{path}", "hot", f"{path} is {reason}", hint))
        elif info.kind == "missing":
            hint = "correct `backup.paths` in the site file; use `nodes.NAME.backup.paths` for a path on one node"
            draft.failed.append(FailedItem(f"files:{path}", "hot", f"{path} does not exist", hint))
        elif info.problem:
            draft.failed.append(FailedItem(f"files:{path}", "hot", f"cannot read {path}: {info.problem}"))
        elif any(within(real, other) for other in draft.separate):
            saved += [path] if info.real else []  # only the symlink; a volume group saves the data
        elif info.empty:
            reason = "empty (mounted file system without files)" if path in facts.mounts else "empty"
            draft.skipped.append(SkippedItem(path, reason))
            saved.append(path)
        else:
            saved += dict.fromkeys((path, real))  # restic saves a symlink without its target
        if real in saved:
            separate = _below(real, [*draft.separate, *draft.opted_out])
            foreign = _foreign_mounts(real, facts, settings, draft, separate)
            exclude += map(escape_pattern, [*separate, *foreign])
    if facts.docker_root:
        exclude.append(escape_pattern(facts.docker_root))
    if saved:
        draft.groups.insert(0, BackupGroup("files", "hot", tuple(saved), exclude=tuple(dict.fromkeys(exclude))))


def _below(folder: str, paths: Iterable[str]) -> list[str]:
    return sorted({path for path in paths if path != folder and within(path, folder)})


def _foreign_mounts(
    folder: str, facts: BackupFacts, settings: BackupSettings, draft: _Draft, separate: list[str]
) -> list[str]:
    """Return the remote and virtual mount points below a backed-up directory, and record them as skipped.

    :param separate: paths below the directory that are already excluded
    """
    points, excluded = [], manifest.exclude_matcher(settings.exclude)
    for point in _below(folder, facts.mounts):
        reason = _unsupported_reason(facts.mounts[point])
        if reason and not any(within(point, path) for path in (facts.docker_root, *separate)):
            unexpected = is_remote(facts.mounts[point]) and not excluded(point)
            draft.skipped.append(SkippedItem(point, reason, f"add {point} to `backup.exclude`" if unexpected else ""))
            points.append(point)
    return points


def _unsupported_reason(kind: str) -> str:
    if kind in (*_VIRTUAL_FILE_SYSTEMS, *MEMORY_FILE_SYSTEMS):
        return f"on a non-persistent file system ({kind})"
    return _remote_reason(kind)


def _remote_reason(kind: str) -> str:
    """Return the reason for skipping a remote file system type, or "" for a local type."""
    return f"on another machine ({kind}): back it up there" if is_remote(kind) else ""


def _unmounted(path: str, facts: BackupFacts) -> tuple[str, list[str]]:
    """Return the unmounted fstab mount point that contains `path` ("" if none), and those below `path`."""
    unmounted = [point for point in facts.fstab_mounts if point != "/" and point not in facts.mounts]
    above = next((point for point in unmounted if within(path, point)), "")
    return above, [point for point in unmounted if point != path and within(point, path)]


def _first_unmounted(path: str, facts: BackupFacts) -> str:
    above, below = _unmounted(path, facts)
    return above or next(iter(below), "")


def _mount_hint(point: str) -> str:
    return f"run `mount {point}` and check `dmesg`"


def _file_system_type(path: str, mounts: Mapping[str, str]) -> str:
    """Return the type of the file system that contains `path`."""
    return mounts.get(mount_point(path, mounts), "")


def _add_required_group(draft: _Draft, facts: BackupFacts, name: str, paths: list[str]) -> None:
    """Add a group whose paths must all exist, or record it as failed."""
    missing = [path for path in paths if facts.paths.get(path, PathInfo("missing")).kind not in ("folder", "file")]
    if missing or not paths:
        draft.failed.append(FailedItem(name, "hot", f"missing: {', '.join(missing or MASTER_PATHS)}"))
    else:
        draft.groups.append(BackupGroup(name, "hot", tuple(paths), exclude=ALWAYS_EXCLUDED))


def _is_empty(group: BackupGroup, facts: BackupFacts) -> bool:
    infos = [facts.paths.get(path) for path in group.paths]
    return bool(infos) and all(info is not None and info.empty for info in infos)


def _may_be_on_other_disk(volume: Volume, facts: BackupFacts) -> bool:
    """Return whether a volume's data may be on a different disk than Docker's data root."""
    if is_bind(volume.name):
        return False  # `_volume_problem` checks the disk recorded for a bind mount
    path = volume_path(volume)
    linked = bool(facts.paths[path].real) or not within(path, facts.docker_root)
    return linked or bool(volume.options.get("device")) or path in facts.mounts


# -- volumes ------------------------------------------------------------------------------------------------


def _plan_volumes(facts: BackupFacts, settings: BackupSettings, draft: _Draft) -> None:
    users = {
        volume.name: tuple(item for item in facts.containers if volume.name in item.volumes) for volume in facts.volumes
    }
    ready: list[tuple[Volume, str, tuple[str, ...]]] = []
    for volume in sorted(facts.volumes, key=lambda item: item.name):
        path, containers = volume_path(volume), users[volume.name]
        if is_bind(volume.name) and not _is_service_data(volume, containers, facts, draft):
            draft.binds.pop(volume.name, None)
            continue
        mode, warnings = mode_of(volume, containers, settings)
        mode_inherited = not (is_anonymous(volume.name) or volume.name in settings.volumes or LABEL in volume.labels)
        if mode == "dump" and mode_inherited and _has_other_folder(volume, containers, facts, settings):
            mode, warnings = _ambiguous_dump_mode(volume, facts)
        if reason := _opt_out_reason(volume, mode, containers, settings):
            draft.skipped.append(SkippedItem(_group_name(volume), reason))
            draft.binds.pop(volume.name, None)
            # A home directory or an entry of `backup.paths` holds more than the data of the service that mounts it.
            requested = os.path.dirname(volume.name) == "/home" or any(
                within(other, volume.name) for other in settings.paths
            )
            draft.opted_out += [path] if is_bind(volume.name) and not requested else []
        elif skipped := _skip_non_local(volume, containers, facts):
            draft.skipped.append(skipped)
        elif problem := _volume_problem(volume, mode, facts, draft):
            draft.failed.append(FailedItem(_group_name(volume), mode, *problem))
        else:
            ready.append((volume, mode, warnings))
            if is_bind(volume.name):
                draft.binds[volume.name] = volume.disk
    _add_volume_groups(ready, users, facts, settings, draft)


def _add_volume_groups(
    ready: list[tuple[Volume, str, tuple[str, ...]]],
    users: dict[str, tuple[Container, ...]],
    facts: BackupFacts,
    settings: BackupSettings,
    draft: _Draft,
) -> None:
    """Add the groups for the volumes to back up, given as (volume, mode, warnings)."""
    for volume, mode, warnings in [*ready]:
        for disk in _disks_below(volume, facts, draft) if is_bind(volume.name) and mode != "dump" else ():
            if not any(volume_path(other) == disk.path for other, _, _ in ready):
                ready.append((disk, mode, warnings))
                users[disk.name] = users[volume.name]
    draft.separate = [
        volume_path(member) for member, _, _ in ready if not within(volume_path(member), facts.docker_root)
    ]
    # Data below a bind mount gets its own snapshot if it has a different mode or is on a different disk.
    kinds = {volume_path(member): (mode, mount_point(volume_path(member), facts.mounts)) for member, mode, _ in ready}
    separate = {path: [sub for sub in _below(path, draft.separate) if kinds[sub] != kinds[path]] for path in kinds}
    for mode in ("dump", "stop", "pause", "hot"):
        for joined in _connected_volumes(
            [member for member, member_mode, _ in ready if member_mode == mode], {} if mode == "hot" else users
        ):
            group_warnings = tuple(
                dict.fromkeys(message for volume, _, messages in ready if volume in joined for message in messages)
            )
            if mode == "dump":
                _add_dump_groups(joined, users, group_warnings, draft)
                continue
            # restic cannot exclude a directory from one path of a snapshot and include it as another path.
            excluded = {path for volume in joined for path in separate[volume_path(volume)]}
            depth = {member.name: sum(within(volume_path(member), path) for path in excluded) for member in joined}
            for level in sorted({*depth.values()}):
                _add_group(
                    [member for member in joined if depth[member.name] == level], mode, users, group_warnings, draft
                )
    draft.groups = [
        replace(group, exclude=_excludes(group, separate, facts, settings, draft)) for group in draft.groups
    ]


def _group_name(volume: Volume) -> str:
    return f"volume:{catalog.escape_tag(volume.name)}"


def _is_service_data(bind: Volume, users: tuple[Container, ...], facts: BackupFacts, draft: _Draft) -> bool:
    """Return whether a bind mount holds service data that is, or should be, on this node."""
    kind = facts.paths.get(bind.path, PathInfo("missing")).kind
    if (
        kind == "special"
        or _managed_by_rpiomega(users)
        or any(within(bind.path, path) for path in (*_NODE_PATHS, facts.docker_root))
    ):
        return False
    in_use = any(item.status in ("running", "paused") for item in users)
    disk_absent = bind.name in draft.binds and draft.binds[bind.name] not in facts.mounts
    return kind != "missing" or in_use or disk_absent


def _has_other_folder(
    volume: Volume, users: tuple[Container, ...], facts: BackupFacts, settings: BackupSettings
) -> bool:
    """Return whether the volume's containers have another data directory that the dump might represent instead."""
    names = {name for item in users for name in item.volumes if not (name in item.exempt or is_anonymous(name))}
    names = {name for name in names if settings.volumes.get(name, "dump") == "dump"}
    others = [volume_path(other) for other in facts.volumes if other.name in names - {volume.name}]
    return any(facts.paths.get(path, PathInfo("missing")).kind == "folder" for path in others)


def _ambiguous_dump_mode(volume: Volume, facts: BackupFacts) -> tuple[str, tuple[str, ...]]:
    """
    Return (mode, warnings) for a volume of a dumped container with several mounts, any of which may be the database.
    """
    if facts.paths.get(volume_path(volume), PathInfo("missing")).kind == "file":
        return "hot", ()  # a configuration file
    hint = f"in `backup.volumes`, set {volume.name} to dump if it holds the database, otherwise to hot"
    return "dump", (f"only the dump is backed up, not the files of {volume.name}: {hint}",)


def _opt_out_reason(volume: Volume, mode: str, users: tuple[Container, ...], settings: BackupSettings) -> str:
    """Return why a volume is deliberately not backed up, or "" if it must be backed up."""
    if mode == "no":
        return "backup mode is `no`"
    if volume.name in settings.volumes:
        return ""
    if users and all(volume.name in item.exempt for item in users):
        return f"{users[0].exempt[volume.name]} (label {service_data.LABEL})"
    if _managed_by_rpiomega(users):
        return "data of the Consul agent, which must not be paused; backed up as the group `consul`"
    absolute_patterns = [pattern for pattern in settings.exclude if pattern.lstrip("!").startswith("/")]
    return (
        "in `backup.exclude`"
        if is_bind(volume.name) and manifest.exclude_matcher(absolute_patterns)(volume.name)
        else ""
    )


def _volume_problem(volume: Volume, mode: str, facts: BackupFacts, draft: _Draft) -> tuple[str, str] | None:
    """Return (cause, hint) if a volume cannot be backed up, otherwise None."""
    path = volume_path(volume)
    info, disk = facts.paths.get(path, PathInfo("missing")), draft.binds.get(volume.name, "")
    if disk and disk not in facts.mounts and (info.empty or info.kind == "missing"):
        hint = f'{_mount_hint(disk)}; if the data no longer exists, set `backup.volumes` to {{{volume.name}: "no"}}'
        return f"its disk is not mounted at {disk}", hint
    if mode == "dump":
        return None
    if info.kind == "missing":
        hint = "restart its container" if is_bind(volume.name) else f"see `docker volume inspect {volume.name}`"
        return f"its directory {path} is missing", hint
    if info.problem:
        return f"cannot read {path}: {info.problem}", ""
    point = _first_unmounted(path, facts)
    return (f"{point} is in /etc/fstab but is not mounted", _mount_hint(point)) if point else None


def _disks_below(bind: Volume, facts: BackupFacts, draft: _Draft) -> list[Volume]:
    """Return the disks mounted below a bind mount as bind mounts, so that each is restored on its own file system."""
    excluded = (facts.docker_root, *_NODE_PATHS, *draft.opted_out)
    points = [point for point in _below(bind.path, facts.mounts) if not _unsupported_reason(facts.mounts[point])]
    return [
        Volume(mount, path=mount, disk=mount) for mount in points if not any(within(mount, path) for path in excluded)
    ]


def _excludes(
    group: BackupGroup, separate: Mapping[str, list[str]], facts: BackupFacts, settings: BackupSettings, draft: _Draft
) -> tuple[str, ...]:
    """Return the restic exclude patterns for data below a volume group's paths that does not belong to the group."""
    patterns: list[str] = []
    for path in group.paths:
        others = [*separate[path], *_below(path, [*_NODE_PATHS, *MASTER_PATHS, facts.docker_root, *draft.opted_out])]
        patterns += map(escape_pattern, [*others, *_foreign_mounts(path, facts, settings, draft, others)])
        # Use only patterns that name this directory: `*.log` is meant for home directories and would break a database.
        patterns += _below(path, settings.exclude)
        patterns += [f"{escape_pattern(path)}/{name}*" for name in (swap.STAGING, swap.KEPT) if path in facts.mounts]
    return tuple(dict.fromkeys(patterns))


def mode_of(volume: Volume, users: Iterable[Container], settings: BackupSettings) -> tuple[str, tuple[str, ...]]:
    """Return (mode, warnings) for a volume.

    The site file takes precedence over the volume's label, and that over its containers' labels. If containers
    disagree, the first mode in MODES wins; `no` applies only if all labelled containers agree. An invalid value counts
    as DEFAULT_MODE and produces a warning.
    """
    if volume.name in settings.volumes:
        requested = [(settings.volumes[volume.name], "the site file")]
    elif LABEL in volume.labels:
        requested = [(volume.labels[LABEL], f"volume {volume.name}")]
    else:
        requested = [(item.labels[LABEL], _label_source(item)) for item in users if LABEL in item.labels]
    dns_server = next((item for item in users if item.serves_dns), None)
    if dns_server and not requested:
        reason = f"{_label_source(dns_server)} serves DNS, so it is backed up without a pause"
        return "hot", (f"{reason} (set the label {LABEL}={DEFAULT_MODE} to pause it anyway)",)
    # A dict removes the duplicates that come from the tasks of one service.
    invalid = {request: None for request in requested if request[0] not in (*MODES, "no")}
    modes = [DEFAULT_MODE if request in invalid else request[0] for request in requested]
    chosen = next((mode for mode in (*MODES, "no") if mode in modes), DEFAULT_MODE)
    return chosen, tuple(
        f"invalid label {LABEL}={ascii(value)[1:-1][:40]} on {source} (expected hot, pause, dump, stop or no): "
        f"using mode {chosen}"
        for value, source in invalid
    )


def _label_source(container: Container) -> str:
    """Return the name to use in messages about a container's label: its service if it has one, else the container."""
    service = container.labels.get(dockerd.SERVICE_NAME)
    return f"service {service}" if service else f"container {container.name}"


def _managed_by_rpiomega(users: tuple[Container, ...]) -> bool:
    """Return whether all of these containers were created by rpiomega's states, like the Consul agent."""
    return bool(users) and all(MANAGED_LABEL in item.labels for item in users)


def _skip_non_local(volume: Volume, users: tuple[Container, ...], facts: BackupFacts) -> SkippedItem | None:
    """Return a SkippedItem if a volume's data is not on this node's disks, otherwise None."""
    name, kind = _group_name(volume), volume.options.get("type", "")
    hint = f'if it is backed up elsewhere or not needed, set `backup.volumes` to {{{volume.name}: "no"}}'
    if volume.driver != "local":
        return SkippedItem(name, f"uses the volume driver {volume.driver}, so its data is not on this node", hint)
    if is_remote(kind):
        return SkippedItem(name, _remote_reason(kind))  # declared as a network volume, so no hint is needed
    fs_type = _file_system_type(volume_path(volume), facts.mounts)
    if kind in MEMORY_FILE_SYSTEMS or (is_bind(volume.name) and fs_type in MEMORY_FILE_SYSTEMS):
        return SkippedItem(name, f"in memory ({kind or fs_type})")
    if reason := _remote_reason(fs_type):
        return SkippedItem(name, reason, hint)
    device = volume.options.get("device", "")
    if device and not bound_folder(volume.options) and volume.path not in facts.mounts:
        return SkippedItem(name, f"on {device}, which Docker mounts only while a container uses it", hint)
    if is_anonymous(volume.name) and not users:
        return SkippedItem(name, "anonymous and unused")
    return None


def _connected_volumes(volumes: list[Volume], users: Mapping[str, tuple[Container, ...]]) -> list[list[Volume]]:
    """Partition volumes into groups. Volumes that share a container or have nested paths belong to the same group."""
    groups: list[tuple[set[str], list[Volume]]] = []
    for volume in volumes:
        outer = {path for path in map(volume_path, volumes) if within(volume_path(volume), path)}
        keys, members = {item.id for item in users.get(volume.name, ())} | outer, [volume]
        for other in [group for group in groups if group[0] & keys]:
            groups.remove(other)
            keys, members = keys | other[0], [*other[1], *members]
        groups.append((keys, members))
    # The first volume names the group. Anonymous volumes sort last because their names change with each deployment.
    return [
        sorted(component, key=lambda item: (is_anonymous(item.name), is_bind(item.name), item.name))
        for _, component in groups
    ]


def _add_dump_groups(
    members: list[Volume], users: Mapping[str, tuple[Container, ...]], warnings: tuple[str, ...], draft: _Draft
) -> None:
    """Add one group per running database.

    A database's dump replaces the volumes that no other database uses. A volume that several databases share, such as
    one with certificates, is in none of their dumps, so its files are saved.
    """
    databases: dict[_Database, set[str]] = {}  # {database: its volumes}; a service's tasks count once
    for item in {item.id: item for volume in members for item in users[volume.name]}.values():
        if item.labels.get(f"{LABEL}.dump") and item.status == "running":
            databases.setdefault(_database_key(item), set()).update(item.volumes)
    holders = {
        volume.name: [database for database, names in databases.items() if volume.name in names] for volume in members
    }
    shared = [volume for volume in members if len(holders[volume.name]) > 1]
    others = [volume for volume in members if not holders[volume.name] and not is_anonymous(volume.name)]
    if not databases or (len(databases) == 1 and not others):
        _add_group(members, "dump", users, warnings, draft)
        return
    for database in sorted(databases):
        exclusive = [volume for volume in members if holders[volume.name] == [database]]
        if not exclusive:  # all its volumes are shared: the first unclaimed volume names the group
            exclusive = [volume for volume in shared if volume.name in databases[database]][:1]
            shared = [volume for volume in shared if volume not in exclusive]
        containers = {
            volume.name: tuple(item for item in users[volume.name] if _belongs_to(item, database))
            for volume in exclusive
        }
        if exclusive:
            _add_group(exclusive, "dump", containers, warnings, draft)
        else:
            volumes = ", ".join(database[0])
            message = f"dump command `{database[1]}` was not run: other dumps cover all its volumes ({volumes})"
            draft.failed.append(FailedItem("give it its own volume", "dump", message, "give it a volume of its own"))
    for volume in shared:
        message = f"several containers with a dump command share volume {volume.name}, so its files are also backed up"
        _add_group([volume], "hot", users, (*warnings, message), draft)
    for volume in others:
        _add_group([volume], "dump", users, warnings, draft)


def _database_key(container: Container) -> _Database:
    """Return a key that is equal for all tasks of one database: named volumes, dump command and service."""
    named = tuple(sorted(name for name in container.volumes if not is_anonymous(name)))
    # A standalone container that may keep its data in an anonymous volume counts as a separate database.
    fallback = container.name if len(named) < len(container.volumes) else ""
    return named, container.labels.get(f"{LABEL}.dump", ""), container.labels.get(dockerd.SERVICE_NAME) or fallback


def _belongs_to(container: Container, database: _Database) -> bool:
    """Return whether a container belongs to this database, or has no dump command."""
    return not container.labels.get(f"{LABEL}.dump") or _database_key(container) == database


def _add_group(
    members: list[Volume],
    mode: str,
    users: Mapping[str, tuple[Container, ...]],
    warnings: tuple[str, ...],
    draft: _Draft,
) -> None:
    name = _group_name(members[0])
    containers = tuple({item.id: item for volume in members for item in users[volume.name]}.values())
    if mode != "dump":
        all_paths = dict.fromkeys(map(volume_path, members))
        paths = tuple(path for path in all_paths if not any(_below(other, [path]) for other in all_paths))
        draft.groups.append(BackupGroup(name, mode, paths, tuple(members), containers=containers, warnings=warnings))
        return
    dumpable = [item for item in containers if item.labels.get(f"{LABEL}.dump")]
    running = [item for item in dumpable if item.status == "running"]
    if not dumpable:
        cause = f"the mode is dump, but no container that uses the volume has the label {LABEL}.dump"
        draft.failed.append(
            FailedItem(name, mode, cause, "add the label with a command that writes the dump to stdout")
        )
    elif not any(item.status == "running" for item in containers):
        # Nothing writes to the volume, so its files are as consistent as a dump.
        message = f"container {dumpable[0].name} is {dumpable[0].status}: backing up files instead of a dump"
        _add_group(members, "pause", users, (*warnings, message), draft)
    elif not running:
        cause = f"container {dumpable[0].name} is {dumpable[0].status}, so its dump command cannot run"
        draft.failed.append(FailedItem(name, mode, cause, "start it, or set `pause` for the volume in the site file"))
    else:
        draft.groups.append(
            BackupGroup(
                name,
                mode,
                (),
                tuple(members),
                containers=(running[0],),
                dump=running[0].labels[f"{LABEL}.dump"],
                warnings=warnings,
            )
        )
