"""
The paths of a node that a deployment mounts: what each one gives access to, and where it leads on this node.

The owner allows a path as it is written (rpiomega.apps.project.permissions), but Docker follows links, and a container
can create links wherever it can write. So a node resolves an app's paths before each start.
"""

from __future__ import annotations

import enum
import json
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from omega.apps.model import naming
from omega.repository import backup_disk
from omega.system import dockerd, files, layout
from omega.system.errors import Failure
from omega.system.service_data import bound_folder, is_system_path, within

MAX_LINKS = 40  # path_resolution(7)

# Programs, configuration, credentials and sockets. A read-only mount does not protect a socket.
_SYSTEM = re.compile(
    r"/(home|opt|srv|tmp)?"
    r"|/(bin|boot|dev|etc|lib|lib32|lib64|libx32|proc|root|run|sbin|snap|swap[^/]*|sys|usr|var)(/.*)?"
    r"|/(opt|srv)/(cni|containerd|pillar|rpiomega[^/]*|salt|saltstack|spm)(/.*)?"
    r"|/home/[^/]+(/\..*|/bin(/.*)?)?"  # with the files that a login runs
    rf"|.*/{re.escape(layout.KEPT_ON_DISK)}(/.*)?"  # the kept data of all apps, which a command may start again
    r"|.*:.*"  # Docker's short syntax would end the path at the colon
)
_SAFE_TO_READ = re.compile(
    r"/(bin|lib|sbin|sys|usr|etc/ssl/certs|run/udev|run/rpiomega-prometheus|var/log|var/www)(/.*)?"
    r"|/etc/(group|hostname|hosts|localtime|machine-id|os-release|passwd|resolv\.conf|timezone)"
)
# People and other programs keep their files here.
_PRIVATE = re.compile(r"/(home|opt|tmp)/.*|/media|/mnt")
# Any other device may be a disk, the memory or the console.
_DEVICE = re.compile(
    r"/dev/(tty[A-Z]\w*|net/tun|vchiq|zero|null|(video|media|gpiochip|gpiomem|hidraw|i2c-|spidev|apex_)[\d.]*)"
)
_DEVICE_DIRECTORY = re.compile(r"/dev/(serial|dri|snd|dvb)(/.*)?")
# Where rpiomega.apps.project.app puts mounts, relative to APP_DATA. The directories above them are for root only.
_APP_DATA = re.compile(r"(?P<app>[^/]+)/((project|home|parent)(/.+)?|(files|volumes)/[^/]+(?P<inside>/.+)?)")


class Access(enum.IntEnum):
    """What a mount gives to a container, in ascending order."""

    DATA = 1  # an ordinary place for data, such as /srv/media
    PRIVATE = 2  # files of people, programs or apps, or a device
    ROOT = 3  # control of the node


@dataclass(frozen=True)
class Mount:
    """A mounted path of a node: absolute and normalized, but with its links unresolved."""

    path: str
    writable: bool

    @property
    def access(self) -> Access:
        """What the path gives to a container, unless it leads through a link."""
        if within(self.path, layout.APP_DATA):
            return Access.PRIVATE if _match_app_data(self.path) else Access.ROOT
        if self.writable and _DEVICE_DIRECTORY.fullmatch(self.path):
            return Access.ROOT  # a container could create a disk's device file there
        if is_harmless_device(self.path):
            return Access.PRIVATE
        if not self.writable and _SAFE_TO_READ.fullmatch(self.path):
            return Access.PRIVATE
        if _SYSTEM.fullmatch(self.path):
            return Access.ROOT
        return Access.PRIVATE if _PRIVATE.fullmatch(self.path) else Access.DATA

    @property
    def is_system(self) -> bool:
        """Whether only those who control the node can change where the path leads."""
        return within(self.path, "/dev") or Mount(self.path, writable=True).access == Access.ROOT

    def belongs_to(self, app: str) -> bool:
        """Return whether this is one of the paths that every app gets: its own data, its gate and its time zone."""
        if self.path in (naming.gate_of(app), naming.timezone_of(app)):
            return not self.writable
        match = _match_app_data(self.path)
        return match is not None and match["app"] == app and not match["inside"]

    def can_replace(self, path: str) -> bool:
        """Return whether a container with this mount can replace `path` with a link."""
        return self.writable and path != self.path and within(path, self.path)

    def shares_data_with(self, other: Mount) -> bool:
        """Return whether one of the mounts can change what the other one sees."""
        return (self.writable or other.writable) and overlap(self.path, other.path)


def _match_app_data(path: str) -> re.Match[str] | None:
    return _APP_DATA.fullmatch(path.removeprefix(f"{layout.APP_DATA}/"))


def overlap(first: str, second: str) -> bool:
    """Return whether two paths are the same, or one contains the other."""
    return within(first, second) or within(second, first)


def normalized(path: str) -> str:
    """Return `os.path.normpath` of a path, but without the two leading slashes that POSIX lets it keep."""
    return re.sub("^//", "/", os.path.normpath(path))


def is_harmless_device(path: str) -> bool:
    """Return whether a device is known not to give control of the node."""
    return bool(_DEVICE.fullmatch(path) or _DEVICE_DIRECTORY.fullmatch(path))


def bound_directory(volume: Mapping[str, Any]) -> str:
    """Return the directory that a volume of a Compose file binds, as it is written; "" for any other volume."""
    options = volume.get("driver_opts") or {}
    flags = options.get("o", "").split(",")
    if "bind" in flags or "rbind" in flags:
        return str(options.get("device", ""))
    return ""


def sources(compose: Mapping[str, Any]) -> Iterator[tuple[str, bool]]:
    """Yield (path as it is written, whether it is writable) for a Compose file's bind mounts and binding volumes."""
    for service in compose.get("services", {}).values():
        for mount in service.get("volumes", []):
            if mount["type"] == "bind":
                yield mount.get("source", ""), not mount.get("read_only")
    for volume in compose.get("volumes", {}).values():
        if directory := bound_directory(volume):
            yield directory, True


def of_compose(compose: Mapping[str, Any]) -> list[Mount]:
    """Return all paths that Docker mounts for the Compose file of an app's version or a stack."""
    found = [Mount(normalized(path), writable) for path, writable in sources(compose)]
    for section in ("configs", "secrets"):
        for entry in compose.get(section, {}).values():
            if entry.get("file", "").startswith("/"):  # those of a stack are stored in the swarm
                found.append(Mount(normalized(entry["file"]), writable=False))
    return list(dict.fromkeys(found))


# -- on the node -------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class _ResolvedMount:
    """A mount as it is `written`, its `real` place, the entries `visited` on the way, and the `links` among those."""

    written: Mount
    real: Mount
    visited: list[str]
    links: list[str]


def link_problems(
    own: Sequence[Mount], others: Sequence[Mount], installed: Sequence[Mount] = (), hanging: Sequence[str] = ()
) -> Iterator[str]:
    """
    Yield why mounts would give more on this node than their paths say.

    The owner's link from one place for data to another, such as /srv/media to /mnt/disk, is no problem.

    :param own: the mounts of the version that is about to start
    :param others: those of the node's other apps
    :param installed: those of the app's installed version, whose containers may still run
    :param hanging: mount points that do not respond. Another app's share must not keep this app from starting
    """
    unique = dict.fromkeys([*own, *others, *installed])
    resolved = [_resolve(mount, () if mount in own else hanging) for mount in unique if not mount.is_system]
    neighbours = [mount for mount in resolved if not mount.real.is_system]
    for mount in resolved:
        if mount.written not in own:
            continue
        if problem := _target_problem(mount):
            yield problem
            continue
        # A link on another app's path stops that app. It must not stop the app that it points at.
        if mount.written in installed and (not mount.links or _match_app_data(mount.written.path)):
            continue
        for neighbour in neighbours:
            is_replaced = neighbour.written not in own and neighbour.written not in others
            if is_replaced and neighbour.real.path == mount.real.path:  # the owner now names the link's target
                continue
            if problem := _neighbour_problem(mount, neighbour):
                yield problem


def backup_folder() -> str:
    """Return the directory of the cluster's backups, which only the disk's node has; "" in a site without a disk."""
    try:
        settings = json.loads(files.read(layout.BACKUP_SETTINGS) or "{}")
    except (OSError, ValueError):
        settings = {}
    return backup_disk.folder(settings["disk"], settings["cluster"]) if settings.get("disk") else ""


def resolve_trusted(path: str, installed: Sequence[Mount]) -> str:
    """
    Return where a mounted path leads through the owner's links. Open the result without following any link.

    :param installed: the mounts of all apps on this node
    :raises Failure: an app could have made one of the links
    """
    mount = _resolve(Mount(path, writable=True))
    if not mount.links:
        return mount.real.path
    problem = _target_problem(mount)
    for other in installed:
        if not is_system_path(other.path) and any(map(_resolve(other).real.can_replace, mount.links)):
            problem = f"{path} leads through a link in {other.path}, where an app can write"
    if problem:
        raise Failure(problem, "remove the link, or name its target in the Compose file")
    return mount.real.path


def volume_problem(volume: Mapping[str, Any], existing: Mapping[str, str], own: Sequence[Mount]) -> Failure | None:
    """
    Return why a volume of a version must not be used. Docker ignores the options of a volume that exists already.

    :param existing: the options that the volume has on this node; empty if it has none, or does not exist
    :param own: the version's mounts
    """
    name = volume["name"]
    if volume.get("external"):  # the workstation does not know which path it binds
        if not bound_folder(existing):
            return None
        bound = Mount(normalized(bound_folder(existing)), writable=True)
        neighbours = [mount for mount in own if not mount.is_system]
        is_nested = any(bound.can_replace(mount.path) or mount.can_replace(bound.path) for mount in neighbours)
        if bound.access == Access.ROOT or is_nested:
            cause = f"the external volume {name} binds {bound.path}, which needs a permission of its own"
            return Failure(cause, "mount that path instead")
    elif existing and _backing(existing) != _backing(volume.get("driver_opts") or {}):
        hint = f"give it another name, or remove its containers and run: docker volume rm {name}"
        return Failure(f"volume {name} exists already, as {_backing(existing)}", hint)
    return None


def _backing(options: Mapping[str, str]) -> str:
    """Return what a volume with these options mounts."""
    if directory := bound_folder(options):
        return f"a bind of {directory}"
    return f"a mount of {options.get('device')} ({options.get('type')})"


def _resolve(mount: Mount, unread: Sequence[str] = ()) -> _ResolvedMount:
    """Follow a path as the kernel does. It need not exist."""
    current = "/"
    pending = mount.path.split("/")
    visited = []
    links: list[str] = []
    while pending:
        entry = normalized(os.path.join(current, pending.pop(0)))
        visited.append(entry)
        may_read = not any(within(entry, directory) for directory in unread)
        if may_read and len(links) < MAX_LINKS and os.path.islink(entry):
            links.append(entry)
            target = os.readlink(entry)
            pending = target.split("/") + pending
            if target.startswith("/"):
                current = "/"
        else:
            current = entry
    return _ResolvedMount(mount, Mount(current, mount.writable), visited, links)


def real_path(path: str, unread: Sequence[str] = ()) -> str:
    """Return where a path leads, without looking for links in the directories `unread`."""
    return _resolve(Mount(path, writable=False), unread).real.path


def _target_problem(mount: _ResolvedMount) -> str:
    """Return why a mount must not be followed to where it leads, or ""."""
    path = mount.written.path
    real = mount.real.path
    redirected = f"{path} leads to {real} through a link"
    if match := _match_app_data(path):
        folder = real_path(naming.folder_of(match["app"]))  # `app_data` makes a link of its parent
        return redirected if any(within(link, folder) for link in mount.links) else ""
    for directory in docker_directories():
        if overlap(real, directory):
            return f"{path} overlaps Docker's own directory {directory}"
    if not mount.links:
        return ""
    if mount.real.access > mount.written.access:
        return redirected
    app_data = real_path(layout.APP_DATA)
    if within(app_data, real):
        return redirected
    # A link in /proc has another target for dockerd than for this process.
    if any(within(entry, "/proc") or within(entry, app_data) for entry in mount.visited):
        return redirected
    return ""


def _neighbour_problem(mount: _ResolvedMount, neighbour: _ResolvedMount) -> str:
    """Return how a link relates two mounts in a way that the owner was not asked about, or ""."""
    path = mount.written.path
    other = neighbour.written.path
    if _match_app_data(path) or _match_app_data(other):  # `_target_problem` lets no link lead there, or from there
        return ""
    if any(neighbour.real.can_replace(link) for link in mount.links):
        return f"{path} leads to {mount.real.path} through a link in {other}, where an app can write"
    if mount.real.shares_data_with(neighbour.real) and not overlap(path, other):
        return f"a link makes {path} overlap {other}, which is mounted too"
    for outer, inner in ((mount, neighbour), (neighbour, mount)):
        if outer.written.can_replace(inner.written.path):  # the permission `nested-mount:`
            continue
        if any(outer.real.can_replace(entry) for entry in inner.visited):
            return f"a link leads {inner.written.path} through {outer.written.path}, where an app can write"
    return ""


def docker_directories() -> list[str]:
    """Return where this node keeps its containers. The owner may have moved them to a disk."""
    try:
        config = files.read(layout.DOCKER_CONFIG)
    except OSError:
        config = None
    return [real_path(dockerd.data_root(config)), real_path(layout.DEFAULT_CONTAINERD_ROOT)]
