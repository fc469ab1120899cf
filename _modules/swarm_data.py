"""
The data of services on this node. Managers call these functions through Salt's peer interface when they deploy a stack.

Part of the module `swarm`, with the rules of swarm.py: errors are CommandExecutionError with the next step.
"""

import contextlib

from omega.core import execution
from omega.docker import engine as docker_engine
from omega.docker import local_data
from omega.swarm import minion

__virtualname__ = "swarm"


def __virtual__():
    return __virtualname__


def _client():
    return contextlib.closing(docker_engine.connect(minion.url(__opts__, __pillar__)))


@execution.errors_of_node
def find_data(items):
    """
    Return which of some volumes and paths this node has. Changes nothing.

    :param items: list of dicts, each with `label` (any name for the answer), and `volume` or `path`
    :return: dict: found ({label: "data" or "empty"} of those that exist), free (bytes on the engine's disk)
    :raises CommandExecutionError: no engine answers

    CLI Example:

    .. code-block:: bash

        salt '*' swarm.find_data '[{label: db, volume: shop_db}, {label: photos, path: /srv/photos}]'
    """
    with _client() as client:
        return local_data.find(client, items)


@execution.errors_of_node
def create_data(items):
    """
    Create the missing folders of bind mounts, and move a service's anonymous volume into a named one.

    :param items: as for `find_data`; with `volume`, `service` and `target` name the anonymous volume
    :return: list of the items' labels
    :raises CommandExecutionError: a folder cannot be created; no engine answers

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 swarm.create_data '[{label: photos, path: /srv/photos}]'
    """
    with _client() as client:
        return local_data.create(client, items)
