"""Which apps belong together. They run on one node, and are placed, moved and imported as one. Pure functions."""

from __future__ import annotations

from collections.abc import Iterable

from omega.apps import mounts, ownership
from omega.apps.version import AppVersion


def tie(first: AppVersion, second: AppVersion) -> str:
    """Return what two apps share that works only on one node, as a phrase such as "the network mqtt"; or ""."""
    if networks := first.names("networks") & second.names("networks"):
        return f"the network {min(networks)}"
    if path := _written_path(first, second) or _written_path(second, first):
        return f"the path {path}"
    return ""


def _written_path(version: AppVersion, writer: AppVersion) -> str:
    """Return a path to which `writer` writes, and which `version` mounts, or a part of it; or ""."""
    claims = ownership.claims_of(writer)
    for tree in (*ownership.own_trees(writer.name, claims), *ownership.library_trees(writer.name, claims)):
        if any(mounts.overlap(path, tree.path) for path in version.paths()):
            return tree.path
    return ""


def partition(versions: Iterable[AppVersion]) -> list[list[AppVersion]]:
    """Return the groups of some apps. In each, an app follows those whose networks it uses."""
    groups: list[list[AppVersion]] = []
    for version in versions:
        tied = [group for group in groups if any(tie(version, member) for member in group)]
        groups = [group for group in groups if group not in tied]
        groups.append([*(member for group in tied for member in group), version])
    return [sorted(group, key=lambda member: len(member.external("networks"))) for group in groups]
