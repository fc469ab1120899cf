"""Describes the permissions of an app or stack to its owner."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from omega.apps.model.permissions import ROOT, is_root

if TYPE_CHECKING:
    from omega.plans.cluster import SiteFacts


def lines(permissions: Mapping[str, str], site: SiteFacts, node: str = "") -> list[str]:
    """Return a line for each of {permission: its effect}. Those that amount to root are marked, and come last.

    :param node: that of an app; the services of a stack may run on any
    """
    width = min(40, max(map(len, permissions), default=0))
    limited = []
    root = []
    for name, effect in permissions.items():
        if is_root(effect):
            root.append(f"! {name:<{width}}  ROOT ACCESS: {_root_effect(site, node)}{effect.removeprefix(ROOT)}")
        else:
            limited.append(f"  {name:<{width}}  {effect}")
    return limited + root


def _root_effect(site: SiteFacts, node: str) -> str:
    if not node:
        return "controls the whole cluster on a manager, and any other node that runs it"
    if node == site.master:
        return f"controls the whole cluster, because {node} is the master"
    if node in site.managers:
        return f"controls the whole cluster, because {node} is a manager"
    return f"controls {node}, and all apps there"
