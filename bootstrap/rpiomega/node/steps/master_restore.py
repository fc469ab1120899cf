"""Writes the files of a lost master's backup to the board that replaces it. No diff, note or log has their content."""

from __future__ import annotations

import base64
import grp
import os
import pwd
import stat
import time
from dataclasses import dataclass, field, replace

from omega.core.service_data import within
from rpiomega.node import files
from rpiomega.node.errors import StepError
from rpiomega.node.step import Diff, Step

PLACES = ("/etc/rpiomega/secrets", "/etc/salt", "/srv/rpiomega/pillar", "/srv/rpiomega/files")
KEPT = "/root/rpiomega-before-restore-{}"
UNITS = ("salt-master.service", "salt-minion.service")


@dataclass(frozen=True)
class MasterFile:
    """A file or folder of a master's backup. `content`: Base64; `target`: of a link; owners by name."""

    path: str
    kind: str  # file, folder, link
    mode: int = 0
    user: str = "root"
    group: str = "root"
    content: str = field(default="", repr=False)
    target: str = ""


@dataclass(frozen=True)
class MasterRestoreResult:
    """Paths in a master's backup. `same`: the board has them with the same content; `new`: it does not have them;
    `other`: it has them with other content; `written`: this step wrote them; `old`: those of `written` whose former
    content was moved to the folder `kept` ("" if there are none).
    """

    same: list[str]
    new: list[str]
    other: list[str]
    written: list[str]
    old: list[str]
    kept: str


@dataclass
class MasterRestore(Step[MasterRestoreResult]):
    """Writes the missing files of a master. A file with other content is an error.

    :param force: move such a file to KEPT and replace it
    """

    step_name = "master_restore"

    files: list[MasterFile] = field(default_factory=list, repr=False)
    force: bool = False

    _result = MasterRestoreResult([], [], [], [], [], "")

    def check(self) -> Diff:
        paths: dict[str, list[str]] = {"same": [], "new": [], "other": []}
        for item in self.files:
            if not any(within(item.path, place) for place in PLACES) or os.path.normpath(item.path) != item.path:
                raise StepError(f"{item.path} is no file of a master's backup", "this is a defect of rpiomega")
            paths[self._state(item)].append(item.path)
        self._result = replace(self._result, same=paths["same"], new=paths["new"], other=paths["other"])
        if self._result.other and not self.force:
            first, more = self._result.other[0], len(self._result.other) - 1
            cause = f"{first}{f' and {more} more' * bool(more)} is there with other content, and is not overwritten"
            raise StepError(cause, f"look at it; --force moves it to {KEPT.format('DATE')} and restores")
        diff = Diff()
        for path in self._result.new:
            diff.add(f"write {path}")
        for path in self._result.other:
            diff.add(f"replace {path}, and keep it")
        return diff

    def apply(self) -> None:
        self._result = replace(self._result, written=[*self._result.new, *self._result.other], old=self._result.other)
        if self._result.other:
            stamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
            self._result = replace(self._result, kept=KEPT.format(stamp))
        # A folder comes before what is in it.
        for item in sorted(self.files, key=lambda item: item.path):
            if self._state(item) != "same":
                self._write(item)
        if self.board.live and self.board.has("systemctl"):
            for unit in UNITS:  # on a blank board there are none; where there are, they read their keys again
                self.board.shell.run(["systemctl", "try-restart", unit])

    def result(self) -> MasterRestoreResult:
        return self._result

    def _state(self, item: MasterFile) -> str:
        path = self.board.path(item.path)
        try:
            found = os.lstat(path)
        except (FileNotFoundError, NotADirectoryError):
            return "new"
        if item.kind == "folder":
            return "same" if stat.S_ISDIR(found.st_mode) else "other"
        if item.kind == "link":
            return "same" if stat.S_ISLNK(found.st_mode) and os.readlink(path) == item.target else "other"
        if not os.path.isfile(path):  # a link to a file with that content is right, too: Salt makes master.pem a link
            return "other"
        with open(path, "rb") as stream:
            return "same" if stream.read() == base64.b64decode(item.content) else "other"

    def _write(self, item: MasterFile) -> None:
        path = self.board.path(item.path)
        if os.path.lexists(path):
            kept = self.board.path(self._result.kept) + item.path
            os.makedirs(os.path.dirname(kept), mode=0o700, exist_ok=True)
            os.chmod(self.board.path(self._result.kept), 0o700)
            if _one_disk(path, kept):
                os.rename(path, kept)
            else:
                self.board.shell.must(["mv", "--", path, kept], "see `df -h` on the board")
        _parents(os.path.dirname(path))
        if item.kind == "folder":
            os.mkdir(path, item.mode)
            os.chmod(path, item.mode)
            os.chown(path, *_owner(item))
        elif item.kind == "link":
            os.symlink(item.target, path)
        else:
            files.write(path, base64.b64decode(item.content), item.mode, _owner(item))


def _parents(folder: str) -> None:
    """Make the missing folders, readable for all whatever the umask: Salt's user has to reach its files."""
    if not os.path.isdir(folder):
        _parents(os.path.dirname(folder))
        os.mkdir(folder)
        os.chmod(folder, 0o755)


def _owner(item: MasterFile) -> tuple[int, int]:
    """Return the IDs of an owner by its name; root where the board has no such user yet.

    The backup has names, because a number may be another user's here. Salt's package creates its user later, and gives
    it its files.
    """
    try:
        user = pwd.getpwnam(item.user).pw_uid
    except KeyError:
        return 0, 0
    try:
        return user, grp.getgrnam(item.group).gr_gid
    except KeyError:
        return user, 0


def _one_disk(path: str, other: str) -> bool:
    return os.lstat(path).st_dev == os.lstat(os.path.dirname(other)).st_dev
