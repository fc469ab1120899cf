"""Salt from the project's own apt repository (arm64 and amd64 only), or a mirror: pinned key, pinned release.

Source: the project's install guide, "Linux (DEB)".
"""

from __future__ import annotations

import http.client
import os
import re
import tempfile
import urllib.request
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from omega.core import apt_sources, openpgp
from rpiomega.node import apt, files, salt_pip, service
from rpiomega.node.board import Board, read_file
from rpiomega.node.errors import StepError
from rpiomega.node.files import File
from rpiomega.node.step import Diff

SOURCES = f"{apt_sources.PARTS}/salt.sources"
PREFERENCES = "/etc/apt/preferences.d/rpiomega-salt"
# Past and present locations of Salt's packages. Our source replaces all entries for them, because entries with
# different keys make apt reject every source (omega.core.apt_sources).
KNOWN_LOCATIONS = (
    "repo.saltproject.io",
    "repo.saltstack.com",
    "archive.repo.saltproject.io",
    "packages.broadcom.com/artifactory/saltproject-deb",
)
KEYRING = "/etc/apt/keyrings/salt-archive-keyring.gpg"
ARCHITECTURES = ("amd64", "arm64")
PYTHON = "/opt/saltstack/salt/bin/python3"
SALT_SOURCES = "/opt/saltstack/salt/lib/python3.*/site-packages/salt"
_QUERY = """
import importlib.metadata, sys
for pin in sys.argv[1:]:
    name, version = pin.split("==")
    if version in [found.version for found in importlib.metadata.distributions(name=name)]:
        print(pin)
"""
PROBE_TIMEOUT = 6.0
_NETWORK = "check the board's network, or set salt.source to pip in the site file"


@dataclass(frozen=True)
class AptRepository:
    """Salt's apt repository, or a mirror of it."""

    uri: str
    key_url: str
    fingerprint: str


def reachable(uri: str) -> str:
    """Return "" if the repository at `uri` is reachable, otherwise the error message."""
    try:
        with urllib.request.urlopen(f"{uri.rstrip('/')}/dists/stable/InRelease", timeout=PROBE_TIMEOUT) as answer:
            return "" if answer.status == 200 else f"HTTP {answer.status}"
    except (OSError, http.client.HTTPException) as error:
        return str(getattr(error, "reason", error))


def installed(board: Board) -> str:
    """Return the version of the salt-minion package, an empty string if it is not installed."""
    if not board.has("dpkg-query"):
        return ""
    result = board.shell.run(["dpkg-query", "-W", "-f", "${db:Status-Status} ${Version}", "salt-minion"])
    status, _, version = result.output.strip().partition(" ")
    return version if status == "installed" and not result.code else ""


def missing_libraries(board: Board, lock: str) -> list[str]:
    """Return ``name==version`` for each library of a lock file that Salt's Python lacks in that version.

    Salt's Python is queried because the directory of the libraries differs between releases.
    """
    pins = re.findall(r"(?m)^[\w.-]+==\S+", lock)
    if not board.exists(PYTHON):
        return pins
    present = board.shell.run([board.path(PYTHON), "-I", "-c", _QUERY, *pins]).output.split()
    return [pin for pin in pins if pin not in present]


class Onedir:
    """Installs Salt's onedir packages in release `version` ("3008" or "3008.3"), optionally with the master.

    :param lock: the text of the lock file with the libraries that the formula needs
    """

    def __init__(self, board: Board, version: str, master: bool, repository: AptRepository, lock: str = ""):
        self.board = board
        self.lock = lock
        self.uri = repository.uri
        self.key_url = repository.key_url
        self.fingerprint = repository.fingerprint.upper()
        self.version = version
        self.notes: list[str] = []
        self.packages = ["salt-minion", "salt-master"] if master else ["salt-minion"]

    def check(self) -> Diff:
        """Return what is missing."""
        diff = Diff()
        change = self._sources()
        for path, text in change.files.items():
            if not path.endswith(".save"):
                diff += File(path, text).diff(self.board)
        diff.lines += change.remarks
        diff += self._pin().diff(self.board)
        if not self._has_key():
            diff.add(f"fetch the key {self.fingerprint} to {KEYRING}")
        for package in apt.missing(self.board, self.packages):
            diff.add(f"install {package} {self.version}")
        current = installed(self.board)
        if current and not self._matches(current):
            diff.add(f"salt {current} -> {self.version}")
        for library in missing_libraries(self.board, self.lock):
            diff.add(f"install {library} for Salt (salt-pip)")
        for path in salt_pip.links(self.board):
            diff.add(f"remove the link {path}: it points to another installation of Salt")
        return diff

    def apply(self) -> None:
        """Install what is missing."""
        self.board.need_space("/", 700, "Salt")
        apt.install(self.board, ["ca-certificates"])
        self._configure_repository()
        current = installed(self.board)
        if current and not self._matches(current):
            apt.change(self.board, self.packages)
        if missing := apt.missing(self.board, self.packages):
            self._install(missing)
        # A point release may bring a new Python, and lose the libraries installed for the old one (salt#70513).
        if missing_libraries(self.board, self.lock):
            # salt-pip runs pip as a module, and takes no -I. The variable keeps the current folder off the module path.
            environment = {"PYTHONSAFEPATH": "1"}
            options = ["--only-binary=:all:", "--upgrade"]
            salt_pip.install_locked(self.board, ["salt-pip"], self.lock, options, environment)
        for path in salt_pip.links(self.board):
            os.unlink(self.board.path(path))

    def _install(self, packages: list[str]) -> None:
        """Install packages, without the work that their scripts would waste.

        They start the daemons, which lack our settings and take 5 to 10 s to stop. That of salt-common compiles all of
        its Python on one core (pkg/debian/salt-common.postinst), most of which Salt never imports. An empty
        module `compileall` prevents that; Python compiles the other libraries when it first imports them.
        """
        units = [f"{name}.service" for name in packages]
        with service.held_back(self.board, units), tempfile.TemporaryDirectory() as modules:
            Path(modules, "compileall.py").touch()
            apt.install(self.board, packages, {"PYTHONPATH": modules})
        for sources in self.board.glob(SALT_SOURCES):
            salt_pip.compile_salt(self.board, PYTHON, sources)

    def _matches(self, version: str) -> bool:
        return version == self.version or version.startswith(
            (f"{self.version}.", f"{self.version}-", f"{self.version}+")
        )

    def _configure_repository(self) -> None:
        """Write the key, source and pin. If apt rejects them, restore every file so that apt keeps working."""
        current, key = self._present()
        desired = {KEYRING: self._fetch_key() if key is None else key, PREFERENCES: self._pin().text}
        change = self._sources()
        desired.update(change.files)
        modes = change.modes(desired, self.board.root)
        before: dict[str, str | bytes | None] = {path: read_file(self.board.path(path)) for path in desired}
        before[KEYRING] = current
        desired = {path: text for path, text in desired.items() if text != before[path]}
        if not desired:
            return
        try:
            self._write(desired, modes)
            apt.update(self.board)
        except BaseException:
            self._write({path: before[path] for path in desired}, modes)
            raise
        self.notes += change.remarks

    def _write(self, texts: Mapping[str, str | bytes | None], modes: dict[str, int]) -> None:
        for path, text in texts.items():
            if text is None:
                File(path, None).apply(self.board)
            else:
                files.write(self.board.path(path), text, modes[path])

    def _fetch_key(self) -> bytes:
        try:
            with urllib.request.urlopen(self.key_url, timeout=30) as answer:
                data = answer.read(1_000_000)
        except (OSError, ValueError, http.client.HTTPException) as error:
            raise StepError(f"Salt's signing key cannot be fetched from {self.key_url}: {error}", _NETWORK) from None
        try:
            return openpgp.pinned(data, self.fingerprint)
        except openpgp.SigningKeyError as error:
            hint = "a proxy, captive portal or attacker may have replied: compare the key with Salt's install guide"
            raise StepError(f"{self.key_url} is not Salt's signing key: {error}", hint) from None

    def _has_key(self) -> bool:
        current, key = self._present()
        return key is not None and current == key

    def _present(self) -> tuple[bytes | None, bytes | None]:
        """Return the current keyring, and the keyring reduced to the pinned key (None if it lacks that key)."""
        try:
            with open(self.board.path(KEYRING), "rb") as handle:
                current = handle.read()
        except OSError:
            return None, None
        try:
            return current, openpgp.pinned(current, self.fingerprint)
        except openpgp.SigningKeyError:
            return current, None

    def _sources(self) -> apt_sources.SourceChange:
        """Return what has to change in apt's sources: ours is the only entry for Salt's packages."""
        stanza = (
            "Types: deb\n"
            f"URIs: {self.uri}\n"
            "Suites: stable\n"
            "Components: main\n"
            f"Architectures: {' '.join(ARCHITECTURES)}\n"
            f"Signed-By: {KEYRING}\n"
        )
        try:
            found = apt_sources.read(self.board.root)
        except OSError as error:
            raise StepError(
                f"{error.filename} cannot be read: {error.strerror}", "check the file and the card"
            ) from None
        return apt_sources.replace(found, SOURCES, stanza, [self.uri], KEYRING, KNOWN_LOCATIONS, self.board.exists)

    def _pin(self) -> File:
        text = (
            f"Package: salt-*\nPin: version {self.version}{'' if '.' in self.version else '.'}*\nPin-Priority: 1001\n"
        )
        return File(PREFERENCES, text)
