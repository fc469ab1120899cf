"""Installs Salt in a virtual environment, on boards for which Salt publishes no packages.

A board builds the environment from a lock file, or unpacks another board's build at the same path
(`rpiomega.setup.salt_builds` decides which).
"""

from __future__ import annotations

import glob
import json
import os
import sys
import tempfile
from dataclasses import dataclass
from typing import Any

from omega.agent.board import Board
from omega.agent.step import Diff
from omega.system import apt, files, layout, process
from omega.system.errors import Failure

HOME = "/opt/rpiomega/salt.d"
SCRATCH = "/opt/rpiomega/tmp"
PACKED = "/opt/rpiomega/{}.tar.gz"
MARK = ".rpiomega.json"
COMMANDS = ("salt", "salt-call", "salt-cp", "salt-key", "salt-master", "salt-minion", "salt-run")
BUILD_MB, UNPACK_MB = 1300, 500
BUILD_TIMEOUT = 3600.0  # compiling is slow on old boards
# A sixth of Salt's code, which no board imports.
_FOR_OTHER_SYSTEMS = r"/salt/(modules|states)/(win_|mac_|solaris|freebsd|openbsd|rh_|yum|zypper|napalm|junos|vsphere)"


@dataclass(frozen=True)
class Packed:
    """A build of Salt that a node has packed for others."""

    path: str
    sha256: str
    size: int


def platform(board: Board) -> str:
    """Return the platform, such as ``arm64-debian-trixie-py3.13``. Boards of one platform can share a build."""
    release = board.release()
    python = "py{}.{}".format(*sys.version_info[:2])
    codename = release.get("VERSION_CODENAME") or release.get("VERSION_ID", "unknown")
    return "-".join([board.architecture(), release.get("ID", "linux"), codename, python]).lower()


def installed(board: Board) -> dict[str, Any]:
    """Return the marker of the finished build that is in use ({"key", "salt", ...}), an empty dict if there is none."""
    try:
        return json.loads(board.read(f"{layout.SALT_VENV}/{MARK}") or "{}")
    except ValueError:
        return {}


@dataclass
class Pip:
    """Installs the virtual environment. `omega.board.salt.installation.InstallSalt` describes the arguments."""

    board: Board
    version: str
    key: str
    lock: str = ""
    build_lock: str = ""
    archive: str = ""
    sha256: str = ""
    pack: bool = False

    def __post_init__(self) -> None:
        self.home = f"{HOME}/{self.key}"
        self.packed: Packed | None = None

    def check(self) -> Diff:
        """Return what is missing."""
        diff = Diff()
        found = installed(self.board)
        current = found.get("salt", "")
        if current and current != self.version:
            diff.add(f"salt {current} -> {self.version}")
        if found.get("key") != self.key:
            how = "unpack a build of it" if self.archive else "build it"
            diff.add(f"install Salt {self.version} to {self.home} ({how})")
        if self._linked(layout.SALT_VENV) != self.home:
            diff.add(f"link {layout.SALT_VENV} -> {self.home}")
        for command in COMMANDS:
            if self._linked(f"/usr/local/bin/{command}") != f"{layout.SALT_VENV}/bin/{command}":
                diff.add(f"link /usr/local/bin/{command} -> {layout.SALT_VENV}/bin/{command}")
        return diff

    def apply(self) -> None:
        """Build or unpack, then switch the links over."""
        if not os.path.exists(f"{self.home}/{MARK}"):
            files.discard_tree(self.home)  # remove the remains of an interrupted run
            os.makedirs(HOME, exist_ok=True)
            if self.archive:
                self._unpack()
            else:
                self._build()
            self._verify_build()
        former = self._linked(layout.SALT_VENV)
        self._link(layout.SALT_VENV, self.home)
        for command in COMMANDS:
            self._link(f"/usr/local/bin/{command}", f"{layout.SALT_VENV}/bin/{command}")
        if former != self.home:
            self._clean(former)
        if self.pack and not self.archive:
            self._pack()

    def _clean(self, former: str) -> None:
        """Remove all environments but the new one and the former, which runs until the services are restarted."""
        for path in glob.glob(f"{HOME}/*"):
            if path not in (self.home, former):
                files.discard_tree(path)
        for path in glob.glob(PACKED.format("*")):  # left by an interrupted run
            os.unlink(path)

    def _build(self) -> None:
        self.board.need_space("/opt", BUILD_MB, "building Salt")
        # timelib has no wheels; on armhf, cffi, pyzmq and others have none either. pip skips those of piwheels
        # (Raspberry Pi OS), because their hashes are not in the lock file.
        packages = ["python3-venv", "gcc", "libc6-dev", "python3-dev"]
        environment = {"TMPDIR": SCRATCH, "PIP_CACHE_DIR": SCRATCH}
        if self.board.architecture() == "armhf":
            packages += ["g++", "make", "cmake", "pkg-config", "libffi-dev", "libssl-dev", "libzmq3-dev"]
        else:
            environment["CFLAGS"] = "-O0 -g0"  # optimising timelib, a rarely used date parser, takes minutes on a board
        apt.install(packages)
        # A noexec /tmp would stop the compilers.
        files.discard_tree(SCRATCH)
        os.makedirs(SCRATCH, mode=0o700, exist_ok=True)
        try:
            hint = "see this node's log"
            process.must([sys.executable, "-I", "-m", "venv", self.home], hint, timeout=300)
            # pip's build isolation would download the build requirements without checking any hash.
            tools = f"{SCRATCH}/tools"
            self._install(self.build_lock, ["--only-binary=:all:", f"--target={tools}"], environment)
            options = ["--no-build-isolation", "--use-pep517", "--ignore-installed"]
            self._install(self.lock, options, {**environment, "PYTHONPATH": tools})
        finally:
            files.discard_tree(SCRATCH)
        # Salt never imports most of its dependencies' modules; `_verify_build` compiles those that it always needs.
        sources = "{}/lib/python{}.{}/site-packages/salt".format(self.home, *sys.version_info[:2])
        process.logged(compile_command(f"{self.home}/bin/python", sources), BUILD_TIMEOUT)

    def _install(self, lock: str, options: list[str], environment: dict[str, str]) -> None:
        # pip ignores a PYTHONPATH in `environment`, but passes it to the builds that it starts.
        pip = [f"{self.home}/bin/python", "-I", "-m", "pip"]
        install_locked(self.board, pip, lock, ["--no-compile", *options], environment)

    def _unpack(self) -> None:
        self.board.need_space("/opt", UNPACK_MB, "Salt")
        digest = files.sha256(self.archive)
        if digest != self.sha256:
            raise Failure(f"{self.archive} arrived damaged (sha256 {digest[:12]})", "run the bootstrap again")
        part = f"{self.home}.part"
        files.discard_tree(part)
        os.makedirs(part)
        hint = "remove it from the workstation's cache and run the bootstrap again"
        process.must(["tar", "-xzf", self.archive, "-C", part, "--no-same-owner"], hint, timeout=900)
        os.rename(part, self.home)
        os.unlink(self.archive)

    def _verify_build(self) -> None:
        """Check that the installed packages can be imported, then write the completion marker."""
        program = (
            "import consul, docker, salt.minion, salt.version; assert hasattr(consul, 'Consul');"
            "print('salt', salt.version.__version__)"
        )
        hint = "see this node's log; a damaged archive in the workstation's cache can be removed"
        result = process.must([f"{self.home}/bin/python", "-I", "-W", "ignore", "-c", program], hint, timeout=180)
        os.sync()  # before the marker, so that a power loss cannot leave a marked but incomplete build
        mark = {"key": self.key, "salt": result.stdout.split()[-1]}
        files.rewrite(f"{self.home}/{MARK}", json.dumps(mark) + "\n")

    def _pack(self) -> None:
        path = PACKED.format(self.key)
        # gzip -1: on a board, better compression takes longer than sending a few more megabytes.
        command = ["tar", "-C", self.home, "--exclude", f"./{MARK}", "-I", "gzip -1", "-cf", path, "."]
        process.must(command, timeout=900)
        os.chmod(path, 0o644)
        self.packed = Packed(path, files.sha256(path), os.path.getsize(path))

    def _linked(self, path: str) -> str:
        try:
            return os.readlink(self.board.path(path))
        except OSError:
            return ""

    def _link(self, path: str, target: str) -> None:
        if self._linked(path) == target:
            return
        if os.path.isdir(path) and not os.path.islink(path):
            raise Failure(f"{path} is a directory, but must be a symbolic link", f"move {path} away")
        files.link(path, target)


def links(board: Board) -> list[str]:
    """Return our commands in /usr/local/bin, which are found before those of Salt's packages."""
    paths = [f"/usr/local/bin/{command}" for command in COMMANDS]
    real = [path for path in paths if os.path.islink(board.path(path))]
    return [path for path in real if os.readlink(board.path(path)).startswith(f"{layout.SALT_VENV}/bin/")]


def compile_command(python: str, sources: str) -> list[str]:
    """Return the command that writes the bytecode of Salt's `sources`, on all cores. Its failure only costs time."""
    return [python, "-I", "-m", "compileall", "-qq", "-j0", "-x", _FOR_OTHER_SYSTEMS, sources]


def install_locked(board: Board, pip: list[str], lock: str, options: list[str], environment: dict[str, str]) -> None:
    """Install exactly the packages of a lock file, each verified by its hash.

    :param pip: the command that runs pip
    :param lock: the text of the lock file
    :raises Failure: pip failed
    """
    with tempfile.NamedTemporaryFile("w", encoding="utf-8", prefix="rpiomega-", suffix=".txt") as file:
        file.write(lock)
        file.flush()
        os.chmod(file.name, 0o644)  # salt-pip may switch to the minion's user
        command = [*pip, "install", "--no-input", "--disable-pip-version-check", "--require-hashes", "--no-deps"]
        result = process.logged([*command, *options, "-r", file.name], timeout=BUILD_TIMEOUT, env=environment)
    if result.returncode:
        raise _error(result)


def _error(result: process.Result) -> Failure:
    output = result.stdout
    if "DO NOT MATCH THE HASHES" in output:
        cause = "pip: a downloaded package does not match its hash in the lock file"
        return Failure(cause, "see this node's log; check sources.pip_index of the site file, and any proxy")
    if "No space left" in output:
        return Failure("pip: no space left", "free some space (`df -h`)")
    if "NewConnectionError" in output or "Could not fetch URL" in output or "Temporary failure in name" in output:
        cause = "pip: the Python package index does not answer"
        return Failure(cause, "check the board's network, and sources.pip_index of the site file")
    if "CERTIFICATE_VERIFY_FAILED" in output:
        cause = "pip: the Python package index has an untrusted certificate"
        return Failure(cause, "check the clock, and sources.ca_bundle of the site file")
    errors = [line.strip() for line in output.splitlines() if line.strip().lower().startswith("error:")]
    return Failure(f"pip: {errors[-1] if errors else result.error}", "see this node's log")
