"""Download a vendor's release by its checksum, for programs that are too old in Debian: restic and lego."""

from __future__ import annotations

import hashlib
import http.client
import re
import urllib.request

from omega.system.errors import Failure

READ_TIMEOUT = 60  # seconds
MAX_SIZE = 96 << 20  # bytes that are read of a download; a longer file fails the checksum


class InstallError(Failure):
    """A program cannot be installed."""


def parse_version(text: str) -> tuple[int, ...]:
    """Return the first version in a text, such as (0, 18, 0) for "0.18.0-1+b2", or () if there is none."""
    match = re.search(r"(\d+)\.(\d+)\.(\d+)", text)
    return tuple(map(int, match.groups())) if match else ()


def fetch(url: str, sha256: str, mirror_key: str) -> bytes:
    """
    Return the content of a URL.

    :param sha256: of the content, in hexadecimal
    :param mirror_key: the key of the site file that replaces the vendor's server, for the hint
    :raises InstallError: the download failed, or the checksum does not match
    """
    try:
        with urllib.request.urlopen(url, timeout=READ_TIMEOUT) as response:
            content: bytes = response.read(MAX_SIZE)
    except (OSError, ValueError, http.client.HTTPException) as error:
        hint = f"check DNS, clock and proxy, or set {mirror_key}"
        raise InstallError(f"cannot download {url} ({error})", hint) from None
    digest = hashlib.sha256(content).hexdigest()
    if digest != sha256:
        hint = "the download was interrupted, or a proxy or mirror sent another file: try again"
        raise InstallError(f"{url} has the SHA-256 {digest}, not {sha256}", hint)
    return content
