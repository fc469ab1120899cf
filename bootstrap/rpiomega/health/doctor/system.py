"""Findings about one board: boot configuration, architecture, memory, clock and storage."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from rpiomega.health.finding import Finding
from rpiomega.node.kernel_line import FLAGS
from rpiomega.site import Node

CLOCK_OFFSET_WARNING, CLOCK_OFFSET_ERROR = 5.0, 3600.0  # seconds
FREE_MB_WARNING, FREE_MB_ERROR, BOOT_FREE_MB_WARNING = 2000, 1000, 20
FREE_INODES_ERROR = 5  # percent
# Milliseconds for a small synchronous write. Good SD cards have a median of 3 to 30.
MEDIAN_WRITE_WARNING, MEDIAN_WRITE_ERROR, SLOWEST_WRITE_WARNING = 100.0, 500.0, 2000.0
MANAGER_MEMORY_MB = 900


def cmdline(node: str, facts: dict[str, Any]) -> Iterator[Finding]:
    """Check that the first line of cmdline.txt names a root file system. The firmware ignores all other lines."""
    file, problem = facts["boot"]["cmdline"], facts["boot"].get("problem")
    if problem:
        cause, hint = problem
        yield Finding(node, "cmdline", "error", f"the board may not boot again: {cause}", hint)
    if not file:
        return
    if not file["root"] and not problem:
        message = f"the board will not boot again: the first line of {file['path']} has no root="
        hint = "add `root=PARTUUID=...` to the first line; `findmnt -no PARTUUID /` shows the value"
        yield Finding(node, "cmdline", "error", message, hint)
    if ignored := file.get("ignored"):
        message = f"the firmware reads only the first line of {file['path']}, and ignores: {ignored[0][:60]}"
        hint = f"on {node}: move the parameters that you need to the first line, and comment out the others with `#`"
        yield Finding(node, "cmdline", "warning", message, hint)


def memory_cgroup(node: str, facts: dict[str, Any]) -> Iterator[Finding]:
    """Check that the memory cgroup is enabled in the running kernel, not only on its command line."""
    boot, flags = facts["boot"], " ".join(FLAGS)
    if boot["memory_cgroup"]:
        return
    message = "the memory cgroup is disabled, so Docker cannot limit memory"
    reboot = f"rpiomega bootstrap --reboot {node}"
    if boot["container"]:
        yield Finding(node, "memory-cgroup", "note", message, "nothing to do: the container's host controls it")
    elif boot["reboot"] and not boot["flags_missing"]:
        yield Finding(node, "memory-cgroup", "error", f"{message}: {boot['reboot']}", reboot)
    elif boot["cmdline"] or boot["flags_missing"]:
        fix = "cmdline" if boot["flags_missing"] else ""
        yield Finding(node, "memory-cgroup", "error", message, f"{reboot} (adds {flags})", fix=fix)
    else:
        message += f"; rpiomega does not know the boot file of {boot['model'] or 'this board'}"
        yield Finding(node, "memory-cgroup", "error", message, f"add `{flags}` to the kernel command line, then reboot")


def userland(node: str, facts: dict[str, Any]) -> Iterator[Finding]:
    """Check that the operating system is 64-bit."""
    boot = facts["boot"]
    if boot["bits"] != 32 and boot["userland"] not in ("armhf", "armel", "i386"):
        return
    impact = "Docker's packages for it end with release 28, and Salt has none"
    if boot["machine"] in ("aarch64", "x86_64"):
        message = f"32-bit system ({boot['userland'] or 'unknown'}) on a 64-bit kernel ({boot['machine']}): {impact}"
        hint = "write the 64-bit image to the SD card; `rpiomega firstboot NAME -o DIR` prepares it"
        yield Finding(node, "userland", "warning", message, hint)
    else:
        hint = "set `docker: {source: distribution}` in the site file; Salt is installed with pip"
        yield Finding(node, "userland", "note", f"32-bit board ({boot['machine']}): {impact}", hint)


def memory(node: Node, facts: dict[str, Any]) -> Iterator[Finding]:
    """Check that a manager or the master has enough memory for Salt, Consul and Docker."""
    total = facts["boot"]["memory_mb"]
    if not 0 < total < MANAGER_MEMORY_MB:
        return
    usage = "Salt, Consul and Docker use about 400 MB"
    if "manager" in node.roles:
        hint = f"give {node.name} the role worker in the site file, or use a larger board"
        yield Finding(node.name, "memory", "warning", f"{total} MB of memory is low for a manager: {usage}", hint)
    elif "master" in node.roles:
        hint = "use a larger board, or make another node the master: `rpiomega move-master`"
        yield Finding(node.name, "memory", "warning", f"{total} MB of memory is low for the master: {usage}", hint)


def clock(node: str, facts: dict[str, Any]) -> Iterator[Finding]:
    """Check that the clock is correct and synchronised. Certificates and tokens depend on it."""
    state, in_container = facts["clock"], facts["boot"]["container"]
    if abs(state["offset"]) > CLOCK_OFFSET_WARNING:
        yield _clock_offset(node, state, in_container)
    if not (in_container or state["synchronised"]):
        yield _clock_sync(node, state)


def _clock_offset(node: str, state: dict[str, Any], in_container: bool) -> Finding:
    severity = "error" if abs(state["offset"]) > CLOCK_OFFSET_ERROR else "warning"
    message = f"the clock differs from the workstation's by {state['offset']:+.0f} s"
    if state["synchronised"]:
        hint = "check the workstation's clock: timedatectl"
        return Finding(node, "clock-offset", severity, f"{message}, although it is synchronised", hint)
    if in_container:
        return Finding(node, "clock-offset", severity, message, "set the clock of the container's host")
    return Finding(node, "clock-offset", severity, message, f"rpiomega doctor {node} --fix", fix="clock")


def _clock_sync(node: str, state: dict[str, Any]) -> Finding:
    if state["can"] and not state["on"]:
        hint = "sudo timedatectl set-ntp true"
        return Finding(node, "clock-sync", "warning", "time synchronisation is disabled", hint, fix="clock")
    if not state["server"]:
        errors = "; ".join(f"{server}: {error}" for server, error in state["refused"].items()) or "none configured"
        hint = "allow outgoing UDP port 123, or set `NTP=` in /etc/systemd/timesyncd.conf to a local server"
        return Finding(node, "clock-sync", "warning", f"no time server is reachable ({errors})", hint)
    message = f"the clock is not synchronised yet, although {state['server']} is reachable"
    return Finding(node, "clock-sync", "note", message, "wait a minute, then `systemctl status systemd-timesyncd`")


def storage(node: str, facts: dict[str, Any]) -> Iterator[Finding]:
    """Check that the file systems are writable and have space, and that writes are fast enough."""
    yield from file_systems(node, facts["storage"]["file_systems"])
    yield from _latency(node, facts["latency"])


def file_systems(node: str, by_path: dict[str, Any]) -> Iterator[Finding]:
    """Yield a finding for each file system that is read-only, or low on space or inodes."""
    for path, state in by_path.items():
        if state["read_only"]:
            yield Finding(node, "read-only", "error", f"{path} is read-only", _read_only_hint(node, path))
        yield from _space(node, path, state)
        if state["inodes"] is not None and state["inodes"] < FREE_INODES_ERROR:
            message = f"only {state['inodes']} % of the inodes on {path} are free"
            yield Finding(node, "inodes", "error", message, f"on {node}: sudo du --inodes -xd3 {path} | sort -n | tail")


def _read_only_hint(node: str, path: str) -> str:
    """Return how to repair a file system. The kernel remounts it read-only after errors."""
    if path.startswith("/boot"):
        return f"on {node}: sudo umount {path} && sudo fsck.vfat -a $(findmnt -nso SOURCE {path}) && sudo mount {path}"
    return f"on {node}: sudo dmesg | grep -iE 'mmc|ext4|I/O error'; then check or replace the SD card"


def _space(node: str, path: str, state: dict[str, Any]) -> Iterator[Finding]:
    message = f"only {state['free_mb']} of {state['total_mb']} MB free on {path}"
    if path.startswith("/boot"):
        if state["free_mb"] < BOOT_FREE_MB_WARNING:
            hint = f"ls -la {path}; then remove the files that belong to neither the firmware nor the kernel"
            yield Finding(node, "space", "warning", f"{message}: a kernel update will not fit", hint)
    elif state["free_mb"] < FREE_MB_WARNING:
        hint = (
            f"sudo apt-get clean; to delete unused images, on the master: sudo salt {node} docker_engine.prune_images "
            f"days=0; `rpiomega bootstrap {node} --dry-run` shows whether the root file system can grow"
        )
        yield Finding(node, "space", "error" if state["free_mb"] < FREE_MB_ERROR else "warning", message, hint)


def _latency(node: str, writes: dict[str, Any]) -> Iterator[Finding]:
    if "error" in writes:
        message = f"cannot write to /var/tmp: {writes['error']}"
        yield Finding(node, "latency", "error", message, "df -h; sudo dmesg | tail")
        return
    median, slowest = writes["median_ms"], writes["worst_ms"]
    if median > MEDIAN_WRITE_WARNING or slowest > SLOWEST_WRITE_WARNING:
        message = (
            f"writes are slow (median {median:.0f} ms, slowest {slowest:.0f} ms); Swarm and Consul may lose leaders"
        )
        hint = "use a class A2 SD card or a USB SSD; `sudo iotop -o` shows what is writing"
        yield Finding(node, "latency", "error" if median > MEDIAN_WRITE_ERROR else "warning", message, hint)
