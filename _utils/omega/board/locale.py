"""Generates a locale and sets it as the default."""

from __future__ import annotations

import re
from dataclasses import dataclass

from omega.agent.files import File
from omega.agent.step import Diff, Step
from omega.system import apt, process
from omega.system.errors import Failure

GEN = "/etc/locale.gen"
DEFAULT = "/etc/default/locale"
BUILT_IN = ("C", "POSIX", "C.UTF-8")  # part of the C library


def edit_gen(text: str, name: str) -> str:
    """Return locale.gen(5) with the line of `name` enabled; other lines are preserved."""
    charset = name.partition(".")[2].partition("@")[0] or "ISO-8859-1"  # without the modifier of de_DE.UTF-8@euro
    # The package's own line knows the charset: de_DE@euro has ISO-8859-15.
    known = re.search(rf"^#?[ \t]*({re.escape(name)}[ \t]+\S+)[ \t]*$", text, re.MULTILINE)
    line = known[1] if known else f"{name} {charset}"
    lines = text.splitlines()
    if any(old.split() == line.split() for old in lines):
        return "\n".join(lines) + "\n"
    for index, old in enumerate(lines):
        if old.lstrip("# \t").split() == line.split():
            lines[index] = line
            return "\n".join(lines) + "\n"
    return "\n".join([*lines, line]) + "\n"


def edit_default(text: str, name: str) -> str:
    """Return the default locale file with LANG set. LC_ALL is removed because it would override LANG."""
    kept = [line for line in text.splitlines() if not re.match(r"\s*(export\s+)?(LANG|LC_ALL)=", line)]
    return "\n".join([*kept, f"LANG={name}"]) + "\n"


@dataclass
class Locale(Step[None]):
    """Sets the default locale, and generates it if necessary.

    :param locale: such as ``en_GB.UTF-8``; empty leaves it unchanged
    """

    step_name = "locale"

    locale: str = ""

    def check(self) -> Diff:
        diff = Diff()
        name = self.locale
        if not name:
            return diff
        for file in self._files(name):
            diff += file.diff(self.board)
        if self.board.live and not self._is_generated(name):
            diff.add(f"generate the locale {name}")
        return diff

    def apply(self) -> None:
        name = self.locale
        for file in self._files(name):
            if file.path == GEN:
                file.apply(self.board)
        if self.board.live and not self._is_generated(name):
            if not self.board.has("locale-gen"):
                apt.install(["locales"])
                # The package's file has all names as comments; ours was there first.
                File(GEN, edit_gen(self.board.read(GEN) or "", name)).apply(self.board)
            process.must(["locale-gen"], timeout=600)
            if not self._is_generated(name):
                raise Failure(f"there is no locale {name}", "see /usr/share/i18n/SUPPORTED on the board")
        # Set the default last: programs print warnings if the default locale does not exist.
        for file in self._files(name):
            file.apply(self.board)

    def _files(self, name: str) -> list[File]:
        files = [File(DEFAULT, edit_default(self.board.read(DEFAULT) or "", name))]
        if name not in BUILT_IN:
            files.insert(0, File(GEN, edit_gen(self.board.read(GEN) or "", name)))
        return files

    def _is_generated(self, name: str) -> bool:
        listed = process.logged(["locale", "-a"]).stdout.split()
        return _normalized(name) in map(_normalized, listed)


def _normalized(name: str) -> str:
    """Return a name as glibc compares it: en_GB.utf8 is en_GB.UTF-8."""
    language, dot, charset = name.partition(".")
    return language + dot + charset.lower().replace("-", "")
