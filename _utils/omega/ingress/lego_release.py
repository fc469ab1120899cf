"""Install the ACME client lego: the pinned release, or Debian's package if that cannot be downloaded."""

from __future__ import annotations

import io
import os
import shutil
import tarfile
from dataclasses import dataclass

from omega.system import apt, files, process, vendor
from omega.system.vendor import InstallError, parse_version

RELEASES = "https://github.com/go-acme/lego/releases/download"
VERSION = "5.6.0"
# Checksums of the .tar.gz files. Each release lists them in lego_VERSION_checksums.txt.
SHA256 = {
    "amd64": "f02fc11b6f56b97e387fa7caa0268f86f5a336953b22458e6430e4651fea439a",
    "arm64": "34d87a6552d69390c4a4560237045c47713a8e148d899e16db0e97040894ed1f",
    "armv7": "2cf63a16f080556e9b03c2b8aa049eabe9c986e65d46270726f86d5a376ef1b5",
}
ARCHITECTURES = {"amd64": "amd64", "arm64": "arm64", "armhf": "armv7"}  # {Debian's name: lego's name}
PROGRAM = "/usr/local/lib/rpiomega/lego"  # salt/acme/clean.sls has the same path


@dataclass(frozen=True)
class Lego:
    """
    An installed lego.

    :param version: () for Debian's 4.9.1, which calls itself "dev"
    :param fallback_reason: why this is not the pinned release, with the next step; "" if it is
    """

    path: str
    version: tuple[int, ...]
    fallback_reason: str = ""


def install(mirror: str = "") -> Lego:
    """
    Return the pinned release, downloading it if needed; if that fails, the lego on the PATH or Debian's.

    :param mirror: replaces RELEASES
    :raises InstallError: neither can be installed
    :raises omega.system.apt.AptError: apt timed out
    """
    pinned = Lego(PROGRAM, parse_version(VERSION))
    if _version_of(PROGRAM) == pinned.version:
        return pinned
    try:
        _download(mirror)
    except InstallError as error:
        return _fallback(str(error))
    return pinned


def _version_of(program: str) -> tuple[int, ...]:
    return parse_version(process.run([program, "--version"], 60).stdout)


def _download(mirror: str) -> None:
    debian_name = apt.architecture()
    architecture = ARCHITECTURES.get(debian_name)
    if not architecture:
        raise InstallError(f"no release of lego is pinned for {debian_name}", "install one as /usr/local/bin/lego")
    url = f"{(mirror or RELEASES).rstrip('/')}/v{VERSION}/lego_v{VERSION}_linux_{architecture}.tar.gz"
    content = vendor.fetch(url, SHA256[architecture], "ingress.acme.mirror")
    os.makedirs(os.path.dirname(PROGRAM), exist_ok=True)
    with tarfile.open(fileobj=io.BytesIO(content)) as archive, files.replacing(PROGRAM) as file:
        executable = archive.extractfile("lego")
        assert executable  # the checksum has matched
        shutil.copyfileobj(executable, file)
        os.fchmod(file.fileno(), 0o755)
    if not _version_of(PROGRAM):  # Raspberry Pi OS calls ARMv6 "armhf" too
        raise InstallError(f"{url} does not run on this board", "install another build as /usr/local/bin/lego")


def _fallback(reason: str) -> Lego:
    if earlier_release := _version_of(PROGRAM):
        return Lego(PROGRAM, earlier_release, reason)
    if not shutil.which("lego"):
        apt.update()
        result = apt.get("install", "--no-install-recommends", "lego")
        if result.returncode:
            raise InstallError(f"apt cannot install lego: {apt.problem(result)}", reason)
    return Lego("lego", _version_of("lego"), reason)
