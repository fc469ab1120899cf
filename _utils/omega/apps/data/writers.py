"""Keeps the services of an app from writing while its checkpoint is taken. Only those that get replaced are stopped."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterator

from omega.apps.model.naming import SERVICE_LABEL
from omega.apps.model.version import AppVersion
from omega.apps.run.docker_api import AppError, engine
from omega.apps.run.runtime import App


class Writers:
    """
    The services of a running version. The caller holds the app's lock, and has a journal. The methods raise AppError.

    :param version: None if the app is stopped already
    :param replaced: the services that the release stops anyway; None for all
    """

    def __init__(self, app: App, version: AppVersion | None = None, replaced: Collection[str] | None = None) -> None:
        self._app = app
        self._version = version
        self._replaced = replaced

    def stop_all(self) -> None:
        """Stop the app."""
        if self._version:
            self._app.stop(self._version)
        self._version = None

    def stop_replaced(self) -> None:
        """Stop the services that the release replaces."""
        if self._replaced is None:
            self.stop_all()
        elif self._version and self._replaced:
            self._app.stop(self._version, self._replaced)
            self._replaced = ()

    @contextlib.contextmanager
    def held(self) -> Iterator[None]:
        """Call `stop_replaced`, and pause the other writers during the block. After a crash, call `resume`."""
        self.stop_replaced()
        containers = self._app.containers() if self._version else []
        paused = []
        try:
            for container in containers:
                if container["State"] == "running" and any(mount.get("RW") for mount in container["Mounts"]):
                    if self._pause(container["Id"], container["Labels"][SERVICE_LABEL]):
                        paused.append(container["Id"])
                elif container["State"] == "restarting":
                    self._stop(container["Labels"][SERVICE_LABEL])
            yield
        finally:
            for container_id in paused:
                engine("POST", f"/containers/{container_id}/unpause")

    def _pause(self, container_id: str, service: str) -> bool:
        """A container that has just exited may restart at any moment, and cgroup v1 may fail to freeze a busy one."""
        try:
            engine("POST", f"/containers/{container_id}/pause")
        except AppError as error:
            if error.kind != "engine":
                raise
            self._stop(service)
            return False
        return True

    def _stop(self, service: str) -> None:
        if self._version and service in self._version.services:
            self._app.stop(self._version, [service])


def resume(app: App) -> None:
    """Undo a `Writers.held` whose process was killed."""
    for container in app.containers():
        if container["State"] == "paused":
            engine("POST", f"/containers/{container['Id']}/unpause")
