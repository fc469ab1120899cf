"""Turns an image that no public registry has into a build context, from which any Docker builds it again."""

from __future__ import annotations

import contextlib
import json
import os
import re
import tempfile
from collections.abc import Iterator
from typing import Any

from omega.apps.run import docker_api
from omega.system import files, process
from omega.system.errors import Failure

EXPORT_TIMEOUT = 3600  # seconds
_HEALTH_TIMES = {"Interval": "interval", "Timeout": "timeout", "StartPeriod": "start-period"}


@contextlib.contextmanager
def build_context(image: str) -> Iterator[str]:
    """Yield a temporary directory with a Dockerfile and the image's files. Raise Failure."""
    found = docker_api.image(image)
    if not found:
        raise Failure(f"this node does not have the image {image}", "start the app once")
    with tempfile.TemporaryDirectory(prefix="rpiomega-export-", dir="/var/tmp") as scratch:
        context = f"{scratch}/context"
        archive = f"{context}/rootfs.tar"
        os.mkdir(context)
        files.write(f"{context}/Dockerfile", dockerfile(found["Config"] or {}))
        container = docker_api.engine("POST", "/containers/create", {"Image": found["Id"], "Cmd": ["never-started"]})
        try:
            result = process.run(["docker", "export", "--output", archive, container["Id"]], EXPORT_TIMEOUT)
        finally:
            docker_api.engine("DELETE", f"/containers/{container['Id']}?v=true")
        if result.returncode:
            raise Failure(f"cannot save the image {image}: {result.error}", "see `df -h /var/tmp`")
        os.chmod(archive, 0o644)  # the owner of the exported folder builds it
        os.chmod(context, 0o755)
        yield context


def dockerfile(config: dict[str, Any]) -> str:
    """Return a Dockerfile for rootfs.tar and an image's `Config` of the Engine API. Raise Failure."""
    lines = ["FROM scratch", "ADD rootfs.tar /"]
    for entry in config.get("Env") or []:
        name, _, value = entry.partition("=")
        lines.append(f"ENV {name}={_quoted(value)}")
    for instruction, key in (("WORKDIR", "WorkingDir"), ("USER", "User"), ("STOPSIGNAL", "StopSignal")):
        if config.get(key):
            lines.append(f"{instruction} {config[key]}")
    lines += [f"EXPOSE {port}" for port in config.get("ExposedPorts") or {}]
    for instruction, key in (("SHELL", "Shell"), ("ENTRYPOINT", "Entrypoint"), ("CMD", "Cmd")):
        if config.get(key):
            lines.append(f"{instruction} {json.dumps(config[key])}")
    lines += _health_check(config.get("Healthcheck") or {})
    if any("\n" in line for line in lines):
        raise Failure("a setting of the image has a line break", "move that setting to the Compose file, and deploy")
    return "\n".join(lines) + "\n"


def _health_check(check: dict[str, Any]) -> list[str]:
    kind, *command = check.get("Test") or ["NONE"]
    if kind == "NONE":
        return []
    options = [f"--{option}={check[key]}ns" for key, option in _HEALTH_TIMES.items() if check.get(key)]
    if check.get("Retries"):
        options.append(f"--retries={check['Retries']}")
    text = command[0] if kind == "CMD-SHELL" else json.dumps(command)
    return [" ".join(["HEALTHCHECK", *options, "CMD", text])]


def _quoted(value: str) -> str:
    escaped = re.sub(r'([\\"$])', r"\\\1", value)
    return f'"{escaped}"'
