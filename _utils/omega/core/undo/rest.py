"""Lists for the owner how a board that was reset still differs from its record."""

from __future__ import annotations

from typing import Any

from omega.core.undo import record
from omega.core.undo.concerns import matches
from omega.core.undo.record import Record

# Kept by the system for itself: it changes on every board.
BOOKKEEPING = (
    "/etc/passwd*",
    "/etc/shadow*",
    "/etc/group*",
    "/etc/gshadow*",
    "/etc/subuid*",
    "/etc/subgid*",
    "/etc/.pwd.lock",
    "/etc/.updated",
    "/etc/ld.so.cache",
    "/etc/mtab",
    "/etc/adjtime",
    "/etc/resolv.conf",
    "/etc/machine-info",
    "/root/.cache",
    "/var/cache/*",
    "/var/log/*",
    "/var/lib/apt",
    "/var/lib/dpkg",
    "/var/lib/rpiomega",
    "/var/lib/systemd",
)
NETWORK = (
    "/etc/NetworkManager/*",
    "/etc/netplan*",
    "/etc/systemd/network*",
    "/etc/network/*",
    "/etc/dhcpcd.conf*",
    "/etc/wpa_supplicant*",
    "/etc/cloud/cloud.cfg.d/*network*",
    "/etc/modprobe.d/rpiomega-wifi.conf",
)
IDENTITY = ("/etc/machine-id", "/etc/ssh/ssh_host_*", "/var/lib/dbus/machine-id")
GROUPS = {"its network settings": NETWORK, "its own identity": IDENTITY}


def differences(before: Record, now: dict[str, Any]) -> dict[str, list[str]]:
    """Return ``{what: names}`` of all that differs between a record and now, without the system's bookkeeping.

    :param now: as `record.look` returns it
    """
    found: dict[str, list[str]] = {}
    for path in sorted(before.paths.keys() | now["paths"].keys()):
        was, there = before.paths.get(path), now["paths"].get(path)
        if was == there or matches(path, BOOKKEEPING) or (was and there and _folder(was) and _folder(there)):
            continue
        what = next((name for name, patterns in GROUPS.items() if matches(path, patterns)), "")
        what = what or ("new" if was is None else "gone" if there is None else "changed")
        found.setdefault(what, []).append(path)
    new = sorted(set(now["packages"]) - set(before.packages))
    gone = sorted(set(before.packages) - set(now["packages"]))
    accounts = sorted({*now["users"], *now["groups"]} - {*before.users, *before.groups})
    pairs = (("packages installed since", new), ("packages gone since", gone), ("accounts made since", accounts))
    found.update({what: names for what, names in pairs if names})
    units = {unit for unit, state in now["units"].items() if before.units.get(unit, state) != state}
    if units:
        found["units in another state"] = sorted(units)
    return found


def now() -> dict[str, Any]:
    """Return what is on the board now, for `differences`."""
    return record.look()


def _folder(what: str) -> bool:
    return what.startswith("4")  # S_IFDIR in octal digits
