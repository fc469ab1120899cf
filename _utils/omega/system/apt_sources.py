"""
Parse apt sources in both formats of sources.list(5), and replace the entries of one repository.

apt rejects all sources if two entries for a repository name different keys (`Signed-By`), so rpiomega's entry replaces
all others for the same packages. Each file that loses an entry is backed up. Standard library only: also used on blank
boards.
"""

from __future__ import annotations

import glob
import os
import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from urllib.parse import unquote, urlsplit

from omega.system import files, mask

MAIN = "/etc/apt/sources.list"
PARTS = "/etc/apt/sources.list.d"
KEYRINGS = "/etc/apt/keyrings"
_PORTS = {"http": 80, "https": 443}
_OFF = ("no", "false", "without", "off", "disable", "0")
_LINE = re.compile(r'\s*(deb|deb-src)\s+(?:\[([^\]]*)\]\s*)?("[^"]*"|[^\s"#]+)\s+("[^"]*"|[^\s"#]+)(.*)')
_FIELD = re.compile(r"([^\s:#]+)[ \t]*:(.*)")


@dataclass
class SourceEntry:
    """A source entry on the lines ``first:end`` of its file. The keys of `fields` are lower case."""

    first: int
    end: int
    types: list[str]
    uris: list[str]
    suites: list[str]
    fields: dict[str, str] = field(default_factory=dict)
    enabled: bool = True


@dataclass
class SourceChange:
    """
    Changes to the source files.

    :param files: ``{path: new text}``; None removes the file
    :param remarks: one message for each removed entry
    :param copies: ``{backup path: original path}``
    """

    files: dict[str, str | None] = field(default_factory=dict)
    remarks: list[str] = field(default_factory=list)
    copies: dict[str, str] = field(default_factory=dict)

    def modes(self, paths: Iterable[str], root: str = "/") -> dict[str, int]:
        """Return ``{path: permission bits}``: a source file and its backup keep the file's mode, others get 0644."""
        lists = {path: f"{root.rstrip('/')}{self.copies.get(path, path)}" for path in paths if path in self.files}
        return {path: path in lists and files.mode_of(lists[path]) or 0o644 for path in paths}


def stanza(uri: str, suite: str, components: Iterable[str], architectures: Iterable[str], key_file: str) -> str:
    """Return the text of a ``*.sources`` file for a repository that one key signs."""
    return (
        f"Types: deb\nURIs: {uri}\nSuites: {suite}\nComponents: {' '.join(components)}\n"
        f"Architectures: {' '.join(architectures)}\nSigned-By: {key_file}\n"
    )


def read(root: str = "/") -> dict[str, str]:
    """
    Return ``{path: text}`` of the source files below `root`. Invalid UTF-8 is preserved.

    :raises OSError: a file cannot be read
    """
    texts = {}
    for path in (MAIN, *(f"{PARTS}/{name}" for name in _names(f"{root.rstrip('/')}{PARTS}"))):
        if os.path.isfile(f"{root.rstrip('/')}{path}"):
            with open(f"{root.rstrip('/')}{path}", encoding="utf-8", errors="surrogateescape", newline="") as file:
                texts[path] = file.read()
    return texts


def _names(folder: str) -> list[str]:
    """Return the files of a folder that apt reads (apt.conf(5), sources.list(5))."""
    names = sorted(os.path.basename(path) for path in glob.glob(f"{folder}/*"))
    return [name for name in names if re.fullmatch(r"[A-Za-z0-9_.-]+\.(list|sources)", name)]


def entries(path: str, text: str) -> list[SourceEntry]:
    """Return the entries of a source file, including stanzas with ``Enabled: no``."""
    return _stanzas(text) if path.endswith(".sources") else _lines(text)


def _lines(text: str) -> list[SourceEntry]:
    result = []
    for number, line in enumerate(text.splitlines(keepends=True)):
        match = _LINE.match(line)
        if match:
            kind, options, uri, suite, _ = match.groups()
            pairs = (word.partition("=") for word in (options or "").split())
            fields = {name.rstrip("+-").lower(): value for name, _, value in pairs}
            result.append(SourceEntry(number, number + 1, [kind], [_unquote(uri)], [_unquote(suite)], fields))
    return result


def _unquote(word: str) -> str:
    return unquote(word.strip('"')) if word.startswith('"') else word


def _stanzas(text: str) -> list[SourceEntry]:
    result = list[SourceEntry]()
    fields = dict[str, str]()
    name = ""
    first = 0
    lines = text.splitlines(keepends=True)
    for number, line in enumerate([*lines, "\n"]):
        if not line.strip("\r\n"):
            if fields:
                result.append(_stanza(first, number, fields))
            fields = {}
            name = ""
            first = number + 1
        elif not line.startswith("#"):
            match = _FIELD.match(line)
            if line[0] in " \t" and name:
                fields[name] = f"{fields.get(name, '')} {line.strip()}"
            elif match:
                name = match[1].lower()
                fields[name] = match[2].strip()
    return result


def _stanza(first: int, end: int, fields: dict[str, str]) -> SourceEntry:
    split = {name: fields.get(name, "").split() for name in ("types", "uris", "suites")}
    enabled = fields.get("enabled", "yes").lower() not in _OFF
    return SourceEntry(first, end, split["types"], split["uris"], split["suites"], fields, enabled)


def normal(uri: str) -> str:
    """Normalise a URI to ``host/path`` (only the path for ``file:``), so that different spellings compare equal."""
    try:
        parts = urlsplit(re.sub(r"^(?:mirror\+|tor\+)+", "", uri.strip(), flags=re.IGNORECASE))
        port = parts.port
    except ValueError:
        return uri.strip()  # apt refuses it as well
    path = re.sub(r"/+", "/", unquote(parts.path)).rstrip("/")
    host = (parts.hostname or "").rstrip(".")
    return f"{host}{f':{port}' if port not in (None, _PORTS.get(parts.scheme)) else ''}{path}"


def replace(
    files: dict[str, str],
    path: str,
    stanza: str | None,
    uris: list[str],
    key_file: str,
    also: Iterable[str] = (),
    exists: Callable[[str], bool] = os.path.exists,
) -> SourceChange:
    """
    Return the Change that makes `stanza` the only enabled entry for its packages.

    :param files: all source files, from `read`
    :param path: rpiomega's ``*.sources`` file
    :param stanza: rpiomega's entry; None removes it and keeps all other entries
    :param uris: the repository's URIs
    :param key_file: the `Signed-By` value of rpiomega's entry
    :param also: other ``host/path`` prefixes that serve the same packages, such as a vendor's former address
    :param exists: checks whether a path exists, so that no earlier backup is overwritten
    """
    change = SourceChange()
    below = tuple(f"{normal(f'https://{place}')}/" for place in also)
    known = {normal(uri) for uri in uris}

    def same_repository(uri: str) -> bool:
        return normal(uri) in known or f"{normal(uri)}/".startswith(below)

    for name, text in sorted(files.items()):
        own = name == path
        if own or stanza is not None:
            _edit(
                change,
                name,
                text,
                same_repository if stanza is not None else None,
                key_file if own else None,
                stanza,
                exists,
            )
    if stanza is not None:
        existing = change.files.get(path, files.get(path)) or ""
        change.files[path] = f"{existing.rstrip()}\n\n{stanza}" if existing.strip() else stanza
    change.files = {name: text for name, text in change.files.items() if text != files.get(name)}
    return change


def _edit(
    change: SourceChange,
    name: str,
    text: str,
    same_repository: Callable[[str], bool] | None,
    own_key: str | None,
    stanza: str | None,
    exists: Callable[[str], bool],
) -> None:
    """Remove from one file the entries that `same_repository` matches, and those whose key file is `own_key`."""
    lines: list[str | None] = [*text.splitlines(keepends=True)]
    changed = False
    foreign = []
    for entry in entries(name, text):
        ours = own_key is not None and entry.fields.get("signed-by") == own_key
        # apt itself reports a conflict with a stanza that also has the URIs of other repositories.
        same = same_repository is not None and entry.enabled and entry.uris and all(map(same_repository, entry.uris))
        if ours or same:
            lines[entry.first : entry.end] = [None] * (entry.end - entry.first)
            changed = True
            if not (ours and _is_unmodified(entry, stanza)):
                foreign.append(entry)
    if not changed:
        return
    rest = "".join(line for line in lines if line is not None)
    # Remove a file that has only comments left; the backup keeps them.
    keep = name == MAIN or any(line.strip() and not line.startswith("#") for line in rest.splitlines())
    change.files[name] = re.sub(r"\n{3,}", "\n\n", rest) if keep else None
    if foreign:
        # apt silently ignores *.save (`apt-config dump Dir::Ignore-Files-Silently`).
        copy = files.free_name(f"{name}{files.BACKUP_SUFFIX}", ".save", exists)
        change.files[copy] = text
        change.copies[copy] = name
        for entry in foreign:
            source = mask.masked(f"{' '.join(entry.uris)} {' '.join(entry.suites)}".strip())
            change.remarks.append(f"the entry for {source} is removed from {name}, and the old file is kept as {copy}")


def _is_unmodified(entry: SourceEntry, stanza: str | None) -> bool:
    """Return whether an entry has the same fields as `stanza`, and none that the owner has added."""
    if not stanza:
        return True
    (expected,) = _stanzas(stanza)
    return set(entry.fields) == set(expected.fields) and entry.fields.get("components") == expected.fields.get(
        "components"
    )


def has_origin(policy: str, patterns: Iterable[str], codename: str) -> bool:
    """
    Return whether any source matches an ``Origins-Pattern`` of unattended-upgrades.

    :param policy: the output of ``apt-cache policy``, which abbreviates each field to its initial, and codename to n
    :param patterns: entries with the fields origin, label, archive and codename, without wildcards
    :param codename: the value of ``${distro_codename}``
    """
    releases = [set(line.split(",")) for line in re.findall(r"^\s+release (.*)$", policy, re.MULTILINE)]
    for pattern in patterns:
        fields = (item.partition("=") for item in pattern.replace("${distro_codename}", codename).split(","))
        required = {f"{'n' if key == 'codename' else key[0]}={value}" for key, _, value in fields}
        if any(required <= release for release in releases):
            return True
    return False
