"""Maintain this node's Docker Engine."""

from omega.apps.images import unused
from omega.system import execution


def __virtual__():
    return "docker_engine"


@execution.errors
def prune_images(days=30, test=False):
    """
    Remove images that no container on this node has used for some days.

    Images that cannot be pulled again are kept. The minion's schedule calls this function twice a day.

    :param days: days without use after which an image is removed; 0 removes all unused images
    :param test: only report what would be removed
    :return: dict: removed (names), mb (their size), kept ({name: reason}), unused (number of unused images that are too
        recent)
    :raises CommandExecutionError: the engine is unreachable

    CLI Example:

    .. code-block:: bash

        salt rpiomega-3 docker_engine.prune_images days=0 test=True
    """
    return unused.prune(days, test)
