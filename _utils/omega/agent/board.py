"""The board a job runs on: its files and facts, and messages to the workstation."""

from __future__ import annotations

import glob
import os
import shutil
import sys
import threading
from collections.abc import Callable, Sequence
from typing import Any

from omega.system import apt, dropin, files, job, process, systemctl
from omega.system.errors import Cancelled, Failure
from omega.system.polling import TimedOut, until, with_status


class Board:
    """The running system, or a fixture tree at `root`; in that case only files below `root` are accessed."""

    def __init__(
        self,
        root: str = "/",
        log: Callable[[str], object] | None = None,
        cancelled: threading.Event | None = None,
        tell: Callable[..., object] | None = None,
    ):
        """
        :param log: receives lines for the node's log
        :param tell: sends an event (name, then values) to the workstation. Report progress with `omega.system.job`
        """
        self.root = root
        self.log = log or (lambda line: None)
        self.tell = tell or (lambda event, **values: None)
        self.cancelled = cancelled or threading.Event()
        self.acknowledged = threading.Event()  # set when the workstation has handled the event `result` or `barrier`
        self.shared: dict[str, Any] = {}  # state shared by the steps of a job
        self.caller = job.Caller(
            report=lambda event: self.tell(**event),
            sleep=self._sleep,
            show_log=job.waiting,
            is_gone=self.cancelled.is_set,
            log=self.log,
            environment=process.ENVIRONMENT,
        )

    def _sleep(self, seconds: float) -> None:
        if self.cancelled.wait(seconds):
            raise Cancelled

    @property
    def live(self) -> bool:
        """Return whether this is the running system and not a fixture tree."""
        return self.root == "/"

    def path(self, absolute: str) -> str:
        """Return the real path of an absolute path on the board."""
        return absolute if self.live else os.path.join(self.root, absolute.lstrip("/"))

    def read(self, absolute: str) -> str | None:
        """Return `files.read` of a file; raise Failure instead of OSError."""
        try:
            return files.read(self.path(absolute))
        except NotADirectoryError:
            return None
        except OSError as error:
            raise Failure(f"{absolute} cannot be read: {error.strerror}", "check the file and the card") from None

    def exists(self, absolute: str) -> bool:
        """Return whether the path exists; a dangling symbolic link counts."""
        return os.path.lexists(self.path(absolute))

    def glob(self, pattern: str) -> list[str]:
        """Return the absolute paths on the board that match a pattern, sorted; none for an empty pattern."""
        found = sorted(glob.glob(self.path(pattern))) if pattern else []
        return found if self.live else ["/" + os.path.relpath(path, self.root) for path in found]

    def has(self, command: str) -> bool:
        """Return whether a command is installed."""
        return self.live and shutil.which(command, path="/usr/sbin:/usr/bin:/sbin:/bin:/usr/local/bin") is not None

    def units(self, names: Sequence[str], properties: Sequence[str]) -> dict[str, dict[str, str]]:
        """Return `systemctl.properties`; without systemd, no values."""
        if self.live and systemctl.is_booted():
            return systemctl.properties(names, properties)
        return {name: {} for name in names}

    def check_drop_in(self, path: str, hint: str = "") -> None:
        """Raise Failure if another file overrides a setting of our drop-in `path`.

        `hint` is an alternative remedy that is appended to the error's hint.
        """
        try:
            overrides = dropin.overrides(path, self.root)
        except Failure as error:
            raise Failure(
                f"the settings of {path} cannot be read back: {error}", "check that file and its neighbours"
            ) from None
        if overrides:
            raise Failure(overrides[0].message(path), f"{overrides[0].hint(path)}{f', or {hint}' if hint else ''}")

    def wait(
        self, what: str, probe: Callable[[], tuple[Any, object]], timeout: float, hint: str, pause: float = 0.3
    ) -> Any:
        """Poll `probe`, which returns (value, status), and return its first true value.

        Raise Failure with `what` and the last status after `timeout` seconds, or Cancelled.
        """
        self.log(f"waiting for {what} (timeout: {timeout:.0f} s)")
        try:
            return until(with_status(probe), timeout, what, pause=pause, sleep=self._sleep)
        except TimedOut as late:
            raise Failure(late.message, hint) from None

    def release(self) -> dict[str, str]:
        """Return os-release as a dict (keys in capitals)."""
        text = self.read("/etc/os-release") or self.read("/usr/lib/os-release") or ""
        pairs = (line.partition("=") for line in text.splitlines() if "=" in line and not line.startswith("#"))
        return {key.strip(): value.strip().strip("\"'") for key, _, value in pairs}

    def architecture(self) -> str:
        """Return the architecture of the userland as dpkg names it, such as ``armhf``; "" without dpkg."""
        return apt.architecture() if self.has("dpkg") else ""

    def model(self) -> str:
        """Return the board's model, an empty string if it is unknown."""
        # Device tree strings end with a NUL.
        model = (self.read("/proc/device-tree/model") or "").rstrip("\0\n")
        armbian = self.read("/etc/armbian-release") or ""
        for line in armbian.splitlines():
            if line.startswith("BOARD_NAME="):
                return model or line.partition("=")[2].strip('"')
        return model

    def container(self) -> bool:
        """Return whether the board is a container: it shares the host's kernel, clock and boot."""
        # systemd writes the container type here at boot (systemd-detect-virt reads the same file).
        return bool((self.read("/run/systemd/container") or "").strip()) or self.exists("/.dockerenv")

    def free_mb(self, absolute: str) -> int:
        """Return the free space of the file system of a path (or its nearest parent), in MB."""
        return files.free_bytes(self.path(absolute)) // 1_000_000

    def need_space(self, absolute: str, megabytes: int, what: str) -> None:
        """Raise Failure if less than `megabytes` are free at a path."""
        free = self.free_mb(absolute)
        if free < megabytes:
            hint = "expand the root file system or remove what is not needed (`df -h`, `apt-get clean`)"
            raise Failure(f"{free} MB free at {absolute}, {what} needs {megabytes} MB", hint)

    def facts(self) -> dict[str, Any]:
        """Return the board's model, operating system, architecture, Python version and free space."""
        release = self.release()
        return {
            "hostname": os.uname().nodename,
            "model": self.model(),
            "os": release.get("ID", ""),
            "codename": release.get("VERSION_CODENAME", ""),
            "system": release.get("PRETTY_NAME", ""),
            "machine": os.uname().machine,
            "bits": 64 if sys.maxsize > 2**32 else 32,
            "python": "{}.{}".format(*sys.version_info[:2]),
            "container": self.container(),
            "free_mb": self.free_mb("/"),
        }
