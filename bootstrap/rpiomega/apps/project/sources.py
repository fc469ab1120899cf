"""The source files of a project: what another workstation needs to deploy it. Never its data."""

from __future__ import annotations

import base64
import os
import re
import stat
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from omega.apps.model import naming
from omega.system import files
from rpiomega.apps.project import context, literal_values
from rpiomega.apps.project.compose import Project
from rpiomega.site import selection

MAX_SIZE = 1 << 20  # bytes, of a project's mounted files and build contexts together
MAX_FILES = 1000  # likewise
MAX_HASHED = 64 << 20  # bytes; a larger file is compared by its size and time


@dataclass(frozen=True)
class SourceFile:
    """A file as the master keeps it. `encoded`: its content in base64. `is_secret`: git must ignore it."""

    encoded: str = field(repr=False)
    mode: int
    is_secret: bool = False

    @property
    def content(self) -> bytes:
        """The file's content."""
        return base64.b64decode(self.encoded)


def files_of(project: Project) -> list[Path]:
    """Return the absolute paths of a project's source files. A link to a file counts as that file.

    These are the files that Compose reads; then, up to MAX_SIZE and the smallest first, the read-only mounts, the text
    files that are mounted writable, and the build contexts. A directory counts with all its files, or not at all.
    """
    found = _read_by_compose(project)
    extra: set[Path] = set()
    for tree in sorted(_trees(project).values(), key=_size):
        if _size({*extra, *tree}) <= MAX_SIZE and len({*extra, *tree}) <= MAX_FILES:
            extra.update(tree)
    return list(dict.fromkeys([*found, *sorted(extra)]))


def roots_of(project: Project) -> list[Path]:
    """Return the files and directories that a project names as its sources, also the large and the missing ones."""
    return [*_named_for_compose(project), *_mounted(project), *_build_contexts(project)]


def digest_of(project: Project, without: Iterable[Path] = ()) -> str:
    """Return a digest of all that a project takes from the workstation, `without` some files, in any checkout."""
    paths = _read_by_compose(project)
    for tree in _trees(project).values():
        paths += tree
    entries = set()
    for path in set(paths).difference(without):
        status = path.stat()
        content = f"{status.st_size} {status.st_mtime}" if status.st_size > MAX_HASHED else files.sha256(str(path))
        entries.add((project.site_path(path) or path.name, bool(status.st_mode & stat.S_IXUSR), content))
    return naming.digest([sorted(entries), [project.variables.get(name) for name in project.shell_variables]])


def secrets_of(project: Project) -> list[Path]:
    """Return the files and directories that must not get into git, without the data.

    These are all that the project mounts or that Compose reads, except Compose files without `literal_values`, and
    the files of a build that only their owner may read.
    """
    found = [path for path in _mounted(project) if path.exists()]
    declared = {*project.env_files, *_files_in(project, "secrets")}
    compose_files = set(map(_absolute, project.files))
    for path in _read_by_compose(project):
        may_be_compose_file = path in compose_files or path.suffix in (".yaml", ".yml")
        if path in declared or not may_be_compose_file or literal_values.are_in(path.read_bytes()):
            found.append(path)
    for path in files_of(project):
        if not path.stat().st_mode & stat.S_IROTH and not any(map(path.is_relative_to, found)):
            found.append(path)
    return list(dict.fromkeys(found))


def keep_secrets_out_of_git(site_folder: Path, project: Project) -> list[Path]:
    """Add a project's data and `secrets_of` to the .gitignore of the site folder. Return the secrets that are in it."""
    folder = site_folder.resolve()

    def is_inside(path: Path) -> bool:
        return path.parent.resolve().is_relative_to(folder)

    secrets = secrets_of(project)
    if any(folder.is_relative_to(path.resolve()) for path in secrets):  # git must still take the site file
        secrets += files_of(project)
    paths = list(filter(is_inside, [*secrets, *filter(Path.exists, _written(project))]))
    places = [path.parent.resolve() / path.name for path in paths]
    places += [path.resolve() for path in paths if folder in path.resolve().parents]
    ignore_in_git(folder, [str(path.relative_to(folder)) for path in places])
    return list(filter(is_inside, secrets))


def ignore_in_git(site_folder: Path, paths: Iterable[str]) -> None:
    """Add exactly these relative paths to the .gitignore of the site folder (gitignore(5), PATTERN FORMAT)."""
    patterns = ["/" + re.sub(r"[\\*?\[ ]", r"\\\g<0>", path).replace("\n", "?") for path in paths]
    selection.ignore_in_git(site_folder, tuple(dict.fromkeys(patterns)))


def is_git_head(name: str) -> bool:
    """Return whether a file could make git take its folder for a repository, and run the commands in its `config`."""
    return name.lower() == "head"  # gitrepository-layout(5); macOS ignores the case


def _absolute(path: Path) -> Path:
    return Path(os.path.abspath(os.path.expanduser(path)))


def _is_readable_file(path: Path) -> bool:
    return os.path.isfile(path) and os.access(path, os.R_OK)


def _files_in(project: Project, section: str) -> list[Path]:
    return [_absolute(entry["file"]) for entry in project.model[section].values() if "file" in entry]


def _named_for_compose(project: Project) -> list[Path]:
    named = [*project.files, *project.env_files, *(path for path in project.inputs if path.is_absolute())]
    return [*map(_absolute, named), *_files_in(project, "secrets")]


def _read_by_compose(project: Project) -> list[Path]:
    return list(filter(_is_readable_file, _named_for_compose(project)))


def _written(project: Project) -> list[Path]:
    paths = [project.local_path(source) for source, is_writable in project.bind_mounts if is_writable]
    return [path for path in paths if path]


def _mounted(project: Project) -> list[Path]:
    """Return the configs, and the mounted paths of the workstation that are not data."""
    paths = [project.local_path(source) for source, _ in project.bind_mounts]
    return [*_files_in(project, "configs"), *(path for path in paths if path and not _is_data(project, path))]


def _is_data(project: Project, path: Path) -> bool:
    """Return whether the app writes a path. Most projects omit `:ro`, so a small text file is configuration."""
    writable = [other for other in _written(project) if path.is_relative_to(other)]
    if writable == [path] * len(writable) and writable and _is_readable_file(path):
        return path.stat().st_size > MAX_SIZE or b"\0" in path.read_bytes()
    return bool(writable)


def _build_contexts(project: Project) -> dict[Path, dict[str, str]]:
    builds = [service["build"] for service in project.services.values() if "build" in service]
    return {Path(build["context"]): build for build in builds if os.path.isabs(build["context"])}


def _trees(project: Project) -> dict[tuple[str, Path], list[Path]]:
    """Return the files of each mounted path and of each service's build."""
    trees = {("", root): list(_walk(root)) for root in _mounted(project)}
    for name, service in project.services.items():
        if "build" in service and os.path.isdir(service["build"]["context"]):
            trees[name, Path(service["build"]["context"])] = list(_build_files(service["build"]))
    # The project's directory may be mounted writable, and be a build context too.
    data = [path for path in _written(project) if _is_data(project, path)]
    for (_, root), paths in trees.items():
        inner = [path for path in data if path != root and path.is_relative_to(root)]
        paths[:] = [path for path in paths if _is_source(path, root, inner)]
    return trees


def _is_source(path: Path, root: Path, data: list[Path]) -> bool:
    if ".git" in path.parts or any(map(path.is_relative_to, data)) or not _is_readable_file(path):
        return False
    # A link in a directory reaches the node as a link, so nobody has allowed the project to read its target.
    return not path.is_relative_to(root) or path.resolve().is_relative_to(root.resolve())


def _walk(root: Path) -> Iterator[Path]:
    yield root
    for folder, _, names in os.walk(root):
        yield from (Path(folder, name) for name in names)


def _build_files(build: dict[str, str]) -> Iterator[Path]:
    from docker.utils.build import exclude_paths  # slow to import, and most projects build nothing

    folder = Path(build["context"])
    dockerfile = _absolute(folder / build.get("dockerfile", "Dockerfile"))
    ignore_files = (Path(f"{dockerfile}.dockerignore"), folder / ".dockerignore")
    yield dockerfile
    yield from (path for path in ignore_files if not path.is_symlink())
    yield from (folder / name for name in exclude_paths(str(folder), context.patterns(*ignore_files)))


def _size(paths: Iterable[Path]) -> int:
    return sum(path.stat().st_size for path in paths)
