"""The images of an app on its node: their digests in the registries, their pull, and what they declare."""

from __future__ import annotations

import re
import socket
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Annotated, Any, Optional

from omega.apps.images import image_space, image_versions, registry, remote_image, tags, unused
from omega.apps.images.registry_errors import NO_PLATFORM, RegistryProblem
from omega.apps.model.version import AppVersion
from omega.apps.run import docker_api
from omega.apps.run.runtime import App
from omega.system.schema import Matches

_ALSO_RUNS = {"arm64": "arm", "amd64": "386"}
# A container inherits the labels of its image. These control backups, and say to which deployment it belongs. Compose
# sets the three exceptions in the images that it builds, and overrides them in each container.
_CONTROL_LABEL = re.compile(r"rpiomega\.|com\.docker\.(stack|swarm|compose(?!\.(project|service|version)$))\.")
_DATA_VARIABLE = re.compile(r"PGDATA|(\w+_)?(DATA|(DATA|DB|DATABASE|STORAGE)_?(DIR|DIRECTORY|FOLDER|PATH|ROOT))")


@dataclass(frozen=True)
class Resolution:
    """
    What a registry says of a tag.

    :param digest: the current one; an image for another architecture has both this and a `problem`
    :param is_local: there is no digest, but the owner has pulled, built or loaded the image on this node
    """

    digest: Annotated[str, Matches("(sha256:[0-9a-f]{64})?")] = ""
    problem: Optional[RegistryProblem] = None
    is_local: bool = False


@dataclass(frozen=True)
class ImageFacts:
    """
    What an image declares.

    :param volumes: container paths
    :param ports: the exposed TCP ports
    :param version: such as 1.25.4, or ""
    :param data_variables: {variable such as PGDATA: the container path that it names}
    :param control_labels: those of its labels on which rpiomega or Docker would act
    """

    volumes: list[str]
    ports: list[int]
    version: Annotated[str, Matches(f"({image_versions.NUMBER})?")] = ""
    data_variables: dict[str, str] = field(default_factory=dict)
    control_labels: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class ImageOutline:
    """
    What another machine that has an image says of it, which saves a pull. See `RemoteImage` for the lists.

    :param size: its bytes on that machine
    """

    facts: ImageFacts
    layers: list[str]
    sizes: list[int]
    size: int = 0


Outlines = Optional[dict[str, ImageOutline]]  # by image


def resolve(images: list[str], logins: dict[str, Any]) -> dict[str, Resolution]:
    """Ask the registries for the digests of images, without a pull. `logins`: besides those of this node."""
    return {image: _resolve(image, logins) for image in images}


def _resolve(image: str, logins: dict[str, Any]) -> Resolution:
    try:
        manifest = registry.read_manifest(image, logins)
    except registry.RegistryError as error:
        local = docker_api.image(image)
        is_local = bool(local) and not tags.is_managed(image, local["Id"])
        return Resolution(problem=error.problem, is_local=is_local)
    architecture = docker_api.engine("GET", "/version")["Arch"]
    if manifest.architectures and not any(can_run(architecture, offered) for offered in manifest.architectures):
        detail = f"it is for {', '.join(manifest.architectures)}, not {architecture}"
        return Resolution(manifest.digest, RegistryProblem(NO_PLATFORM, detail))
    return Resolution(manifest.digest)


def find_unavailable(images: list[str], logins: dict[str, Any]) -> dict[str, RegistryProblem]:
    """Return why this node cannot pull some of these images, even if it has them. Each name has a digest."""
    problems = {}
    for image in images:
        try:
            registry.require_offered(image, logins)
        except registry.RegistryError as error:
            problems[image] = error.problem
    return problems


def outline(images: list[str]) -> dict[str, ImageOutline]:
    """Return the outlines of those images that this machine has."""
    found = {}
    for name in images:
        image = docker_api.image(name) or {}
        if layers := image.get("RootFS", {}).get("Layers"):
            history = docker_api.engine("GET", f"/images/{image['Id']}/history") or []
            steps = [step["Size"] for step in reversed(history)]
            sizes = image_space.estimate_downloads(len(layers), steps, image["Size"])
            found[name] = ImageOutline(_facts(name, image["Config"]), layers, sizes, image["Size"])
    return found


def can_run(architecture: str, built_for: str) -> bool:
    """Return whether a node runs an image. Both architectures have Docker's names, such as arm64."""
    return built_for in (architecture, _ALSO_RUNS.get(architecture))


def read_logins(keys: list[str]) -> dict[str, Any]:
    """Return root's logins on this node for some registries, as `auths` of Docker's config.json."""
    return {key: login for key, login in registry.own_logins().items() if key in keys and login}


def pull(version: AppVersion, outlines: Outlines = None) -> dict[str, ImageFacts]:
    """Have this node's Compose validate a version, pull its images if they fit, and `inspect` them. Raise Failure."""
    app = App(version.name)
    docker_api.restore_supervisor_image()
    if not all(docker_api.image(image) for image in version.images):
        missing = _read_missing(version.images, version.logins, outlines or {})
        if image_space.shortage(missing):
            image_space.require(missing, _reclaimable(version.images))  # remove nothing in vain
            unused.free_space(version.images)
            image_space.require(missing)
        app.compose(version, "config", "--quiet")
        if outlines:  # the other machine may be wrong about the sizes
            app = App(version.name, image_space.guarding_sleep())
    for service in version.services.values():
        app.pull(version, service)
        if problem := foreign_architecture(service):
            raise problem.failure(service["image"], socket.gethostname())
    return inspect_local(version.images)


def foreign_architecture(service: dict[str, Any]) -> RegistryProblem | None:
    """Return why this node cannot run the image that it has for a service, or None. Not all registries tell before."""
    built_for = (docker_api.image(service["image"]) or {}).get("Architecture")
    if not built_for or "platform" in service:
        return None
    architecture = docker_api.engine("GET", "/version")["Arch"]
    if can_run(architecture, built_for):
        return None
    return RegistryProblem(NO_PLATFORM, f"it is for {built_for}, not {architecture}")


def check_space(images: list[str], logins: dict[str, Any], outlines: Outlines = None) -> None:
    """Raise Refused (``disk_full``) unless the images that this node lacks would fit in place of its unused ones."""
    if all(docker_api.image(image) for image in images):
        return
    missing = _read_missing(images, logins, outlines or {})
    if image_space.shortage(missing):
        image_space.require(missing, _reclaimable(images))


def _reclaimable(needed: list[str]) -> int:
    return sum(image["Size"] for image in unused.dispensable(needed))


def _read_missing(
    images: list[str], logins: dict[str, Any], outlines: dict[str, ImageOutline]
) -> list[remote_image.RemoteImage]:
    """Return those of the images that this node lacks, as far as their outlines or registries describe them."""
    found = []
    for name in images:
        if docker_api.image(name):
            continue
        if name in outlines:
            found.append(remote_image.RemoteImage({}, outlines[name].layers, outlines[name].sizes))
        elif remote := remote_image.read(name, logins):
            found.append(remote)
    return found


def inspect(images: list[str], logins: dict[str, Any], outlines: Outlines = None) -> dict[str, ImageFacts]:
    """Return the facts of those images that this node has, or that their outlines or registries describe."""
    facts = inspect_local(images)
    for name in set(images) - facts.keys():
        if outlines and name in outlines:
            facts[name] = outlines[name].facts
        elif remote := remote_image.read(name, logins):
            facts[name] = _facts(name, remote.config)
    return facts


def inspect_local(images: list[str]) -> dict[str, ImageFacts]:
    """Return the facts of those images that this node has."""
    return {name: _facts(name, image["Config"]) for name in images if (image := docker_api.image(name))}


def _facts(name: str, config: dict[str, Any]) -> ImageFacts:
    paths = {key: value for key, value in image_versions.environment(config).items() if value.startswith("/")}
    return ImageFacts(
        volumes=sorted(config.get("Volumes") or ()),
        ports=tcp_ports(config),
        version=image_versions.of(name, config),
        data_variables={key: path for key, path in paths.items() if _DATA_VARIABLE.fullmatch(key)},
        control_labels={key: value for key, value in (config.get("Labels") or {}).items() if _CONTROL_LABEL.match(key)},
    )


def version_of(image: str, known: Mapping[str, ImageFacts]) -> str:
    """Return `ImageFacts.version`; for an unknown image, that of its tag."""
    return known[image].version if image in known else image_versions.of(image, {})


def successors(old: Mapping[str, Any], new: Mapping[str, Any]) -> dict[str, str]:
    """Return {image: the image that replaces it} for the services of two versions."""
    pairs = [(old[name]["image"], new[name]["image"]) for name in sorted(old.keys() & new.keys())]
    return {before: after for before, after in pairs if before != after}


def describe_changes(replaced: Mapping[str, str], known: Mapping[str, ImageFacts]) -> list[str]:
    """Return a line such as "nginx 1.25.4 -> 1.25.5" for each of `successors`."""
    return [
        image_versions.describe_change(old, version_of(old, known), new, version_of(new, known))
        for old, new in replaced.items()
    ]


def tcp_ports(config: dict[str, Any]) -> list[int]:
    """Return the exposed TCP ports in the `Config` of an image or container."""
    ports = [port.partition("/") for port in config.get("ExposedPorts") or ()]
    return sorted(int(number) for number, _, protocol in ports if protocol != "udp" and number.isdigit())
