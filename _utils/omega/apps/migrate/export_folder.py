"""The folder of `rpiomega export`, on the machine that gets it. Runs as root. All methods raise Failure or OSError."""

from __future__ import annotations

import contextlib
import fcntl
import os
import pwd
import stat
from collections.abc import Iterator
from dataclasses import dataclass, field

from omega.apps.data import file_stream
from omega.apps.data.file_stream import DIRECTORY, FILE
from omega.apps.migrate import tree
from omega.apps.migrate.export import STAGING
from omega.apps.model.trees import Tree, is_directory
from omega.system import files
from omega.system.errors import Refused

MAX_NAMED = 20  # paths in each list of `ExportNotes`


@dataclass(frozen=True)
class ExportLayout:
    """
    How the copies become a project. No path in it comes from a node.

    :param places: {path in the folder: a path in the copies, which begins with the name of one}, none below another
    :param rest: {path in the folder: a copy}, for what `places` has left of that copy
    :param mounted: the paths that Docker will mount. Through a link, it would mount a path outside the folder
    :param texts: {name: content} of the Compose files, which appear last, in this order
    """

    places: dict[str, str]
    rest: dict[str, str] = field(default_factory=dict)
    mounted: list[str] = field(default_factory=list)
    texts: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class ExportNotes:
    """
    Paths in the folder that the owner should know of.

    :param unused: the data that no service mounts
    :param unprivileged: the files that have lost a setuid or setgid bit, or their capabilities
    """

    unused: list[str] = field(default_factory=list)
    unprivileged: list[str] = field(default_factory=list)


class ExportFolder:
    """A folder that is new or empty. `path` may be relative to the home of the user who has run sudo."""

    def __init__(self, path: str) -> None:
        self._user = pwd.getpwuid(int(os.environ.get("SUDO_UID", os.getuid())))
        self.path = os.path.realpath(os.path.join(self._user.pw_dir, path.removeprefix("~/")))
        self._staging = os.path.join(self.path, STAGING)
        self._copies = os.path.join(self._staging, "copies")
        self._project = os.path.join(self._staging, "project")

    @contextlib.contextmanager
    def opened(self) -> Iterator[None]:
        """Prepare for the copies. What `finish` has not completed is deleted afterwards."""
        self._create(self.path)
        if set(os.listdir(self.path)) - {STAGING, "lost+found"}:
            raise Refused("not_empty", f"{self.path} is not empty", "name a new folder")
        with file_stream.open_entry(self.path, STAGING) as staging:
            try:
                fcntl.flock(staging.directory, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise Refused("busy", f"another export is writing to {self.path}", "name another folder") from None
            os.chown(self.path, self._user.pw_uid, self._user.pw_gid)
            os.chmod(self.path, 0o700)  # on the node, too, a private folder protects the app's files
            files.remove_tree(self._staging)  # of an export that was killed
            for directory in (self._staging, self._copies, self._project):
                os.mkdir(directory, 0o700)
            try:
                yield
            finally:
                files.remove_tree(self._staging)

    def directory_of(self, copy: str) -> str:
        """Return the directory to which rsync writes the copy with this name."""
        return os.path.join(self._copies, copy)

    def finish(self, layout: ExportLayout) -> ExportNotes:
        """Put all files in their places, and flush them."""
        for place, origin in layout.places.items():
            self._move(origin, place)
        unused = []
        for place, copy in layout.rest.items():
            if Tree(self.directory_of(copy)).has_files():
                self._move(copy, place)
                unused += self._list_data(place, depth=2)
        for relative in layout.mounted:
            _require_data(self._project, relative, relative)
        unprivileged = self._drop_privileges()

        data = os.listdir(self._project)
        for name, text in layout.texts.items():
            files.write(os.path.join(self._project, name), text, 0o600)
            os.chown(os.path.join(self._project, name), self._user.pw_uid, self._user.pw_gid)
        for names in (data, layout.texts):
            for name in names:
                os.rename(os.path.join(self._project, name), os.path.join(self.path, name))
            os.sync()
        return ExportNotes(unused[:MAX_NAMED], unprivileged[:MAX_NAMED])

    def _move(self, origin: str, place: str) -> None:
        _require_data(self._copies, origin, place)
        target = os.path.join(self._project, place)
        self._create(os.path.dirname(target))
        os.rename(os.path.join(self._copies, origin), target)

    def _list_data(self, place: str, depth: int) -> list[str]:
        """Return the paths at this depth below a place that have files, and delete the directories that have none."""
        path = os.path.join(self._project, place)
        if not Tree(path).has_files():
            files.remove_tree(path)
            return []
        if not depth or not is_directory(path):
            return [place]
        return [found for name in sorted(os.listdir(path)) for found in self._list_data(f"{place}/{name}", depth - 1)]

    def _drop_privileges(self) -> list[str]:
        """A node must not be able to leave a program that runs as root here. Return the paths that were changed."""
        changed = []
        for relative, status in tree.walk(self._project):
            if not stat.S_ISREG(status.st_mode):
                continue
            path = os.path.join(self._project, relative)
            has_capabilities = tree.CAPABILITIES in tree.attribute_names(path)
            if has_capabilities:
                os.removexattr(path, tree.CAPABILITIES)
            if has_capabilities or status.st_mode & (stat.S_ISUID | stat.S_ISGID):
                os.chmod(path, status.st_mode & file_stream.PERMISSIONS)
                changed.append(relative)
        return changed

    def _create(self, directory: str) -> None:
        """Create a directory and its parents, for the user."""
        if not os.path.lexists(directory):
            self._create(os.path.dirname(directory))
            os.mkdir(directory)
            os.chmod(directory, 0o755)
            os.chown(directory, self._user.pw_uid, self._user.pw_gid)


def _require_data(root: str, relative: str, place: str) -> None:
    """Raise Failure unless a path below `root` is a file or a directory, and has no link on its way."""
    with file_stream.open_entry(root, relative) as entry:
        entry.require(FILE, DIRECTORY)
        if not entry.kind():
            raise Refused("no_data", f"the app has no {place}", "see `rpiomega status`")
