"""Keep a systemd unit loaded, enabled or running.

Salt's `service.running` runs systemctl seven times for a unit that is in order, and makes systemd reload all units to
enable a new one, which takes a board seconds. It also overlooks a change to the service that a timer starts.
"""

from omega.system import systemctl
from omega.system.errors import Failure


def running(name, enable=False, reload=False):
    """
    Ensure that a unit is active, and that systemd has read its current files and those of the units that it starts.

    :param name: the unit; ``.service`` may be left out
    :param enable: also start it at boot
    :param reload: after a change in ``watch``, reload the unit instead of restarting it
    :return: a state result; ``changes`` maps the unit to a list of ``enable`` and ``start``

    .. code-block:: yaml

        names.service:
          systemd_unit.running:
            - name: rpiomega-names
            - enable: True
            - watch:
              - file: names.unit
    """
    try:
        unit = systemctl.show(name)
        actions = []
        if enable and not unit.is_enabled:
            actions.append("enable")
        if not unit.is_active:
            actions.append("start")
        if __opts__["test"]:
            return _done(name, actions)

        if systemctl.has_unread_files(unit):
            systemctl.daemon_reload()
        if "enable" in actions:
            systemctl.enable(name)
        if "start" in actions:
            systemctl.activate("start", name)
    except Failure as error:
        return _failed(name, error)
    return _done(name, actions)


def enabled(name):
    """
    Ensure that a unit starts at boot, without starting it now.

    :param name: the unit; ``.service`` may be left out
    :return: a state result; ``changes`` maps the unit to ``["enable"]``

    .. code-block:: yaml

        time.wait:
          systemd_unit.enabled:
            - name: systemd-time-wait-sync
    """
    try:
        if systemctl.show(name).is_enabled:
            return {"name": name, "result": True, "changes": {}, "comment": f"{name} is enabled"}
        if not __opts__["test"]:
            systemctl.enable(name)
    except Failure as error:
        return _failed(name, error)
    return _done(name, ["enable"])


def loaded(name, units):
    """
    Ensure that systemd has read the current files of units, and of the units that they start. It reloads only if not.

    :param name: a label; not used
    :param units: list of units; ``.service`` may be left out
    :return: a state result; after a reload, ``changes`` maps ``systemd`` to ``["reload"]``

    .. code-block:: yaml

        firewall.units:
          systemd_unit.loaded:
            - units: [nftables]
            - onchanges:
              - file: firewall.nftables_service
    """
    try:
        if not any(systemctl.has_unread_files(systemctl.show(unit)) for unit in units):
            return {"name": name, "result": True, "changes": {}, "comment": "systemd has read the units' files"}
        if not __opts__["test"]:
            systemctl.daemon_reload()
    except Failure as error:
        return _failed(name, error)
    return {**_done("systemd", ["reload"]), "name": name}


def mod_watch(name, reload=False, **kwargs):
    """
    Restart or reload a unit after a change in ``watch``. Salt calls this unless `running` has made a change.

    :param name: the unit
    :param reload: reload an active unit instead of restarting it
    :param kwargs: the other arguments of `running`
    """
    try:
        action = "reload" if reload and systemctl.show(name).is_active else "restart"
        if not __opts__["test"]:
            systemctl.activate(action, name)
    except Failure as error:
        return _failed(name, error)
    return _done(name, [action])


def _done(name, actions):
    if not actions:
        return {"name": name, "result": True, "changes": {}, "comment": f"{name} is running"}
    summary = " and ".join(actions)
    if __opts__["test"]:
        return {"name": name, "result": None, "changes": {name: actions}, "comment": f"would {summary} {name}"}
    return {"name": name, "result": True, "changes": {name: actions}, "comment": f"{name}: {summary}"}


def _failed(name, error):
    return {"name": name, "result": False, "changes": {}, "comment": f"{__opts__['id']}: {error}"}
