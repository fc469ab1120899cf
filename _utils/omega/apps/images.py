"""The images of an app on its node: their digests in the registries, their pull, and what they declare."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Any

from omega.apps import runtime
from omega.apps.runtime import App, AppError
from omega.apps.version import AppVersion
from omega.core.schema import Matches


@dataclass(frozen=True)
class Resolution:
    """The `digest` that a tag has now, or the registry's `error`. `is_local`: after an error, this node has a copy."""

    digest: Annotated[str, Matches("(sha256:[0-9a-f]{64})?")] = ""
    error: str = ""
    is_local: bool = False


@dataclass(frozen=True)
class ImageFacts:
    """The container paths that an image declares as `volumes`, and the TCP `ports` that it exposes."""

    volumes: list[str]
    ports: list[int]


def resolve(images: list[str], logins: dict[str, Any]) -> dict[str, Resolution]:
    """Ask the registries for the digests of images, without a pull. `logins`: besides those of this node."""
    return {image: _resolve(image, logins) for image in images}


def _resolve(image: str, logins: dict[str, Any]) -> Resolution:
    try:
        if digest := runtime.registry_digest(image, logins):
            return Resolution(digest)
        error = "the registry does not have it"
    except AppError as refusal:
        error = " ".join(refusal.message.split())
    return Resolution(error=error, is_local=bool(runtime.image(image)))


def pull(version: AppVersion) -> dict[str, ImageFacts]:
    """Have this node's Compose validate a version, pull its images, and `inspect` them. Raise AppError."""
    app = App(version.name)
    runtime.restore_supervisor_image()
    if not all(runtime.image(image) for image in version.images):
        app.compose(version, "config", "--quiet")
    for service in version.services.values():
        app.pull(version, service)
    return inspect(version.images)


def inspect(images: list[str]) -> dict[str, ImageFacts]:
    """Return the facts of those images that this node has."""
    facts = {}
    for name in images:
        if image := runtime.image(name):
            facts[name] = ImageFacts(sorted(image["Config"].get("Volumes") or ()), tcp_ports(image["Config"]))
    return facts


def tcp_ports(config: dict[str, Any]) -> list[int]:
    """Return the exposed TCP ports in the `Config` of an image or container."""
    ports = [port.partition("/") for port in config.get("ExposedPorts") or ()]
    return sorted(int(number) for number, _, protocol in ports if protocol != "udp" and number.isdigit())
