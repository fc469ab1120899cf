"""Chooses how the images that a project's containers run get to its node: from a registry, or from the old host."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

from omega.apps.images import images
from omega.apps.images.images import ImageOutline
from omega.apps.migrate import survey
from omega.apps.migrate.survey import Original, OriginalContainer
from omega.apps.model import image_names
from omega.plans.cluster import Cluster
from omega.plans.facts import find_missing_images, manager_logins
from omega.system import units
from omega.system.errors import Refused
from rpiomega.apps.cluster import SshCluster
from rpiomega.apps.deploy.build import ImageCopy
from rpiomega.apps.deploy.spec import Spec
from rpiomega.apps.project.compose import Project
from rpiomega.migrate.candidate import Candidate, OldHost
from rpiomega.migrate.findings import RECREATE
from rpiomega.migrate.note import Note

_IMAGE_ID = re.compile("sha256:[0-9a-f]{64}")


@dataclass(frozen=True)
class RunningImages:
    """
    The images of a project's containers.

    :param pins: {image of the files: the same with the digest that runs}, of those that the node can pull
    :param outlines: of the `pins`
    :param copies: {service: its image on the old host}, of all others
    """

    pins: dict[str, str]
    outlines: dict[str, ImageOutline]
    copies: dict[str, ImageCopy]

    def applied_to(self, project: Project) -> Project:
        """Return a project without the keys that would replace the `pins`: `build`, and `pull_policy: always`."""
        services = {name: dict(service) for name, service in project.services.items()}
        for name, service in services.items():
            if service.get("image") in self.pins and name not in self.copies:
                service.pop("build", None)
                service.pop("pull_policy", None)
        return replace(project, model={**project.model, "services": services})


def choose(cluster: SshCluster, host: OldHost, candidate: Candidate, with_registry_auth: bool) -> RunningImages:
    """
    Return the images of a candidate's `project` for its `node`. This sends none, and costs none of Docker Hub's pulls.

    :raises Refused: ``no_image``, ``other_architecture``; or as `find_missing_images`
    """
    project = candidate.project
    assert project
    containers = containers_of(candidate.original, project)
    pins = pins_of(containers, project)
    logins = manager_logins(cluster, set(map(image_names.login_key, pins)) if with_registry_auth else ())
    # These do not wait for a registry that gives no answer: they are at hand, or probably in none.
    built = {service.get("image") for service in project.services.values() if "build" in service}
    optional = [pin for image, pin in pins.items() if image in built or candidate.node == host.name]
    missing = find_missing_images(cluster, candidate.node, pins.values(), logins, optional)
    pins = {image: pin for image, pin in pins.items() if pin not in missing}

    copied = {name: item for name, item in containers.items() if project.services[name].get("image") not in pins}
    ids = {container.runs.id for container in copied.values() if _IMAGE_ID.fullmatch(container.runs.id)}
    outlines = cluster.query(host.name, images.outline, [*pins.values(), *sorted(ids)])
    copies = {}
    for name, container in copied.items():
        if container.runs.id not in ids or container.runs.id not in outlines:
            raise Refused("no_image", f"service {name}: neither a registry nor {host.name} has its image", RECREATE)
        copies[name] = ImageCopy(cluster, host.name, container.runs.id, outlines[container.runs.id])
    _require_architecture(cluster, candidate.node, copied, project)
    return RunningImages(pins, {pin: outlines[pin] for pin in pins.values() if pin in outlines}, copies)


def containers_of(original: Original, project: Project) -> dict[str, OriginalContainer]:
    """Return {service: a container with its image}. A service that has none gets that of one with the same `image`."""
    own = {item.service: item for item in original.containers if item.service in project.services}
    for container in original.containers:
        if container.service in own and container.runs.id != own[container.service].runs.id:
            raise Refused("other_image", f"service {container.service}: its containers run different images", RECREATE)
    by_image = {project.services[name].get("image"): container for name, container in own.items()}
    named = {name: service["image"] for name, service in project.services.items() if "image" in service}
    return {name: by_image[image] for name, image in named.items() if image in by_image} | own


def pins_of(containers: Mapping[str, OriginalContainer], project: Project) -> dict[str, str]:
    """Return {image of the files: the same with its digest}, where one digest is right for all its services."""
    digests: dict[str, set[str]] = {}
    for name, container in containers.items():
        service = project.services[name]
        if image := service.get("image"):
            digests.setdefault(image, set()).add(_digest_for(service, container))
    # Without a digest, a registry's image of that name would be another one.
    unique = {image: min(found) for image, found in digests.items() if len(found) == 1 and "" not in found}
    return {image: f"{image.partition('@')[0]}@{digest}" for image, digest in unique.items()}


def _digest_for(service: Mapping[str, Any], container: OriginalContainer) -> str:
    """Return the digest by which a service can pull its container's image, or ""."""
    if service.get("pull_policy") in ("build", "never"):
        return ""
    named = image_names.digest(service["image"])
    if not named:
        return container.digest
    return named if named in (container.digest, image_names.digest(container.image)) else ""


def _require_architecture(
    cluster: Cluster, node: str, containers: Mapping[str, OriginalContainer], project: Project
) -> None:
    """A `platform` says that the owner has set up an emulator."""
    native = {name: item.runs for name, item in containers.items() if "platform" not in project.services[name]}
    if not native:
        return
    architecture = cluster.query(node, survey.read, []).architecture
    for name, image in native.items():
        if not images.can_run(architecture, image.architecture):
            cause = f"service {name}: its image is only for {image.architecture}, and {node} is {architecture}"
            hint = (
                "choose a node of that architecture with --node; or push an image for both"
                " (`docker buildx build --platform`), and run the service from it"
            )
            raise Refused("other_architecture", cause, hint)


def notes(spec: Spec) -> Iterator[str]:
    """Yield the table's lines about the images of an import that the node does not pull from their registries."""
    assert spec.request.original
    for name, copy in spec.request.original.copies.items():
        size = units.size(copy.outline.size)
        text = f"service {name}: its image ({size}) is copied from {copy.host}, and `update` will skip it"
        yield Note(text, f"the images of these services are copied from {copy.host}; `update` will skip them", [name])
    for name in spec.builds.specs:
        yield f"service {name} has no container, so its image is built from its Dockerfile"
