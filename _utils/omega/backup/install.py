"""Installs restic: the distribution's package if it is recent enough, otherwise the vendor's binary."""

from __future__ import annotations

import json
import os
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass

from omega.board.docker import packages
from omega.repository import restic_release
from omega.repository.restic_release import ARCHITECTURES, OLDEST, SHA256
from omega.system import apt, files
from omega.system.files import BACKUP_SUFFIX
from omega.system.vendor import InstallError, parse_version

PROGRAM = "/usr/local/bin/restic"
STAMP = "/usr/local/lib/rpiomega/restic.json"  # version and checksums of the binary that this module installed


@dataclass(frozen=True)
class InstallFacts:
    """The restic versions that are installed on and available to this node."""

    architecture: str  # dpkg architecture
    packaged: str  # version of the installed package; "" if none
    offered: str  # newest version available from apt; "" if none
    stamp: Mapping[str, str]  # content of STAMP: version, and SHA-256 of archive and binary; {} if missing
    binary: str  # SHA-256 of PROGRAM; "" if missing


@dataclass(frozen=True)
class InstallPlan:
    """The changes that install restic: either the `package` version from apt, or the binary `version` from `url`."""

    package: str = ""
    version: str = ""
    url: str = ""
    archive: str = ""  # expected SHA-256 of the download
    remove: bool = False  # remove the binary that this module installed earlier
    retire: bool = False  # rename a PROGRAM that this module did not install

    @property
    def changes(self) -> dict[str, str]:
        """The `changes` that the Salt state reports for this plan."""
        changes = {"restic": f"package {self.package}"} if self.package else {}
        if self.url:
            changes["restic"] = f"vendor binary {self.version}"
        if self.remove:
            changes[PROGRAM] = "removed"
        if self.retire:
            changes[PROGRAM] = "kept as a copy, replaced"
        return changes


def plan(version: str, sha256: Mapping[str, str], mirror: str, facts: InstallFacts) -> InstallPlan:
    """Return the plan that installs a recent enough restic.

    :param version: version of the vendor's binary
    :param sha256: {architecture: SHA-256 of the .bz2 file}, for a version that is not in SHA256
    :param mirror: base URL of a mirror of the vendor's releases; "" for the vendor's own
    :raises InstallError: the distribution's package is too old, and no binary or checksum is known
    """
    managed = bool(facts.binary) and facts.stamp.get("binary") == facts.binary
    unmanaged = bool(facts.binary) and not managed
    if max(parse_version(facts.packaged), parse_version(facts.offered)) >= OLDEST:
        # PROGRAM precedes /usr/bin on the PATH and would shadow the package.
        package = facts.offered if parse_version(facts.packaged) < OLDEST else ""
        return InstallPlan(package=package, remove=managed, retire=unmanaged)
    name = ARCHITECTURES.get(facts.architecture, "")
    if not name:
        known = ", ".join(ARCHITECTURES)
        raise InstallError(f"no restic binary is available for {facts.architecture}", f"supported: {known}")
    archive = sha256.get(name) or SHA256.get(version, {}).get(name, "")
    if not archive:
        hint = f"add `{name}: ...` from the release's SHA256SUMS to backup.restic.sha256"
        raise InstallError(f"no checksum is known for restic {version} on {name}", hint)
    if managed and facts.stamp.get("version") == version and facts.stamp.get("archive") == archive:
        return InstallPlan()
    url = restic_release.address(version, name, mirror)
    return InstallPlan(version=version, url=url, archive=archive, retire=unmanaged)


def gather_facts(program: str = PROGRAM, stamp: str = STAMP) -> InstallFacts:
    """Gather the facts of this node."""
    state = packages.query(["restic"])
    return InstallFacts(
        architecture=apt.architecture(),
        packaged=state["installed"].get("restic", ""),
        offered=max(state["offered"].get("restic", []), key=parse_version, default=""),
        stamp=_read_stamp(stamp),
        binary=files.sha256(program) if os.path.exists(program) else "",
    )


def apply(install_plan: InstallPlan, program: str = PROGRAM, stamp: str = STAMP) -> None:
    """Apply a plan. The installed restic is replaced only after the new binary has been verified.

    :raises InstallError: the download or apt failed; the installed restic is unchanged
    :raises omega.system.apt.AptError: apt timed out
    """
    if install_plan.package:
        result = apt.get("install", "--no-install-recommends", "restic")
        if result.returncode:
            raise InstallError(f"apt cannot install restic: {apt.problem(result)}", "see `apt-cache policy restic`")
    if install_plan.url:
        _download(install_plan, program, stamp)
    elif install_plan.remove:
        files.remove(program)
        files.remove(stamp)
    elif install_plan.retire:
        os.replace(program, files.free_name(program + BACKUP_SUFFIX))


def _download(install_plan: InstallPlan, program: str, stamp: str) -> None:
    folder = os.path.dirname(program)
    os.makedirs(folder, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=folder, prefix=".restic-") as scratch:
        new = restic_release.download(install_plan.url, install_plan.archive, install_plan.version, scratch)
        if install_plan.retire:
            os.replace(program, files.free_name(program + BACKUP_SUFFIX))
        # Write the stamp first: after a power cut in between, the next run sees a mismatch and downloads again.
        text = json.dumps(
            {"version": install_plan.version, "archive": install_plan.archive, "binary": files.sha256(new)}
        )
        files.write(stamp, text + "\n")
        os.replace(new, program)
        files.sync_folder(folder)


def _read_stamp(path: str) -> dict[str, str]:
    try:
        content = json.loads(files.read(path) or "{}")
    except ValueError:
        return {}
    return content if isinstance(content, dict) else {}
