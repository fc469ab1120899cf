"""
Find the data of apps and stacks on this node. A manager asks through Salt's peer interface before it sets a data label.

Part of the module `swarm`; see swarm.py for the conventions.
"""

import contextlib

from omega.board.docker import engine as docker_engine
from omega.board.docker import local_data
from omega.cluster.swarm import minion
from omega.system import execution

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
    :return: dict: found ({label: "data" or "empty"} for the items that exist)
    :raises CommandExecutionError: the engine is unreachable

    CLI Example:

    .. code-block:: bash

        salt '*' swarm.find_data '[{label: db, volume: shop_db}, {label: photos, path: /srv/photos}]'
    """
    with _client() as client:
        return {"found": local_data.find(client, items)}
