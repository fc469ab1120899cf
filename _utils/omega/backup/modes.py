"""Chooses the backup mode of a volume from the site file and the labels. Performs no I/O."""

from __future__ import annotations

from collections.abc import Sequence

from omega.apps.model import owner_labels
from omega.apps.model.naming import APP_LABEL
from omega.apps.model.ownership import LIBRARY, uses_of, writers_of
from omega.backup.facts import BackupContainer, BackupFacts, Volume, is_bind, volume_path
from omega.backup.settings import BackupSettings
from omega.board.docker.containers import LABEL as MANAGED_LABEL
from omega.repository import manifest
from omega.system import dockerd, service_data
from omega.system.service_data import is_anonymous

DEFAULT_MODE = "pause"


def mode_of(
    volume: Volume, users: tuple[BackupContainer, ...], facts: BackupFacts, settings: BackupSettings
) -> tuple[str, tuple[str, ...]]:
    """Return (mode, warnings) for a volume that the containers `users` mount."""
    mode, warnings = _requested_mode(volume, users, facts, settings)
    inherited = not (is_anonymous(volume.name) or _has_own_mode(volume, settings))
    if inherited and not users and volume.name in facts.read_only:
        return "hot", warnings  # only people write there
    if inherited and mode in ("no", "dump") and (others := _other_writers(volume, _labelled(users), facts)):
        hint = "choose its mode in `backup.volumes`"
        warning = f"{others[0]} writes to {volume.name} too, so its files are backed up instead of a dump: {hint}"
        return DEFAULT_MODE, (warning,) if mode == "dump" else ()
    if inherited and mode != "no" and is_labelled_shared(volume, users):
        return "hot", warnings  # no pause stops the others who write there, and no dump contains it
    if mode != "dump" or not inherited or not _has_other_folder(volume, users, facts, settings):
        return mode, warnings
    # The dumped container has several mounts, any of which may be the database.
    if facts.path_info(volume_path(volume)).kind == "file":
        return "hot", ()  # a configuration file
    if LIBRARY in uses_of(volume_path(volume), facts.claims):
        return DEFAULT_MODE, warnings
    return mode, warnings


def dump_doubt(volumes: Sequence[Volume], facts: BackupFacts, settings: BackupSettings) -> str:
    """Return why one dump may lack files of these volumes; "" if only one has any, or the owner has chosen each."""
    filled = {
        volume_path(volume): volume
        for volume in volumes
        if not is_anonymous(volume.name) and not facts.path_info(volume_path(volume)).empty
    }
    if len(filled) < 2 or all(_has_own_mode(volume, settings) for volume in filled.values()):
        return ""
    names = ", ".join(volume.name for volume in filled.values())
    hint = "in `backup.volumes`, set each to dump if it holds the database, otherwise to hot"
    return f"a dump may not cover all of {names}, so their files are backed up instead: {hint}"


def _has_own_mode(volume: Volume, settings: BackupSettings) -> bool:
    return volume.name in settings.volumes or owner_labels.BACKUP in volume.labels


def opt_out_reason(
    volume: Volume, mode: str, users: tuple[BackupContainer, ...], facts: BackupFacts, settings: BackupSettings
) -> str:
    """Return why a volume is deliberately not backed up, or "" if it must be backed up."""
    if mode == "no":
        return "backup mode is `no`"
    if volume.name in settings.volumes:
        return ""
    is_exempt = users and all(volume.name in item.exempt for item in users)
    if is_exempt and (volume_path(volume) in facts.never_saved or not _other_writers(volume, (), facts)):
        return f"{users[0].exempt[volume.name]} (label {service_data.LABEL})"
    absolute_patterns = [pattern for pattern in settings.exclude if pattern.lstrip("!").startswith("/")]
    if is_bind(volume.name) and manifest.exclude_matcher(absolute_patterns)(volume.name):
        return "in `backup.exclude`"
    return ""


def is_labelled_shared(volume: Volume, users: tuple[BackupContainer, ...]) -> bool:
    """Return whether all containers of a volume have labelled it as shared."""
    return {item.exempt.get(volume.name) for item in users} == {service_data.SHARED}


def _labelled(users: tuple[BackupContainer, ...]) -> tuple[BackupContainer, ...]:
    return tuple(item for item in users if item.labels.get(owner_labels.BACKUP) in ("no", "dump"))


def _other_writers(volume: Volume, containers: tuple[BackupContainer, ...], facts: BackupFacts) -> list[str]:
    """Return the apps whose data or library a volume is, except the apps of these containers."""
    writers = writers_of(volume_path(volume), facts.claims)
    return sorted(writers.difference(item.labels.get(APP_LABEL) for item in containers))


def managed_by_rpiomega(users: tuple[BackupContainer, ...]) -> bool:
    """Return whether all of these containers were created by rpiomega's states, like the Consul agent."""
    return bool(users) and all(MANAGED_LABEL in item.labels for item in users)


def _requested_mode(
    volume: Volume, users: tuple[BackupContainer, ...], facts: BackupFacts, settings: BackupSettings
) -> tuple[str, tuple[str, ...]]:
    """Return (mode, warnings) according to the site file and the labels.

    The site file takes precedence over the volume's label, and that over its containers' labels. If containers
    disagree, the first of BACKUP_MODES wins; `no` applies only if all labelled containers agree. An invalid value
    counts as DEFAULT_MODE and produces a warning.
    """
    if volume.name in settings.volumes:
        requested = [(settings.volumes[volume.name], "the site file")]
    elif owner_labels.BACKUP in volume.labels:
        requested = [(volume.labels[owner_labels.BACKUP], f"volume {volume.name}")]
    else:
        requested = [
            (item.labels[owner_labels.BACKUP], _label_source(item))
            for item in users
            if owner_labels.BACKUP in item.labels
        ]
    if not requested and volume_path(volume) in facts.libraries:
        return "hot", ()  # its files are written once; its group follows that of the database that names them
    # A dict removes the duplicates that come from the tasks of one service.
    invalid = {request: None for request in requested if request[0] not in owner_labels.BACKUP_MODES}
    modes = [DEFAULT_MODE if request in invalid else request[0] for request in requested]
    chosen = next((mode for mode in owner_labels.BACKUP_MODES if mode in modes), DEFAULT_MODE)
    return chosen, tuple(
        f"invalid label {owner_labels.BACKUP}={ascii(value)[1:-1][:40]} on {source} (expected hot, pause, dump or no): "
        f"using mode {chosen}"
        for value, source in invalid
    )


def _has_other_folder(
    volume: Volume, users: tuple[BackupContainer, ...], facts: BackupFacts, settings: BackupSettings
) -> bool:
    """Return whether the volume's containers have another data directory that the dump might represent instead."""
    names = {name for item in users for name in item.volumes if not (name in item.exempt or is_anonymous(name))}
    names = {name for name in names if settings.volumes.get(name, "dump") == "dump"}
    others = [volume_path(other) for other in facts.volumes if other.name in names - {volume.name}]
    return any(facts.path_info(path).kind == "folder" for path in others)


def _label_source(container: BackupContainer) -> str:
    """Return the name to use in messages about a container's label: its service if it has one, else the container."""
    service = container.labels.get(dockerd.SERVICE_NAME)
    return f"service {service}" if service else f"container {container.name}"
