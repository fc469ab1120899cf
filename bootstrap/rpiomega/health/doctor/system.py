"""Findings about a board's kernel, architecture, memory, clock, software and power supply."""

from __future__ import annotations

from collections.abc import Iterator

from omega.board import throttling
from omega.board.salt import salt_config
from omega.cluster import damage
from omega.health.facts.model import BootFacts, NodeFacts
from omega.health.facts.power import PowerFacts
from omega.system import limits
from rpiomega.output.finding import Finding
from rpiomega.site import Site, SiteNode
from rpiomega.site.monitoring import MONITORING_MASTER_MEMORY_MB

# A board reports less than its nominal size, about 900 MB for 1 GB, so the limits lie between the sizes that are sold.
MANAGER_MEMORY_MB = 750


def memory_cgroup(node: str, facts: NodeFacts) -> Iterator[Finding]:
    """Check that the running kernel has the memory cgroup."""
    if facts.boot.memory_cgroup:
        return
    message = "the memory cgroup is disabled, so Docker cannot limit memory"
    if facts.container:
        yield Finding(node, "memory-cgroup", "note", message, "nothing to do: the container's host controls it")
    else:
        yield Finding(node, "memory-cgroup", "error", message, f"rpiomega bootstrap --reboot {node}")


def userland(node: str, facts: BootFacts) -> Iterator[Finding]:
    """Check that the operating system is 64-bit."""
    if facts.userland not in ("armhf", "armel", "i386"):
        return
    impact = "Docker's packages for it end with release 28, and Salt has none"
    if facts.machine in ("aarch64", "x86_64"):
        message = f"32-bit system ({facts.userland}) on a 64-bit kernel ({facts.machine}): {impact}"
        hint = "write a 64-bit image, such as Raspberry Pi OS Lite, to the SD card: `rpiomega help boards`"
        yield Finding(node, "userland", "warning", message, hint)
    else:
        hint = "set `docker: {source: distribution}` in the site file; Salt is installed with pip"
        yield Finding(node, "userland", "note", f"32-bit board ({facts.machine}): {impact}", hint)


def memory(node: SiteNode, total_mb: int, site: Site) -> Iterator[Finding]:
    """Check that a board has enough memory for its roles. The usage is that in docs/explanation/benchmarks.md."""
    is_master = node.name == site.master.name
    if total_mb < MANAGER_MEMORY_MB and (is_master or "manager" in node.roles):
        role, usage = ("the master", 550) if is_master else ("a manager", 300)
        message = f"{total_mb} MB of memory is low for {role}: Salt, Consul and Docker use about {usage} MB"
        hint = "use a board with 1 GB or more" + ("" if is_master else f", or give {node.name} the role worker")
        hint += f"; `rpiomega top {node.name}` shows what uses the memory"
        yield Finding(node.name, "memory", "warning", message, hint)
    # The owner of a single board has no other node for monitoring.
    is_both = is_master and node.name == site.monitoring_node
    if is_both and total_mb < MONITORING_MASTER_MEMORY_MB and len(site.home_nodes) > 1:
        message = f"{total_mb} MB of memory is low for both the master and monitoring, which use about 680 MB"
        hint = "set monitoring.node in the site file to another node, then run `rpiomega apply`"
        yield Finding(node.name, "monitoring-memory", "warning", message, hint)


def clock(node: str, facts: NodeFacts) -> Iterator[Finding]:
    """Check that the clock is correct and synchronised. Certificates and tokens depend on it."""
    offset = facts.clock.offset
    synchronised = facts.clock.synchronised
    if abs(offset) > limits.CLOCK_OFFSET_WARNING:
        severity = "error" if abs(offset) > limits.CLOCK_OFFSET_ERROR else "warning"
        hint = f"rpiomega bootstrap {node} (sets the clock)"
        if synchronised:
            hint = "the node is synchronised, so the workstation's clock is probably wrong"
        message = f"the clock differs from the workstation's by {offset:+.0f} s"
        yield Finding(node, "clock-offset", severity, message, hint)
    if not (synchronised or facts.container):
        hint = f"on {node}: timedatectl timesync-status; if no server answers, allow 123/udp out, or set time.servers"
        yield Finding(node, "clock-sync", "warning", "the clock is not synchronised", hint)


def software(node: str, facts: NodeFacts) -> Iterator[Finding]:
    """Check that Docker and the minion run if they are installed, and that no other orchestrator is installed."""
    for unit in ("docker", "salt-minion"):
        if facts.services.get(unit, True):
            continue
        hint = f"on {node}: sudo systemctl start {unit}; if that fails: sudo journalctl -u {unit} -n 30"
        if unit == "docker" and facts.damage:
            hint = damage.HINT
        yield Finding(node, unit, "error", f"{unit} is not running", hint)
    for program in facts.conflicting_software:
        message = f"{program} is installed, and competes for ports, iptables rules and containers"
        yield Finding(node, "conflict", "warning", message, f"uninstall {program}, or use a fresh SD card")


def master_settings(node: str, facts: NodeFacts) -> Iterator[Finding]:
    """Check that no leftover setting makes the Salt master trust its minions."""
    if facts.unsafe_master_settings:
        yield Finding(node, "master-config", "error", *salt_config.describe_unsafe(facts.unsafe_master_settings))


def power(node: str, facts: PowerFacts) -> Iterator[Finding]:
    """Check for under-voltage, throttling and overheating."""
    mask = facts.throttled
    celsius = facts.celsius
    active, past = throttling_conditions(mask)
    for conditions, when, severity in ((active, "now", "error"), (past, "since boot", "warning")):
        if not conditions:
            continue
        message = f"{when}: {', '.join(conditions)} (0x{mask:x})"
        hint = "the likely cause is heat: `vcgencmd measure_temp` shows the temperature"
        if "under-voltage" in conditions:
            message += "; a weak power supply can corrupt the SD card"
            hint = "use the official power supply (Pi 4: 5 V 3 A, Pi 5: 5 V 5 A) and a short, thick cable"
        yield Finding(node, "throttled", severity, message, hint)
    if celsius is not None and celsius > limits.CELSIUS:
        message = f"the board is at {celsius:.0f} degrees Celsius; a Pi is throttled above {limits.CELSIUS}"
        yield Finding(node, "temperature", "warning", message, "add a heat sink or a fan, or improve the airflow")


def throttling_conditions(mask: int) -> tuple[list[str], list[str]]:
    """Return the conditions that are active now, and the others that have occurred since boot."""
    names = dict(enumerate(name.replace("_", "-") for name in throttling.CONDITIONS))
    active = [name for bit, name in names.items() if mask >> bit & 1]
    since_boot = [name for bit, name in names.items() if mask >> (bit + throttling.SINCE_BOOT_SHIFT) & 1]
    return active, [name for name in since_boot if name not in active]
