"""
Upgrades the system's packages, without those that the states upgrade: Docker, containerd, runc, Salt, and the site's
holds.

The state `upgrades` has listed the latter in the node's apt settings. They are pinned for one run of apt only
(apt_preferences(5): a version with a negative priority is never installed), so an interrupted run leaves no hold.
"""

from __future__ import annotations

import os
import re

from omega.core import apt, files

PINS = "/run/rpiomega/upgrade/pins"
OWNERS = "/etc/apt/preferences"
BLACKLIST = "Unattended-Upgrade::Package-Blacklist::"
ASKED = "/run/reboot-required"
# What runs on in its old version until the next start. Debian's and Ubuntu's packages of these ask for a reboot
# (/usr/share/update-notifier/notify-reboot-required), Raspberry Pi's do not.
NEEDS_REBOOT = re.compile(r"linux-image-|linux-modules-|raspberrypi-(kernel|bootloader)|raspi-firmware|libc6$|dbus$")


def pending(refresh: bool = True) -> dict[str, str]:
    """Return which packages apt would upgrade or add, {name: "old -> new"}.

    :param refresh: fetch the package lists first
    :raises omega.core.apt.AptError: a source does not answer, or apt cannot work it out
    """
    if refresh:
        output = apt.update()
        if output:
            raise apt.AptError(f"the package lists cannot be fetched: {_why(output)}", "see `apt-get update`")
    return planned(_upgrade("--simulate").stdout)


def planned(output: str) -> dict[str, str]:
    """Return the packages that a simulation of apt-get names, {name: "old -> new"}."""
    rows = re.findall(r"^Inst (\S+) (?:\[(\S+)\] )?\((\S+)", output, re.MULTILINE)
    return {name: f"{old or 'none'} -> {new}" for name, old, new in rows}


def install() -> None:
    """Upgrade the system's packages.

    :raises omega.core.apt.AptError: with the cause and the next step
    """
    _upgrade()


def reboot(names: dict[str, str] | list[str] = ()) -> str:  # type: ignore[assignment]
    """Return why this node has to reboot after an upgrade of these packages, "" if it need not."""
    asking = sorted(name for name in names if NEEDS_REBOOT.match(name))
    if asking:
        return f"{', '.join(asking[:3])} will be new"
    return "an update has asked for it" if os.path.exists(ASKED) else ""


def pins(patterns: list[str], owners: str = "") -> str:
    """Return the text of apt preferences that keep packages as they are.

    :param patterns: regular expressions for the beginning of a name, as unattended-upgrades reads them
    :param owners: the preferences that are there
    """
    made = [f"Package: /^{pattern}/\nPin: release *\nPin-Priority: -1\n" for pattern in patterns]
    return "\n".join(([owners.rstrip("\n") + "\n"] if owners.strip() else []) + made)


def _upgrade(*options: str) -> apt.Result:
    held = [
        line.partition(" ")[2].strip('";')
        for line in apt.run("apt-config", "dump").stdout.splitlines()
        if line.startswith(BLACKLIST)
    ]
    if not held:
        cause = "the apt settings of this node do not list the packages that Salt's states upgrade"
        raise apt.AptError(cause, "apply the state `upgrades` on it")
    os.makedirs(os.path.dirname(PINS), mode=0o700, exist_ok=True)
    files.write(PINS, pins(held, files.read(OWNERS) or ""))
    if not options:
        apt.repair()
    done = apt.get("-o", f"Dir::Etc::Preferences={PINS}", *options, "upgrade", "--with-new-pkgs")
    if done.returncode:
        raise apt.AptError(f"the system's packages cannot be upgraded: {apt.problem(done)}")
    return done


def _why(output: str) -> str:
    from omega.core import apt_rules

    return "; ".join(apt_rules.explain(output) or apt_rules.errors(output)[:1] or ["no reason given"])
