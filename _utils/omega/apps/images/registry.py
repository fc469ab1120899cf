"""Looks images up and pulls them, with the login that works. Standard library only."""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import urllib.error
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar
from urllib.parse import quote

from omega.apps.images import image_pull, registry_errors, repository
from omega.apps.images.registry_errors import RegistryProblem
from omega.apps.model import image_names
from omega.apps.run import docker_api
from omega.system import dockerd, files, local_api

TIMEOUT = 120.0  # seconds
Result = TypeVar("Result")


class RegistryError(Exception):
    """An image is unavailable, because of `problem`."""

    def __init__(self, problem: RegistryProblem) -> None:
        super().__init__(problem)
        self.problem = problem


@dataclass(frozen=True)
class Manifest:
    """What a tag names now. `architectures`: such as arm64; only this node's if it has the image; empty if unknown."""

    digest: str
    architectures: list[str]


def read_manifest(image: str, stored: dict[str, Any]) -> Manifest:
    """
    Look an image up. That costs none of Docker Hub's pulls if this node has the image, or has looked it up before.

    :param stored: as `AppVersion.logins`
    :raises RegistryError: the image is unavailable
    """

    def read(place: repository.Repository) -> Manifest:
        digest = place.read_digest(image)
        local = docker_api.image(f"{image.partition('@')[0]}@{digest}") or {}
        architecture = docker_api.engine("GET", "/version")["Arch"]
        if local.get("Architecture") == architecture:
            return _manifest(digest, {architecture})
        return _manifest(digest, place.read_architectures(digest))

    return _with_logins(image, stored, lambda login: _look_up(image, login, read))


def require_offered(image: str, stored: dict[str, Any]) -> None:
    """Like `read_manifest`, but without the architectures, and so without any of Docker Hub's pulls."""

    def read(place: repository.Repository) -> Manifest:
        return Manifest(place.read_digest(image), [])

    _with_logins(image, stored, lambda login: _look_up(image, login, read))


def _look_up(image: str, login: dict[str, Any], read: Callable[[repository.Repository], Manifest]) -> Manifest:
    """Ask the registry itself, and only then the engine, which may have a proxy or a client certificate."""
    refusal = None
    with contextlib.suppress(docker_api.AppError):  # `_ask_engine` reports it
        for place in repository.places_of(image, login):
            try:
                return read(place)
            except urllib.error.HTTPError as error:
                if not place.is_mirror or error.code == http.client.TOO_MANY_REQUESTS:
                    refusal = registry_errors.of_status(error.code, error.url, error.url.startswith(place.url))
            except repository.ERRORS:
                continue
    try:
        return _ask_engine(image, login)
    except RegistryError as error:  # the engine's words often lack the status
        raise RegistryError(refusal or error.problem) from None


def _ask_engine(image: str, login: dict[str, Any]) -> Manifest:
    path = f"/distribution/{quote(image)}/json"
    try:
        response = local_api.request(dockerd.SOCKET, "GET", path, TIMEOUT, headers=auth_header(login))
    except ConnectionError as error:
        raise RegistryError(RegistryProblem(registry_errors.OTHER, f"Docker does not respond: {error}")) from None
    if response.status >= 400:
        raise RegistryError(registry_errors.classify(response.message, image, bool(login)))
    architectures = {platform.get("architecture", "") for platform in response.data.get("Platforms") or []}
    return _manifest(response.data["Descriptor"]["digest"], architectures)


def _manifest(digest: str, architectures: set[str]) -> Manifest:
    return Manifest(digest, sorted(architectures - {"", "unknown"}))  # unknown: an attestation


def pull(image: str, stored: dict[str, Any], platform: str, sleep: Callable[[float], object]) -> None:
    """Pull an image, as `image_pull.pull` does. `stored`: as `AppVersion.logins`. Raise RegistryError."""

    def request(login: dict[str, Any]) -> None:
        if error := image_pull.pull(image, platform, auth_header(login), sleep):
            raise RegistryError(registry_errors.classify(error, image, bool(login)))

    _with_logins(image, stored, request)


def own_logins() -> dict[str, Any]:
    """Return the `auths` of root's `docker login` on this node."""
    return dict(json.loads(files.read("/root/.docker/config.json") or "{}").get("auths") or {})


def auth_config(login: dict[str, Any]) -> dict[str, str]:
    """Convert an entry of `auths` in Docker's config.json to the Engine API's AuthConfig."""
    user, _, password = base64.b64decode(login.get("auth", "")).decode().partition(":")
    return {"username": user, "password": password, "identitytoken": login.get("identitytoken", "")}


def _with_logins(image: str, stored: dict[str, Any], request: Callable[[dict[str, Any]], Result]) -> Result:
    """Try this node's login, the stored one, and none: either may have expired, and a public image needs neither."""
    key = image_names.login_key(image)
    logins = []
    for login in (own_logins().get(key), stored.get(key)):
        if login and login not in logins:
            logins.append(login)

    refusals: list[RegistryError] = []
    for login in (*logins, {}):
        try:
            return request(login)
        except RegistryError as error:
            if error.problem.kind not in (*registry_errors.DENIED, registry_errors.FORBIDDEN):
                raise
            refusals.append(error)
    raise refusals[0]


def auth_header(login: dict[str, Any]) -> dict[str, str]:
    """Return the header that passes an entry of `auths` to the engine."""
    return {"X-Registry-Auth": base64.urlsafe_b64encode(json.dumps(auth_config(login)).encode()).decode()}
