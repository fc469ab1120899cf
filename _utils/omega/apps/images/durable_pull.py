"""
Keeps a power cut from leaving a trusted image with empty files. Standard library only.

Docker registers a layer before its files are on the card, and reuses it for each later image that has this layer. So a
pull is recorded until its files are synced. The record has a twin in /run: without that, the node has booted since.
"""

from __future__ import annotations

import contextlib
import fcntl
import glob
import json
import os
from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import quote

from omega.apps.model import naming
from omega.system import containerd, dockerd, files, job, layout, local_api, process
from omega.system.errors import Failure

TIMEOUT = 1800  # seconds; a slow card writes and deletes a large image for minutes
_HINT = "see `journalctl -u docker`"
# Matches no image, but ends the leases with which containerd's store keeps the layers of unfinished pulls (moby,
# daemon/containerd/image_prune.go).
_PRUNE_LEASES = f"/images/prune?filters={quote(json.dumps({'label': ['rpiomega.no-such-label']}))}"


def is_pending(reference: str) -> bool:
    """Return whether an image must not be used yet, even if the engine lists it."""
    return os.path.exists(_record(reference))


def pull(reference: str, fetch: Callable[[str], object]) -> None:
    """
    Discard what interrupted pulls have left, then pull an image and sync it.

    :param fetch: pulls or loads the image with the given name, which may be that of an interrupted pull
    :raises Failure: that of `fetch`, or the engine has failed
    :raises OSError: the card is full or read-only
    """
    with _discarding():
        if reference in _interrupted():  # first, because a failure must leave its record as it is
            _discard(reference, fetch)
    with _recorded(reference):
        with _discarding():
            for suspect in _interrupted():
                try:
                    _discard(suspect, fetch)
                except Failure:  # it may be withdrawn or private; then this image takes along the layers in common
                    fetch(reference)
                    _remove(reference)
                    _forget(suspect)
        fetch(reference)


@contextlib.contextmanager
def _discarding() -> Iterator[None]:
    """Hold the lock that keeps a process from discarding what another has just pulled again."""
    os.makedirs(layout.RUNNING_PULLS, exist_ok=True)
    with open(f"{layout.RUNNING_PULLS}/lock", "w", encoding="ascii") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _discard(suspect: str, fetch: Callable[[str], object]) -> None:
    """Docker deletes layers only with their image, so an unfinished pull is completed first."""
    job.note(f"a power cut has interrupted the pull of {suspect.partition('@')[0]}: discarding its layers")
    if _request("GET", f"/images/{quote(suspect)}/json").status != 200:
        fetch(suspect)
    _remove(suspect)
    _forget(suspect)


def _remove(reference: str) -> None:
    response = _request("DELETE", f"/images/{quote(reference)}")
    if response.status >= 500:  # 409: the owner has made a container of it
        raise Failure(f"image {reference}: its old copy cannot be removed ({response.message})", _HINT)
    if containerd.image_root(_info()):
        _request("POST", _PRUNE_LEASES)
    _sync()


@contextlib.contextmanager
def _recorded(reference: str) -> Iterator[None]:
    files.write(_twin(reference), "")
    files.write(_record(reference), reference)
    try:
        yield
    finally:  # a failed pull leaves layers too
        _sync()
        _forget(reference)


def _forget(reference: str) -> None:
    files.remove(_record(reference))
    files.sync_folder(layout.PULLS)
    files.remove(_twin(reference))


def _interrupted() -> list[str]:
    """Return the images whose pulls began before this boot, and did not end."""
    references = filter(None, map(files.read, sorted(glob.glob(f"{layout.PULLS}/*"))))
    return [reference for reference in references if not os.path.exists(_twin(reference))]


def _sync() -> None:
    """Not `os.sync`, which would wait for a NAS that is off."""
    info = _info()
    roots = [info["DockerRootDir"], containerd.image_root(info)]
    result = process.run(["sync", "--file-system", *filter(None, roots)], TIMEOUT)
    if result.returncode:
        raise Failure(f"the image: its disk cannot be written ({result.error})", "rpiomega doctor")


def _info() -> Any:
    response = _request("GET", "/info")
    if response.status != 200:
        raise Failure(f"the image: Docker has failed ({response.message})", _HINT)
    return response.data


def _request(method: str, path: str) -> local_api.Response:
    try:
        return local_api.request(dockerd.SOCKET, method, path, TIMEOUT, None)
    except ConnectionError as error:
        raise Failure(f"the image: Docker does not respond ({error})", _HINT) from None


def _record(reference: str) -> str:
    return f"{layout.PULLS}/{naming.digest(reference)}"


def _twin(reference: str) -> str:
    return f"{layout.RUNNING_PULLS}/{naming.digest(reference)}"
