"""Plan the installation of Docker's packages, and execute it in one apt transaction."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from omega.system import apt, files, layout
from omega.system.apt import AptError

ENGINES = ("docker-ce", "docker.io")
# Removing Debian's docker.io leaves this script in the data root. A later purge runs it and deletes all data.
NUKE = "nuke-graph-directory.sh"


@dataclass
class PackagePlan:
    """
    The work for apt. `install` maps a package to its version ("" for the newest); `changes` is the state's result.
    """

    install: dict[str, str] = field(default_factory=dict)
    remove: list[str] = field(default_factory=list)
    hold: list[str] = field(default_factory=list)
    unhold: list[str] = field(default_factory=list)
    changes: dict[str, dict[str, Any]] = field(default_factory=dict)

    @property
    def changes_packages(self) -> bool:
        """Whether packages are installed or removed. Changing only holds does not stop the engine."""
        return bool(self.install or self.remove)


def upstream(version: str) -> tuple[int, ...]:
    """Return the upstream part of a package version: ``5:28.5.1-1~debian.13~trixie`` gives (28, 5, 1)."""
    return tuple(int(part) for part in re.findall(r"^(?:\d+:)?([\d.]*\d)", version)[0].split("."))


def matches(version: str, requested: str) -> bool:
    """Return whether a package version equals `requested`, or its upstream version starts with `requested`."""
    if version == requested:
        return True
    if not re.fullmatch(r"[\d.]+", requested):
        return False
    numbers = upstream(requested)
    return upstream(version)[: len(numbers)] == numbers


def choose_version(requested: str, offered: list[str], installed: str | None) -> str:
    """
    Return the engine version to install.

    :param requested: docker.version of the site file, not empty
    :param offered: the repository's versions, newest first
    :param installed: the installed version or None; it is kept if it matches
    :raises AptError: no version matches
    """
    if installed and matches(installed, requested):
        return installed
    for version in offered:
        if matches(version, requested):
            return version
    newest = ", ".join(offered[:5]) or "no versions"
    raise AptError(f"docker.version {requested}: the repository offers {newest}; choose one of them")


def is_available(engine: str, requested: str, state: dict[str, Any]) -> bool:
    """
    Return whether a matching version of the engine is installed or offered.

    :param engine: the package name
    :param requested: docker.version of the site file; "" matches any version
    :param state: from `query`
    """
    versions = [state["installed"].get(engine), *state["offered"].get(engine, [])]
    return any(version and (not requested or matches(version, requested)) for version in versions)


def check_offered(engine: str, state: dict[str, Any], suite: str, architecture: str) -> None:
    """
    Check that the engine is installed, or that a package source offers it.

    :param engine: the package name
    :param state: from `query`
    :param suite: the distribution's code name
    :param architecture: dpkg's architecture
    :raises AptError: no source offers the engine
    """
    if engine in state["installed"] or state["offered"].get(engine):
        return
    where, other = ("docker.sources", "distribution") if engine == ENGINES[0] else ("*", "vendor")
    raise AptError(
        f"no package source offers {engine} for {suite} on {architecture} (/etc/apt/sources.list.d/{where}): see "
        f"`apt-get update` and `apt-cache policy {engine}`, or set `docker: {{source: {other}}}` in the site file"
    )


def plan(
    packages: Sequence[str],
    conflicting: Sequence[str],
    requested: str,
    state: dict[str, Any],
    allow_downgrade: bool = False,
    own_holds: Sequence[str] = (),
    runtime: Sequence[str] = (),
) -> PackagePlan:
    """
    Return the PackagePlan that installs `packages` and removes `conflicting`.

    The container runtime (containerd, runc) is versioned separately. It is upgraded together with the engine, which may
    require that. Otherwise it only gets updates within its major version, and none if the owner holds it.

    :param packages: package names; the first is the engine
    :param conflicting: the packages of the other source
    :param requested: docker.version of the site file; "" for any version
    :param state: from `query`
    :param allow_downgrade: allow an older engine to replace a newer one
    :param own_holds: the packages that rpiomega has put on hold
    :param runtime: the runtime's packages, such as containerd.io
    :raises AptError: the version is not offered, or would be a downgrade
    """
    installed = state["installed"]
    engine = packages[0]
    changeset = PackagePlan()
    changeset.remove = [name for name in conflicting if name in installed]
    version = choose_version(requested, state["offered"].get(engine, []), installed.get(engine)) if requested else ""
    versioned = [name for name in packages if version and version in state["offered"].get(name, [])]
    for name in packages:
        target = version if name == engine or name in versioned else ""
        if name not in installed or (target and installed[name] != target):
            changeset.install[name] = target
    for name in runtime:
        if newer := _runtime_update(name, state, own_holds, with_engine=engine in changeset.install):
            changeset.install[name] = newer
    _refuse_downgrade(changeset, engine, state, allow_downgrade)
    already_held = set(state["held"])
    to_hold = set(packages) if requested else set()
    # Installing a held package may release its hold, so set it again.
    changeset.hold = sorted(to_hold - already_held | (to_hold & set(changeset.install)))
    changeset.unhold = sorted((set(own_holds) & already_held) - to_hold - set(changeset.remove))
    changeset.changes = _describe_changes(changeset, state)
    return changeset


def _runtime_update(name: str, state: dict[str, Any], own_holds: Sequence[str], with_engine: bool) -> str | None:
    """Return the version to which a package of the runtime is upgraded, if any."""
    newer: str | None = state.get("newer", {}).get(name)
    if not newer or with_engine:
        return newer
    if name in state["held"] and name not in own_holds:
        return None
    return _same_major(state["installed"][name], newer, state["offered"].get(name, []))


def _describe_changes(changeset: PackagePlan, state: dict[str, Any]) -> dict[str, Any]:
    """Return a plan as the `changes` of a Salt state."""
    installed = state["installed"]
    changes: dict[str, Any] = {}
    for name, target in changeset.install.items():
        changes[name] = {"old": installed.get(name, ""), "new": target or "latest"}
    for name in changeset.remove:
        changes[name] = {"old": installed[name], "new": ""}
    for name in changeset.hold:
        if name not in state["held"]:
            changes[f"{name} hold"] = {"old": False, "new": True}
    for name in changeset.unhold:
        changes[f"{name} hold"] = {"old": True, "new": False}
    return changes


def _same_major(current: str, newer: str, offered: list[str]) -> str | None:
    """Return `newer` if it has the major version of `current`, else the newest one offered that has it, or None."""
    if upstream(newer)[0] == upstream(current)[0]:
        return newer
    later = offered[: offered.index(current)] if current in offered else []
    return next((version for version in later if upstream(version)[0] == upstream(current)[0]), None)


def _refuse_downgrade(changeset: PackagePlan, engine: str, state: dict[str, Any], allowed: bool) -> None:
    current = next((state["installed"][name] for name in ENGINES if name in state["installed"]), None)
    offered = state["offered"].get(engine, [])
    target = changeset.install.get(engine) or (offered[0] if engine in changeset.install and offered else None)
    # An earlier patch release is allowed, so that a bad update can be reverted.
    if current and target and upstream(target)[:2] < upstream(current)[:2] and not allowed:
        raise AptError(
            f"{engine} {target} is older than the installed engine ({current}) and may not read its data. Choose "
            "another docker.version or docker.source, or back up the volumes and set `allow_downgrade: true`"
        )


def query(names: Sequence[str]) -> dict[str, Any]:
    """
    Query dpkg and apt about packages.

    :return: ``{"installed": {name: version}, "offered": {name: [versions]}, "newer": {name: upgrade candidate}, "held":
        [names]}``
    """
    row = "${Package}\t${db:Status-Want}\t${db:Status-Status}\t${Version}\n"
    output = apt.run("dpkg-query", "-W", "-f", row, *names).stdout
    rows = [line.split("\t") for line in output.splitlines()]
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
    output = apt.run("apt-cache", "policy", *installed).stdout if installed else ""
    candidates = dict(re.findall(r"^(\S+):\n\s+Installed: \S+\n\s+Candidate: (\S+)$", output, re.MULTILINE))
    return {
        name: version
        for name, version in candidates.items()
        if version != installed.get(name)
        and apt.run("dpkg", "--compare-versions", version, "gt", installed.get(name, "")).returncode == 0
    }


def arguments(changeset: PackagePlan) -> list[str]:
    """Return apt-get's arguments for a plan: installations and removals in one transaction."""
    # `plan` has decided about holds and downgrades.
    options = ["--no-install-recommends", "--allow-change-held-packages", "--allow-downgrades"]
    install = [f"{name}={version}" if version else name for name, version in changeset.install.items()]
    return ["install", *options, *install, *(f"{name}-" for name in changeset.remove)]


def simulate(changeset: PackagePlan) -> None:
    """
    Simulate the plan with apt.

    :raises AptError: apt rejects the plan, or would remove unrelated packages
    """
    result = apt.get("--simulate", *arguments(changeset))
    if result.returncode:
        names = " ".join(changeset.install)
        raise AptError(f"apt cannot install Docker: {apt.problem(result)}; see `apt-cache policy {names}`")
    removed = set(re.findall(r"^Remv (\S+)", result.stdout, re.MULTILINE)) - set(changeset.remove)
    others = sorted(name for name in removed if not name.startswith("docker-ce"))
    if others:
        names = ", ".join(others)
        hint = f"remove {names} yourself first if you do not need it"
        raise AptError(f"installing Docker would remove {names} from this node: {hint}")


def download(changeset: PackagePlan) -> None:
    """
    Download the packages while the engine is still running.

    :raises AptError: a package source is unreachable, or apt's lock is not released
    """
    result = apt.get("--download-only", *arguments(changeset))
    if result.returncode:
        raise AptError(f"Docker's packages cannot be downloaded: {apt.problem(result)}")


def execute(changeset: PackagePlan) -> str | None:
    """Install and remove the packages. Return an error message, or None."""
    try:
        result = apt.get(*arguments(changeset))
    except AptError as error:
        return f"apt failed, and Docker may be stopped: {error}, then `dpkg --configure -a`"
    finally:
        files.remove(os.path.join(layout.DEFAULT_DOCKER_ROOT, NUKE))
    if result.returncode:
        problem = apt.problem(result)
        return f"apt failed, and Docker may be stopped: {problem}; see `dpkg --audit`, /var/log/apt/term.log"
    return None


def apply_holds(changeset: PackagePlan) -> str | None:
    """Set and release holds. Return an error message, or None."""
    for verb, names in (("hold", changeset.hold), ("unhold", changeset.unhold)):
        if names:
            try:
                result = apt.run("apt-mark", verb, *names)
            except AptError as error:
                return str(error)
            if result.returncode:
                return f"`apt-mark {verb} {' '.join(names)}` failed: {apt.problem(result)}"
    return None
