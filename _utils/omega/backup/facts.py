"""What there is to save on this node: Docker's volumes and containers, mounts, folders. Read here, judged in `plan`."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from omega.core.mounts import known as mounted
from omega.core.mounts import plain
from omega.docker import engine

if TYPE_CHECKING:
    from docker import DockerClient


@dataclass(frozen=True)
class Volume:
    """A volume as the engine describes it."""

    name: str
    driver: str = "local"
    options: dict[str, str] = field(default_factory=dict)
    labels: dict[str, str] = field(default_factory=dict)
    path: str = ""
    bound: str = ""  # of a bind: its folder, links resolved, as restic does not follow links


@dataclass(frozen=True)
class Container:
    """A container. `labels` has its service's labels, too, where this node is a manager and may read them."""

    id: str
    name: str
    status: str  # created, running, paused, restarting, exited, dead
    image: str = ""
    image_id: str = ""
    labels: dict[str, str] = field(default_factory=dict)
    volumes: tuple[str, ...] = ()
    binds: tuple[str, ...] = ()  # folders of the host that it may write to
    resolves: bool = False  # whether it answers DNS: while it is paused, this node may not find the store


@dataclass(frozen=True)
class Path:
    """A folder or file of this node."""

    kind: str  # folder, file, missing, unreadable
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


REMOTE = ("nfs", "nfs4", "cifs", "smb3", "9p", "ceph", "glusterfs", "sshfs", "davfs")
AUTOMOUNT = "x-systemd.automount"
# Images that answer DNS. The ports do not show it if a container uses the host's network.
_RESOLVERS = re.compile(
    r"(?:^|/)(?:pihole|pi-hole|adguardhome|unbound|dnsmasq|bind9|coredns|technitium\S*|blocky)(?:[:@]|$)"
)


def read(client: DockerClient | None, paths: Iterable[str], engine_problem: str = "") -> Facts:
    """Return the facts.

    :param client: None on a node without an engine
    :param paths: folders and files that are to be saved besides volumes
    :param engine_problem: why there is no client, where there should be one
    :raises omega.docker.engine.EngineError: the engine's answer broke off
    """
    volumes: tuple[Volume, ...] = ()
    containers: tuple[Container, ...] = ()
    root, manager = "", False
    if client is not None:
        with engine.asking("the engine's volumes and containers cannot be read"):
            info = client.info()
            root, manager = info["DockerRootDir"], bool((info.get("Swarm") or {}).get("ControlAvailable"))
            volumes = tuple(map(_volume, client.api.volumes()["Volumes"] or []))
            services = _service_labels(client) if manager else {}
            containers = tuple(_container(item, services) for item in client.api.containers(all=True))
    wanted = {*paths, *(volume_path(volume) for volume in volumes)}
    if root and manager:
        wanted.add(os.path.join(root, "swarm"))
    fstab = _fstab()
    mounts = _idle(mounted(), fstab)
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
    return volume.bound or device_of(volume.options) or volume.path


def device_of(options: Mapping[str, str]) -> str:
    """Return the folder that is the device of a bind, "" if a volume's options make none."""
    device = options.get("device") or ""
    return os.path.normpath(device) if device[:1] == "/" and {"bind", "rbind"} & {*_flags(options)} else ""


def data_of_bind(options: Mapping[str, str]) -> str:
    """Return the folder that a bind has its data in, without links; "" if a volume's options make none."""
    device = device_of(options)
    return os.path.realpath(device) if device else ""


def _flags(options: Mapping[str, str]) -> list[str]:
    return (options.get("o") or "").split(",")


def look(path: str) -> Path:
    """Return what is at a path now."""
    real = os.path.realpath(path) if os.path.islink(path) else ""
    try:
        os.stat(path)
        if not os.path.isdir(path):
            return Path("file", real=real)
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
        bound=data_of_bind(item.get("Options") or {}),
    )


def _container(item: dict[str, Any], services: dict[str, dict[str, str]]) -> Container:
    labels = item.get("Labels") or {}
    mounts = item.get("Mounts") or []
    return Container(
        id=item["Id"],
        name=(item.get("Names") or [item["Id"][:12]])[0].lstrip("/"),
        status=item["State"],
        image=item.get("Image") or "",
        image_id=item.get("ImageID") or "",
        labels={**services.get(labels.get("com.docker.swarm.service.id", ""), {}), **labels},
        volumes=tuple(sorted({mount["Name"] for mount in mounts if mount.get("Type") == "volume"})),
        binds=tuple(sorted({m["Source"] for m in mounts if m.get("Type") == "bind" and m.get("RW")})),
        resolves=any(port.get("PrivatePort") == 53 for port in item.get("Ports") or [])
        or bool(_RESOLVERS.search(item.get("Image") or "")),
    )


def _service_labels(client: DockerClient) -> dict[str, dict[str, str]]:
    """Return {service ID: labels of the service}. Workers cannot read them, so a container's labels take precedence."""
    return {item["ID"]: item["Spec"].get("Labels") or {} for item in client.api.services()}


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
        at: kind for at, (kind, how) in fstab.items() if kind in REMOTE and ("noauto" not in how or at in waiting)
    }
    disks = set(waiting) - set(remote)
    for at in disks:
        look(os.path.join(at, "."))
    now = mounted() if disks else mounts
    return {at: kind for at, kind in {**now, **remote}.items() if at not in waiting or kind != "autofs"}
