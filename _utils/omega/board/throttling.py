"""
Whether a Raspberry Pi is throttled, as a bit mask, for the metrics and for `rpiomega doctor`.

See `vcgencmd get_throttled` in raspberrypi.com/documentation/computers/os.html.
"""

from __future__ import annotations

from pathlib import Path

CONDITIONS = ("under_voltage", "frequency_capped", "throttled", "soft_temperature_limit")  # bits 0 to 3
SINCE_BOOT_SHIFT = 16  # bits 16 to 19: the same conditions have occurred since boot


def under_voltage_alarm(sysfs: Path) -> int | None:
    """Return bit 0 from the kernel's driver, for a board without vcgencmd; None without that driver."""
    for alarm in sysfs.glob("class/hwmon/*/in0_lcrit_alarm"):
        if alarm.with_name("name").read_text().strip() == "rpi_volt":
            return int(alarm.read_text())
    return None
