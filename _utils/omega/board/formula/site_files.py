"""The master's copy of the site file, and of the owner's ``salt/`` and ``pillar/``."""

from __future__ import annotations

import base64
import contextlib
import grp
import os
import shutil
import time
from dataclasses import dataclass, field
from pathlib import Path

from omega.agent.board import Board
from omega.agent.files import File
from omega.agent.step import Diff, Step
from omega.board.formula import served, site_tree
from omega.board.formula.formula_tree import served_site
from omega.board.formula.installation import MASTER_CACHE
from omega.board.salt.inventory import SERVED
from omega.system import files, layout
from omega.system.errors import Failure

SITE = "site.sls"  # the site file, among the names of `site_tree`
# The formula's top file hides the owner's, and includes it under this name.
TOP_LINK = f"{SERVED}/site-top.sls"
OVERWRITTEN = "/srv/rpiomega/overwritten"
FOLDER_MODE = 0o750  # of layout.SITE_FOLDER; it also protects the files that the owner creates there


def read_digests(board: Board) -> dict[str, str]:
    """Return name -> `site_tree.digest` for the owner's files on the master."""
    found, _unusable = site_tree.scan(Path(board.path(layout.SITE_FOLDER)))
    return {name: site_tree.digest(path.read_bytes()) for name, path in found.items()}


def read_site_files(board: Board, names: list[str]) -> list[str]:
    """Return the first of the owner's files `names` in Base64: as many as fit into one answer."""
    contents = []
    size = 0
    for name in names:
        content = Path(board.path(layout.SITE_FOLDER), name).read_bytes()
        size += len(content)
        if size > site_tree.MAX_FILE_BYTES:
            break
        contents.append(base64.b64encode(content).decode())
    return contents


@dataclass
class SiteFiles(Step[None]):
    """Writes the site file and the owner's files on the master. The content of the latter appears in no diff or log.

    :param site: the site file's text
    :param contents: name -> Base64, of the owner's files to write
    :param removed: the names of those to remove
    :param expected: name -> the digest that the workstation has read, for SITE and the files above
    :param overwritten: the names of the files to keep a copy of
    """

    step_name = "site"

    site: str
    contents: dict[str, str] = field(default_factory=dict, repr=False)
    removed: list[str] = field(default_factory=list)
    expected: dict[str, str] = field(default_factory=dict)
    overwritten: list[str] = field(default_factory=list)

    def check(self) -> Diff:
        diff = self._site_file().diff(self.board)
        if not self._is_prepared():
            diff.add(f"create {layout.SITE_FOLDER}, readable only by the master")
        for name in self._pending():
            diff.add(f"{'write' if name in self.contents else 'remove'} {layout.SITE_FOLDER}/{name}")
        return diff

    def apply(self) -> None:
        pending = self._pending()
        self._require_unchanged(pending)
        self._keep_copies()
        self._prepare()
        for name in pending:
            if name in self.contents:
                self._write(name)
            else:
                site_tree.remove(self._folder(), name)
        if pending:
            served.clear_cache(self.board.path(MASTER_CACHE))
        self._site_file().apply(self.board)

    def _folder(self) -> Path:
        return Path(self.board.path(layout.SITE_FOLDER))

    def _site_file(self) -> File:
        return File(layout.SITE_FILE, self.site, 0o640, f"root:{_masters_group().gr_name}")

    def _digest(self, name: str) -> str:
        path = self._folder() / name
        return site_tree.digest(path.read_bytes() if path.is_file() else None)

    def _pending(self) -> list[str]:
        """Return the names that differ. Removals come first, because a folder may take the place of a file."""
        desired = dict.fromkeys(self.removed, site_tree.ABSENT)
        desired |= {name: site_tree.digest(base64.b64decode(text)) for name, text in self.contents.items()}
        return [name for name, digest in desired.items() if self._digest(name) != digest]

    def _require_unchanged(self, pending: list[str]) -> None:
        """Raise Failure after an edit since the workstation's check, which may be minutes ago."""
        current = {name: self._digest(name) for name in pending}
        site = served_site(self.board)
        if site != self.site:
            current[SITE] = site_tree.digest(site.encode("utf-8", "surrogateescape"))
        for name, digest in current.items():
            if digest != self.expected.get(name):
                raise Failure(f"{name} has changed on the master during this run", "run the command again")

    def _keep_copies(self) -> None:
        if not self.overwritten:
            return
        copies = files.free_name(f"{OVERWRITTEN}/{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}")
        os.makedirs(self.board.path(OVERWRITTEN), mode=0o700, exist_ok=True)
        for name in self.overwritten:
            source = Path(self.board.path(layout.SITE_FILE)) if name == SITE else self._folder() / name
            files.rewrite(self.board.path(f"{copies}/{name}"), source.read_bytes(), 0o600)
        self.notes.append(f"the master's versions of the overwritten files are kept in {copies}")

    def _is_prepared(self) -> bool:
        if not (self._folder().is_dir() and os.path.islink(self.board.path(TOP_LINK))):
            return False
        status = self._folder().stat()
        return (status.st_mode & 0o777, status.st_gid) == (FOLDER_MODE, _masters_group().gr_gid)

    def _prepare(self) -> None:
        _create_folder(self._folder().parent)
        self._folder().mkdir(mode=0o700, exist_ok=True)
        shutil.chown(self._folder(), group=_masters_group().gr_gid)
        self._folder().chmod(FOLDER_MODE)
        for name in site_tree.FOLDERS:
            _create_folder(self._folder() / name)
        _create_folder(Path(self.board.path(SERVED)))
        files.link(self.board.path(TOP_LINK), str(self._folder() / site_tree.TOP))

    def _write(self, name: str) -> None:
        path = self._folder() / name
        _create_folder(path.parent)
        mode = 0o640 if name.startswith("pillar/") else 0o644
        files.rewrite(str(path), base64.b64decode(self.contents[name]), mode, (os.geteuid(), _masters_group().gr_gid))


def _create_folder(folder: Path) -> None:
    """Create missing folders with mode 0755, regardless of the umask: the master's user must reach its files."""
    if not folder.is_dir():
        _create_folder(folder.parent)
        folder.mkdir()
        folder.chmod(0o755)


def _masters_group() -> grp.struct_group:
    """Salt's packages run the master as the user salt; with pip it runs as root."""
    with contextlib.suppress(KeyError):
        return grp.getgrnam("salt")
    return grp.getgrgid(os.getegid())
