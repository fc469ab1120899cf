"""
Run scheduled jobs with the formula's current code, even if the minion started before the last update.

A job's process inherits the minion's imported modules, and the minion imports the module of every scheduled function.
After an update a job would run a mix of old and new code. Schedules therefore call only ``run``, and this module does
not import `omega`.
"""

import os
import sys


def run(function, **arguments):
    """
    Call another execution function in this job's process.

    :param function: the function's name, such as ``swarm.end_maintenance``
    :param arguments: its keyword arguments
    :return: the function's result

    CLI Example:

    .. code-block:: bash

        salt rpiomega-3 rpiomega_job.run docker_engine.prune_images days=30
    """
    keywords = {name: value for name, value in arguments.items() if not name.startswith("__pub_")}
    return __salt__[function](**keywords)


def forget():
    """
    Unload the formula's Python modules that this job has inherited from the minion. Each `state.apply` calls this
    first.

    :return: names of the unloaded modules

    CLI Example:

    .. code-block:: bash

        salt rpiomega-3 rpiomega_job.forget
    """
    folder = os.path.join(__opts__["extension_modules"], "utils", "")
    old = [name for name, module in sys.modules.items() if (getattr(module, "__file__", "") or "").startswith(folder)]
    for name in old:
        del sys.modules[name]
    return sorted(old)
