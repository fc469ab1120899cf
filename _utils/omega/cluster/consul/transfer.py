"""Transfer the key/value store to a rebuilt Consul cluster. A snapshot would also restore the revoked ACL tokens."""

from __future__ import annotations

import base64
import json
import logging
import os
from collections.abc import Callable

from omega.cluster.consul.client import Client, ConsulError
from omega.system import files, layout

FILE = os.path.basename(layout.CONSUL_EXPORT)  # in the master's Consul secrets, from the export until the import
log = logging.getLogger(__name__)


def export_keys(connect: Callable[[], Client], folder: str) -> None:
    """
    Save all keys to FILE in `folder`. An export that has not been imported yet is kept: its cluster may be gone.

    :param connect: returns a client with the management token, which may be gone too
    """
    path = os.path.join(folder, FILE)
    if os.path.exists(path):
        return
    client = connect()
    client.wait_ready()
    query = [("recurse", "1"), ("consistent", "1")]
    items = client.clone(timeout=60).request("get", "/v1/kv/", query, action="exporting the keys", accept=(200, 404))[1]
    files.write(path, json.dumps(items or []), 0o600, folder)


def import_keys(client: Client, folder: str) -> None:
    """Create the keys of an export that Consul lacks, without their locks, and delete the export, if there is any."""
    path = os.path.join(folder, FILE)
    text = files.read(path)
    if text is None:
        return
    for item in json.loads(text):
        try:
            client.put_cas(item["Key"], base64.b64decode(item["Value"] or ""), 0, item["Flags"])
        except ConsulError as error:
            if error.kind != "bad_request":
                raise
            # Any node can store a key such as `service/../a` in a transaction. It must not block the new cluster.
            log.warning("The key %r is not copied to the new Consul: %s", item["Key"], error)
    files.remove(path)
