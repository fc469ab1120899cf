"""Calls of Consul and the engine for the managers' program. Standard library only, to save memory: it always runs."""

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

PATIENCE = 10.0  # seconds for an answer


class TalkError(Failure):
    """Consul or the engine refused or did not answer."""


class ChangedError(TalkError):
    """Somebody else has changed it since it was read: look again."""


def _call(
    connection: http.client.HTTPConnection, who: str, method: str, path: str, body: Any = None, token: str = ""
) -> tuple[int, Any, http.client.HTTPMessage]:
    """Return (status, decoded body, headers).

    :raises TalkError: no answer, or one that is no JSON
    """
    headers = {"Content-Type": "application/json", **({"X-Consul-Token": token} if token else {})}
    with contextlib.closing(connection):
        try:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            answer = connection.getresponse()
            text = answer.read()
            return answer.status, _decoded(text), answer.headers
        except (OSError, http.client.HTTPException) as error:
            raise TalkError(f"no answer ({error or type(error).__name__})", subject=who) from error


def _decoded(text: bytes) -> Any:
    try:
        return json.loads(text or b"null")
    except (ValueError, RecursionError):  # a node may write anything, also a thousand brackets
        return text.decode("utf-8", "replace").strip()


class Keys:
    """Keys of Consul, through this node's agent.

    :param url: of the agent
    :param token: returns the node's token
    """

    def __init__(self, url: str, token: Callable[[], str]) -> None:
        parts = urlsplit(url)
        self.host, self.port, self.token = parts.hostname or "127.0.0.1", parts.port or 8500, token

    def _ask(
        self, method: str, path: str, patience: float, body: Any = None
    ) -> tuple[int, Any, http.client.HTTPMessage]:
        connection = http.client.HTTPConnection(self.host, self.port, timeout=patience)
        status, found, headers = _call(connection, "Consul", method, path, body, self.token())
        if status not in (http.client.OK, http.client.NOT_FOUND):
            raise TalkError(f"HTTP {status}: {found}", "see `docker logs rpiomega-consul`", "Consul")
        return status, found, headers

    def below(self, prefix: str, index: int = 0, wait: float = 0) -> tuple[int, list[dict[str, Any]]]:
        """Return (index, entries) of the keys below `prefix`, each with Key, Value (decoded), ModifyIndex and Session.

        :param index: of the call before: wait until something has changed since
        :param wait: seconds that this may take at most; Consul adds a sixteenth
        """
        # `wait=0s` would be Consul's default, five minutes.
        waiting = {"index": index, "wait": f"{wait:.0f}s"} if index and wait >= 1 else {"consistent": ""}
        query = {"recurse": "", **waiting}
        path = f"/v1/kv/{quote(prefix)}?{urlencode(query)}"
        status, found, headers = self._ask("GET", path, wait * 17 / 16 + PATIENCE)
        now = int(headers.get("X-Consul-Index") or 0)
        entries = found if status == http.client.OK and isinstance(found, list) else []
        # It can go back after a restore of Consul: begin again (developer.hashicorp.com/consul/api-docs/features/
        # blocking).
        return (now if now >= index else 0), [{**item, "Value": _value(item)} for item in entries]

    def write(self, key: str, value: Any, index: int) -> None:
        """Write a key if its ModifyIndex is `index` (0: there is none).

        :raises ChangedError: it is another
        """
        if self._ask("PUT", f"/v1/kv/{quote(key)}?cas={index}", PATIENCE, value)[1] is not True:
            raise ChangedError("was written by another manager", subject=f"key {key}")


def _value(item: dict[str, Any]) -> Any:
    return _decoded(base64.b64decode(item.get("Value") or b""))


class Swarm:
    """The swarm's services, through this manager's engine."""

    def __init__(self, url: str = SOCKET) -> None:
        self.path = url.partition("://")[2]

    def _ask(self, method: str, path: str, body: Any = None) -> Any:
        # A manager without a leader may take 20 s to say so (omega.swarm.api).
        connection = dockerd.Connection(self.path, 3 * PATIENCE)
        status, found, _ = _call(connection, "the engine", method, path, body)
        if status == http.client.OK:
            return found
        said = found.get("message") if isinstance(found, dict) else found
        if "update out of sequence" in str(said) or status == http.client.NOT_FOUND:
            raise ChangedError(str(said), subject="the engine")
        raise TalkError(f"HTTP {status}: {said}", "see `docker node ls`", "the engine")

    def listed(self, kind: str, **filters: str) -> list[dict[str, Any]]:
        """Return the engine's `services`, `tasks` or `nodes`."""
        query = urlencode({"filters": json.dumps({key: [value] for key, value in filters.items()})})
        return list(self._ask("GET", f"/{kind}?{query}") or [])

    def update(self, service: str, version: int, change: Callable[[dict[str, Any]], dict[str, Any]]) -> None:
        """Change the spec of a service.

        :param version: that the decision was made from
        :raises ChangedError: the service has another by now, or is gone
        """
        found = self._ask("GET", f"/services/{service}")
        if found["Version"]["Index"] != version:
            raise ChangedError("was changed by somebody else", subject=f"service {found['Spec']['Name']}")
        self._ask("POST", f"/services/{service}/update?version={version}", change(found["Spec"]))
