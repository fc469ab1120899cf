"""
Pull an image and report its progress. Standard library only.

Without a terminal `docker pull` prints no sizes, so this module reads the Engine API's stream of JSON messages
(``POST /images/create``; their format is in moby's pkg/jsonmessage).
"""

from __future__ import annotations

import contextlib
import contextvars
import http.client
import json
import socket
import time
from collections.abc import Callable, Iterable
from concurrent import futures
from typing import Any
from urllib.parse import urlencode

from omega.apps.model import image_names
from omega.system import dockerd, job, local_api

REPORT_INTERVAL = 5.0  # seconds
CONNECT_TIMEOUT = 120.0  # seconds
CANCEL_INTERVAL = 0.5  # seconds between two chances to cancel a pull
Report = Callable[[str], object]


class _Layers:
    """The layers of a pull that the engine does not have yet."""

    def __init__(self) -> None:
        self._sizes: dict[str, int] = {}  # bytes; unknown until the layer's download starts
        self._received: dict[str, int] = {}
        self._unpacked: set[str] = set()

    def update(self, message: dict[str, Any]) -> None:
        layer = message.get("id", "")
        status = message.get("status")
        if status == "Pulling fs layer":
            self._received.setdefault(layer, 0)
        elif status == "Downloading":
            counts = message.get("progressDetail") or {}
            self._received[layer] = counts.get("current", 0)
            self._sizes[layer] = counts.get("total", 0)
        elif status == "Download complete" and self._sizes.get(layer):
            self._received[layer] = self._sizes[layer]
        elif status == "Pull complete" and layer in self._received:
            self._unpacked.add(layer)

    def __str__(self) -> str:
        megabytes = sum(self._received.values()) / 1e6
        return f"{megabytes:.1f} MB downloaded, {len(self._unpacked)} of {len(self._received)} layers unpacked"


def follow(reference: str, messages: Iterable[dict[str, Any]]) -> str:
    """
    Read the messages of a pull to their end, and report once in REPORT_INTERVAL; return the engine's error, or "".

    :param messages: such as those of the Docker SDK's ``api.pull(stream=True, decode=True)``
    """
    layers = _Layers()
    reported_at = time.monotonic()
    for message in messages:
        if "errorDetail" in message:
            return str(message["errorDetail"]["message"])
        layers.update(message)
        if time.monotonic() - reported_at >= REPORT_INTERVAL:
            job.waiting(f"pulling {reference.partition('@')[0]}: {layers}")
            reported_at = time.monotonic()
    return ""


def pull(
    reference: str,
    platform: str = "",
    headers: dict[str, str] | None = None,
    sleep: Callable[[float], object] = time.sleep,
) -> str:
    """
    Pull an image on this node, for as long as it takes; return the error, or "".

    :param platform: such as ``linux/arm64``; by default the node's
    :param headers: ``X-Registry-Auth`` for a private image
    :param sleep: called regularly with 0; may raise to cancel the pull
    """
    repository, tag = image_names.split_tag(reference)
    digest = reference.partition("@")[2]
    query = {"fromImage": repository, "tag": digest or tag, "platform": platform}
    connection = local_api.UnixConnection(dockerd.SOCKET, CONNECT_TIMEOUT)
    try:
        with contextlib.closing(connection), futures.ThreadPoolExecutor(1) as reader:
            connection.request("POST", f"/images/create?{urlencode(query)}", headers=headers or {})
            channel = connection.sock
            channel.settimeout(None)
            result = reader.submit(contextvars.copy_context().run, _read_response, connection, reference)
            try:
                while not futures.wait([result], CANCEL_INTERVAL).done:
                    sleep(0)
            finally:
                with contextlib.suppress(OSError):
                    channel.shutdown(socket.SHUT_RDWR)  # ends the engine's pull, and the reader
            return result.result()
    except (OSError, http.client.HTTPException, ValueError) as error:
        return f"Docker does not respond: {error}"


def _read_response(connection: http.client.HTTPConnection, reference: str) -> str:
    response = connection.getresponse()
    if response.status != http.client.OK:
        return str(json.load(response)["message"])
    return follow(reference, map(json.loads, response))
