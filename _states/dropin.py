"""Verify that the settings of a drop-in file are in effect."""

import os

from omega.system import dropin
from omega.system.errors import Failure


def in_force(name):
    """
    Check that no other file overrides a drop-in. This state never changes anything.

    :param name: path of a drop-in for journald, timesyncd, resolved, apt, chrony or a systemd unit
    :return: a state result; on failure the comment names the setting and the file that overrides it

    .. code-block:: yaml

        journal.in_force:
          dropin.in_force:
            - name: /etc/systemd/journald.conf.d/zz-rpiomega.conf
            - require:
              - file: journal.config
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": f"every setting of {name} is in force"}
    if not os.path.exists(name):
        return {**ret, "comment": f"{name} does not exist: nothing to check"}
    try:
        overrides = dropin.overrides(name)
    except (OSError, Failure) as error:
        comment = f"{__opts__['id']}: the settings of {name} cannot be read back: {error}"
        return {**ret, "result": False, "comment": comment}
    if overrides:
        comment = f"{__opts__['id']}: {overrides[0].message(name)}: {overrides[0].hint(name)}, then apply again"
        return {**ret, "result": False, "comment": comment}
    return ret
