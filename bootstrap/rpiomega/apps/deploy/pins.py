"""Decides for the images of an app or stack which digest to pull, and which to build instead."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from omega.plans.cluster import Cluster
from omega.plans.facts import ResolvedImages, resolve_images
from rpiomega.apps.deploy.build import Builds, always_pulls


def choose(
    cluster: Cluster,
    node: str,
    builds: Builds,
    deployed: Mapping[str, str],
    logins: dict[str, Any],
    any_platform: Collection[str],
) -> ResolvedImages:
    """Return the digests of the images to pull. Add to `builds` the services whose image is unavailable.

    :param deployed: `CommonRecord.images`; these digests are kept, unless a `pull_policy` says otherwise
    :param node: like `logins` and `any_platform`, as for `resolve_images`
    """
    services = [builds.project.services[name] for name in builds.unbuilt_images]
    images = {service["image"] for service in services if service.get("pull_policy") != "never"}
    refreshed = {service["image"] for service in services if always_pulls(service)}
    kept = {image: deployed[image] for image in images - refreshed if image in deployed}
    resolved = resolve_images(cluster, node, images - kept.keys(), logins, any_platform)

    for name, image in builds.optional.items():
        if error := resolved.errors.get(image):
            cluster.say(f"note: {name} needs a build: {error.message}")
            builds.add(name)
        elif name not in builds.users:
            cluster.say(f"note: {name} uses the registry's {image}; to build it instead, add --build")

    pulled = set(builds.unbuilt_images.values())
    pins = {image: pin for image, pin in (kept | resolved.pins).items() if image in pulled}
    errors = {image: error for image, error in resolved.errors.items() if image in pulled}
    return ResolvedImages(pins, errors)
