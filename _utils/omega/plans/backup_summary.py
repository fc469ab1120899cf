"""Describes what a node's backups will do with new data. The decision is that of the node's `backup.plan`."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

from omega.plans.transport import SaltCall, Transport
from omega.system import schema
from omega.system.errors import Refused
from omega.system.service_data import within

if TYPE_CHECKING:
    from omega.plans.cluster import SiteFacts

TIMEOUT = 120  # seconds


@dataclass(frozen=True)
class _Group:
    name: str
    mode: str
    paths: list[str]
    volumes: list[str]
    containers: list[str]
    paused: list[str]
    from_snapshot: bool
    warnings: list[str]


@dataclass(frozen=True)
class _SkippedItem:
    name: str
    why: str
    hint: str


@dataclass(frozen=True)
class _FailedItem:
    name: str
    message: str
    hint: str


@dataclass(frozen=True)
class _BackupPlan:
    groups: list[_Group]
    skipped: list[_SkippedItem]
    failed: list[_FailedItem]


def read(transport: Transport, node: str, volumes: list[str]) -> list[str]:
    """Return the lines for these volume names and bind mounts. Raise NodeError."""
    call = SaltCall("backup.plan", {"volumes": volumes}, read_only=True, local=True, timeout=TIMEOUT)
    answer = transport.call_salt(node, call)
    try:
        plan = schema.decode(_BackupPlan, answer, call.function)
    except ValueError as error:
        raise Refused("invalid_answer", f"the node sent an invalid answer: {error}", "rpiomega apply", node) from None
    return list(dict.fromkeys(_lines(plan)))  # the groups of one container have the same warnings


def same_disk_warnings(site: SiteFacts, node: str, volumes: list[str]) -> list[str]:
    """Return a line for each bind mount below `backup.disk` that has no other backup. `status` compares the devices."""
    if not site.only_backup_disk:
        return []
    disk_node, disk = site.only_backup_disk
    shared = [path for path in volumes if node == disk_node and within(path, disk)]
    return [f"warning: {path} is on the backup disk: if that fails, no backup of it is left" for path in shared]


def _lines(plan: _BackupPlan) -> Iterator[str]:
    for group in plan.groups:
        yield f"backups will save {', '.join(group.volumes)} {_method(group)}"
        for warning in group.warnings:
            yield f"note: {warning}"
    for skipped in plan.skipped:
        yield f"no backup of {skipped.name.removeprefix('volume:')}: {skipped.why}"
    for failed in plan.failed:
        hint = failed.hint or "see `rpiomega help backup`"
        yield f"warning: the backup of {failed.name.removeprefix('volume:')} will fail: {failed.message}; {hint}"


def _method(group: _Group) -> str:
    if group.mode == "dump":
        return f"as a dump by {', '.join(group.containers)}"
    if group.from_snapshot:
        return "from a snapshot"
    if group.paused:
        return f"with {', '.join(group.paused)} paused"
    return "without a pause"
