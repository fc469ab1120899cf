"""Salt from the project's own apt repository (arm64 and amd64 only), or a mirror: pinned key, pinned release.

Source: the project's install guide, "Linux (DEB)".
"""

from __future__ import annotations

import http.client
import os
import re
import tempfile
import urllib.request
from dataclasses import dataclass
from pathlib import Path

from omega.agent.board import Board
from omega.agent.files import File
from omega.agent.step import Diff
from omega.board import apt_repository
from omega.board.salt import preinstall, salt_pip
from omega.board.salt.preinstall import Preinstall
from omega.system import apt, apt_sources, layout, openpgp, process, systemctl, vendor
from omega.system.errors import Failure

SOURCES = f"{apt_sources.PARTS}/salt.sources"
PREFERENCES = "/etc/apt/preferences.d/rpiomega-salt"
# Past and present locations of Salt's packages. Our source replaces all entries for them, because entries with
# different keys make apt reject every source (omega.system.apt_sources).
KNOWN_LOCATIONS = (
    "repo.saltproject.io",
    "repo.saltstack.com",
    "archive.repo.saltproject.io",
    "packages.broadcom.com/artifactory/saltproject-deb",
)
KEYRING = "/etc/apt/keyrings/salt-archive-keyring.gpg"
ARCHITECTURES = ("amd64", "arm64")
PYTHON = layout.SALT_ONEDIR_PYTHON
SALT_SOURCES = "/opt/saltstack/salt/lib/python3.*/site-packages/salt"
_QUERY = """
import importlib.metadata, sys
for pin in sys.argv[1:]:
    name, version = pin.split("==")
    if version in [found.version for found in importlib.metadata.distributions(name=name)]:
        print(pin)
"""
# The folder of salt-pip's libraries, which the onedir puts on its module path (pkg/common/onedir).
_PRINT_EXTRAS = "import sys; print(next((path for path in sys.path if '/extras' in path), ''))"
PROBE_TIMEOUT = 6.0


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
    result = apt.run("dpkg-query", "-W", "-f", "${db:Status-Status} ${Version}", "salt-minion")
    status, _, version = result.stdout.strip().partition(" ")
    return version if status == "installed" and not result.returncode else ""


def missing_libraries(board: Board, lock: str) -> list[str]:
    """Return ``name==version`` for each library of a lock file that Salt's Python lacks in that version.

    Salt's Python is queried because the directory of the libraries differs between releases.
    """
    pins = re.findall(r"(?m)^[\w.-]+==\S+", lock)
    if not board.exists(PYTHON):
        return pins
    present = process.logged([board.path(PYTHON), "-I", "-c", _QUERY, *pins]).stdout.split()
    return [pin for pin in pins if pin not in present]


class Onedir:
    """Installs Salt's onedir packages in release `version` ("3008" or "3008.3"), optionally with the master.

    :param lock: the text of the lock file with the libraries that the formula needs
    :param preinstall: other packages, which a board without Salt gets in the same run of apt
    """

    def __init__(
        self,
        board: Board,
        version: str,
        master: bool,
        repository: AptRepository,
        lock: str = "",
        preinstall: Preinstall | None = None,
    ):
        self.preinstall = preinstall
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
        if apt.interrupted() and not apt.in_use():  # Salt's programs may be empty files
            return Diff(["finish the interrupted installation of packages"])
        diff = Diff()
        change = self._sources()
        for path, text in change.files.items():
            if not path.endswith(".save"):
                diff += File(path, text).diff(self.board)
        diff.lines += change.remarks
        diff += self._pin().diff(self.board)
        if not self._has_key():
            diff.add(f"fetch the key {self.fingerprint} to {KEYRING}")
        for package in apt.missing(self.packages):
            diff.add(f"install {package} {self.version}")
        current = installed(self.board)
        if current and not self._matches(current):
            diff.add(f"salt {current} -> {self.version}")
        for library in missing_libraries(self.board, self.lock):
            diff.add(f"install {library} for Salt")
        for path in salt_pip.links(self.board):
            diff.add(f"remove the link {path}: it points to another installation of Salt")
        return diff

    def apply(self) -> None:
        """Install what is missing."""
        self.board.need_space("/", 700, "Salt")
        apt.repair()  # a power cut may have left Salt installed, and other packages of that run not
        apt.install(["ca-certificates"])
        current = installed(self.board)
        if self.preinstall and not current and self.board.free_mb("/") >= preinstall.SPACE_MB:
            others = self._prepare_other_packages(self.preinstall)
        else:
            self._configure_repository()
            others = []
        if current and not self._matches(current):
            apt.change(self.packages)
        if missing := apt.missing(self.packages):
            self._install(missing, others)
        # A point release may bring a new Python, and lose the libraries installed for the old one (salt#70513).
        if missing_libraries(self.board, self.lock):
            self._install_libraries()
        for path in salt_pip.links(self.board):
            os.unlink(self.board.path(path))

    def _prepare_other_packages(self, desired: Preinstall) -> list[str]:
        """Add Salt's repository and, if possible, Docker's; return the packages to install together with Salt."""
        docker = preinstall.docker_repository(self.board, desired.docker) if desired.docker else None
        salt = self._repository()
        # Each change was planned without the other, so they must not both edit one of the owner's files.
        if docker and not docker.sources.files.keys() & salt.sources.files.keys():
            try:
                self.notes += apt_repository.add_repositories(self.board, [salt, docker])
                return preinstall.prepare(self.board, desired, with_docker=True)
            except Failure as error:
                self.board.log(f"leaving Docker to its states: {error}")
        self._configure_repository()
        return preinstall.prepare(self.board, desired, with_docker=False)

    def _install(self, packages: list[str], others: list[str]) -> None:
        """Install Salt's packages and, if possible, the `others`, without the work that their scripts would waste.

        The scripts reload systemd, and start daemons that lack our settings. With SYSTEMD_OFFLINE, systemctl ignores
        both (systemd, docs/ENVIRONMENT.md); unlike a policy-rc.d, a variable cannot be left behind by a power cut.

        That of salt-common compiles all of its Python on one core (pkg/debian/salt-common.postinst), most of which Salt
        never imports. An empty module `compileall` prevents that; Python compiles a library when it first imports it.
        """
        with tempfile.TemporaryDirectory() as modules:
            Path(modules, "compileall.py").touch()
            environment = {"PYTHONPATH": modules, "SYSTEMD_OFFLINE": "1"}
            if others:
                try:
                    apt.install_unsynced([*packages, *others], environment)
                except Failure as error:
                    self.board.log(f"leaving the packages to their states: {error}")
            apt.install_unsynced(packages, environment)
        # The next steps mostly wait, or use one core.
        for sources in self.board.glob(SALT_SOURCES):
            process.logged(systemctl.transient(salt_pip.compile_command(PYTHON, sources), "--nice=19"))

    def _install_libraries(self) -> None:
        """Install the libraries of the lock file, which are pure Python, where salt-pip would."""
        options = ["--only-binary=:all:", "--upgrade"]
        extras = process.logged([PYTHON, "-I", "-c", _PRINT_EXTRAS]).stdout.strip()
        if re.fullmatch(r"/\S+", extras) and not apt.missing(["python3-pip"]):
            # salt-pip would first compile a pip of its own, and import much of Salt.
            pip = ["/usr/bin/python3", "-I", "-m", "pip"]
            options += [f"--target={extras}", "--no-compile", "--ignore-requires-python"]
            salt_pip.install_locked(self.board, pip, self.lock, options, {})
        else:
            # salt-pip runs pip as a module, and takes no -I. The variable keeps the current folder off the module path.
            salt_pip.install_locked(self.board, ["salt-pip"], self.lock, options, {"PYTHONSAFEPATH": "1"})
        os.sync()  # pip does not, and empty files would count as installed after a power cut

    def _matches(self, version: str) -> bool:
        return version == self.version or version.startswith(
            (f"{self.version}.", f"{self.version}-", f"{self.version}+")
        )

    def _configure_repository(self) -> None:
        """Write the key, source and pin. If apt rejects them, restore every file so that apt keeps working."""
        self.notes += apt_repository.add_repositories(self.board, [self._repository()])

    def _repository(self) -> apt_repository.Repository:
        _, key = self._present()
        if key is None:
            hint = "check the board's network, or set salt.source to pip in the site file"
            key = vendor.signing_key(self.key_url, self.fingerprint, hint)
        return apt_repository.Repository({KEYRING: key, PREFERENCES: self._pin().text or ""}, self._sources())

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
        stanza = apt_sources.stanza(self.uri, "stable", ["main"], ARCHITECTURES, KEYRING)
        found = apt_repository.read_sources(self.board)
        return apt_sources.replace(found, SOURCES, stanza, [self.uri], KEYRING, KNOWN_LOCATIONS, self.board.exists)

    def _pin(self) -> File:
        text = (
            f"Package: salt-*\nPin: version {self.version}{'' if '.' in self.version else '.'}*\nPin-Priority: 1001\n"
        )
        return File(PREFERENCES, text)
