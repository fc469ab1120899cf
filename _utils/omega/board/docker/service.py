"""Control Docker's systemd unit, and read its command line."""

from __future__ import annotations

import re

from omega.system import process

UNIT = "docker.service"
TIMEOUT = 180


class DockerUnit:
    """Docker's systemd unit. Methods that start, stop or reload return an error message, or None on success."""

    def program(self) -> tuple[str | None, list[str]]:
        """
        Return ``(executable, flags)`` of the unit's ExecStart; ``(None, [])`` if the unit does not exist.

        Variables such as Debian's $DOCKER_OPTS are omitted: a conflict with those flags shows at the restart.
        """
        output = _systemctl("show", UNIT, "--property=ExecStart", "--value").stdout
        match = re.search(r"path=(\S+) ; argv\[\]=\S+ ?(.*?) ; ignore_errors", output)
        if not match:
            return None, []
        return match[1], [word for word in match[2].split() if not word.startswith("$")]

    def active(self) -> bool:
        """Return whether the engine is running. An engine that is still starting does not count."""
        return _systemctl("is-active", "--quiet", UNIT).returncode == 0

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

    def restart_containerd(self) -> str | None:
        """Start or restart containerd. The engine must be stopped."""
        result = _systemctl("restart", "containerd.service")
        message = f"`systemctl restart containerd`: {result.stderr.strip()}; see `journalctl -u containerd`"
        return message if result.returncode else None

    def daemon_reload(self) -> None:
        """Make systemd read changed unit files."""
        _systemctl("daemon-reload")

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


def _systemctl(*arguments: str) -> process.Result:
    return process.run(["systemctl", *arguments], TIMEOUT)
