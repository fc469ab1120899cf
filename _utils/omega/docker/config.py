"""Read and compare a Docker Engine's settings, and validate them with dockerd. No file of the system is written."""

from __future__ import annotations

import codecs
import json
import os
import re
import subprocess
from collections.abc import Sequence
from typing import Any, NoReturn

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
# The one feature that is not reloaded: the engine chooses its image store only when it starts
# (docs.docker.com/engine/storage/containerd).
IMAGE_STORE = "containerd-snapshotter"
NOBODY = 65534
TIMEOUT = 60


class ConfigError(Failure):
    """The settings cannot be used; the text names the file or key and the next step."""


def parse(path: str, text: str | None) -> dict[str, Any]:
    """Return the mapping that a daemon.json contains; `text` None or empty: an empty one.

    It is read as an engine reads it: a byte order mark is skipped, the last of two values with the same name counts,
    and two mappings with the same name are merged (moby daemon/config/config.go, getConflictFreeConfiguration).

    :param text: as omega.core.files.read returns it
    :raises ConfigError: no JSON, or no mapping
    """
    text = _decoded(text or "").strip()
    if not text:
        return {}
    try:
        found = json.loads(text, object_pairs_hook=_joined, parse_constant=_no_json)
    except ValueError as error:
        raise ConfigError(
            f"{path} is not valid JSON ({error}): correct it or move it away, then apply again"
        ) from error
    if not isinstance(found, dict):
        raise ConfigError(f"{path} must contain a JSON object, {{...}}: correct it or move it away, then apply again")
    return found


def _decoded(text: str) -> str:
    raw = text.encode("utf-8", "surrogateescape")
    if raw.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return raw.decode("utf-16", "replace")
    return text[1:] if text.startswith("\ufeff") else text


def _joined(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for key, value in pairs:
        both = isinstance(value, dict) and isinstance(found.get(key), dict)
        found[key] = {**found[key], **value} if both else value
    return found


def _no_json(constant: str) -> NoReturn:
    raise ValueError(f"{constant} is no number of JSON")


def difference(old: dict[str, Any], new: dict[str, Any]) -> dict[str, dict[str, Any]]:
    """Return ``{key: {"old": …, "new": …}}`` of the top-level keys that differ; a missing one is None."""
    keys = sorted(set(old) | set(new))
    return {key: {"old": old.get(key), "new": new.get(key)} for key in keys if old.get(key) != new.get(key)}


def needs_restart(changes: dict[str, dict[str, Any]]) -> list[str]:
    """Return those keys of a `difference` that an engine reads only when it starts.

    A removed key is one of them: a reload does not reset what the file no longer names (measured on 20.10).
    """
    stores = {_store(features) for features in changes.get("features", {}).values()}
    return sorted(
        key
        for key, change in changes.items()
        if key not in RELOADABLE or change["new"] is None or (key == "features" and len(stores) > 1)
    )


def image_store(ours: dict[str, Any], found: dict[str, Any], before: dict[str, Any], used: bool) -> dict[str, Any]:
    """Return the site's settings; if needed, with the feature that makes the engine keep images below its data root.

    From Docker 29 on a new installation keeps them in containerd's folder, which the data root does not move
    (docs.docker.com/engine/daemon); earlier releases do so only if `features` says so. Nothing is added where the site
    or the file names an image store, or where images are in containerd's folder already: the engine would no longer
    find them.

    :param ours: what the site wants
    :param found: what the file contains now
    :param before: what the site wanted last time, with what was added then
    :param used: whether containerd's folder contains images
    """
    features = ours.get("features", {})
    # `features` that is no mapping stays as it is: the engine refuses it.
    chosen = "storage-driver" in {**found, **ours} or not isinstance(features, dict) or IMAGE_STORE in features
    added = _store(before.get("features")) is False
    if "data-root" not in ours or chosen or (not added and (used or _store(found.get("features")) is not None)):
        return ours
    return {**ours, "features": {**features, IMAGE_STORE: False}}


def _store(features: object) -> object:
    return features.get(IMAGE_STORE) if isinstance(features, dict) else None


def validate(settings: dict[str, Any], dockerd: str, flags: Sequence[str] = ()) -> None:
    """Validate the settings with dockerd itself and the flags of its unit.

    :param dockerd: path of the program
    :param flags: list; a setting that is in both is an error
    :raises ConfigError: with dockerd's message
    """
    # A file in memory, because it may contain logins of proxies and log drivers, and because a release without
    # --validate reads it as another user.
    handle = os.memfd_create("daemon.json")
    try:
        with open(handle, "w", encoding="utf-8", closefd=False) as file:
            json.dump(settings, file)
        path = f"/proc/self/fd/{handle}"
        # --validate came with release 23.
        asked = _run([dockerd, *flags, "--validate", "--config-file", path], pass_fds=[handle])
        if asked.returncode and "unknown flag: --validate" in asked.stderr:
            asked = _older(dockerd, flags, path, handle)
    finally:
        os.close(handle)
    if asked.returncode:
        words = asked.stderr.strip().splitlines() or [f"exit code {asked.returncode}"]
        raise ConfigError(re.sub(r"^.*with file \S+: ", "", words[-1]))


def _older(dockerd: str, flags: Sequence[str], path: str, handle: int) -> subprocess.CompletedProcess[str]:
    """Start a release without --validate as another user than root: it reads its settings, then refuses to run."""

    def drop() -> None:
        os.setgroups([])
        os.setgid(NOBODY)
        os.setuid(NOBODY)

    asked = _run([dockerd, *flags, "--config-file", path], preexec_fn=drop, pass_fds=[handle])
    if "needs to be started with root" in asked.stderr:
        asked.returncode = 0
    return asked


def _run(command: list[str], **options: Any) -> subprocess.CompletedProcess[str]:
    try:
        return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False, **options)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise ConfigError(f"{command[0]} cannot judge the settings: {error}") from error
