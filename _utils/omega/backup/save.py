"""Saves one group: survey, quiesce, snapshot. Nothing here catches a failure; `run` reports it."""

from __future__ import annotations

import contextlib
import datetime
import os
import shutil
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from omega.backup import at_rest, dump, manifest, pick, raft, restic, standalone
from omega.backup.facts import volume_path
from omega.backup.plan import Group
from omega.backup.progress import Progress
from omega.backup.restic_errors import ResticError
from omega.backup.settings import Places, Settings
from omega.core import files

if TYPE_CHECKING:
    from docker import DockerClient

    from omega.consul.client import Client

# If more has changed, it is uploaded before the pause, so that little is left to upload during the pause.
WARM_BYTES = 8 * 1024 * 1024
PAUSE_TIMEOUT = 600  # seconds that containers stay paused at most
LOCKED_TRIES = 3
WARM = "rpiomega-warm"


@dataclass
class Context:
    """What all groups of a run share."""

    run: str
    settings: Settings
    places: Places
    repository: restic.Repository
    progress: Progress
    client: DockerClient | None = None  # None without an engine
    consul_snapshot: Callable[[str], Any] | None = None  # writes a snapshot of Consul into a folder
    consul: Callable[[], Client] | None = None  # makes a client with this node's token
    snapshots: tuple[dict[str, Any], ...] = ()  # of this repository, oldest first


def group(context: Context, item: Group) -> dict[str, Any]:
    """Save one group and return its entry of the report.

    :raises ResticError, omega.docker.engine.EngineError, OSError: why it is not saved
    """
    if item.name == "consul":
        with _consul(context) as folder:
            return _files(context, item, (folder,))
    if item.mode == "dump":
        return _dump(context, item)
    return _files(context, item, item.paths)


def last(context: Context, name: str) -> dict[str, Any] | None:
    """Return the newest snapshot of a group, None if there is none."""
    found = [one for one in context.snapshots if pick.group_of(one) == name]
    return found[-1] if found else None


def _files(context: Context, item: Group, paths: tuple[str, ...]) -> dict[str, Any]:
    parent = last(context, item.name)
    context.progress.at("survey", item.name)
    more = {"swarm": raft.prepared(context.client)} if item.name == "swarm" else None
    survey = manifest.survey(paths, pick.taken(parent) if parent else 0.0, item.exclude)
    # The other modes notice a container that starts meanwhile, also if there is none now.
    if item.mode == "hot" or context.client is None:
        _distrust(item, pick.taken(parent) if parent else None)
        sha = _manifest(context, item, manifest.unmapped(survey["sample"]), survey["counts"], more)
        problem = _nothing(context, item, paths, survey["counts"])
        return _entry(item, _backup(context, item, paths, parent, survey["counts"]["bytes"]), sha, problem=problem)
    warm, began = None, time.time()
    if survey["changed"] > WARM_BYTES and (item.containers or item.mode == "stop"):
        context.progress.at("prepare", item.name, survey["counts"]["bytes"])
        warm = _warm(context, item, paths, parent)
    _distrust(item, began if warm else pick.taken(parent) if parent else None)
    whose = (context.places.quiesced, context.run, context.settings.node)
    for left in reversed(range(LOCKED_TRIES)):
        try:
            with at_rest.at_rest(context.client, item, *whose, context.consul, PAUSE_TIMEOUT) as rest:
                sha = _manifest(context, item, manifest.settled(survey["sample"]), survey["counts"])
                timeout = PAUSE_TIMEOUT if rest.containers or rest.services else None
                summary = _backup(context, item, paths, warm or parent, survey["counts"]["bytes"], timeout)
            break
        except ResticError as error:
            if error.kind != "locked" or not left:
                raise
        # The master prunes the repository. Wait for its end while the containers run.
        restic.run(context.repository, ["snapshots", "--latest", "1"])
    if warm:
        # A leftover costs nothing but a line in `restic snapshots`.
        with contextlib.suppress(ResticError):
            restic.run(context.repository, ["forget", warm["id"]], seconds=300)
    entry = {**_entry(item, summary, sha, rest.problem), **rest.report()}
    if warm:
        entry["bytes_prepared"] = warm["added"]  # before the pause
        entry["bytes_added"] += warm["added"]
    return entry


def _distrust(item: Group, parent_time: float | None) -> None:
    """Make restic read the files of volumes again that may have changed unnoticed since the parent snapshot."""
    if item.volumes and parent_time is not None:
        manifest.touch_recent(item.paths, parent_time, item.exclude)


def _nothing(context: Context, item: Group, paths: tuple[str, ...], counts: dict[str, int]) -> str:
    """Return why the owner's patterns leave too little to save, "" if they do not."""
    patterns = context.settings.exclude if item.name == "files" else ()
    out = manifest.excluder(patterns)
    if patterns and any(map(out, _parts(manifest.path(context.places.run, item.name)))):
        what = "the snapshot's manifest below /run/rpiomega, which drills need"
        return f"backup.exclude also matches {what}: remove that pattern"
    lost = [path for path in paths if any(map(out, _parts(path))) or not (counts["files"] or _bare(path))]
    return f"backup.exclude leaves out everything of {', '.join(lost)}" if patterns and lost else ""


def _parts(path: str) -> list[str]:
    """Return a path and the folders it is in; restic leaves out what is in a folder that it leaves out."""
    parts = path.strip("/").split("/")
    return ["/" + "/".join(parts[: number + 1]) for number in range(len(parts))]


def _bare(path: str) -> bool:
    """Return whether a folder has no file at all."""
    return not any(names for _, _, names in os.walk(path)) and not os.path.isfile(path)


def _dump(context: Context, item: Group) -> dict[str, Any]:
    folder = os.path.join(context.places.state, "dumps", item.name)
    context.progress.at("dump", item.name)
    try:
        # The path stays the same, so restic compares with the dump before.
        written = dump.write(context.client, item.containers[0], item.dump, os.path.join(folder, "dump"))
        counts = {"files": 1, "bytes": written["size"]}
        found = os.lstat(written["path"])
        sample = [{**{key: written[key] for key in ("path", "size", "sha256")}, "mtime": found.st_mtime_ns}]
        container = standalone.describe(context.client, item.containers[0].id)
        sha = _manifest(context, item, sample, counts, {"dump": written, "container": container})
        parent = last(context, item.name)
        return _entry(item, _backup(context, item, (written["path"],), parent, written["size"]), sha)
    finally:
        shutil.rmtree(folder, ignore_errors=True)
        files.remove(manifest.path(context.places.run, item.name))  # it has the container's secrets


@contextlib.contextmanager
def _consul(context: Context) -> Iterator[str]:
    folder = os.path.join(context.places.run, "consul")
    if context.consul_snapshot is None:
        raise ResticError("bad_request", "this call cannot take a snapshot of Consul", "run `salt-call backup.run`")
    shutil.rmtree(folder, ignore_errors=True)
    os.makedirs(folder, mode=0o700)
    try:
        context.consul_snapshot(folder)
        yield folder
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def _manifest(
    context: Context,
    item: Group,
    sample: list[dict[str, Any]],
    counts: dict[str, int],
    more: dict[str, Any] | None = None,
) -> str:
    volumes = [
        {
            "name": volume.name,
            "driver": volume.driver,
            "options": volume.options,
            "labels": volume.labels,
            "path": volume.path,
            "data": volume_path(volume),
            "disk": volume.disk,
            "containers": [
                {"name": one.name, "image": one.image, "image_id": one.image_id, "labels": one.labels}
                for one in item.containers
                if volume.name in one.volumes
            ],
        }
        for volume in item.volumes
    ]
    settings = context.settings
    head = {"node": settings.node, "cluster": settings.cluster, "group": item.name, "mode": item.mode}
    now = datetime.datetime.now(datetime.timezone.utc).isoformat(timespec="seconds")
    content = {**head, "run": context.run, "time": now, "paths": list(item.paths), "volumes": volumes, **(more or {})}
    return manifest.write(manifest.path(context.places.run, item.name), content, sample, counts)


def _arguments(context: Context, item: Group, paths: tuple[str, ...], parent: dict[str, Any] | None) -> list[str]:
    upload = context.settings.upload
    options = ["--host", context.settings.node, "--no-scan"]
    options += ["--limit-upload", str(upload)] if upload else []
    options += ["--parent", parent["id"]] if parent else []
    for pattern in item.exclude:
        options += ["--exclude", pattern]
    return [*options, "--", *paths]


def _backup(
    context: Context,
    item: Group,
    paths: tuple[str, ...],
    parent: dict[str, Any] | None,
    total: int,
    timeout: float | None = None,
) -> dict[str, Any]:
    context.progress.at("save", item.name, total)
    tags = [pick.TAG, f"group={item.name}", f"run={context.run}", f"mode={item.mode}"]
    tags += [f"volume={pick.tag_value(volume.name)}" for volume in item.volumes]  # a dump has no path that names them
    marks = [part for tag in tags for part in ("--tag", tag)]
    everything = (*paths, manifest.path(context.places.run, item.name))
    marks += ["--retry-lock", "10s"] if timeout else []
    command = ["backup", *marks, *_arguments(context, item, everything, parent)]
    return _summary(restic.run(context.repository, command, context.progress.event, seconds=timeout))


def _warm(
    context: Context, item: Group, paths: tuple[str, ...], parent: dict[str, Any] | None
) -> dict[str, Any] | None:
    """Upload what has changed while the containers run; return {"id", "added": bytes} of the snapshot, None if none.

    Its content is not consistent: the snapshot is only the parent of the one that is made during the pause.
    """
    command = ["backup", "--tag", WARM, *_arguments(context, item, paths, parent)]
    try:
        summary = _summary(restic.run(context.repository, command, context.progress.event))
    except ResticError as error:
        if error.kind != "unreadable":  # a file that its service removed meanwhile
            raise
        summary = _summary(error.events)
    return {"id": summary["snapshot_id"], "added": _added(summary)} if summary.get("snapshot_id") else None


def _added(summary: dict[str, Any]) -> int:
    return summary.get("data_added_packed", summary.get("data_added", 0))


def _summary(events: list[dict[str, Any]]) -> dict[str, Any]:
    return next((event for event in events if event.get("message_type") == "summary"), {})


def _entry(item: Group, summary: dict[str, Any], sha: str, problem: str = "") -> dict[str, Any]:
    causes = [problem] if problem else []
    if not summary.get("snapshot_id"):
        causes.append("restic made no snapshot")
    return {
        "name": item.name,
        "mode": item.mode,
        "volumes": [volume.name for volume in item.volumes],
        "snapshot": summary.get("snapshot_id", ""),
        "bytes_added": _added(summary),
        "bytes_total": summary.get("total_bytes_processed", 0),
        "files": max(0, summary.get("total_files_processed", 0) - 1),  # the manifest is one
        "paused_seconds": 0.0,
        "ok": not causes,
        "cause": "; ".join(causes),
        "warnings": [*item.warnings],
        "canary": sha,
    }
