"""
Find out for which images of this node's apps the registry has a newer one. Downloads no image.

salt/apps runs this module twice a day. `rpiomega update` asks the registries itself.
"""

from __future__ import annotations

import contextlib
import json

from omega.apps import runtime
from omega.core import files


def check() -> None:
    """Write `runtime.OUTDATED`. An image whose registry does not answer keeps its last result."""
    before = runtime.outdated_images()
    outdated = set()
    for version in runtime.versions():
        for pinned in {service["image"] for service in version.services.values()}:
            name, _, digest = pinned.partition("@")
            is_outdated = pinned in before
            # An image that the project itself pins to a digest has no tag that could move.
            if digest and pinned not in version.fixed_images:
                with contextlib.suppress(runtime.AppError):
                    is_outdated = runtime.registry_digest(name, version.logins) not in ("", digest)
            if is_outdated:
                outdated.add(pinned)
    files.write(runtime.OUTDATED, json.dumps(sorted(outdated)))


if __name__ == "__main__":
    check()
