"""The configuration files of a proxy, within the limits of docs/reference/commands.md."""

from __future__ import annotations

from omega.system.input_limits import MAX_DEPTH
from rpiomega.apps.proxy.container import ProjectService, Unreadable

MAX_WORDS = 500_000  # each counts wherever it is included, imported or inherited
MAX_PATTERNS = 1000  # the different paths and patterns that are read
MAX_ROUTES = 5000  # one for each host name, location and upstream


class Configuration:
    """One reading of a proxy's files. All methods raise Unreadable.

    :ivar variables: the names of the container's variables that the files use
    """

    def __init__(self, proxy: ProjectService) -> None:
        self.proxy = proxy
        self.variables: set[str] = set()
        self._texts: dict[str, dict[str, str]] = {}
        self._words = 0

    def read(self, pattern: str) -> dict[str, str]:
        """Return `ProjectService.read` of a glob pattern."""
        if pattern not in self._texts:
            if len(self._texts) >= MAX_PATTERNS:
                raise Unreadable(f"it includes more than the limit of {MAX_PATTERNS} files")
            self._texts[pattern] = self.proxy.read(pattern)
        self.count(sum(map(len, self._texts[pattern].values())) // 100)  # a file may be one long word
        return dict(self._texts[pattern])

    def variable(self, name: str, default: str = "") -> str:
        """Return the value of a variable of the container."""
        self.variables.add(name)
        value = self.proxy.environment.get(name, default)
        self.count(len(value))
        return value

    def count(self, words: int) -> None:
        """Account for words that are about to be processed."""
        self._words += words
        if self._words > MAX_WORDS:
            raise Unreadable(f"it has more than the limit of {MAX_WORDS} words, with its includes expanded")


def check_depth(path: str, depth: int) -> None:
    """Raise Unreadable if blocks and includes are nested too deeply."""
    if depth > MAX_DEPTH:
        raise Unreadable(f"{path} is nested deeper than the limit of {MAX_DEPTH} levels, or includes itself")
