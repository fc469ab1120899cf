"""Sends the site file, ``salt/`` and ``pillar/`` to the master, and fetches them.

Like `git push`, sending is refused if the master has changes that this copy of the site has not seen.
"""

from __future__ import annotations

import base64
import contextlib
import difflib
import re
from collections.abc import Iterator

from omega.board.formula import site_tree
from omega.board.formula.site_files import SITE, SiteFiles, read_site_files
from omega.board.formula.site_tree import ABSENT
from omega.cluster.membership import Membership
from omega.system import mask
from rpiomega.errors import Refused
from rpiomega.output import report
from rpiomega.remote import boundary
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session
from rpiomega.site import document, salt_folders, seen

MAX_SHOWN_FILES = 10
MAX_SHOWN_LINES = 30  # of each file
_PILLAR_KEY = re.compile(r"\s*[\w.-]+:(?=\s|$)")


class SiteSync:
    """Compares this copy of the site with the master's.

    :param master: the master's facts
    :param folders: include ``salt/`` and ``pillar/``; otherwise only the site file
    :raises BadInput: see `salt_folders.read`
    :raises NodeError: the master names a file outside these folders
    """

    def __init__(self, session: Session, master: Membership, folders: bool = True):
        self._session = session
        self._served = master.site
        self._text = session.site_file.read_text(encoding="utf-8") if session.site_file.exists() else ""
        self._contents = salt_folders.read(session.site_file.parent) if folders else {}
        self._own = {name: site_tree.digest(content) for name, content in self._contents.items()}
        self._own[SITE] = seen.site_digest(self._text)
        self._masters = dict(master.site_files) if folders else {}
        if not all(map(site_tree.is_name, self._masters)):
            raise boundary.invalid("a file outside salt/ and pillar/")
        self._masters[SITE] = seen.site_digest(master.site)

    def changed(self) -> list[str]:
        """Return the names of the files in ``salt/`` and ``pillar/`` that differ."""
        names = sorted({*self._own, *self._masters} - {SITE})
        return [name for name in names if self._own.get(name) != self._masters.get(name)]

    def unseen(self) -> list[str]:
        """Return the names of the master's files with changes that sending would erase; none on a new master."""
        return seen.unseen(self._session.site_file, self._own, self._masters) if self._served else []

    def require_seen(self, master: Node | None = None) -> None:
        """Raise Refused (``unseen_changes``) if there are `unseen` changes, unless the session overwrites them.

        :param master: print the differences first, which needs this connection
        """
        cluster = self._session.site.cluster
        is_taken_over = document.settings(self._served).get("cluster", cluster) != cluster  # with --new-master
        if self._session.overwrite or is_taken_over or not (names := self.unseen()):
            return
        shown = names[:MAX_SHOWN_FILES]
        if master:
            self._session.warn(*self._differences(master, shown))
        more = f" and {len(names) - len(shown)} more" if names != shown else ""
        cause = f"the master has changes that this copy of the site has not seen: {', '.join(shown)}{more}"
        fetch = f"rpiomega site fetch{self._session.site_option}"
        hint = f"`{fetch}` takes them; --overwrite discards them (for apply, up, bootstrap and remove)"
        raise Refused("unseen_changes", cause, f"{hint}; see `rpiomega help salt changes-on-the-master`")

    @contextlib.contextmanager
    def sending(self) -> Iterator[SiteFiles]:
        """Context manager that yields the step for the master, which the block must run. Raise as `require_seen`."""
        self.require_seen()
        step = self._step()
        if self._session.dry_run:
            yield step
            return
        site_file = self._session.site_file
        names = {*self._own, *self._masters}
        # After an interruption the master has either version. An unseen one still needs --overwrite then.
        either = {name: [self._own.get(name, ABSENT)] for name in names}
        for name in names - {*step.overwritten}:
            either[name].append(self._masters.get(name, ABSENT))
        seen.remember(site_file, either)
        yield step
        seen.remember(site_file, {name: [self._own.get(name, ABSENT)] for name in names})

    def _step(self) -> SiteFiles:
        step = SiteFiles(self._text, overwritten=[name for name in self.unseen() if name in self._masters])
        step.expected[SITE] = site_tree.digest(self._served.encode("utf-8", "surrogateescape"))
        for name in self.changed():
            step.expected[name] = self._masters.get(name, ABSENT)
            if name in self._contents:
                step.contents[name] = base64.b64encode(self._contents[name]).decode()
            else:
                step.removed.append(name)
        return step

    def describe(self) -> list[str]:
        """Return a line for each file that sending changes on the master."""
        names = self.changed()
        if self._served and self._own[SITE] != self._masters[SITE]:
            names.insert(0, SITE)
        send, remove = ("would send", "would remove") if self._session.dry_run else ("sent", "removed")
        return [f"{send if name in self._own else remove} {name}" for name in names]

    def fetch(self, master: Node, names: list[str]) -> None:
        """Take the master's version of files, and keep copies of those that it replaces. Raise NodeError, BadInput.

        :param names: SITE among them is only recorded as seen: the caller has written the site file
        """
        contents = self._download(master, [name for name in names if name != SITE])
        copies = salt_folders.write(self._session.site_file.parent, contents)
        seen.remember(self._session.site_file, {name: [self._masters.get(name, ABSENT)] for name in names})
        for name, content in contents.items():
            self._session.say(f"{'removed' if content is None else 'fetched'} {name}")
        if copies:
            self._session.say(f"your previous files are kept in {copies}")

    def _download(self, master: Node, names: list[str]) -> dict[str, bytes | None]:
        """Return name -> the master's content; None if it lacks the file."""
        contents: dict[str, bytes | None] = dict.fromkeys(names)
        remaining = [name for name in names if name in self._masters]
        size = 0
        while remaining:
            answer = master.query(read_site_files, remaining)
            size += sum(map(len, answer)) * 3 // 4
            if not answer or size > 2 * site_tree.MAX_BYTES:
                raise Refused("too_large", f"{remaining[0]} is too large to fetch", "move it away on the master")
            for name, text in zip(remaining, answer, strict=False):
                try:
                    contents[name] = base64.b64decode(text)
                except ValueError:
                    raise boundary.invalid(f"the content of {name}") from None
            remaining = remaining[len(answer) :]
        return contents

    def _differences(self, master: Node, names: list[str]) -> Iterator[str]:
        theirs = self._download(master, [name for name in names if name != SITE])
        for name in names:
            if name == SITE:
                lines = _diff(name, _settings_lines(self._text), _settings_lines(self._served))
            else:
                lines = _diff(name, _lines(self._contents.get(name)), _lines(theirs[name]))
            yield f"--- {name} (yours)" if name in self._own else f"--- {name} (you do not have it)"
            yield f"+++ {name} (master)" if name in self._masters else f"+++ {name} (removed on the master)"
            yield from lines[:MAX_SHOWN_LINES]
            if lines[MAX_SHOWN_LINES:]:
                yield f"... and {report.count(len(lines) - MAX_SHOWN_LINES, 'more line')}"


def _settings_lines(text: str) -> list[str]:
    shared = document.shared_settings(document.settings(text))
    return [f"{key}: {value}" for key, value in sorted(shared.items())] or ["(not a valid site file)"]


def _lines(content: bytes | None) -> list[str]:
    if content and b"\0" in content:
        return [f"(a binary file, {site_tree.digest(content)[:8]})"]
    return (content or b"").decode(errors="replace").splitlines()


def _diff(name: str, own: list[str], theirs: list[str]) -> list[str]:
    """Return the lines that differ, without secrets. Any value in the pillar may be one, so only its keys are shown."""
    lines = []
    for line in list(difflib.unified_diff(own, theirs, n=0, lineterm=""))[2:]:
        if line.startswith("@@"):
            if name != SITE:
                lines.append(line)
        elif name.startswith("pillar/"):
            key = _PILLAR_KEY.match(line, 1)
            lines.append(f"{line[0]}{key[0] if key else ''} {mask.HIDDEN}")
        else:
            lines.append(mask.masked(line))
    return lines
