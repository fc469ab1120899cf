"""Writes the files of a master archive to a board. Their content appears in no diff, note or log."""

from __future__ import annotations

import base64
import grp
import os
import pwd
import stat
import time
from dataclasses import dataclass, field, replace

from omega.agent.step import Diff, Step
from omega.system import files, layout, process, systemctl
from omega.system.errors import Failure
from omega.system.service_data import within

ALLOWED_FOLDERS = (layout.SECRETS, "/etc/salt", layout.PILLAR)
REPLACED_FILES = "/root/rpiomega-before-restore-{}"
UNITS = ("salt-master.service", "salt-minion.service")


@dataclass(frozen=True)
class MasterFile:
    """An entry of a master archive. `content`: Base64; `target`: of a link; `user` and `group`: names."""

    path: str
    kind: str  # file, folder, link
    mode: int = 0
    user: str = "root"
    group: str = "root"
    content: str = field(default="", repr=False)
    target: str = ""


@dataclass(frozen=True)
class MasterRestoreResult:
    """The archive's paths by their state on the board, and the paths that this step wrote."""

    unchanged: list[str]
    missing: list[str]
    different: list[str]
    written: list[str]


@dataclass
class MasterRestore(Step[MasterRestoreResult]):
    """Writes the missing files of a master. A file that differs is an error.

    :param force: move such a file to REPLACED_FILES and replace it
    """

    step_name = "master_restore"

    files: list[MasterFile] = field(default_factory=list, repr=False)
    force: bool = False

    _result = MasterRestoreResult([], [], [], [])
    _replaced_files = ""

    def check(self) -> Diff:
        paths: dict[str, list[str]] = {"unchanged": [], "missing": [], "different": []}
        for item in self.files:
            allowed = any(within(item.path, folder) for folder in ALLOWED_FOLDERS)
            if not allowed or os.path.normpath(item.path) != item.path:
                raise Failure(f"{item.path} does not belong in a master archive", "report this as a bug")
            paths[self._state(item)].append(item.path)
        self._result = MasterRestoreResult(**paths, written=self._result.written)
        different = self._result.different
        if different and not self.force:
            more = f" (and {len(different) - 1} more)" if len(different) > 1 else ""
            hint = f"move it away; `rpiomega restore cluster --force` moves it to {REPLACED_FILES.format('DATE')}"
            raise Failure(f"{different[0]}{more} exists with different content", hint)
        diff = Diff()
        for path in self._result.missing:
            diff.add(f"write {path}")
        for path in different:
            diff.add(f"replace {path}, and keep a copy")
        return diff

    def apply(self) -> None:
        self._result = replace(self._result, written=[*self._result.missing, *self._result.different])
        self._replaced_files = REPLACED_FILES.format(time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()))
        if self._result.different:
            self.notes.append(f"the replaced files are in {self._replaced_files}")
        # Sorted, so that a folder precedes its content.
        for item in sorted(self.files, key=lambda item: item.path):
            if self._state(item) != "unchanged":
                self._write(item)
        if self.board.live and systemctl.is_booted():
            for unit in UNITS:  # reload the keys; a blank board has neither unit
                systemctl.run("try-restart", unit)

    def result(self) -> MasterRestoreResult:
        return self._result

    def _state(self, item: MasterFile) -> str:
        path = self.board.path(item.path)
        try:
            status = os.lstat(path)
        except (FileNotFoundError, NotADirectoryError):
            return "missing"
        if item.kind == "folder":
            return "unchanged" if stat.S_ISDIR(status.st_mode) else "different"
        if item.kind == "link":
            return "unchanged" if stat.S_ISLNK(status.st_mode) and os.readlink(path) == item.target else "different"
        if not os.path.isfile(path):  # follows links, because Salt turns master.pem into a link
            return "different"
        with open(path, "rb") as stream:
            return "unchanged" if stream.read() == base64.b64decode(item.content) else "different"

    def _write(self, item: MasterFile) -> None:
        path = self.board.path(item.path)
        if os.path.lexists(path):
            copy = self.board.path(self._replaced_files) + item.path
            os.makedirs(os.path.dirname(copy), mode=0o700, exist_ok=True)
            os.chmod(self.board.path(self._replaced_files), 0o700)
            process.must(["mv", "--", path, copy], "see `df -h` on the board")
        _create_parents(os.path.dirname(path))
        if item.kind == "folder":
            os.mkdir(path, item.mode)
            os.chmod(path, item.mode)
            os.chown(path, *_owner(item))
        elif item.kind == "link":
            os.symlink(item.target, path)
        else:
            files.rewrite(path, base64.b64decode(item.content), item.mode, _owner(item))


def _create_parents(folder: str) -> None:
    """Create missing folders with mode 0755, regardless of the umask: Salt's user must reach its files."""
    if not os.path.isdir(folder):
        _create_parents(os.path.dirname(folder))
        os.mkdir(folder)
        os.chmod(folder, 0o755)


def _owner(item: MasterFile) -> tuple[int, int]:
    """Return the user ID and group ID of an entry; root if the board has no such user yet.

    The archive has names, because an ID may belong to another user here. Salt's package creates its user later, and
    changes the owner of its files.
    """
    try:
        user = pwd.getpwnam(item.user).pw_uid
    except KeyError:
        return 0, 0
    try:
        return user, grp.getgrnam(item.group).gr_gid
    except KeyError:
        return user, 0
