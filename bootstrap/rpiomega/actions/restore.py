"""Restores a file, a volume or all data of one node, after a preview and a confirmation."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from rpiomega.actions.backup import read_states
from rpiomega.backup import restore as restores
from rpiomega.backup.restore import RestoreRequest
from rpiomega.errors import BadInput, on_interrupt
from rpiomega.remote.session import Session


def find_volume(session: Session, volume: str) -> str:
    """Return the node that backs up a volume. Raise BadInput unless exactly one node does."""
    states, errors = read_states(session, session.select_backed_up())
    try:
        return restores.find_volume_node(volume, {name: state.state for name, state in states.items()})
    except ValueError as error:
        unreachable = f" (unreachable: {', '.join(errors)})" if errors else ""
        raise BadInput(f"{error}{unreachable}") from None


def restore(session: Session, node: str, request: RestoreRequest) -> dict[str, Any] | None:
    """Return the result of a restore (see `restores.run`), or None if the user declined after the preview.

    :raises NodesFailed: the restore or its preview failed
    :raises NodeError: the preview shows that the restore would be refused
    """
    if not (session.yes or request.dry_run):
        preview = run(session, node, replace(request, dry_run=True))
        session.say(*restores.describe(node, preview))
        if refusal := restores.refusal(request, preview):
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
    return session.run_one(node, lambda row: restores.run(session, row, request))
