"""Repair dpkg after an interrupted installation."""

import os

from omega.system import apt, files


def __virtual__():
    return os.path.isdir("/var/lib/dpkg") or (False, "dpkg: this system has no dpkg")


@files.disk_errors_returned
def configured(name):
    """
    Finish an interrupted dpkg run. Until then every ``pkg`` state fails, and a package may lack some of its files.

    :param name: a label; not used
    :return: a state result; on failure the comment names the package that cannot be configured

    .. code-block:: yaml

        packages.dpkg:
          dpkg.configured: []
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": "dpkg was not interrupted"}
    if not apt.interrupted():
        return ret
    if __opts__["test"] and apt.in_use():
        return {**ret, "comment": "another dpkg is running (`pgrep -a dpkg`, `pgrep -a apt`): would wait for it"}
    changes = {"dpkg": {"old": "interrupted", "new": "configured"}}
    if __opts__["test"]:
        return {
            **ret,
            "result": None,
            "changes": changes,
            "comment": "dpkg was interrupted: would run `dpkg --configure -a`",
        }
    try:
        if not apt.repair():
            return {**ret, "comment": "another dpkg was running and has finished"}
    except apt.AptError as error:
        return {**ret, "result": False, "comment": f"{__opts__['id']}: {error}"}
    return {**ret, "changes": changes, "comment": "finished the interrupted dpkg run"}
