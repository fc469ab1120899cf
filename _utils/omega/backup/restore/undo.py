"""`rpiomega kept restore NODE NAME`: brings back what a restore has replaced outside the apps."""

from __future__ import annotations

import contextlib
import os
from typing import TYPE_CHECKING

from omega.apps.data import aside, store
from omega.apps.data.model import DUMP, NODE, REPLACED, Checkpoint
from omega.apps.model.trees import Tree
from omega.apps.run.runtime import App
from omega.backup.facts import BackupContainer, list_volumes, volume_path
from omega.backup.restore import dump, replacement, ssh_keys, volume_users
from omega.backup.restore.common import RestoreReport
from omega.backup.restore.destinations import refuse_app_data, resolve_parent
from omega.backup.settings import BackupDirs
from omega.board.docker.engine import api_errors
from omega.repository.errors import RestoreError, disk_errors
from omega.system import mounts
from omega.system.service_data import within

if TYPE_CHECKING:
    from docker import DockerClient


def undo(client: DockerClient, checkpoint_id: str, dry_run: bool, dirs: BackupDirs) -> RestoreReport:
    """
    Bring back a checkpoint of the NODE. The containers that use its paths are restarted.

    :raises RestoreError: not_found, mounted, app_data, not_restored, busy
    :raises Failure: a disk is absent, or Docker has failed
    """
    with contextlib.ExitStack() as stack:
        recovery = []
        if not dry_run:
            stack.enter_context(disk_errors("kept data"))
            recovery = stack.enter_context(replacement.transaction(client, dirs))
        checkpoint = _find(checkpoint_id)
        trees = _replaceable_trees(checkpoint)
        volumes = _volumes_of(client, trees)
        users = volume_users.of_all(client, volumes)
        report = RestoreReport(checkpoint.name, "", checkpoint.created, trees[0].path, dry_run, actions=recovery)
        if checkpoint.reason == DUMP:
            _load_dump(client, checkpoint, users, report)
            return report
        report.actions += [f"bring back {tree.path}, and keep its present files" for tree in trees]
        report.actions += [f"restart {user.name}" for user in users]
        if dry_run:
            return report
        sources = [replacement.Source(checkpoint.place_of(tree.path), tree, is_only_copy=True) for tree in trees]
        for source in sources:
            report.actions += ssh_keys.merge(source.tree.path, source.path)
        report.add_kept(replacement.install(client, sources, volumes, dirs), report.target)
        report.stopped = volume_users.stopped_services(client, volumes, users)
    return report


def _find(checkpoint_id: str) -> Checkpoint:
    for checkpoint in store.read_all(NODE):
        if checkpoint.id == checkpoint_id and checkpoint.reason in (REPLACED, DUMP):
            return checkpoint
    raise RestoreError("not_found", f"this node has no replaced data {checkpoint_id}", "see `rpiomega kept ls`")


def _replaceable_trees(checkpoint: Checkpoint) -> list[Tree]:
    """Return the trees of which a checkpoint has data. Raise if an app or a disk has come into one."""
    store.require_disks(App(NODE), checkpoint)
    by_hand = f"copy what you need from {checkpoint.location}"
    trees = [tree for tree in checkpoint.trees if os.path.lexists(checkpoint.place_of(tree.path))]
    if not trees:
        raise RestoreError("not_found", "its files are no longer in their places", by_hand, checkpoint.name)
    for tree in trees:
        aside.require_no_link(os.path.dirname(tree.path))
        aside.require_no_link(os.path.dirname(checkpoint.place_of(tree.path)))
        refuse_app_data(tree)
        if risk := ssh_keys.lockout_risk(tree.path, checkpoint.place_of(tree.path)):
            raise RestoreError("link", risk, by_hand, tree.path)
        if points := list(filter(tree.covers, mounts.below(tree.path))):
            raise RestoreError("mounted", f"contains the mount point {points[0]}", by_hand, tree.path)
    return trees


def _volumes_of(client: DockerClient, trees: list[Tree]) -> dict[str, str]:
    """Return `RestoreJournal.volumes`: the trees as bind mounts, and the Docker volumes that they overlap."""
    volumes = {tree.path: tree.path for tree in trees}
    with api_errors("cannot list Docker's volumes"):
        existing = list_volumes(client)
    for volume in existing:
        data = resolve_parent(volume_path(volume))
        if any(tree.covers(data) or within(tree.path, data) for tree in trees):
            volumes[volume.name] = data
    return volumes


def _load_dump(
    client: DockerClient, checkpoint: Checkpoint, users: list[BackupContainer], report: RestoreReport
) -> None:
    """The dump stays kept, since nothing shows that the database has taken all of it."""
    container = dump.running_container(users)
    if not container:
        raise RestoreError("not_restored", "its database does not run", "start it, and try again", checkpoint.name)
    report.actions.append(f"dump the database of container {container.name}, and replace it with {checkpoint.name}")
    if not report.dry_run:
        replacement.load_dump(client, container, checkpoint.place_of(report.target), report.target, report)
