"""
Removes the sealed copies of this node when their time is up, and the leftovers of a crash or a power cut.

A path unit of salt/apps runs this module while `layout.SEALED_COPIES` is not empty, and so also after a boot.
"""

from __future__ import annotations

import os
import time

from omega.apps.run import runtime
from omega.apps.run.runtime import App
from omega.apps.sealed import copies, resources
from omega.system import dockerd, events, files
from omega.system.errors import Failure

POLL_INTERVAL = 5  # seconds


def remove_if_due(copy: App, now: float) -> None:
    """Remove a copy that has expired at the Unix time `now`, has lost its app, or endangers the disk. Raise Failure."""
    is_disk_full = files.free_bytes(copy.folder) < resources.SPACE_RESERVE
    if is_disk_full and copy.containers():
        copies.remove_containers(copy)  # without the lock, which a copy holds while it converts its data
        events.record(f"The sealed copy {copy.name} was removed: the disk is almost full", "warning")
    with copy.locked(wait=False):
        term = copies.read_term(copy.name)
        if is_disk_full or not term or now >= term.expires or not App(term.app).installed():
            copies.remove(copy)


def main() -> None:
    """Run until no copy is left."""
    reported = set()
    while copies.names():
        time.sleep(POLL_INTERVAL)
        for copy in map(App, copies.names()):
            # A request would start a dockerd that was stopped on purpose. A disk may be mounted late.
            if not os.path.exists(dockerd.PID_FILE) or runtime.absent_disk(copy.folder):
                continue
            try:
                remove_if_due(copy, time.time())
            except (Failure, OSError) as error:
                if str(error) not in reported:
                    reported.add(str(error))
                    print(f"{copy.name} is not removed yet: {error}", flush=True)


if __name__ == "__main__":
    main()
