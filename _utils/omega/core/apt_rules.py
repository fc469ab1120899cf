"""Options for apt and dpkg, and explanations of their errors. Standard library only: also used on blank boards."""

from __future__ import annotations

import contextlib
import os
import re

LOCKED = "Could not get lock"
# dpkg's message (lib/dpkg/file.c) when another dpkg, or a frontend such as apt, has the lock.
_IN_USE = r"dpkg: error: (dpkg[\w ]*lock) was locked by (?:another|\S+) process with pid (\d+)"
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
ENVIRONMENT = {
    "DEBIAN_FRONTEND": "noninteractive",
    "DEBIAN_PRIORITY": "critical",
    "NEEDRESTART_MODE": "l",
    "UCF_FORCE_CONFFOLD": "1",
    "LC_ALL": "C.UTF-8",
}

_KEY_HINT = "compare the fingerprint in the site file with the vendor's install guide"
# The messages of apt 2 (gpgv) and apt 3 (sqv).
_SIGNATURE = r"(?:GPG error|OpenPGP signature verification failed): (\S+) [^\n]*?"
# (pattern, cause, hint). The first match wins; `{0}`, `{1}`... are the pattern's groups.
_CAUSES = [
    (
        r"No space left on device|not have enough free space|You don't have enough free space",
        "no space is left",
        "free up disk space (`df -h`, `apt-get clean`)",
    ),
    (r"Read-only file system", "the file system is read-only", "check `dmesg` for SD card errors"),
    (
        r"Could not get lock (\S+?)\. It is held by (process [^\n]*)",
        "another package manager holds {0} ({1})",
        "wait for it to finish (`pgrep -a apt`, `pgrep -a dpkg`)",
    ),
    (_IN_USE, "process {1} holds the {0}", "wait for it to finish (`ps -p {1}`)"),
    (r"Could not get lock (\S+)", "{0} is locked", "wait for the other package manager (`pgrep -a apt`)"),
    (
        r"Conflicting values set for option ([\w-]+) regarding source (\S+) (\S+): (\S*) != (\S*)",
        "{1} {2} is configured twice, with {0} {3} and {4}",
        "remove one of the two: `grep -rn {1} /etc/apt/sources.list /etc/apt/sources.list.d`",
    ),
    (
        r"Conflicting values set for option ([\w-]+) regarding source (\S+) (\S+)",
        "{1} {2} is configured twice, with different values of {0}",
        "remove one of the two: `grep -rn {1} /etc/apt/sources.list /etc/apt/sources.list.d`",
    ),
    (
        r"(?:Unable to parse package file|Problem with MergeList) (/\S*/lists/\S+)",
        "the package list {0} is damaged",
        "on this node: `sudo rm {0}`, then `sudo apt-get update`",
    ),
    (
        r"(?:Unable to parse package file |Problem with MergeList |dpkg: error: parsing file ')(/[^\s']*/status)",
        "{0} is damaged, possibly by a power failure or a worn SD card",
        "keep a copy, replace it with the newest intact backup (/var/backups/dpkg.status.0, then "
        "dpkg.status.1.gz), and see `sudo dpkg --audit`",
    ),
    (
        r"The package (\S+) needs to be reinstalled, but I can't find an archive for it",
        "{0} is half-installed, and no package source has it",
        "on this node: `sudo apt-get update && sudo apt-get install --reinstall {0}`, or "
        "`sudo dpkg --remove --force-remove-reinstreq {0}`",
    ),
    (
        r"(?:Invalid record in the preferences file|Syntax error) (/[^\s:,]+)",
        "apt cannot read {0}",
        "correct that file, or move it away",
    ),
    (
        r"(?:Malformed (?:line|entry)|Type '\S*' is not known on line|Unable to parse package file)[^\n/]*(/\S+)",
        "apt cannot read {0}",
        "correct that file, or rename it to *.disabled",
    ),
    (
        r"Repository '(\S+) [^']*' changed its '([^']+)' value from '([^']*)' to '([^']*)'",
        "{0} has changed its {1} from '{2}' to '{3}'",
        "if this is expected, as after a new OS release, run `sudo apt-get update --allow-releaseinfo-change`",
    ),
    (
        r"Failed to fetch (\S+)\s+(40[137]\s[^\[\n]*\w)",
        "the package source {0} refuses this node ({1})",
        "check its address, its credentials (`man apt_auth.conf`), and sources.apt_proxy in the site file",
    ),
    (
        r"Failed to fetch (\S+)\s+(?:Clears|S)igned file isn't valid",
        "{0}: the response is not from a package repository",
        "check for a captive portal in this network, then check sources.apt_proxy in the site file",
    ),
    (
        r"Release file for (\S+) is not valid yet",
        "{0} is from the future: the clock of this node is behind",
        "check `timedatectl`",
    ),
    (
        r"Release file for (\S+) is expired",
        "{0} is out of date: the mirror is no longer updated, or the clock of this node is ahead",
        "check `timedatectl`, then choose another mirror",
    ),
    (
        rf"{_SIGNATURE}(?:EXPKEYSIG|EXPSIG|is not live)[^\n]*",
        "the signing key of {0} has expired",
        "the vendor may have extended it: remove its file in /etc/apt/keyrings and retry, which fetches "
        f"the key; else {_KEY_HINT}",
    ),
    (
        rf"{_SIGNATURE}(?:REVKEYSIG|is revoked)[^\n]*",
        "the signing key of {0} was revoked",
        f"the vendor has a new key: {_KEY_HINT}",
    ),
    (
        rf"{_SIGNATURE}(?:BADSIG|manipulated)[^\n]*",
        "the signature of {0} is invalid: a proxy has changed the file, or the mirror is being updated",
        "try again later, then check sources.apt_proxy in the site file",
    ),
    (
        rf"{_SIGNATURE}(?:NO_PUBKEY|Missing key) (\w+)",
        "{0} is signed by key {1}, which its entry does not trust",
        _KEY_HINT,
    ),
    (
        rf"{_SIGNATURE}: (?:Clears|S)igned file isn't valid",
        "{0}: the response is not from a package repository",
        "check for a captive portal in this network, then check sources.apt_proxy in the site file",
    ),
    (rf"{_SIGNATURE}: ([^\n]+)", "the signature of {0} is not accepted ({1})", _KEY_HINT),
    (r"The repository '(\S+) [^']*' is not signed", "{0} is not signed by a key that its entry trusts", _KEY_HINT),
    (
        r"The repository '(\S+) (\S+) [^']*' does not have a Release file",
        "{0} has no suite {1}",
        "check the address and the suite (code name) of that source",
    ),
    (
        r"Certificate verification failed: ([^\n]*?)\.? *(?:\[|$|Could not)",
        "the certificate of a package source is not trusted ({0})",
        "check the clock, and sources.ca_bundle in the site file",
    ),
    (
        r"Failed to fetch (\S+)\s+(?:Hash Sum mismatch|File has unexpected size)",
        "{0} does not match its index: the mirror is being updated, or a proxy serves a stale copy",
        "try again later, then check sources.apt_proxy in the site file",
    ),
    (
        r"Failed to fetch (\S+)\s+([^\n]+)",
        "the package source {0} does not answer ({1})",
        "check the network, and sources.apt_proxy in the site file",
    ),
    (r"Could not (?:resolve|connect)[^\n]*", "a package source does not answer", "check DNS and network"),
    (r"Unable to locate package (\S+)", "no package source has {0}", "check the sources with `apt-get update`"),
    (r"Version '(\S+)' for '(\S+)' was not found", "no package source has {1} {0}", "see `apt-cache policy {1}`"),
    (r"Package '?(\S+?)'? has no installation candidate", "no package source has {0}", "see `apt-cache policy {0}`"),
    (r"has no installation candidate", "no package source has the package", "check the sources with `apt-get update`"),
    (
        r"unmet dependencies:\s*\n\s*(\S+) : (?:Pre)?-?Depends: ([^\n]+)",
        "{0} needs {1}",
        "see `apt-mark showhold` and `apt-cache policy {0}`",
    ),
    (
        r"error processing (?:package|archive) (\S+) \(--\w+\):\s*\n\s*end of file on stdin at conffile prompt",
        "{0} asks which version of its configuration file to use",
        "on this node: `sudo dpkg --force-confdef --force-confold --configure -a`",
    ),
    (
        r"dpkg: error processing (?:package|archive) (\S+) \((--\w+)\):\s*\n\s*([^\n]+)",
        "dpkg failed at {0} ({1}: {2})",
        "see `dpkg --audit` and /var/log/apt/term.log, then `sudo dpkg --configure -a`",
    ),
    (
        r"dpkg was interrupted",
        "a previous installation was interrupted",
        "on this node: `sudo dpkg --force-confdef --force-confold --configure -a`",
    ),
]


def explain(output: str) -> tuple[str, str] | None:
    """
    Return (cause, hint) for the first known error in the output of apt or dpkg, or None.

    :param output: produced with the C locale
    """
    for pattern, cause, hint in _CAUSES:
        match = re.search(pattern, output)
        if match:
            groups = [group or "?" for group in match.groups()]
            return _one_line(cause.format(*groups)), hint.format(*groups)
    return None


def summary(output: str) -> str:
    """Return a one-line message with a hint for the output of a failed `apt-get update`."""
    known = explain(output)
    return "; ".join(known) if known else f"{errors(output)[0]}; see `apt-get update`"


def errors(output: str) -> list[str]:
    """Return the lines that apt marks as errors, without the mark `E: `; all lines if there are none."""
    lines = [line.strip() for line in output.splitlines() if line.strip()]
    return [line[3:] for line in lines if line.startswith("E: ")] or lines


def interrupted() -> bool:
    """
    Return whether dpkg was interrupted. apt then refuses to work until ``dpkg --configure -a`` (dpkg(1)).

    The result is also True while another dpkg is running: see `in_use`.

    :raises OSError: dpkg's database directory cannot be read
    """
    try:
        return any(name.isdigit() for name in os.listdir(f"{_folder()}/updates"))
    except FileNotFoundError:
        return False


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


def _one_line(text: str) -> str:
    return " ".join(text.split())
