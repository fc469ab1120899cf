"""Read and write the `Record` of each replicated app in Consul. Only managers may write them."""

from __future__ import annotations

import base64
import contextlib
from dataclasses import asdict
from typing import Any

from omega.apps.run.replicas import UPGRADE_HINT, ReplicationError
from omega.replication.protocol import Record
from omega.system import consul_agent, formats, local_api, schema

PREFIX = "rpiomega/replicas/"  # omega.cluster.consul.policies.REPLICAS
TIMEOUT = 4.0  # seconds
# The defaults of these would mean that replication was switched off, which deletes the copies.
_REQUIRED = schema.Keys({"epoch": int, "primary": str, "standby": str})


def read(app: str) -> Record:
    """
    Return an app's record; an empty one if it has none. Raise ReplicationError.

    In the default mode, a deposed leader may answer with old data (developer.hashicorp.com/consul/api-docs/features/
    consistency).
    """
    entries = _request("GET", f"{app}?consistent").data
    return _decode(entries[0]) if entries else Record()


def read_all() -> dict[str, Record]:
    """Return the readable records by app. Raise ReplicationError."""
    found = {}
    for entry in _request("GET", "?recurse&consistent").data or []:
        with contextlib.suppress(ReplicationError):
            found[entry["Key"].removeprefix(PREFIX)] = _decode(entry)
    return found


def _decode(entry: dict[str, Any]) -> Record:
    try:
        value = formats.REPLICA.loads(base64.b64decode(entry["Value"]), f"Consul's key {entry['Key']}")
        _REQUIRED(value, "record")
        record: Record = schema.decode(Record, {**value, "index": entry["ModifyIndex"]}, "record", strict=False)
    except formats.NewerFormat as error:
        raise ReplicationError("consul", error.message, UPGRADE_HINT) from None
    except (TypeError, ValueError) as error:
        cause = f"Consul's key {entry['Key']} is unreadable ({error})"
        raise ReplicationError("consul", cause, UPGRADE_HINT) from None
    return record


def write(app: str, record: Record) -> None:
    """Write a record unless the key has changed since `record.index`. Only the next `read` shows the outcome."""
    value = {key: item for key, item in asdict(record).items() if key != "index"}
    _request("PUT", f"{app}?cas={record.index}", formats.REPLICA.stamp(value))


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
