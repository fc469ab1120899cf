"""Gathers the facts that `plan` needs: this node's Docker volumes, containers, mounts and paths."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

from omega.apps.data.libraries import has_database
from omega.apps.model import naming, read_only_backups
from omega.apps.model.mounts import real_path
from omega.apps.model.ownership import LIBRARY, Claim, all_claims, uses_of
from omega.apps.model.trees import Tree
from omega.apps.model.version import AppVersion
from omega.apps.run import replicas, runtime
from omega.board.docker import engine
from omega.system import dockerd, layout, service_data
from omega.system.errors import Failure
from omega.system.mounts import fstab as read_fstab
from omega.system.mounts import known as mounted
from omega.system.mounts import mount_point

if TYPE_CHECKING:
    from docker import DockerClient


@dataclass(frozen=True)
class Volume:
    """A Docker volume, or a writable bind mount. The name of a bind mount is its path on the node."""

    name: str
    driver: str = "local"
    options: dict[str, str] = field(default_factory=dict)
    labels: dict[str, str] = field(default_factory=dict)
    path: str = ""
    bind_target: str = ""  # volume with `o=bind`: its device with symlinks resolved, which restic does not follow
    disk: str = ""  # bind mount: the mount point of its file system


@dataclass(frozen=True)
class BackupContainer:
    """A container. On a manager, `labels` also includes the labels of the container's service."""

    id: str
    name: str
    status: str  # created, running, paused, restarting, exited, dead
    image: str = ""
    image_id: str = ""
    labels: dict[str, str] = field(default_factory=dict)
    volumes: tuple[str, ...] = ()  # names of its volumes and writable bind mounts
    exempt: dict[str, str] = field(default_factory=dict)  # {name: "disposable" or "shared"}; label rpiomega.data
    read_only: tuple[str, ...] = ()  # the paths of its read-only bind mounts, without those of the system


@dataclass(frozen=True)
class PathInfo:
    """The state of a path on this node."""

    kind: str  # folder, file, special (a socket, a device), missing, unreadable
    empty: bool = False
    problem: str = ""
    real: str = ""  # resolved target, if the path is a symlink


@dataclass(frozen=True)
class BackupFacts:
    """The input of `omega.backup.plan`."""

    volumes: tuple[Volume, ...] = ()
    containers: tuple[BackupContainer, ...] = ()
    paths: dict[str, PathInfo] = field(default_factory=dict)
    mounts: dict[str, str] = field(default_factory=dict)  # {mount point: file system type}
    fstab_mounts: tuple[str, ...] = ()  # mount points that /etc/fstab mounts at boot
    docker_root: str = ""
    manager: bool = False
    autolocked: bool = False  # the swarm state is encrypted; a manager that is still locked has `manager` False
    engine_problem: str = ""  # why Docker could not be queried; "" if it was, or if it is not installed
    unreadable_apps: dict[str, Failure] = field(default_factory=dict)
    claims: tuple[Claim, ...] = ()  # of the installed apps, with real paths
    libraries: tuple[str, ...] = ()  # the real paths of those libraries that have no database
    never_saved: tuple[str, ...] = ()  # real paths that are labelled as shared since the first release
    app_data: str = layout.APP_DATA  # its real path
    read_only: dict[str, bool | None] = field(default_factory=dict)  # {path: whether to save it; None: nobody said}

    def path_info(self, path: str) -> PathInfo:
        """Return the state of a path. A path that was not probed counts as missing."""
        return self.paths.get(path, PathInfo("missing"))

    def file_system_type(self, path: str) -> str:
        """Return the type of the file system that contains `path`."""
        return self.mounts.get(mount_point(path, self.mounts), "")

    def unmounted(self, path: str) -> tuple[str, list[str]]:
        """Return the unmounted fstab mount point that contains `path` ("" if none), and those below `path`."""
        points = [point for point in self.fstab_mounts if point != "/" and point not in self.mounts]
        above = next((point for point in points if service_data.within(path, point)), "")
        return above, paths_below(path, points)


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


def gather(
    client: DockerClient | None, paths: Iterable[str], engine_problem: str = "", binds: Iterable[str] = ()
) -> BackupFacts:
    """Gather the facts of this node.

    :param client: None if Docker is not available
    :param paths: files and directories to back up in addition to volumes
    :param engine_problem: why Docker is not available on a node that should have it
    :param binds: paths to treat as bind mounts even if no container currently uses them
    :raises omega.board.docker.engine.EngineError: a Docker request failed
    """
    volumes: tuple[Volume, ...] = ()
    containers: tuple[BackupContainer, ...] = ()
    root = ""
    manager = False
    fstab = read_fstab()
    mounts = _disk_mounts(fstab)
    versions = installed_versions(skip_unreadable=True)  # the other apps are still backed up
    read_only: dict[str, bool | None] = {}
    if client is not None:
        with engine.api_errors("cannot list Docker's volumes and containers"):
            info = client.info()
            root = info["DockerRootDir"]
            manager = bool((info.get("Swarm") or {}).get("ControlAvailable"))
            volumes = list_volumes(client)
            specs = _service_specs(client) if manager else {}
            services = {service_id: spec.get("Labels") or {} for service_id, spec in specs.items()}
            containers = _list_containers(client, services)
        read_only = read_only_choices(containers, versions)
        libraries = read_only_libraries(read_only, containers)
        binds = [*binds, *(path for path in libraries if not remote_reason(mounts.get(mount_point(path, mounts), "")))]
        binds += [path for version in versions for path in version.host_data_of_jobs()]
        volumes += _bind_mounts(containers, specs.values(), binds, mounts)
    claims = real_claims(versions)
    to_probe = {*paths, *(volume_path(volume) for volume in volumes)}
    if root and manager:
        to_probe.add(os.path.join(root, "swarm"))
    return BackupFacts(
        volumes=volumes,
        containers=containers,
        paths={path: probe_path(path) for path in to_probe if path},
        mounts=mounts,
        fstab_mounts=tuple(
            point for point, (kind, options) in fstab.items() if kind != "swap" and "noauto" not in options
        ),
        docker_root=root,
        manager=manager,
        autolocked=bool(root and dockerd.autolocked(root)),
        engine_problem=engine_problem,
        unreadable_apps=runtime.unreadable_versions(),
        claims=tuple(claims),
        libraries=_plain_libraries(claims, mounts),
        read_only=read_only,
        never_saved=_never_saved(versions),
        app_data=os.path.realpath(layout.APP_DATA),
    )


def installed_versions(skip_unreadable: bool = False) -> list[AppVersion]:
    """Return `runtime.versions` without the sealed copies."""
    return [version for version in runtime.versions(skip_unreadable) if not naming.is_sealed(version.name)]


def read_only_choices(containers: Iterable[BackupContainer], versions: Iterable[AppVersion]) -> dict[str, bool | None]:
    """Return `BackupFacts.read_only`. One app's wish to save a path beats another's wish not to."""
    choices: dict[str, bool | None] = {}
    for item in containers:
        answers = read_only_backups.of_labels(item.labels)
        for path in item.read_only:
            choices[path] = choices.get(path) or answers.get(path, choices.get(path))
    for version in versions:
        for path in version.read_only_paths():
            choices[path] = choices.get(path) or version.read_only_backups.get(path, choices.get(path))
    return choices


def read_only_libraries(choices: Mapping[str, bool | None], containers: Iterable[BackupContainer]) -> list[str]:
    """Return the read-only paths to save by themselves. One in a writable mount is saved with that, in its pause."""
    written = [name for item in containers for name in item.volumes if is_bind(name) and name not in item.exempt]
    saved = [path for path, is_saved in choices.items() if is_saved]
    return [path for path in saved if not any(service_data.within(path, other) for other in written)]


def _plain_libraries(claims: list[Claim], mounts: dict[str, str]) -> tuple[str, ...]:
    paths = {claim.path for claim in claims}
    local = [path for path in sorted(paths) if not remote_reason(mounts.get(mount_point(path, mounts), ""))]
    labelled = [path for path in local if uses_of(path, claims) == {LIBRARY}]
    return tuple(path for path in labelled if not has_database(Tree(path).without(paths)))


def _never_saved(versions: Iterable[AppVersion]) -> tuple[str, ...]:
    shares = _shares()
    uses = [item for version in versions for item in version.uses.items()]
    return tuple(real_path(path, shares) for path, use in uses if use == service_data.SHARED)


def real_claims(versions: Iterable[AppVersion]) -> list[Claim]:
    """Return the claims of versions with their links resolved. Touches no share."""
    shares = _shares()
    return [replace(claim, path=real_path(claim.path, shares)) for claim in all_claims(versions)]


def _shares() -> list[str]:
    return [point for point, kind in mounted().items() if service_data.is_share(kind)]


def _service_specs(client: DockerClient) -> dict[str, dict[str, Any]]:
    """Return {ID: spec}. Without a leader the apps still run, so a manager makes do with containers, like a worker."""
    try:
        with engine.api_errors("cannot list the swarm's services"):
            return {item["ID"]: item["Spec"] for item in client.api.services()}
    except engine.EngineError:
        return {}


def list_volumes(client: DockerClient) -> tuple[Volume, ...]:
    """Return the volumes of this node, without those of sealed copies."""
    volumes = map(_parse_volume, client.api.volumes()["Volumes"] or [])
    return tuple(volume for volume in volumes if not naming.is_sealed(volume.name))


def _list_containers(client: DockerClient, services: dict[str, dict[str, str]]) -> tuple[BackupContainer, ...]:
    listed = [item for item in client.api.containers(all=True) if not naming.is_original(item)]
    containers = [_parse_container(item, services) for item in listed]
    return tuple(container for container in containers if not naming.is_sealed(container.name))


def _disk_mounts(fstab: Mapping[str, tuple[str, list[str]]]) -> dict[str, str]:
    """Return {mount point: file system type}."""
    # The folder of a replicated app is no disk of its own: a new card gets it as a plain directory.
    replicated = {os.path.realpath(naming.folder_of(app)) for app in replicas.primaries()}
    return {point: kind for point, kind in _resolve_automounts(mounted(), fstab).items() if point not in replicated}


def volume_path(volume: Volume) -> str:
    """Return the directory with a volume's data. For `o=bind` that is the device, which exists while unmounted."""
    return volume.bind_target or service_data.bound_folder(volume.options) or volume.path


def bind_target_of(options: Mapping[str, str]) -> str:
    """Return the resolved device path of a volume with `o=bind`, or "" for any other volume."""
    device = service_data.bound_folder(options)
    return os.path.realpath(device) if device else ""


def is_bind(name: str) -> bool:
    """Return whether a Volume name denotes a bind mount."""
    return name.startswith("/")


def mount_name(mount: Mapping[str, Any]) -> str:
    """Return the Volume name for an entry in a container's `Mounts`, or "" for other types such as tmpfs."""
    return os.path.normpath(mount["Source"]) if mount.get("Type") == "bind" else mount.get("Name") or ""


def remote_reason(kind: str) -> str:
    """Return the reason for skipping a remote file system type, or "" for a local type."""
    return f"on another machine ({kind}): back it up there" if service_data.is_share(kind) else ""


def unsupported_reason(kind: str) -> str:
    """Return the reason for skipping a remote or non-persistent file system type, or "" for a local disk."""
    if kind in (*_VIRTUAL_FILE_SYSTEMS, *service_data.MEMORY_FILE_SYSTEMS):
        return f"on a non-persistent file system ({kind})"
    return remote_reason(kind)


def paths_below(folder: str, paths: Iterable[str]) -> list[str]:
    """Return those of `paths` that are inside `folder`, sorted."""
    return sorted({path for path in paths if path != folder and service_data.within(path, folder)})


def _bind_mounts(
    containers: Iterable[BackupContainer], specs: Iterable[dict[str, Any]], known: Iterable[str], mounts: Iterable[str]
) -> tuple[Volume, ...]:
    """Return the bind mounts of containers, of services (which may have no task), and those listed in `known`."""
    used = {name for item in containers for name in item.volumes}
    labels: dict[str, dict[str, str]] = {name: {} for name in (*used, *known)}
    for spec in specs:
        for data in service_data.of_service(spec):
            if data.source not in used:
                labels[data.source] = service_data.owner_labels(spec)
    real = {name: os.path.realpath(name) for name in labels if is_bind(name)}
    return tuple(
        Volume(name, labels=labels[name], path=point, disk=mount_point(point, mounts)) for name, point in real.items()
    )


def probe_path(path: str) -> PathInfo:
    """Return the current state of a path."""
    real = os.path.realpath(path) if os.path.islink(path) else ""
    try:
        mode = os.stat(path).st_mode
        if not stat.S_ISDIR(mode):
            return PathInfo("file" if stat.S_ISREG(mode) else "special", real=real)
        with os.scandir(path) as entries:
            return PathInfo("folder", empty=next(entries, None) is None, real=real)
    except FileNotFoundError:
        return PathInfo("missing", real=real)
    except OSError as error:
        return PathInfo("unreadable", problem=error.strerror or str(error))


def _parse_volume(item: dict[str, Any]) -> Volume:
    return Volume(
        name=item["Name"],
        driver=item["Driver"],
        options=item.get("Options") or {},
        labels=item.get("Labels") or {},
        path=item.get("Mountpoint") or "",
        bind_target=bind_target_of(item.get("Options") or {}),
    )


def _parse_container(item: dict[str, Any], services: dict[str, dict[str, str]]) -> BackupContainer:
    container_labels = item.get("Labels") or {}
    labels = {**services.get(container_labels.get("com.docker.swarm.service.id", ""), {}), **container_labels}
    data = {
        mount_name(mount): service_data.exemption(labels, mount_name(mount), mount.get("Destination") or "")
        for mount in item.get("Mounts") or []
        if mount.get("Type") == "volume"
        or (mount.get("Type") == "bind" and mount.get("RW") and not service_data.is_system_path(mount["Source"]))
    }
    # The engine lists an ID in place of a tag that has moved since.
    image = container_labels.get(service_data.IMAGE_LABEL) or item.get("Image") or ""
    return BackupContainer(
        id=item["Id"],
        name=(item.get("Names") or [item["Id"][:12]])[0].lstrip("/"),
        status=item["State"],
        image=image,
        image_id=item.get("ImageID") or "",
        labels=labels,
        volumes=tuple(sorted(data)),
        exempt={name: kind for name, kind in data.items() if kind},
        read_only=_read_only_paths(item),
    )


def _read_only_paths(item: Mapping[str, Any]) -> tuple[str, ...]:
    binds = [mount for mount in item.get("Mounts") or [] if mount.get("Type") == "bind" and not mount.get("RW")]
    return tuple(sorted(filter(service_data.may_hold_read_only_data, map(mount_name, binds))))


def _resolve_automounts(mounts: dict[str, str], fstab: Mapping[str, tuple[str, list[str]]]) -> dict[str, str]:
    """Return the mounts including x-systemd.automount entries, which systemd mounts on first access.

    Local disks are accessed to trigger the mount, and omitted if that fails. Network file systems are not accessed,
    because the server may be offline; they are returned with their fstab type.
    """
    automounts = [point for point, kind in mounts.items() if kind == "autofs" and point in fstab]
    remote = {
        point: kind
        for point, (kind, options) in fstab.items()
        if service_data.is_share(kind) and ("noauto" not in options or point in automounts)
    }
    disks = set(automounts) - set(remote)
    for point in disks:
        probe_path(os.path.join(point, "."))
    current = mounted() if disks else mounts
    return {point: kind for point, kind in {**current, **remote}.items() if point not in automounts or kind != "autofs"}
