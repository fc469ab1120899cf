"""The part of `rpiomega site add --from` that returns the listed apps: their entries, and their source files.

The master's answers are untrusted. The next `deploy` sends it whatever a project may read. So a fetched entry has no
permission for this machine, no file is replaced, and a new project gets no directory that has the owner's files.
"""

from __future__ import annotations

import os
from pathlib import Path

from pydantic import ValidationError

from omega.apps.records import record_store, source_store
from omega.system import files, layout
from rpiomega.apps.deploy import deployed_files, stored_sources
from rpiomega.apps.deploy.stored_sources import StoredSources
from rpiomega.apps.project import literal_values, sources
from rpiomega.apps.project.permissions import OF_WORKSTATION
from rpiomega.remote import boundary
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session
from rpiomega.site import app_list, document, selection
from rpiomega.site.apps import ListedApp

_OF_THE_SITE = (selection.FILE_NAME, selection.FETCHED, ".git", ".gitignore")  # public, or behind a permission
_HIDDEN_SOURCES = (".env", ".dockerignore")  # the site folder may be a home directory, with .ssh and .profile


def fetch_apps(session: Session, master: Node, text: str, is_own: bool) -> str:
    """Write the source files that the site folder lacks, and return the site file's `text` with their entries.

    :param is_own: the text is the workstation's, whose entries stay as they are; otherwise it is the master's
    :raises NodeError: an answer is malformed
    """
    folder = session.site_file.parent.resolve()
    listed = document.settings(text).get(document.APPS, {})
    own = document.settings(files.read(str(session.site_file)) or "").get(document.APPS, {})
    usable = {}
    for name, stored in _read_listed(master).items():
        first = stored.compose_files[0]
        is_known = name in own and os.path.normpath(own[name]["files"][0]) == first
        if is_known and _has_known_paths(own[name], stored, folder) or name not in own and _has_room(folder, stored):
            usable[name] = stored
        else:
            session.warn(f"warning: {name} was not fetched: you have other files than the master's {first}")

    entries = {name: _entry(name, stored) for name, stored in usable.items()}
    for name, stored in usable.items():
        _write_files(session, folder, name, stored)
        takes_entry = not (is_own and name in listed)
        if takes_entry:
            text = app_list.with_entry(text, name, entries[name])
        deployed_files.remember_fetched(session, name, stored, entries[name] if takes_entry else None)
    if not is_own:
        for name in listed.keys() - usable.keys():
            session.say(f"apps.{name} is left out: its files were not fetched")
            text = app_list.without_entry(text, name)
    return text


def _read_listed(master: Node) -> dict[str, StoredSources]:
    """Return the source files of the deployments that came from a site folder, in the order of its list."""
    found = {}
    for name in filter(record_store.NAME.fullmatch, master.query(source_store.read_names, layout.SECRETS)):
        stored = stored_sources.read(master, name)
        if stored and stored.entry:
            found[name] = stored
    return dict(sorted(found.items(), key=lambda item: item[1].position))


def _entry(name: str, stored: StoredSources) -> ListedApp:
    try:
        entry = ListedApp.model_validate_json(stored.entry)
    except ValidationError:
        raise boundary.invalid(f"the entry of {name} is damaged") from None
    if (entry.files, entry.env_files) != (stored.compose_files, stored.env_files):
        raise boundary.invalid(f"the entry of {name} names other files than its own")
    return entry.model_copy(update={"allow": [key for key in entry.allow if not key.startswith(OF_WORKSTATION)]})


def _has_known_paths(own: dict[str, list[str]], stored: StoredSources, folder: Path) -> bool:
    """Return whether the master's entry adds no existing file to those that the owner's entry has Compose read."""
    known = {os.path.normpath(path) for path in (*own["files"], *own.get("env_files", ()))}
    return all(_is_free(folder, path, stored) for path in {*stored.compose_files, *stored.env_files} - known)


def _has_room(folder: Path, stored: StoredSources) -> bool:
    """Return whether a new project would get nothing of the owner's without a permission."""
    directory = (folder / stored.compose_files[0]).parent
    paths = (path.relative_to(folder) for path in directory.rglob("*") if path.is_symlink() or not path.is_dir())
    existing = [str(path) for path in paths if path.parts[0] not in _OF_THE_SITE]
    named = (*existing, *stored.compose_files, *stored.env_files)
    return all(path in stored.files and _is_free(folder, path, stored) for path in named)


def _is_free(folder: Path, path: str, stored: StoredSources) -> bool:
    """Return whether a path will have the master's content."""
    target = _target(folder, path)
    return target is not None and (not target.exists() or _is_same(target, stored.files[path]))


def _is_same(path: Path, file: sources.SourceFile) -> bool:
    return path.is_file() and path.read_bytes() == file.content


def _target(folder: Path, path: str) -> Path | None:
    """Return where the links of the site folder lead a relative path; None if no source file may be there."""
    target = Path(os.path.realpath(folder / path))
    if not target.is_relative_to(folder) or selection.has_own_secrets(folder, target):
        return None
    relative = target.relative_to(folder)
    top = relative.parts[0]
    is_hidden = top.startswith(".") and top not in _HIDDEN_SOURCES and not top.startswith(".env.")
    is_reserved = top == selection.FILE_NAME or sources.is_git_head(target.name)
    if is_hidden or is_reserved or not stored_sources.is_safe(str(relative)):
        return None
    return target


def _write_files(session: Session, folder: Path, name: str, stored: StoredSources) -> None:
    written = []
    for path, file in stored.files.items():
        target = _target(folder, path)
        if not target:
            session.warn(f"warning: {name}: {path} was not fetched: a project's file must not be there")
        elif target.exists():
            if not _is_same(target, file):
                session.say(f"{name}: your {path} differs from the deployed one, and is kept")
        else:
            is_env_file = path in stored.env_files
            if file.is_secret or path not in stored.compose_files or literal_values.are_in(file.content):
                sources.ignore_in_git(folder, [str(target.relative_to(folder))])
            target.parent.mkdir(parents=True, exist_ok=True)
            with files.replacing(str(target)) as stream:
                stream.write(file.content)
                # A container's user may have to read a mounted file.
                os.fchmod(stream.fileno(), 0o600 if is_env_file else file.mode & 0o755 | 0o400)
            written.append(path)
    if written:
        session.say(f"{name}: fetched {', '.join(written)}")
    if stored.omitted:
        session.warn(f"warning: {name} also needs {', '.join(stored.omitted)}, of which the master has no copy")
