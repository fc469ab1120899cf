"""Docker's packages: decide what apt has to install and remove, and do that in one transaction."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from omega.core import apt, files
from omega.docker import data

ENGINES = ("docker-ce", "docker.io")
# A script that Debian's docker.io leaves in the data root when it is removed. Purging docker.io runs it: it deletes all
# data.
NUKE = "nuke-graph-directory.sh"


class PackageError(apt.AptError):
    """Docker cannot be installed as the site wants it; the text says what to do next."""


@dataclass
class Plan:
    """What apt has to do. install: ``{name: version, or "" for the newest}``; remove, hold, unhold: lists of names."""

    install: dict[str, str] = field(default_factory=dict)
    remove: list[str] = field(default_factory=list)
    hold: list[str] = field(default_factory=list)
    unhold: list[str] = field(default_factory=list)
    changes: dict[str, dict[str, Any]] = field(default_factory=dict)

    @property
    def touches(self) -> bool:
        """True if packages are installed or removed; a change of holds alone does not stop the engine."""
        return bool(self.install or self.remove)


def upstream(version: str) -> tuple[int, ...]:
    """Return the release in a package's version as numbers: ``5:28.5.1-1~debian.13~trixie`` is (28, 5, 1)."""
    return tuple(int(part) for part in re.findall(r"^(?:\d+:)?([\d.]*\d)", version)[0].split("."))


def fits(version: str, wanted: str) -> bool:
    """Tell whether a package's version is the one wanted: the whole of it, or the first numbers of its release."""
    if version == wanted:
        return True
    if not re.fullmatch(r"[\d.]+", wanted):
        return False
    numbers = upstream(wanted)
    return upstream(version)[: len(numbers)] == numbers


def choose(wanted: str, offered: list[str], installed: str | None) -> str:
    """Return which version of the engine to have.

    :param wanted: the site's, not empty
    :param offered: what the repository has, the newest first
    :param installed: the present one, or None; it stays if it fits
    :raises PackageError: nothing that is offered fits
    """
    if installed and fits(installed, wanted):
        return installed
    for version in offered:
        if fits(version, wanted):
            return version
    known = ", ".join(offered[:5]) or "no version at all"
    raise PackageError(f"docker.version {wanted}: the repository offers {known}; choose one of them")


def known(engine: str, wanted: str, state: dict[str, Any]) -> bool:
    """Return whether the installed version, or one that is offered, fits the wanted one.

    :param engine: name of its package
    :param wanted: the site's version, or an empty text: any
    :param state: as `look` returns it
    """
    versions = [state["installed"].get(engine), *state["offered"].get(engine, [])]
    return any(version and (not wanted or fits(version, wanted)) for version in versions)


def offered(engine: str, state: dict[str, Any], suite: str, architecture: str) -> None:
    """Check that the engine is installed, or that a package source offers it.

    :param engine: name of its package
    :param state: as `look` returns it
    :param suite: the system's code name
    :param architecture: of its packages
    :raises PackageError: naming where apt looked, and the next step
    """
    if engine in state["installed"] or state["offered"].get(engine):
        return
    where, other = ("docker.sources", "distribution") if engine == ENGINES[0] else ("*", "vendor")
    raise PackageError(
        f"no package source offers {engine} for {suite} on {architecture}, by /etc/apt/sources.list.d/{where}: see "
        f"`apt-get update` and `apt-cache policy {engine}`, or write `docker: {{source: {other}}}` in the site file"
    )


def plan(
    packages: Sequence[str],
    conflicting: Sequence[str],
    wanted: str,
    state: dict[str, Any],
    allow_downgrade: bool = False,
    own_holds: Sequence[str] = (),
    runtime: Sequence[str] = (),
) -> Plan:
    """Return the Plan that brings a node's Docker to `packages`.

    The runtime below the engine (containerd, runc) has releases of its own. It is upgraded with the engine, which may
    need a newer one. While the engine stays, it is upgraded within its major version, for security fixes, unless the
    owner holds it.

    :param packages: names; the first is the engine
    :param conflicting: names of the other source's packages, which are removed
    :param wanted: the site's version, or an empty text
    :param state: mapping with ``installed`` {name: version}, ``offered`` {name: [versions]}, ``newer`` {name: version
        to which apt would upgrade}, ``held`` names
    :param allow_downgrade: whether an older engine may replace a newer one
    :param own_holds: names that this project has held before
    :param runtime: names of the packages below the engine, such as containerd.io
    :raises PackageError: the version is not offered, or is older than what is there
    """
    installed, engine, made = state["installed"], packages[0], Plan()
    made.remove = [name for name in conflicting if name in installed]
    version = choose(wanted, state["offered"].get(engine, []), installed.get(engine)) if wanted else ""
    same = [name for name in packages if version and version in state["offered"].get(name, [])]
    for name in packages:
        target = version if name == engine or name in same else ""
        if name not in installed or (target and installed[name] != target):
            made.install[name] = target
    for name in runtime:
        newer = state.get("newer", {}).get(name)
        if newer and engine not in made.install:
            held = name in state["held"] and name not in own_holds
            newer = None if held else _same_major(installed[name], newer, state["offered"].get(name, []))
        if newer:
            made.install[name] = newer
    _refuse_downgrade(made, engine, state, allow_downgrade)
    before, keep = set(state["held"]), set(packages) if wanted else set()
    # A held package is held again if apt changes it: that may lift the hold.
    made.hold = sorted(keep - before | (keep & set(made.install)))
    made.unhold = sorted((set(own_holds) & before) - keep - set(made.remove))
    for name, target in made.install.items():
        made.changes[name] = {"old": installed.get(name, ""), "new": target or "the newest"}
    made.changes.update({name: {"old": installed[name], "new": ""} for name in made.remove})
    made.changes.update({f"{name} hold": {"old": False, "new": True} for name in made.hold if name not in before})
    made.changes.update({f"{name} hold": {"old": True, "new": False} for name in made.unhold})
    return made


def _same_major(now: str, newer: str, offered: list[str]) -> str | None:
    """Return `newer` if it has the major version of `now`, else the newest one offered that has it, or None."""
    if upstream(newer)[0] == upstream(now)[0]:
        return newer
    later = offered[: offered.index(now)] if now in offered else []
    return next((version for version in later if upstream(version)[0] == upstream(now)[0]), None)


def _refuse_downgrade(made: Plan, engine: str, state: dict[str, Any], allowed: bool) -> None:
    now = next((state["installed"][name] for name in ENGINES if name in state["installed"]), None)
    offered = state["offered"].get(engine, [])
    then = made.install.get(engine) or (offered[0] if engine in made.install and offered else None)
    # An earlier patch of the same release is allowed: the way back from a bad one.
    if now and then and upstream(then)[:2] < upstream(now)[:2] and not allowed:
        raise PackageError(
            f"{engine} {then} is older than the engine that is there ({now}), which may not read its data. Choose "
            "another docker.version or docker.source, or back up the volumes and write `allow_downgrade: true`"
        )


def look(names: Sequence[str]) -> dict[str, Any]:
    """Return what dpkg and apt know of these packages: the `state` for `plan`."""
    row = "${Package}\t${db:Status-Want}\t${db:Status-Status}\t${Version}\n"
    shown = apt.run("dpkg-query", "-W", "-f", row, *names).stdout
    rows = [line.split("\t") for line in shown.splitlines()]
    offered: dict[str, list[str]] = {}
    for line in apt.run("apt-cache", "madison", *names).stdout.splitlines():
        name, version, source = (part.strip() for part in line.split("|"))
        if source.endswith("Packages") and version not in offered.setdefault(name, []):
            offered[name].append(version)
    installed = {name: version for name, _, status, version in rows if status == "installed"}
    return {
        "installed": installed,
        "offered": offered,
        "newer": _newer(installed),
        "held": [name for name, want, _, _ in rows if want == "hold"],
    }


def _newer(installed: dict[str, str]) -> dict[str, str]:
    """Return {name: version} of those installed packages that apt would upgrade."""
    shown = apt.run("apt-cache", "policy", *installed).stdout if installed else ""
    candidates = dict(re.findall(r"^(\S+):\n\s+Installed: \S+\n\s+Candidate: (\S+)$", shown, re.MULTILINE))
    return {
        name: version
        for name, version in candidates.items()
        if version != installed.get(name)
        and apt.run("dpkg", "--compare-versions", version, "gt", installed.get(name, "")).returncode == 0
    }


def arguments(made: Plan) -> list[str]:
    """Return apt-get's arguments for a plan: installations and removals in one transaction."""
    # `plan` has decided about holds and downgrades.
    options = ["--no-install-recommends", "--allow-change-held-packages", "--allow-downgrades"]
    wanted = [f"{name}={version}" if version else name for name, version in made.install.items()]
    return ["install", *options, *wanted, *(f"{name}-" for name in made.remove)]


def predict(made: Plan) -> None:
    """Let apt simulate the plan.

    :raises PackageError: apt refuses it, or would remove other packages as well
    """
    done = apt.get("--simulate", *arguments(made))
    if done.returncode:
        names = " ".join(made.install)
        raise PackageError(f"apt cannot install Docker: {apt.problem(done)}; see `apt-cache policy {names}`")
    gone = set(re.findall(r"^Remv (\S+)", done.stdout, re.MULTILINE)) - set(made.remove)
    others = sorted(name for name in gone if not name.startswith("docker-ce"))
    if others:
        names = ", ".join(others)
        hint = f"remove {names} yourself first if you do not need it"
        raise PackageError(f"installing Docker would remove {names} from this node: {hint}")


def fetch(made: Plan) -> None:
    """Download what the plan needs, while the engine still runs.

    :raises PackageError: a package source does not answer, or another apt does not end
    """
    done = apt.get("--download-only", *arguments(made))
    if done.returncode:
        raise PackageError(f"Docker's packages cannot be fetched: {apt.problem(done)}")


def carry_out(made: Plan) -> str | None:
    """Install and remove; return what went wrong in words, or None."""
    try:
        done = apt.get(*arguments(made))
    except apt.AptError as error:
        return f"apt could not finish, and Docker may be off: {error}, then `dpkg --configure -a`"
    finally:
        files.remove(os.path.join(data.DEFAULT, NUKE))
    if done.returncode:
        what = apt.problem(done)
        return f"apt could not finish, and Docker may be off: {what}; see `dpkg --audit`, /var/log/apt/term.log"
    return None


def mark(made: Plan) -> str | None:
    """Set and lift holds; return what went wrong in words, or None."""
    for verb, names in (("hold", made.hold), ("unhold", made.unhold)):
        if names:
            try:
                done = apt.run("apt-mark", verb, *names)
            except apt.AptError as error:
                return str(error)
            if done.returncode:
                return f"`apt-mark {verb} {' '.join(names)}` failed: {apt.problem(done)}"
    return None
