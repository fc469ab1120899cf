"""Read the site and the node's secrets from a minion's pillar."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

# A pillar override that leaves out the owner's states and pillar, so that an error in them blocks nothing.
# _pillar/rpiomega_site.py reads it.
OURS_ONLY = {"rpiomega_only": True}
CATCHING_UP = (
    "rpiomega_catching_up"  # a key of the override with which `omega.board.formula.catch_up` applies the states
)


def site(pillar: Mapping[str, Any] | None) -> dict[str, Any]:
    """Return the site file's content, or {} if the pillar lacks it."""
    return (pillar or {}).get("rpiomega") or {}


def secrets(pillar: Mapping[str, Any] | None) -> dict[str, Any]:
    """Return this node's secrets, which the ext_pillar adds: {} for a node that is not in the site file."""
    return (pillar or {}).get("rpiomega_secrets") or {}


def stack_records(pillar: Mapping[str, Any] | None) -> dict[str, str]:
    """Return {stack: record as text} for the stacks of `rpiomega deploy`, which only managers receive."""
    return secrets(pillar).get("stacks") or {}


def management_token(pillar: Mapping[str, Any] | None) -> str | None:
    """Return Consul's management token, which only the site's master has; None elsewhere."""
    return secrets(pillar).get("management_token")


def setting(opts: Mapping[str, Any] | None, pillar: Mapping[str, Any] | None, name: str) -> Any:
    """Return the option `name` of the minion's configuration, else of the pillar; None if neither has it."""
    return (opts or {}).get(name) or (pillar or {}).get(name)
