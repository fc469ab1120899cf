"""One run: saves everything of this node, group by group. If one fails, the others are saved all the same."""

from __future__ import annotations

import contextlib
import os
import secrets
import shutil
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable, Collection
from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Any

from omega.backup import facts as node_facts
from omega.backup import pick, plan, quiesce, restic, save, state, stored
from omega.backup.pick import RestoreError
from omega.backup.progress import Progress
from omega.backup.restic_errors import ResticError
from omega.backup.restore import alone
from omega.backup.settings import Places, Settings
from omega.core import clock, polling
from omega.core.errors import Failure, line, steps
from omega.docker import engine

if TYPE_CHECKING:
    from docker import DockerClient

    from omega.consul.client import Client

CLOCK_TIMEOUT = 180  # seconds until the clock is synchronised: after a boot without a network it is years behind
# After one of these no other group can be saved either.
_FATAL = frozenset({"unreachable", "denied", "wrong_password", "no_repository", "capped", "clock", "missing", "busy"})
_REACHED = 60  # seconds for the store's answer after the containers of a group were unpaused
_DUMP_SILENCE = 3600  # seconds that a dump command may print nothing


def run(
    places: Places,
    settings: Settings,
    repository: restic.Repository,
    only: Collection[str] = (),
    consul_snapshot: Callable[[str], Any] | None = None,
    synchronised: Callable[[], bool | None] = clock.synchronised,
    clock_timeout: float = CLOCK_TIMEOUT,
    consul: Callable[[], Client] | None = None,
) -> dict[str, Any]:
    """Save this node and return the report, which is `last` of the state file, too.

    :param only: names of groups; empty: all
    :param consul_snapshot: takes a folder and writes a snapshot of Consul into it
    :param synchronised: returns whether the clock is right, None if nothing says so
    :param clock_timeout: seconds to wait for that
    :param consul: makes an omega.consul.client.Client with this node's token, for volumes of the mode `stop`
    :raises RestoreError: busy: another run works, and the state file stays as it is
    """
    with alone(places, 0):
        state.interrupted(places.report)
        name = time.strftime("%Y%m%dT%H%M%SZ-", time.gmtime()) + secrets.token_hex(3)
        state.begin(places.report, name, repository.url)
        _ping(settings, "/start")
        report: dict[str, Any] = {"id": name, "started": int(time.time()), "ok": False, "cause": "", "hint": ""}
        report.update(groups=[], skipped=[])
        progress = Progress(places.progress, name)
        repository = stored.with_key_hint(repository, places)
        try:
            _all(
                save.Context(name, settings, places, repository, progress, consul=consul),
                report,
                only,
                consul_snapshot,
                synchronised,
                clock_timeout,
            )
        except (Failure, OSError) as error:
            _fail(report, error)
        except BaseException as error:  # a signal, or a defect: what was saved before is no whole run
            report["cause"] = f"interrupted: the run was ended by {type(error).__name__}"
            report["hint"] = "see `journalctl -u rpiomega-backup`; the next run begins from the start"
            raise
        finally:
            report["ended"] = int(time.time())
            failed = [item for item in report["groups"] if not item["ok"]]
            if failed and not report["cause"]:
                report["cause"] = "; ".join(f"{item['name']}: {item['cause']}" for item in failed)
                report["hint"] = steps((item.get("hint", "") for item in failed), "rpiomega backup status")
            report["ok"] = not report["cause"] and bool(report["groups"])
            state.end(places.report, report, whole=not only)
            progress.close()
        _ping(settings, "" if report["ok"] else "/fail")
        if any(item["ok"] for item in report["groups"]):
            stored.record(places, repository)
        return report


def release(places: Places, settings: Settings) -> dict[str, Any]:
    """Undo what a run that was ended left: unpause its containers, report it as interrupted.

    :return: ``{"unpaused": names, "problems": texts, "interrupted": bool}``
    :raises RestoreError: busy: a run is working
    :raises omega.docker.engine.EngineError: containers are paused, and no engine answers
    """
    try:
        with alone(places, 0):
            return _released(places, settings)
    except RestoreError:
        abandoned = quiesce.orphaned(places.quiesced)
        if quiesce.pending(places.quiesced) and not abandoned:
            raise
        # A drill or a restore that waited for this run has the lock now, for hours: what the run paused is resumed all
        # the same. An error here would make systemd repeat a run that went well.
        names, problems = _unpaused(places, settings) if abandoned else ([], [])
        return {"unpaused": names, "problems": problems, "interrupted": False}


def _unpaused(places: Places, settings: Settings) -> tuple[list[str], list[str]]:
    if not quiesce.pending(places.quiesced):
        return [], []
    client = engine.connect(settings.docker_url)
    try:
        return quiesce.release(client, places.quiesced)
    finally:
        client.close()


def _released(places: Places, settings: Settings) -> dict[str, Any]:
    names, problems = _unpaused(places, settings)
    shutil.rmtree(os.path.join(places.state, "dumps"), ignore_errors=True)
    return {"unpaused": names, "problems": problems, "interrupted": state.interrupted(places.report)}


def look(places: Places, settings: Settings) -> tuple[plan.Plan, DockerClient | None]:
    """Return the plan of this node as it is now, and the Docker SDK client (None without an engine) to close."""
    client, problem = _engine(settings)
    known = state.read(places.report)
    # A service that is scaled to 0 or between two tasks has no container that would name its bind mounts.
    binds = known.get("binds", {})
    found = node_facts.read(client, plan.own_paths(settings), problem, [*binds, *settings.volumes])
    return plan.plan(found, settings, known.get("files", {}), binds), client


def _all(
    context: save.Context,
    report: dict[str, Any],
    only: Collection[str],
    consul_snapshot: Callable[[str], Any] | None,
    synchronised: Callable[[], bool | None],
    clock_timeout: float,
) -> None:
    places, settings = context.places, context.settings
    _unpaused(places, settings)
    context.progress.at("clock")
    _right_time(synchronised, clock_timeout)
    state.first(places.report, time.time())
    context.progress.at("repository")
    restic.version(context.repository.program)
    restic.unlock(context.repository)
    snapshots = tuple(restic.snapshots(context.repository, [pick.TAG]))
    context.progress.at("plan")
    wanted, client = look(places, settings)
    try:
        context = replace(context, client=client, snapshots=snapshots, consul_snapshot=consul_snapshot)
        report["skipped"] = [asdict(item) for item in wanted.skipped]
        state.update(places.report, binds=wanted.binds)
        names = [item.name for item in wanted.groups] + [item.name for item in wanted.failed]
        unknown = set(only) - set(names)
        if unknown:
            raise ResticError(
                "bad_request", f"no such group: {', '.join(sorted(unknown))}", "see `salt-call backup.plan`"
            )
        for bad in wanted.failed:
            if not only or bad.name in only:
                report["groups"].append(_failed(bad.name, bad.mode, bad.cause, bad.hint))
        stop: ResticError | None = None
        for item in wanted.groups:
            if only and item.name not in only:
                continue
            if stop:
                report["groups"].append(_failed(item.name, item.mode, f"not tried: {stop.cause}", stop.hint))
                continue
            try:
                report["groups"].append(save.group(context, item))
            except (Failure, OSError) as error:
                report["groups"].append(_of_error(item, error))
                if isinstance(error, ResticError) and error.kind in _FATAL:
                    stop = None if _reached_again(context, item, error) else error
    finally:
        if client is not None:
            client.close()
    if not report["groups"]:
        report["cause"] = "nothing to save"
        report["hint"] = "see `salt-call backup.plan`"


def _reached_again(context: save.Context, item: plan.Group, error: ResticError) -> bool:
    """Return whether only the paused containers of a group kept this node from the store: one may be its DNS server."""
    if error.kind != "unreachable" or item.mode != "pause" or not item.containers:
        return False
    try:
        restic.run(context.repository, ["cat", "config", "--no-lock"], seconds=_REACHED)
    except ResticError:
        return False
    return True


def _of_error(item: plan.Group, error: Exception) -> dict[str, Any]:
    cause, hint = _words(error)
    entry = {**_failed(item.name, item.mode, cause, hint), "warnings": [*item.warnings]}
    if isinstance(error, ResticError):  # an incomplete snapshot is better than none, and no success
        made = next((event for event in error.events if event.get("snapshot_id")), {})
        entry["snapshot"] = made.get("snapshot_id", "")
    return entry


def _failed(name: str, mode: str, cause: str, hint: str = "") -> dict[str, Any]:
    entry: dict[str, Any] = {"name": name, "mode": mode, "snapshot": "", "bytes_added": 0, "bytes_total": 0, "files": 0}
    return {**entry, "paused_seconds": 0.0, "ok": False, "cause": cause, "hint": hint}


def _fail(report: dict[str, Any], error: Exception) -> None:
    report["cause"], report["hint"] = _words(error)


def _words(error: Exception) -> tuple[str, str]:
    if isinstance(error, Failure):
        return line(error.cause, subject=error.subject), error.hint
    return (
        f"{getattr(error, 'filename', None) or 'this node'}: {getattr(error, 'strerror', None) or error}",
        "see `df -h`",
    )


def _right_time(synchronised: Callable[[], bool | None], timeout: float) -> None:
    failure = ResticError(
        "clock", "no time server has confirmed this node's clock", "see `timedatectl timesync-status`"
    )
    polling.until(lambda: synchronised() is not False, timeout, "the right time", failure=lambda late: failure)


def _engine(settings: Settings) -> tuple[DockerClient | None, str]:
    """Return (Docker SDK client, "") or (None, why there is none): "" where this node has no engine."""
    path = settings.docker_url.partition("://")[2]
    if not os.path.exists(path):
        expected = {"manager", "worker"} & set(settings.roles)
        return None, f"no Docker Engine answers at {settings.docker_url}" if expected else ""
    try:
        return engine.connect(settings.docker_url, timeout=_DUMP_SILENCE), ""
    except engine.EngineError as error:
        return None, error.cause


def _ping(settings: Settings, suffix: str) -> None:
    """Call the owner's monitor. If that fails, the backup does not."""
    if not settings.ping.startswith(("http://", "https://")):
        return
    with contextlib.suppress(OSError, urllib.error.URLError, ValueError):
        parts = urllib.parse.urlsplit(settings.ping)  # behind a query, `/fail` would be a part of it
        address = parts._replace(path=parts.path.rstrip("/") + suffix).geturl()
        urllib.request.urlopen(address, timeout=10).close()
