"""Apply the engine's settings: move the data root, write daemon.json, then reload or restart the engine."""

from __future__ import annotations

import itertools
import json
import os
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from omega.core import engine_fit, files, layout, mask
from omega.core.files import BACKUP_SUFFIX
from omega.docker import choice, config, data, engine, flags, logs, store

if TYPE_CHECKING:
    from omega.docker.service import Service

# The managed settings of the last run ("managed", "shared"), and the "pending" restart or reload.
RELOAD_TIMEOUT = 15
# {reloadable key: function that extracts its values from the engine's /info}
_REPORTED: dict[str, Callable[[dict[str, Any]], list[str]]] = {
    "labels": lambda info: info.get("Labels") or [],
    "registry-mirrors": lambda info: [url.rstrip("/") for url in info["RegistryConfig"]["Mirrors"] or []],
    # An engine whose live-restore is still on cannot join a swarm.
    "live-restore": lambda info: [str(info["LiveRestoreEnabled"])],
}


class Settings:
    """
    The difference between the engine's current and desired settings, and the steps that apply it.

    `omega.docker.choice` explains "managed" and "unmanaged". Methods that return ``str | None`` return an error
    message, or None on success.

    :param path: of daemon.json
    :param site: the site file's settings
    :param move_data: allow copying data to a changed data root
    :param record: replaces layout.DOCKER_RECORD
    :param defaults: settings that apply unless the site or the owner sets them
    :param swarm: whether the node joins a swarm, for the compatibility check; None skips that check
    :param info: the engine's /info; None if it is unreachable
    :raises omega.docker.config.ConfigError: daemon.json is invalid, or conflicts with the site's settings
    """

    def __init__(
        self,
        path: str,
        site: dict[str, Any],
        service: Service,
        move_data: bool = False,
        record: str | None = None,
        defaults: dict[str, Any] | None = None,
        swarm: bool | None = None,
        info: dict[str, Any] | None = None,
    ) -> None:
        self.path, self.service, self.move_data, self.record = path, service, move_data, record or layout.DOCKER_RECORD
        self.swarm = swarm
        self.program: str | None
        self.arguments: list[str]
        self.program, self.arguments = service.program() if service else (None, [])
        self.flags = flags.settings(self.arguments)
        self.text = files.read(path)
        self.current = config.parse(path, self.text)
        self.saved = config.parse(self.record, files.read(self.record))
        last_managed, shared = self.saved.get("managed") or {}, self.saved.get("shared") or {}
        self.previous = choice.without(last_managed, shared)
        self.unmanaged = choice.merge(self.current, {}, self.previous)
        if site.get("data-root") == layout.DEFAULT_DOCKER_ROOT and "data-root" not in self.unmanaged:
            site = {key: value for key, value in site.items() if key != "data-root"}
        if "data-root" in site:
            in_use = store.used(info) if info is not None else True
            site = config.image_store(site, self.current, self.previous, in_use and store.holds_images(store.root()))
        self.managed, self.desired = choice.resolve(self.current, site, defaults or {}, self.previous, self.flags, path)
        # These settings stay in daemon.json when the site drops them.
        self.shared = choice.preexisting(self.managed, self.current, last_managed, shared)
        self.changes = mask.masked(config.difference(self.current, self.desired))
        # Only a data root from the site file must be on a separate disk; the owner's choice is not checked.
        self.root = self.managed.get("data-root", layout.DEFAULT_DOCKER_ROOT)
        self.moves_data, self.backup_path = False, ""
        self.old_root = self.current.get("data-root") or self.current.get("graph") or layout.DEFAULT_DOCKER_ROOT
        self.images: store.ImageMove | None = None
        self.info = info

    @property
    def remark(self) -> str:
        """A suffix for the state's comment that names the backup of daemon.json; "" if there is none."""
        return f"; the previous {self.path} was saved as {self.backup_path}" if self.backup_path else ""

    def check(self) -> bool:
        """
        Validate the settings without changing anything. Return whether there is work to do.

        :raises omega.docker.config.ConfigError: the settings are invalid
        :raises omega.docker.data.DataError: the data root cannot be used or moved
        """
        if self.program is None:
            raise config.ConfigError("Docker is not installed: apply state docker.install")
        data.check_mounted(self.root)
        if self.swarm is not None:
            self._check_compatibility(self.swarm)
        if self.service.mount_dropin() != data.mount_dropin(self.root):
            self.changes["required mount"] = (
                data.mount_of(self.root) if self.root != layout.DEFAULT_DOCKER_ROOT else None
            )
        if self.changes:
            self._validate(self.program)
        new_root = self.desired.get("data-root", layout.DEFAULT_DOCKER_ROOT)
        if "data-root" in self.changes:
            self.moves_data = data.needs_copy(self.old_root, new_root, self.move_data)
        self._plan_images(new_root)
        if self.copies and self.flags.get("live-restore"):
            raise config.ConfigError(
                "Docker's unit sets live-restore (`systemctl cat docker`): containers would keep writing to the old "
                "data root during the copy. Remove the flag from the unit, then apply again"
            )
        unfinished = data.incomplete(self.old_root) and not self.moves_data
        return bool(self.changes or self.pending or self.saved.get("managed") != self.managed or unfinished)

    def _plan_images(self, new_root: str) -> None:
        features = self.desired.get("features")
        if isinstance(features, dict) and features.get(config.IMAGE_STORE) is False:
            return
        self.images = store.plan_move(self.old_root, new_root, self.root != layout.DEFAULT_DOCKER_ROOT, self.info)
        if self.images:
            self.images.check(self.move_data, data.megabytes(self.old_root) if self.moves_data else 0)
            self.changes["images"] = {"old": self.images.old, "new": self.images.new}

    def _check_compatibility(self, swarm: bool) -> None:
        """Raise ConfigError for a setting that the cluster cannot run with."""
        for key, reason, hint in engine_fit.problems({**self.desired, **self.flags}, swarm=swarm):
            where = f"docker.daemon.{key} in the site file" if key in self.managed else f"{key} in {self.path}"
            where = f"{key} in docker.service (`systemctl cat docker`)" if key in self.flags else where
            raise config.ConfigError(f"{where}: {reason}; {hint}, then apply again. Nothing was changed")

    def _validate(self, program: str) -> None:
        error = self._validation_error(self.desired, program)
        if not error:
            return
        if self._validation_error(self.unmanaged, program):
            raise config.ConfigError(f"{self.path} is invalid: {error}. Correct it, then apply again")
        raise config.ConfigError(f"docker.daemon in the site file is invalid: {error}. {self.path} was not changed")

    def _validation_error(self, settings: dict[str, Any], program: str) -> str:
        """Return why the engine would not start with these settings, or "" if they are valid."""
        try:
            config.validate(settings, program, self.arguments)
        except config.ConfigError as error:
            return str(error)
        options = settings.get("log-opts")
        driver = settings.get("log-driver") or self.flags.get("log-driver") or logs.DEFAULT
        options = options if isinstance(options, dict) else {}
        unknown = logs.unknown(driver, options)
        if unknown:
            return f"log-opts: log driver {driver} does not support {', '.join(unknown)}"
        return "; ".join(f"log-opts: {message}" for message in logs.invalid(driver, options))

    @property
    def pending(self) -> str:
        """The action that the engine needs: "restart", "reload" or ""."""
        changes = config.difference(self.current, self.desired)
        if self.images or config.needs_restart(changes) or self._known_pending() == "restart":
            return "restart"
        return "reload" if changes else self._known_pending()

    def _known_pending(self) -> str:
        return self.saved.get("pending", "")

    def write(self) -> str:
        """
        Write the settings, record the pending action, and return it.

        If data must be copied, `restart` writes the settings after the copy instead. Otherwise a power failure could
        start the engine on a partial copy.
        """
        pending = self.pending if self.copies or self.service.active() else ""
        self._save_record(pending)
        problem = None if self.copies else self._write_files()
        if problem:
            files.write(self.record, json.dumps(self.saved) + "\n", 0o600)
            raise config.ConfigError(problem)
        return pending

    def _write_files(self) -> str | None:
        """Write the drop-ins, containerd's configuration and daemon.json."""
        try:
            self.service.set_mount_dropin(data.mount_dropin(self.root))
            if self.images:
                self.service.set_containerd_mount_dropin(data.mount_dropin(self.root))
                self.images.write_config()
            if self.desired != self.current:
                self._back_up()
                self._write_daemon_json(json.dumps(self.desired, indent=2) + "\n")
            for folder in (self.desired.get("data-root", layout.DEFAULT_DOCKER_ROOT), self.images and self.images.new):
                data.complete(folder or self.root)
        except OSError as error:
            return f"{self.path} cannot be written: {error.strerror or error}"
        return None

    def _back_up(self) -> None:
        """Back up daemon.json if unmanaged settings are about to be overridden."""
        if self.text and choice.overridden(self.current, self.desired, self.previous):
            self.backup_path = next(name for name in self._backup_paths() if files.read(name) in (None, self.text))
            files.write(self.backup_path, self.text, files.mode_of(self.path) or 0o644)

    def _backup_paths(self) -> Iterator[str]:
        yield f"{self.path}{BACKUP_SUFFIX}"
        yield from (f"{self.path}{BACKUP_SUFFIX}.{number}" for number in itertools.count(2))

    def restart(self, base_url: str = engine.SOCKET) -> str | None:
        """Copy the data if needed, and restart the engine. Roll the settings back if it does not start."""
        problem = None
        if self.copies:
            problem = (
                self._disable_live_restore(base_url)
                or self.service.stop()
                or (self.service.stop_containerd() if self.images else None)
            )
            problem = problem or self._copy() or self._write_files()
            problem = problem or (self.service.start_containerd() if self.images else None)
        problem = problem or self.service.restart()
        if problem is None:
            self._save_record("")
            return None
        return self._roll_back(problem, self.service.restart)

    def _disable_live_restore(self, base_url: str) -> str | None:
        """
        Disable `live-restore` in the running engine.

        Otherwise containers would outlive the engine and write to the old data root during the copy.
        """
        try:
            if not self.service.active() or not engine.info(base_url)["LiveRestoreEnabled"]:
                return None
        except engine.EngineError as error:
            return str(error)
        self._write_daemon_json(json.dumps({**self.current, "live-restore": False}, indent=2) + "\n")

        def probe() -> str | None:
            return "live-restore is still on after a reload" if engine.info(base_url)["LiveRestoreEnabled"] else None

        problem = self.service.reload() or engine.wait(probe, RELOAD_TIMEOUT)
        self._write_daemon_json(self.text)  # the running engine keeps live-restore off
        return problem

    def reload(self, base_url: str = engine.SOCKET) -> str | None:
        """Reload the engine, and verify the result. Roll the settings back on failure."""
        problem = self.service.reload() or self._verify_reload(base_url)
        if problem is None:
            self._save_record("")
            return None
        return self._roll_back(problem, self.service.reload)

    def _copy(self) -> str | None:
        try:
            if self.moves_data:
                data.copy(self.old_root, self.desired.get("data-root", layout.DEFAULT_DOCKER_ROOT))
            if self.images:
                self.images.copy()
        except (data.DataError, OSError) as error:
            return str(error)
        return None

    def _roll_back(self, problem: str, activate: Callable[[], str | None]) -> str:
        try:
            if files.read(self.path) != self.text:
                self._write_daemon_json(self.text)
            if self.images:
                self.images.restore_config()
                self.service.set_containerd_mount_dropin(self._previous_dropin())
                if containerd_error := self.service.start_containerd():
                    problem += f"; {containerd_error}"
            self.service.set_mount_dropin(self._previous_dropin())
            files.write(self.record, json.dumps(self.saved) + "\n", 0o600)
        except OSError as error:
            problem = f"{problem}; {self.path} cannot be restored: {error.strerror or error}"
        rollback_error = activate()
        outcome = f"the rollback failed too: {rollback_error}" if rollback_error else "they were rolled back"
        return f"the new settings could not be applied ({problem}); {outcome}"

    def _previous_dropin(self) -> str | None:
        return data.mount_dropin((self.saved.get("managed") or {}).get("data-root", layout.DEFAULT_DOCKER_ROOT))

    @property
    def copies(self) -> bool:
        """Whether data must be copied, which requires stopping the engine."""
        return bool(self.moves_data or self.images)

    def _verify_reload(self, base_url: str) -> str | None:
        """Wait until the engine's /info reports the reloaded settings."""

        def probe() -> str | None:
            info = engine.info(base_url)
            for key, reported_in in _REPORTED.items():
                value = self.desired.get(key, [])
                expected = [str(item) for item in (value if isinstance(value, list) else [value])]
                expected = [item.rstrip("/") for item in expected] if key == "registry-mirrors" else expected
                if key in self.changes and {*reported_in(info)} != {*expected}:  # the engine drops duplicates
                    shown, asked = mask.masked(reported_in(info)), mask.masked(expected)
                    return f"{key} is {shown} after a reload, not {asked}; see `journalctl -u docker`"
            return None

        return engine.wait(probe, RELOAD_TIMEOUT)

    def _write_daemon_json(self, text: str | None) -> None:
        if text is None:
            files.remove(self.path)
        else:
            # If daemon.json is a symlink, keep the link and write to its target.
            files.write(os.path.realpath(self.path), text, files.mode_of(self.path) or 0o644)

    def _save_record(self, pending: str) -> None:
        files.write(
            self.record,
            json.dumps({**self.saved, "managed": self.managed, "shared": self.shared, "pending": pending}) + "\n",
            0o600,
        )
