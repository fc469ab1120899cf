"""
Queries and controls systemd's units: the only module that runs systemctl and systemd-run.

Commands go to the job's log, queries do not. Both raise Failure if systemctl cannot be started or times out.
"""

from __future__ import annotations

import glob
import os
import re
import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from omega.system import job, process
from omega.system.errors import Failure

TIMEOUT = 900  # seconds; a last resort, because each unit has its own
QUERY_TIMEOUT = 60  # seconds
PROPERTIES = ("Id", "ActiveState", "UnitFileState", "NeedDaemonReload", "DropInPaths", "Triggers", "BindsTo")
UNIT_FOLDER = "/etc/systemd/system"
HINT = "see `journalctl -e`"
# systemd's lines around every failed start, which do not name the cause.
_SUMMARY = re.compile(r"^(Starting|Failed to start) |\.service: (Main process exited|Failed with result|Consumed)")


def is_booted() -> bool:
    """Return whether systemd runs (sd_booted(3))."""
    return os.path.isdir("/run/systemd/system")


def is_shutting_down() -> bool:
    """Return whether systemd says within ten seconds that the node is shutting down."""
    return process.run(["systemctl", "is-system-running"], 10).stdout.strip() == "stopping"


def query(*arguments: str) -> process.Result:
    """Run a systemctl command that changes nothing, and return its Result. Times are printed in UTC."""
    # --timestamp=unix needs systemd 251.
    result = process.run(["systemctl", *arguments], QUERY_TIMEOUT, env={**job.environment(), "TZ": "UTC"})
    if result.aborted:
        raise Failure(result.error, HINT)
    return result


def is_active(name: str) -> bool:
    """Return whether a unit runs. One that is still starting does not count."""
    return query("is-active", name).returncode == 0


def is_enabled(name: str) -> bool:
    """Return whether a unit starts at boot, or cannot be enabled."""
    return query("is-enabled", name).returncode == 0


def properties(names: Sequence[str], keys: Sequence[str]) -> dict[str, dict[str, str]]:
    """Return {unit: {property: value}}. systemd loads a new unit for this, without a daemon-reload."""
    result = query("show", "--all", f"--property={','.join(keys)}", "--", *names)
    if result.returncode:
        raise Failure(f"`systemctl show {' '.join(names)}`: {_cause(result)}", HINT)
    # An empty line separates the units, which are in the order of the arguments.
    return dict(zip(names, map(process.parse_values, result.stdout.split("\n\n"))))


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
    """Return the state of a unit."""
    return _unit(properties([name], PROPERTIES)[name])


def has_unread_files(unit: Unit) -> bool:
    """Return whether the unit is outdated, or one that it starts, directly or not."""
    units = [unit]
    seen = {unit.name}
    while not any(each.is_outdated for each in units):
        names = {name for each in units for name in each.starts} - seen
        if not names:
            return False
        seen |= names
        units = [_unit(values) for values in properties(sorted(names), PROPERTIES).values()]
    return True


def journal(name: str, lines: int = 15) -> list[str]:
    """Return the last messages in a unit's journal, without systemd's summary of a failed start."""
    command = ["journalctl", f"--unit={name}", f"--lines={lines}", "--output=cat", "--no-pager"]
    messages = process.run(command, QUERY_TIMEOUT, env=job.environment()).stdout.splitlines()
    return [message for message in messages if message.strip() and not _SUMMARY.search(message)]


def run(*arguments: str, timeout: float = TIMEOUT, finish: bool = False) -> process.Result:
    """Run a systemctl command, and return its Result. The options are those of `process.logged`."""
    return process.logged(["systemctl", *arguments], timeout=timeout, finish=finish)


def must(*arguments: str, hint: str = "", **options: Any) -> None:
    """Like `run`, but raise Failure unless it succeeds. The default hint names the journal of the last argument."""
    result = run(*arguments, **options)
    if result.returncode:
        cause = f"`systemctl {' '.join(arguments)}`: {_cause(result)}"
        raise Failure(cause, hint or f"see `journalctl -u {arguments[-1]}`")


def enable(name: str) -> None:
    """Make a unit start at boot."""
    # With --root, systemctl only creates the links, as Debian's packages do. Otherwise it also reloads systemd.
    must("--root=/", "enable", name, hint=f"see `systemctl status {name}`")
    if not show(name).is_enabled:  # systemd remembers this of a unit that is in use
        daemon_reload()


def daemon_reload() -> None:
    """Make systemd read the files of all units again."""
    must("daemon-reload", hint=HINT)


def activate(verb: str, name: str) -> None:
    """Start, restart or reload a unit, and check that it is active afterwards."""
    must(verb, name)
    if not show(name).is_active:
        raise Failure(f"{name} is not active after its {verb}", f"see `journalctl -u {name}`")


def transient(command: Sequence[str], *options: str, delay: int = 0) -> list[str]:
    """Return the command that starts `command` in a transient unit, after `delay` seconds (systemd-run(1))."""
    # By default a timer may elapse up to a minute late (systemd.timer(5), AccuracySec).
    timer = [f"--on-active={delay}", "--timer-property=AccuracySec=100ms"] if delay else []
    return ["systemd-run", "--quiet", "--collect", *options, *timer, *command]


# Shell commands. With the delay, the caller can still send its reply.
REBOOT = shlex.join(transient(["systemctl", "reboot"], delay=1))
POWEROFF = shlex.join(transient(["systemctl", "poweroff"], delay=1))


def _unit(values: dict[str, str]) -> Unit:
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


def _cause(result: process.Result) -> str:
    """Return the first line of an error that is no warning. The next line is a general hint."""
    lines = (result.stderr or result.stdout).strip().splitlines()
    return next((line for line in lines if not line.startswith("Warning: ")), result.error).rstrip(".")
