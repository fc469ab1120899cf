"""Finds a recent restic on the workstation, or downloads restic into the user's cache."""

from __future__ import annotations

import os
import platform
import shutil
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path

from omega.repository import restic_release
from omega.repository.restic_release import NEWEST_TESTED, OLDEST, REQUIREMENT
from omega.system.errors import Failure
from omega.system.process import last_line
from rpiomega import paths
from rpiomega.errors import NodeError

DEBIAN_RELEASE = "trixie"  # the first release with a recent enough restic
DEBIAN_MIRROR = "http://deb.debian.org/debian"
APT_TIMEOUT = 600  # seconds
# uname -m -> restic's name
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "arm64": "arm64", "armv7l": "arm", "armv6l": "arm"}


def debian_mirror() -> str:
    """Return the URL of the Debian mirror; RPIOMEGA_DEBIAN_MIRROR overrides the default."""
    return os.environ.get("RPIOMEGA_DEBIAN_MIRROR", DEBIAN_MIRROR).rstrip("/")


def path(say: Callable[[str], object] = lambda line: None) -> str:
    """Return the path of a recent restic: $RPIOMEGA_RESTIC, restic on PATH, or a download.

    The download is the pinned release, or on Linux Debian's package if the vendor's site is unreachable.

    :param say: receives a line for the user before a download
    :raises NodeError: no recent restic is installed, and no download succeeded
    """
    if override := os.environ.get("RPIOMEGA_RESTIC"):
        if not _is_recent(override):
            raise NodeError(f"RPIOMEGA_RESTIC={override} is not {REQUIREMENT}", "correct or unset the variable")
        return override
    cached = paths.cache() / f"restic-{platform.machine()}" / "restic"
    for program in (shutil.which("restic"), str(cached)):
        if program and _is_recent(program):
            return program
    say(f"this machine has no {REQUIREMENT}: downloading it to {cached}")
    causes = []
    is_macos = platform.system() == "Darwin"
    sources: list[Callable[[Path], str]] = [_from_vendor]
    if not is_macos:
        sources.append(_from_debian)
    for source in sources:
        try:
            cached.parent.mkdir(parents=True, exist_ok=True)
            with tempfile.TemporaryDirectory(dir=cached.parent) as folder:
                os.replace(source(Path(folder)), cached)
            return str(cached)
        except (Failure, OSError, subprocess.SubprocessError) as error:
            causes.append(error.message if isinstance(error, Failure) else str(error))
    hint = "install it (https://restic.net), or set RPIOMEGA_RESTIC or RPIOMEGA_DEBIAN_MIRROR"
    if is_macos:
        hint = "brew install restic"
    raise NodeError(f"this machine has no {REQUIREMENT}, and cannot download it: {'; '.join(causes)}", hint)


def _is_recent(program: str) -> bool:
    return restic_release.version_of(program) >= OLDEST


def _from_vendor(folder: Path) -> str:
    system = platform.system().lower()
    architecture = _ARCHITECTURES.get(platform.machine(), "")
    pins = {"linux": restic_release.SHA256[NEWEST_TESTED], "darwin": restic_release.DARWIN_SHA256}.get(system, {})
    if architecture not in pins:
        raise Failure(f"no release is pinned for {platform.system()} on {platform.machine()}")
    url = restic_release.address(NEWEST_TESTED, architecture, system=system)
    return restic_release.download(url, pins[architecture], NEWEST_TESTED, str(folder))


def _from_debian(scratch: Path) -> str:
    program = unpack_debian_program("restic", scratch)
    if not _is_recent(program):
        raise Failure("Debian's package does not run here")
    return program


def unpack_debian_program(name: str, scratch: Path) -> str:
    """Unpack a package of Debian into an empty folder; return the path of its program of the same name. Raise Failure.

    This needs no root: apt gets private state folders. It verifies Debian's signature.
    """
    for folder in ("lists/partial", "cache/archives/partial", "etc"):
        (scratch / folder).mkdir(parents=True)
    (scratch / "status").touch()
    keyring = "/usr/share/keyrings/debian-archive-keyring.gpg"
    (scratch / "sources.list").write_text(f"deb [signed-by={keyring}] {debian_mirror()} {DEBIAN_RELEASE} main\n")
    options = {
        "Dir::Etc::SourceList": scratch / "sources.list",
        "Dir::Etc::SourceParts": "/dev/null",
        "Dir::State::Lists": scratch / "lists",
        "Dir::State::Status": scratch / "status",
        "Dir::Cache": scratch / "cache",
        "APT::Sandbox::User": "root",
        "APT::Update::Error-Mode": "any",
        "Acquire::Languages": "none",
        "Acquire::Retries": "3",
        "Acquire::IndexTargets::deb::DEP-11::DefaultEnabled": "false",
    }
    command = ["apt-get", *(part for key, value in options.items() for part in ("-o", f"{key}={value}"))]
    for step in (["update"], ["download", name]):
        process = subprocess.run([*command, *step], cwd=scratch, capture_output=True, check=False, timeout=APT_TIMEOUT)
        if process.returncode:
            raise Failure(f"cannot download Debian's package ({last_line(process.stderr or process.stdout)})")
    subprocess.run(["dpkg-deb", "-x", str(next(scratch.glob("*.deb"))), str(scratch / "x")], check=True)
    return str(scratch / "x/usr/bin" / name)
