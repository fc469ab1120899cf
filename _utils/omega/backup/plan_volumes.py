"""The part of the backup plan for volumes and bind mounts: which are saved, and which share a snapshot."""

from __future__ import annotations

import os
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace

from omega.apps.model import owner_labels
from omega.apps.model.naming import APP_LABEL, SUPERVISOR_LABEL
from omega.backup.facts import (
    BackupContainer,
    BackupFacts,
    Volume,
    is_bind,
    paths_below,
    remote_reason,
    unsupported_reason,
    volume_path,
)
from omega.backup.groups import (
    KEPT,
    MASTER_PATHS,
    NODE_PATHS,
    STAGING,
    BackupGroup,
    BackupPlan,
    FailedItem,
    PlanDraft,
    SkippedItem,
    is_system_location,
    mount_hint,
)
from omega.backup.modes import dump_doubt, is_labelled_shared, managed_by_rpiomega, mode_of, opt_out_reason
from omega.repository import catalog
from omega.repository.restic import escape_pattern
from omega.system import dockerd, layout
from omega.system.mounts import mount_point
from omega.system.service_data import (
    MEMORY_FILE_SYSTEMS,
    belongs_to_docker,
    bound_folder,
    is_anonymous,
    is_share,
    within,
)

_Database = tuple[tuple[str, ...], str, str]  # see `_database_key`
_Users = dict[str, tuple[BackupContainer, ...]]  # {volume name: the containers that mount it}


@dataclass(frozen=True)
class _ReadyVolume:
    """A volume that can be backed up."""

    volume: Volume
    mode: str
    warnings: tuple[str, ...]


def plan_volumes(draft: PlanDraft) -> None:
    """Add each volume and bind mount to the draft: in a group, as skipped or as failed."""
    facts = draft.facts
    settings = draft.settings
    users = {
        volume.name: tuple(item for item in facts.containers if volume.name in item.volumes) for volume in facts.volumes
    }
    ready: list[_ReadyVolume] = []
    for volume in sorted(facts.volumes, key=lambda item: item.name):
        path = volume_path(volume)
        containers = users[volume.name]
        if is_bind(volume.name) and not _is_service_data(volume, containers, facts, draft):
            draft.binds.pop(volume.name, None)
            continue
        if managed_by_rpiomega(containers) and volume.name not in settings.volumes:
            continue  # Consul must not be paused; the master saves its snapshot as the group `consul`
        mode, warnings = mode_of(volume, containers, facts, settings)
        if reason := opt_out_reason(volume, mode, containers, facts, settings):
            draft.skipped.append(SkippedItem(_group_name(volume.name), reason))
            draft.binds.pop(volume.name, None)
            # A home directory or an entry of `backup.paths` holds more than the data of the service that mounts it.
            requested = os.path.dirname(volume.name) == "/home" or any(
                within(other, volume.name) for other in settings.paths
            )
            if (is_bind(volume.name) and not requested) or APP_LABEL in volume.labels:
                draft.opted_out.append(path)
        elif skipped := _skip_non_local(volume, containers, facts):
            draft.skipped.append(replace(skipped, hint="") if is_labelled_shared(volume, containers) else skipped)
        elif problem := _volume_problem(volume, mode, facts, draft):
            draft.failed.append(FailedItem(_group_name(volume.name), mode, *problem))
        else:
            ready.append(_ReadyVolume(volume, mode, (*warnings, *_location_warnings(volume, containers, draft))))
            if is_bind(volume.name):
                draft.binds[volume.name] = volume.disk
    _add_volume_groups(ready, users, draft)


def select(plan: BackupPlan, volumes: Collection[str]) -> BackupPlan:
    """Return the part of a plan that concerns these volume names and bind mounts."""
    names = {_group_name(volume) for volume in volumes}
    return BackupPlan(
        groups=tuple(group for group in plan.groups if any(volume.name in volumes for volume in group.volumes)),
        skipped=tuple(item for item in plan.skipped if item.name in names),
        failed=tuple(item for item in plan.failed if item.name in names),
    )


def _location_warnings(volume: Volume, users: tuple[BackupContainer, ...], draft: PlanDraft) -> list[str]:
    """Warn now about data that the restore of a node would refuse; see `destinations`."""
    if any({APP_LABEL, dockerd.STACK_NAME} & user.labels.keys() for user in users):
        return []  # the master's record of its deployment allows it
    path = volume_path(volume)
    named = (*draft.settings.volumes, *draft.settings.paths)
    if not (is_bind(volume.name) or bound_folder(volume.options)) or not is_system_location(path):
        return []
    if any(within(path, other) for other in named if other != "/etc"):
        return []
    return [f"{path} is a system location: `rpiomega replace` restores it only if `backup.volumes` names it"]


def _group_name(volume: str) -> str:
    return f"volume:{catalog.escape_tag(volume)}"


def _is_service_data(bind: Volume, users: tuple[BackupContainer, ...], facts: BackupFacts, draft: PlanDraft) -> bool:
    """Return whether a bind mount holds service data that is, or should be, on this node."""
    kind = facts.path_info(bind.path).kind
    if (
        kind == "special"
        or managed_by_rpiomega(users)
        or any(within(bind.path, path) for path in NODE_PATHS)
        or belongs_to_docker(bind.path, facts.docker_root)
    ):
        return False
    in_use = any(item.status in ("running", "paused") for item in users)
    disk_absent = bind.name in draft.binds and draft.binds[bind.name] not in facts.mounts
    awaits_disk = bool(users and facts.unmounted(bind.path)[0])  # also if no backup has seen that disk yet
    return kind != "missing" or in_use or disk_absent or awaits_disk


def _skip_non_local(volume: Volume, users: tuple[BackupContainer, ...], facts: BackupFacts) -> SkippedItem | None:
    """Return a SkippedItem if a volume's data is not on this node's disks, otherwise None."""
    name = _group_name(volume.name)
    kind = volume.options.get("type", "")
    hint = f'if it is backed up elsewhere or not needed, set `backup.volumes` to {{{volume.name}: "no"}}'
    if volume.driver != "local":
        return SkippedItem(name, f"uses the volume driver {volume.driver}, so its data is not on this node", hint)
    if is_share(kind):
        return SkippedItem(name, remote_reason(kind))  # declared as a network volume, so no hint is needed
    fs_type = facts.file_system_type(volume_path(volume))
    if kind in MEMORY_FILE_SYSTEMS or (is_bind(volume.name) and fs_type in MEMORY_FILE_SYSTEMS):
        return SkippedItem(name, f"in memory ({kind or fs_type})")
    if reason := remote_reason(fs_type):
        return SkippedItem(name, reason, hint)
    device = volume.options.get("device", "")
    if device and not bound_folder(volume.options) and volume.path not in facts.mounts:
        return SkippedItem(name, f"on {device}, which Docker mounts only while a container uses it", hint)
    if is_anonymous(volume.name) and not users:
        return SkippedItem(name, "anonymous and unused")
    return None


def _volume_problem(volume: Volume, mode: str, facts: BackupFacts, draft: PlanDraft) -> tuple[str, str] | None:
    """Return (cause, hint) if a volume cannot be backed up, otherwise None."""
    path = volume_path(volume)
    info = facts.path_info(path)
    disk = draft.binds.get(volume.name, "")
    if disk and disk not in facts.mounts and (info.empty or info.kind == "missing"):
        hint = f'{mount_hint(disk)}; if the data no longer exists, set `backup.volumes` to {{{volume.name}: "no"}}'
        return f"its disk is not mounted at {disk}", hint
    if mode == "dump":
        return None
    above, below = facts.unmounted(path)
    if info.kind == "missing" and not above:
        hint = "restart its container" if is_bind(volume.name) else f"see `docker volume inspect {volume.name}`"
        return f"its directory {path} is missing", hint
    if info.problem:
        return f"cannot read {path}: {info.problem}", ""
    if info.real:
        hint = f"move the data back, or use {info.real} as a bind mount"
        return f"its directory {path} is a symlink, so restic would save only the link", hint
    point = above or next(iter(below), "")
    return (f"{point} is in /etc/fstab but is not mounted", mount_hint(point)) if point else None


def _add_volume_groups(ready: list[_ReadyVolume], users: _Users, draft: PlanDraft) -> None:
    """Add the groups for the volumes to back up."""
    _add_nested_disks(ready, users, draft)
    paths = [volume_path(item.volume) for item in ready]
    draft.separate = [path for path in paths if not belongs_to_docker(path, draft.facts.docker_root)]
    separate = _separate_subpaths(ready, draft)
    for mode in ("dump", "pause", "hot"):
        volumes = [item.volume for item in ready if item.mode == mode]
        for joined in _connected_volumes(volumes, {} if mode == "hot" else users):
            warnings = _warnings_of(joined, ready)
            if mode == "dump":
                _add_dump_groups(joined, users, warnings, draft)
                continue
            for members in _split_by_depth(joined, separate):
                _add_group(members, mode, users, warnings, draft)
    draft.groups = [replace(group, exclude=_excludes(group, separate, draft)) for group in draft.groups]


def _add_nested_disks(ready: list[_ReadyVolume], users: _Users, draft: PlanDraft) -> None:
    """Extend `ready` and `users` by the disks that are mounted below a bind mount."""
    binds = [item for item in ready if is_bind(item.volume.name) and item.mode != "dump"]
    for bind in binds:
        for disk in _disks_below(bind.volume, draft.facts, draft):
            if not any(volume_path(other.volume) == disk.path for other in ready):
                ready.append(replace(bind, volume=disk))
                users[disk.name] = users[bind.volume.name]


def _separate_subpaths(ready: list[_ReadyVolume], draft: PlanDraft) -> dict[str, list[str]]:
    """Return {a volume's path: the paths below it that get their own snapshot, for another mode, disk or opt-out}."""
    kinds = {}
    for item in ready:
        path = volume_path(item.volume)
        opt_outs = [other for other in draft.opted_out if within(path, other)]
        kinds[path] = (item.mode, mount_point(path, draft.facts.mounts), opt_outs)
    return {path: [sub for sub in paths_below(path, draft.separate) if kinds[sub] != kinds[path]] for path in kinds}


def _warnings_of(volumes: list[Volume], ready: list[_ReadyVolume]) -> tuple[str, ...]:
    messages = [message for item in ready if item.volume in volumes for message in item.warnings]
    return tuple(dict.fromkeys(messages))


def _split_by_depth(volumes: list[Volume], separate: dict[str, list[str]]) -> list[list[Volume]]:
    """Group volumes by the number of excluded directories that contain them.

    restic cannot exclude a directory from one path of a snapshot and include it as another path.
    """
    excluded = {path for volume in volumes for path in separate[volume_path(volume)]}
    levels: dict[int, list[Volume]] = {}
    for volume in volumes:
        depth = sum(within(volume_path(volume), path) for path in excluded)
        levels.setdefault(depth, []).append(volume)
    return [levels[depth] for depth in sorted(levels)]


def _disks_below(bind: Volume, facts: BackupFacts, draft: PlanDraft) -> list[Volume]:
    """Return the disks mounted below a bind mount as bind mounts, so that each is restored on its own file system."""
    excluded = (*paths_below(bind.path, [facts.docker_root, *draft.opted_out]), *NODE_PATHS)
    points = [point for point in paths_below(bind.path, facts.mounts) if not unsupported_reason(facts.mounts[point])]
    return [
        Volume(mount, path=mount, disk=mount) for mount in points if not any(within(mount, path) for path in excluded)
    ]


def _connected_volumes(volumes: list[Volume], users: _Users) -> list[list[Volume]]:
    """Partition volumes into groups. Volumes that share a container or have nested paths belong to the same group."""
    groups: list[tuple[set[str], list[Volume]]] = []
    for volume in volumes:
        outer = {path for path in map(volume_path, volumes) if within(volume_path(volume), path)}
        keys = {item.id for item in users.get(volume.name, ())} | outer
        members = [volume]
        for other in [group for group in groups if group[0] & keys]:
            groups.remove(other)
            keys = keys | other[0]
            members = [*other[1], *members]
        groups.append((keys, members))
    # The first volume names the group. Anonymous volumes sort last because their names change with each deployment.
    return [
        sorted(component, key=lambda item: (is_anonymous(item.name), is_bind(item.name), item.name))
        for _, component in groups
    ]


def _excludes(group: BackupGroup, separate: Mapping[str, list[str]], draft: PlanDraft) -> tuple[str, ...]:
    """Return the restic exclude patterns for data below a volume group's paths that does not belong to the group."""
    facts = draft.facts
    patterns: list[str] = []
    for path in group.paths:
        others = [
            *separate[path],
            *paths_below(path, [*NODE_PATHS, *MASTER_PATHS, facts.docker_root, *draft.opted_out]),
        ]
        patterns += map(escape_pattern, [*others, *draft.skip_foreign_mounts(path, others)])
        # Use only patterns that name this directory: `*.log` is meant for home directories and would break a database.
        patterns += paths_below(path, draft.settings.exclude)
        patterns += [f"{escape_pattern(path)}/{name}*" for name in (STAGING, KEPT) if path in facts.mounts]
        patterns += draft.kept_data(path)
    for volume in filter(_is_app_folder, group.volumes):
        patterns += [
            f"{escape_pattern(volume_path(volume))}/{name}" for name in (f"**/*{KEPT}*", ".incoming*", ".prev*")
        ]
    return tuple(dict.fromkeys(patterns))


def _add_dump_groups(members: list[Volume], users: _Users, warnings: tuple[str, ...], draft: PlanDraft) -> None:
    """Add one group per running database.

    A database's dump replaces the volumes that no other database uses. A volume that several databases share, such as
    one with certificates, is in none of their dumps, so its files are saved.
    """
    databases = _running_databases(members, users)
    holders = {volume.name: _databases_using(volume, databases) for volume in members}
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
        _add_database_group(database, exclusive, users, warnings, draft)
    for volume in shared:
        message = f"several containers with a dump command share volume {volume.name}, so its files are also backed up"
        _add_group([volume], "hot", users, (*warnings, message), draft)
    for volume in others:
        _add_group([volume], "dump", users, warnings, draft)


def _running_databases(members: list[Volume], users: _Users) -> dict[_Database, set[str]]:
    """Return {database: its volumes}. The tasks of a service count once."""
    databases: dict[_Database, set[str]] = {}
    for volume in members:
        for item in users[volume.name]:
            if item.labels.get(owner_labels.DUMP) and item.status == "running":
                databases.setdefault(_database_key(item), set()).update(item.volumes)
    return databases


def _databases_using(volume: Volume, databases: dict[_Database, set[str]]) -> list[_Database]:
    return [database for database, names in databases.items() if volume.name in names]


def _add_database_group(
    database: _Database, volumes: list[Volume], users: _Users, warnings: tuple[str, ...], draft: PlanDraft
) -> None:
    """Add the group in which a database's dump replaces `volumes`; without volumes, record a failure."""
    if not volumes:
        names = ", ".join(database[0])
        message = f"dump command `{database[1]}` was not run: other dumps cover all its volumes ({names})"
        draft.failed.append(FailedItem(f"dump:{names}", "dump", message, "give the database its own volume"))
        return
    containers = {
        volume.name: tuple(item for item in users[volume.name] if _belongs_to(item, database)) for volume in volumes
    }
    _add_group(volumes, "dump", containers, warnings, draft)


def _database_key(container: BackupContainer) -> _Database:
    """Return a key that is equal for all tasks of one database: named volumes, dump command and service."""
    named = tuple(sorted(name for name in container.volumes if not is_anonymous(name)))
    # A standalone container that may keep its data in an anonymous volume counts as a separate database.
    fallback = container.name if len(named) < len(container.volumes) else ""
    return named, container.labels.get(owner_labels.DUMP, ""), container.labels.get(dockerd.SERVICE_NAME) or fallback


def _belongs_to(container: BackupContainer, database: _Database) -> bool:
    """Return whether a container belongs to this database, or has no dump command."""
    return not container.labels.get(owner_labels.DUMP) or _database_key(container) == database


def _is_app_folder(volume: Volume) -> bool:
    return os.path.dirname(volume.name) == layout.APP_DATA


def _add_group(members: list[Volume], mode: str, users: _Users, warnings: tuple[str, ...], draft: PlanDraft) -> None:
    containers = _writers(members, users)
    members = _app_folders_first(members)
    name = _group_name(members[0].name)
    if mode != "dump":
        all_paths = dict.fromkeys(map(volume_path, members))
        paths = tuple(path for path in all_paths if not any(paths_below(other, [path]) for other in all_paths))
        group = BackupGroup(name, mode, paths, tuple(members), containers=containers, warnings=warnings)
        draft.groups.append(replace(group, is_library=mode == "hot" and set(paths) <= set(draft.facts.libraries)))
        return
    dumpable = [item for item in containers if item.labels.get(owner_labels.DUMP)]
    running = [item for item in dumpable if item.status == "running"]
    if not dumpable:
        cause = f"the mode is dump, but no container that uses the volume has the label {owner_labels.DUMP}"
        draft.failed.append(
            FailedItem(name, mode, cause, "add the label with a command that writes the dump to stdout")
        )
    elif not any(item.status == "running" for item in containers):
        # Nothing writes to the volume, so its files are as consistent as a dump.
        message = f"container {dumpable[0].name} is {dumpable[0].status}: backing up files instead of a dump"
        _add_group(members, "pause", users, (*warnings, message), draft)
    elif doubt := dump_doubt(members, draft.facts, draft.settings):
        _add_group(members, "pause", users, (*warnings, doubt), draft)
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
                dump=running[0].labels[owner_labels.DUMP],
                warnings=warnings,
            )
        )


def _writers(volumes: list[Volume], users: _Users) -> tuple[BackupContainer, ...]:
    """Return the containers that may write to the volumes, each once."""
    # A supervisor mounts the folder of its app only to be pinned, and a pause would interrupt the app's routes.
    writers = [item for volume in volumes for item in users[volume.name] if SUPERVISOR_LABEL not in item.labels]
    return tuple({item.id: item for item in writers}.values())


def _app_folders_first(volumes: list[Volume]) -> list[Volume]:
    """Return the apps' folders, then the volumes outside them.

    An app's folder is restored as a whole, and Compose then creates the volumes in it.
    """
    folders = [volume_path(volume) for volume in volumes if _is_app_folder(volume)]
    outermost = [volume for volume in volumes if not any(paths_below(path, [volume_path(volume)]) for path in folders)]
    return sorted(outermost, key=lambda volume: not _is_app_folder(volume))
