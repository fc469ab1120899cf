"""Restore on one node. The restore is a detached call: it continues if this command or its connection ends."""

from __future__ import annotations

import time
from dataclasses import dataclass, field
from typing import Any

from omega.core import rfc3339
from rpiomega.errors import BadInput, CallError, NodeError, last_line
from rpiomega.remote import reach
from rpiomega.remote.bulk import Row
from rpiomega.remote.node import Node
from rpiomega.remote.report import count, local, printable, size
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import shell

START_TIMEOUT = 300  # seconds until a service runs again
# Functions of `cluster_restore`. They need the pillar, and so the master; the other restores work without it.
CLUSTER_PARTS = ("consul", "swarm", "new_swarm")


class NotSaved(NodeError):
    """No backup has what is to be restored."""


@dataclass(frozen=True)
class RestoreRequest:
    """A restore. All fields but `what` are the arguments of the Salt function, under the same names.

    :param what: ``file``, ``volume`` or ``node`` (functions of `backup_restore`), or one of CLUSTER_PARTS
    :param path: of the file
    :param name: of the volume
    :param to: a folder for the file, instead of its place
    :param at: use the newest snapshot up to this time, in seconds since 1970; 0: the newest
    :param only: the parts of a node that failed before; empty: all
    """

    what: str
    path: str = ""
    name: str = ""
    to: str = ""
    at: float = 0.0
    dry_run: bool = False
    force: bool = False
    only: list[str] = field(default_factory=list)


def remaining(restored: dict[str, Any], at: float = 0.0) -> RestoreRequest | None:
    """Return what a new card still lacks: all, what failed in the restore before, or nothing.

    What that restore brought back is in use since, so it is newer than its backup.

    :param restored: what the card's state.json says of that restore, {} if there was none
    :param at: for the first restore, the newest backup up to then, in seconds since 1970; 0: the newest
    """
    if not restored.get("run"):
        return RestoreRequest("node", at=at)
    failed = list(restored.get("failed") or ())
    return RestoreRequest("node", at=restored["time"], only=failed) if failed else None


def split(text: str) -> tuple[str, str]:
    """Return (node, path) of ``NODE:PATH``. Raise ValueError with what is wrong."""
    node, colon, path = text.partition(":")
    if colon and not path.strip("/"):
        raise ValueError(f"{text}: all of a node is not restored as one path: name a folder below it")
    if not colon or not node or not path.startswith("/"):
        raise ValueError(f"{text} is no NODE:PATH: write it as rpiomega-2:/home/pi/notes.txt")
    return node, path


def moment(text: str, now: float | None = None) -> float:
    """Return a time as seconds since 1970, in this workstation's time zone unless it names one. A day means its end.

    Raise ValueError with what is wrong.
    """
    now = now or time.time()
    try:
        seconds = rfc3339.typed(text, now)
    except ValueError:
        raise ValueError(f"{printable(text)} is no time: write 2026-11-28 or '2026-11-28 14:30'") from None
    if seconds > now:
        raise ValueError(f"{text} is in the future")
    return seconds


def run(session: Session, row: Row, request: RestoreRequest) -> dict[str, Any]:
    """Restore, or with `dry_run` ask what would be done; return the result of the formula's `backup_restore`.

    :raises BadInput: what the user typed is wrong
    :raises NodeError: it failed; SshError, Stopped
    """
    result = call(session.node(row.name, row), request)
    for service in dict.fromkeys(result.get("stopped") or ()):
        row.start("start services")
        if cause := _start(session, row, service):
            hint = f"on a manager: docker service ps --no-trunc {service}; docker service update --force {service}"
            left = {"name": f"service {service}", "why": f"it does not run again: {cause}", "hint": hint}
            result.setdefault("left", []).append({**left, "failed": True})
        else:
            result["actions"].append(f"start service {service} again")
    return result


def _start(session: Session, row: Row, service: str) -> str:
    """Have a manager replace the tasks of a service, and wait until they run; return why they do not, else ""."""
    update = shell("timeout", str(START_TIMEOUT), "docker", "service", "update", "--force", "--quiet", "--", service)
    cause = "the site has no manager"
    for manager in session.site.managers:
        try:
            remote = reach.connected(session.pool, session.site, manager.name, 10, row.log)
            done = remote.run(remote.as_root(update), timeout=START_TIMEOUT + 30)
        except NodeError as error:
            cause = f"{manager.name}: {error.cause}"
            continue
        if done.returncode == 124:  # timeout(1)
            return f"its tasks have not started within {START_TIMEOUT} s"
        return last_line(done.stderr) or "the update failed" if done.returncode else ""
    return cause


def call(node: Node, request: RestoreRequest) -> dict[str, Any]:
    """Call the Salt function of a restore and return its report.

    :raises BadInput, NotSaved, CallError: the restore failed
    """
    local = request.what not in CLUSTER_PARTS
    function = f"{'backup_restore' if local else 'cluster_restore'}.{request.what}"
    arguments = {name: value for name, value in vars(request).items() if value and name != "what"}
    try:
        return dict(node.call(function, arguments, local=local, detach=True, cleanup="backup_restore.finish"))
    except CallError as error:
        if error.kind == "bad_request":
            raise BadInput(error.message, error.hint) from None
        if error.kind == "not_found":
            raise NotSaved(error.message, error.hint) from None
        raise


def refusal(request: RestoreRequest, preview: dict[str, Any]) -> NodeError | None:
    """Return why a restore that was previewed would not be done, None if it would."""
    if preview.get("in_use") and not request.force:
        users = ", ".join(preview["in_use"])
        return NodeError(f"volume {request.name}: used by {users}", printable(local(preview["hint"])))
    return None


def lines(node: str, result: dict[str, Any]) -> list[str]:
    """Return what a restore does or did, a line for each step."""
    when = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(result["time"]))
    head = f"{node}: {result['what']}: snapshot {result['snapshot'][:8]} of {when}"
    many = f"{count(result['files'], 'file')}, {size(result['bytes'])}"
    done = [printable(f"{head}, {many}"), *(f"  {printable(local(action))}" for action in result["actions"])]
    for one in result.get("left") or ():
        done.append(printable(f"  not restored: {one['name']}: {one['why']}"))
        done += [printable(f"    next: {one['hint']}")] * bool(one["hint"])
    return done


def failures(result: dict[str, Any]) -> list[str]:
    """Return the names of the files, folders and volumes that the restore of a node could not restore."""
    return [one["name"] for one in result.get("left") or () if one["failed"]]


def node_of(volume: str, states: dict[str, dict[str, Any]]) -> str:
    """Return the node that saves a volume, from the nodes' state.json. Raise ValueError with why not one.

    That is the node whose last run saved it. If none did, because the run broke off or the volume was lost, it is the
    node that saved it at any time.
    """
    group = f"volume:{volume}"
    last = {name: (state.get("last") or {}).get("groups") or [] for name, state in states.items()}
    having = [
        name
        for name, groups in last.items()
        if any(one["name"] == group or volume in (one.get("volumes") or ()) for one in groups)
    ]
    having = having or [name for name, state in states.items() if group in (state.get("files") or {})]
    if len(having) == 1:
        return having[0]
    if having:
        raise ValueError(f"volume {volume} is saved on {', '.join(having)}: say which with --node")
    raise ValueError(
        f"no node's last backup has volume {volume}: `rpiomega backup list --volume {volume}` shows older "
        "snapshots; give their --node"
    )
