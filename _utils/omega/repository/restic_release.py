"""Download a pinned release of restic. Used on the nodes and on the workstation."""

from __future__ import annotations

import bz2
import os

from omega.system import files, process, vendor
from omega.system.vendor import InstallError, parse_version

OLDEST = (0, 17, 0)  # --stdin-from-command and the exit codes 10 to 12 came with 0.17
REQUIREMENT = f"restic {OLDEST[0]}.{OLDEST[1]} or newer"
RELEASES = "https://github.com/restic/restic/releases/download"
NEWEST_TESTED = "0.20.0"
# Checksums of the .bz2 files, from the release's SHA256SUMS; those of 0.20.0 as several other projects quote it.
SHA256 = {
    "0.19.1": {
        "amd64": "f415415624dcc452f2a02b8c33641791a8c6d6d3b65bbb3543fcf9a25151585c",
        "arm64": "a5f64aaab53d51e311fa3829124c5b703f2d14cf187d8640b6be3b2b49376465",
        "arm": "1edc5f67b0dd0d028586ab28c34b4da7522eabce933b3f6cd04f9ea184c2a502",
    },
    "0.20.0": {
        "amd64": "0ccd9fa7885074a24603b051e01bf9bd8b5e45d6a1791e9d9887e9e9372107f7",
        "arm64": "1188daded239bccb5952a01d2ad33e77a0d3dc34f9d9fc1e7fdda618d44938ef",
        "arm": "34fcedbb2493ade701e166af0cef5ea3d3f5aad1b0c268c7105e1ec511b7d7e1",
    },
}
# The same for a workstation with macOS, of the release NEWEST_TESTED.
DARWIN_SHA256 = {
    "amd64": "21f0070ef2bc6f3da2e33c070628e3e026e5237ba5fcddb1f9e0e8cabdd809d5",
    "arm64": "0962c515acd9fb6937a658e9d8505200f72a6a0c6a2d334c0290b8002377dfb7",
}
ARCHITECTURES = {"amd64": "amd64", "arm64": "arm64", "armhf": "arm", "armel": "arm"}  # {Debian's name: restic's name}


def address(version: str, architecture: str, mirror: str = "", system: str = "linux") -> str:
    """Return the URL of a release. `architecture` and `system` are restic's names; `mirror` replaces RELEASES."""
    return f"{(mirror or RELEASES).rstrip('/')}/v{version}/restic_{version}_{system}_{architecture}.bz2"


def version_of(program: str) -> tuple[int, ...]:
    """Return the version of a restic executable, or () if it does not run."""
    return parse_version(process.run([program, "version"], 60).stdout)


def download(url: str, sha256: str, version: str, folder: str) -> str:
    """
    Download a release into the temporary directory `folder`, and return the path of the executable.

    :param sha256: of the .bz2 file
    :raises InstallError: the download failed, the checksum does not match, or the executable does not run
    """
    archive = vendor.fetch(url, sha256, "backup.restic.mirror")
    try:
        executable = bz2.decompress(archive)
    except (OSError, ValueError) as error:
        raise InstallError(f"{url} is not a bzip2 file ({error})", "check backup.restic.sha256") from None
    program = os.path.join(folder, "restic")
    with files.replacing(program) as file:
        file.write(executable)
    os.chmod(program, 0o755)
    if version_of(program) != parse_version(version):
        hint = "check backup.restic.sha256 and the architecture (`dpkg --print-architecture`)"
        raise InstallError(f"{url} does not run here as restic {version}", hint)
    return program
