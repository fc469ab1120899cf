"""Restores a file, a volume or all data of one node, after a preview and a confirmation."""

from __future__ import annotations

import contextlib
from dataclasses import replace
from typing import Any

from omega.apps.records import in_progress
from omega.backup.restore.calls import RestoreRequest
from omega.system.service_data import within
from rpiomega.apps import lock, records
from rpiomega.backup import restore_call
from rpiomega.backup.jobs import read_states
from rpiomega.errors import BadInput, on_interrupt
from rpiomega.remote.session import Session


def find_volume(session: Session, volume: str) -> str:
    """Return the node that backs up a volume. Raise BadInput unless exactly one node does."""
    states, errors = read_states(session, session.select_backed_up())
    try:
        return restore_call.find_volume_node(volume, {name: state.state for name, state in states.items()})
    except ValueError as error:
        unreachable = f" (unreachable: {', '.join(errors)})" if errors else ""
        raise BadInput(f"{error}{unreachable}") from None


def restore(session: Session, node: str, request: RestoreRequest) -> dict[str, Any] | None:
    """Return the result of a restore (see `restores.run`), or None if the user declined after the preview.

    :raises NodesFailed: the restore or its preview failed
    :raises NodeError: the preview shows that the restore would be refused
    """
    with contextlib.ExitStack() as locks:
        for app in _affected_apps(session, node, request):
            locks.enter_context(lock.hold(session, app, in_progress.DEFAULT_TIMEOUT))
        return _confirm_and_run(session, node, request)


def _affected_apps(session: Session, node: str, request: RestoreRequest) -> list[str]:
    """Return the apps whose data a node's volume or path is. The caller locks an app that the request names."""
    target = request.to or request.name or request.path
    if request.dry_run or request.app or not target or not lock.master_responds(session):
        return []
    apps = []
    for name, record in sorted(records.read_apps(session).items()):
        version = record.version
        if record.node != node and not version.replicate:
            continue
        is_volume = any(volume["name"] == target for volume in version.compose["volumes"].values())
        if is_volume or any(within(target, root) or within(root, target) for root in version.data_roots()):
            apps.append(name)
    return apps


def _confirm_and_run(session: Session, node: str, request: RestoreRequest) -> dict[str, Any] | None:
    if not (session.yes or request.dry_run):
        preview = run(session, node, replace(request, dry_run=True))
        session.say(*restore_call.describe(node, preview))
        if refusal := restore_call.refusal(request, preview):
            refusal.subject = node
            raise refusal
        if not session.confirm():
            return None
        # Restore the snapshot that was shown, even if a newer one has been created since.
        request = replace(request, at=request.at or preview["time"])
    with on_interrupt(f"A restore that has started continues on {node}: systemctl list-units 'rpiomega-job-*'"):
        return run(session, node, request)


def run(session: Session, node: str, request: RestoreRequest) -> dict[str, Any]:
    """Run or preview a restore without a question, and return its report. Raise NodesFailed."""
    return session.run_one(node, lambda row: restore_call.run(session, row, request))
