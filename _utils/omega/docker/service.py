"""Control Docker's systemd unit, and read its command line."""

from __future__ import annotations

import contextlib
import re
import shlex
import time
from collections.abc import Iterable

from omega.core import files as core_files
from omega.core import process
from omega.core.polling import until_clear

UNIT = "docker.service"
CONTAINERD = "containerd.service"
DROP_IN = f"/etc/systemd/system/{UNIT}.d/rpiomega-data-root.conf"
TIMEOUT = 180


class Service:
    """Docker's systemd unit. Methods that start, stop or reload return an error message, or None on success."""

    def __init__(self) -> None:
        self._startup_budget = float(TIMEOUT)  # seconds that all calls of `active` together may still wait

    def program(self) -> tuple[str | None, list[str]]:
        """Return ``(executable, flags)`` of the unit's ExecStart; ``(None, [])`` if the unit does not exist."""
        output = _systemctl("show", UNIT, "--property=ExecStart", "--value").stdout
        match = re.search(r"path=(\S+) ; argv\[\]=\S+ ?(.*?) ; ignore_errors", output)
        if not match:
            return None, []
        words = match[2].split()
        return match[1], expand_variables(words, _variables()) if any(word.startswith("$") for word in words) else words

    def active(self) -> bool:
        """Return whether the engine is running. Wait if it is starting: it may already have read its settings."""

        def starting() -> bool:
            return _systemctl("is-active", UNIT).stdout.strip() == "activating"

        started = time.monotonic()
        still_starting = until_clear(starting, self._startup_budget)
        self._startup_budget = max(0, self._startup_budget - (time.monotonic() - started))
        return still_starting or _systemctl("is-active", "--quiet", UNIT).returncode == 0

    def restart(self) -> str | None:
        """Restart the engine, and wait until it reports that it is ready."""
        _systemctl("reset-failed", UNIT, "docker.socket")
        return self._control("restart")

    def reload(self) -> str | None:
        """Reload the engine's settings."""
        return self._control("reload")

    def stop(self) -> str | None:
        """Stop the engine, and the socket unit that would start it again."""
        return self._control("stop", "docker.socket")

    def set_mount_dropin(self, text: str | None) -> bool:
        """Write the unit's drop-in, or remove it if `text` is None. Return whether it changed."""
        return _write_dropin(DROP_IN, text)

    def set_containerd_mount_dropin(self, text: str | None) -> bool:
        """Like `set_mount_dropin`, for containerd's unit."""
        return _write_dropin(DROP_IN.replace(UNIT, CONTAINERD), text)

    def stop_containerd(self) -> str | None:
        """Stop containerd. The engine must already be stopped."""
        result = _systemctl("stop", CONTAINERD)
        return result.stderr.strip() if result.returncode else None

    def start_containerd(self) -> str | None:
        """Start or restart containerd."""
        result = _systemctl("restart", CONTAINERD)
        message = f"`systemctl restart containerd`: {result.stderr.strip()}; see `journalctl -u containerd`"
        return message if result.returncode else None

    def mount_dropin(self) -> str | None:
        """Return the text of the unit's drop-in, or None."""
        return core_files.read(DROP_IN)

    def last_error(self) -> str:
        """Return the last error in the engine's journal, or ""."""
        command = ["journalctl", "--unit", UNIT, "--lines", "40", "--output", "cat", "--no-pager"]
        log = process.run(command, TIMEOUT).stdout.splitlines()
        errors = [line for line in log if re.search(r"failed|unable|invalid|error", line, re.IGNORECASE)]
        # systemd's own lines say only that it failed.
        errors = [line for line in errors if not line.startswith((UNIT, "Failed to start"))] or errors
        return errors[-1] if errors else ""

    def _control(self, verb: str, *units: str) -> str | None:
        result = _systemctl(verb, *units, UNIT)
        if not result.returncode:
            return None
        if result.aborted:
            return f"cannot {verb} Docker: {result.error}; see `systemctl status docker`, `journalctl -u docker`"
        return f"`systemctl {verb} docker`: {self.last_error() or result.stderr.strip()}"


def expand_variables(words: list[str], variables: dict[str, str]) -> list[str]:
    """Expand variables in a unit's arguments: $NAME is split into words, ${NAME} is not (systemd.service(5))."""
    result = []
    for word in words:
        name = word.strip("${}")
        if not word.startswith("$"):
            result.append(word)
        elif word.startswith("${"):
            result.append(variables.get(name, ""))
        else:
            result += variables.get(name, "").split()
    return result


def _variables() -> dict[str, str]:
    """Return the variables that the unit's command may use, such as DOCKER_OPTS of Debian's /etc/default/docker."""
    output = _systemctl("show", UNIT, "--property=EnvironmentFiles", "--property=Environment").stdout
    files = re.findall(r"^EnvironmentFiles=(\S+)", output, re.MULTILINE)
    lines = [line for path in files for line in (core_files.read(path) or "").splitlines()]
    return parse_assignments(lines + re.findall(r"^Environment=(.*)$", output, re.MULTILINE))


def parse_assignments(lines: Iterable[str]) -> dict[str, str]:
    """Return ``{name: value}`` of the assignments in lines of an environment file, without comments."""
    variables = {}
    for line in lines:
        with contextlib.suppress(ValueError):  # systemd skips a line with an unclosed quote
            pairs = (word.partition("=") for word in shlex.split(line, comments=True))
            variables.update({name: value for name, equals, value in pairs if equals})
    return variables


def _write_dropin(path: str, text: str | None) -> bool:
    if core_files.read(path) == text:
        return False
    if text is None:
        core_files.remove(path)
    else:
        core_files.write(path, text)
    _systemctl("daemon-reload")
    return True


def _systemctl(*arguments: str) -> process.Result:
    return process.run(["systemctl", *arguments], TIMEOUT)
