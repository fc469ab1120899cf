"""Runs on a node, as root: prints {unit or container: [CPU seconds, bytes written]} as JSON. Standard library only."""

import contextlib
import json
import re
import subprocess
from pathlib import Path

CGROUPS = Path("/sys/fs/cgroup")


def cpu_seconds(cgroup):
    """Return the CPU time of a cgroup and its children, including processes that have ended."""
    return int(re.search(r"usage_usec (\d+)", (cgroup / "cpu.stat").read_text())[1]) / 1e6


def bytes_written(cgroup):
    """Return what the processes of a cgroup, and their former children, have sent to storage (proc_pid_io(5))."""
    total = 0
    for members in cgroup.rglob("cgroup.procs"):
        for pid in members.read_text().split():
            with contextlib.suppress(OSError):  # it has ended
                counters = dict(map(str.split, Path(f"/proc/{pid}/io").read_text().splitlines()))
                total += int(counters["write_bytes:"]) - int(counters["cancelled_write_bytes:"])
    return total


def container_names():
    """Return {name of the cgroup: name of the container}."""
    listed = subprocess.check_output(["docker", "ps", "--no-trunc", "--format", "{{.ID}} {{.Names}}"], text=True)
    return {f"docker-{container_id}.scope": name for container_id, name in map(str.split, listed.splitlines())}


def main():
    """Print the counters. A job that has ended has no cgroup, so the whole node's CPU time is printed too."""
    names = container_names()
    counters = {"node": [cpu_seconds(CGROUPS), 0]}
    for cgroup in [CGROUPS / "init.scope", *CGROUPS.glob("system.slice/*.*/")]:
        with contextlib.suppress(OSError):
            counters[names.get(cgroup.name, cgroup.name)] = [cpu_seconds(cgroup), bytes_written(cgroup)]
    print(json.dumps(counters))


if __name__ == "__main__":
    main()
