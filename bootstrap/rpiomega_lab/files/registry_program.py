"""Runs in the registry's container: pushes stand-ins for the image of a program, from the binary /lab/PROGRAM.

The arguments are PROGRAM and the names of the images. Each gets another digest, as a release would.
"""

from __future__ import annotations

import sys
from typing import Any

import registry_images as images

# As in the official images' Dockerfiles: the folders that they create, and their settings.
PROGRAMS: dict[str, tuple[str, dict[str, Any]]] = {
    "traefik": ("", {"Cmd": ["traefik"], "ExposedPorts": {"80/tcp": {}}}),
    "consul": (
        "install -d -o 100 -g 1000 $out/consul $out/consul/data $out/consul/config",
        {"Entrypoint": ["consul"], "Cmd": ["agent", "-dev", "-client", "0.0.0.0"], "Volumes": {"/consul/data": {}}},
    ),
}

if __name__ == "__main__":
    program = sys.argv[1]
    folders, settings = PROGRAMS[program]
    recipe = f"install -m 755 /lab/{program} $out/usr/local/bin/ && libraries /lab/{program}\n{folders}"
    layers = [images.layer(images.BASE), images.layer(recipe)]
    for name in sys.argv[2:]:
        images.push(name, layers, {**settings, "Env": [images.PATH]})
