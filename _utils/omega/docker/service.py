"""Docker's systemd unit: its program and flags, and how it starts, stops and rereads its settings."""

from __future__ import annotations

import contextlib
import re
import shlex
import subprocess
import time
from collections.abc import Iterable

from omega.core import files as core_files
from omega.core.polling import until_clear

UNIT = "docker.service"
CONTAINERD = "containerd.service"
DROP_IN = f"/etc/systemd/system/{UNIT}.d/rpiomega-data-root.conf"
TIMEOUT = 180
ABSENT = 127  # a shell's exit code for a program that does not exist
LATE = 124  # exit code of `timeout` for a program that did not end


class Service:
    """Docker's systemd unit. Methods that start or stop something return what went wrong in words, or None."""

    def __init__(self) -> None:
        self.patience = float(TIMEOUT)  # seconds that `active` may still wait

    def program(self) -> tuple[str | None, list[str]]:
        """Return ``(path, flags)`` of the unit's command; path None if there is no such unit."""
        shown = _systemctl("show", UNIT, "--property=ExecStart", "--value").stdout
        found = re.search(r"path=(\S+) ; argv\[\]=\S+ ?(.*?) ; ignore_errors", shown)
        if not found:
            return None, []
        words = found[2].split()
        return found[1], expanded(words, _variables()) if any(word.startswith("$") for word in words) else words

    def active(self) -> bool:
        """Tell whether the engine runs. If it is starting, wait for that: it may have read its settings already."""

        def starting() -> bool:
            return _systemctl("is-active", UNIT).stdout.strip() == "activating"

        began = time.monotonic()
        still = until_clear(starting, self.patience)
        self.patience = max(0, self.patience - (time.monotonic() - began))
        return still or _systemctl("is-active", "--quiet", UNIT).returncode == 0

    def restart(self) -> str | None:
        """Restart the engine, and wait until it reports that it is ready."""
        _systemctl("reset-failed", UNIT, "docker.socket")
        return self._do("restart")

    def reload(self) -> str | None:
        """Make the engine read its settings again."""
        return self._do("reload")

    def stop(self) -> str | None:
        """Stop the engine, and the socket unit that would start it again."""
        return self._do("stop", "docker.socket")

    def depend_on(self, text: str | None) -> bool:
        """Write `text` to the unit's drop-in; None: remove it. Return whether anything changed."""
        return _drop_in(DROP_IN, text)

    def containerd_depends_on(self, text: str | None) -> bool:
        """As `depend_on`, of containerd's unit."""
        return _drop_in(DROP_IN.replace(UNIT, CONTAINERD), text)

    def stop_containerd(self) -> str | None:
        """Stop containerd, which no engine uses at the moment; return what went wrong, or None."""
        done = _systemctl("stop", CONTAINERD)
        return done.stderr.strip() if done.returncode else None

    def start_containerd(self) -> str | None:
        """Start containerd; return what went wrong, or None."""
        done = _systemctl("restart", CONTAINERD)
        said = f"`systemctl restart containerd`: {done.stderr.strip()}; see `journalctl -u containerd`"
        return said if done.returncode else None

    def dependence(self) -> str | None:
        """Return the text of the unit's drop-in, or None."""
        return core_files.read(DROP_IN)

    def last_error(self) -> str:
        """Return the last line of the engine's log that names an error, or an empty text."""
        log = _run("journalctl", "--unit", UNIT, "--lines", "40", "--output", "cat", "--no-pager").stdout.splitlines()
        said = [line for line in log if re.search(r"failed|unable|invalid|error", line, re.IGNORECASE)]
        # systemd's own lines say only that it failed.
        said = [line for line in said if not line.startswith((UNIT, "Failed to start"))] or said
        return said[-1] if said else ""

    def _do(self, verb: str, *more: str) -> str | None:
        done = _systemctl(verb, *more, UNIT)
        if not done.returncode:
            return None
        if done.returncode in (ABSENT, LATE):
            return done.stderr
        return f"`systemctl {verb} docker`: {self.last_error() or done.stderr.strip()}"


def expanded(words: list[str], variables: dict[str, str]) -> list[str]:
    """Return a unit's arguments with variables replaced: $NAME is split into words, ${NAME} not (systemd.service)."""
    made = []
    for word in words:
        name = word.strip("${}")
        if not word.startswith("$"):
            made.append(word)
        elif word.startswith("${"):
            made.append(variables.get(name, ""))
        else:
            made += variables.get(name, "").split()
    return made


def _variables() -> dict[str, str]:
    """Return the variables that the unit's command may use, such as DOCKER_OPTS of Debian's /etc/default/docker."""
    shown = _systemctl("show", UNIT, "--property=EnvironmentFiles", "--property=Environment").stdout
    files = re.findall(r"^EnvironmentFiles=(\S+)", shown, re.MULTILINE)
    lines = [line for path in files for line in (core_files.read(path) or "").splitlines()]
    return assigned(lines + re.findall(r"^Environment=(.*)$", shown, re.MULTILINE))


def assigned(lines: Iterable[str]) -> dict[str, str]:
    """Return ``{name: value}`` of the assignments in lines of an environment file, without comments."""
    found = {}
    for line in lines:
        with contextlib.suppress(ValueError):  # a quote that is not closed: systemd skips such a line
            pairs = (word.partition("=") for word in shlex.split(line, comments=True))
            found.update({name: value for name, equals, value in pairs if equals})
    return found


def _drop_in(path: str, text: str | None) -> bool:
    if core_files.read(path) == text:
        return False
    if text is None:
        core_files.remove(path)
    else:
        core_files.write(path, text)
    _systemctl("daemon-reload")
    return True


def _systemctl(*arguments: str) -> subprocess.CompletedProcess[str]:
    return _run("systemctl", *arguments)


def _run(*command: str) -> subprocess.CompletedProcess[str]:
    try:
        return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    except subprocess.TimeoutExpired:
        hint = "see `systemctl status docker`, `journalctl -u docker`"
        late = f"`{' '.join(command)}` did not end within {TIMEOUT} s; {hint}"
        return subprocess.CompletedProcess(command, LATE, "", late)
    except FileNotFoundError:
        # For example in a container in which a state runs with test=True.
        return subprocess.CompletedProcess(command, ABSENT, "", f"no systemd runs here: there is no {command[0]}")
