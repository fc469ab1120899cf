"""
The disks, shares and devices that an app needs of its node, and their faults.

Each start of an app registers its requirements. `omega.apps.run.watcher` checks them, and publishes their faults.
"""

from __future__ import annotations

import contextlib
import glob
import json
import os
import re
import shlex
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass
from typing import Any

from omega.apps.model import mounts as app_mounts
from omega.apps.model import naming
from omega.apps.model.version import AppVersion
from omega.system import files, layout, mount_health, mounts, schema
from omega.system.errors import Failure
from omega.system.mount_health import ABSENT, DAMAGED, FAILING, HANGING, READ_ONLY, STALE, UNPLUGGED
from omega.system.service_data import MEMORY_FILE_SYSTEMS, NETWORK_FILE_SYSTEMS, bound_folder, within

DISK = "disk"
SHARE = "share"
DEVICE = "device"
REPLICATION = "rpiomega-replication.service"  # registers its requirements like an app, which cannot have this name
GUIDE = "see `rpiomega help apps when-a-disk-fails`"
QUICK_TIMEOUT = 3.0  # seconds for a mount to respond, where a wrong verdict stops no app
VOLUME_FAILURE = "cannot mount a volume"
# The kernel provides these without any hardware, so every node has them.
VIRTUAL_DEVICE = re.compile(r"/dev/(net(/tun)?|fuse|ppp|null|zero|full|u?random|kmsg|log|shm(/.*)?)")
_MESSAGES = {
    ABSENT: "waits for {}",
    UNPLUGGED: "{} was unplugged",
    HANGING: "{} does not respond",
    FAILING: "{} has I/O errors",
    STALE: "{} is stale",
    READ_ONLY: "{} is read-only",
    DAMAGED: "{} has file system errors",
}


@dataclass(frozen=True)
class Requirement:
    """
    A DISK, SHARE or DEVICE.

    :param path: the mount point, or the device file
    :param volume: the name of its volume, if Docker mounts it
    """

    kind: str
    path: str
    writable: bool = False
    volume: str = ""

    def __str__(self) -> str:
        if self.volume:
            return f"the {self.kind} of volume {self.volume}"
        return f"the device {self.path}" if self.kind == DEVICE else f"the {self.kind} at {self.path}"


@dataclass(frozen=True)
class Fault:
    """What is wrong with a requirement. `kind`: the requirement's; `state`: a constant of `mount_health`."""

    kind: str
    state: str
    message: str
    hint: str

    @classmethod
    def of(cls, requirement: Requirement, state: str) -> Fault:
        """Describe a requirement in a state."""
        return cls(requirement.kind, state, _MESSAGES[state].format(requirement), _hint(requirement, state))

    @property
    def blocks_data(self) -> bool:
        """Whether an access to the app's files may fail or hang."""
        return self.kind != DEVICE and self.state != DAMAGED


def _hint(requirement: Requirement, state: str) -> str:
    if requirement.kind == DEVICE:
        return "connect it; the app then restarts by itself"
    if state == DAMAGED:
        return f"stop the app, and run fsck; {GUIDE}"
    check = (
        "check the NAS and its network" if requirement.kind == SHARE else "check its cable and power, and `sudo dmesg`"
    )
    if state == READ_ONLY:
        return f"{check}; if the app only reads there, add `:ro`; {GUIDE}"
    if state == ABSENT and not requirement.volume:
        return f"{check}; to mount it now: sudo mount --mkdir {shlex.quote(requirement.path)}"
    return f"{check}; {GUIDE}"


# -- what a version needs ----------------------------------------------------------------------------------


def mounts_of(version: AppVersion) -> list[Requirement]:
    """Return the disks and shares of the app's folder and host paths."""
    uses = {naming.folder_of(version.name): "data", **version.paths()}
    return mounts_for({path: use != "read-only" for path, use in uses.items()}, version.disks.values())


def mounts_for(paths: Mapping[str, bool], recorded: Iterable[str] = ()) -> list[Requirement]:
    """
    Return the disks and shares that contain some paths, or that /etc/fstab mounts below them. Touches no share.

    :param paths: {path: whether it is written}
    :param recorded: mount points that count although /etc/fstab may lack them
    """
    fstab = mounts.fstab()
    types = mounts.known("1") | {point: kind for point, (kind, _) in fstab.items()}
    shares = [point for point, kind in types.items() if _kind_of(kind) == SHARE]
    real = {path: app_mounts.real_path(path, unread=shares) for path in paths}
    expected = mounts.expected()
    found = []
    for point in sorted({*expected, *recorded}):
        is_related = app_mounts.overlap if point in expected else within
        users = [path for path in paths if is_related(real[path], point)]
        if users and types.get(point) not in MEMORY_FILE_SYSTEMS:
            _, options = fstab.get(point, ("", []))
            writable = "ro" not in options and any(paths[path] for path in users)
            found.append(Requirement(_kind_of(types.get(point, "")), point, writable))
    return found


def devices_of(version: AppVersion) -> list[Requirement]:
    """Return the hardware that a version has under `devices`, or mounts from /dev."""
    paths = {*version.devices(), *(path for path in version.system_paths() if path.startswith("/dev/"))}
    return [Requirement(DEVICE, path) for path in sorted(paths) if not VIRTUAL_DEVICE.fullmatch(path)]


def of_volume(volume: Mapping[str, Any]) -> Requirement | None:
    """Return the share or disk that Docker mounts for a volume of the Engine API, if any."""
    options = volume.get("Options") or {}
    file_system = options.get("type")
    if not file_system or file_system in MEMORY_FILE_SYSTEMS or bound_folder(options):
        return None
    writable = "ro" not in options.get("o", "").split(",")
    return Requirement(_kind_of(file_system), volume["Mountpoint"], writable, volume["Name"])


def _kind_of(file_system: str) -> str:
    return SHARE if file_system.partition(".")[0] in (*NETWORK_FILE_SYSTEMS, "fuse", "rclone") else DISK


def volume_failure(error: str) -> Failure | None:
    """Return a Failure if an error of Docker is that it cannot mount a volume (moby, volume/local/local_unix.go)."""
    _, found, cause = error.partition("failed to mount local volume: ")
    if not found and "error resolving passed in network volume address" not in error:
        return None
    # Between the source and the reason are the options, which may have a password.
    source = re.match(r"mount (\S+):/", cause)
    subject = f"{VOLUME_FAILURE} from {source[1]}" if source else VOLUME_FAILURE
    return Failure(f"{subject}: {error.rpartition(': ')[2]}", "check its NAS or disk, and its `driver_opts`")


# -- the register ------------------------------------------------------------------------------------------


def register(app: str, requirements: Iterable[Requirement]) -> None:
    """Replace an app's requirements. They are on the card: no supervisor starts without the disk of its folder."""
    path = f"{layout.APP_REQUIREMENTS}/{app}"
    entries = [asdict(requirement) for requirement in requirements]
    with contextlib.suppress(OSError):  # a full card must not keep the app from starting
        if not entries:
            files.remove(path)
        elif files.read(path) != json.dumps(entries):
            files.write(path, json.dumps(entries))


def registered_apps() -> list[str]:
    """Return the apps that have requirements."""
    return sorted(map(os.path.basename, glob.glob(f"{layout.APP_REQUIREMENTS}/*")))


def set_idle(app: str, is_idle: bool) -> None:
    """Record whether an app was stopped on purpose, so that its owner can unmount its disk. A boot resets that."""
    if is_idle:
        os.makedirs(os.path.dirname(_idle_file(app)), 0o700, exist_ok=True)
        files.write(_idle_file(app), "")
    else:
        files.remove(_idle_file(app))


def _idle_file(app: str) -> str:
    return f"{layout.APP_RUNTIME}/{app}/idle"


def current(app: str) -> list[Requirement]:
    """Return an app's registered requirements; none while it is idle."""
    return [] if os.path.exists(_idle_file(app)) else registered(app)


def registered(app: str) -> list[Requirement]:
    """Return an app's registered requirements, even while it is idle."""
    return _read(list[Requirement], f"{layout.APP_REQUIREMENTS}/{app}") or []


def _read(shape: Any, path: str) -> Any:
    try:
        return schema.decode(shape, json.loads(files.read(path) or ""), path)
    except ValueError:  # absent or damaged
        return None


# -- faults ------------------------------------------------------------------------------------------------


def probe(requirement: Requirement, timeout: float) -> str:
    """Return the state of a requirement, as `omega.system.mount_health.probe` does."""
    if requirement.kind == DEVICE:
        return "" if os.path.exists(requirement.path) else ABSENT
    state = mount_health.probe(requirement.path, timeout)
    return "" if state == READ_ONLY and not requirement.writable else state


def publish(path: str, fault: Fault | None) -> None:
    """Record what the watcher knows of the requirement at a path."""
    if fault:
        files.write(_fault_file(path), json.dumps(asdict(fault)))
    else:
        files.remove(_fault_file(path))


def _fault_file(path: str) -> str:
    return f"{layout.APP_FAULTS}/{naming.digest(path)}"


def worst_fault(requirements: Iterable[Requirement], timeout: float) -> Fault | None:
    """Return a requirement's fault, preferably one that `blocks_data`. `timeout`: seconds for a mount to respond."""
    minor = None
    for requirement in requirements:
        fault = _fault(requirement, timeout)
        if fault and fault.blocks_data:
            return fault
        minor = minor or fault
    return minor


def _fault(requirement: Requirement, timeout: float) -> Fault | None:
    published: Fault | None = _read(Fault, _fault_file(requirement.path))
    if published and published.state not in (ABSENT, DAMAGED):
        return published
    state = probe(requirement, timeout)
    if published and published.state == (state or DAMAGED):  # it has more details
        return published
    is_unused_volume = requirement.volume and state == ABSENT
    return Fault.of(requirement, state) if state and not is_unused_volume else None


def faults() -> dict[str, Fault]:
    """Return the `worst_fault` of each app of this node that has one, and that of REPLICATION."""
    return {app: fault for app in registered_apps() if (fault := worst_fault(current(app), QUICK_TIMEOUT))}


def unusable_mount(version: AppVersion) -> Failure | None:
    """Return why a disk or share keeps a version from starting. Call it before touching the version's paths."""
    fault = worst_fault(mounts_of(version), mount_health.TIMEOUT)
    return Failure(fault.message, fault.hint) if fault and fault.blocks_data else None


def hanging_shares() -> list[str]:
    """Return the mount points of the node's apps' shares that do not respond."""
    shares = {
        requirement
        for app in registered_apps()
        for requirement in registered(app)
        if requirement.kind == SHARE and not requirement.volume
    }
    faults = {requirement.path: _fault(requirement, QUICK_TIMEOUT) for requirement in shares}
    # An absent share may be an automount, which blocks too.
    return [path for path, fault in faults.items() if fault and fault.state in (HANGING, ABSENT)]
