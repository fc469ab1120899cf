"""
Restores a volume: writes the saved data beside the present data, compares it with the manifest, exchanges the names.

A journal in `state` has the inode number of the restored folder before anything is paused or renamed. With it `finish`
completes or undoes an interrupted restore. At any moment the volume has all of the old data or all of the new. A
missing volume is created only when its data is complete, because its services may start as soon as it exists.

A bind mount is restored in the same way, with its path as its name. If it is a mount point, or contains data that its
snapshot leaves out, its entries are exchanged one by one: the journal lists the renames, and `finish` completes them.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import tempfile
import time
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any
from urllib.parse import quote, unquote

from omega.backup import (
    compare,
    dump_restore,
    fetch,
    logins,
    pick,
    placing,
    quiesce,
    restic,
    restored,
    standalone,
    state,
)
from omega.backup.facts import Container, Volume, data_of_bind, is_bind, mount_name, mount_point, volume_path
from omega.backup.pick import RestoreError
from omega.backup.restic import Repository
from omega.backup.restore import Report, Wanted, alone, disk, progress
from omega.backup.settings import Places
from omega.core import dockerd, files, mounts, rfc3339
from omega.core.polling import until_clear
from omega.core.service_data import within
from omega.docker.engine import asking

if TYPE_CHECKING:
    from docker import DockerClient

BUSY = ("running", "paused", "restarting")
RESTARTED = 60.0  # seconds until no container has the old data mounted
REPLACE_TIMEOUT = 30.0  # seconds until the swarm has replaced a task; its default restart delay is 5
_TASK, _SERVICE = "com.docker.swarm.task.id", dockerd.SERVICE_NAME


@dataclass
class Found:
    """What is restored: the snapshot, its manifest, where the data is in it, and where it goes."""

    row: dict[str, Any]
    manifest: dict[str, Any]
    source: str
    volume: Volume | None
    data: str


def restore_volume(
    repository: Repository, client: DockerClient, name: str, wanted: Wanted, places: Places | None = None
) -> Report:
    """
    Restore a volume of this node. Its present data is kept beside it as NAME.before-restore-DATE.

    :param name: of the volume, or the path of a bind mount; one that is missing is created as the manifest says
    :param wanted: `force`: containers that use the volume are paused for the exchange, then restarted; a
        running database is dumped (`kept` of the report), then replaced by the saved dump
    :raises RestoreError: in_use, no_space, not_found, mounted, damaged (of a dump)
    :raises ResticError: as `restic.run`
    :raises omega.docker.engine.EngineError: the engine refused or does not answer
    """
    began, at, places = time.monotonic(), pick.moment(wanted.at), places or Places()
    name = pick.normal(name) if is_bind(name) else name
    with contextlib.ExitStack() as stack:
        ended = ""
        if not wanted.dry_run:
            stack.enter_context(alone(places))
            stack.enter_context(disk(f"volume {name}"))
            ended = finish(client, name, places)
        found = _find(repository, client, name, at)
        names = [one["name"] for one in found.manifest["volumes"]] if _is_dump(found) else [name]
        users = list({item.id: item for one in names for item in using(client, one)}.values())
        report = _report(repository, found, name, users, wanted, places)
        if ended:
            report.actions.insert(0, ended)
        if users and not wanted.force and not wanted.dry_run:
            raise RestoreError("in_use", f"used by {', '.join(report.in_use)}", report.hint, f"volume {name}")
        if not wanted.dry_run:
            if _is_dump(found):
                _restore_dump(repository, client, found, users, report, places)
            else:
                _restore(repository, client, found, name, report, places)
            restored.caught_up(places.report, f"volume {name}")
            report.stopped = _stopped_services(client, names, users)
    report.seconds = round(time.monotonic() - began, 1)
    return report


def using(client: DockerClient, name: str) -> list[Container]:
    """Return the containers that run (or are paused) with a volume."""
    with asking(f"the containers of volume {name} cannot be listed"):
        rows = client.api.containers(all=True)
    return [
        Container(row["Id"], row["Names"][0].lstrip("/"), row["State"], labels=row.get("Labels") or {})
        for row in rows
        if row["State"] in BUSY and any(_reaches(mount, name) for mount in row.get("Mounts") or ())
    ]


def _reaches(mount: dict[str, Any], name: str) -> bool:
    """Return whether a container's mount is a volume; of a bind mount also a part of it, or a writable folder above."""
    source = mount_name(mount)
    if not (is_bind(name) and is_bind(source)):
        return source == name
    source, path = os.path.realpath(source), os.path.realpath(name)
    return within(source, path) or (within(path, source) and bool(mount.get("RW")) and source != "/")


def finish(client: DockerClient, name: str, places: Places) -> str:
    """Complete or undo what an interrupted restore of a volume left; return in one line what it was, "" if nothing."""
    path = journal(places, name)
    noted = json.loads(files.read(path) or "null")
    if not noted:
        return ""
    if "inode" not in noted:  # nothing was put in its place yet
        dump_restore.clear(client, places)
        for folder in noted["staging"]:
            files.remove_tree(folder)
        files.remove(path)
        return f"undo the restore of {noted['begun']} that was interrupted: volume {name} is as it was before"
    placing.move(noted.get("moves") or ())
    quiesce.release(client, places.quiesced)
    data, kept, made, inode = noted["data"], noted["kept"], noted["made"], noted["inode"]
    if not os.path.lexists(data) and _inode(made) == inode:
        os.rename(made, data)  # killed between the two steps of `placing.put`, or after the volume's creation
    if _inode(data) == inode or "moves" in noted:
        _restart(client, name, _inode(data))
        done = f"complete the restore of {noted['begun']} that was interrupted: volume {name} has its data now"
    else:
        if _inode(kept) == inode:
            files.remove_tree(kept)
        done = f"undo the restore of {noted['begun']} that was interrupted: volume {name} has its data from before"
    files.remove_tree(noted["staging"])
    files.remove(path)
    return done


def pending(places: Places) -> list[str]:
    """Return the names of the volumes whose restore was interrupted."""
    with contextlib.suppress(FileNotFoundError):
        names = os.listdir(os.path.join(places.state, "restores"))
        return sorted(unquote(name[:-5]) for name in names if name.endswith(".json"))
    return []


def journal(places: Places, name: str) -> str:
    """Return the path of the journal of a volume's restore."""
    return os.path.join(places.state, "restores", quote(name, safe="") + ".json")


def _find(repository: Repository, client: DockerClient, name: str, at: float | None) -> Found:
    volume = inspect(client, name)
    data = volume_path(volume) if volume else ""
    rows = restic.snapshots(repository, [pick.TAG])

    def fits(row: dict[str, Any]) -> bool:
        return pick.has_volume(row, name) or bool(data and data in (row.get("paths") or ()))

    row = pick.chosen(rows, fits, f"volume {name}", at)[0]
    with tempfile.TemporaryDirectory(prefix="rpiomega-") as scratch:
        manifest = fetch.manifest(repository, row, scratch) or {}
    noted = next((one for one in manifest.get("volumes") or () if one["name"] == name), None)
    saved = _volume(noted) if noted else None
    source = pick.volume_path(row, name) or (volume_path(saved) if saved else data)
    return Found(row, manifest, source, volume or saved, data)


def _report(
    repository: Repository, found: Found, name: str, users: list[Container], wanted: Wanted, places: Places
) -> Report:
    row, when = found.row, pick.shown(pick.taken(found.row))
    report = Report(f"volume {name}", row["id"], pick.taken(row), found.data, wanted.dry_run)
    report.in_use = [item.name for item in users]
    report.hint = "stop them, or give --force, which pauses them for the exchange and restarts them" * bool(users)
    if _is_dump(found):
        item = dump_restore.running_container(found.manifest, users)
        command = dump_restore.restore_command(found.manifest, item)
        report.files, report.bytes = 1, int(found.manifest["dump"]["size"])
        if item:
            report.target, report.kept = f"container {item.name}", dump_restore.kept_path(places, name)
            report.hint = f"give --force, which dumps the running database, then replaces it by the dump of {when}"
            report.actions = [
                f"dump the present database of container {item.name}, and keep that as {report.kept}",
                f"replace the database by the dump of {when}, without all changes since: run `{command}`",
            ]
            return report
        action = f"load the dump of {when} with a temporary container of {found.manifest['container']['image']}"
    else:
        size = fetch.measured(repository, row, found.source)
        report.files, report.bytes = size["files"], size["bytes"]
        many = f"{report.files} entries, {report.bytes} bytes"
        action = f"restore its data ({many}) from the snapshot of {when}, and compare it with its manifest"
    if not found.data:
        _refuse_absent_disk(found.volume or Volume(name))
        report.actions.append(f"create volume {name}")
    else:
        _refuse_mounts(name, found.data, _staying(found, found.data))
        fetch.room(found.data, report.bytes, f"volume {name}")
        report.kept = placing.kept_name(found.data, pick.stamp(time.time()))
    report.actions.append(action)
    if users:
        report.actions.append(f"pause {', '.join(report.in_use)}")
    if report.kept:
        report.actions.append(f"keep {found.data} as {report.kept}")
    if users:
        tasks = "; the swarm replaces its stopped tasks with new ones" * any(_TASK in item.labels for item in users)
        report.actions.append(f"restart {', '.join(report.in_use)}{tasks}")
    return report


def _restore(
    repository: Repository, client: DockerClient, found: Found, name: str, report: Report, places: Places
) -> None:
    place = found.data or _future_place(client, found.volume or Volume(name))
    _refuse_mounts(name, place, staying := _staying(found, place))
    staging = placing.cleared(place)
    fetch.room(staging, report.bytes, f"volume {name}")
    with _staged(client, name, [staging], places):
        made = fetch.into(repository, found.row, found.source, staging, progress(places, report.what, report.bytes))
        report.actions += _mismatches(found, made)
        report.actions += logins.keep(place, made) if is_bind(name) else []
    report.target = _install(client, found.volume or Volume(name), made, report.kept, places, staying)


def _staying(found: Found, place: str) -> list[str]:
    """Return the present paths below `place` that the snapshot leaves out, such as another service's bind mount."""
    return placing.present(place, pick.excluded_below(found.row, found.source))


def _refuse_mounts(name: str, place: str, staying: Collection[str] = ()) -> None:
    """Raise RestoreError (mounted) unless a restore leaves each file system that is mounted at or below `place`."""
    others = [point for point in mounts.below(place) if not any(within(point, one) for one in staying)]
    if others or not (is_bind(name) and os.path.isdir(place)):
        placing.refuse_mount(place)


def _restore_dump(
    repository: Repository, client: DockerClient, found: Found, users: list[Container], report: Report, places: Places
) -> None:
    """Restore a dump into its running database; if none runs, build new files for all volumes of that database."""
    with dump_restore.fetched(repository, found.row, found.manifest, report.what, places) as path:
        if item := dump_restore.running_container(found.manifest, users):
            dump_restore.into_running(client, item, found.manifest, path, report.kept)
            return
        volumes = [_volume(one) for one in found.manifest["volumes"]]
        present = {one.name: volume_path(there) for one in volumes if (there := inspect(client, one.name))}
        folders = {}
        for number, one in enumerate(volumes):
            _refuse_mounts(one.name, place := present.get(one.name) or _future_place(client, one))
            staging = f"{placing.staging(place)}-{number}"
            files.remove_tree(staging)
            os.makedirs(staging, mode=0o700)
            folders[one.name] = os.path.join(staging, "data")
        with _staged(client, volumes[0].name, [*map(os.path.dirname, folders.values())], places):
            dump_restore.into_folders(client, found.manifest, path, folders, places)
    for one in volumes:
        data, named = present.get(one.name), one.name == (found.volume and found.volume.name)
        kept = report.kept if named else placing.kept_name(data, pick.stamp(time.time())) if data else ""
        data = _install(client, one, folders[one.name], kept, places)
        report.target = data if named else report.target


def _refuse_absent_disk(volume: Volume) -> None:
    """Raise RestoreError (mounted) if a missing bind mount was on a disk that is not mounted now."""
    if volume.disk and volume.disk not in mounts.known():
        hint = f"mount it; to restore to the disk that is there now, run `mkdir -p {volume.name}` first"
        raise RestoreError("mounted", f"its disk is not mounted at {volume.disk}", hint, f"volume {volume.name}")


def _future_place(client: DockerClient, volume: Volume) -> str:
    """Return a path on the file system that will have the data of a missing volume."""
    if is_bind(volume.name):
        _refuse_absent_disk(volume)
        return os.path.realpath(volume.name)
    with asking("the Docker Engine does not say where its data is"):
        root = client.info()["DockerRootDir"]
    # Not inside `volumes` if it can be avoided: the engine takes each folder there for a volume when it starts.
    folder = volumes if os.path.ismount(volumes := os.path.join(root, "volumes")) else root
    return data_of_bind(volume.options) or os.path.join(folder, "new-volume")


@contextlib.contextmanager
def _staged(client: DockerClient, name: str, folders: list[str], places: Places) -> Iterator[None]:
    """Remove the staging folders if the block fails; if the process is killed, the next `finish` does."""
    files.write(journal(places, name), json.dumps({"staging": folders, "begun": pick.shown(time.time())}), 0o600)
    try:
        yield
    except BaseException:
        finish(client, name, places)
        raise


def _install(
    client: DockerClient, volume: Volume, made: str, kept: str, places: Places, staying: Collection[str] = ()
) -> str:
    """Make the complete folder `made` the data of a volume, which is created if it is missing; return its path.

    :param staying: paths below its data that are not replaced
    """
    name, there = volume.name, inspect(client, volume.name)
    data = volume_path(there) if there else _create(client, name, volume)
    if not kept and os.path.lexists(data):
        try:
            os.rmdir(data)  # the engine has just created it
        except OSError:
            kept = placing.kept_name(data, pick.stamp(time.time()))
    noted: dict[str, Any] = {"volume": name, "data": data, "kept": kept, "made": made, "inode": _inode(made)}
    noted.update(staging=os.path.dirname(made), begun=pick.shown(time.time()))
    files.write(journal(places, name), json.dumps(noted), 0o600)
    try:
        with quiesce.paused(client, using(client, name), places.quiesced, "restore"):
            if staying or placing.is_disk(data):
                noted["moves"] = placing.moves(made, data, kept, staying)
                files.write(journal(places, name), json.dumps(noted), 0o600)
                placing.move(noted["moves"])
            else:
                placing.put(made, data, kept or None)
    finally:
        finish(client, name, places)
    if is_bind(name):  # so that this card's backups have it even before a container uses it
        known = state.read(places.report).get("binds", {})
        state.update(places.report, binds={**known, name: mount_point(data, mounts.known())})
    return data


def _mismatches(found: Found, made: str) -> list[str]:
    """Return a warning if the restored data differs from the manifest. No error: restic has verified the content."""
    if not found.manifest:
        return []
    # The manifest has the paths of the node: below `view`, the restored folder gets its old path by a link.
    view = tempfile.mkdtemp(prefix="rpiomega-")
    try:
        place = view + found.source
        os.makedirs(os.path.dirname(place))
        os.symlink(made, place)
        alone_in_group = len(found.manifest.get("volumes") or ()) == 1
        result = compare.tree(found.manifest, view, found.source, whole=alone_in_group)
    finally:
        shutil.rmtree(view)
    more = f" and {len(result.problems) - 1} more" if len(result.problems) > 1 else ""
    return [f"warning: restored as restic saved it, but {one}{more}" for one in result.problems[:1]]


def _restart(client: DockerClient, name: str, inode: int) -> None:
    """Restart the containers that have the old data mounted: a mount stays with its folder when that is renamed."""
    exchanged = time.time()

    def stale() -> str:
        left = [item for item in using(client, name) if not _sees(client, item, name, inode, exchanged)]
        for item in left:
            with asking(f"container {item.name} cannot be restarted"):
                _again(client, item, name)
        return ", ".join(item.name for item in left)

    left = until_clear(stale, RESTARTED)
    if left:
        hint = f"`docker restart {left}`"
        raise RestoreError("not_restored", f"still has the old data mounted: {left}", hint, f"volume {name}")


def _again(client: DockerClient, item: Container, name: str) -> None:
    """Restart a container within the time that it has to end; one that its owner had paused is paused again."""
    if _TASK in item.labels:
        # With `restart_policy: on-failure` the swarm does not replace a task that ends with 0, and a worker cannot
        # update a service. So a task is killed, unless it has other data to close, or its label asks for a clean stop.
        mounts = client.api.inspect_container(item.id)["Mounts"]
        others = [one for one in mounts if one["RW"] and one["Type"] != "tmpfs" and mount_name(one) != name]
        if others or item.status != "running" or item.labels.get("rpiomega.backup") == "stop":
            client.api.stop(item.id)
        else:
            client.api.kill(item.id)
            client.api.wait(item.id)
        return
    seconds = client.api.inspect_container(item.id)["Config"].get("StopTimeout")
    client.api.restart(item.id, timeout=10 if seconds is None else seconds)
    if item.status == "paused":
        client.api.pause(item.id)


def _stopped_services(client: DockerClient, names: list[str], before: list[Container]) -> list[str]:
    """Wait until the services that used these volumes have as many tasks here again; return those that do not."""

    def tasks(items: Iterable[Container]) -> Counter[str]:
        return Counter({item.id: item.labels[_SERVICE] for item in items if _SERVICE in item.labels}.values())

    def missing() -> list[str]:
        return sorted(tasks(before) - tasks(item for name in names for item in using(client, name)))

    return list(until_clear(missing, REPLACE_TIMEOUT, ()))


def _sees(client: DockerClient, item: Container, name: str, inode: int, exchanged: float) -> bool:
    """Return whether a container has the folder with this inode number mounted as the volume, if it runs.

    :param exchanged: seconds since 1970. A bind mount may keep its inode, or be reached through a folder above it: its
        containers must have started since then
    """
    import docker

    try:
        shown = client.api.inspect_container(item.id)
    except docker.errors.NotFound:
        return True
    if not shown["State"]["Pid"]:
        return True  # it waits for its next start, which mounts the folder
    if is_bind(name):
        return rfc3339.seconds(shown["State"]["StartedAt"]) > exchanged
    place = next((one["Destination"] for one in shown["Mounts"] if one.get("Name") == name), "")
    return _inode(f"/proc/{standalone.pid_of(shown)}/root{place}") == inode


def _create(client: DockerClient, name: str, volume: Volume | None) -> str:
    if is_bind(name):
        return os.path.realpath(name)  # the rename of the restored data creates it
    wanted = volume or Volume(name)
    with asking(f"volume {name} cannot be created"):
        client.api.create_volume(name, wanted.driver, wanted.options or None, wanted.labels or None)
    made = inspect(client, name)
    if made is None:
        raise RestoreError("not_restored", "it is gone after it was created", "see `docker volume ls`", name)
    return volume_path(made)


def inspect(client: DockerClient, name: str) -> Volume | None:
    """Return a volume of this node, None if there is none of that name."""
    import docker

    if is_bind(name):
        return Volume(name, path=os.path.realpath(name)) if os.path.exists(name) else None
    with asking(f"volume {name} cannot be inspected"):
        try:
            found = client.api.inspect_volume(name)
        except docker.errors.NotFound:
            return None
        except docker.errors.APIError as error:
            if dockerd.NO_VOLUME in str(error):
                return None
            raise
    data = data_of_bind(found.get("Options") or {})
    return _volume({**found, "name": name, "path": found["Mountpoint"], "data": data})


def _volume(item: dict[str, Any]) -> Volume:
    low = {key.lower(): value for key, value in item.items()}
    return Volume(
        low["name"],
        low.get("driver") or "local",
        low.get("options") or {},
        low.get("labels") or {},
        low.get("path") or "",
        low.get("data") or "",  # its path in a snapshot
        low.get("disk") or "",
    )


def _is_dump(found: Found) -> bool:
    return bool(found.manifest.get("dump"))


def _inode(path: str) -> int:
    try:
        return os.stat(path).st_ino
    except OSError:
        return 0
