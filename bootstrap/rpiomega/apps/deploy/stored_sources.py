"""Sends the source files of a project to the master, and reads them back. The master's answer is untrusted."""

from __future__ import annotations

import base64
import os
from dataclasses import asdict, dataclass, field
from pathlib import Path

from omega.apps.records import source_store
from omega.apps.records.source_store import SourceSummary
from omega.system import formats, layout, schema
from rpiomega.apps.project import sources
from rpiomega.apps.project.compose import Project
from rpiomega.apps.project.sources import SourceFile
from rpiomega.remote import boundary
from rpiomega.remote.managers import connect_master
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session


@dataclass(frozen=True)
class StoredSources:
    """The source files of a project's last successful deployment.

    All paths are relative, and have no `..` or `.git`. They start at the site folder for a project with an `entry`, and
    otherwise at the directory that contains them all. The project's directory is that of the first Compose file.

    :param omitted: the paths that the project uses, but that are too large or outside the site folder; for messages
    :param entry: its entry under `apps` as JSON; "" for a project outside the site folder
    :param position: of that entry
    """

    files: dict[str, SourceFile]
    compose_files: list[str]
    env_files: list[str] = field(default_factory=list)
    profiles: list[str] = field(default_factory=list)
    omitted: list[str] = field(default_factory=list)
    entry: str = ""
    position: int = 0


def collect(project: Project) -> StoredSources:
    """Read the source files of a project on this workstation."""
    found = sources.files_of(project)
    secrets = sources.secrets_of(project)
    base = os.path.commonpath([path.parent for path in found])

    def relative(path: Path) -> str:
        return project.site_path(path) if project.site_folder else os.path.relpath(path, base)

    files = {}
    for path in found:
        if is_safe(relative(path)):
            encoded = base64.b64encode(path.read_bytes()).decode()
            files[relative(path)] = SourceFile(encoded, path.stat().st_mode & 0o777, path in secrets)
    kept = [path for path in found if relative(path) in files]
    roots = [root for root in sources.roots_of(project) if root.is_file() or any(root.glob("*"))]
    omitted = [root for root in roots if not any(path.is_relative_to(root) for path in kept)]
    return StoredSources(
        files,
        compose_files=[relative(path) for path in project.files],
        env_files=[relative(path) for path in project.env_files],
        profiles=project.profiles,
        omitted=sorted({os.path.relpath(path, project.folder) for path in omitted}),
    )


def save(session: Session, name: str, stored: StoredSources, summary: SourceSummary) -> None:
    """Replace the master's copy of a project's source files."""
    text = formats.SOURCES.dumps(asdict(stored))
    if not connect_master(session).invoke(source_store.save, layout.SECRETS, name, text, summary):
        limit = f"{source_store.MAX_TOTAL >> 20} MiB"
        session.warn(f"warning: the master keeps {limit} of source files, and has no room for those of {name}")


def read(master: Node, name: str) -> StoredSources | None:
    """Return the source files of an app or stack, listed or not; None if the master has none.

    :param master: such as `session.master()`
    :raises NodeError: the answer is malformed, or has a path that is not `is_safe`
    """
    text = master.query(source_store.read, layout.SECRETS, name)
    if text is None:
        return None
    try:
        fields = formats.SOURCES.loads(text, f"the master's copy of the source files of {name}")
        stored: StoredSources = schema.decode(StoredSources, fields, "sources")
        for file in stored.files.values():
            base64.b64decode(file.encoded)
    except ValueError:
        raise boundary.invalid(f"the source files of {name} are damaged") from None
    is_complete = stored.compose_files and {*stored.compose_files, *stored.env_files} <= stored.files.keys()
    if not is_complete or not all(map(is_safe, stored.files)):
        raise boundary.invalid(f"the source files of {name} have an invalid path")
    return stored


def is_safe(path: str) -> bool:
    """Return whether a relative path stays below its directory, and is nothing that git would obey."""
    parts = path.lower().split("/")
    has_odd_part = any(part in ("", ".", "..") or part.startswith(".git") for part in parts)
    return path.isprintable() and not path.startswith("~") and not has_odd_part
