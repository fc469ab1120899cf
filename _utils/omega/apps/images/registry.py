"""Asks registries through this node's engine, with the login that works. Standard library only."""

from __future__ import annotations

import base64
import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar
from urllib.parse import quote

from omega.apps.images import image_pull, registry_errors
from omega.apps.images.registry_errors import RegistryProblem
from omega.apps.model import image_names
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
    """What a tag names now. `architectures`: such as arm64; empty if the registry does not tell."""

    digest: str
    architectures: list[str]


def read_manifest(image: str, stored: dict[str, Any]) -> Manifest:
    """Look an image up, without a pull. `stored`: as `AppVersion.logins`. Raise RegistryError."""

    def request(login: dict[str, Any]) -> Any:
        path = f"/distribution/{quote(image)}/json"
        try:
            response = local_api.request(dockerd.SOCKET, "GET", path, TIMEOUT, headers=auth_header(login))
        except ConnectionError as error:
            raise RegistryError(RegistryProblem(registry_errors.OTHER, f"Docker does not respond: {error}")) from None
        if response.status >= 400:
            raise RegistryError(registry_errors.classify(response.message, image, bool(login)))
        return response.data

    found = _with_logins(image, stored, request)
    architectures = {platform.get("architecture", "") for platform in found.get("Platforms") or []}
    return Manifest(found["Descriptor"]["digest"], sorted(architectures - {"", "unknown"}))  # unknown: an attestation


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
            if error.problem.kind not in registry_errors.DENIED:
                raise
            refusals.append(error)
    raise refusals[0]


def auth_header(login: dict[str, Any]) -> dict[str, str]:
    """Return the header that passes an entry of `auths` to the engine."""
    return {"X-Registry-Auth": base64.urlsafe_b64encode(json.dumps(auth_config(login)).encode()).decode()}
