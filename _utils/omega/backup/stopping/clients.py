"""Minimal Consul and Docker clients for the stop daemon. Standard library only, to keep its memory use low."""

from __future__ import annotations

import base64
import http.client
import json
from collections.abc import Callable
from typing import Any
from urllib.parse import quote, urlencode

from omega.core import consul_agent, local_api
from omega.core.errors import Failure
from omega.docker.engine import SOCKET

TIMEOUT = 10.0  # seconds per request


class ApiError(Failure):
    """A Consul or Docker request failed."""


class ConflictError(ApiError):
    """The object was modified after it was read. Read it again and retry."""


class ConsulKV:
    """Consul's KV store, accessed through this node's agent.

    :param url: URL of the agent
    :param token: returns the node's ACL token
    """

    def __init__(self, url: str, token: Callable[[], str]) -> None:
        self.url, self.token = url, token

    def _request(self, method: str, path: str, timeout: float, body: Any = None) -> local_api.Response:
        try:
            response = local_api.request(self.url, method, path, timeout, body, self.token())
        except ConnectionError as error:
            raise ApiError(f"no response ({error})", subject="Consul") from error
        if response.status not in (http.client.OK, http.client.NOT_FOUND):
            raise ApiError(
                f"HTTP {response.status}: {response.message}", f"see `docker logs {consul_agent.CONTAINER}`", "Consul"
            )
        return response

    def below(self, prefix: str, index: int = 0, wait: float = 0) -> tuple[int, list[dict[str, Any]]]:
        """Return (index, entries) for the keys below `prefix`. An entry has Key, Value (decoded), ModifyIndex, Session.

        :param index: index from the previous call; blocks until something has changed since then
        :param wait: maximum seconds to block; Consul adds up to 1/16 as jitter
        """
        # Consul treats `wait=0s` as its default of five minutes.
        blocking = {"index": index, "wait": f"{wait:.0f}s"} if index and wait >= 1 else {"consistent": ""}
        query = {"recurse": "", **blocking}
        path = f"/v1/kv/{quote(prefix)}?{urlencode(query)}"
        response = self._request("GET", path, wait * 17 / 16 + TIMEOUT)
        new_index = int(response.headers.get("X-Consul-Index") or 0)
        entries = response.data if response.status == http.client.OK and isinstance(response.data, list) else []
        # The index can decrease after a snapshot restore, and must then be reset
        # (developer.hashicorp.com/consul/api-docs/features/blocking).
        return (new_index if new_index >= index else 0), [{**item, "Value": _value(item)} for item in entries]

    def write(self, key: str, value: Any, index: int) -> None:
        """Write a key with compare-and-set on its ModifyIndex. An `index` of 0 requires that the key does not exist.

        :raises ConflictError: the index does not match
        """
        if self._request("PUT", f"/v1/kv/{quote(key)}?cas={index}", TIMEOUT, value).data is not True:
            raise ConflictError("was written by another manager", subject=f"key {key}")


def _value(item: dict[str, Any]) -> Any:
    return local_api.decode(base64.b64decode(item.get("Value") or b""))


class SwarmClient:
    """The swarm's services, accessed through this manager's Docker socket."""

    def __init__(self, url: str = SOCKET) -> None:
        self.url = url

    def _request(self, method: str, path: str, body: Any = None) -> Any:
        try:
            # A manager may take 20 s to report that there is no leader (see omega.swarm.api).
            response = local_api.request(self.url, method, path, 3 * TIMEOUT, body)
        except ConnectionError as error:
            raise ApiError(f"no response ({error})", subject="Docker") from error
        if response.status == http.client.OK:
            return response.data
        if "update out of sequence" in response.message or response.status == http.client.NOT_FOUND:
            raise ConflictError(response.message, subject="Docker")
        raise ApiError(f"HTTP {response.status}: {response.message}", "see `docker node ls`", "Docker")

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
            raise ConflictError("was modified concurrently", subject=f"service {service}")
        self._request("POST", f"/services/{service}/update?version={version}", change(data["Spec"]))
