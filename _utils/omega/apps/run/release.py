"""
The one way in which an app's version and data change on its node: for deploy, update, rollback, restore and move.

`activate` goes forward, and `_roll_back` goes back. `receive` is for a node that has nothing to go back to, and
`departure` has the part of the node that an app leaves. All record each phase in the `journal`, from which `finish`
continues if the command is gone.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Collection
from dataclasses import dataclass, field, replace
from typing import Any

from omega.apps.data import data_phases, scope, storage, store, writers
from omega.apps.data.model import ASIDE, INCOMING, POOL, RESTORE, ROLLBACK, UPDATE, Checkpoint, Kind
from omega.apps.data.writers import Writers
from omega.apps.images import images, unused
from omega.apps.model import naming
from omega.apps.model.state import FAILING, FINISHED, NOT_STARTED
from omega.apps.model.trees import Tree, common
from omega.apps.model.version import AppVersion
from omega.apps.run import gate, jobs, journal, logs, ports, readiness
from omega.apps.run.journal import KEEPING, RESUMING, RETURNING, SAVING, SETTING_ASIDE, STARTING, ReleaseJournal
from omega.apps.run.runtime import BACKUP_LOCK, App
from omega.apps.run.startup import Startup, StillStarting, WaitPolicy
from omega.system import events, files, job
from omega.system.errors import Cancelled, Failure

KEPT = "{app} stays deployed, with no working version to roll back to: correct it and deploy, or `rpiomega rm {app}`"
INTERRUPTED = "the deployment was interrupted"
WATCH_TIMEOUT = 300.0  # seconds: the least timeout for a version that a command has left running


@dataclass(frozen=True)
class ReleaseOptions:
    """
    How to activate a version.

    :param timeout: seconds, as in `startup.WaitPolicy`
    :param checkpoint: the kind of checkpoint that saves the data first; "" for none
    :param trees: all that is saved and may be replaced, as the plan has printed it
    :param source: the ID of a checkpoint on whose data the version starts
    :param release: as in `Checkpoint`
    :param unattended: wait while the version works, and roll it back if it hangs
    :param has_upload: the caller has uploaded files. Otherwise any upload is that of an interrupted deployment
    :param may_retry: count this as the first version if the previous one has never been ready
    :param is_first: count it so in any case, as after `receive`
    :param is_rollback: it is an earlier version, which may lack a port of the present one
    """

    timeout: float
    checkpoint: Kind = ""
    trees: list[Tree] = field(default_factory=list)
    source: str = ""
    release: float = 0.0
    unattended: bool = False
    has_upload: bool = False
    may_retry: bool = False
    is_first: bool = False
    is_rollback: bool = False


@dataclass(frozen=True)
class Activation:
    """
    The result of `activate`.

    :param error: why the version is not ready; "" if it is
    :param is_active: it keeps running; also after an error, if it is the first version or `is_starting`
    :param is_starting: it has replaced another version, and has neither become ready nor failed
    :param has_run: False if the error came before its start
    :param outcome: what was done after the error
    :param logs: {failing service: its last lines}
    :param states: {service: its state} of a version that is active
    :param stopped: the services that the owner had stopped, for `roll_back`
    :param checkpoint: the ID of the previous version's checkpoint, for `roll_back`
    :param kept: a line for each checkpoint with data that the app no longer has
    """

    error: str = ""
    is_active: bool = True
    is_starting: bool = False
    has_run: bool = True
    outcome: str = ""
    logs: dict[str, list[str]] = field(default_factory=dict)
    states: dict[str, str] = field(default_factory=dict)
    stopped: list[str] = field(default_factory=list)
    checkpoint: str = ""
    kept: list[str] = field(default_factory=list)


def activate(version: AppVersion, options: ReleaseOptions) -> Activation:
    """
    Save the data, install the uploaded files, start a version, and wait until it is ready. If it fails, roll back.

    A version that is still starting stays, also if the caller disconnects. So does a first version that fails.

    :raises Failure: a rollback or a move is unfinished; or Docker or the lease is gone, and the node goes on later
    """
    app = App(version.name)
    with app.locked():
        finish_renames(app)
        undo_interrupted(app)
        if problem := journal.unusable_data(app.name):
            raise problem
        entry = journal.read(app.name)
        if entry and entry.phase == STARTING and entry.version == version and not options.source:
            return _start(app, entry, WaitPolicy(options.timeout))  # the same command again only goes on waiting

        previous = app.installed()
        files.remove_tree(naming.replaced_files_of(app.name))
        if not options.has_upload:
            files.remove_tree(naming.incoming_of(app.name))
        if not previous or options.is_first or _is_retry(app, previous, version, options):
            return _activate_first(app, previous, version, options.timeout)

        result = _replace(app, previous, version, options)
        store.prune(app)
        return replace(result, kept=store.describe_kept(app, options.release)) if result.is_active else result


def _is_retry(app: App, previous: AppVersion, version: AppVersion, options: ReleaseOptions) -> bool:
    """Return whether a version corrects a first one that has failed. Another image gets its checkpoint even then."""
    may_convert_data = bool(options.checkpoint) and previous.images != version.images
    return options.may_retry and not may_convert_data and _has_never_worked(app, previous)


def _replace(app: App, previous: AppVersion, version: AppVersion, options: ReleaseOptions) -> Activation:
    try:
        source = _require_source(app, version, options) if options.source else None
        draft = _prepare_checkpoint(app, previous.id, options, source)
        pages = readiness.working_pages(app, previous, version) if previous.images != version.images else []
        stopped = app.data_state().stopped
        entry = ReleaseJournal(
            SAVING, previous, version, options.timeout, options.unattended, stopped, pages, release=options.release
        )
        if not source and not options.is_rollback:  # earlier data may have other settings
            listeners = readiness.listeners_of(previous, readiness.inspect_containers(app))
            entry = replace(entry, ports=ports.required(previous, version, listeners))
        _begin(app, entry, options.trees)
    except (Failure, OSError, Cancelled) as error:
        return Activation(_cause(error), is_active=False, has_run=False, outcome="nothing was changed")
    try:
        entry = _replace_data(app, entry, draft, source)
    except (Failure, OSError, Cancelled) as error:
        entry = journal.read(app.name) or entry
        if entry.phase in journal.RENAMING:  # `recovery` finishes these
            raise
        return Activation(_cause(error), is_active=False, has_run=False, outcome=_roll_back(entry))
    return _start(app, entry, WaitPolicy(entry.timeout, while_working=entry.unattended, fails_if_hung=entry.unattended))


def _replace_data(
    app: App, entry: ReleaseJournal, draft: store.Draft | None, source: Checkpoint | None
) -> ReleaseJournal:
    """Go from SAVING to STARTING, and return the journal."""
    running = Writers(app, entry.previous, _replaced_services(entry.previous, entry.version))
    if source:
        running.stop_all()
    if draft and draft.checkpoint.kind == ASIDE:
        running.stop_all()
        entry = replace(entry, checkpoint=draft.checkpoint, source=source).enter(SETTING_ASIDE)
        data_phases.exchange(app, entry)
        return _install(app, entry)
    if draft:
        entry = replace(entry, checkpoint=data_phases.save(app, draft, running))
    if source:
        entry = data_phases.rewind(app, entry, source)
    return _install(app, entry)


def _replaced_services(old: AppVersion, new: AppVersion) -> list[str] | None:
    """Return the services whose containers a version replaces; None for all."""
    names = [name for name, service in old.services.items() if service != new.services.get(name)]
    return None if len(names) == len(old.services) or old.replicate != new.replicate else names


def _install(app: App, entry: ReleaseJournal) -> ReleaseJournal:
    """Make the version of a journal the installed one, and return the journal for its start."""
    _switch(app, app.installed(), entry.version, _install_files(app, entry.version))
    app.update_data_state(stopped=[])
    _write_version(entry.version)
    return entry.enter(STARTING)


def finish_renames(app: App) -> None:
    """Do the RENAMING phases of an app's journal, if it is in one. Nothing is started. The caller holds the lock."""
    entry = journal.read(app.name)
    if not entry or entry.phase not in journal.RENAMING:
        return
    data_phases.exchange(app, entry)
    if entry.starts:
        _install(app, entry)
    elif entry.source:
        _write_version(entry.version)
        journal.close(app.name)
    elif entry.checkpoint:
        data_phases.remove_emptied(entry.checkpoint)
        app.remove(None)
    store.prune(app)


def undo_interrupted(app: App) -> None:
    """Do what is left of a rollback, without waiting for `recovery`. The caller holds the lock."""
    entry = journal.read(app.name)
    if entry and entry.phase in (SAVING, KEEPING, RETURNING, RESUMING):
        _roll_back(entry)


def _start(app: App, entry: ReleaseJournal, wait_policy: WaitPolicy) -> Activation:
    """Start the installed version of a journal. Close the journal, unless `omega.apps.run.recovery` is to watch on."""
    version = entry.version
    result = Activation(stopped=entry.stopped, checkpoint=entry.checkpoint.id if entry.checkpoint else "")
    try:
        Startup(app, version, wait_policy, pages=entry.pages, ports=entry.ports).run()
    except (StillStarting, Cancelled) as error:
        if wait_policy.while_working and isinstance(error, StillStarting):
            journal.close(app.name)
            events.record(f"{app.name} did not become ready, and was left running", "warning")
        result = replace(result, error=_cause(error), is_starting=True, outcome="it was left running")
        return replace(result, logs=_failure_logs(app, version), states=_states(app, version))
    except (Failure, OSError) as error:
        # Neither is the version's fault, so `omega.apps.run.recovery` tries it again.
        _require_lease(app, entry)
        if isinstance(error, Failure) and error.kind == "silent":
            raise
        last_lines = _failure_logs(app, version)
        return Activation(_cause(error), is_active=False, outcome=_roll_back(entry), logs=last_lines)

    if version.id != entry.previous.id:
        with contextlib.suppress(OSError):
            unused.remember_previous(entry.previous)
    journal.close(app.name)
    if version.id != entry.previous.id or not app.data_state().deployed:
        _record_success(app, _describe_change(entry.previous, version))
    return replace(result, states=_states(app, version))


def _roll_back(entry: ReleaseJournal) -> str:
    """From any phase, return to the previous data, then to its files, then start its version. Describe the outcome."""
    app = App(entry.version.name, sleep=time.sleep)  # a rollback goes on after the caller has disconnected
    job.waiting(f"the deployment of {app.name} failed: rolling back")
    stopped = [name for name in entry.stopped if name in entry.previous.services]
    state = f"back, and stopped as before ({', '.join(stopped)})" if stopped else "running"
    outcome = f"rolled back: the previous version is {state}"
    try:
        if entry.phase == SAVING:
            writers.resume(app)
        _require_lease(app, entry)
        if entry.checkpoint and entry.phase in journal.UNSETTLED:
            data_phases.return_data(app, entry, entry.checkpoint)
            _write_version(entry.previous)
            notes = store.describe_kept(app, entry.release)
            outcome = "; ".join([f"{outcome}, with the data from before", *notes])
        journal.free_reserve(app.name)
        previous = entry.previous
        entry.enter(RESUMING)
        if stopped:
            app.stop(previous, stopped)  # the start below skips them, so they would keep running the failed version
        _switch(app, entry.version, previous, _restore_files(app, previous))
        app.update_data_state(stopped=entry.stopped)
        _write_version(previous)
        startup = Startup(app, previous, WaitPolicy(entry.timeout))
        startup.start()
        journal.close(app.name)
        events.record(f"The deployment of {app.name} failed, and was rolled back", "error")
        startup.wait()
    except (Failure, OSError) as error:
        retry = "; its node keeps trying" if journal.phase(app.name) else ""
        return f"the rollback failed too: {error}{retry}"
    return outcome


def finish(app: App, entry: ReleaseJournal) -> Activation:
    """Continue a release whose command is gone. The caller holds the lock. Raise Failure if that must wait."""
    if entry.phase != STARTING:
        result = Activation(INTERRUPTED, is_active=False, outcome=_roll_back(entry))
    elif missing := gate.missing_requirement(app, entry.version):  # after a boot, that is no fault of the version
        raise missing
    else:
        timeout = entry.timeout if entry.unattended else max(entry.timeout, WATCH_TIMEOUT)
        result = _start(app, entry, WaitPolicy(timeout, while_working=True, fails_if_hung=entry.unattended))
    store.prune(app)
    return result


def roll_back(previous: AppVersion, stopped: list[str], timeout: float, checkpoint: str) -> str:
    """Undo an `activate` after a later check has failed, and describe the outcome. See `Activation`."""
    app = App(previous.name)
    with app.locked():
        jobs.end_all(app, "the app was rolled back")
        entry = ReleaseJournal(RESUMING, previous, app.installed() or previous, timeout, stopped=stopped)
        if checkpoint:
            saved = store.find(app, checkpoint)
            if saved.version != previous.id:  # an interrupted release has left the master's record behind
                raise _other_writer(app)
            store.require(app, saved)
            with app.locked(BACKUP_LOCK):
                entry = replace(entry, checkpoint=saved, release=saved.release).enter(KEEPING)
        return _roll_back(entry)


def receive(version: AppVersion, options: ReleaseOptions) -> list[str]:
    """
    Install a version with the data of `options.source`, for its supervisor to start. There is no way back.

    It also ends a rollback that cannot finish. Whatever is in the trees is kept.

    :return: as `Activation.kept`
    """
    app = App(version.name)
    with app.locked():
        finish_renames(app)
        source = _require_source(app, version, options)
        previous = app.installed()
        scope.require_replaceable(previous or version, version, options.trees)
        writer = "" if journal.phase(app.name) in journal.MIXED else app.data_state().version
        draft = _prepare_checkpoint(app, writer, options, source)
        entry = ReleaseJournal(SAVING, version, version, options.timeout, release=options.release, starts=False)
        with app.locked(BACKUP_LOCK):
            if previous:
                app.stop(previous)
            if draft and draft.checkpoint.kind == POOL:
                draft.save(Writers(app))
                data_phases.rewind(app, entry, source)
                _write_version(version)
                journal.close(app.name)
                store.delete(app, source)
            else:
                replace(entry, checkpoint=draft.checkpoint if draft else None, source=source).enter(SETTING_ASIDE)
        finish_renames(app)
        return store.describe_kept(app, options.release)


def start_received(name: str) -> None:
    """After `receive`: install the uploaded files, and start the containers. Wait neither for them nor a supervisor."""
    app = App(name)
    with app.locked():
        finish_renames(app)
        version = app.installed()
        if not version:
            raise Failure(f"this node does not have {name}", "run the same command again")
        _switch(app, None, version, _install_files(app, version))
        app.start(version)


def settle(name: str) -> None:
    """Finish the renames of an interrupted restore or move now. Raise Failure if a disk does not allow that."""
    app = App(name)
    with app.locked():
        finish_renames(app)


def _activate_first(app: App, previous: AppVersion | None, version: AppVersion, timeout: float) -> Activation:
    """Start a version that has nothing to return to. `previous` has never worked."""
    journal.close(app.name)
    try:
        jobs.end_all(app, "the app was deployed")
        _switch(app, previous, version, _install_files(app, version))
        app.update_data_state(stopped=[])
        Startup(app, version, WaitPolicy(timeout)).run()
    except (Failure, OSError, Cancelled) as error:
        result = Activation(_cause(error), logs=_failure_logs(app, version))
        # Without its caller, a new app gets no supervisor, and nothing would ever stop its containers.
        if previous or (app.containers() and not isinstance(error, Cancelled)):
            _write_version(version)
            return replace(result, outcome=KEPT.format(app=app.name), states=_states(app, version))
        events.record(f"The deployment of {app.name} failed", "error")
        outcome = f"its containers were removed; its data is kept: `rpiomega rm {app.name} --volumes` deletes it"
        try:
            _uninstall(App(app.name, sleep=time.sleep), version)
        except (Failure, OSError) as second_error:
            outcome = f"the rollback failed too: {second_error}"
        return replace(result, is_active=False, outcome=outcome)
    _write_version(version)
    _record_success(app, "deployed")
    return Activation(states=_states(app, version))


def set_routes(version: AppVersion) -> None:
    """Replace the active version with one that differs only in its `forwards`. No container changes."""
    app = App(version.name)
    with app.locked():
        _write_version(version)
        app.update_data_state(version=version.id)


def _write_version(version: AppVersion) -> None:
    files.write(App(version.name).version_file, version.to_text(), 0o600)


def store_logins(name: str, logins: dict[str, Any]) -> None:
    """Replace the `AppVersion.logins` of an app's installed version."""
    app = App(name)
    with app.locked():
        if version := app.installed():
            _write_version(replace(version, logins=logins))


def renumber(name: str, address: str, changes: dict[str, str]) -> None:
    """Apply `AppVersion.in_network` to an app, if this node has it. Its containers follow at its next start."""
    app = App(name)
    if not app.installed():
        return
    with app.locked():
        if version := app.installed():
            _write_version(version.in_network(address, changes))


def uninstall(name: str) -> None:
    """Remove an app's containers, networks and version from this node. Its data is a plain folder afterwards."""
    app = App(name)
    with app.locked():
        finish_renames(app)
        entry = journal.read(name)
        if entry and entry.checkpoint and entry.phase in journal.MIXED:  # the next deployment would start on that
            data_phases.return_data(app, entry, entry.checkpoint)
        _uninstall(app, app.installed())


def _begin(app: App, entry: ReleaseJournal, trees: list[Tree]) -> None:
    """Open the journal. From then on no backup of the app begins, so wait for one that is reading its data."""
    with app.locked(BACKUP_LOCK):
        jobs.end_all(app, "the app was deployed, updated, rolled back or restored", jobs.RELEASE_GRACE)
        if trees:
            scope.require_replaceable(entry.previous, entry.version, trees)
        entry.enter(entry.phase)
    if trees:
        journal.reserve_space(app.name)


def _require_source(app: App, version: AppVersion, options: ReleaseOptions) -> Checkpoint:
    """Return the checkpoint on which a version starts, limited to the trees of the plan."""
    checkpoint = store.find(app, options.source)
    if checkpoint.reason != INCOMING and checkpoint.version != version.id:
        raise _other_writer(app)
    for tree in options.trees:
        is_staged = checkpoint.reason != INCOMING or os.path.lexists(checkpoint.place_of(tree.path))
        if not is_staged or tree not in common([tree], checkpoint.trees):
            raise Failure(f"that data of {app.name} lacks {tree.path}", "run the same command again")
    source = replace(store.uploaded(app, checkpoint), trees=options.trees)
    store.require(app, source)
    return source


def _other_writer(app: App) -> Failure:
    return Failure(f"another version has written that data of {app.name}", f"see `rpiomega history {app.name}`")


def _prepare_checkpoint(
    app: App, writer: str, options: ReleaseOptions, source: Checkpoint | None
) -> store.Draft | None:
    """Return the draft for the present data, which the version with the ID `writer` has written."""
    if not options.checkpoint:
        return None
    if options.checkpoint == ASIDE:
        return store.Draft(app, data_phases.create_aside(app, RESTORE, options.trees, writer, options.release))
    reason = UPDATE
    if source:
        reason = RESTORE if source.kind == ASIDE else ROLLBACK
    job.waiting(f"saving the data of {app.name}")
    draft = store.Draft(app, store.create(app, options.checkpoint, reason, options.trees, writer, options.release))
    draft.prepare()
    return draft


def _require_lease(app: App, entry: ReleaseJournal) -> None:
    if entry.previous.replicate and entry.version.replicate and not app.is_leased():
        raise Failure(f"this node has no lease for {app.name}", "rpiomega status")


def _describe_change(old: AppVersion, new: AppVersion) -> str:
    """Return a phrase such as "updated: nginx 1.25.4 -> 1.25.5"."""
    verb = "rolled back" if old.digests.intersection(new.rejected) else "updated"
    known = images.inspect_local([*old.images, *new.images])
    changes = images.describe_changes(images.successors(old.services, new.services), known)
    return f"{verb}: {', '.join(changes)}" if changes else verb


def _record_success(app: App, verb: str) -> None:
    with contextlib.suppress(OSError):  # a full disk does not make a version fail that is ready
        app.update_data_state(deployed=time.time())
    events.record(f"{app.name} was {verb}", "ok")


def _cause(error: Exception) -> str:
    return INTERRUPTED if isinstance(error, Cancelled) else str(error)


def _uninstall(app: App, version: AppVersion | None) -> None:
    storage.set_replication(app, "")
    app.remove(version)


def _switch(app: App, old: AppVersion | None, new: AppVersion, replaced: Collection[str]) -> None:
    """Prepare the node for another version. `replaced`: the paths of the files that were just replaced."""
    storage.set_replication(app, new.replicate)
    storage.adopt_volumes(app, new)
    storage.create_directories(app, new)
    if old and _has_changed_network(old, new):
        app.remove_containers(old)  # Compose before 2.31 keeps a network whose settings have changed
    elif old:
        # A running container keeps the old file.
        readers = [name for name in old.services if old.mounted_by(name).keys() & set(replaced)]
        if readers:
            app.stop(old, readers)
    app.update_data_state(version=new.id)


def _has_changed_network(old: AppVersion, new: AppVersion) -> bool:
    before = old.compose["networks"]
    after = new.compose["networks"]
    return any(before[key] != after[key] for key in before.keys() & after.keys())


def _install_files(app: App, version: AppVersion) -> list[str]:
    """Move the uploaded files into place, keep those that they replace, and return their paths."""
    incoming = naming.incoming_of(app.name)
    replaced = naming.replaced_files_of(app.name)
    os.makedirs(app.folder, 0o700, exist_ok=True)
    os.chmod(app.folder, 0o700)  # it has the project's secrets

    paths = [path for path in version.files if os.path.lexists(f"{incoming}/{naming.staged_name(path)}")]
    for path in paths:
        if not app.contains(os.path.dirname(path)):
            raise Failure(f"a link on the way to {path} leaves the app's folder", "replace it with a directory")
        if os.path.lexists(path):
            os.makedirs(replaced, exist_ok=True)
            os.rename(path, f"{replaced}/{naming.staged_name(path)}")
        os.makedirs(os.path.dirname(path), exist_ok=True)
        os.rename(f"{incoming}/{naming.staged_name(path)}", path)
    files.remove_tree(incoming)
    _record_digests(app, version, paths)
    return paths


def _restore_files(app: App, version: AppVersion) -> list[str]:
    """Put back the files of a version that `_install_files` has replaced, and return their paths."""
    paths = []
    for path in version.files:
        kept = f"{naming.replaced_files_of(app.name)}/{naming.staged_name(path)}"
        if os.path.lexists(kept) and app.contains(os.path.dirname(path)):
            files.remove_tree(path)
            os.rename(kept, path)
            paths.append(path)
    _record_digests(app, version, paths)
    return paths


def _record_digests(app: App, version: AppVersion, paths: list[str]) -> None:
    digests = {path: version.files[path].digest for path in paths}
    app.update_data_state(sent=app.data_state().sent | digests)


def _states(app: App, version: AppVersion) -> dict[str, str]:
    return {name: state.state for name, state in app.service_states(version).items()}


def _has_never_worked(app: App, version: AppVersion) -> bool:
    """A first version that was only slow, or that the owner has repaired in place, does not fail now."""
    return not app.data_state().deployed and any(state in FAILING for state in _states(app, version).values())


def _failure_logs(app: App, version: AppVersion) -> dict[str, list[str]]:
    """Return the last lines of the failing services; if none is failing, of all that are not finished."""
    states = app.service_states(version)
    failing = [name for name, state in states.items() if state.state in FAILING and state.error != NOT_STARTED]
    unfinished = [name for name, state in states.items() if state.state != FINISHED]
    return logs.last_lines(app.name, failing or unfinished)
