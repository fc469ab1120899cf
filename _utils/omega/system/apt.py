"""Runs apt and dpkg without questions, waits for their locks, and explains their failures. Standard library only."""

from __future__ import annotations

import contextlib
import glob
import os
import re
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence

from omega.system import files, job, process
from omega.system.errors import Failure
from omega.system.polling import TimedOut, until, with_status
from omega.system.process import Result

TIMEOUT = 1800  # seconds; enough for several hundred MB of packages on a slow SD card
LOCK_TIMEOUT = 300  # seconds; a board may install updates at its first boot
LISTS = "/var/lib/apt/lists"
MAX_LIST_AGE = 86400  # seconds
BUSY_HINT = "see `pgrep -a apt`, `pgrep -a dpkg`"
_NOT_NEEDED = Result(0)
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
# Replace a configuration file that differs from the package's. dpkg keeps the replaced one as NAME.dpkg-old.
RESET_CONFFILES = ("--refuse-confdef", "--force-confask", "--force-confnew", "--force-confmiss")
# In dpkg's folder, while `install_unsynced` runs: the packages whose files may not be on disk, one on each line.
JOURNAL = "rpiomega-unsynced"
ENVIRONMENT = {
    "DEBIAN_FRONTEND": "noninteractive",
    "DEBIAN_PRIORITY": "critical",
    "NEEDRESTART_MODE": "l",
    "UCF_FORCE_CONFFOLD": "1",
    "LC_ALL": "C.UTF-8",
}

# The messages of apt, and of dpkg (lib/dpkg/file.c), if another package manager has a lock.
_LOCKED = r"Could not get lock.*|dpkg: error: dpkg[\w ]*lock was locked by \S+ process.*"
# An error of apt or dpkg with its continuation line, the warning that has the reason for a rejected signature (gpgv in
# apt 2, sqv in apt 3), or an unmet dependency.
_ERROR = re.compile(
    r"(?:^E: |^W: (?=.*(?:GPG error|OpenPGP))|(?=dpkg: error)|^ (?=\S+ : \S*Depends:))(.*(?:\n .*)?)", re.MULTILINE
)
MAX_ERRORS = 3
# A package in the output of `apt-get --simulate`: its name, its installed version if any, and its new version.
_PLANNED = re.compile(r"^Inst (\S+) (\[\S+\] )?\((\S+)", re.MULTILINE)
# (pattern of the error message, hint). The first match wins.
_HINTS = (
    (r"No space left|enough free space|Read-only file system", "check the disk with `df -h` and `dmesg`"),
    (_LOCKED, "wait for the other package manager (`pgrep -a apt`, `pgrep -a dpkg`)"),
    (r"is not valid yet|Release file .* is expired", "check the clock with `timedatectl`"),
    (r"Certificate verification failed", "check the clock, and sources.ca_bundle in the site file"),
    (r"changed its '\w+' value", "if this is expected, run `sudo apt-get update --allow-releaseinfo-change`"),
    (r"EXPKEYSIG|is not live", "the signing key has expired: remove it from /etc/apt/keyrings, then retry"),
    (r"NO_PUBKEY|Missing key|REVKEYSIG|is revoked", "compare the fingerprint in the site file with the vendor's"),
    (r"Failed to fetch|have a Release file", "check the URL, the network, and sources.apt_proxy in the site file"),
    (r"dpkg: error processing|dpkg was interrupted", "see /var/log/apt/term.log, then `sudo dpkg --configure -a`"),
)


class AptError(Failure):
    """An apt or dpkg operation failed or timed out. Each function that runs a program may raise it."""


def run(*command: str) -> Result:
    """Run a short command that need not wait for a lock, such as apt-cache or dpkg-query, and return its Result."""
    result = process.run(command, TIMEOUT, env={**job.environment(), **ENVIRONMENT})
    if result.aborted:
        raise AptError(result.error, BUSY_HINT if result.returncode == process.TIMED_OUT else "")
    return result


def architecture() -> str:
    """Return the architecture of the userland as dpkg names it, such as ``armhf``."""
    return run("dpkg", "--print-architecture").stdout.strip()


def statuses(packages: Sequence[str] = ()) -> dict[str, str]:
    """Return {package: status} of those `packages` that dpkg knows, also if only their configuration files are left.

    :param packages: none means all
    """
    output = run("dpkg-query", "-W", "-f", "${Package} ${db:Status-Status}\n", *packages).stdout
    return dict(line.split() for line in output.splitlines() if not line.endswith(" not-installed"))


def missing(packages: Sequence[str]) -> list[str]:
    """Return those of `packages` that are not installed."""
    known = statuses(packages) if packages else {}
    return [package for package in packages if known.get(package) != "installed"]


def get(*arguments: str, env: Mapping[str, str] | None = None) -> Result:
    """
    Run apt-get once its locks are free, and return its Result. Before an installation, finish an interrupted dpkg run.

    :param env: more variables, for the scripts of the packages
    """
    if "install" in arguments and "--simulate" not in arguments:
        repair()
    return _get(*arguments, env=env)


def update() -> str:
    """Update the package lists. Return apt's output on failure, otherwise ""."""
    result = get("update")
    return result.stdout if result.returncode else ""


def must_update() -> None:
    """Update the package lists. The error names the source that does not answer."""
    _require_success(get("update"), "cannot update the package lists")


def install(packages: Sequence[str]) -> None:
    """Install the missing `packages` (name or ``name=version``)."""
    if desired := missing(packages):
        if _lists_are_stale():
            must_update()
        _install(desired, [])


def install_unsynced(packages: Sequence[str], env: Mapping[str, str] | None = None) -> None:
    """
    Like `install`, but sync once at the end, where dpkg would sync each file. Remove no package.

    A power cut can leave any file of these packages empty, so they are first listed in JOURNAL, for `repair`. The
    packages that the system has already are upgraded beforehand, in the usual way: the board must always boot.

    :param env: as for `get`
    """
    repair()
    desired = missing(packages)
    if not desired:
        return
    if _lists_are_stale():
        must_update()
    arguments = ["install", "--no-install-recommends", "--no-remove", *desired]
    plan = _PLANNED.findall(get("--simulate", *arguments).stdout)
    if upgrades := [f"{name}={version}" for name, installed, version in plan if installed]:
        _install(upgrades, ["--only-upgrade", "--no-remove"])
    pinned = {package.partition("=")[0]: package for package in desired}
    new = [name for name, installed, _version in plan if not installed]
    # The repair would replace the configuration files that a removed package has left.
    if new and "config-files" not in statuses(new).values():
        files.write(_journal(), "".join(f"{pinned.get(name, name)}\n" for name in new))
        result = _get("-o", "Dpkg::Options::=--force-unsafe-io", *arguments, env=env)
        _close_journal()
        if not result.returncode:
            return
    _install(desired, ["--no-remove"], env)  # it knows the remedies for a failure, and explains the others


def change(packages: Sequence[str]) -> None:
    """Install `packages` in the version that sources and pins select, even an older one."""
    must_update()
    _install(packages, ["--allow-downgrades", "--allow-change-held-packages"])


def purge(packages: Sequence[str]) -> None:
    """Remove those of `packages` that dpkg knows, with their configuration files."""
    repair()
    if names := list(statuses(packages) if packages else ()):
        _require_success(get("purge", "--allow-change-held-packages", *names), f"removing {' '.join(names)}")


def repair() -> bool:
    """
    Finish an interrupted dpkg run. Return whether there was one.

    :raises OSError: dpkg's database directory cannot be read
    """
    was_unsynced = os.path.exists(_journal())
    if was_unsynced:
        _unpack_again()

    def configure() -> Result:
        # A running dpkg leaves the same traces as an interrupted one, so each attempt looks again.
        return _finish(*DPKG, "--configure", "-a") if was_unsynced or interrupted() else _NOT_NEEDED

    result = _when_unlocked(configure)
    if result is _NOT_NEEDED:
        return False
    if not _lock_error(result) and (result.returncode or has_half_unpacked_package()):
        update()  # if this fails, the present lists may still do
        result = _get(*FIX_BROKEN)
    _require_success(result, "dpkg was interrupted and cannot finish")
    return True


def _unpack_again() -> None:
    """Replace all files of the packages in JOURNAL that dpkg has begun to install, and remove JOURNAL."""
    listed = {line.partition("=")[0]: line for line in (files.read(_journal()) or "").split()}
    known = statuses()
    names = [name for name in listed if name in known]
    if names:
        doing = "a power cut may have damaged new packages, which cannot be installed again"
        update()  # if this fails, the present lists may still do
        with tempfile.TemporaryDirectory(dir="/var/tmp") as folder:  # /tmp may be in memory
            download = ["env", f"--chdir={folder}", *APT, "download", *(listed[name] for name in names)]
            _require_success(_finish(*download), doing)
            archives = glob.glob(f"{folder}/*.deb")
            _require_success(_when_unlocked(lambda: _finish(*DPKG, "--unpack", *archives)), doing)
        # This fails for a package whose dependencies are missing. It has no configuration files yet.
        result = _when_unlocked(lambda: _finish("dpkg", *RESET_CONFFILES, "--configure", *names))
        if _lock_error(result):
            _require_success(result, doing)
    _close_journal()


def _close_journal() -> None:
    os.sync()
    files.remove(_journal())
    files.sync_folder(_folder())  # a journal that returned would reset the owner's configuration files


def _journal() -> str:
    return f"{_folder()}/{JOURNAL}"


def _install(packages: Sequence[str], options: Sequence[str], env: Mapping[str, str] | None = None) -> None:
    arguments = ["install", "--no-install-recommends", *options, *packages]
    result = get(*arguments, env=env)
    if result.returncode and re.search("Unable to locate|404 +Not Found", result.stdout):
        must_update()  # the package lists are out of date
        result = get(*arguments, env=env)
    if result.returncode and "--fix-broken" in result.stdout and not get(*FIX_BROKEN, env=env).returncode:
        result = get(*arguments, env=env)
    _require_success(result, f"installing {' '.join(packages)}")


def _lists_are_stale() -> bool:
    # A list has the time at which its server published it; the folder has that of the last update with news.
    return not glob.glob(f"{LISTS}/*_Packages*") or time.time() - os.path.getmtime(LISTS) > MAX_LIST_AGE


def _get(*arguments: str, env: Mapping[str, str] | None = None) -> Result:
    # apt-get's own wait cannot be cancelled, and is only for dpkg's lock, not for those of the lists and downloads.
    return _when_unlocked(lambda: _finish(*APT, "-o", "DPkg::Lock::Timeout=0", *arguments, env=env))


def _when_unlocked(attempt: Callable[[], Result]) -> Result:
    """Repeat an attempt while another package manager has a lock, for at most LOCK_TIMEOUT; return the last result."""
    results: list[Result] = []

    def probe() -> tuple[bool, str]:
        results.append(attempt())
        error = _lock_error(results[-1])
        return not error, error

    with contextlib.suppress(TimedOut):
        until(with_status(probe), LOCK_TIMEOUT, "the package manager's lock", pause=2, sleep=job.sleep)
    return results[-1]


def _lock_error(result: Result) -> str:
    match = re.search(_LOCKED, result.stdout)
    return match[0] if match and result.returncode else ""


def _finish(*command: str, env: Mapping[str, str] | None = None) -> Result:
    """Run a package manager to its end, even if the user cancels: an interrupted dpkg has to be repaired."""
    try:
        return process.logged(command, timeout=TIMEOUT, env={**ENVIRONMENT, **(env or {})}, finish=True)
    except Failure as error:
        raise AptError(error.message, BUSY_HINT) from None


def _require_success(result: Result, doing: str) -> None:
    if result.returncode:
        cause, hint = explain(result.stdout)
        raise AptError(f"{doing}: {cause}", hint)


def problem(result: Result) -> str:
    """Return the `summary` of a failed program's output."""
    return summary(result.stdout + result.stderr)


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
    Return whether dpkg was interrupted. `repair` cures that.

    The result is also True while another dpkg is running: see `in_use`.

    :raises OSError: dpkg's database directory cannot be read
    """
    if os.path.exists(_journal()):
        return True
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


def _folder() -> str:
    return os.environ.get("DPKG_ADMINDIR", "/var/lib/dpkg")
