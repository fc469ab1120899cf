"""The entries under `apps` in the site file: a deployment takes its answers from there, and writes them back."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from omega.apps.model import naming
from omega.apps.records import history, source_store
from omega.apps.records.record_store import AppRecord, DeploymentRecord
from omega.apps.records.source_store import SourceSummary
from omega.system import files, layout
from rpiomega.apps import records
from rpiomega.apps.deploy import deployed_files, stored_sources
from rpiomega.apps.deploy.spec import DeployRequest
from rpiomega.apps.deploy.stored_sources import StoredSources
from rpiomega.apps.project import compose, sources
from rpiomega.apps.project.compose import AUTO, OFF, Project
from rpiomega.apps.project.permissions import OF_WORKSTATION
from rpiomega.errors import BadInput
from rpiomega.remote.managers import connect_master
from rpiomega.remote.session import Session
from rpiomega.site import app_list
from rpiomega.site.apps import ListedApp
from rpiomega.site.load import parse

USER_VARIABLES = ("LANG", "TZ", "USER", "UID", "GID", "PUID", "PGID")  # as `site.values.UserVariable`


def site_folder(session: Session) -> Path:
    """Return the directory of the site file, without links."""
    return session.site_file.parent.resolve()


def located(folder: Path, project: Project) -> Project:
    """Return a project with this `site_folder`, if its Compose files and env files are in there."""
    inside = replace(project, site_folder=folder)
    paths = [inside.site_path(path) for path in (*project.files, *project.env_files)]
    return inside if all(map(stored_sources.is_safe, paths)) else project


def entry_of(session: Session, project: Project) -> ListedApp | None:
    """Return the entry of a `located` project. That of another project of the same name does not count."""
    entry = session.site.apps.get(project.name)
    return entry if entry and os.path.normpath(entry.files[0]) == project.origin else None


def load(session: Session, name: str, entry: ListedApp) -> Project:
    """Read the project of an entry, in the same way in each checkout. `name` may be "" for Compose's choice.

    :raises BadInput: a file is missing; or as `compose.load`
    """
    folder = site_folder(session)
    missing = [path for path in (*entry.files, *entry.env_files) if not (folder / path).is_file()]
    _refuse_missing(session, name, missing, f"or correct apps.{name} in the site file")
    paths = [folder / path for path in entry.files]
    env_files = [folder / path for path in entry.env_files]
    if env_files == [paths[0].parent / ".env"]:  # the project's own file, whose link needs a permission
        env_files = []
    environment = {**os.environ, **entry.variables, "PWD": str(paths[0].parent)}
    if name in session.site.apps:
        environment.pop("COMPOSE_PROFILES", None)
    project = compose.load(paths, name, env_files, entry.profiles, environment)
    overrides = [path for path in paths[1:] if path.parent == project.folder and path.name in compose.OVERRIDE_FILES]
    project.inputs.extend(overrides)  # likewise
    return located(folder, project)


def require_complete(session: Session, project: Project, summary: SourceSummary) -> None:
    """Raise BadInput if a project in the site folder still uses something of its last deployment that is missing here.

    Compose would take a missing .env or variable for empty passwords, and a missing mount for an empty directory.
    """
    folder = project.site_folder
    if not folder:
        return
    alternative = "if it is no longer needed, add --ignore-missing"
    mounted = [project.local_path(source) for source, _ in project.bind_mounts]
    used = [path for path in (*sources.roots_of(project), *mounted) if path]
    missing = []
    for path in summary.required:
        # Only the text shows an env file with `required: false` that does not exist.
        is_used = any(map((folder / path).is_relative_to, used)) or _is_named(os.path.basename(path), project.text)
        if is_used and not os.path.exists(folder / path):
            missing.append(path)
    _refuse_missing(session, project.name, missing, alternative)
    if unset := [name for name in summary.variables if name not in project.variables]:
        cause = f"{project.name} was deployed with {', '.join(unset)} from the shell, which this shell lacks"
        raise BadInput(cause, f"set it there, or in .env; {alternative}")


def _is_named(file: str, text: str) -> bool:
    return bool(re.search(rf"""path["']?: *["']?(\S*/)?{re.escape(file)}(?![\w./-])""", text))


def _refuse_missing(session: Session, name: str, paths: Sequence[str], alternative: str) -> None:
    if paths:
        fetch = f"run `rpiomega site add --from {session.site.master.address}` in {site_folder(session)}"
        raise BadInput(f"{name} needs {', '.join(paths)}, which this site folder lacks", f"{fetch}; {alternative}")


def read_summary(session: Session, name: str) -> SourceSummary:
    """Return what the master knows about the source files of a deployment."""
    return connect_master(session).query(source_store.read_summary, layout.SECRETS, name)


def file_digests(session: Session, project: Project) -> dict[str, str]:
    """Return `deployed_files.digests_of` a `located` project, with its entry if it has one."""
    return deployed_files.digests_of(project, entry_of(session, project))


def with_answers(
    session: Session, project: Project, request: DeployRequest, previous: DeploymentRecord | None
) -> DeployRequest:
    """Return a request with the answers of a `located` project's entry in place of the options that it lacks."""
    entry = entry_of(session, project)
    if not entry:
        return request
    listed = entry.model_dump(
        include={"kind", "node", "ingress", "address", "proxy", "replicate", "update", "with_registry_auth"}
    )
    if previous:  # a move or a failover may have taken the app elsewhere
        del listed["node"]
    if isinstance(previous, AppRecord) and previous.update_key != project.update:  # x-update is the later choice
        del listed["update"]
    answers = {key: value for key, value in listed.items() if value and not getattr(request, key)}
    if "node" in answers:
        session.select_one(answers["node"])  # it may have left the site

    allowed = entry.allow
    if previous and previous.source == project.origin:
        # The record passes these on, but unlike --allow not to a public route that has become wider.
        allowed = [key for key in allowed if key not in previous.permissions or key.startswith(OF_WORKSTATION)]
    return replace(request, **answers, allow=(*request.allow, *allowed))


def digest(project: Project, entry: ListedApp) -> str:
    """Return what differs if a listed app has to be deployed again. Its node and its permissions do not count."""
    return naming.digest([sources.digest_of(project), entry.model_dump(exclude={"node", "allow"})])


def remember(session: Session, project: Project) -> None:
    """After a successful deployment: store a `located` project's source files on the master.

    A project in the site folder also gets its entry in the site file, and its secrets get into .gitignore. A dry run
    changes nothing.
    """
    name = project.name
    record = None if session.dry_run else records.read(session, name).get(name)
    if not record:
        return
    if not project.site_folder:
        _store(session, project, stored_sources.collect(project), SourceSummary())
        return

    gitignore = str(project.site_folder / ".gitignore")
    ignored_before = files.read(gitignore)
    secrets = sources.keep_secrets_out_of_git(project.site_folder, project)
    if files.read(gitignore) != ignored_before:
        session.say(
            f"added to .gitignore, because they may contain secrets: {', '.join(map(project.site_path, secrets))}"
        )
    entry = _entry(project, record, entry_of(session, project))
    if entry != session.site.apps.get(name):
        _write(session, app_list.with_entry(session.site_file.read_text(encoding="utf-8"), name, entry))
        session.say(f"{session.site_file}: saved apps.{name}")
    stored = stored_sources.collect(project)
    if stored.omitted:
        session.say(
            f"note: the master keeps no copy of {', '.join(stored.omitted)} "
            "(`rpiomega help apps work-from-another-computer`)"
        )
    stored = replace(stored, entry=entry.model_dump_json(), position=list(session.site.apps).index(name))
    required = {project.site_path(path) for path in (*secrets, *sources.roots_of(project)) if _has_content(path)}
    summary = SourceSummary(digest(project, entry), sorted(required - {""}), project.shell_variables)
    _store(session, project, stored, summary)


def _store(session: Session, project: Project, stored: StoredSources, summary: SourceSummary) -> None:
    digests = file_digests(session, project)
    stored_sources.save(session, project.name, stored, replace(summary, files=digests, author=history.author()))
    deployed_files.remember(session, project.name, digests)


def record_move(session: Session, name: str, node: str) -> None:
    """Write an app's new node to its entry, if that names one."""
    entry = session.site.apps.get(name)
    if entry and entry.node and not session.dry_run:
        moved = entry.model_copy(update={"node": node})
        _write(session, app_list.with_entry(session.site_file.read_text(encoding="utf-8"), name, moved))


def forget(session: Session, name: str) -> None:
    """Remove the entry of an app that was removed, which the next `deploy` would otherwise bring back."""
    if session.dry_run:
        return
    deployed_files.record_removal(session, name)
    if name in session.site.apps:
        _write(session, app_list.without_entry(session.site_file.read_text(encoding="utf-8"), name))
        session.say(f"{session.site_file}: removed apps.{name}; the project's files remain")


def _has_content(path: Path) -> bool:
    return path.is_file() or any(path.glob("*"))  # git keeps no empty directory


def _entry(project: Project, record: DeploymentRecord, old: ListedApp | None) -> ListedApp:
    """Return the entry that would lead to a record. It does not repeat what the project's own files say."""
    used = project.used_variables
    from_shell = {**os.environ, **(old.variables if old else {})}
    entry = ListedApp(
        files=[project.site_path(path) for path in project.files],
        env_files=[project.site_path(path) for path in project.env_files],
        profiles=project.profiles,
        variables={key: used[key] for key in USER_VARIABLES if key in used and key in from_shell},
        ingress=record.ingress_option,
        allow=list(record.permissions),
    )
    if not isinstance(record, AppRecord):
        update = _answer(OFF, project.update, None)
        answers = {"kind": "stack", "update": update, "with_registry_auth": record.with_registry_auth}
        return entry.model_copy(update=answers)

    old = old or entry
    answers = {
        "kind": "app" if old.kind or compose.swarm_features(project) else None,
        "node": record.node,
        "address": _answer(record.version.address, project.address, old.address) or "",
        "proxy": "ingress" if record.replaces_proxy else None,
        "replicate": _answer(record.version.replicate, project.replicate, old.replicate),
        "update": _answer(AUTO if record.auto_update else OFF, project.update, old.update),
        "with_registry_auth": old.with_registry_auth,
    }
    return entry.model_copy(update=answers)


def _answer(deployed: str, in_project: str, listed: str | None) -> str | None:
    """Return the value of a setting that the project may also have, as an `x-` key. "" means OFF."""
    value = deployed or OFF
    return value if value == listed or value != (in_project or OFF) else None


def _write(session: Session, text: str) -> None:
    apps = parse(text, session.site_file, files=False).apps
    path = str(session.site_file.resolve())
    files.write(path, text, files.mode_of(path) or 0o644)
    session.site = session.site.model_copy(update={"apps": apps})
