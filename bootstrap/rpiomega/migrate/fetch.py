"""Copies the files that describe a project from its host, and puts them into a site folder. The host is untrusted."""

from __future__ import annotations

import base64
import contextlib
import itertools
import os
import posixpath
import re
import tempfile
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import yaml

from omega.apps.migrate import survey
from omega.apps.migrate.survey import Original
from omega.plans.cluster import Cluster
from omega.system import files, units
from omega.system.service_data import within
from rpiomega.apps.project import compose, inputs, literal_values, permissions, sources
from rpiomega.apps.project.compose import Project
from rpiomega.errors import BadInput
from rpiomega.migrate import compose_text, reconstruction
from rpiomega.migrate.data import IN_FOLDER, DataPath
from rpiomega.migrate.note import Note

APPS = "apps"  # in the site folder
OVERRIDE_FILE = "compose.import.yaml"
OVERRIDE_HEADER = "# Written by `rpiomega import`, so that {name} runs as it did. See `rpiomega help import`.\n"
WRITTEN_FILE = "compose.yaml"
WRITTEN_HEADER = "# Written by `rpiomega import` from the containers of {name}. It is yours to edit.\n"
NO_ENV_FILE = "# `rpiomega import` has not found this file on the old host. Its variables are in compose.import.yaml.\n"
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
        self._own: set[str] = set()

    def emptied(self) -> Mirror:
        """Return another mirror of the same host, without any file."""
        return Mirror(self._cluster, self._host, self._folder.with_name(f"{self._folder.name}.emptied"))

    def put(self, path: str, content: bytes, mode: int) -> None:
        """Write a file that the host lacks or has otherwise, and that `fetch` will not replace. Raise BadInput."""
        self._own.add(path)
        try:
            _write(self.path_of(path), content, mode)
        except OSError as error:
            raise BadInput(f"cannot save {path} of {self._host}: {error.strerror}", "rename that there") from None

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
        for path in found.keys() & set(paths) - self._own:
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
    :param notes: for the table, on the files that the import has written or changed
    """

    original: Original
    mirror: Mirror
    places: dict[str, str] = field(default_factory=dict)
    changing: set[str] = field(default_factory=set)
    profiles: list[str] = field(default_factory=list)
    written: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    def add(self, paths: Iterable[str]) -> None:
        """Add files that the mirror has."""
        self.places |= {path: path for path in paths}

    def put(self, path: str, content: bytes, mode: int) -> None:
        """Add a file of the import's own. Raise BadInput."""
        self.mirror.put(path, content, mode)
        self.add([path])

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
        for target in (folder, *sorted(set(folder.rglob("*")) - self._leftovers(site_folder))):
            is_folder = target.is_dir() and not target.is_symlink() and target not in targets
            if os.path.lexists(target) and not is_folder and not self._is_own(target, targets.get(target)):
                yield f"{target} exists already, and is not the project's present file; move {folder} away"
                return

    def _leftovers(self, site_folder: Path) -> set[Path]:
        """Return the temporary files of an interrupted `write`. They may have secrets, and git does not ignore them."""
        found = filter(Path.is_file, (site_folder / self.folder).rglob(files.TEMPORARY_PATTERN))
        return set(found) - {site_folder / place for place in self.site_paths().values()}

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
        return self._header + compose_text.dumps(override)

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
            for leftover in self._leftovers(site_folder):
                leftover.unlink()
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

    def load_from_mirror(self, override: dict[str, Any] | None = None, profiles: list[str] | None = None) -> Project:
        """Read the project from the mirror; by default with its own `profiles`. Raise BadInput."""
        paths = [self.mirror.path_of(path) for path in self.original.files]
        env_files = [self.mirror.path_of(path) for path in _named_env_files(self.original)]
        with tempfile.TemporaryDirectory(prefix="rpiomega-") as scratch:
            if override:
                paths.append(Path(scratch, OVERRIDE_FILE))
                paths[-1].write_text(self._override_text(override), encoding="utf-8")
            return _load(self.original.name, paths, env_files, profiles or self.profiles)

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
    """
    Fetch what Compose reads of a project; if that is gone or cannot be read, write it from the containers.

    :param mirror: one that no other project uses
    :return: the files, and the project as read from their mirror
    :raises BadInput: Compose rejects the written file
    """
    if original.is_standalone:
        return _write_project(mirror, original, "it was started with `docker run`")
    try:
        return _fetch_project(mirror, original)
    except BadInput as error:
        cause = error.message.replace(str(mirror.path_of("/")), "")
        return _write_project(mirror.emptied(), original, f"its files cannot be used ({cause})")


def _fetch_project(mirror: Mirror, original: Original) -> tuple[ProjectFiles, Project]:
    fetched = ProjectFiles(original, mirror)
    fetched.add(mirror.fetch([*original.files, *original.env_files, f"{original.folder}/.env"]))
    if not original.files:
        raise BadInput("its containers name none")
    if missing := [path for path in (*original.files, *_named_env_files(original)) if path not in fetched.places]:
        raise BadInput(f"not found: {', '.join(missing)}")
    _fetch_references(fetched)

    project = fetched.load_from_mirror()
    created = {container.service for container in original.containers if container.is_active or not original.is_active}
    complete = project
    if "profiles" in project.text or project.inputs:
        with contextlib.suppress(BadInput):  # a service that nobody starts may lack its env file
            complete = fetched.load_from_mirror(profiles=["*"])
    fetched.written = [mirror.origin_of(source) or source for source, writes in complete.bind_mounts if writes]
    if created - project.started_services:
        fetched.profiles = _profiles_of(created, complete)
        project = fetched.load_from_mirror()
    return fetched, project


def _write_project(mirror: Mirror, original: Original, cause: str) -> tuple[ProjectFiles, Project]:
    """The variables get an env file for each service, so that git can have the Compose file."""
    path = posixpath.join(original.folder, WRITTEN_FILE)
    written = ProjectFiles(replace(original, files=[path], env_files=[]), mirror)
    document = reconstruction.project_of(original)
    for name, service in document["services"].items():
        text, rest = compose_text.split_environment(service.pop("environment", {}))
        if text:
            written.put(posixpath.join(original.folder, f"{name}.env"), text.encode(), 0o600)
            service["env_file"] = f"{name}.env"
        if rest:
            service["environment"] = rest
        if "volumes" in service:
            service["volumes"] = list(map(reconstruction.shortened, service["volumes"]))
    content = (WRITTEN_HEADER.format(name=original.name) + compose_text.dumps(document)).encode()
    written.put(path, content, 0o600 if literal_values.are_in(content) else 0o644)
    text = f"{cause}, so {written.folder}/{WRITTEN_FILE} is written from what runs"
    written.notes.append(Note(text, f"{WRITTEN_FILE} is written from what runs"))
    if stopped := sorted({container.service for container in original.containers} - document["services"].keys()):
        written.notes.append(f"these services do not run, and are left out: {', '.join(stopped)}")
    return written, written.load_from_mirror()


def _named_env_files(original: Original) -> list[str]:
    return [] if original.env_files == [f"{original.folder}/.env"] else original.env_files


def _fetch_references(fetched: ProjectFiles) -> None:
    """Fetch the includes and env files. A relative path starts from the project's folder, or from its file's."""
    mirror = fetched.mirror
    pending = list(fetched.original.files)
    while pending:
        file = pending.pop()
        _bring_env_files(fetched, file)
        bases = {fetched.original.folder, posixpath.dirname(file)}
        references = [item for item in inputs.read_references(mirror.path_of(file)) if not posixpath.isabs(item[0])]
        named = {posixpath.normpath(f"{base}/{name}"): is_yaml for name, is_yaml in references for base in bases}
        named.setdefault(f"{posixpath.dirname(file)}/.env", False)
        new = mirror.fetch(path for path in named if path not in fetched.places)
        fetched.add(new)
        pending += [path for path in new if named[path]]


def _bring_env_files(fetched: ProjectFiles, file: str) -> None:
    """
    Give a place in the project's folder to each env file that a Compose file names by a path of its host.

    The copy of the Compose file gets those places. An override would leave the paths in it, and every later deployment
    would ask for the permission to read them on the workstation.
    """
    source = fetched.mirror.path_of(file)
    names = {name for name, is_yaml in inputs.read_references(source) if not is_yaml and re.search(r"^[/~]|\$", name)}
    if not names:
        return
    base = fetched.original.folder if file in fetched.original.files else posixpath.dirname(file)
    places = {}

    def place_of(name: str) -> str:
        if name in names and name not in places:
            places[name] = "./" + posixpath.relpath(_bring_env_file(fetched, name, base), base)
        return places.get(name, name)

    try:
        text = compose_text.with_env_files(source.read_bytes().decode(), place_of)
    except yaml.YAMLError, UnicodeError:  # its message may quote a secret
        raise BadInput(f"the path of an env file cannot be replaced in {file}", "write a relative one") from None
    fetched.put(file, text.encode(), source.stat().st_mode)
    for name, place in sorted(places.items()):
        note = f"its copy of {posixpath.basename(file)} names {place} in place of {name}"
        fetched.notes.append(Note(note, "env files get relative paths", [name]))


def _bring_env_file(fetched: ProjectFiles, name: str, base: str) -> str:
    """Return the place of an env file. One that cannot be found is empty, and `running_values` has its variables."""
    mirror = fetched.mirror
    folder = fetched.original.folder
    found = mirror.fetch(posixpath.normpath(posixpath.join(base, path)) for path in _meanings(fetched, name))
    if found and within(found[0], folder) and re.fullmatch(r"[\w./-]+", found[0].removeprefix(folder)):
        fetched.add(found[:1])
        return found[0]
    stem = "-".join(re.findall(r"\w+", found[0] if found else name, re.ASCII)).removesuffix("-env")[-100:]
    place = posixpath.join(folder, f"{stem}.env")
    while place in fetched.places or mirror.fetch([place]):
        place = place.removesuffix(".env") + ".import.env"
    fetched.put(place, mirror.path_of(found[0]).read_bytes() if found else NO_ENV_FILE.encode(), 0o600)
    return place


def _meanings(fetched: ProjectFiles, name: str) -> list[str]:
    """Return what a path with variables may have meant on the host, the most likely first. Raise BadInput."""
    original = fetched.original
    path = name
    if "$" in name:  # Compose knows the rules, and reads the project's variables
        env_files = [fetched.mirror.path_of(item) for item in original.env_files or [f"{original.folder}/.env"]]
        with tempfile.TemporaryDirectory(prefix="rpiomega-") as scratch:
            reader = Path(scratch, WRITTEN_FILE)
            reader.write_text(yaml.safe_dump({"services": {"reader": {"image": "a", "labels": {"path": name}}}}))
            project = _load("reader", [reader], list(filter(Path.is_file, env_files)), [])
        if any("is not set" in note for note in project.notes):  # it came from a shell; without it, the path is another
            return []
        path = project.services["reader"]["labels"]["path"].replace(scratch, original.folder)
    home = re.match("/home/[^/]+", original.folder)
    from_home = re.sub(rf"^(~|{re.escape(str(Path.home()))})(?=/)", lambda _: home[0] if home else "/root", path)
    return [path] if name.startswith("/") else [from_home, path]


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
        os.fchmod(stream.fileno(), mode & 0o755 | 0o600)
