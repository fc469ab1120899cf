"""
Find out for which images of this node's apps the registry has a newer one, and keep their `tag_history`.

salt/apps runs this module twice a day; it downloads no image. An update asks the registries itself.
"""

from __future__ import annotations

import time

from omega.apps.images import registry, registry_errors, tag_history
from omega.apps.images.tag_history import TagObservation
from omega.apps.model.version import AppVersion
from omega.apps.run import runtime
from omega.system import clock


def check() -> None:
    """Ask the registries. An app keeps its last result if one of them does not answer."""
    for version in runtime.versions(skip_unreadable=True):
        try:
            observe(version, _current_digests(version), save=True)
        except registry.RegistryError:
            continue


def observe(version: AppVersion, digests: dict[str, str], save: bool) -> list[TagObservation]:
    """
    Return the observations that are newer than a version, the oldest first.

    :param digests: {image: what its tag names now}, without the tags that their registries no longer offer
    :param save: False in a dry run
    """
    current = {image: digests.get(image, deployed) for image, deployed in tag_history.deployed_digests(version).items()}
    now = 0.0 if clock.synchronised() is False else time.time()
    known = tag_history.with_current(tag_history.read(version), current, now)
    if save:
        tag_history.write(version, known)
    return known[1:]


def _current_digests(version: AppVersion) -> dict[str, str]:
    digests = {}
    for image in tag_history.deployed_digests(version):
        try:
            digests[image] = registry.read_manifest(image, version.logins).digest
        except registry.RegistryError as error:
            print(f"{version.name}: {error.problem.failure(image, 'this node')}")
            if error.problem.kind not in registry_errors.NOT_OFFERED:
                raise
    return digests


if __name__ == "__main__":
    check()
