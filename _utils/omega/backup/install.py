"""restic on this node: the distribution's package where it is new enough, else the vendor's binary by its SHA-256."""

from __future__ import annotations

import json
import os
import re
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass

from omega.core import apt, files, restic_release
from omega.core.edited import KEPT
from omega.core.restic_release import ARCHITECTURES, OLDEST, SHA256, InstallError
from omega.docker import packages

PROGRAM = "/usr/local/bin/restic"
STAMP = "/usr/local/lib/rpiomega/restic.json"  # version and checksums of the PROGRAM that this module wrote
VENDOR = "write `backup: {restic: {source: vendor}}` in the site file"


@dataclass(frozen=True)
class Facts:
    """What is on the node: `packaged` and `offered` are versions of the distribution, "" if there is none."""

    architecture: str  # as dpkg writes it
    suite: str
    packaged: str
    offered: str
    stamp: Mapping[str, str]  # version, archive and binary (SHA-256) of what this module wrote; {} if nothing
    binary: str  # SHA-256 of what is at PROGRAM, "" if there is nothing


@dataclass(frozen=True)
class Plan:
    """What to do: install a package, or the binary `version` of `url`; `retire`: move a foreign PROGRAM away."""

    package: str = ""
    version: str = ""
    url: str = ""
    archive: str = ""
    remove: bool = False  # the binary that this module wrote earlier
    retire: bool = False

    @property
    def changes(self) -> dict[str, str]:
        """Return what a state reports of this plan."""
        found = {"restic": f"package {self.package}"} if self.package else {}
        if self.url:
            found["restic"] = f"{self.version} of the vendor"
        if self.remove:
            found[PROGRAM] = "removed"
        if self.retire:
            found[PROGRAM] = "kept as a copy, replaced"
        return found


def plan(source: str, version: str, sha256: Mapping[str, str], mirror: str, facts: Facts) -> Plan:
    """Return the plan that installs a new enough restic. Pure.

    :param source: auto, distribution or vendor
    :param version: of the vendor's binary
    :param sha256: {architecture: SHA-256 of the .bz2 file}, for a version that is not in SHA256
    :param mirror: address that has the vendor's releases; "": the vendor's own
    :raises InstallError: the distribution has none that is new enough, or no binary or checksum is known
    """
    ours = bool(facts.binary) and facts.stamp.get("binary") == facts.binary
    foreign = bool(facts.binary) and not ours
    if source != "vendor" and max(numbers(facts.packaged), numbers(facts.offered)) >= OLDEST:
        # PROGRAM is before /usr/bin on the PATH, and would be the restic that runs.
        new = facts.offered if numbers(facts.packaged) < OLDEST else ""
        return Plan(package=new, remove=ours, retire=foreign)
    if source == "distribution":
        newest = facts.packaged or facts.offered
        have = f"{facts.suite} has restic {newest}" if newest else f"no package source of {facts.suite} offers restic"
        raise InstallError(f"{have}, and {'.'.join(map(str, OLDEST))} or newer is needed", VENDOR)
    name = ARCHITECTURES.get(facts.architecture, "")
    if not name:
        known = ", ".join(ARCHITECTURES)
        raise InstallError(f"no binary of restic is known for {facts.architecture}", f"known: {known}")
    archive = sha256.get(name) or SHA256.get(version, {}).get(name, "")
    if not archive:
        hint = f"add `{name}: ...` from SHA256SUMS of that release to backup.restic.sha256"
        raise InstallError(f"no checksum of restic {version} for {name} is known", hint)
    if ours and facts.stamp.get("version") == version and facts.stamp.get("archive") == archive:
        return Plan()
    url = restic_release.address(version, name, mirror)
    return Plan(version=version, url=url, archive=archive, retire=foreign)


def numbers(version: str) -> tuple[int, ...]:
    """Return (0, 18, 0) of 0.18.0-1+b2, () if it is no version."""
    found = re.match(r"(\d+)\.(\d+)\.(\d+)", version)
    return tuple(int(part) for part in found.groups()) if found else ()


def look(program: str = PROGRAM, stamp: str = STAMP, distribution: bool = True) -> Facts:
    """Return the facts of this node.

    :param distribution: whether its packages matter; apt takes seconds to look
    """
    state = packages.query(["restic"]) if distribution else {"installed": {}, "offered": {}}
    release = files.read("/etc/os-release") or ""
    suite = re.search(r'^VERSION_CODENAME="?([a-z]+)', release, re.MULTILINE)
    return Facts(
        architecture=apt.run("dpkg", "--print-architecture").stdout.strip(),
        suite=suite[1] if suite else "this system",
        packaged=state["installed"].get("restic", ""),
        offered=max(state["offered"].get("restic", []), key=numbers, default=""),
        stamp=_stamp(stamp),
        binary=files.sha256(program) if os.path.exists(program) else "",
    )


def carry_out(made: Plan, program: str = PROGRAM, stamp: str = STAMP) -> None:
    """Carry out a plan. The present restic is replaced only after the new one is complete.

    :raises InstallError: the download or apt failed; the present restic is unchanged
    :raises omega.core.apt.AptError: apt did not end
    """
    if made.package:
        done = apt.get("install", "--no-install-recommends", "restic")
        if done.returncode:
            raise InstallError(f"apt cannot install restic: {apt.problem(done)}", "see `apt-cache policy restic`")
    if made.url:
        _download(made, program, stamp)
    elif made.remove:
        files.remove(program)
        files.remove(stamp)
    elif made.retire:
        os.replace(program, files.free_name(program + KEPT))


def _download(made: Plan, program: str, stamp: str) -> None:
    folder = os.path.dirname(program)
    os.makedirs(folder, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=folder, prefix=".restic-") as scratch:
        new = restic_release.download(made.url, made.archive, made.version, scratch)
        if made.retire:
            os.replace(program, files.free_name(program + KEPT))
        # The stamp first: after a power cut between the two the next run sees another binary and downloads again.
        text = json.dumps({"version": made.version, "archive": made.archive, "binary": files.sha256(new)})
        files.write(stamp, text + "\n")
        os.replace(new, program)
        files.sync_folder(folder)


def _stamp(path: str) -> dict[str, str]:
    try:
        found = json.loads(files.read(path) or "{}")
    except ValueError:
        return {}
    return found if isinstance(found, dict) else {}
