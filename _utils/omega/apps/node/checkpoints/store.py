"""
Creates, lists, restores and prunes the checkpoints of an app, on its node.

Each has a file ID.json in `naming.checkpoints_of`. One without a `location` is a draft, whose data is incomplete.
The functions that take an `App` need its lock, and raise Failure or OSError.
salt/apps runs this module twice a day, for `expire`.
"""

from __future__ import annotations

import contextlib
import glob
import json
import os
import time
from collections.abc import Callable
from dataclasses import asdict, replace

from omega.apps import naming
from omega.apps.mounts import overlap
from omega.apps.node import inspection, journal, replicas, runtime
from omega.apps.node.checkpoints import backends, scope
from omega.apps.node.checkpoints.model import BACKUP, COPY, LIFETIME, POOL, Checkpoint, Proposal
from omega.apps.node.runtime import App
from omega.apps.version import AppVersion
from omega.core import files, mounts, schema
from omega.core.errors import Failure
from omega.core.service_data import within

KEPT_VERSIONS = 2
MIN_FREE = 100_000_000  # bytes: with less, the app needs the space of its checkpoints
DNS_PORT = 53


def propose(new: AppVersion, replaces_data: bool = False) -> Proposal:
    """
    Return how this node would save the data of an app's installed version, before `new` replaces it.

    :param replaces_data: `new` starts on a checkpoint, so the app's folder is saved even if no service writes there
    """
    app = App(new.name)
    version = app.installed()
    if not version:
        return Proposal()
    found = scope.of(version)
    if not found.has_data and not replaces_data:
        is_unprotected = found.uncovered and version.data_paths()
        return Proposal("", "none of its data can be returned" if is_unprotected else "", found.uncovered)
    if version.replicate and new.replicate and len(found.trees) == 1:
        return Proposal(POOL, uncovered=found.uncovered)

    checks: dict[str, Callable[[], str]] = {
        BACKUP: backends.BackupSnapshot(app).problem,
        COPY: lambda: backends.lack_of_space(app, found.trees, copies=2),  # the second for a version that fails
    }
    problems = []
    # While the household's DNS server is stopped, the node may not find its bucket.
    order = (COPY, BACKUP) if _may_serve_dns(version) else (BACKUP, COPY)
    for kind in order:
        problem = checks[kind]()
        if not problem:
            return Proposal(kind, uncovered=found.uncovered)
        problems.append(problem)
    return Proposal(problem=", and ".join(problems))


def read_all(name: str) -> list[Checkpoint]:
    """Return the complete checkpoints of an app, the oldest first."""
    return [item for item in _read(name) if item.location and (item.kind == BACKUP or os.path.isdir(item.location))]


def find(app: App, checkpoint_id: str) -> Checkpoint:
    """Return the checkpoint with this ID. Raise Failure if there is none."""
    for checkpoint in read_all(app.name):
        if checkpoint.id == checkpoint_id:
            return checkpoint
    raise Failure(f"this node no longer has that checkpoint of {app.name}", f"rpiomega restore app {app.name}")


def prepare(app: App, version: AppVersion, kind: str) -> Checkpoint:
    """Save most of the data while `version` still runs, and return the draft for `save`."""
    trees = scope.of(version).trees
    points = [point for point in mounts.known("1") if any(overlap(point, tree.path) for tree in trees)]
    draft = Checkpoint(app.name, _next_id(app), kind, version.id, time.time(), trees, mount_points=points)
    _write(draft)
    return _backend(app, draft).prepare(draft)


def save(app: App, draft: Checkpoint) -> Checkpoint:
    """Save the data of the stopped app durably."""
    saved = _backend(app, draft).save(draft)
    checkpoint = replace(saved, created=time.time())
    _write(checkpoint)
    return checkpoint


def save_failed(app: App, version: AppVersion, before: Checkpoint) -> Checkpoint:
    """Save what a failed and stopped version has made of the data in the checkpoint `before`."""
    draft = replace(before, id=_next_id(app), version=version.id, location="", is_failed=True)
    _write(draft)
    return save(app, draft)


def limited(app: App, checkpoint: Checkpoint) -> Checkpoint:
    """
    Return a checkpoint without the paths that `prepare` would not save now. Returning to it could not be undone there.

    :raises Failure: only some directories inside one of its trees would be saved
    """
    version = app.installed()
    saved = scope.of(version).trees if version else []
    trees = []
    for tree in checkpoint.trees:
        if outer := next((other for other in saved if other.covers(tree.path)), None):
            trees.append(scope.excluding(tree, [*outer.excluded_paths, *_new_mount_points(checkpoint)]))
        elif tree == checkpoint.trees[0] or any(tree.covers(other.path) for other in saved):
            cause = f"{tree.path} cannot be returned: not all of it is the data of the current version"
            raise Failure(cause, f"rpiomega restore app {app.name}")
    return replace(checkpoint, trees=trees)


def paths_left(name: str, checkpoint_id: str) -> list[str]:
    """Return the paths of a checkpoint that `limited` leaves out. Raise Failure if the app cannot return to it."""
    app = App(name)
    checkpoint = find(app, checkpoint_id)
    _require_own_paths(app, checkpoint)
    returned = {tree.path: tree for tree in limited(app, checkpoint).trees}
    left: list[str] = []
    for tree in checkpoint.trees:
        if tree.path in returned:
            left += filter(tree.covers, returned[tree.path].excluded_paths)
        else:
            left.append(tree.path)
    return left


def require(app: App, checkpoint: Checkpoint) -> None:
    """Raise Failure unless `restore` could begin now."""
    _require_own_paths(app, checkpoint)
    _backend(app, checkpoint).require(checkpoint)


def restore(app: App, checkpoint: Checkpoint) -> None:
    """Return the data of the stopped app to a checkpoint, durably. After an error or a power cut, call it again."""
    _require_own_paths(app, checkpoint)
    for other in _read(app.name):
        if not other.location or (other.is_failed and other.id != checkpoint.id and _is_in_the_way(other)):
            _delete(app, other)
    foreign = list(scope.foreign_paths(app.name))  # there may be more than on the day of the checkpoint
    trees = [scope.excluding(tree, [*foreign, *_new_mount_points(checkpoint)]) for tree in checkpoint.trees]
    _backend(app, checkpoint).restore(replace(checkpoint, trees=trees))
    os.sync()


def prune(app: App) -> None:
    """Unless a release is unfinished, keep only the newest checkpoint of KEPT_VERSIONS, and of a failed version."""
    if journal.phase(app.name):
        return
    complete = read_all(app.name)
    newest = {item.version: item for item in complete if not item.is_failed}
    good = [item for item in complete if item in newest.values()]
    failed = [item for item in complete if item.is_failed]
    for checkpoint in _read(app.name):
        if checkpoint not in good[-KEPT_VERSIONS:] + failed[-1:]:
            with contextlib.suppress(Failure, OSError):  # `expire` tries again
                _delete(app, checkpoint)


def expire() -> None:
    """Delete the checkpoints of all apps that are older than LIFETIME, or that fill their disk."""
    for directory in glob.glob(naming.checkpoints_of("*")):
        app = App(os.path.basename(directory).partition(".")[0])
        with contextlib.suppress(Failure, OSError), app.locked(wait=False):
            if journal.phase(app.name):
                continue
            prune(app)
            for checkpoint in read_all(app.name):
                if checkpoint.created < time.time() - LIFETIME or _is_in_the_way(checkpoint):
                    _delete(app, checkpoint)


def _require_own_paths(app: App, checkpoint: Checkpoint) -> None:
    version = app.installed()
    disks = version.disks.values() if version else ()
    for tree in checkpoint.trees:
        for recorded in ("", *disks):
            if disk := runtime.absent_disk(tree.path, recorded):
                raise Failure(f"the disk at {disk} is not mounted", f"connect it, then: sudo mount --mkdir {disk}")
        if os.path.realpath(tree.path) != tree.path:
            raise Failure(f"{tree.path} now leads through a link", "remove the link")
    for path, writer in scope.foreign_paths(app.name).items():
        if any(within(tree.path, path) for tree in checkpoint.trees[1:]):
            raise Failure(f"{path} cannot be returned: {writer}", f"rpiomega restore app {app.name}")
    for point in _new_mount_points(checkpoint):
        # Not for the app's folder, which becomes a mount of the pool when replication is switched on.
        if any(within(tree.path, point) for tree in checkpoint.trees[1:]):
            cause = f"a disk has been mounted at {point} since the checkpoint"
            raise Failure(cause, f"unmount it; or: rpiomega restore app {app.name}")


def _new_mount_points(checkpoint: Checkpoint) -> list[str]:
    """The checkpoint has nothing of these file systems, so returning to it would empty them."""
    return [point for point in mounts.known("1") if point not in checkpoint.mount_points]


def _is_in_the_way(checkpoint: Checkpoint) -> bool:
    if checkpoint.kind == BACKUP:
        return False
    if checkpoint.kind == POOL and (pool := replicas.read_status()) and pool.used > replicas.FULL:
        return True
    return files.free_bytes(checkpoint.location) < MIN_FREE


def _may_serve_dns(version: AppVersion) -> bool:
    state = inspection.state(App(version.name), version)
    ports = [port for service in state.services.values() for port in service.ports]
    return any(port.rpartition(":")[2].startswith(f"{DNS_PORT}/") for port in ports)


def _backend(app: App, checkpoint: Checkpoint) -> backends.Backend:
    return backends.BY_KIND[checkpoint.kind](app)


def _read(name: str) -> list[Checkpoint]:
    found = []
    for path in glob.glob(f"{naming.checkpoints_of(name)}/*.json"):
        with contextlib.suppress(ValueError):  # damaged, or just deleted
            found.append(schema.decode(Checkpoint, json.loads(files.read(path) or ""), path))
    return sorted(found, key=lambda checkpoint: int(checkpoint.id))


def _next_id(app: App) -> str:
    """The Unix time, so that no ID is used twice; but ascending even if the clock is not."""
    successors = [int(checkpoint.id) + 1 for checkpoint in _read(app.name)]
    return str(max([int(time.time()), *successors]))


def _file_of(checkpoint: Checkpoint) -> str:
    return f"{naming.checkpoints_of(checkpoint.app)}/{checkpoint.id}.json"


def _write(checkpoint: Checkpoint) -> None:
    os.makedirs(naming.checkpoints_of(checkpoint.app), 0o700, exist_ok=True)
    files.write(_file_of(checkpoint), json.dumps(asdict(checkpoint)), 0o600)


def _delete(app: App, checkpoint: Checkpoint) -> None:
    _backend(app, checkpoint).delete(checkpoint)
    files.remove(_file_of(checkpoint))


if __name__ == "__main__":
    expire()
