"""Restores data on one node. The call is detached: it continues if this command or its connection ends."""

from __future__ import annotations

import time
from typing import Any

from omega.backup.restore import calls
from omega.backup.restore.calls import RestoreRequest
from omega.cluster.services.service_states import RestartService
from omega.master.recovery import calls as cluster_calls
from omega.system import rfc3339
from rpiomega.errors import BadInput, CallError, NodeError
from rpiomega.output.report import count, local, printable, size
from rpiomega.remote import reach
from rpiomega.remote.bulk import Row
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import SshError

START_TIMEOUT = 300  # seconds until a service runs again
FUNCTIONS = {  # by `RestoreRequest.scope`
    "file": calls.restore_file,
    "app_file": calls.restore_app_file,
    "volume": calls.restore_volume,
    "node": calls.restore_node,
    "consul": cluster_calls.restore_consul,
    "swarm": cluster_calls.restore_swarm,
    "new_swarm": cluster_calls.discard_swarm,
}


class BackupNotFound(NodeError):
    """No backup contains the requested data."""


def remaining(restored: dict[str, Any], at: float = 0.0) -> RestoreRequest | None:
    """Return the request for the data that a new card still lacks; None if the card is complete.

    Data from an earlier restore may have been in use since, so only the items that failed are restored again.

    :param restored: the record of the earlier restore in the card's state.json; empty if there was none
    :param at: for a first restore: the newest backup up to this time, in seconds since 1970; 0: the newest
    """
    if not restored.get("run"):
        return RestoreRequest("node", at=at)
    failed = list(restored.get("failed") or ())
    return RestoreRequest("node", at=restored.get("time") or 0.0, only=failed) if failed else None


def parse_location(text: str) -> tuple[str, str]:
    """Return (node, path) of ``NODE:PATH``. Raise ValueError."""
    node, colon, path = text.partition(":")
    if colon and not path.strip("/"):
        raise ValueError(f"{text}: cannot restore the root folder: name a folder below it")
    if not colon or not node or not path.startswith("/"):
        raise ValueError(f"{text} is not in the form APP:PATH or NODE:PATH, such as rpiomega-2:/home/pi/notes.txt")
    return node, path


def parse_time(text: str, now: float | None = None) -> float:
    """Return a typed time as seconds since 1970. The default time zone is the local zone; a date means its end.

    :raises ValueError: the text is not a time, or is in the future
    """
    now = now or time.time()
    try:
        seconds = rfc3339.typed(text, now)
    except ValueError:
        raise ValueError(f"{printable(text)} is not a time: write 2026-11-28 or '2026-11-28 14:30'") from None
    if seconds > now:
        raise ValueError(f"{text} is in the future")
    return seconds


def run(session: Session, row: Row, request: RestoreRequest) -> dict[str, Any]:
    """Run or preview a restore, restart the services that it stopped, and return its report.

    :raises BadInput: an argument is invalid
    :raises NodeError: the restore failed
    """
    result = call(session.node(row.name, row), request)
    for service in dict.fromkeys(result.get("stopped") or ()):
        row.start("start services")
        if cause := _restart_service(session, row, service):
            hint = f"on a manager: docker service ps --no-trunc {service}; docker service update --force {service}"
            failure = {"name": f"service {service}", "why": f"it did not restart: {cause}", "hint": hint}
            result.setdefault("left", []).append({**failure, "failed": True})
        else:
            result["actions"].append(f"start service {service} again")
    return result


def _restart_service(session: Session, row: Row, service: str) -> str:
    """Replace the tasks of a service and wait until they run. Return the cause of a failure; empty on success."""
    cause = "the site has no manager"
    for manager in session.site.managers:
        try:
            remote = reach.connected(session.pool, session.site, manager.name, 10, row.log)
            Node(remote).step(RestartService(service, START_TIMEOUT))
        except SshError as error:
            cause = f"{manager.name}: {error.message}"
        except NodeError as error:
            return error.message
        else:
            return ""
    return cause


def call(node: Node, request: RestoreRequest) -> dict[str, Any]:
    """Run a restore on a node, and return its report.

    :raises BadInput, BackupNotFound, CallError: the restore failed
    """
    send = node.query if request.dry_run else node.invoke
    try:
        return send(FUNCTIONS[request.scope], request)
    except CallError as error:
        if error.kind == "bad_request":
            raise BadInput(error.message, error.hint) from None
        if error.kind == "not_found":
            raise BackupNotFound(error.message, error.hint) from None
        raise


def refusal(request: RestoreRequest, preview: dict[str, Any]) -> NodeError | None:
    """Return the error with which a previewed restore would be refused, or None."""
    if preview.get("in_use") and not request.force:
        users = ", ".join(preview["in_use"])
        return NodeError(f"volume {request.name}: used by {users}", local(preview.get("hint") or ""))
    return None


def describe(node: str, result: dict[str, Any]) -> list[str]:
    """Return the report of a restore as lines: a heading, the actions, and the items that were not restored."""
    created = rfc3339.local(result["time"])
    amount = f"{count(result['files'], 'file')}, {size(result['bytes'])}"
    lines = [f"{node}: {result['what']}: snapshot {result['snapshot'][:8]} of {created}, {amount}"]
    lines += [f"  {local(action)}" for action in result["actions"]]
    for item in result.get("left") or ():
        lines.append(f"  not restored: {item['name']}: {item['why']}")
        if item["hint"]:
            lines.append(f"    next: {item['hint']}")
    return lines


def failures(result: dict[str, Any]) -> list[str]:
    """Return the names of the files, folders and volumes that failed in the restore of a node."""
    return [item["name"] for item in result.get("left") or () if item["failed"]]


def find_volume_node(volume: str, states: dict[str, dict[str, Any]]) -> str:
    """Return the node whose last backup contains a volume, or else the node that backed the volume up earlier.

    :param states: the content of each node's state.json
    :raises ValueError: no node or several nodes qualify
    """
    group_name = f"volume:{volume}"

    def in_last_backup(state: dict[str, Any]) -> bool:
        runs = [state.get("last") or {}, *state.get("first_backups", {}).values()]
        groups = [group for run in runs for group in run.get("groups") or ()]
        return any(group["name"] == group_name or volume in (group.get("volumes") or ()) for group in groups)

    nodes = [name for name, state in states.items() if in_last_backup(state)]
    nodes = nodes or [name for name, state in states.items() if group_name in (state.get("files") or {})]
    if len(nodes) == 1:
        return nodes[0]
    if nodes:
        raise ValueError(f"volume {volume} is backed up on {', '.join(nodes)}: choose a node with --node")
    raise ValueError(
        f"no node's last backup contains volume {volume}: find an older snapshot with "
        f"`rpiomega backup list --volume {volume}`, and add --node"
    )
