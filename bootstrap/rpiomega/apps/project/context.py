"""A service's `build` section, and its build context as a tar archive."""

from __future__ import annotations

import io
import re
import tarfile
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Any

from rpiomega.errors import BadInput

SUPPORTED = ("context", "dockerfile", "dockerfile_inline", "args", "target", "network", "pull", "no_cache")
IGNORED = ("cache_from", "cache_to", "labels", "platforms", "tags")  # they do not affect the image's files
EXTERNAL_DOCKERFILE = ".rpiomega.Dockerfile"  # the name in the archive of a Dockerfile from outside the context


@dataclass(frozen=True)
class BuildSpec:
    """A validated `build` section.

    :param subject: the service, for errors
    :param context: a directory, or the URL of a Git repository
    :param dockerfile: the Dockerfile's path in the archive
    :param external: the Dockerfile's content if it is not in the context
    :param ignored: the patterns of .dockerignore
    :param options: further options of `docker build`
    """

    subject: str
    context: Path | str
    dockerfile: str
    external: bytes | None
    ignored: list[str]
    options: list[str]
    args: dict[str, str] = field(repr=False)


def repository(project: str, service: str) -> str:
    """Return the name of a service's built images in the registry (github.com/distribution/reference)."""
    return "/".join(re.sub("[._-]{2,}", "-", name.lower()).strip("._-") for name in (project, service))


def parse(build: dict[str, Any], subject: str, pull: bool = False) -> BuildSpec:
    """Return the BuildSpec of a `build` section from `docker compose config`.

    :param pull: pull newer base images
    :raises BadInput: a key is not supported, or the context or the Dockerfile is missing
    """
    unsupported = [key for key in build if key not in SUPPORTED + IGNORED and not key.startswith("x-")]
    if unsupported:
        hint = "remove it, or build the image elsewhere and set `image`"
        raise BadInput(f"build.{unsupported[0]} is not supported", hint, subject=subject)
    options = [f"--{key}={build[key]}" for key in ("target", "network") if build.get(key)]
    if pull or build.get("pull"):
        options.append("--pull")
    if build.get("no_cache"):
        options.append("--no-cache")
    args = {name: value for name, value in build.get("args", {}).items() if value is not None}
    if re.match(r"\w+://|git@|github\.com/", build["context"]):
        return BuildSpec(subject, build["context"], build.get("dockerfile", "Dockerfile"), None, [], options, args)

    context = Path(build["context"]).resolve()
    path = (context / build.get("dockerfile", "Dockerfile")).resolve()
    dockerfile = EXTERNAL_DOCKERFILE
    external = None
    if "dockerfile_inline" in build:
        external = str(build["dockerfile_inline"]).encode()
    elif not path.is_file():
        raise BadInput(f"{path} does not exist", "create it, or correct `build`", subject=subject)
    elif path.is_relative_to(context):
        dockerfile = path.relative_to(context).as_posix()
    else:
        external = path.read_bytes()
    ignored = patterns(Path(f"{path}.dockerignore"), context / ".dockerignore")
    return BuildSpec(subject, context, dockerfile, external, ignored, options, args)


def patterns(*candidates: Path) -> list[str]:
    """Return the patterns of the first ignore file that exists."""
    for path in candidates:
        if path.is_file():
            lines = path.read_text(encoding="utf-8-sig", errors="replace").splitlines()
            return [line.strip() for line in lines if line.strip() and not line.startswith("#")]
    return []


def write_archive(spec: BuildSpec, target: IO[bytes]) -> None:
    """Write the build context as a tar archive. Raise BadInput if a file cannot be read."""
    from docker.utils.build import exclude_paths  # slow to import, and most commands build nothing

    try:
        # Docker takes an uncompressed archive that begins with a PAX header for a Dockerfile (measured with 26.1).
        with tarfile.open(fileobj=target, mode="w:gz", compresslevel=1) as archive:
            for name in sorted(exclude_paths(str(spec.context), list(spec.ignored), spec.dockerfile)):
                archive.add(Path(spec.context, name), name, recursive=False, filter=_owned_by_root)
            if spec.external is not None:
                member = tarfile.TarInfo(spec.dockerfile)
                member.size = len(spec.external)
                archive.addfile(member, io.BytesIO(spec.external))
    except OSError as error:
        hint = "correct that, or list the file in .dockerignore"
        raise BadInput(f"cannot pack the build context: {error}", hint, subject=spec.subject) from None


def _owned_by_root(member: tarfile.TarInfo) -> tarfile.TarInfo:
    """Reset a file's owner, which is part of the layer cache's key and differs between a laptop and a CI job."""
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    return member
