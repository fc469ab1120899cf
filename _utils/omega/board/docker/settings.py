"""Apply the engine's settings: write the files, reload or restart the engine, and roll back on failure."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from omega.board.docker import choice, config, data, engine, engine_compatibility
from omega.system import containerd, files, formats, layout, mask

if TYPE_CHECKING:
    from omega.board.docker.service import DockerUnit

RELOAD, RESTART, RESTART_WITH_CONTAINERD = "reload", "restart", "restart with containerd"
MOUNT_DROP_INS = (
    "/etc/systemd/system/docker.service.d/rpiomega-data-root.conf",
    "/etc/systemd/system/containerd.service.d/rpiomega-data-root.conf",
)
RELOAD_TIMEOUT = 15
# {reloadable key: function that extracts its values from the engine's /info}
_REPORTED: dict[str, Callable[[dict[str, Any]], list[str]]] = {
    "labels": lambda info: info.get("Labels") or [],
    "registry-mirrors": lambda info: [url.rstrip("/") for url in info["RegistryConfig"]["Mirrors"] or []],
    # An engine whose live-restore is still on cannot join a swarm.
    "live-restore": lambda info: [str(info["LiveRestoreEnabled"])],
}


def read_record() -> dict[str, Any]:
    """Return the content of layout.DOCKER_RECORD; {} before the first run. Raise Failure."""
    stored = config.parse(layout.DOCKER_RECORD, files.read(layout.DOCKER_RECORD))
    return formats.DOCKER_SETTINGS.read(stored, layout.DOCKER_RECORD)


class DockerSettings:
    """
    The difference between the engine's current and desired settings. Call `check`, then `apply`.

    layout.DOCKER_RECORD stores the "managed" settings of the last run (see `omega.board.docker.choice`), and the
    "pending" action of a run that was interrupted.

    :param path: of daemon.json
    :param site: the site file's settings
    :param defaults: settings that apply unless the site or the owner has others
    :ivar changes: for the state's result, with passwords masked
    :ivar action: RELOAD, RESTART, RESTART_WITH_CONTAINERD or ""
    :ivar backup_path: the copy of daemon.json that `apply` has saved, or ""
    :raises omega.board.docker.config.ConfigError: daemon.json is not a JSON object
    """

    def __init__(self, path: str, site: dict[str, Any], service: DockerUnit, defaults: dict[str, Any]) -> None:
        self.path = path
        self.service = service
        self.defaults = defaults
        self.program, self.flags = service.program()
        self.current = config.parse(path, files.read(path))
        record = read_record()
        self.previous = record.get("managed") or {}
        self.pending = record.get("pending", "")
        self.unmanaged = choice.unmanaged(self.current, self.previous)
        self.managed, self.desired = choice.resolve(self.current, site, defaults, self.previous)
        self._difference = config.difference(self.current, self.desired)
        self.changes = mask.masked(self._difference)
        self.new_files: dict[str, str | None] = {}  # None removes the file
        self.action = ""
        self.backup_path = ""

    def check(self, swarm: bool | None) -> bool:
        """
        Validate the settings and plan the work, without changing anything. Return whether there is work to do.

        :param swarm: whether the node joins a swarm, for the compatibility check; None skips that check
        :raises omega.board.docker.config.ConfigError: the settings are invalid
        :raises omega.board.docker.data.DataError: the data root cannot be used
        """
        if self.program is None:
            raise config.ConfigError("Docker is not installed: apply state docker.install")
        if swarm is not None:
            self._check_compatibility(swarm)
        self._plan_data_root()
        if self.desired != self.current:
            self._validate(self.program)
            self.new_files[self.path] = json.dumps(self.desired, indent=2) + "\n"
        self.action = self._choose_action(self.program)
        if self.action:
            self.changes["engine"] = self.action
        return bool(self.changes) or self.previous != self.managed

    def apply(self, base_url: str) -> str | None:
        """
        Write the files and perform `action`. Return None, or an error message after a rollback.

        :raises OSError: a file cannot be written; the others have been restored
        """
        old_files = {path: files.read(path) for path in (*self.new_files, layout.DOCKER_RECORD)}
        try:
            self._back_up()
            self._save_record(self.action)
            self._write(self.new_files)
        except OSError:
            self._write(old_files)
            raise
        problem = self._activate() or self._verify(base_url)
        if problem is None:
            self._save_record("")
            return None
        self._write(old_files)
        rollback_error = self._activate()
        outcome = f"the rollback failed too: {rollback_error}" if rollback_error else "they were rolled back"
        return f"the new settings could not be applied ({problem}); {outcome}"

    def _check_compatibility(self, swarm: bool) -> None:
        """Raise ConfigError for a setting that the cluster cannot run with."""
        for key, reason, hint in engine_compatibility.problems(self.desired, swarm=swarm):
            where = f"docker.daemon.{key} in the site file" if key in self.managed else f"{key} in {self.path}"
            raise config.ConfigError(f"{where}: {reason}; {hint}, then apply again. Nothing was changed")

    def _plan_data_root(self) -> None:
        """Plan the mount drop-ins and containerd's root. Only a data root from the site file needs a separate disk."""
        site_root = _data_root(self.managed)
        on_disk = site_root != layout.DEFAULT_DOCKER_ROOT
        dropin = data.mount_dropin(site_root) if on_disk else None
        for path in MOUNT_DROP_INS:
            if files.read(path) != dropin:
                self.new_files[path] = dropin
                self.changes["required mount"] = data.mount_of(site_root) if on_disk else None
        roots = {}
        if on_disk or _data_root(self.previous) != layout.DEFAULT_DOCKER_ROOT:
            old = containerd.root()
            new = os.path.join(site_root, data.CONTAINERD_FOLDER) if on_disk else layout.DEFAULT_CONTAINERD_ROOT
            if old != new:
                roots[old] = new  # first, because it may be inside the current data root
                self.new_files[containerd.CONFIG] = data.containerd_config(files.read(containerd.CONFIG), new)
                self.changes["containerd root"] = {"old": old, "new": new}
        roots[_data_root(self.current)] = _data_root(self.desired)
        data.check_nothing_left_behind(roots)

    def _validate(self, program: str) -> None:
        error = config.validation_error(self.desired, program, self.flags)
        if not error:
            return
        if config.validation_error(self.unmanaged, program, self.flags):
            raise config.ConfigError(f"{self.path} is invalid: {error}", "correct it, then apply again")
        raise config.ConfigError(
            f"dockerd rejects the new settings: {error}",
            "correct docker.daemon in the site file, or remove the flag that it conflicts with (`systemctl cat "
            f"docker`). {self.path} was not changed",
        )

    def _choose_action(self, program: str) -> str:
        if containerd.CONFIG in self.new_files or self.pending == RESTART_WITH_CONTAINERD:
            return RESTART_WITH_CONTAINERD
        if not self._difference and not self.pending:
            return ""
        # A stopped engine is started here, so that settings that it rejects are rolled back.
        if config.needs_restart(self._difference) or self.pending == RESTART or not self.service.active():
            return RESTART
        return RELOAD if config.is_reload_safe(self.desired, program) else RESTART

    def _back_up(self) -> None:
        """Save a copy of daemon.json if a setting of the owner's is about to change."""
        text = files.read(self.path)
        if text and choice.unmanaged(self.unmanaged, self.desired):
            name = f"{self.path}{files.BACKUP_SUFFIX}"
            self.backup_path = files.free_name(name, exists=lambda path: files.read(path) not in (None, text))
            files.write(self.backup_path, text, files.mode_of(self.path) or 0o644)

    def _save_record(self, pending: str) -> None:
        text = formats.DOCKER_SETTINGS.dumps({"managed": self.managed, "pending": pending})
        files.write(layout.DOCKER_RECORD, text + "\n", 0o600)

    def _write(self, texts: dict[str, str | None]) -> None:
        """Write ``{path: text}``, where None removes the file. Modes and symlinks are preserved."""
        for path, text in texts.items():
            if text is None:
                files.remove(path)
            elif text != files.read(path):
                files.write(os.path.realpath(path), text, files.mode_of(path) or 0o644)
        if any(path in texts for path in MOUNT_DROP_INS):
            self.service.daemon_reload()

    def _activate(self) -> str | None:
        if self.action == RESTART_WITH_CONTAINERD:
            return self.service.stop() or self.service.restart_containerd() or self.service.restart()
        if self.action == RESTART:
            return self.service.restart()
        return self.service.reload() if self.action == RELOAD else None

    def _verify(self, base_url: str) -> str | None:
        """Return why the settings do not work although the engine has accepted them, or None."""
        if self.action == RELOAD:
            return engine.wait(lambda: self._not_reloaded(engine.info(base_url)), RELOAD_TIMEOUT)
        logging = choice.log_settings(self.desired)
        if self.action and logging and logging != choice.log_settings(self.defaults):
            return config.logging_error(base_url)
        return None

    def _not_reloaded(self, info: dict[str, Any]) -> str | None:
        """Return a message about the first changed setting that the engine's /info does not report yet, or None."""
        for key, reported_in in _REPORTED.items():
            value = self.desired.get(key, [])
            expected = [str(item) for item in (value if isinstance(value, list) else [value])]
            if key == "registry-mirrors":
                expected = [item.rstrip("/") for item in expected]
            if key in self.changes and {*reported_in(info)} != {*expected}:  # the engine drops duplicates
                actual = mask.masked(reported_in(info))
                expected = mask.masked(expected)
                return f"{key} is {actual} after a reload, not {expected}; see `journalctl -u docker`"
        return None


def _data_root(settings: dict[str, Any]) -> str:
    return str(settings.get("data-root") or layout.DEFAULT_DOCKER_ROOT)
