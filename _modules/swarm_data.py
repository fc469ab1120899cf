"""
Find and create the data of services on this node. A manager calls these functions through Salt's peer interface when it
deploys a stack.

Part of the module `swarm`; see swarm.py for the conventions.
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
    Report which of the given volumes and paths exist on this node. Changes nothing.

    :param items: list of dicts, each with `label` (its key in the result), and `volume` or `path`
    :return: dict: found ({label: "data" or "empty"} for the items that exist), free (bytes on Docker's disk)
    :raises CommandExecutionError: the engine is unreachable

    CLI Example:

    .. code-block:: bash

        salt '*' swarm.find_data '[{label: db, volume: shop_db}, {label: photos, path: /srv/photos}]'
    """
    with _client() as client:
        return local_data.find(client, items)


@execution.errors_of_node
def create_data(items):
    """
    Create missing bind mount directories, and move a service's anonymous volume into a named volume.

    :param items: as for `find_data`; in an item with `volume`, `service` and `target` identify the anonymous volume
    :return: the items' labels
    :raises CommandExecutionError: a directory cannot be created; the engine is unreachable

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 swarm.create_data '[{label: photos, path: /srv/photos}]'
    """
    with _client() as client:
        return local_data.create(client, items)
