"""Run scheduled jobs with the present code of the formula, although the minion started before its last update.

A job's process begins with the Python modules that the minion has imported. The minion imports the module of each
function in its schedule, with all that this one imports: after an update a job would run a mixture of old and new code.
So the schedule calls no function but ``run``, and this module imports nothing of the package `omega`.
"""

import os
import sys


def run(function, **arguments):
    """
    Call another execution function in this job's process.

    :param function: its name, as ``swarm.end_maintenance``
    :param arguments: what it is called with
    :return: what it returns

    CLI Example:

    .. code-block:: bash

        salt rpiomega-3 rpiomega_job.run docker_engine.prune_images days=30
    """
    keywords = {name: value for name, value in arguments.items() if not name.startswith("__pub_")}
    return __salt__[function](**keywords)


def forget():
    """
    Drop the formula's Python modules that this job got from the minion, so that it imports the present ones. Each
    `state.apply` begins with this.

    :return: names of the dropped modules

    CLI Example:

    .. code-block:: bash

        salt rpiomega-3 rpiomega_job.forget
    """
    folder = os.path.join(__opts__["extension_modules"], "utils", "")
    old = [name for name, one in sys.modules.items() if (getattr(one, "__file__", "") or "").startswith(folder)]
    for name in old:
        del sys.modules[name]
    return sorted(old)
