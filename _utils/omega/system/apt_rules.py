"""Options for apt and dpkg, and their error messages. Standard library only: also used on blank boards."""

from __future__ import annotations

import contextlib
import os
import re

from omega.system import process

LOCKED = "Could not get lock"
# dpkg's message (lib/dpkg/file.c) when another dpkg, or a frontend such as apt, has the lock.
_IN_USE = r"dpkg: error: dpkg[\w ]*lock was locked by \S+ process"
# Keep configuration files that the owner has changed. dpkg would ask, and fail without a terminal.
CONFFILES = ("--force-confdef", "--force-confold")
DPKG = ("dpkg", *CONFFILES)
APT = (
    "apt-get",
    "-y",
    "-q",
    *(word for option in CONFFILES for word in ("-o", f"Dpkg::Options::={option}")),
    "-o",
    "APT::Keep-Downloaded-Packages=false",  # like `apt`: each Docker release takes 100 MB
    "-o",
    "DPkg::Lock::Timeout=120",  # seconds
    "-o",
    "Acquire::Retries=2",
    # Make a source that cannot be fetched an error instead of a warning (apt 2.1 and later).
    "-o",
    "APT::Update::Error-Mode=any",
)
# After an interrupted installation: installs the half-unpacked package, and what the unpacked ones depend on.
FIX_BROKEN = ("install", "--fix-broken", "--no-remove", "--no-install-recommends")
ENVIRONMENT = {
    "DEBIAN_FRONTEND": "noninteractive",
    "DEBIAN_PRIORITY": "critical",
    "NEEDRESTART_MODE": "l",
    "UCF_FORCE_CONFFOLD": "1",
    "LC_ALL": "C.UTF-8",
}

# An error of apt or dpkg with its continuation line, the warning that has the reason for a rejected signature (gpgv in
# apt 2, sqv in apt 3), or an unmet dependency.
_ERROR = re.compile(
    r"(?:^E: |^W: (?=.*(?:GPG error|OpenPGP))|(?=dpkg: error)|^ (?=\S+ : \S*Depends:))(.*(?:\n .*)?)", re.MULTILINE
)
MAX_ERRORS = 3
# (pattern of the error message, hint). The first match wins.
_HINTS = (
    (r"No space left|enough free space|Read-only file system", "check the disk with `df -h` and `dmesg`"),
    (f"{LOCKED}|{_IN_USE}", "wait for the other package manager (`pgrep -a apt`, `pgrep -a dpkg`)"),
    (r"is not valid yet|Release file .* is expired", "check the clock with `timedatectl`"),
    (r"Certificate verification failed", "check the clock, and sources.ca_bundle in the site file"),
    (r"changed its '\w+' value", "if this is expected, run `sudo apt-get update --allow-releaseinfo-change`"),
    (r"EXPKEYSIG|is not live", "the signing key has expired: remove it from /etc/apt/keyrings, then retry"),
    (r"NO_PUBKEY|Missing key|REVKEYSIG|is revoked", "compare the fingerprint in the site file with the vendor's"),
    (r"Failed to fetch|have a Release file", "check the URL, the network, and sources.apt_proxy in the site file"),
    (r"dpkg: error processing|dpkg was interrupted", "see /var/log/apt/term.log, then `sudo dpkg --configure -a`"),
)


def explain(output: str) -> tuple[str, str]:
    """
    Return ``(message, hint)`` for a failed run of apt or dpkg. The message has the program's first errors, in one line.

    :param output: standard output and standard error, produced with the C locale
    """
    errors = list(dict.fromkeys(_ERROR.findall(output)))[:MAX_ERRORS] or [process.last_line(output)]
    message = " ".join(" ".join(errors).split())
    hints = (hint for pattern, hint in _HINTS if re.search(pattern, message))
    return message, next(hints, "see `sudo apt-get update` and `sudo dpkg --audit` on this node")


def summary(output: str) -> str:
    """Return the result of `explain` as one line."""
    return "; ".join(explain(output))


def interrupted() -> bool:
    """
    Return whether dpkg was interrupted. The cure is ``dpkg --configure -a`` (dpkg(1)), and perhaps FIX_BROKEN.

    The result is also True while another dpkg is running: see `in_use`.

    :raises OSError: dpkg's database directory cannot be read
    """
    try:
        return any(name.isdigit() for name in os.listdir(f"{_folder()}/updates")) or has_half_unpacked_package()
    except FileNotFoundError:
        return False


def has_half_unpacked_package() -> bool:
    """
    Return whether dpkg was interrupted while it unpacked a package, which may then lack files (dpkg(1): reinstreq).

    ``dpkg --configure -a`` ignores such a package, and succeeds. FIX_BROKEN installs it again.

    :raises OSError: dpkg's database cannot be read
    """
    with open(f"{_folder()}/status", "rb") as file:
        return re.search(rb"(?m)^Status: (install|hold) reinstreq ", file.read()) is not None


def in_use() -> bool:
    """Return whether a process holds one of dpkg's database locks (proc_locks(5))."""
    inodes = set()
    for name in ("lock-frontend", "lock"):
        with contextlib.suppress(FileNotFoundError):
            inodes.add(str(os.stat(f"{_folder()}/{name}").st_ino))
    with open("/proc/locks", encoding="ascii") as locks:
        return any(line.split()[5].rpartition(":")[2] in inodes for line in locks if "->" not in line)


def refused_in_use(output: str) -> bool:
    """Return whether dpkg's output says that another process holds its lock."""
    return re.search(_IN_USE, output) is not None


def _folder() -> str:
    return os.environ.get("DPKG_ADMINDIR", "/var/lib/dpkg")
