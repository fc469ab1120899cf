"""Downloads from a vendor: a release by its checksum, or the signing key of an apt repository by its fingerprint."""

from __future__ import annotations

import hashlib
import http.client
import re
import urllib.request

from omega.system import openpgp
from omega.system.errors import Failure

READ_TIMEOUT = 60  # seconds
MAX_SIZE = 96 << 20  # bytes that are read of a download; a longer file fails the checksum
MAX_KEY_SIZE = 1 << 20
NETWORK_HINT = "check DNS, clock and proxy"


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
    content = _download(url, MAX_SIZE, f"{NETWORK_HINT}, or set {mirror_key}")
    digest = hashlib.sha256(content).hexdigest()
    if digest != sha256:
        hint = "the download was interrupted, or a proxy or mirror sent another file: try again"
        raise InstallError(f"{url} has the SHA-256 {digest}, not {sha256}", hint)
    return content


def signing_key(url: str, fingerprint: str, hint: str = NETWORK_HINT) -> bytes:
    """
    Return the key at a URL, in binary form.

    :param hint: for a download that fails
    :raises InstallError: the download failed, or it is not exactly the key with this fingerprint
    """
    try:
        return openpgp.pinned(_download(url, MAX_KEY_SIZE, hint), fingerprint)
    except openpgp.SigningKeyError as error:
        hint = "a captive portal, proxy or attacker may have answered: compare the key with the vendor's install guide"
        raise InstallError(f"{url} is not the pinned key: {error}", hint) from None


def _download(url: str, max_size: int, hint: str) -> bytes:
    try:
        with urllib.request.urlopen(url, timeout=READ_TIMEOUT) as response:
            content: bytes = response.read(max_size)
    except (OSError, ValueError, http.client.HTTPException) as error:
        raise InstallError(f"cannot download {url} ({error})", hint) from None
    return content
