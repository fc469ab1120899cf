"""Copies the files that describe a project from its host, and puts them into a site folder. The host is untrusted."""

from __future__ import annotations

import base64
import contextlib
import itertools
import os
import posixpath
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml

from omega.apps.migrate import survey
from omega.apps.migrate.survey import Original
from omega.plans.cluster import Cluster
from omega.system import compose_file, files, units
from omega.system.service_data import within
from rpiomega.apps.project import compose, inputs, literal_values, permissions, sources
from rpiomega.apps.project.compose import Project
from rpiomega.errors import BadInput
from rpiomega.migrate.data import IN_FOLDER, DataPath

APPS = "apps"  # in the site folder
OVERRIDE_FILE = "compose.import.yaml"
OVERRIDE_HEADER = "# Written by `rpiomega import`, so that {name} runs as it did. See `rpiomega help import`.\n"
MAX_CONTEXT = 50_000_000  # bytes of a build context
MAX_ANSWER = 4_000_000  # bytes of the files in one answer, and so of one file
# With these, a host could run its programs in the owner's git, or have it commit the secrets.
_OF_GIT = {".git", ".gitattributes", ".gitignore", ".gitmodules"}


class Mirror:
    """Some files of a host, under their absolute paths below the private directory `folder`."""

    def __init__(self, cluster: Cluster, host: str, folder: Path) -> None:
        self._cluster = cluster
        self._host = host
        self._folder = folder

    def path_of(self, path: str) -> Path:
        """Return where the mirror has a path of the host."""
        return self._folder / posixpath.normpath(f"/{path}").lstrip("/")

    def origin_of(self, path: str | Path) -> str:
        """Return the host's path for one in the mirror; "" for any other."""
        if not Path(path).is_relative_to(self._folder):
            return ""
        return f"/{Path(path).relative_to(self._folder)}"

    def fetch(self, paths: Iterable[str]) -> list[str]:
        """Copy those of some paths that are files, and return them. Raise BadInput."""
        paths = [path for path in paths if not _OF_GIT.intersection(path.lower().split("/"))]
        found = self._cluster.query(self._host, survey.read_files, paths) if paths else {}
        for path in found.keys() & set(paths):
            try:
                _write(self.path_of(path), base64.b64decode(found[path].content, validate=True), found[path].mode)
            except (ValueError, OSError) as error:  # such as a file below another file
                cause = error.strerror if isinstance(error, OSError) else "its content is not valid base64"
                hint = "run the same command again; if it persists, that host may be compromised"
                raise BadInput(f"cannot save {path} of {self._host}: {cause}", hint) from None
        return [path for path in paths if path in found]

    def fetch_tree(self, root: str, excluded: Collection[str], limit: int) -> list[str] | None:
        """Copy a file, or those of a directory, and return them; None if they have more than `limit` bytes."""
        listed = self._cluster.query(self._host, survey.list_files, root, list(excluded), limit)
        sizes = {path: size for path, size in listed.items() if within(path, root)}
        if sum(sizes.values()) > limit or max(sizes.values(), default=0) > MAX_ANSWER:
            return None
        return [path for batch in _batches(sizes) for path in self.fetch(batch)]


def _batches(sizes: dict[str, int]) -> Iterator[list[str]]:
    batch: list[str] = []
    total = 0
    for path, size in sizes.items():
        if total + size > MAX_ANSWER:
            yield batch
            batch = []
            total = 0
        batch.append(path)
        total += size
    yield batch


@dataclass
class ProjectFiles:
    """
    The files of a project. They get the folder apps/NAME, and keep their places relative to each other.

    :param places: {path on the host: the path under which it is kept}, which is the same for most
    :param changing: the files that the app writes
    :param written: the paths that its services mount writable, also those of inactive profiles
    """

    original: Original
    mirror: Mirror
    places: dict[str, str] = field(default_factory=dict)
    changing: set[str] = field(default_factory=set)
    profiles: list[str] = field(default_factory=list)
    written: list[str] = field(default_factory=list)

    def add(self, paths: Iterable[str]) -> None:
        """Add files that the mirror has."""
        self.places |= {path: path for path in paths}

    @property
    def folder(self) -> str:
        """The project's own folder, relative to the site folder."""
        return f"{APPS}/{self.original.name}"

    def site_paths(self) -> dict[str, str]:
        """Return {path on the host: its place relative to the site folder}, also for the `_override`."""
        places = {**self.places, self._override: self._override}
        root = posixpath.commonpath([posixpath.dirname(place) for place in places.values()])
        return {path: f"{self.folder}/{posixpath.relpath(place, root)}" for path, place in places.items()}

    @property
    def _override(self) -> str:
        """Where the override file would be on the host. A project that was imported before may have one already."""
        path = posixpath.join(self.original.folder, OVERRIDE_FILE)
        while path in self.places:
            path = path.removesuffix(".yaml") + ".import.yaml"
        return path

    @property
    def override_path(self) -> str:
        """The path of the override file, relative to the site folder."""
        return self.site_paths()[self._override]

    def conflicts(self, site_folder: Path) -> Iterator[str]:
        """Yield why the files cannot be written to a site folder: none of the owner's is replaced, or read."""
        targets = {site_folder / place: path for path, place in self.site_paths().items()}
        for target, path in targets.items():
            if sources.is_git_head(target.name):
                yield f"git would take the folder of {path} for a repository, and obey it; move that out of the project"
        folder = site_folder / self.folder
        for target in (folder, *sorted(folder.rglob("*"))):
            is_folder = target.is_dir() and not target.is_symlink() and target not in targets
            if os.path.lexists(target) and not is_folder and not self._is_own(target, targets.get(target)):
                yield f"{target} exists already, and is not the project's present file; move {folder} away"
                return

    def _is_own(self, target: Path, path: str | None) -> bool:
        """Return whether an earlier import of this project has written a file."""
        if not path or not target.is_file():
            return False
        if path == self._override:
            return target.read_text(errors="replace").startswith(self._header)
        return path in self.changing or target.read_bytes() == self.mirror.path_of(path).read_bytes()

    @property
    def _header(self) -> str:
        return OVERRIDE_HEADER.format(name=self.original.name)

    def _override_text(self, override: dict[str, Any]) -> str:
        return self._header + yaml.safe_dump(compose_file.escaped(override))

    def for_git_to_ignore(self, override: dict[str, Any]) -> list[str]:
        """Return the paths in the site folder that cover all its files but Compose files without `literal_values`."""
        places = self.site_paths()
        contents = {path: self.mirror.path_of(path).read_bytes() for path in self.original.files}
        contents[self._override] = self._override_text(override).encode()
        shared = {Path(places[path]) for path, content in contents.items() if not literal_values.are_in(content)}
        open_paths = shared.union(*(Path(places[path]).parents for path in contents))
        ignored = set()
        for place in map(Path, places.values()):
            ignored.update([path for path in (place, *place.parents) if path not in open_paths][-1:])
        return sorted(map(str, ignored))

    def write(self, site_folder: Path, override: dict[str, Any]) -> None:
        """Write the files that a site folder lacks, and the override file unless that is empty. Raise BadInput."""
        places = self.site_paths()
        try:
            (site_folder / APPS).mkdir(mode=0o700, parents=True, exist_ok=True)  # the files keep their modes
            for path in self.places:
                source = self.mirror.path_of(path)
                if not os.path.lexists(site_folder / places[path]):
                    _write(site_folder / places[path], source.read_bytes(), source.stat().st_mode)
            if override:
                text = self._override_text(override)
                mode = 0o600 if literal_values.are_in(text.encode()) else 0o644
                files.write(str(site_folder / places[self._override]), text, mode)
        except OSError as error:
            raise BadInput(f"cannot write {error.filename}: {error.strerror}", "correct that, and try again") from None

    def load(self, site_folder: Path, with_override: bool) -> Project:
        """Read the project from a site folder. Raise BadInput."""
        places = self.site_paths()
        paths = [site_folder / places[path] for path in self.original.files]
        if with_override:
            paths.append(site_folder / self.override_path)
        env_files = [site_folder / places[path] for path in _named_env_files(self.original)]
        project = _load(self.original.name, paths, env_files, self.profiles)
        self._require_fetched(project, site_folder)
        return project

    def _require_fetched(self, project: Project, site_folder: Path) -> None:
        """The original has read nothing of this machine, and the import's one question does not cover that."""
        fetched = {site_folder / place for place in self.site_paths().values()}
        for path in permissions.workstation_paths(project):
            real = Path(os.path.realpath(path))
            if path.is_absolute() and real.is_relative_to(project.folder):
                continue
            found = (item for item in itertools.chain([real], real.rglob("*")) if item.is_file())
            if not path.is_absolute() or not all(item in fetched for item in found):
                raise BadInput(f"it would read {path} on this machine", "name a file in the project's folder instead")


def fetch_project(mirror: Mirror, original: Original) -> tuple[ProjectFiles, Project]:
    """Fetch what Compose reads of a project. Return that, and the project as read from the mirror. Raise BadInput."""
    fetched = ProjectFiles(original, mirror)
    fetched.add(mirror.fetch([*original.files, *original.env_files, f"{original.folder}/.env"]))
    missing = [path for path in (*original.files, *_named_env_files(original)) if path not in fetched.places]
    if missing or not original.files:
        cause = f"the file with which it was started is gone: {', '.join(missing) or 'its containers name none'}"
        raise BadInput(cause, "run `docker compose up -d` in its present folder")
    _fetch_references(fetched)

    paths = [mirror.path_of(path) for path in original.files]
    env_files = [mirror.path_of(path) for path in _named_env_files(original)]
    project = _load(original.name, paths, env_files, [])
    created = {container.service for container in original.containers if container.is_active or not original.is_active}
    complete = project
    if "profiles" in project.text or project.inputs:
        with contextlib.suppress(BadInput):  # a service that nobody starts may lack its env file
            complete = _load(original.name, paths, env_files, ["*"])
    fetched.written = [mirror.origin_of(source) or source for source, writes in complete.bind_mounts if writes]
    if created - project.services.keys():
        fetched.profiles = _profiles_of(created, complete)
        project = _load(original.name, paths, env_files, fetched.profiles)
    return fetched, project


def _named_env_files(original: Original) -> list[str]:
    return [] if original.env_files == [f"{original.folder}/.env"] else original.env_files


def _fetch_references(fetched: ProjectFiles) -> None:
    """Fetch the includes and env files. A relative path starts from the project's folder, or from its file's."""
    mirror = fetched.mirror
    pending = list(fetched.original.files)
    while pending:
        file = pending.pop()
        bases = {fetched.original.folder, posixpath.dirname(file)}
        references = [item for item in inputs.read_references(mirror.path_of(file)) if not posixpath.isabs(item[0])]
        named = {posixpath.normpath(f"{base}/{name}"): is_yaml for name, is_yaml in references for base in bases}
        named.setdefault(f"{posixpath.dirname(file)}/.env", False)
        new = mirror.fetch(path for path in named if path not in fetched.places)
        fetched.add(new)
        pending += [path for path in new if named[path]]


def _profiles_of(created: Collection[str], complete: Project) -> list[str]:
    """Return profiles that enable the `created` services, and as few others as possible."""

    def surplus(profile: str) -> int:
        enabled = [name for name, service in complete.services.items() if profile in service.get("profiles", [])]
        return sum(name not in created for name in enabled)

    chosen = set()
    for name, service in complete.services.items():
        if name in created and service.get("profiles"):
            chosen.add(min(service["profiles"], key=surplus))
    return sorted(chosen)


def fetch_mounted(fetched: ProjectFiles, data: Collection[DataPath]) -> None:
    """Add the project's mounted configuration: small read-only paths, and small text files."""
    written = [item.origin for item in data if item.origin and item.is_writable and not item.is_file]
    for item in data:
        is_data = item.volume or any(within(item.origin, directory) for directory in written)
        if item.place != IN_FOLDER or is_data or item.origin in fetched.places:
            continue
        paths = fetched.mirror.fetch_tree(item.origin, written, sources.MAX_SIZE) or []
        if item.is_writable:
            paths = [path for path in paths if b"\0" not in fetched.mirror.path_of(path).read_bytes()]
            fetched.changing.update(paths)
        fetched.add(paths)


def fetch_contexts(fetched: ProjectFiles, project: Project, data: Collection[DataPath]) -> None:
    """Add the build contexts of a project in the mirror, without what its containers write. Raise BadInput."""
    written = [item.origin for item in data if item.is_writable and not item.is_file]
    mirror = fetched.mirror
    for name, service in project.services.items():
        build = service.get("build", {})
        if context := mirror.origin_of(build.get("context", "")):
            paths = mirror.fetch_tree(context, written, MAX_CONTEXT)
            if paths is None and "image" not in service:
                limits = f"{units.size(MAX_CONTEXT)}, or a file of more than {units.size(MAX_ANSWER)}"
                raise BadInput(f"the build context of {name} has more than {limits}", "give it a folder of its own")
            fetched.add(paths or [])
            fetched.add(mirror.fetch([posixpath.normpath(f"{context}/{build.get('dockerfile', 'Dockerfile')}")]))


def _load(name: str, paths: list[Path], env_files: list[Path], profiles: list[str]) -> Project:
    """The variables of this shell have nothing to do with the project."""
    environment = {key: os.environ[key] for key in ("DOCKER_CONFIG", "HOME", "PATH") if key in os.environ}
    return compose.load(paths, name, env_files, profiles, {**environment, "PWD": str(paths[0].parent)})


def _write(path: Path, content: bytes, mode: int) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    with files.replacing(str(path)) as stream:
        stream.write(content)
    path.chmod(mode & 0o755 | 0o600)
