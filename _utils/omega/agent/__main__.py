"""Entry point of the agent. Old Pythons can parse it, so they print an error and not a traceback.

``python3 node.pyz FOLDER`` first unpacks the zipapp to FOLDER, where Python keeps the bytecode. Later jobs run
``python3 FOLDER``, and skip the upload and the compilation, which take seconds on a board. FOLDER is below /run: only
root can write there, and the card is not touched. A second argument names the SSH connection of an everyday command
(`omega.agent.handover`); the first may then be empty.
"""

import contextlib
import gc
import os
import sys

KEPT_VERSIONS = 3  # another workstation may be using another version at the same time
MIN_FREE_BYTES = 8 << 20  # sources and bytecode take about 2 MB


def has_space(folder: str) -> bool:
    """Return whether the file system of `folder` has room for the agent."""
    status = os.statvfs(folder)
    return status.f_bavail * status.f_frsize >= MIN_FREE_BYTES


def install(archive: str, target: str) -> None:
    """Unpack the zipapp to `target` atomically, and remove the least recently used versions. Raise OSError."""
    import shutil
    import tempfile
    import zipfile

    cache = os.path.dirname(target)
    os.makedirs(cache, exist_ok=True)
    # Hidden folders are being unpacked by concurrent jobs.
    others = [entry.path for entry in os.scandir(cache) if entry.path != target and not entry.name.startswith(".")]
    for folder in sorted(others, key=os.path.getmtime, reverse=True)[KEPT_VERSIONS - 1 :]:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(os.path.join(folder, "__main__.py"))  # first: to the launcher it marks a complete version
        shutil.rmtree(folder, ignore_errors=True)
    if not has_space(cache):
        return
    staging = tempfile.mkdtemp(prefix=".", dir=cache)
    try:
        with zipfile.ZipFile(archive) as zipapp:
            zipapp.extractall(staging)
        os.chmod(staging, 0o755)  # the launcher looks for it before it runs sudo
        os.rename(staging, target)
    finally:
        shutil.rmtree(staging, ignore_errors=True)


if sys.version_info < (3, 9):  # noqa: UP036
    import json

    cause = "Python %d.%d is too old, 3.9 is needed" % sys.version_info[:2]  # noqa: UP031
    event = {"event": "failed", "step": "start", "message": cause, "hint": "write a current system to the card"}
    print(json.dumps(event))
    sys.exit(1)

gc.disable()  # until a job begins: imports create many objects, and little garbage
os.umask(0o022)
target = sys.argv[1] if len(sys.argv) > 1 else ""
connection = sys.argv[2] if len(sys.argv) > 2 else ""
if target:
    # If /run is full, the job runs from the zipapp. If a concurrent job was faster, its folder is used.
    with contextlib.suppress(OSError):
        install(sys.path[0], target)
    if os.path.exists(os.path.join(target, "__main__.py")):
        sys.path[0] = target
if os.path.isdir(sys.path[0]):
    with contextlib.suppress(OSError):
        os.utime(sys.path[0])  # the time of its last use
    # On a full file system Python may leave truncated bytecode, which it then fails to import (cpython#126606).
    sys.dont_write_bytecode = not has_space(sys.path[0])

if connection:
    from omega.agent.handover import delegate

    code = delegate(sys.path[0], connection)
    if code is not None:
        sys.exit(code)

from omega.agent.job import main  # noqa: E402 - from the folder that was chosen above

sys.exit(main(sys.path[0], connection))
