"""Parse and compare the Docker Engine's settings, and validate them with dockerd. Nothing is written to disk."""

from __future__ import annotations

import codecs
import json
import os
import re
from collections.abc import Sequence
from typing import Any, NoReturn

from omega.core import process
from omega.core.errors import Failure

# The keys that an engine reloads on SIGHUP (docs.docker.com/reference/cli/dockerd, "Configuration reload behavior").
RELOADABLE = {
    "debug",
    "features",
    "insecure-registries",
    "labels",
    "live-restore",
    "max-concurrent-downloads",
    "max-concurrent-uploads",
    "max-download-attempts",
    "registry-mirrors",
    "shutdown-timeout",
}
# The only feature that is not reloaded: the engine selects its image store at startup
# (docs.docker.com/engine/storage/containerd).
IMAGE_STORE = "containerd-snapshotter"
NOBODY = 65534
TIMEOUT = 60


class ConfigError(Failure):
    """The engine's settings are invalid or cannot be applied."""


def parse(path: str, text: str | None) -> dict[str, Any]:
    """
    Parse a daemon.json. A missing or empty file gives an empty mapping.

    As in dockerd, a byte order mark is skipped, the last of two duplicate keys wins, and duplicate mappings are merged
    (moby daemon/config/config.go, getConflictFreeConfiguration).

    :param text: the result of `omega.core.files.read`
    :raises ConfigError: the content is not a JSON object
    """
    text = _strip_bom(text or "").strip()
    if not text:
        return {}
    try:
        settings = json.loads(text, object_pairs_hook=_merge_duplicates, parse_constant=_reject_constant)
    except ValueError as error:
        raise ConfigError(
            f"{path} is not valid JSON ({error}): correct it or move it away, then apply again"
        ) from error
    if not isinstance(settings, dict):
        raise ConfigError(f"{path} must contain a JSON object, {{...}}: correct it or move it away, then apply again")
    return settings


def _strip_bom(text: str) -> str:
    raw = text.encode("utf-8", "surrogateescape")
    if raw.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return raw.decode("utf-16", "replace")
    return text[1:] if text.startswith("\ufeff") else text


def _merge_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    settings: dict[str, Any] = {}
    for key, value in pairs:
        nested = isinstance(value, dict) and isinstance(settings.get(key), dict)
        settings[key] = {**settings[key], **value} if nested else value
    return settings


def _reject_constant(constant: str) -> NoReturn:
    raise ValueError(f"{constant} is not a JSON number")


def difference(old: dict[str, Any], new: dict[str, Any]) -> dict[str, dict[str, Any]]:
    """Return ``{key: {"old": ..., "new": ...}}`` for the top-level keys that differ. A missing value is None."""
    keys = sorted(set(old) | set(new))
    return {key: {"old": old.get(key), "new": new.get(key)} for key in keys if old.get(key) != new.get(key)}


def needs_restart(changes: dict[str, dict[str, Any]]) -> list[str]:
    """
    Return the keys of a `difference` that take effect only after a restart of the engine.

    This includes all removed keys: a reload does not reset them (measured on 20.10).
    """
    stores = {_image_store_feature(features) for features in changes.get("features", {}).values()}
    return sorted(
        key
        for key, change in changes.items()
        if key not in RELOADABLE or change["new"] is None or (key == "features" and len(stores) > 1)
    )


def image_store(
    managed: dict[str, Any], current: dict[str, Any], previous: dict[str, Any], used: bool
) -> dict[str, Any]:
    """
    Return the managed settings, with the containerd image store disabled if images must follow the data root.

    Since Docker 29 a new installation keeps images in containerd's root, which data-root does not move
    (docs.docker.com/engine/daemon). The feature is left alone if the site or the file selects an image store, or if
    containerd already holds images: the engine would no longer find them.

    :param managed: the site's settings
    :param current: the present content of daemon.json
    :param previous: the managed settings of the last run
    :param used: whether containerd's root contains images
    """
    features = managed.get("features", {})
    # If `features` is not a mapping, leave it for dockerd to reject.
    chosen = "storage-driver" in {**current, **managed} or not isinstance(features, dict) or IMAGE_STORE in features
    added = _image_store_feature(previous.get("features")) is False
    if (
        "data-root" not in managed
        or chosen
        or (not added and (used or _image_store_feature(current.get("features")) is not None))
    ):
        return managed
    return {**managed, "features": {**features, IMAGE_STORE: False}}


def _image_store_feature(features: object) -> object:
    return features.get(IMAGE_STORE) if isinstance(features, dict) else None


def validate(settings: dict[str, Any], dockerd: str, flags: Sequence[str] = ()) -> None:
    """
    Validate settings with dockerd.

    :param dockerd: path of the executable
    :param flags: the unit's flags; a setting that is in both the flags and the file is an error
    :raises ConfigError: with dockerd's message
    """
    # Use a memfd: the settings may contain credentials, and an older dockerd reads them as another user.
    handle = os.memfd_create("daemon.json")
    try:
        with open(handle, "w", encoding="utf-8", closefd=False) as file:
            json.dump(settings, file)
        command = [dockerd, *flags, "--config-file", f"/proc/self/fd/{handle}"]
        # --validate was added in Docker 23.
        result = process.run([*command, "--validate"], TIMEOUT, pass_fds=[handle])
        if result.returncode and "unknown flag: --validate" in result.stderr:
            # Started as `nobody`, an older dockerd parses its settings, then exits because it is not root.
            result = process.run(command, TIMEOUT, pass_fds=[handle], user=NOBODY, group=NOBODY, extra_groups=[])
            if "needs to be started with root" in result.stderr:
                return
    finally:
        os.close(handle)
    if result.aborted:
        raise ConfigError(f"cannot validate the settings: {result.error}")
    if result.returncode:
        raise ConfigError(re.sub(r"^.*with file \S+: ", "", result.error))
