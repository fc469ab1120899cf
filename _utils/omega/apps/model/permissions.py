"""
The one comparison of what a deployment may do with what a release would let it do. Pure functions.

A record has the permissions that follow from its project (rpiomega.apps.project.permissions). Those that depend on the
other deployments are derived here for each release, because the neighbours change while an old version waits.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from omega.apps.model import exposure, mounts, naming, ownership
from omega.apps.model.mounts import Mount
from omega.apps.model.ownership import Claim
from omega.apps.records.record_store import PUBLIC_PERMISSION, AppRecord, DeploymentRecord
from omega.system import routes

ROOT = "root"  # begins the effect of a permission that gives control of the node
FORMER_DATA = "former-data"  # for --allow: the files that a node already has at the paths of an app
ALL = "all"  # of --allow
OF_OVERLAPS = ("shared:", "nested-mount:")
SHARING_EFFECTS = {
    "volume": "can read and change it, even if another app has it",
    "network": "can reach and overhear the other apps on it",
}
_WIDER_ROUTE = "may show the Internet more than now: it has other paths, middlewares or targets"


class Permission(NamedTuple):
    """A permission's `name`, as `--allow` takes it, and its `effect`: what it lets the project do, or ROOT."""

    name: str
    effect: str


@dataclass(frozen=True)
class Footprint:
    """
    All that the app or stack `name` could have in common with another. It has no secrets.

    :param resources: ``volume:NAME`` and ``network:NAME``
    """

    name: str
    mounts: list[Mount]
    resources: list[str]
    claims: list[Claim]

    @classmethod
    def of(cls, name: str, record: DeploymentRecord | None) -> Footprint:
        """Return the footprint of a record; an empty one for None."""
        if not record:
            return cls(name, [], [], [])
        compose = record.version.compose if isinstance(record, AppRecord) else record.compose
        resources = set()
        for kind in SHARING_EFFECTS:
            resources |= {f"{kind}:{item['name']}" for item in compose.get(f"{kind}s", {}).values() if "name" in item}
        resources -= {"network:host", f"network:{routes.NETWORK}"}  # a permission of its own; replaced
        mounted = mounts.of_compose(compose)
        if isinstance(record, AppRecord):
            claims = ownership.claims_of(record.version)
        else:
            claims = [Claim(item.path, name, ownership.OWN) for item in mounted if item.writable and not item.is_system]
        return cls(name, mounted, sorted(resources), claims)

    def exceeds(self, other: Footprint) -> bool:
        """Return whether this footprint has a mount, a volume or a network that the other lacks."""
        return not {*self.mounts, *self.resources} <= {*other.mounts, *other.resources}


@dataclass(frozen=True)
class Comparison:
    """{name: effect} of the permissions that a release has `wanted`, and of those that are `missing` for it."""

    wanted: dict[str, str]
    missing: dict[str, str]


def compare(
    name: str,
    current: DeploymentRecord | None,
    target: DeploymentRecord,
    neighbours: Sequence[Footprint],
    allow: Collection[str] = (),
    inherits: bool = True,
) -> Comparison:
    """
    Compare the `target` record of an app or stack with its `current` one.

    :param neighbours: the other deployments, as they are today
    :param allow: the values of --allow
    :param inherits: False for another project of the same name, which gets nothing of the current one
    """
    running = Footprint.of(name, current)
    predecessor = current if inherits else None
    granted: set[str] = set()
    if predecessor:
        # The owner has allowed what it shares when the other deployment came.
        shared = dict(_of_neighbours(running, running, neighbours))
        granted = {*predecessor.permissions, *running.resources, *shared}

    wanted = dict(_of_neighbours(Footprint.of(name, target), running, neighbours))
    for key, effect in target.permissions.items():
        if not key.startswith(OF_OVERLAPS):
            wanted[key] = effect
        elif key in granted:
            wanted.setdefault(key, effect)
    wanted = dict(sorted(wanted.items()))

    missing = {key: effect for key, effect in wanted.items() if key not in granted}
    for host in sorted(exposure.widened(name, predecessor, target)):
        missing.setdefault(PUBLIC_PERMISSION + host, _WIDER_ROUTE)
    if ALL in allow:
        return Comparison(wanted, {})
    return Comparison(wanted, {key: effect for key, effect in missing.items() if key not in allow})


def is_root(effect: str) -> bool:
    """Return whether a permission with this effect gives control of the node."""
    return effect.startswith(ROOT)


def describe_missing(missing: dict[str, str]) -> str:
    """Return a phrase for `Comparison.missing`, which follows the name of an app."""
    phrase = f"needs your permission for {', '.join(missing)}"
    if any(map(is_root, missing.values())):
        phrase += "; this gives it ROOT ACCESS"
    return phrase


def allow_options(names: Iterable[str]) -> str:
    """Return the options that allow these permissions, for a shell."""
    return shlex.join(f"--allow={name}" for name in names)


def shown_mount(mount: Mount) -> str:
    """Return a mount as it is written in the name of a permission."""
    return mount.path if mount.writable else f"{mount.path}:ro"


def ability(mount: Mount) -> str:
    """Return the verbs that begin the effect of a mount."""
    return "can read and change" if mount.writable else "can read"


def _of_neighbours(own: Footprint, running: Footprint, neighbours: Sequence[Footprint]) -> Iterator[Permission]:
    yield from _of_nested_mounts(own.name, own.mounts, running.mounts)
    claims = [claim for footprint in (own, *neighbours) for claim in footprint.claims]
    for other in neighbours:
        yield from _of_shared_data(own, other, claims)
        for resource in set(own.resources).intersection(other.resources):
            yield Permission(resource, SHARING_EFFECTS[resource.partition(":")[0]])


def _of_nested_mounts(name: str, own: Sequence[Mount], running: Sequence[Mount]) -> Iterator[Permission]:
    """Yield the paths that the project could replace with a link, which dockerd follows at a container's restart.

    The gate refuses such a link only when rpiomega starts the app. A container can end, and so be restarted, at will.

    :param running: the mounts of the deployed version, whose containers run until the new ones start, and after a
        rollback
    """
    for mount in own:
        neighbours = own if mount in running else [*running, *own]
        for neighbour in neighbours:
            for outer, inner in ((mount, neighbour), (neighbour, mount)):
                if outer.can_replace(inner.path) and not outer.is_system:  # which `path:` lists as ROOT
                    yield _nested_in_project(name, outer, inner, is_lasting=neighbour in own)


def _nested_in_project(name: str, outer: Mount, inner: Mount, is_lasting: bool) -> Permission:
    """One project has both the container that could make the link, and the one that would get its target."""
    project = f"{naming.folder_of(name)}/project/"
    parent = outer.path.removeprefix(project)
    effect = f"{ROOT}; a container that writes {parent} can replace this path with a link to the node's files"
    if is_lasting:
        effect += f"; to avoid this, mount {parent} in its place"
    else:
        effect += "; only because of the deployed version's mount"
    return Permission(f"nested-mount:{inner.path.removeprefix(project)}", effect)


def _of_shared_data(own: Footprint, other: Footprint, claims: Sequence[Claim]) -> Iterator[Permission]:
    """Yield the paths that overlap those of another deployment. Its node does not matter, because apps move."""
    theirs = [mount for mount in other.mounts if not mount.is_system]
    for mount in own.mounts:
        shared = [their for their in theirs if mount.shares_data_with(their)]
        if mount.is_system or not shared:
            continue
        owners = [ownership.owner_of(max(mount.path, their.path, key=len), claims) for their in shared]
        effect = "; ".join(sorted({_describe_access(mount, owner, own.name, other.name) for owner in owners}))
        if nesting := _describe_nesting(mount, shared, own.name, other.name):
            yield Permission(f"nested-mount:{other.name}:{shown_mount(mount)}", f"{effect}; {nesting}")
        else:
            yield Permission(f"shared:{other.name}:{shown_mount(mount)}", effect)


def _describe_nesting(mount: Mount, theirs: Sequence[Mount], name: str, other: str) -> str:
    """Return what a link could do if one deployment's mount is inside a writable one of the other; else "".

    That is not ROOT for either: one can only make the link, and only the other gets its target.
    """
    for their in theirs:
        for writer, outer, reader, inner in ((name, mount, other, their), (other, their, name, mount)):
            if outer.can_replace(inner.path):
                return (
                    f"{writer} can replace {inner.path} with a link that gives {reader} the node's files, so together "
                    f"they could control the node; to avoid this, mount {outer.path} in both"
                )
    return ""


def _describe_access(mount: Mount, owner: Claim, name: str, other: str) -> str:
    if owner.use == ownership.LIBRARY:
        return f"{ability(mount)} the library {owner.path}, which no rollback rewinds"
    if owner.app == name:
        return f"owns {owner.path}, which {other} can reach"
    return f"{ability(mount)} the data of {owner.app}"
