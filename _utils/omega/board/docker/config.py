"""Parse and compare the Docker Engine's settings, and have the engine validate them."""

from __future__ import annotations

import json
import os
import re
import tempfile
from collections.abc import Sequence
from typing import Any

from omega.system import process
from omega.system.errors import Failure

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
PROBE_IMAGE = "rpiomega-log-probe"
EMPTY_TAR = "\0" * 1024
NOBODY = 65534
TIMEOUT = 60


class ConfigError(Failure):
    """The engine's settings are invalid or cannot be applied."""


def parse(path: str, text: str | None) -> dict[str, Any]:
    """
    Parse a daemon.json. A missing or empty file gives an empty mapping.

    :param text: the result of `omega.system.files.read`
    :raises ConfigError: the content is not a JSON object
    """
    text = (text or "").removeprefix("\ufeff").strip()  # dockerd skips a byte order mark too
    if not text:
        return {}
    try:
        settings = json.loads(text)
    except ValueError as error:
        raise ConfigError(
            f"{path} is not valid JSON ({error}): correct it or move it away, then apply again"
        ) from error
    if not isinstance(settings, dict):
        raise ConfigError(f"{path} must contain a JSON object, {{...}}: correct it or move it away, then apply again")
    return settings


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


def is_reload_safe(settings: dict[str, Any], program: str) -> bool:
    """
    Return whether the engine `program` can reload these settings without damage.

    After a reload, engines 27 and 28 report each address pool as "invalid Prefix", and every request of a newer client
    for /info fails (measured on 28.5; moby#52728).
    """
    if "default-address-pools" not in settings:
        return True
    version = process.run([program, "--version"], TIMEOUT).stdout
    return not version.startswith(("Docker version 27.", "Docker version 28."))


def _image_store_feature(features: object) -> object:
    return features.get(IMAGE_STORE) if isinstance(features, dict) else None


def validation_error(settings: dict[str, Any], dockerd: str, flags: Sequence[str]) -> str | None:
    """
    Return dockerd's message if it rejects the settings, otherwise None.

    :param dockerd: path of the executable
    :param flags: the unit's flags; a setting that is in both the flags and the file is an error
    :raises ConfigError: dockerd cannot be run
    """
    # A file without a name, in memory: the settings may contain credentials. An older dockerd reads it as another user.
    with tempfile.TemporaryFile("w", encoding="utf-8", dir="/dev/shm") as file:
        json.dump(settings, file)
        file.flush()
        handle = file.fileno()
        os.fchmod(handle, 0o444)
        command = [dockerd, *flags, "--config-file", f"/proc/self/fd/{handle}"]
        # --validate was added in Docker 23.
        result = process.run([*command, "--validate"], TIMEOUT, pass_fds=[handle])
        if result.returncode and "unknown flag: --validate" in result.stderr:
            # Started as `nobody`, an older dockerd parses its settings, then exits because it is not root.
            result = process.run(command, TIMEOUT, pass_fds=[handle], user=NOBODY, group=NOBODY, extra_groups=[])
            if "needs to be started with root" in result.stderr:
                return None
    if result.aborted:
        raise ConfigError(f"cannot validate the settings: {result.error}")
    return re.sub(r"^.*with file \S+: ", "", result.error) if result.returncode else None


def logging_error(base_url: str) -> str | None:
    """
    Return an error message if the running engine's log settings keep containers from starting, otherwise None.

    With `max-size: 10x`, for example, the engine starts but every new container fails, including Consul's. The probe is
    a container from an empty image. It always fails, but the engine initialises the log driver before it looks for the
    command (moby daemon/start.go, container/container.go InitializeStdio).
    """
    docker = ["docker", "--host", base_url]
    imported = process.run([*docker, "import", "-", PROBE_IMAGE], TIMEOUT, EMPTY_TAR)
    if imported.returncode:
        return f"the log settings cannot be tested: {imported.error}"
    result = process.run([*docker, "run", "--rm", "--network", "none", PROBE_IMAGE, "/none"], TIMEOUT)
    process.run([*docker, "rmi", "--force", PROBE_IMAGE], TIMEOUT)
    if result.returncode == process.TIMED_OUT:
        return f"the log settings cannot be tested: {result.error}"
    error = re.search(r".*\blogg(ing|er)\b.*", result.stderr)
    return f"no container starts with this log-driver and log-opts: {error[0]}" if error else None
