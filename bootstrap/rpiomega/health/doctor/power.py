"""Findings about a board's power supply and temperature."""

from __future__ import annotations

from collections.abc import Iterator

from omega.board import throttling
from omega.health.facts.power import PowerFacts
from omega.system import limits
from rpiomega.output.finding import Finding


def decode(mask: int) -> tuple[list[str], list[str]]:
    """Return the conditions that are active now, and the others that have occurred since boot."""
    names = dict(enumerate(name.replace("_", "-") for name in throttling.CONDITIONS))
    active = [name for bit, name in names.items() if mask >> bit & 1]
    since_boot = [name for bit, name in names.items() if mask >> (bit + throttling.SINCE_BOOT_SHIFT) & 1]
    return active, [name for name in since_boot if name not in active]


def check(node: str, facts: PowerFacts) -> Iterator[Finding]:
    """Check for under-voltage, throttling and overheating."""
    mask = facts.throttled
    celsius = facts.celsius
    active, past = decode(mask)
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
