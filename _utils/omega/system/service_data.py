"""
The definition of a service's data, shared by deploy, drain, rebalance, upgrade, backup, restore, remove and status.

Data is node-local: a volume of the `local` driver, an anonymous volume, or a writable bind mount. Swarm ignores this
and starts a task on any node, with a new empty volume. Each piece of data therefore has a node label, which only
managers can set, and its services have a placement constraint on that label.
"""

from __future__ import annotations

import hashlib
import os
import posixpath
import re
import shlex
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

from omega.system import layout
from omega.system.constraints import constraints_of

VOLUME, ANONYMOUS, BIND = "volume", "anonymous", "bind"
IMAGE_LABEL = "rpiomega.image"  # on a container that runs under a tag: its image with the digest
# The owner's label of a service: `disposable`, `shared`, or for single mounts `disposable:/cache, shared:/mnt/nas`.
LABEL = "rpiomega.data"
DISPOSABLE, SHARED = "disposable", "shared"
EXEMPTIONS = (DISPOSABLE, SHARED)
# Node labels: PREFIX + the data's name. MISSING: the data belongs on this node, but no manager has seen it there yet.
PREFIXES = {VOLUME: "rpiomega.volume.", BIND: "rpiomega.bind."}
HERE, MISSING = "here", "missing"

NETWORK_FILE_SYSTEMS = ("nfs", "nfs4", "cifs", "smb3", "9p", "ceph", "glusterfs", "sshfs", "davfs")
# FUSE file systems are local (mergerfs, ntfs-3g, gocryptfs) unless they are listed here.
_REMOTE_FUSE = ("rclone", "s3fs", "gcsfuse", "goofys", "juicefs", "ceph-fuse", "curlftpfs", "smbnetfs")
MEMORY_FILE_SYSTEMS = ("tmpfs", "ramfs")
# Paths that belong to each node's system. _SYSTEM_FOLDERS match exactly: /etc/pihole and /var/www are data.
_SYSTEM_FOLDERS = ("/", "/etc", "/var", "/var/lib", "/var/log", "/lib", "/usr/lib")
_SYSTEM_TREES = (
    *("/proc", "/sys", "/dev", "/run", "/var/run", "/tmp", "/boot", "/bin", "/sbin", "/usr/bin"),
    *("/usr/share/zoneinfo", "/var/lib/containerd", "/var/log/journal", "/etc/ssl/certs"),
    *("/etc/localtime", "/etc/timezone", "/etc/machine-id", "/etc/hostname", "/etc/hosts", "/etc/resolv.conf"),
    *("/etc/passwd", "/etc/group", "/etc/os-release"),
)
# Containers read settings, programs and logs from here. Backups have /etc and the apps' folders anyway.
_BORROWED_TREES = ("/etc", "/usr", "/lib", "/var/log", "/var/lib/rpiomega", "/opt/rpiomega", layout.APP_DATA)
# Disks are mounted here, by udisks and others, although the rest of /run is in memory.
RUNTIME_MOUNT_TREES = ("/run/media", "/run/mnt", "/var/run/media", "/var/run/mnt")
# The parts of /usr/lib that containers borrow from a node. Others, such as /usr/lib/unifi/data, are a program's data.
_LIBRARIES = re.compile(
    r"(/usr)?/lib/("
    r"[^/]+-linux-(gnu|musl)\w*|[^/]+\.so(\.[\d.]+)?|[^/]+\.d|(linux|nvidia|python)[^/]*|apt|cni|dbus-1.0|debug|docker"
    r"|dpkg|dri|firmware|gcc|jvm|kernel|locale|modules|os-release|security|ssl|systemd|terminfo|udev|xorg"
    r")(/.*)?"
)
# What dockerd and its storage drivers create in the data root. Some owners keep their own directories beside these.
_DOCKER_ENTRIES = re.compile(
    r"aufs|btrfs|builder|buildkit|containerd|containers|devicemapper|engine-id|fuse-overlayfs|image|network|overlay2?"
    r"|plugins|rootfs|runtimes(-old)?|swarm.*|tmp(-old)?|trust|vfs|volumes|zfs"
    r"|\d+\.\d+"  # the data root of `userns-remap`
)
_GENERATED_NAME = re.compile(r"[0-9a-f]{64}")
_PLAIN_NAME = re.compile(r"[\w.-]+", re.ASCII)  # valid in a constraint's key (swarmkit, constraint.go)


@dataclass(frozen=True)
class Data:
    """
    One mount of a service whose content is on a single node.

    :param kind: VOLUME, ANONYMOUS or BIND
    :param source: the volume's name or the path on the node; "" for an anonymous volume
    :param target: the path in the container
    :param device: the host directory behind a volume with `o: bind`
    """

    kind: str
    source: str
    target: str = ""
    read_only: bool = False
    device: str = ""

    def __str__(self) -> str:
        if self.kind == ANONYMOUS:
            return f"anonymous volume {self.target}"
        return f"{'volume' if self.kind == VOLUME else 'bind mount'} {self.source}"

    @property
    def path(self) -> str:
        """The host path of the data; "" if Docker manages it."""
        return self.source if self.kind == BIND else self.device

    @property
    def label(self) -> str:
        """The key of the data's node label. Not defined for an anonymous volume, which is removed with its task."""
        name = self.source
        if not _PLAIN_NAME.fullmatch(name):
            name = f"{slug(name)[-40:]}-{hashlib.sha256(name.encode()).hexdigest()[:6]}"
        return PREFIXES[self.kind] + name

    @property
    def constraint(self) -> str:
        """The placement constraint that keeps a service on the node that has this data."""
        return f"node.labels.{self.label}=={HERE}"

    def overlaps(self, other: Data) -> bool:
        """Return whether both are the same volume, or one's path contains the other's."""
        if self.path and other.path:
            return within(self.path, other.path) or within(other.path, self.path)
        return self.kind == other.kind == VOLUME and self.source == other.source


def of_service(spec: Mapping[str, Any]) -> list[Data]:
    """Return the data in a service spec. Read-only bind mounts are not the service's data."""
    return [mount for mount in local_mounts(spec) if not (mount.kind == BIND and mount.read_only)]


def local_mounts(spec: Mapping[str, Any]) -> list[Data]:
    """
    Return a service's data and its read-only bind mounts.

    Network volumes, tmpfs, system paths, and mounts labelled as disposable or shared are excluded.
    """
    container = (spec.get("TaskTemplate") or {}).get("ContainerSpec") or {}
    labels = owner_labels(spec)
    mounts = []
    for mount in container.get("Mounts") or []:
        source = mount.get("Source") or ""
        target = mount.get("Target") or ""
        read_only = bool(mount.get("ReadOnly"))
        if exemption(labels, source, target):
            continue
        if mount.get("Type") == "bind" and not is_system_path(source):
            mounts.append(Data(BIND, posixpath.normpath(source), target, read_only))
        elif mount.get("Type") == "volume":
            driver = (mount.get("VolumeOptions") or {}).get("DriverConfig") or {}
            options = driver.get("Options") or {}
            if is_local_volume(driver.get("Name"), options) and (source or not read_only):
                mounts.append(Data(VOLUME if source else ANONYMOUS, source, target, read_only, bound_folder(options)))
    return mounts


def owner_labels(spec: Mapping[str, Any]) -> dict[str, str]:
    """Return the labels of a service (`deploy.labels`) and of its containers (`labels`), which take precedence."""
    container = (spec.get("TaskTemplate") or {}).get("ContainerSpec") or {}
    return {**(spec.get("Labels") or {}), **(container.get("Labels") or {})}


def exemption(labels: Mapping[str, str], source: str, target: str, kinds: Collection[str] = EXEMPTIONS) -> str:
    """
    Return the one of `kinds` that the owner's label gives a mount, or "".

    An entry that names the mount overrides one for all mounts, as in ``disposable, library:/photos``.

    :param labels: of the service or container
    :param source: the volume's name, or the path on the node
    :param target: the path in the container
    """
    names = {posixpath.normpath(name) for name in (source, target) if name}
    entries = exemptions(labels)
    given = [kind for kind, name in entries if name in names] or [kind for kind, name in entries if not name]
    return next((kind for kind in given if kind in kinds), "")


def exemptions(labels: Mapping[str, str]) -> list[tuple[str, str]]:
    """Return the entries of the owner's label as (kind, mount), unchecked; mount is "" for all mounts."""
    entries = [entry.partition(":") for entry in labels.get(LABEL, "").split(",") if entry.strip()]
    return [(kind.strip(), name.strip() and posixpath.normpath(name.strip())) for kind, _, name in entries]


def is_local_volume(driver: str | None, options: Mapping[str, str]) -> bool:
    """Return whether a volume with this driver and these `driver_opts` keeps its data on the node's own disks."""
    kind = options.get("type", "").removeprefix("fuse.")
    return (driver or "local") == "local" and kind not in (*NETWORK_FILE_SYSTEMS, *MEMORY_FILE_SYSTEMS)


def bound_folder(options: Mapping[str, str]) -> str:
    """Return the host directory that a volume binds through its `driver_opts`, or ""."""
    device = options.get("device") or ""
    is_bind = {"bind", "rbind"} & {*(options.get("o") or "").split(",")}
    return posixpath.normpath(device) if is_bind and device.startswith("/") else ""


def is_system_path(path: str) -> bool:
    """Return whether a path belongs to every node's system, like the Docker socket, and so is not service data."""
    path = posixpath.normpath(path)
    if any(within(path, tree) for tree in RUNTIME_MOUNT_TREES):
        return False
    if _LIBRARIES.fullmatch(path) or belongs_to_docker(path, layout.DEFAULT_DOCKER_ROOT):
        return True
    return path in _SYSTEM_FOLDERS or any(within(path, tree) for tree in _SYSTEM_TREES)


def may_hold_read_only_data(path: str) -> bool:
    """Return whether a path that containers only read may have files of people, rather than those of the system."""
    return not is_system_path(path) and not any(within(path, tree) for tree in _BORROWED_TREES)


def belongs_to_docker(path: str, data_root: str) -> bool:
    """Return whether a path is Docker's data root, or in one of the entries that Docker creates there."""
    if not within(path, data_root):
        return False
    entry = posixpath.relpath(path, data_root).partition("/")[0]
    return entry == "." or bool(_DOCKER_ENTRIES.fullmatch(entry))


def is_global(spec: Mapping[str, Any]) -> bool:
    """Return whether a service is global: each node runs a task with its own data."""
    return any(mode.startswith("Global") for mode in spec["Mode"])


def is_anonymous(volume: str) -> bool:
    """Return whether a volume's name is one that the engine generates."""
    return bool(_GENERATED_NAME.fullmatch(volume))


def is_node_label(key: str) -> bool:
    """Return whether a node label's key is a data label."""
    return key.startswith(tuple(PREFIXES.values()))


def pinned_labels(spec: Mapping[str, Any]) -> list[str]:
    """Return the keys of the data labels in a service's placement constraints."""
    return [key for key in map(label_of, constraints_of(spec)) if key]


def label_of(constraint: str) -> str:
    """Return the data label in a constraint of the form `Data.constraint`; "" for any other constraint."""
    key, _, value = constraint.replace(" ", "").removeprefix("node.labels.").partition("==")
    return key if value == HERE and is_node_label(key) else ""


def has_content(path: str) -> bool:
    """Return whether `path` is a file or a non-empty directory, ignoring `lost+found` and kept data."""
    try:
        with os.scandir(path) as entries:
            return any(entry.name not in ("lost+found", layout.KEPT_ON_DISK) for entry in entries)
    except OSError as error:
        return isinstance(error, NotADirectoryError)


def create_command(data: Data) -> str:
    """Return the shell command that creates an empty volume or directory."""
    if data.path:
        return shlex.join(["mkdir", "-p", data.path])
    return shlex.join(["docker", "volume", "create", data.source])


def missing_hint(data: Data, node: str) -> str:
    """Return the hint for data that is missing on its node."""
    create = create_command(data)
    return (
        f"`rpiomega restore volume {data.source} --node {node}`, or to start empty, on {node}: `sudo {create}`; its "
        "services start within 5 minutes, or at the next apply"
    )


def is_share(kind: str) -> bool:
    """Return whether a type in the mount table stores its data on another machine."""
    return kind.removeprefix("fuse.") in (*NETWORK_FILE_SYSTEMS, *_REMOTE_FUSE)


def within(path: str, folder: str) -> bool:
    """Return whether `path` is `folder` or below it."""
    return bool(folder) and (path == folder or path.startswith(folder.rstrip("/") + "/"))


def slug(text: str) -> str:
    """Return a path as a part of a name: `/var/lib/app` becomes `var-lib-app`."""
    return re.sub(r"[^\w.]+", "-", text, flags=re.ASCII).strip("-")
