"""Read and write the `Record` of each replicated app in Consul. Only managers may write them."""

from __future__ import annotations

import base64
import json
from dataclasses import asdict

from omega.apps.replicas import ReplicationError
from omega.core import consul_agent, local_api
from omega.replication.protocol import Record

PREFIX = "rpiomega/replicas/"  # omega.consul.policies.REPLICAS
TIMEOUT = 4.0  # seconds


def read() -> dict[str, Record]:
    """
    Return the records by app. Raise ReplicationError.

    In the default mode, a deposed leader may answer with old data (developer.hashicorp.com/consul/api-docs/features/
    consistency).
    """
    entries = _request("GET", "?recurse&consistent").data or []
    values = {entry["Key"]: json.loads(base64.b64decode(entry["Value"])) for entry in entries}
    return {
        entry["Key"].removeprefix(PREFIX): Record(**values[entry["Key"]], index=entry["ModifyIndex"])
        for entry in entries
    }


def write(app: str, record: Record) -> None:
    """Write a record unless the key has changed since `record.index`. Only the next `read` shows the outcome."""
    value = {key: item for key, item in asdict(record).items() if key != "index"}
    _request("PUT", f"{app}?cas={record.index}", value)


def _request(method: str, path: str, body: object = None) -> local_api.Response:
    try:
        response = local_api.request(
            consul_agent.URL, method, f"/v1/kv/{PREFIX}{path}", TIMEOUT, body, consul_agent.own_token()
        )
    except ConnectionError as error:
        raise ReplicationError("consul", f"Consul does not respond: {error}", "rpiomega status") from None
    if response.status not in (200, 404):
        raise ReplicationError("consul", f"Consul: {response.message}", "rpiomega status")
    return response
