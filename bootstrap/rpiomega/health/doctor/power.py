"""Findings about a board's power supply and temperature.

The Raspberry Pi firmware reports throttling as a bit mask: see `vcgencmd get_throttled` in
raspberrypi.com/documentation/computers/os.html.
"""

from __future__ import annotations

from collections.abc import Iterator

from rpiomega.health.finding import Finding
from rpiomega.node.doctor.system import PowerFacts

CONDITIONS = {0: "under-voltage", 1: "CPU frequency capped", 2: "throttled", 3: "soft temperature limit"}
SINCE_BOOT_SHIFT = 16  # bits 16 to 19: the same conditions have occurred since boot
THROTTLE_CELSIUS = 80.0


def decode(mask: int) -> tuple[list[str], list[str]]:
    """Return the conditions that are active now, and the others that have occurred since boot."""
    active = [name for bit, name in CONDITIONS.items() if mask >> bit & 1]
    past = [name for bit, name in CONDITIONS.items() if mask >> (bit + SINCE_BOOT_SHIFT) & 1 and name not in active]
    return active, past


def check(node: str, facts: PowerFacts) -> Iterator[Finding]:
    """Check for under-voltage, throttling and overheating."""
    mask = facts.throttled
    celsius = facts.celsius
    active, past = decode(mask)
    for conditions, when, severity in ((active, "now", "error"), (past, "since boot", "warning")):
        if not conditions:
            continue
        message = f"{when}: {', '.join(conditions)} (0x{mask:x})"
        hint = "cool the board; `vcgencmd measure_temp` shows the temperature"
        if "under-voltage" in conditions:
            message += "; a weak power supply can corrupt the SD card"
            hint = "use the official power supply (Pi 4: 5 V 3 A, Pi 5: 5 V 5 A) and a short, thick cable"
        yield Finding(node, "throttled", severity, message, hint)
    if celsius is not None and celsius >= THROTTLE_CELSIUS:
        message = f"the CPU is at {celsius:.0f} degrees Celsius; it is throttled from {THROTTLE_CELSIUS:.0f}"
        yield Finding(node, "temperature", "warning", message, "add a heat sink or a fan, or improve the airflow")
