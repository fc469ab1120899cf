"""
Collect a stack's compose files and the files that they reference.

References are discovered by running the Docker CLI on private copies: each file that it reports as missing is fetched
from the master's file server. The CLI's own rules for YAML, `${NAME}` and merging therefore apply.
"""

from __future__ import annotations

import base64
import os
import re
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Union

from omega.apps.records import record_store
from omega.cluster.swarm.api import SwarmError
from omega.system import compose_file
from omega.system.files import private

if TYPE_CHECKING:
    from omega.stacks.proxy import Mutation

Compose = Union[str, dict[str, Any], list[Union[str, dict[str, Any]]]]  # see `Files`

SALT = "salt://"
# The error of Go's os package for a missing file; the same in every CLI release.
_MISSING = re.compile(r"(?:open|stat|lstat) (/.+?): no such file or directory")


def check_name(name: str) -> None:
    """Raise SwarmError ("refused") if `name` is not a valid stack name."""
    if not record_store.NAME.fullmatch(str(name)):
        raise SwarmError("refused", f"stack {name!r}: a name may have up to 63 lower-case letters, digits, - and _")


class Files:
    """
    Private copies of a stack's compose files.

    :param compose: one item or a list; each is a mapping (inline content), an absolute path on this node, or a file on
        the master: `salt://a/b.yml` or `a/b.yml`
    :param folder: an empty directory that only root can read
    :param fetch: copies a `salt://` URL to a destination; returns the path, or "" if the master has no such file
    :param home: root's home directory
    :raises SwarmError: "refused" if a file is missing or unreadable
    :ivar paths: the files to pass to the Docker CLI, in order
    :ivar shown: their names for messages
    :ivar working: the base of relative paths, which is the first file's directory
    :ivar root: the local mirror of the file server's root
    :ivar home: a symlink to root's home directory, which makes `~` and `${HOME}` recognisable in the specs"""

    def __init__(self, compose: Compose, folder: str, fetch: Callable[[str, str], str], home: str = "/root") -> None:
        items = compose if isinstance(compose, (list, tuple)) else [compose]
        if not items or not all(items):
            raise SwarmError("refused", "compose: name a compose file, or give its content")
        self._fetch = fetch
        self._environment = ""
        self._fetched: list[str] = []
        self._requested: set[str] = set()
        self.folder = os.path.realpath(folder)
        # Nest the root deeply, so that `../../x` still resolves inside the directory and can be detected.
        self.root = os.path.join(self.folder, *"_____", "files")
        self.home = os.path.join(self.folder, "home")
        os.makedirs(self.root, 0o700)
        os.symlink(home, self.home)
        self.shown = [_shown(item) for item in items]
        self.paths = [self._prepare(item, number) for number, item in enumerate(items)]
        self.working = os.path.dirname(self.paths[0])

    def _prepare(self, item: str | dict[str, Any], number: int) -> str:
        if isinstance(item, dict):
            path = os.path.join(self.root, f".compose-{number}.yml")
            with open(path, "x", encoding="utf-8", opener=private) as file:
                # JSON keeps `1e3`, `on` and `22:22` as strings in every parser.
                file.write(compose_file.dumps(_plain(item)))
            return path
        if item.startswith("/"):
            _check_readable(item)
            return item
        source, mark, environment = self.shown[number].partition("?")
        self._environment = self._environment or mark + environment
        return self._download(source, mark + environment, "compose file")

    def _download(self, source: str, environment: str, role: str) -> str:
        """Copy a file of the master to its place below `root`; return the path."""
        path = os.path.join(self.root, os.path.normpath(source[len(SALT) :]))
        os.makedirs(os.path.dirname(path), 0o700, exist_ok=True)
        if not self._fetch(source + environment, path):
            raise SwarmError("refused", f"{source} ({role}): the master has no such file; add it to the file roots")
        return path

    def add(self, name: str, content: bytes) -> None:
        """Create a file that inline content refers to by its name."""
        with open(os.path.join(self.root, name), "wb") as file:
            file.write(content)

    def fetch_missing(self, output: str) -> bool:
        """
        Fetch the file that the Docker CLI reported as missing. Return whether the CLI should be run again.

        :param output: the CLI's error output
        :raises SwarmError: "refused" if the master does not have the file
        """
        missing = _MISSING.search(output)
        path = os.path.normpath(missing[1]) if missing else ""
        if not path or path in self._requested:
            return False
        if not path.startswith(self.root + os.sep):
            if path.startswith(self.folder + os.sep) and not path.startswith(self.home + os.sep):
                where = os.path.relpath(path, self.working)
                raise SwarmError(
                    "refused", f"{where} (named in {self._display_names()}): it is outside the master's file roots"
                )
            return False
        self._requested.add(path)
        source = SALT + os.path.relpath(path, self.root)
        self._fetched.append(self._download(source, self._environment, f"named in {self._display_names()}"))
        return True

    def _display_names(self) -> str:
        return ", ".join(self.shown)

    def secrets_from_master(self, mutations: list[Mutation]) -> list[str]:
        """Return the names of the secrets that came from the master's file server, which every node can read."""
        contents = set()
        for path in self._fetched:
            with open(path, "rb") as file:
                contents.add(base64.b64encode(file.read()).decode())
        secrets = [item.body for item in mutations if item.kind == "secrets" and item.verb != "remove"]
        return sorted(body.get("Name") or "?" for body in secrets if body.get("Data") in contents)

    def restore_paths(self, text: str) -> str:
        """Replace the paths of the private copies in `text` with the names that the owner knows."""
        for number, path in enumerate(self.paths):
            text = text.replace(path, self.shown[number])
        return text.replace(self.root + os.sep, SALT).replace(self.home, "~")


def _shown(item: object) -> str:
    if isinstance(item, dict):
        return "inline compose content"
    if not isinstance(item, str):
        raise SwarmError("refused", f"compose {item!r}: must be a file or a mapping")
    return item if item.startswith(("/", SALT)) else SALT + item


def _check_readable(path: str) -> None:
    try:
        with open(path, "rb") as file:
            file.read(1)
    except OSError as error:
        raise SwarmError("refused", f"compose file {path}: {error.strerror}") from None


def _plain(value: object) -> object:
    """Convert a value to plain JSON types: Salt passes its own types, and YAML keys need not be strings."""
    if isinstance(value, dict):
        return {str(key): _plain(item) for key, item in value.items()}
    return [_plain(item) for item in value] if isinstance(value, (list, tuple)) else value
