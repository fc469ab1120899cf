"""Control Docker's systemd unit, and read its command line."""

from __future__ import annotations

import contextlib
import re

from omega.system import systemctl
from omega.system.errors import Failure

UNIT = "docker.service"
TIMEOUT = 900  # seconds; Docker may take 11 minutes to stop: see salt/docker/service.sls


class DockerUnit:
    """Docker's systemd unit. Methods that start, stop or reload return an error message, or None on success."""

    def program(self) -> tuple[str | None, list[str]]:
        """
        Return ``(executable, flags)`` of the unit's ExecStart; ``(None, [])`` if the unit does not exist.

        Variables such as Debian's $DOCKER_OPTS are omitted: a conflict with those flags shows at the restart.
        """
        output = systemctl.query("show", UNIT, "--property=ExecStart", "--value").stdout
        match = re.search(r"path=(\S+) ; argv\[\]=\S+ ?(.*?) ; ignore_errors", output)
        if not match:
            return None, []
        return match[1], [word for word in match[2].split() if not word.startswith("$")]

    def active(self) -> bool:
        """Return whether the engine is running. An engine that is still starting does not count."""
        with contextlib.suppress(Failure):  # a restart then reports the error
            return systemctl.is_active(UNIT)
        return False

    def restart(self) -> str | None:
        """Restart the engine, and wait until it reports that it is ready."""
        self._control("reset-failed", "docker.socket", UNIT)
        return self._control("restart", UNIT)

    def reload(self) -> str | None:
        """Reload the engine's settings."""
        return self._control("reload", UNIT)

    def stop(self) -> str | None:
        """Stop the engine, and the socket unit that would start it again."""
        return self._control("stop", "docker.socket", UNIT)

    def restart_containerd(self) -> str | None:
        """Start or restart containerd. The engine must be stopped."""
        return self._control("restart", "containerd.service")

    def daemon_reload(self) -> None:
        """Make systemd read changed unit files."""
        self._control("daemon-reload")

    def last_error(self) -> str:
        """Return the last error in the engine's journal, or ""."""
        errors = re.compile(r"failed|unable|invalid|error", re.IGNORECASE)
        log = [line for line in systemctl.journal(UNIT, 40) if errors.search(line)]
        # systemd's own lines say only that it failed.
        log = [line for line in log if not line.startswith(UNIT)] or log
        return log[-1] if log else ""

    def _control(self, verb: str, *units: str) -> str | None:
        try:
            result = systemctl.run(verb, *units, timeout=TIMEOUT, finish=True)
        except Failure as error:
            return f"{error.message}; see `systemctl status docker`, `journalctl -u docker`"
        if not result.returncode:
            return None
        if UNIT not in units:
            return f"`systemctl {' '.join((verb, *units))}`: {result.error}"
        return f"`systemctl {verb} docker`: {self.last_error() or result.stdout.strip()}"
