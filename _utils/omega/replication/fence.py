"""
Kill a replicated app whose lease has ended. `main` is a process of its own under systemd's watchdog.

It needs neither the replication daemon nor dockerd, and imports little, because it is always in memory.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import glob
import json
import os
import signal
import sys
import time

from omega.apps.run import lease
from omega.board.network import interface
from omega.system import layout, sd_notify

INTERVAL = 0.5  # seconds
LOCK = "/run/rpiomega-fence.lock"  # held while `main` runs
# The OCI bundle of each running container, with config.json and init.pid (containerd, docs/ops.md). The second place is
# that of a containerd that dockerd has started itself.
BUNDLES = tuple(f"{run}/io.containerd.runtime.v2.task" for run in ("/run/containerd", "/run/docker/containerd/daemon"))
_MNT_DETACH = 2  # umount(2)


def can_fence() -> bool:
    """Return whether this node's containers are where `fence` looks for them."""
    return any(map(os.path.isdir, BUNDLES))


def is_running() -> bool:
    """Return whether a process watches the leases. Without one, no lease may be renewed."""
    try:
        with open(LOCK, "rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def is_mounted(app: str) -> bool:
    """Return whether an app's folder is a mount point."""
    return os.path.ismount(f"{layout.APP_DATA}/{app}")


def unmount(app: str) -> bool:
    """Detach an app's subvolume from its folder; return whether it was mounted. Containers keep their own mounts."""
    return not ctypes.CDLL(None).umount2(os.fsencode(f"{layout.APP_DATA}/{app}"), _MNT_DETACH)


def fence(app: str, kill_supervisor: bool = False) -> bool:
    """Keep an app's containers from starting, and kill those that run. Return whether none was left."""
    gate = f"{layout.APP_RUNTIME}/{app}/gate"
    was_open = unmount(app) or os.path.isdir(gate)
    with contextlib.suppress(OSError):  # a supervisor may be writing to it; nothing must prevent the kill
        for name in os.listdir(gate):
            os.remove(f"{gate}/{name}")
        os.rmdir(gate)
    is_done = not os.path.isdir(gate)
    for bundle in [path for folder in BUNDLES for path in glob.glob(f"{folder}/moby/*")]:
        try:
            with open(f"{bundle}/config.json", encoding="utf-8") as file:
                config = json.load(file)
        except (OSError, ValueError):  # it has ended, or has not mounted anything yet
            continue
        is_own = any(mount.get("source") == gate for mount in config["mounts"])
        # On SIGUSR1 the supervisor waits for the lease, and then starts the app again.
        is_supervisor = config["process"]["args"][-2:] == ["/usr/local/lib/rpiomega/supervisor.sh", app]
        if is_own and _signal(bundle, signal.SIGKILL):
            is_done = False
        elif is_supervisor and kill_supervisor:
            _signal(bundle, signal.SIGKILL)
        elif is_supervisor and was_open:
            _signal(bundle, signal.SIGUSR1)
    _remove_address(app)
    return is_done


def _signal(bundle: str, number: int) -> bool:
    """Send a signal to a container; return whether it may still have a process."""
    try:
        with open(f"{bundle}/init.pid", encoding="ascii") as file:
            os.kill(int(file.read()), number)
    except ProcessLookupError:  # a hung dockerd leaves the bundle, and the PID will be another process's some day
        return False
    except (OSError, ValueError):  # it is being created
        pass
    return True


def _remove_address(app: str) -> None:
    """Withdraw the app's claim (`omega.apps.address.claims`), and do not rely on that daemon."""
    with contextlib.suppress(OSError, ValueError), open(f"{layout.APP_ADDRESSES}/{app}", encoding="ascii") as claim:
        os.remove(claim.name)
        interface.remove(json.load(claim)["address"])
        os.remove(f"{layout.APP_RUNTIME}/{app}/address")


def _is_open(app: str) -> bool:
    return os.path.isdir(f"{layout.APP_RUNTIME}/{app}/gate") or is_mounted(app)


def _stop(*_: object) -> None:
    """Fence all apps, because nobody would watch their leases any more."""
    for app in lease.apps():
        lease.write(app, 0)
        fence(app)
    sys.exit()


def _reload(*_: object) -> None:
    """Run the library's current version of this module in the same process, as the unit starts it."""
    with open("/proc/self/cmdline", "rb") as file:  # `sys.orig_argv` needs Python 3.10
        command = file.read().split(b"\0")[:-1]
    os.execv(sys.executable, command)


def main() -> None:
    """Watch the leases forever. SIGHUP loads the program again without touching an app."""
    signal.signal(signal.SIGTERM, _stop)
    signal.signal(signal.SIGHUP, _reload)
    fcntl.flock(os.open(LOCK, os.O_CREAT | os.O_WRONLY, 0o600), fcntl.LOCK_EX)
    fenced = set[str]()
    while True:
        expired = {app for app in lease.apps() if not lease.is_held(app)}
        for app in filter(_is_open, expired):
            print(f"{app}: the lease has ended; killing its containers", flush=True)
            fenced.discard(app)
        fenced = {app for app in expired if app in fenced or fence(app)}
        sd_notify.ready()
        time.sleep(INTERVAL)


if __name__ == "__main__":
    main()
