"""This node's backup settings, and the directories that backups use."""

from __future__ import annotations

import json
import os
from dataclasses import dataclass, field

from omega.board.docker.engine import SOCKET
from omega.repository.errors import ResticError
from omega.system import files, layout

_HINT = "apply the state `backup` on this node"


@dataclass(frozen=True)
class BackupDirs:
    """The directories for configuration (`settings`), persistent state (`state`) and runtime files (`run`)."""

    settings: str = field(default_factory=lambda: layout.BACKUP_CONFIG)
    state: str = layout.BACKUP_STATE
    run: str = layout.BACKUP_RUNTIME

    def create(self) -> None:
        """Create the state and runtime directories with mode 0700."""
        for path in (self.state, self.run):
            os.makedirs(path, mode=0o700, exist_ok=True)
            os.chmod(path, 0o700)

    @property
    def lock(self) -> str:
        """Path of the run lock."""
        return os.path.join(self.run, "lock")

    @property
    def background_lock(self) -> str:
        """Path of the lock which shows that a first backup has the run lock."""
        return os.path.join(self.run, "background.lock")

    @property
    def requests(self) -> str:
        """Path of `layout.BACKUP_REQUESTS`."""
        return os.path.join(self.state, "requests")

    @property
    def restore_journals(self) -> str:
        """Path of `layout.RESTORE_JOURNALS`."""
        return os.path.join(self.state, "restores")

    @property
    def pause_journal(self) -> str:
        """Path of the journal of paused containers."""
        return os.path.join(self.run, "quiesced.json")

    @property
    def progress(self) -> str:
        """Path of the progress file of the current run."""
        return os.path.join(self.run, "progress.json")

    @property
    def state_file(self) -> str:
        """Path of state.json, which holds the results of the last backup and the last drill."""
        return os.path.join(self.state, "state.json")


@dataclass(frozen=True)
class BackupSettings:
    """The site's `backup` section, combined with this node's name, roles and paths."""

    node: str
    cluster: str = ""
    roles: tuple[str, ...] = ()
    master: bool = False
    paths: tuple[str, ...] = ("/home", "/etc")
    exclude: tuple[str, ...] = ()
    volumes: dict[str, str] = field(default_factory=dict)
    upload: int = 0  # bandwidth limit in KiB/s; 0 is unlimited
    ping: str = ""
    disk: str = ""  # the directory of the backup disk, on whichever node
    docker_url: str = SOCKET
    keep: dict[str, int] = field(default_factory=dict)
    hidden_days: int = 0


def load(folder: str | None = None) -> BackupSettings:
    """Return this node's settings.

    :param folder: directory of `settings.json`; defaults to `layout.BACKUP_CONFIG`
    :raises ResticError: bad_request: the file is missing or invalid
    """
    path = os.path.join(folder or layout.BACKUP_CONFIG, "settings.json")
    try:
        text = files.read(path)
        content = json.loads(text or "null")
    except (OSError, ValueError) as error:
        raise ResticError("bad_request", f"cannot read {path} ({error})", _HINT) from None
    if text is None:
        raise ResticError("bad_request", f"backups are not configured on this node: {path} is missing", _HINT)
    if not isinstance(content, dict) or not content.get("node"):
        raise ResticError("bad_request", f"{path} has no `node`", _HINT)
    return BackupSettings(
        node=str(content["node"]),
        cluster=str(content.get("cluster") or ""),
        roles=tuple(content.get("roles") or ()),
        master=bool(content.get("master")),
        paths=tuple(content.get("paths", BackupSettings.paths)),
        exclude=tuple(content.get("exclude") or ()),
        volumes=dict(content.get("volumes") or {}),
        upload=int(content.get("upload") or 0),
        disk=str(content.get("disk") or ""),
        keep=dict(content.get("keep") or {}),
        hidden_days=int(content.get("hidden_days") or 0),
        ping=str(content.get("ping") or ""),
        docker_url=str(content.get("docker_url") or BackupSettings.docker_url),
    )
