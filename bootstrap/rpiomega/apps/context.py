"""A service's `build` section, and its build context as a tar archive."""

from __future__ import annotations

import io
import os
import re
import tarfile
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Any

from rpiomega.errors import BadInput

SUPPORTED = ("context", "dockerfile", "dockerfile_inline", "args", "target", "pull", "no_cache")
IGNORED = ("cache_from", "cache_to", "tags")  # they do not affect the image's content
EXTERNAL_DOCKERFILE = ".rpiomega.Dockerfile"  # the name in the archive of a Dockerfile from outside the context
# One path component of an image name (github.com/distribution/reference).
_NAME = re.compile(r"[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*")


@dataclass(frozen=True)
class BuildSpec:
    """A validated `build` section.

    :param subject: the compose file and the service, for errors
    :param dockerfile: the Dockerfile's path in the archive
    :param external: the Dockerfile's content if it is not in the context
    :param ignored: the patterns of .dockerignore
    :param options: further options of `docker build`
    """

    subject: str
    context: Path
    dockerfile: str
    external: bytes | None
    ignored: list[str]
    options: list[str]
    args: dict[str, str] = field(repr=False)


def check_name(name: str, subject: str) -> None:
    """Raise BadInput unless the name of a stack or service can be part of an image name."""
    if not _NAME.fullmatch(name):
        hint = "use lowercase letters and digits, joined by - or _"
        raise BadInput(f"{name} cannot be part of an image name", hint, subject=subject)


def parse(build: dict[str, Any], folder: Path, subject: str, variables: Mapping[str, str]) -> BuildSpec:
    """Return the BuildSpec of a `build` section (github.com/compose-spec/compose-spec, build.md).

    :param folder: the directory of the compose file
    :param variables: the values for arguments that have none
    :raises BadInput: a key is not supported, or the context or the Dockerfile is missing
    """
    unsupported = [key for key in build if key not in SUPPORTED + IGNORED and not key.startswith("x-")]
    if unsupported:
        hint = "remove it, or build the image elsewhere and set `image`"
        raise BadInput(f"build.{unsupported[0]} is not supported", hint, subject=subject)
    named = str(build.get("context") or ".")
    context = (folder / os.path.expanduser(named)).resolve()
    if not context.is_dir():
        hint = "name a local directory; clone a Git repository first"
        raise BadInput(f"the build context {named} is not a directory", hint, subject=subject)

    path = (context / str(build.get("dockerfile") or "Dockerfile")).resolve()
    dockerfile, external = EXTERNAL_DOCKERFILE, None
    if "dockerfile_inline" in build:
        external = str(build["dockerfile_inline"]).encode()
    elif not path.is_file():
        raise BadInput(f"{path} does not exist", "create it, or correct build.dockerfile", subject=subject)
    elif path.is_relative_to(context):
        dockerfile = path.relative_to(context).as_posix()
    else:
        external = path.read_bytes()

    options = [f"--target={build['target']}"] if build.get("target") else []
    options += [f"--{key.replace('_', '-')}" for key in ("pull", "no_cache") if build.get(key) in (True, "true")]
    ignored = _patterns(Path(f"{path}.dockerignore"), context / ".dockerignore")
    args = _arguments(build.get("args") or {}, variables)
    return BuildSpec(subject, context, dockerfile, external, ignored, options, args)


def _patterns(*candidates: Path) -> list[str]:
    """Return the patterns of the first ignore file that exists."""
    for path in candidates:
        if path.is_file():
            lines = path.read_text(encoding="utf-8-sig", errors="replace").splitlines()
            return [line.strip() for line in lines if line.strip() and not line.startswith("#")]
    return []


def _arguments(args: list[str] | dict[str, Any], variables: Mapping[str, str]) -> dict[str, str]:
    """Return the build arguments. An argument without a value takes it from `variables`, or is left out."""
    if isinstance(args, list):
        pairs = (str(item).partition("=") for item in args)
        args = {name: value if equals else None for name, equals, value in pairs}
    values = {str(name): variables.get(str(name)) if value is None else value for name, value in args.items()}
    return {
        name: str(value).lower() if isinstance(value, bool) else str(value)
        for name, value in values.items()
        if value is not None
    }


def write_archive(spec: BuildSpec, target: IO[bytes]) -> None:
    """Write the build context as a tar archive. Raise BadInput if a file cannot be read."""
    from docker.utils.build import exclude_paths  # slow to import, and most commands build nothing

    try:
        # Docker takes an uncompressed archive that begins with a PAX header for a Dockerfile (measured with 26.1).
        with tarfile.open(fileobj=target, mode="w:gz", compresslevel=1) as archive:
            for name in sorted(exclude_paths(str(spec.context), list(spec.ignored), spec.dockerfile)):
                archive.add(spec.context / name, name, recursive=False, filter=_owned_by_root)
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
