"""
Find out for which images of this node's apps the registry has a newer one. Downloads no image.

salt/apps runs this module twice a day. `rpiomega update` asks the registries itself.
"""

from __future__ import annotations

import json

from omega.apps import registry, runtime
from omega.core import files, registry_errors


def check() -> None:
    """Write `runtime.OUTDATED`. An image whose registry does not answer keeps its last result."""
    before = runtime.outdated_images()
    outdated = {}
    for version in runtime.versions():
        for pinned in {service["image"] for service in version.services.values()}:
            name, _, digest = pinned.partition("@")
            current = before.get(pinned, digest)
            # An image that the project itself pins to a digest has no tag that could move.
            if digest and pinned not in version.fixed_images:
                try:
                    current = registry.read_manifest(name, version.logins).digest
                except registry.RegistryError as error:
                    print(f"{version.name}: {error.problem.failure(name, 'this node')}")
                    if error.problem.kind in registry_errors.NOT_OFFERED:
                        current = digest
            if current != digest:
                outdated[pinned] = current
    files.write(runtime.OUTDATED, json.dumps(outdated))


if __name__ == "__main__":
    check()
