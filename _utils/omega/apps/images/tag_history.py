"""
What the tags of an app have named since its deployment, and when its node first saw that.

An image's own date is that of its build, and its publisher chooses it, so it does not tell how long the image has been
public. An observation has all tags of the app, because services that are released together must be updated together.
"""

from __future__ import annotations

import contextlib
import json
from dataclasses import asdict, dataclass, replace
from typing import Annotated

from omega.apps.model import image_names
from omega.apps.model.version import AppVersion
from omega.system import files, layout, schema

KEPT = 300  # three checks a day, for longer than the largest updates.min_age


@dataclass(frozen=True)
class TagObservation:
    """`digests`: by image, as the project names it. `first_seen`: Unix time; 0 until the clock is synchronised."""

    digests: dict[str, Annotated[str, schema.Matches("sha256:[0-9a-f]+")]]
    first_seen: schema.Timestamp = 0.0


def deployed_digests(version: AppVersion) -> dict[str, str]:
    """Return {image: its deployed digest} for the images whose tags can move."""
    digests = {}
    for pinned in version.images:
        image, _, digest = pinned.partition("@")
        if digest and pinned not in version.fixed_images and not image_names.is_built(pinned):
            digests[image] = digest
    return digests


def read(version: AppVersion) -> list[TagObservation]:
    """Return an observation of the version's own digests, and then the later ones."""
    deployed = deployed_digests(version)
    known: list[TagObservation] = []
    with contextlib.suppress(ValueError):
        known = schema.decode(list[TagObservation], json.loads(files.read(_path(version)) or "[]"), "observations")
    for index, observation in enumerate(known):
        if observation.digests == deployed:
            return known[index:]
    return [TagObservation(deployed)]  # all that is known may be older than this version


def write(version: AppVersion, known: list[TagObservation]) -> None:
    """Save observations. On a full disk they are lost, which only delays an update."""
    if known != read(version):
        with contextlib.suppress(OSError):
            files.write(_path(version), json.dumps(known, default=asdict))


def with_current(known: list[TagObservation], digests: dict[str, str], now: float) -> list[TagObservation]:
    """
    Return the observations of `read`, ending with what the tags name now.

    :param now: the Unix time; 0 if the clock is not synchronised, as after the boot of a board without a battery
    """
    for image, digest in digests.items():
        # A tag that returns to an earlier digest withdraws those in between.
        same = [index for index, observation in enumerate(known) if observation.digests[image] == digest]
        if same:
            known = known[: same[-1] + 1]
    if known[-1].digests != digests:
        known = [*known, TagObservation(digests)]

    result = known[:1]
    for observation in known[1:][-KEPT:]:
        needs_time = now and not 0 < observation.first_seen <= now
        result.append(replace(observation, first_seen=now) if needs_time else observation)
    return result


def is_outdated(version: AppVersion) -> bool:
    """Return whether the last check has found a newer image which the owner has not rolled back."""
    current = read(version)[-1].digests.values()
    return bool(set(current) - {*deployed_digests(version).values(), *version.rejected})


def _path(version: AppVersion) -> str:
    return f"{layout.APP_VERSIONS}/{version.name}/observations.json"
