"""Decides which groups a backup saves, which items it skips and which it must report as failed. Performs no I/O."""

from __future__ import annotations

import os
from collections.abc import Mapping

from omega.apps.model import naming
from omega.backup import read_only
from omega.backup.facts import BackupFacts, is_bind, paths_below, unsupported_reason, volume_path
from omega.backup.groups import (
    ALWAYS_EXCLUDED,
    MASTER_PATHS,
    BackupGroup,
    BackupPlan,
    FailedItem,
    PlanDraft,
    SkippedItem,
    mount_hint,
)
from omega.backup.modes import DEFAULT_MODE
from omega.backup.plan_volumes import plan_volumes
from omega.backup.settings import BackupSettings
from omega.repository import backup_disk
from omega.repository.restic import escape_pattern
from omega.system import layout
from omega.system.service_data import within


def paths_to_probe(settings: BackupSettings) -> tuple[str, ...]:
    """Return the paths other than volumes that `plan` needs facts about."""
    paths = [*settings.paths, "/etc/rpiomega"]
    if settings.master:
        paths += MASTER_PATHS
    return tuple(dict.fromkeys(paths))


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
    draft = PlanDraft(facts, settings, dict(binds or {}))
    if settings.disk:  # on every node: several may mount the same NAS
        draft.opted_out.append(backup_disk.folder(settings.disk, settings.cluster))
    plan_volumes(draft)
    _plan_files(draft)
    draft.skipped += read_only.left_out(draft)
    if facts.engine_problem:
        draft.failed.append(FailedItem("volumes", DEFAULT_MODE, facts.engine_problem))
    for app, failure in facts.unreadable_apps.items():
        draft.failed.append(FailedItem(app, DEFAULT_MODE, failure.message, failure.hint))
    if facts.manager and settings.roles and "manager" not in settings.roles:
        # Once demoted, the node could read the swarm's secrets in its own repository.
        draft.skipped.append(SkippedItem("swarm", "the node is a manager, but not in the site file", "rpiomega apply"))
    elif facts.manager:
        _add_required_group(draft, facts, "swarm", [os.path.join(facts.docker_root, "swarm")])
    if facts.autolocked:
        hint = "run `docker swarm update --autolock=false` on a manager, after `docker swarm unlock` if it is locked"
        draft.failed.append(FailedItem("autolock", "hot", "an autolocked swarm cannot be restored", hint))
    if settings.master:
        present = [path for path in MASTER_PATHS if facts.path_info(path).kind != "missing"]
        _add_required_group(draft, facts, "salt", present)
        draft.groups.append(BackupGroup("consul", "hot"))
    for group in [*draft.groups]:
        count = (file_counts or {}).get(group.name)
        if count and _is_empty(group, facts) and _may_be_on_other_disk(group, facts):
            draft.groups.remove(group)
            cause = f"{', '.join(group.paths)} is empty, but its last snapshot has {count} files"
            hint = "mount the disk, or remove the path from `backup`"
            draft.failed.append(FailedItem(group.name, group.mode, f"{cause}; its disk may not be mounted", hint))
    return BackupPlan(tuple(draft.groups), tuple(draft.skipped), tuple(draft.failed), draft.binds)


def _plan_files(draft: PlanDraft) -> None:
    """Add the group `files`, without the paths that volume groups save."""
    facts = draft.facts
    settings = draft.settings
    saved: list[str] = []
    exclude = [*settings.exclude, *ALWAYS_EXCLUDED]
    for path in _requested_paths(draft):
        info = facts.path_info(path)
        real = info.real or path  # for a symlink, the target's disk matters
        above, below = facts.unmounted(real)
        if above:
            draft.failed.append(_not_mounted(path, above))
            exclude.append(escape_pattern(above))
            continue
        for point in below:
            draft.failed.append(_not_mounted(point, point))
            exclude.append(escape_pattern(point))
        if failure := _unreadable(facts, path):
            draft.failed.append(failure)
        elif any(within(real, other) for other in draft.separate):
            if info.real:
                saved.append(path)  # only the symlink; a volume group saves the data
        elif info.empty:
            reason = "empty (mounted file system without files)" if path in facts.mounts else "empty"
            draft.skipped.append(SkippedItem(path, reason))
            saved.append(path)
        else:
            saved += dict.fromkeys((path, real))  # restic saves a symlink without its target
        if real in saved:
            separate = paths_below(real, [*draft.separate, *draft.opted_out])
            foreign = draft.skip_foreign_mounts(real, separate)
            exclude += map(escape_pattern, [*separate, *foreign])
            exclude += draft.kept_data(real)
    exclude += [f"{naming.TRY_PREFIX}*", f"{naming.DRILL_PREFIX}*"]  # the folders of sealed copies, on any disk
    if layout.POOL in facts.mounts:
        exclude += [layout.POOL, os.path.basename(layout.POOL_IMAGE)]
    if facts.docker_root:
        exclude.append(escape_pattern(facts.docker_root))
    if saved:
        draft.groups.insert(0, BackupGroup("files", "hot", tuple(saved), exclude=tuple(dict.fromkeys(exclude))))


def _requested_paths(draft: PlanDraft) -> list[str]:
    """Return the paths that the group `files` should contain."""
    settings = draft.settings
    requested = [path for path in settings.paths if path not in MASTER_PATHS or not settings.master]
    config_dir = "/etc/rpiomega"  # written by the states, so it is included by default
    if not any(within(config_dir, path) for path in requested) and draft.facts.path_info(config_dir).kind == "folder":
        requested.append(config_dir)
    return requested


def _not_mounted(path: str, point: str) -> FailedItem:
    return FailedItem(f"files:{path}", "hot", f"{point} is in /etc/fstab but is not mounted", mount_hint(point))


def _unreadable(facts: BackupFacts, path: str) -> FailedItem | None:
    """Return why a path cannot be backed up, or None."""
    info = facts.path_info(path)
    fs_type = facts.file_system_type(info.real or path)
    if fs_type != "overlay" and (reason := unsupported_reason(fs_type)):  # the root file system may be an overlay
        hint = "remove it from `backup.paths`, or add it to `backup.exclude` if it is /home or /etc"
        return FailedItem(f"files:{path}", "hot", f"{path} is {reason}", hint)
    if info.kind == "missing":
        hint = "correct `backup.paths` in the site file; use `nodes.NAME.backup.paths` for a path on one node"
        return FailedItem(f"files:{path}", "hot", f"{path} does not exist", hint)
    if info.problem:
        return FailedItem(f"files:{path}", "hot", f"cannot read {path}: {info.problem}")
    return None


def _add_required_group(draft: PlanDraft, facts: BackupFacts, name: str, paths: list[str]) -> None:
    """Add a group whose paths must all exist, or record it as failed."""
    missing = [path for path in paths if facts.path_info(path).kind not in ("folder", "file")]
    if missing or not paths:
        draft.failed.append(FailedItem(name, "hot", f"missing: {', '.join(missing or MASTER_PATHS)}"))
    else:
        draft.groups.append(BackupGroup(name, "hot", tuple(paths), exclude=ALWAYS_EXCLUDED))


def _is_empty(group: BackupGroup, facts: BackupFacts) -> bool:
    return bool(group.paths) and all(facts.path_info(path).empty for path in group.paths)


def _may_be_on_other_disk(group: BackupGroup, facts: BackupFacts) -> bool:
    """Return whether a group's data may be on a different disk than Docker's data root."""
    for volume in group.volumes:
        if is_bind(volume.name):
            continue  # `plan_volumes` checks the disk recorded for a bind mount
        path = volume_path(volume)
        if not within(path, facts.docker_root) or volume.options.get("device") or path in facts.mounts:
            return True
    return not group.volumes
