"""
Upgrade the cluster one node at a time.

Call ``upgrade.run`` on the master; it calls the other functions of this module on the minions. ``rpiomega upgrade``
on the workstation calls the same function, shows its progress, and reboots the master.
"""

import dataclasses
import logging

from salt.exceptions import CommandExecutionError

from omega.board.site import nodes as site_nodes
from omega.cluster.consul import client as consul_client
from omega.cluster.swarm import minion
from omega.master.upgrade import facts as upgrade_facts
from omega.master.upgrade import journal as upgrade_journal
from omega.master.upgrade import minions, overlay, plan, ports, save, system, traefik
from omega.master.upgrade import run as upgrade_run
from omega.master.upgrade.errors import RETRY, UpgradeError
from omega.system import execution, job, systemctl
from omega.system import pillar as salt_pillar

log = logging.getLogger(__name__)
_engine, _store = minion.of_module(globals())


def __virtual__():
    return "upgrade"


def _site():
    """Return the site file's content merged with its defaults, as rpiomega/map.jinja does."""
    defaults = __salt__["slsutil.renderer"]("salt://rpiomega/site.yaml", default_renderer="yaml")["site"]
    site = salt_pillar.site(execution.current_pillar(__opts__, __grains__))
    return __salt__["slsutil.merge"](defaults, site, merge_lists=False)


def _client():
    return consul_client.management(__opts__, __pillar__)


@execution.errors
def run(components="all", skip="", reboot=True, backup=True, test=False, site=None, by="salt-call"):
    """
    Upgrade all nodes to the versions in the site file, one at a time. Call this on the master.

    A node is drained before its Docker Engine stops, and must be healthy again before the next node starts. The same
    call resumes an interrupted upgrade. The master's own reboot is left to the caller. When the workstation has started
    the upgrade and disconnects, the upgrade stops before its next step.

    :param components: ``docker``, ``consul``, ``b2``, ``os`` (system packages) or ``traefik``, separated by commas,
        or ``all``
    :param skip: the nodes to skip, separated by commas
    :param reboot: reboot a node if an update requires it
    :param backup: require a recent backup of each node, if the site has backups
    :param test: return the plan and change nothing
    :param site: with ``test``, sections of a site file that the master does not have yet
    :param by: the user's name, shown to anyone who starts a second upgrade
    :return: dict: ``status`` (``planned``, ``completed``, ``interrupted`` or ``reboot_required``); ``steps``, planned
        or completed, each with ``action``, ``node``, ``reason`` and ``downtime``; ``problems``, the failed preflight
        checks of a test run, each with ``kind``, ``message`` and ``hint``; ``warnings``, those of a test run, as text;
        ``hint``, the caller's next step or ""
    :raises CommandExecutionError: a preflight check or a step failed, or another upgrade is running

    CLI Example:

    .. code-block:: bash

        salt-call upgrade.run docker test=True
        salt-call --log-level=info upgrade.run docker skip=rpiomega-3
    """
    request = upgrade_run.UpgradeRequest(
        components=plan.COMPONENTS if components == "all" else _split(components),
        skip=_split(skip),
        reboot=bool(reboot),
        backup=bool(backup),
        site=site if test and site else {},
    )
    current_site = _site()
    _validate(request, current_site)
    upgrade = upgrade_run.RollingUpgrade(
        current_site, _client(), minions.UpgradeMinions(), request, _report, job.disconnected
    )
    if test:
        planned = upgrade.create_plan(upgrade_journal.read())
        return _result("planned", planned.steps, planned.problems, planned.warnings)
    try:
        with upgrade_journal.upgrade_lock(by, ",".join(request.components)) as journal:
            return _result("completed", upgrade.run(journal))
    except upgrade_run.MasterRebootRequired:
        return _result("reboot_required", hint=f"reboot {__opts__['id']}, then {RETRY}")
    except upgrade_run.Interrupted:
        return _result("interrupted", hint=RETRY)


def _report(line):
    log.info("upgrade: %s", line)
    job.progress(line)


def _split(names):
    return tuple(name.strip() for name in str(names or "").split(",") if name.strip())


def _validate(request, site):
    master = site_nodes.master(site)
    if __opts__["id"] != master:
        raise UpgradeError("bad_request", f"{__opts__['id']} is not the master", f"call upgrade.run on {master}")
    for component in request.components or ("",):
        if component not in plan.COMPONENTS:
            hint = f"name {', '.join(plan.COMPONENTS)} or all"
            raise UpgradeError("bad_request", f"unknown component {component!r}", hint)
    for name in request.skip:
        if name not in site_nodes.nodes(site):
            raise UpgradeError("bad_request", f"{name} is not in the site file", "`rpiomega status` lists the nodes")


def _result(status, steps=(), problems=(), warnings=(), hint=""):
    return {
        "status": status,
        "steps": [dataclasses.asdict(step) for step in steps],
        "problems": [{"kind": error.kind, "message": error.message, "hint": error.hint} for error in problems],
        "warnings": list(warnings),
        "hint": hint,
    }


@execution.errors
def facts(packages=False, backups=None):
    """
    Return the facts about this node that an upgrade is planned from.

    :param packages: update the package lists, and include the pending system packages
    :param backups: the section ``backup`` of the site file; None if the site has no backups
    :return: dict, see ``omega.master.upgrade.facts.node``

    CLI Example:

    .. code-block:: bash

        salt '*' upgrade.facts packages=True
    """
    return upgrade_facts.node(_engine(), packages, backups)


@execution.errors
def swarm_status():
    """
    Return the swarm's nodes and the task counts of its services. Call this on a manager.

    :return: dict, see ``omega.master.upgrade.facts.swarm_status``

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 upgrade.swarm_status
    """
    return upgrade_facts.swarm_status(_engine(), _client())


def boot_id():
    """
    Return a string that changes with each boot of this node.

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 upgrade.boot_id
    """
    return upgrade_facts.boot_id()


def backup_running():
    """
    Return whether a backup, a drill or a restore is running on this node.

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 upgrade.backup_running
    """
    return upgrade_facts.backup_running()


@execution.errors
def health_problem():
    """
    Check this node's clock, Docker Engine, swarm membership and Consul agent; return the first problem, or "".

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 upgrade.health_problem
    """
    swarm = salt_pillar.site(__pillar__).get("swarm") or {}
    return upgrade_facts.health_problem(_engine(), _client(), __opts__["id"], swarm.get("enabled", True))


@execution.errors
def probe_ports(name, address):
    """
    Connect to the TCP ports that swarm services publish on a node. Call this on a manager.

    :param name: the node to probe
    :param address: that node's address
    :return: dict: ``open`` and ``closed``, each ``{port: service}``

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master upgrade.probe_ports rpiomega-2 192.168.1.11
    """
    return ports.probe(_engine(), name, address)


@execution.errors
def overlay_tasks():
    """
    Return the running tasks in overlay networks. Call this on a manager.

    :return: dict: ``{network ID: {address: service}}``

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 upgrade.overlay_tasks
    """
    return overlay.tasks(_engine())


@execution.errors
def overlay_endpoints():
    """
    Return the task addresses that this node's Docker Engine knows in the overlay networks of its containers.

    :return: dict: ``{network ID: [address]}``

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 upgrade.overlay_endpoints
    """
    return overlay.endpoints(_engine())


@execution.errors
def save_swarm():
    """
    Archive this manager's swarm state; return the path of the archive, which only root can read.

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 upgrade.save_swarm
    """
    return save.swarm(_engine())


@execution.errors
def install_packages():
    """
    Upgrade the system packages, except those that the states manage and those that the site file holds.

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 upgrade.install_packages
    """
    system.install()
    return True


@execution.errors
def update_traefik(image):
    """
    Change Traefik's image on one manager at a time, and check that it responds. Call this on a manager.

    :param image: the site's ``ingress.image``; the next apply replaces any other
    :return: True
    :raises CommandExecutionError: the new Traefik does not run or respond; the previous image is restored

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 upgrade.update_traefik traefik:v3.7.20
    """
    traefik.TraefikUpdate(_engine(), _store(), salt_pillar.site(__pillar__)).run(image)
    return True


def reboot():
    """
    Reboot this node after one second, so that the return still reaches the master.

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 upgrade.reboot
    """
    result = __salt__["cmd.run_all"](systemctl.REBOOT.split(), python_shell=False)
    if result["retcode"]:
        raise CommandExecutionError(f"cannot schedule the reboot: {result['stderr'] or result['stdout']}")
    return True
