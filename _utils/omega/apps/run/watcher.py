"""
Keeps checking the `requirements` of this node's apps: stops an app whose disk has failed, and mounts the disk again.

systemd runs this module while any app has requirements (salt/apps/requirements.sls). A supervisor could not mount
anything, and does not even start without the disk of its folder. Each requirement has a thread, so that a share that
hangs delays no other.
"""

from __future__ import annotations

import contextlib
import logging
import os
import select
import threading
import time
from dataclasses import replace

from omega.apps.model import mounts as app_mounts
from omega.apps.model import naming
from omega.apps.run import docker_api, remount, requirements, start_failure
from omega.apps.run.remount import MountError
from omega.apps.run.requirements import DEVICE, DISK, Fault, Requirement
from omega.apps.run.runtime import App
from omega.system import dockerd, events, files, layout, mount_health, mounts
from omega.system.errors import Failure
from omega.system.mount_health import ABSENT, HANGING
from omega.system.service_data import within

INTERVAL = 10.0  # seconds between two checks
MAX_RETRY_INTERVAL = 60.0  # between two attempts to mount
# A disk that fails again within so many seconds waits longer each time, until its replicated apps fail over.
PROBATION = 600.0
FSCK_RETRY_INTERVAL = 3600.0  # each attempt reads much of a disk that may be dying
log = logging.getLogger(__name__)


class Watch:
    """The disk, share or device at a path, with all apps that need it."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._device = mount_health.DeviceProbe(path)
        self._identity = ""  # of the mount or device file that the containers have
        self._fault: Fault | None = None
        self._mount_error = ""
        self._retry_at = 0.0
        self._retry_interval = INTERVAL / 2

    def run(self) -> None:
        """Check the requirement for as long as an app has it."""
        last_error = ""
        with open("/proc/self/mounts", "rb") as table:
            while users := users_of(self.path):
                try:
                    self.check(users)
                except (Failure, OSError) as error:
                    if str(error) != last_error:
                        last_error = str(error)
                        log.error("%s: %s", self.path, error)
                # An unmount ends this wait (proc_pid_mounts(5)), so the gates close before Docker can restart a
                # crashed container on the bare mount point.
                select.select([], [], [table], INTERVAL)
        requirements.publish(self.path, None)

    def check(self, users: dict[str, Requirement]) -> None:
        """Probe {app: its requirement} once, and take the next steps to recover. Raise Failure or OSError."""
        requirement = max(users.values(), key=lambda requirement: requirement.writable)
        apps = [App(name, time.sleep) for name in users]
        state = requirements.probe(requirement, mount_health.TIMEOUT)
        if requirement.volume and state == ABSENT:
            self._check_unmounted_volume(requirement, apps)
            return
        if requirement.kind == DISK and not state:
            state = self._device.probe(mount_health.TIMEOUT)
        fault = self._describe(requirement, state) if state else None

        # A mount that hangs continues without a loss when its server is back. An app may be useful without its device.
        has_failed = fault is not None and fault.blocks_data and state != HANGING
        was_replaced = not has_failed and self._was_replaced(requirement)
        if has_failed or was_replaced:
            for app in apps:
                interrupt(app)
        self._report(requirement, fault)

        for app in apps:
            restart_if_interrupted(app)
        if has_failed:
            self._identity = ""
            self._repair_if_due(requirement, state, apps)
        elif was_replaced:
            self._release(apps)

    def _was_replaced(self, requirement: Requirement) -> bool:
        """Return whether the path has led to another mount or device before. A container keeps the one it got."""
        before = self._identity
        if requirement.kind == DEVICE:
            with contextlib.suppress(FileNotFoundError):
                status = os.stat(self.path)
                self._identity = f"{status.st_rdev} {status.st_ino}"
        elif not requirement.volume:
            self._identity = mounts.device_number(self.path)
        return before not in ("", self._identity)

    def _describe(self, requirement: Requirement, state: str) -> Fault:
        fault = Fault.of(requirement, state)
        if self._mount_error:
            return replace(fault, message=f"{fault.message} ({self._mount_error})")
        return fault

    def _report(self, requirement: Requirement, fault: Fault | None) -> None:
        requirements.publish(self.path, fault)
        if fault and fault != self._fault:
            log.warning("%s", fault.message)
        if fault and not self._fault:
            events.record(f"{', '.join(users_of(self.path))}: {fault.message}", "error")
        if self._fault and not fault:
            log.info("%s is back", requirement)
            events.record(f"{', '.join(users_of(self.path))}: {requirement} is back")
            self._mount_error = ""
            self._retry_at = min(self._retry_at, time.monotonic() + INTERVAL)
        self._fault = fault

    def _repair_if_due(self, requirement: Requirement, state: str, apps: list[App]) -> None:
        """Mount a disk or share again. Docker does that for a volume, when the supervisor starts the app."""
        # The owner may have stopped the apps while this thread waited for their locks.
        if requirement.volume or time.monotonic() < self._retry_at or not users_of(self.path):
            return
        if time.monotonic() > self._retry_at + PROBATION:
            self._retry_interval = INTERVAL / 2
        delay = self._retry_interval
        self._retry_interval = min(2 * delay, MAX_RETRY_INTERVAL)
        try:
            if state != ABSENT:
                self._detach()
            self._release(apps)
            # Not right after detaching: until the kernel has dropped the failed file system, a mount would reuse it.
            if state == ABSENT:
                self._mount()
            self._mount_error = ""
        except MountError as error:
            self._mount_error = error.message
            delay = {"unplugged": 0.0, "damaged": FSCK_RETRY_INTERVAL}.get(error.kind, delay)
        finally:
            self._retry_at = time.monotonic() + delay

    def _detach(self) -> None:
        if self.path not in mounts.expected():
            raise MountError("failed", "it is not in /etc/fstab, so mount it again yourself")
        if any(within(directory, self.path) for directory in app_mounts.docker_directories()):
            raise MountError("failed", "Docker's own data is on it, so reboot the node")
        remount.detach(self.path)
        remount.remove_mount_point(self.path)

    def _release(self, apps: list[App]) -> None:
        """End the last uses of a lost file system: by the pool, and by a waiting supervisor, which has the folder."""
        if not within(app_mounts.real_path(layout.APP_DATA, unread=[self.path]), self.path):
            return
        _unmount_pool()
        for app in apps:
            if os.path.exists(app.error_file):
                _signal_supervisor(app, "KILL")  # Swarm starts another when the folder is back

    def _mount(self) -> None:
        if self.path in mounts.known("1"):  # an automount, which each probe triggers
            return
        was_removed = not os.path.isdir(self.path)
        try:
            remount.mount(self.path)
        except MountError:
            if was_removed:
                remount.remove_mount_point(self.path)
            raise

    def _check_unmounted_volume(self, requirement: Requirement, apps: list[App]) -> None:
        """Docker mounts a volume only while a container uses it, and gives up a restart at which that fails."""
        fault = None
        for app in apps:
            failure = start_failure.read(app.name)
            if failure and failure.kind == "volume":  # its supervisor keeps trying
                fault = Fault(requirement.kind, ABSENT, failure.message, failure.hint)
            elif self._fault and (app.is_locked() or not os.path.isdir(naming.gate_of(app.name))):
                fault = fault or Fault.of(requirement, ABSENT)  # until its next start has shown otherwise
            elif not failure and _has_lost_a_volume(app):
                interrupt(app)
            restart_if_interrupted(app)
        self._report(requirement, fault)


def users_of(path: str) -> dict[str, Requirement]:
    """Return {app: its requirement} of the apps that need the mount or device at a path now."""
    return {
        app: requirement
        for app in requirements.registered_apps()
        for requirement in requirements.current(app)
        if requirement.path == path
    }


def interrupt(app: App) -> None:
    """Close an app's gate at once, without its lock. The renamed gate records that the app must be restarted."""
    gate = naming.gate_of(app.name)
    if os.path.isdir(gate):
        with contextlib.suppress(FileNotFoundError):  # the thread of another requirement was faster
            os.rename(gate, f"{gate}{naming.INTERRUPTED}{time.monotonic_ns()}")


def restart_if_interrupted(app: App) -> None:
    """Stop an interrupted app, and have its supervisor start it as soon as that is possible. Raise Failure."""
    # A request to Docker's socket would start a dockerd that was stopped on purpose.
    if not app.interruptions() or not dockerd.is_running():
        return
    with app.locked():
        interruptions = app.interruptions()  # none if a command has stopped the app meanwhile, as for a move
        version = app.installed()
        if interruptions and version:
            log.warning("%s: stopping its containers", app.name)
            app.stop(version, list(version.services))
            _signal_supervisor(app, "USR1")  # see salt/apps/files/supervisor.sh
        for path in interruptions:
            files.remove_tree(path)


def _signal_supervisor(app: App, signal: str) -> None:
    if not dockerd.is_running():
        return
    for container in docker_api.supervisors(app.name):
        if container["State"] == "running":
            docker_api.engine("POST", f"/containers/{container['Id']}/kill?signal={signal}")


def _has_lost_a_volume(app: App) -> bool:
    version = app.installed()
    if not version or app.is_locked() or not dockerd.is_running():
        return False
    return any(state.error.startswith(requirements.VOLUME_FAILURE) for state in app.service_states(version).values())


def _unmount_pool() -> None:
    """Unmount a pool whose image is on a lost mount, with the apps' folders. Its daemon mounts them again."""
    if device := mounts.device_number(layout.POOL):
        folders = [point for point in mounts.known("1") if mounts.device_number(point) == device]
        for point in folders:
            remount.detach(point)


def main() -> None:
    """Run until no app has requirements."""
    logging.basicConfig(format="%(message)s", level=logging.INFO)
    threads: dict[str, threading.Thread] = {}
    while apps := requirements.registered_apps():
        for path in {requirement.path for app in apps for requirement in requirements.current(app)}:
            if path not in threads or not threads[path].is_alive():
                threads[path] = threading.Thread(target=Watch(path).run, daemon=True)
                threads[path].start()
        time.sleep(INTERVAL / 5)


if __name__ == "__main__":
    main()
