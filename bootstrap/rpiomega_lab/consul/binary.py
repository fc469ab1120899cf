"""A Consul binary, kept in the cache folder.

By default Debian's last packaged release: every Debian mirror has it, and it needs no build. RPIOMEGA_CONSUL names
another binary, which is used in place.
"""

from __future__ import annotations

import hashlib
import io
import os
import platform
import re
import subprocess
import tarfile
import urllib.error
import urllib.request
from dataclasses import dataclass
from pathlib import Path

from rpiomega.backup.restic_program import debian_mirror
from rpiomega_lab.engine import LabError
from rpiomega_lab.folders import atomic_file, cache_folder

PACKAGED = "1.8.7"
_DEB = "pool/main/c/consul/consul_1.8.7+dfsg1-2+b3_{}.deb"
_ARCHIVE = "http://archive.debian.org/debian"  # has Debian's old releases
_SHA256 = {
    "amd64": "e4e888bba104daba1d9161f49bfc52649a7e4efd45b1a7ead5bc54f2cb9c89d9",
    "arm64": "7318cfa77a7ba6f71dd096e44353279de246ffc6561216ace42353685dcf8255",
}
_MACHINES = {"x86_64": "amd64", "aarch64": "arm64"}


@dataclass(frozen=True)
class Binary:
    """A Consul binary: its path, and its version without a leading v."""

    path: Path
    version: str


def ensure(arch: str = "") -> Binary:
    """Return a Consul binary: RPIOMEGA_CONSUL, or one that is downloaded on first use.

    :param arch: a foreign architecture, which always gets Debian's release; by default this machine's
    :raises LabError: if the binary cannot be run or downloaded
    """
    if arch:
        return _packaged(arch)
    if override := os.environ.get("RPIOMEGA_CONSUL"):
        return _from_path(Path(override))
    return _packaged(architecture())


def _from_path(path: Path) -> Binary:
    try:
        output = subprocess.run([path, "version"], capture_output=True, text=True, timeout=60, check=False).stdout
    except (OSError, subprocess.TimeoutExpired) as err:
        raise LabError(f"RPIOMEGA_CONSUL={path} does not run: {err}") from err
    match = re.match(r"Consul v([\w.+-]+)", output)
    if not match:
        raise LabError(f"RPIOMEGA_CONSUL={path} is not Consul: `{path} version` prints {output.strip()[:80]!r}")
    return Binary(path.resolve(), match[1].partition("+")[0])


def architecture() -> str:
    """Return this machine's architecture as Debian calls it; raise LabError for one without a packaged Consul."""
    machine = platform.machine()
    if machine not in _MACHINES:
        raise LabError(f"no Consul is packaged for {machine}: the lab runs on {' and '.join(_MACHINES)}")
    return _MACHINES[machine]


def _packaged(arch: str) -> Binary:
    path = cache_folder() / f"consul-{PACKAGED}-{arch}" / "consul"
    if not path.exists():
        package = _download(_DEB.format(arch), _SHA256[arch])
        with atomic_file(path) as temporary:
            temporary.write_bytes(_member(package, "./usr/bin/consul"))
            temporary.chmod(0o755)
    return Binary(path, PACKAGED)


def _download(name: str, sha256: str) -> bytes:
    problem = ""
    for base in (debian_mirror(), _ARCHIVE):
        try:
            with urllib.request.urlopen(f"{base}/{name.replace('+', '%2B')}", timeout=60) as response:
                data = response.read()
        except (urllib.error.URLError, OSError) as err:
            problem = problem or f"{base}/{name}: {err}"
            continue
        if hashlib.sha256(data).hexdigest() == sha256:
            return data
        problem = f"{base}/{name}: SHA-256 mismatch"
    raise LabError(f"{problem}; set RPIOMEGA_DEBIAN_MIRROR to a mirror that has it")


def _member(package: bytes, name: str) -> bytes:
    """Return one file of a Debian package, which is an ar(5) archive with the files in data.tar.*."""
    offset = 8
    while offset < len(package):
        header = package[offset : offset + 60]
        size = int(header[48:58])
        if header[:16].startswith(b"data.tar"):
            with tarfile.open(fileobj=io.BytesIO(package[offset + 60 : offset + 60 + size])) as data:
                return data.extractfile(name).read()  # type: ignore[union-attr]  # it is a regular file
        offset += 60 + size + size % 2
    raise LabError(f"the Consul package has no {name}")
