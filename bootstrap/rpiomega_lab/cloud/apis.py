"""The background process that serves a lab's stand-ins for the providers' APIs, on the loopback interface.

Its files in the lab's folder: `cloud.pid`, `cloud.log`, and `cloud.env`, which it writes when both APIs are ready.
"""

from __future__ import annotations

import contextlib
import importlib.util
import os
import shlex
import signal
import subprocess
import sys
import time
from pathlib import Path

import docker

from omega.system.polling import until
from rpiomega import paths
from rpiomega_lab import engine, folders, state
from rpiomega_lab.cloud import instances
from rpiomega_lab.engine import LabError
from rpiomega_lab.state import Lab

MODULE = "rpiomega_lab.cloud.apis"
TIMEOUT = 120  # seconds


def check_installed() -> None:
    """Raise LabError if the packages of the stand-ins are missing."""
    if not importlib.util.find_spec("moto"):
        raise LabError("the stand-in for AWS needs the package moto", "run `sh bootstrap/workstation.sh cloudlab`")


def ensure(client: docker.DockerClient, lab: Lab, pi_image: str) -> None:
    """Start the process unless it is running, and wait until the APIs are ready.

    The stand-ins keep their state in memory, so the instances of an earlier process are removed.
    """
    log = lab.folder / "cloud.log"
    if not _pid(lab):
        instances.remove_all(client, lab)
        lab.cloud_env.unlink(missing_ok=True)
        with log.open("a") as output:
            command = [sys.executable, "-P", "-m", MODULE, lab.name, pi_image]
            environment = os.environ | {"RPIOMEGA_LAB_DIR": str(state.ROOT)}
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=environment, start_new_session=True
            )
        _pid_file(lab).write_text(f"{process.pid}\n")
        until(lambda: lab.cloud_env.exists() or process.poll() is not None, TIMEOUT, "the providers' stand-ins")
    if not lab.cloud_env.exists():
        raise LabError("the providers' stand-ins did not start", f"see {log}")


def stop(lab: Lab) -> None:
    """Stop the process if it is running, and remove the instances' addresses from rpiomega's cache."""
    if pid := _pid(lab):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
        until(lambda: not _pid(lab), TIMEOUT, f"process {pid} to exit", pause=0.05)
    if _pid_file(lab).exists():  # otherwise the cache belongs to a real cluster of this name
        (paths.cache() / "cloud" / f"{lab.name}.json").unlink(missing_ok=True)


def environment(lab: Lab) -> dict[str, str]:
    """Return the variables that direct rpiomega to the lab's stand-ins; none for a lab without `cloud`."""
    if not lab.cloud:
        return {}
    assignments = [word.partition("=") for word in shlex.split(lab.cloud_env.read_text()) if word != "export"]
    return {name: value for name, _, value in assignments}


def serve(lab: Lab, pi_image: str) -> None:
    """Serve both APIs until the lab's folder is removed."""
    from rpiomega_lab.cloud import ec2, gce  # only this process needs the extra `cloudlab`

    backend = instances.VirtualPis(engine.connect(), lab, pi_image)
    credentials = lab.folder / "credentials"
    credentials.mkdir(exist_ok=True)
    with contextlib.closing(ec2.serve(backend)) as aws, contextlib.closing(gce.serve(backend)) as gcp:
        variables = aws.environment(credentials) | gcp.environment(credentials)
        with folders.atomic_file(lab.cloud_env) as new:
            new.write_text("".join(f"export {name}={shlex.quote(value)}\n" for name, value in variables.items()))
        while lab.folder.exists():
            time.sleep(5)


def _pid_file(lab: Lab) -> Path:
    return lab.folder / "cloud.pid"


def _pid(lab: Lab) -> int:
    """Return the ID of the lab's process; 0 if it has exited, even if another process now has that ID."""
    try:
        pid = int(_pid_file(lab).read_text())
        arguments = Path(f"/proc/{pid}/cmdline").read_text(errors="replace").split("\0")
    except (OSError, ValueError):
        return 0
    return pid if arguments[3:5] == [MODULE, lab.name] else 0


if __name__ == "__main__":
    serve(state.existing(sys.argv[1]), sys.argv[2])
