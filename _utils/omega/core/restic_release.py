"""The pinned releases of restic, and their download: for the nodes and for the workstation."""

from __future__ import annotations

import bz2
import hashlib
import http.client
import os
import ssl
import subprocess
import urllib.request

from omega.core.errors import Failure

OLDEST = (0, 17, 0)  # --stdin-from-command and the exit codes 10 to 12 came with 0.17
RELEASES = "https://github.com/restic/restic/releases/download"
NEWEST_TESTED = "0.19.1"
# Of the .bz2 files, from the release's SHA256SUMS.
SHA256 = {
    "0.19.1": {
        "amd64": "f415415624dcc452f2a02b8c33641791a8c6d6d3b65bbb3543fcf9a25151585c",
        "arm64": "a5f64aaab53d51e311fa3829124c5b703f2d14cf187d8640b6be3b2b49376465",
        "arm": "1edc5f67b0dd0d028586ab28c34b4da7522eabce933b3f6cd04f9ea184c2a502",
    },
}
ARCHITECTURES = {"amd64": "amd64", "arm64": "arm64", "armhf": "arm", "armel": "arm"}  # Debian's name: the vendor's
SECONDS = 60  # without a byte
LARGEST = 256 << 20  # bytes, unpacked; 0.19.1 has 30 MB
CHUNK = 1 << 18


class InstallError(Failure):
    """restic cannot be installed; the text says what to do next."""


def address(version: str, architecture: str, mirror: str = "") -> str:
    """Return the URL of a release for Linux. `architecture`: the vendor's name; `mirror`: instead of RELEASES."""
    return f"{(mirror or RELEASES).rstrip('/')}/v{version}/restic_{version}_linux_{architecture}.bz2"


def download(url: str, sha256: str, version: str, folder: str) -> str:
    """Download a release into a temporary `folder`, and return the path of the program.

    :param sha256: of the .bz2 file
    :raises InstallError: it cannot be fetched, has another checksum, or does not run here as that version
    """
    archive, program = os.path.join(folder, "restic.bz2"), os.path.join(folder, "restic")
    _fetch(url, sha256, archive)
    _unpack(url, archive, program)
    os.chmod(program, 0o755)
    _try(program, url, version)
    return program


def _fetch(url: str, sha256: str, path: str) -> None:
    digest, got, length = hashlib.sha256(), 0, 0
    hint = "check DNS, clock and proxy of this node, or set backup.restic.mirror"
    with open(path, "wb") as file:
        try:
            answer = urllib.request.urlopen(url, timeout=SECONDS, context=ssl.create_default_context())
        except (OSError, ValueError, http.client.HTTPException) as error:
            raise InstallError(f"{url} cannot be fetched ({error})", hint) from None
        with answer:
            length = int(answer.headers.get("Content-Length") or 0)
            while True:
                try:
                    chunk = answer.read(CHUNK)
                except (OSError, http.client.HTTPException) as error:
                    raise InstallError(f"{url} ended after {got} bytes ({error})", hint) from None
                if not chunk:
                    break
                got += len(chunk)
                digest.update(chunk)
                file.write(chunk)
                if got > LARGEST:
                    raise InstallError(f"{url} is larger than restic can be", "check backup.restic.mirror")
    if got < length:
        raise InstallError(f"{url} ended after {got} of {length} bytes", hint)
    if digest.hexdigest() != sha256:
        cause = f"{url} has the SHA-256 {digest.hexdigest()}, not {sha256}"
        raise InstallError(cause, "a portal, proxy or mirror answered with another file: check backup.restic.mirror")


def _unpack(url: str, archive: str, path: str) -> None:
    size = 0
    with bz2.open(archive) as packed, open(path, "wb") as file:
        while True:
            try:
                part = packed.read(CHUNK)
            except (OSError, EOFError) as error:
                raise InstallError(f"{url} is no .bz2 file ({error})", "check backup.restic.sha256") from None
            if not part:
                break
            size += len(part)
            if size > LARGEST:
                raise InstallError(f"{url} is larger than restic can be", "check backup.restic.mirror")
            file.write(part)
        file.flush()
        os.fsync(file.fileno())


def _try(program: str, url: str, version: str) -> None:
    """Raise InstallError unless the program runs here and is the version that was asked for."""
    try:
        done = subprocess.run([program, "version"], capture_output=True, text=True, timeout=60, check=False)
        said = (done.stdout or done.stderr).strip()
    except (OSError, subprocess.TimeoutExpired) as error:
        said = str(error)
    if f"restic {version} " not in f"{said} ":
        cause = f"{url} does not run here as restic {version}: {said[:80] or 'it prints nothing'}"
        raise InstallError(cause, "check backup.restic.sha256 and the architecture (`dpkg --print-architecture`)")
