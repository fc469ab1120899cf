"""Queries and controls systemd's units. The functions raise Failure if systemctl fails."""

from __future__ import annotations

import glob
import shlex
from dataclasses import dataclass

from omega.system import process
from omega.system.errors import Failure

TIMEOUT = 900  # seconds; a last resort, because each unit has its own
PROPERTIES = "Id,ActiveState,UnitFileState,NeedDaemonReload,DropInPaths,Triggers,BindsTo"
UNIT_FOLDER = "/etc/systemd/system"


@dataclass(frozen=True)
class Unit:
    """What systemd knows of a unit. One that does not exist is inactive.

    :param is_enabled: it starts at boot, or cannot be enabled
    :param is_outdated: its file or a drop-in has changed since systemd read it
    :param starts: the units that it triggers as a timer, path or socket, and those that it binds to
    """

    name: str
    is_active: bool
    is_enabled: bool
    is_outdated: bool
    starts: list[str]


def show(name: str) -> Unit:
    """Return the state of a unit. systemd loads a new unit for this, without a daemon-reload."""
    (unit,) = _show([name])
    return unit


def has_unread_files(unit: Unit) -> bool:
    """Return whether the unit is outdated, or one that it starts, directly or not."""
    units = [unit]
    seen = {unit.name}
    while not any(each.is_outdated for each in units):
        names = {name for each in units for name in each.starts} - seen
        if not names:
            return False
        seen |= names
        units = _show(sorted(names))
    return True


def enable(name: str) -> None:
    """Make a unit start at boot."""
    # With --root, systemctl only creates the links, as Debian's packages do. Otherwise it also reloads systemd.
    _run("--root=/", "enable", name, hint=f"see `systemctl status {name}`")
    if not show(name).is_enabled:  # systemd remembers this of a unit that is in use
        daemon_reload()


def daemon_reload() -> None:
    """Make systemd read the files of all units again."""
    _run("daemon-reload", hint="see `journalctl -e`")


def activate(verb: str, name: str) -> None:
    """Start, restart or reload a unit, and check that it is active afterwards."""
    hint = f"see `journalctl -u {name}`"
    _run(verb, name, hint=hint)
    if not show(name).is_active:
        raise Failure(f"{name} is not active after its {verb}", hint)


def _show(names: list[str]) -> list[Unit]:
    output = _run("show", "--all", f"--property={PROPERTIES}", "--", *names, hint="see `journalctl -e`")
    return [_parse(block) for block in output.split("\n\n")]


def _parse(block: str) -> Unit:
    values = dict(line.split("=", 1) for line in block.splitlines())
    # NeedDaemonReload of systemd 252 overlooks the drop-ins in a new folder.
    drop_ins = glob.glob(f"{UNIT_FOLDER}/{glob.escape(values['Id'])}.d/*.conf")
    has_new_drop_in = any(path not in values["DropInPaths"] for path in drop_ins)
    return Unit(
        name=values["Id"],
        is_active=values["ActiveState"] in ("active", "reloading"),
        is_enabled=values["UnitFileState"] in ("enabled", "static", "generated"),
        is_outdated=values["NeedDaemonReload"] == "yes" or has_new_drop_in,
        starts=shlex.split(f"{values['Triggers']} {values['BindsTo']}"),  # a name with a backslash is quoted
    )


def _run(*arguments: str, hint: str) -> str:
    result = process.run(["systemctl", *arguments], TIMEOUT)
    if result.returncode:
        cause = result.stderr.strip().partition("\n")[0] or result.error  # the next line is a general hint
        raise Failure(f"`systemctl {' '.join(arguments)}`: {cause.rstrip('.')}", hint)
    return result.stdout
