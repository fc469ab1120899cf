"""
Upgrade the system packages, except those that the states manage (Docker, containerd, runc, Salt) or the site holds.

The state `upgrades` lists the exceptions in the node's apt configuration. They are pinned for a single run of apt, so
an interrupted upgrade leaves no hold behind. A version with a negative priority is never installed
(apt_preferences(5)).
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable

from omega.system import apt, files

PINS_FILE = "/run/rpiomega/upgrade/pins"
PREFERENCES_FILE = "/etc/apt/preferences"
REBOOT_REQUIRED_FILE = "/run/reboot-required"
BLACKLIST = "Unattended-Upgrade::Package-Blacklist::"
# The old version of these packages keeps running until a reboot. Those of Debian and Ubuntu create
# REBOOT_REQUIRED_FILE (/usr/share/update-notifier/notify-reboot-required), but those of Raspberry Pi OS do not.
NEEDS_REBOOT = re.compile(r"linux-image-|linux-modules-|raspberrypi-(kernel|bootloader)|raspi-firmware|libc6$|dbus$")


def pending() -> dict[str, str]:
    """Update the package lists; return ``{name: "old -> new"}`` of the packages that apt would upgrade or install.

    :raises omega.system.apt.AptError: a repository is unreachable, or apt cannot resolve the dependencies
    """
    apt.must_update()
    return parse_simulation(_upgrade(simulate=True))


def parse_simulation(output: str) -> dict[str, str]:
    """Return ``{name: "old -> new"}`` from the output of `apt-get --simulate`."""
    rows = re.findall(r"^Inst (\S+) (?:\[(\S+)\] )?\((\S+)", output, re.MULTILINE)
    return {name: f"{old or 'none'} -> {new}" for name, old, new in rows}


def install() -> None:
    """Upgrade the system packages.

    :raises omega.system.apt.AptError: apt failed
    """
    _upgrade(simulate=False)


def reboot_reason(packages: Iterable[str]) -> str:
    """Return why this node must reboot after these packages are upgraded, or "" if it need not."""
    if names := sorted(name for name in packages if NEEDS_REBOOT.match(name)):
        return f"required by {', '.join(names[:3])}"
    return "required by an earlier update" if os.path.exists(REBOOT_REQUIRED_FILE) else ""


def pins(patterns: list[str], preferences: str = "") -> str:
    """Return apt preferences that keep packages at their installed versions.

    :param patterns: regular expressions for the beginning of a package name, as unattended-upgrades reads them
    :param preferences: the node's own preferences, which are kept
    """
    stanzas = [preferences.rstrip("\n") + "\n"] if preferences.strip() else []
    stanzas += [f"Package: /^{pattern}/\nPin: release *\nPin-Priority: -1\n" for pattern in patterns]
    return "\n".join(stanzas)


def _upgrade(simulate: bool) -> str:
    """Run `apt-get upgrade` without the excluded packages; return its output."""
    excluded = [
        line.partition(" ")[2].strip('";')
        for line in apt.run("apt-config", "dump").stdout.splitlines()
        if line.startswith(BLACKLIST)
    ]
    if not excluded:
        cause = "apt's configuration does not list the packages that the states manage"
        raise apt.AptError(cause, "apply the state `upgrades` to this node")
    os.makedirs(os.path.dirname(PINS_FILE), mode=0o700, exist_ok=True)
    files.write(PINS_FILE, pins(excluded, files.read(PREFERENCES_FILE) or ""))
    options = ["-o", f"Dir::Etc::Preferences={PINS_FILE}"]
    if simulate:
        options.append("--simulate")
    else:
        apt.repair()
    result = apt.get(*options, "upgrade", "--with-new-pkgs")
    if result.returncode:
        raise apt.AptError(f"cannot upgrade the system packages: {apt.problem(result)}")
    return result.stdout
