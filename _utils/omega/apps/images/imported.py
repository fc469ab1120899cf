"""
Images that `rpiomega import` copies from the old host to the registry of built images: their tags, and the copy.

An archive of `docker save` names the tags that `docker load` sets, and so could replace any image of a manager. The
receiver therefore passes on only layers and configurations, with a manifest of its own. The format is in
github.com/moby/docker-image-spec.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import re
import shutil
import subprocess
import tarfile
import tempfile
from collections.abc import Iterator
from typing import IO, Any

from omega.apps.images import image_space
from omega.apps.images.remote_image import RemoteImage
from omega.apps.model import built_images, image_names, naming
from omega.system import dockerd, local_api, process
from omega.system.errors import Failure

SEND = "save-image"  # the roles in `omega.apps.migrate.pipe`
RECEIVE = "load-image"
TIMEOUT = 3600.0  # seconds; the classic store writes the whole archive to its disk before it answers
SPACE_INTERVAL = 0.5  # seconds between two checks of the free space
CHUNK = 1 << 20  # bytes
MAX_MEMBERS = 1000  # an image has at most 127 layers, and each has up to four
MAX_MANIFEST = 100_000  # bytes
_MANIFEST = "manifest.json"
_CONTENT = re.compile(r"blobs/sha256/[0-9a-f]{64}|[0-9a-f]{64}(\.json|/layer\.tar)")
_REPEATED_LAYER = re.compile(r"\.\./[0-9a-f]{64}/layer\.tar")  # a link, before Docker 25


def tag_prefix(service: dict[str, Any]) -> str:
    """Return how the tag of a service's copied image begins. It stands for the `image` that the project names."""
    return f"{built_images.IMPORTED}{naming.digest(service.get('image', ''))}-"


def is_copy_for(image: str, service: dict[str, Any]) -> bool:
    """Return whether an import has copied an image for a service, which has not named another `image` since."""
    return image_names.is_built(image) and image_names.split_tag(image)[1].startswith(tag_prefix(service))


def send(image_id: str, sink: int) -> None:
    """Write the archive of an image to a file descriptor. Raise Failure or OSError."""
    with contextlib.closing(local_api.UnixConnection(dockerd.SOCKET, TIMEOUT)) as connection, open(sink, "wb") as file:
        try:
            connection.request("GET", f"/images/{image_id}/get")
            response = connection.getresponse()
            if response.status != http.client.OK:
                raise Failure(f"Docker cannot save the image: {process.last_line(response.read())}")
            shutil.copyfileobj(response, file)
        except http.client.HTTPException as error:
            raise Failure(f"Docker has stopped saving the image: {error!r}", "see `df -h`") from None


def receive(tag: str, size: int, source: int) -> None:
    """Load the image of `send` under this tag alone. `size`: its bytes, as the sender claims. Raise Failure."""
    image_space.require([RemoteImage({}, [tag], [size // image_space.COMPRESSION])])
    guard = image_space.guarding_sleep()
    with open(source, "rb") as archive, tempfile.TemporaryFile() as output:
        load = subprocess.Popen(["docker", "load", "--quiet"], stdin=subprocess.PIPE, stdout=output, stderr=output)
        assert load.stdin
        try:
            with contextlib.suppress(BrokenPipeError), load.stdin:  # Docker has failed, and says why
                for chunk in retagged(archive, tag):
                    guard(0)
                    load.stdin.write(chunk)
            while load.poll() is None:
                guard(SPACE_INTERVAL)
        finally:
            load.kill()
            load.wait()
        if load.returncode:
            output.seek(0)
            raise Failure(f"Docker cannot load the image: {process.last_line(output.read(CHUNK))}")


def retagged(archive: IO[bytes], tag: str) -> Iterator[bytes]:
    """Yield an archive of the one image in another, with this tag and no other name. Raise Failure."""
    manifest = b""
    for member in _members(archive):
        content = _read(archive, _padded(member.size))
        if member.name == _MANIFEST and member.size <= MAX_MANIFEST:
            manifest = b"".join(content)[: member.size]
        elif _is_content(member):
            yield _header(member.name, member.size, member.linkname if member.issym() else "")
            yield from content
        else:
            for _ in content:
                pass
    archive.read(CHUNK)  # the padding, without which the sender may not end
    own = _manifest_with(manifest, tag)
    yield _header(_MANIFEST, len(own)) + own.ljust(_padded(len(own)), b"\0")
    yield bytes(2 * tarfile.BLOCKSIZE)


def _members(archive: IO[bytes]) -> Iterator[tarfile.TarInfo]:
    """Yield each header; the caller reads the content. `tarfile.open` would load an extended header of any size."""
    for _ in range(MAX_MEMBERS):
        block = b"".join(_read(archive, tarfile.BLOCKSIZE))
        if not any(block):
            return
        try:
            member = tarfile.TarInfo.frombuf(block, "ascii", "replace")
        except tarfile.TarError as error:
            raise _invalid(str(error)) from None
        if member.size < 0:
            raise _invalid("a file has a negative size")
        yield member
    raise _invalid("it has too many files")


def _read(archive: IO[bytes], size: int) -> Iterator[bytes]:
    while size:
        chunk = archive.read(min(size, CHUNK))
        if not chunk:
            raise _invalid("it is incomplete")
        size -= len(chunk)
        yield chunk


def _padded(size: int) -> int:
    return size + -size % tarfile.BLOCKSIZE


def _is_content(member: tarfile.TarInfo) -> bool:
    is_repeated = member.issym() and not member.size and _REPEATED_LAYER.fullmatch(member.linkname)
    return bool(_CONTENT.fullmatch(member.name) and (member.type == tarfile.REGTYPE or is_repeated))


def _header(name: str, size: int, link: str = "") -> bytes:
    member = tarfile.TarInfo(name)
    member.size = size
    if link:
        member.type = tarfile.SYMTYPE
        member.linkname = link
    return member.tobuf()


def _manifest_with(manifest: bytes, tag: str) -> bytes:
    try:
        (image,) = json.loads(manifest)
        layers = list(image["Layers"])
        is_valid = all(_CONTENT.fullmatch(path) for path in (image["Config"], *layers))
    except (ValueError, LookupError, TypeError, RecursionError):
        is_valid = False
    if not is_valid:
        raise _invalid("its manifest does not describe one image")
    return json.dumps([{"Config": image["Config"], "Layers": layers, "RepoTags": [tag]}]).encode()


def _invalid(cause: str) -> Failure:
    return Failure(f"the archive of the image is invalid: {cause}")
