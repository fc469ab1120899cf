"""Apply an engine's settings: move its data root, write daemon.json, restart the engine if a reload is not enough."""

from __future__ import annotations

import itertools
import json
import os
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from omega.core import engine_fit, files, mask
from omega.core.edited import KEPT
from omega.docker import choice, config, data, engine, flags, logs, store

if TYPE_CHECKING:
    from omega.docker.service import Service

# What the site wanted last time ("ours"), and what the engine still needs ("pending": restart or reload).
RECORD = "/var/lib/rpiomega/docker.json"
SEEN_TIMEOUT = 15
# {key that a reload changes: function that returns its values, as a list of texts, from the engine's /info}
_SHOWN: dict[str, Callable[[dict[str, Any]], list[str]]] = {
    "labels": lambda info: info.get("Labels") or [],
    "registry-mirrors": lambda info: [url.rstrip("/") for url in info["RegistryConfig"]["Mirrors"] or []],
    # An engine whose live-restore is still on cannot join a swarm.
    "live-restore": lambda info: [str(info["LiveRestoreEnabled"])],
}


class Settings:
    """The settings that an engine should have, compared with those it has.

    :param path: daemon.json
    :param site: what the site wants in it
    :param move_data: whether data may be copied to a changed data root
    :param record: path of the file that has the site's former settings; default RECORD
    :param defaults: settings for what neither site nor owner decides
    :param swarm: whether this node is to be in a swarm: settings that exclude that are refused; None: none are refused
    :param info: decoded /info of the engine as it runs; None: none answers
    :raises omega.docker.config.ConfigError: daemon.json cannot be read, or does not fit the site's settings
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
        self.path, self.service, self.move_data, self.record = path, service, move_data, record or RECORD
        self.swarm = swarm
        self.program: str | None
        self.arguments: list[str]
        self.program, self.arguments = service.program() if service else (None, [])
        self.flags = flags.settings(self.arguments)
        self.text = files.read(path)
        self.found = config.parse(path, self.text)
        self.known = config.parse(self.record, files.read(self.record))
        former, shared = self.known.get("ours") or {}, self.known.get("shared") or {}
        self.before = choice.without(former, shared)
        self.theirs = choice.merge(self.found, {}, self.before)
        if site.get("data-root") == data.DEFAULT and "data-root" not in self.theirs:
            site = {key: value for key, value in site.items() if key != "data-root"}
        if "data-root" in site:
            in_use = store.used(info) if info is not None else True
            site = config.image_store(site, self.found, self.before, in_use and store.holds_images(store.root()))
        try:
            self.ours, self.wanted = choice.settle(self.found, site, defaults or {}, self.before, self.flags, path)
        except choice.ChoiceError as error:
            raise config.ConfigError(str(error)) from error
        # These settings stay in the owner's file when the site no longer names them.
        self.shared = choice.both(self.ours, self.found, former, shared)
        self.changes = mask.masked(config.difference(self.found, self.wanted))
        # Only the site's data root has to be on a disk of its own; one that the owner chose is used as it is.
        self.root = self.ours.get("data-root", data.DEFAULT)
        self.moves, self.kept = False, ""
        self.old_root = self.found.get("data-root") or self.found.get("graph") or data.DEFAULT
        self.images: store.Move | None = None
        self.info = info

    @property
    def remark(self) -> str:
        """A clause to append to the state's comment: where a copy of the owner's file is; "" without a copy."""
        return f"; {self.path} as its owner wrote it is kept in {self.kept}" if self.kept else ""

    def check(self) -> bool:
        """Check the settings before anything is changed; return whether there is anything to do.

        :raises omega.docker.config.ConfigError, omega.docker.data.DataError: naming key or folder and the next step
        """
        if self.program is None:
            raise config.ConfigError("Docker is not installed: apply state docker.install")
        data.check_place(self.root)
        if self.swarm is not None:
            self._fit(self.swarm)
        if self.service.dependence() != data.dependence(self.root):
            self.changes["start only with its disk"] = data.mount_of(self.root) if self.root != data.DEFAULT else None
        if self.changes:
            self._judge(self.program)
        new_root = self.wanted.get("data-root", data.DEFAULT)
        if "data-root" in self.changes:
            self.moves = data.plan(self.old_root, new_root, self.move_data)
        self._plan_images(new_root)
        if self.copies and self.flags.get("live-restore"):
            raise config.ConfigError(
                "Docker's unit sets live-restore (`systemctl cat docker`): containers would go on in the old folder "
                "while it is copied. Take that out of the unit, then apply again"
            )
        unfinished = data.incomplete(self.old_root) and not self.moves
        return bool(self.changes or self.pending or self.known.get("ours") != self.ours or unfinished)

    def _plan_images(self, new_root: str) -> None:
        features = self.wanted.get("features")
        if isinstance(features, dict) and features.get(config.IMAGE_STORE) is False:
            return
        self.images = store.move(self.old_root, new_root, self.root != data.DEFAULT, self.info)
        if self.images:
            self.images.plan(self.move_data, data.megabytes(self.old_root) if self.moves else 0)
            self.changes["images"] = {"old": self.images.old, "new": self.images.new}

    def _fit(self, swarm: bool) -> None:
        """Raise ConfigError for a setting that the cluster cannot run with, before this node joins it."""
        for key, why, hint in engine_fit.problems({**self.wanted, **self.flags}, swarm=swarm):
            where = f"docker.daemon.{key} of the site file" if key in self.ours else f"{key} in {self.path}"
            where = f"{key} in the unit of Docker (`systemctl cat docker`)" if key in self.flags else where
            raise config.ConfigError(f"{where}: {why}; {hint}, then apply again. Nothing was changed")

    def _judge(self, program: str) -> None:
        refusal = self._refusal(self.wanted, program)
        if not refusal:
            return
        if self._refusal(self.theirs, program):
            raise config.ConfigError(f"{self.path}: the engine refuses it: {refusal}. Correct it, then apply again")
        raise config.ConfigError(
            f"docker.daemon of the site file: the engine refuses it: {refusal}. {self.path} is as it was"
        )

    def _refusal(self, settings: dict[str, Any], program: str) -> str:
        """Return why the engine would not start with these settings, in its program's words; empty if it would."""
        try:
            config.validate(settings, program, self.arguments)
        except config.ConfigError as error:
            return str(error)
        options = settings.get("log-opts")
        driver = settings.get("log-driver") or self.flags.get("log-driver") or logs.DEFAULT
        options = options if isinstance(options, dict) else {}
        wrong = logs.unknown(driver, options)
        if wrong:
            return f"log-opts: {', '.join(wrong)}: no option of log driver {driver}"
        return "; ".join(f"log-opts: {clause}" for clause in logs.invalid(driver, options))

    @property
    def pending(self) -> str:
        """What is pending for these settings: "restart", "reload", or an empty text."""
        changes = config.difference(self.found, self.wanted)
        if self.images or config.needs_restart(changes) or self._known_pending() == "restart":
            return "restart"
        return "reload" if changes else self._known_pending()

    def _known_pending(self) -> str:
        # Up to 0.1 the record called it "owed".
        return self.known.get("pending", self.known.get("owed", ""))

    def write(self) -> str:
        """Write the settings, and record the pending restart or reload; return which one is pending, "" for none.

        Where data is copied, `restart` writes the settings after the copy: so no engine starts with half of its data
        after a power cut.
        """
        pending = self.pending if self.copies or self.service.active() else ""
        self._remember(pending)
        problem = None if self.copies else self._place()
        if problem:
            files.write(self.record, json.dumps(self.known) + "\n", 0o600)
            raise config.ConfigError(problem)
        return pending

    def _place(self) -> str | None:
        """Write drop-in and daemon.json; return what went wrong, or None."""
        try:
            self.service.depend_on(data.dependence(self.root))
            if self.images:
                self.service.containerd_depends_on(data.dependence(self.root))
                self.images.place()
            if self.wanted != self.found:
                self._keep()
                self._put(json.dumps(self.wanted, indent=2) + "\n")
            for folder in (self.wanted.get("data-root", data.DEFAULT), self.images and self.images.new):
                data.complete(folder or self.root)
        except OSError as error:
            return f"{self.path} cannot be written: {error.strerror or error}"
        return None

    def _keep(self) -> None:
        """Keep a copy of the file beside it, if settings that the owner wrote there are about to be removed."""
        if self.text and choice.lost(self.found, self.wanted, self.before):
            self.kept = next(name for name in self._names() if files.read(name) in (None, self.text))
            files.write(self.kept, self.text, files.mode_of(self.path) or 0o644)

    def _names(self) -> Iterator[str]:
        yield f"{self.path}{KEPT}"
        yield from (f"{self.path}{KEPT}.{number}" for number in itertools.count(2))

    def restart(self, base_url: str = engine.SOCKET) -> str | None:
        """Copy the data if needed, and restart the engine with the new settings; return what went wrong, or None.

        If the engine does not start with them, it gets the old ones back.
        """
        problem = None
        if self.copies:
            problem = (
                self._end_with_engine(base_url)
                or self.service.stop()
                or (self.service.stop_containerd() if self.images else None)
            )
            problem = problem or self._copy() or self._place()
            problem = problem or (self.service.start_containerd() if self.images else None)
        problem = problem or self.service.restart()
        if problem is None:
            self._remember("")
            return None
        return self._back(problem, self.service.restart)

    def _end_with_engine(self, base_url: str) -> str | None:
        """
        Switch `live-restore` off in the running engine; return what went wrong, or None. With it on, containers would
        go on when the engine stops, and write to the old folder while that is copied.
        """
        try:
            if not self.service.active() or not engine.info(base_url)["LiveRestoreEnabled"]:
                return None
        except engine.EngineError as error:
            return str(error)
        self._put(json.dumps({**self.found, "live-restore": False}, indent=2) + "\n")

        def seen() -> str | None:
            return "live-restore is still on after a reload" if engine.info(base_url)["LiveRestoreEnabled"] else None

        problem = self.service.reload() or engine.wait(seen, SEEN_TIMEOUT)
        self._put(self.text)  # the running engine keeps live-restore off; the file is as before for its next start
        return problem

    def reload(self, base_url: str = engine.SOCKET) -> str | None:
        """Make the running engine reload its settings; return what went wrong, or None."""
        problem = self.service.reload() or self._not_reloaded(base_url)
        if problem is None:
            self._remember("")
            return None
        return self._back(problem, self.service.reload)

    def _copy(self) -> str | None:
        try:
            if self.moves:
                data.copy(self.old_root, self.wanted.get("data-root", data.DEFAULT))
            if self.images:
                self.images.copy()
        except (data.DataError, OSError) as error:
            return str(error)
        return None

    def _back(self, problem: str, again: Callable[[], str | None]) -> str:
        try:
            if files.read(self.path) != self.text:
                self._put(self.text)
            if self.images:
                self.images.back()
                self.service.containerd_depends_on(self._former())
                problem += "; " + said if (said := self.service.start_containerd()) else ""
            self.service.depend_on(self._former())
            files.write(self.record, json.dumps(self.known) + "\n", 0o600)
        except OSError as error:
            problem = f"{problem}; {self.path} cannot be written back: {error.strerror or error}"
        worse = again()
        now = f"and it does not run with the former ones either: {worse}" if worse else "the former ones are back"
        return f"the engine does not run with the new settings ({problem}); {now}"

    def _former(self) -> str | None:
        return data.dependence((self.known.get("ours") or {}).get("data-root", data.DEFAULT))

    @property
    def copies(self) -> bool:
        """Whether data is copied, for which the engine is stopped."""
        return bool(self.moves or self.images)

    def _not_reloaded(self, base_url: str) -> str | None:
        """Return which reloaded setting the engine's /info does not show, or None."""

        def seen() -> str | None:
            info = engine.info(base_url)
            for key, shown_in in _SHOWN.items():
                value = self.wanted.get(key, [])
                want = [str(each) for each in (value if isinstance(value, list) else [value])]
                want = [each.rstrip("/") for each in want] if key == "registry-mirrors" else want
                if key in self.changes and {*shown_in(info)} != {*want}:  # the engine drops what is named twice
                    shown, asked = mask.masked(shown_in(info)), mask.masked(want)
                    return f"{key} is {shown} after a reload, not {asked}; see `journalctl -u docker`"
            return None

        return engine.wait(seen, SEEN_TIMEOUT)

    def _put(self, text: str | None) -> None:
        if text is None:
            files.remove(self.path)
        else:
            # Write to the target of a symbolic link: the owner keeps the file there.
            files.write(os.path.realpath(self.path), text, files.mode_of(self.path) or 0o644)

    def _remember(self, pending: str) -> None:
        files.write(
            self.record,
            json.dumps({**self.known, "ours": self.ours, "shared": self.shared, "pending": pending}) + "\n",
            0o600,
        )
