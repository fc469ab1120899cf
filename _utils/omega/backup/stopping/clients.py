"""Minimal Consul and Docker clients for the stop daemon. Standard library only, to keep its memory use low."""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
from collections.abc import Callable
from typing import Any
from urllib.parse import quote, urlencode, urlsplit

from omega.core import dockerd
from omega.core.errors import Failure
from omega.docker.engine import SOCKET

TIMEOUT = 10.0  # seconds per request


class ApiError(Failure):
    """A Consul or Docker request failed."""


class ConflictError(ApiError):
    """The object was modified after it was read. Read it again and retry."""


def _call(
    connection: http.client.HTTPConnection, peer: str, method: str, path: str, body: Any = None, token: str = ""
) -> tuple[int, Any, http.client.HTTPMessage]:
    """Send a request and return (status, decoded body, headers).

    :raises ApiError: there was no response
    """
    headers = {"Content-Type": "application/json", **({"X-Consul-Token": token} if token else {})}
    with contextlib.closing(connection):
        try:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read()
            return response.status, _decode(text), response.headers
        except (OSError, http.client.HTTPException) as error:
            raise ApiError(f"no response ({error or type(error).__name__})", subject=peer) from error


def _decode(text: bytes) -> Any:
    try:
        return json.loads(text or b"null")
    except (ValueError, RecursionError):  # untrusted input may be nested arbitrarily deep
        return text.decode("utf-8", "replace").strip()


class ConsulKV:
    """Consul's KV store, accessed through this node's agent.

    :param url: URL of the agent
    :param token: returns the node's ACL token
    """

    def __init__(self, url: str, token: Callable[[], str]) -> None:
        parts = urlsplit(url)
        self.host, self.port, self.token = parts.hostname or "127.0.0.1", parts.port or 8500, token

    def _request(
        self, method: str, path: str, timeout: float, body: Any = None
    ) -> tuple[int, Any, http.client.HTTPMessage]:
        connection = http.client.HTTPConnection(self.host, self.port, timeout=timeout)
        status, data, headers = _call(connection, "Consul", method, path, body, self.token())
        if status not in (http.client.OK, http.client.NOT_FOUND):
            raise ApiError(f"HTTP {status}: {data}", "see `docker logs rpiomega-consul`", "Consul")
        return status, data, headers

    def below(self, prefix: str, index: int = 0, wait: float = 0) -> tuple[int, list[dict[str, Any]]]:
        """Return (index, entries) for the keys below `prefix`. An entry has Key, Value (decoded), ModifyIndex, Session.

        :param index: index from the previous call; blocks until something has changed since then
        :param wait: maximum seconds to block; Consul adds up to 1/16 as jitter
        """
        # Consul treats `wait=0s` as its default of five minutes.
        blocking = {"index": index, "wait": f"{wait:.0f}s"} if index and wait >= 1 else {"consistent": ""}
        query = {"recurse": "", **blocking}
        path = f"/v1/kv/{quote(prefix)}?{urlencode(query)}"
        status, data, headers = self._request("GET", path, wait * 17 / 16 + TIMEOUT)
        new_index = int(headers.get("X-Consul-Index") or 0)
        entries = data if status == http.client.OK and isinstance(data, list) else []
        # The index can decrease after a snapshot restore, and must then be reset
        # (developer.hashicorp.com/consul/api-docs/features/blocking).
        return (new_index if new_index >= index else 0), [{**item, "Value": _value(item)} for item in entries]

    def write(self, key: str, value: Any, index: int) -> None:
        """Write a key with compare-and-set on its ModifyIndex. An `index` of 0 requires that the key does not exist.

        :raises ConflictError: the index does not match
        """
        if self._request("PUT", f"/v1/kv/{quote(key)}?cas={index}", TIMEOUT, value)[1] is not True:
            raise ConflictError("was written by another manager", subject=f"key {key}")


def _value(item: dict[str, Any]) -> Any:
    return _decode(base64.b64decode(item.get("Value") or b""))


class SwarmClient:
    """The swarm's services, accessed through this manager's Docker socket."""

    def __init__(self, url: str = SOCKET) -> None:
        self.path = url.partition("://")[2]

    def _request(self, method: str, path: str, body: Any = None) -> Any:
        # A manager may take 20 s to report that there is no leader (see omega.swarm.api).
        connection = dockerd.Connection(self.path, 3 * TIMEOUT)
        status, data, _ = _call(connection, "Docker", method, path, body)
        if status == http.client.OK:
            return data
        message = data.get("message") if isinstance(data, dict) else data
        if "update out of sequence" in str(message) or status == http.client.NOT_FOUND:
            raise ConflictError(str(message), subject="Docker")
        raise ApiError(f"HTTP {status}: {message}", "see `docker node ls`", "Docker")

    def listed(self, kind: str, **filters: str) -> list[dict[str, Any]]:
        """List the swarm's `services`, `tasks` or `nodes`."""
        query = urlencode({"filters": json.dumps({key: [value] for key, value in filters.items()})})
        return list(self._request("GET", f"/{kind}?{query}") or [])

    def update(self, service: str, version: int, change: Callable[[dict[str, Any]], dict[str, Any]]) -> None:
        """Update a service's spec by applying `change` to it.

        :param version: the service version that the decision was based on
        :raises ConflictError: the service has a different version or no longer exists
        """
        data = self._request("GET", f"/services/{service}")
        if data["Version"]["Index"] != version:
            raise ConflictError("was changed by somebody else", subject="was modified concurrently")
        self._request("POST", f"/services/{service}/update?version={version}", change(data["Spec"]))
