"""The folder of `rpiomega export`, on the machine that gets it. Runs as root. All methods raise Failure or OSError."""

from __future__ import annotations

import contextlib
import fcntl
import os
import pwd
from collections.abc import Iterator
from typing import IO

from omega.core import file_mirror, file_stream, files
from omega.core.errors import Refused
from omega.core.file_stream import DIRECTORY, FILE, CopySummary, StreamEntry

STAGING = ".incomplete-export"  # in the folder; it has all files until the last one has arrived


class ExportFolder:
    """A folder that is new or empty. `path` may be relative to the home of the user who has run sudo."""

    def __init__(self, path: str) -> None:
        self._user = pwd.getpwuid(int(os.environ.get("SUDO_UID", os.getuid())))
        self.path = os.path.realpath(os.path.join(self._user.pw_dir, path.removeprefix("~/")))
        self._staging = os.path.join(self.path, STAGING)

    @contextlib.contextmanager
    def opened(self) -> Iterator[None]:
        """Prepare for `receive`. What `finish` has not completed is deleted afterwards."""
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
            file_mirror.remove(staging)  # of an export that was killed
            os.mkdir(self._staging, 0o700)
            try:
                yield
            finally:
                file_mirror.remove(staging)

    def receive(self, relative: str, stream: IO[bytes]) -> CopySummary:
        """Mirror a stream to a path in the folder."""
        self._create(os.path.dirname(os.path.join(self._staging, relative)))
        with self._entry(relative) as entry:
            summary = file_mirror.receive(stream, entry)
            entry.require(FILE, DIRECTORY)
        return summary

    def finish(self, mounted: list[str], texts: dict[str, str]) -> None:
        """
        Put all files in their places, and flush them.

        :param mounted: the paths that Docker will mount. Through a link, it would mount a path outside the folder
        :param texts: {name: content} of the Compose files, which appear last, in this order
        """
        for relative in mounted:
            with self._entry(relative) as entry:
                entry.require(FILE, DIRECTORY)
                if not entry.kind():
                    raise Refused("no_data", f"the app has no {relative}", "see `rpiomega status`")
        data = os.listdir(self._staging)
        for name, text in texts.items():
            files.write(os.path.join(self._staging, name), text, 0o600)
            os.chown(os.path.join(self._staging, name), self._user.pw_uid, self._user.pw_gid)
        for names in (data, texts):
            for name in names:
                os.rename(os.path.join(self._staging, name), os.path.join(self.path, name))
            os.sync()

    def _entry(self, relative: str) -> contextlib.AbstractContextManager[StreamEntry]:
        return file_stream.open_entry(self._staging, relative)

    def _create(self, directory: str) -> None:
        """Create a directory and its parents, for the user. No tree of a stream is below another."""
        if not os.path.lexists(directory):
            self._create(os.path.dirname(directory))
            os.mkdir(directory)
            os.chmod(directory, 0o755)
            os.chown(directory, self._user.pw_uid, self._user.pw_gid)
