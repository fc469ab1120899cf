"""What there is to save on this node: Docker's volumes and containers, mounts, folders. Read here, judged in `plan`."""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from omega.core import service_data
from omega.core.mounts import known as mounted
from omega.core.mounts import plain
from omega.docker import engine

if TYPE_CHECKING:
    from docker import DockerClient


@dataclass(frozen=True)
class Volume:
    """A volume as the engine describes it, or a writable bind mount, whose name is its path on the node."""

    name: str
    driver: str = "local"
    options: dict[str, str] = field(default_factory=dict)
    labels: dict[str, str] = field(default_factory=dict)
    path: str = ""
    timeout: str = ""  # of a bind: its folder, links resolved, as restic does not follow links
    disk: str = ""  # of a bind mount: the mount point of its file system


@dataclass(frozen=True)
class Container:
    """A container. `labels` has its service's labels, too, where this node is a manager and may read them."""

    id: str
    name: str
    status: str  # created, running, paused, restarting, exited, dead
    image: str = ""
    image_id: str = ""
    labels: dict[str, str] = field(default_factory=dict)
    volumes: tuple[str, ...] = ()  # names of its volumes and writable bind mounts
    exempt: dict[str, str] = field(default_factory=dict)  # {name: disposable or shared}, by the label rpiomega.data
    resolves: bool = False  # whether it answers DNS: while it is paused, this node may not find the store


@dataclass(frozen=True)
class Path:
    """A folder or file of this node."""

    kind: str  # folder, file, special (a socket, a device), missing, unreadable
    empty: bool = False
    problem: str = ""
    real: str = ""  # where a link leads to


@dataclass(frozen=True)
class Facts:
    """All that `omega.backup.plan` decides from."""

    volumes: tuple[Volume, ...] = ()
    containers: tuple[Container, ...] = ()
    paths: dict[str, Path] = field(default_factory=dict)
    mounts: dict[str, str] = field(default_factory=dict)  # {mount point: type of its file system}
    expected: tuple[str, ...] = ()  # mount points of /etc/fstab
    docker_root: str = ""
    manager: bool = False
    engine_problem: str = ""  # why the engine was not read; "" if it was, or if this node has none


# FUSE file systems are local (mergerfs, ntfs-3g, gocryptfs) unless they are listed here.
_REMOTE_FUSE = ("rclone", "s3fs", "gcsfuse", "goofys", "juicefs", "ceph-fuse", "curlftpfs", "smbnetfs")
AUTOMOUNT = "x-systemd.automount"
# Images that answer DNS. The ports do not show it if a container uses the host's network.
_RESOLVERS = re.compile(
    r"(?:^|/)(?:pihole|pi-hole|adguardhome|unbound|dnsmasq|bind9|coredns|technitium\S*|blocky)(?:[:@]|$)"
)


def read(
    client: DockerClient | None, paths: Iterable[str], engine_problem: str = "", binds: Iterable[str] = ()
) -> Facts:
    """Return the facts.

    :param client: None on a node without an engine
    :param paths: folders and files that are to be saved besides volumes
    :param engine_problem: why there is no client, where there should be one
    :param binds: paths that are bind mounts even if no container uses them now
    :raises omega.docker.engine.EngineError: the engine's answer broke off
    """
    volumes: tuple[Volume, ...] = ()
    containers: tuple[Container, ...] = ()
    root, manager = "", False
    fstab = _fstab()
    mounts = _idle(mounted(), fstab)
    if client is not None:
        with engine.asking("the engine's volumes and containers cannot be read"):
            info = client.info()
            root, manager = info["DockerRootDir"], bool((info.get("Swarm") or {}).get("ControlAvailable"))
            volumes = tuple(map(_volume, client.api.volumes()["Volumes"] or []))
            # Only managers can read services; on a worker, the labels of the containers are all there is.
            specs = {item["ID"]: item["Spec"] for item in client.api.services()} if manager else {}
            services = {identity: spec.get("Labels") or {} for identity, spec in specs.items()}
            containers = tuple(_container(item, services) for item in client.api.containers(all=True))
        volumes += _binds(containers, specs.values(), binds, mounts)
    wanted = {*paths, *(volume_path(volume) for volume in volumes)}
    if root and manager:
        wanted.add(os.path.join(root, "swarm"))
    return Facts(
        volumes=volumes,
        containers=containers,
        paths={path: look(path) for path in wanted if path},
        mounts=mounts,
        expected=tuple(at for at, (kind, how) in fstab.items() if kind != "swap" and "noauto" not in how),
        docker_root=root,
        manager=manager,
        engine_problem=engine_problem,
    )


def volume_path(volume: Volume) -> str:
    """Return the folder that has a volume's data; that of a bind is its device, which exists without a container."""
    return volume.timeout or service_data.bound_folder(volume.options) or volume.path


def data_of_bind(options: Mapping[str, str]) -> str:
    """Return the folder that a bind has its data in, without links; "" if a volume's options make none."""
    device = service_data.bound_folder(options)
    return os.path.realpath(device) if device else ""


def is_bind(name: str) -> bool:
    """Return whether the name of a Volume is that of a bind mount."""
    return name.startswith("/")


def mount_name(mount: Mapping[str, Any]) -> str:
    """Return the name of the Volume for an entry of a container's `Mounts`, "" for other kinds such as tmpfs."""
    return os.path.normpath(mount["Source"]) if mount.get("Type") == "bind" else mount.get("Name") or ""


def is_remote(kind: str) -> bool:
    """Return whether a file system of this type has its data on another machine."""
    return kind.removeprefix("fuse.") in (*service_data.NETWORK_FILE_SYSTEMS, *_REMOTE_FUSE)


def mount_point(path: str, mounts: Iterable[str]) -> str:
    """Return the mount point of the file system that has `path`."""
    return max((point for point in mounts if service_data.within(path, point)), key=len, default="")


def _binds(
    containers: Iterable[Container], specs: Iterable[dict[str, Any]], known: Iterable[str], mounts: Iterable[str]
) -> tuple[Volume, ...]:
    """Return the bind mounts of containers, of services (which may have no task now), and the `known` ones."""
    used = {name for item in containers for name in item.volumes}
    labels: dict[str, dict[str, str]] = {name: {} for name in (*used, *known)}
    for spec in specs:
        for data in service_data.of_service(spec):
            if data.source not in used:
                labels[data.source] = service_data.owner_labels(spec)
    real = {name: os.path.realpath(name) for name in labels if is_bind(name)}
    return tuple(Volume(name, labels=labels[name], path=at, disk=mount_point(at, mounts)) for name, at in real.items())


def look(path: str) -> Path:
    """Return what is at a path now."""
    real = os.path.realpath(path) if os.path.islink(path) else ""
    try:
        mode = os.stat(path).st_mode
        if not stat.S_ISDIR(mode):
            return Path("file" if stat.S_ISREG(mode) else "special", real=real)
        with os.scandir(path) as entries:
            return Path("folder", empty=next(entries, None) is None, real=real)
    except FileNotFoundError:
        return Path("missing", real=real)
    except OSError as error:
        return Path("unreadable", problem=error.strerror or str(error))


def _volume(item: dict[str, Any]) -> Volume:
    return Volume(
        name=item["Name"],
        driver=item["Driver"],
        options=item.get("Options") or {},
        labels=item.get("Labels") or {},
        path=item.get("Mountpoint") or "",
        timeout=data_of_bind(item.get("Options") or {}),
    )


def _container(item: dict[str, Any], services: dict[str, dict[str, str]]) -> Container:
    own = item.get("Labels") or {}
    labels = {**services.get(own.get("com.docker.swarm.service.id", ""), {}), **own}
    data = {
        mount_name(mount): service_data.exemption(labels, mount_name(mount), mount.get("Destination") or "")
        for mount in item.get("Mounts") or []
        if mount.get("Type") == "volume"
        or (mount.get("Type") == "bind" and mount.get("RW") and not service_data.is_system_path(mount["Source"]))
    }
    return Container(
        id=item["Id"],
        name=(item.get("Names") or [item["Id"][:12]])[0].lstrip("/"),
        status=item["State"],
        image=item.get("Image") or "",
        image_id=item.get("ImageID") or "",
        labels=labels,
        volumes=tuple(sorted(data)),
        exempt={name: kind for name, kind in data.items() if kind},
        resolves=any(port.get("PrivatePort") == 53 for port in item.get("Ports") or [])
        or bool(_RESOLVERS.search(item.get("Image") or "")),
    )


def _fstab(path: str = "/etc/fstab") -> dict[str, tuple[str, list[str]]]:
    """Return {mount point: (type, options)} of what is mounted by fstab(5), at boot or at the first access."""
    try:
        with open(path, encoding="utf-8", errors="surrogateescape") as file:
            rows = [line.split() for line in file if line.strip() and not line.lstrip().startswith("#")]
    except FileNotFoundError:
        return {}
    found = {os.path.normpath(plain(row[1])): (row[2], row[3].split(",")) for row in rows if len(row) >= 4}
    return {at: row for at, row in found.items() if at[0] == "/" and {"noauto", AUTOMOUNT} & set(row[1]) != {"noauto"}}


def _idle(mounts: dict[str, str], fstab: Mapping[str, tuple[str, list[str]]]) -> dict[str, str]:
    """
    Return the mounts, those of x-systemd.automount included, which systemd mounts only at an access.

    Disks are accessed here; one that cannot be mounted is left out. A file system of another machine is not accessed,
    because that may be off: it is returned with its type in fstab.
    """
    waiting = [at for at, kind in mounts.items() if kind == "autofs" and at in fstab]
    remote = {
        at: kind for at, (kind, how) in fstab.items() if is_remote(kind) and ("noauto" not in how or at in waiting)
    }
    disks = set(waiting) - set(remote)
    for at in disks:
        look(os.path.join(at, "."))
    now = mounted() if disks else mounts
    return {at: kind for at, kind in {**now, **remote}.items() if at not in waiting or kind != "autofs"}
