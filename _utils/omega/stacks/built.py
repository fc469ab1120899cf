"""The images that `rpiomega deploy` has built for a stack, in the registry on the master."""

from __future__ import annotations

import copy
import http.client
import json
import re
import ssl
from collections.abc import Iterator
from typing import Any

from omega.apps.model import built_images
from omega.board.site import nodes as site_nodes

PORT = built_images.PORTS["pull"]
TIMEOUT = 10  # seconds
# The state `registry` writes both files.
CA_FILE = "/etc/docker/certs.d/{}/rpiomega.crt"
LOGINS = "/root/.docker/config.json"
_IMAGE = re.compile(rf"(?P<registry>[\d.]+:{PORT})/(?P<repository>[^:]+):(?P<tag>\w+)@sha256:\w+")


def with_current_registry(compose: dict[str, Any], site: dict[str, Any]) -> dict[str, Any]:
    """Return a Compose file whose built images have the master's current address."""
    compose = copy.deepcopy(compose)
    master = site_nodes.master(site)
    for service, image in _images(compose):
        if master:
            service["image"] = image[0].replace(image["registry"], f"{site_nodes.address(site, master)}:{PORT}", 1)
    return compose


def is_image_missing(compose: dict[str, Any]) -> bool:
    """Return whether the registry reports that it lacks a built image. An unreachable registry may be starting."""
    for _, image in _images(compose):
        tags = _tags(image["registry"], image["repository"])
        if tags is not None and image["tag"] not in tags:
            return True
    return False


def _images(compose: dict[str, Any]) -> Iterator[tuple[dict[str, Any], re.Match[str]]]:
    for service in compose.get("services", {}).values():
        if image := _IMAGE.fullmatch(service.get("image", "")):
            yield service, image


def _tags(registry: str, repository: str) -> list[str] | None:
    """Return a repository's tags (OCI Distribution Specification, Listing Tags); None if the request fails."""
    try:
        with open(LOGINS, encoding="utf-8") as file:
            login = json.load(file)["auths"][registry]["auth"]
        context = ssl.create_default_context(cafile=CA_FILE.format(registry))
        connection = http.client.HTTPSConnection(registry, timeout=TIMEOUT, context=context)
        try:
            connection.request("GET", f"/v2/{repository}/tags/list", headers={"Authorization": f"Basic {login}"})
            response = connection.getresponse()
            if response.status == http.client.NOT_FOUND:
                return []
            return json.load(response)["tags"] or []
        finally:
            connection.close()
    except (OSError, http.client.HTTPException, KeyError, ValueError):
        return None
