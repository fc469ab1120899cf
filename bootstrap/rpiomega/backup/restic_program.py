"""The workstation's restic: its own if that is new enough, else one that is downloaded into the user's cache."""

from __future__ import annotations

import os
import platform
import re
import shutil
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path

from omega.core import restic_release
from omega.core.errors import Failure
from omega.core.restic_release import NEWEST_TESTED, OLDEST
from rpiomega import paths
from rpiomega.errors import NodeError, last_line

DEBIAN_RELEASE = "trixie"  # the first one with a restic that is new enough
DEBIAN_MIRROR = "http://deb.debian.org/debian"
APT_TIMEOUT = 600  # seconds
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm", "armv6l": "arm"}  # uname's: the vendor's
_NEEDED = f"restic {OLDEST[0]}.{OLDEST[1]} or newer"


def debian_mirror() -> str:
    """Return the URL of the Debian mirror; RPIOMEGA_DEBIAN_MIRROR overrides the default."""
    return os.environ.get("RPIOMEGA_DEBIAN_MIRROR", DEBIAN_MIRROR).rstrip("/")


def path(say: Callable[[str], object] = lambda line: None) -> str:
    """Return the path of a restic that is new enough: $RPIOMEGA_RESTIC, the one on PATH, or a downloaded one.

    That is the pinned release, or Debian's package where the vendor cannot be reached.

    :param say: gets a line for the user before a download
    :raises NodeError: there is none, and neither download works
    """
    if given := os.environ.get("RPIOMEGA_RESTIC"):
        if not _fits(given):
            raise NodeError(f"RPIOMEGA_RESTIC={given} is no {_NEEDED}", "correct or unset the variable")
        return given
    cached = paths.cache() / f"restic-{platform.machine()}" / "restic"
    for program in (shutil.which("restic"), str(cached)):
        if program and _fits(program):
            return program
    say(f"this machine has no {_NEEDED}: downloading it to {cached}")
    causes = []
    for source in (_from_vendor, _from_debian):
        try:
            cached.parent.mkdir(parents=True, exist_ok=True)
            with tempfile.TemporaryDirectory(dir=cached.parent) as folder:
                os.replace(source(Path(folder)), cached)
            return str(cached)
        except (Failure, OSError, subprocess.SubprocessError) as error:
            causes.append(error.cause if isinstance(error, Failure) else str(error))
    hint = "install it (https://restic.net), or name one in RPIOMEGA_RESTIC, or a mirror in RPIOMEGA_DEBIAN_MIRROR"
    raise NodeError(f"this machine has no {_NEEDED}, and cannot download it: {'; '.join(causes)}", hint)


def _fits(program: str) -> bool:
    try:
        done = subprocess.run([program, "version"], capture_output=True, text=True, check=False, timeout=60)
    except (OSError, subprocess.TimeoutExpired):
        return False
    found = re.search(r"restic (\d+)\.(\d+)\.(\d+)", done.stdout)
    return found is not None and tuple(map(int, found.groups())) >= OLDEST


def _from_vendor(folder: Path) -> str:
    architecture = _ARCHITECTURES.get(platform.machine())
    if platform.system() != "Linux" or not architecture:
        raise Failure(f"no release is pinned for {platform.system()} on {platform.machine()}")
    url, sha256 = (
        restic_release.address(NEWEST_TESTED, architecture),
        restic_release.SHA256[NEWEST_TESTED][architecture],
    )
    return restic_release.download(url, sha256, NEWEST_TESTED, str(folder))


def _from_debian(box: Path) -> str:
    """Unpack Debian's package without root, by an apt that has folders of its own; apt checks Debian's signature."""
    for folder in ("lists/partial", "cache/archives/partial", "etc"):
        (box / folder).mkdir(parents=True)
    (box / "status").touch()
    keyring = "/usr/share/keyrings/debian-archive-keyring.gpg"
    (box / "sources.list").write_text(f"deb [signed-by={keyring}] {debian_mirror()} {DEBIAN_RELEASE} main\n")
    options = {
        "Dir::Etc::SourceList": box / "sources.list",
        "Dir::Etc::SourceParts": "/dev/null",
        "Dir::State::Lists": box / "lists",
        "Dir::State::Status": box / "status",
        "Dir::Cache": box / "cache",
        "APT::Sandbox::User": "root",
        "APT::Update::Error-Mode": "any",
        "Acquire::Languages": "none",
        "Acquire::Retries": "3",
        "Acquire::IndexTargets::deb::DEP-11::DefaultEnabled": "false",
    }
    command = ["apt-get", *(part for key, value in options.items() for part in ("-o", f"{key}={value}"))]
    for step in (["update"], ["download", "restic"]):
        done = subprocess.run([*command, *step], cwd=box, capture_output=True, check=False, timeout=APT_TIMEOUT)
        if done.returncode:
            raise Failure(f"Debian's package cannot be fetched ({last_line(done.stderr or done.stdout)})")
    subprocess.run(["dpkg-deb", "-x", str(next(box.glob("restic_*.deb"))), str(box / "x")], check=True)
    if not _fits(program := str(box / "x/usr/bin/restic")):
        raise Failure("Debian's package does not run here")
    return program
