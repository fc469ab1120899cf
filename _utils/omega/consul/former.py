"""
Removes the data of a node that was a Consul server before: a copy of the Raft log, with every token of the cluster.

A client never reads it, and root on a worker must not get the other nodes' tokens from it.
"""

from __future__ import annotations

import os
import shutil
from typing import TYPE_CHECKING

from omega.consul import retire, servers
from omega.core import files

if TYPE_CHECKING:
    from omega.consul.client import Client

RAFT = "raft"  # in Consul's data folder; nothing else there is a server's alone


def data(data_dir: str, config_dir: str) -> str:
    """Return the folder that a former server has left, "" where there is none or the node is to be a server.

    :param data_dir: Consul's data folder on the host
    :param config_dir: the folder of the agent's configuration
    """
    folder = os.path.join(data_dir, RAFT)
    text = files.read(os.path.join(config_dir, "consul.json"))
    return folder if text and not retire.is_server(text) and os.path.isdir(folder) else ""


def remove(folder: str, client: Client) -> str:
    """Remove the folder that `data` returned; return why it was kept, "" if it was removed.

    :param client: of the local agent
    :raises omega.consul.client.ConsulError: the agent does not answer
    :raises OSError: the folder cannot be removed
    """
    if servers.is_server(client):
        return "the agent still runs as a server"
    if not client.leader():
        return "Consul has no leader, and this may be the last copy of its data"
    shutil.rmtree(folder)
    return ""
