"""
Upgrade the cluster, one node after the other: ``upgrade.run`` on the master; the other functions are its parts.

``rpiomega upgrade`` on the workstation calls the same function, shows its steps, and reboots the master.
"""

import contextlib
import json
import sys
import threading

from salt.exceptions import CommandExecutionError

from omega.consul import client as consul_client
from omega.core import execution
from omega.core import pillar as salt_pillar
from omega.core.errors import Failure
from omega.site import nodes as site_nodes
from omega.swarm import minion
from omega.upgrade import facts as upgrade_look
from omega.upgrade import journal as upgrade_journal
from omega.upgrade import log as upgrade_log
from omega.upgrade import minions, overlay, plan, save, system
from omega.upgrade import ports as upgrade_ports
from omega.upgrade import run as upgrade_run

_engine, _ = minion.of_module(globals())


def __virtual__():
    return "upgrade"


def _site():
    """Return the site file's content with its defaults, as rpiomega/map.jinja has it."""
    defaults = __salt__["slsutil.renderer"]("salt://rpiomega/site.yaml", default_renderer="yaml")["site"]
    return __salt__["slsutil.merge"](defaults, salt_pillar.site(__pillar__), merge_lists=False)


def _client():
    return consul_client.management(__opts__, __pillar__)


@execution.errors
def run(what="all", canary="", skip="", reboot=True, backup=True, test=False, site=None, by="salt-call", follow=False):
    """
    Upgrade all nodes to what the site file says, one after the other; on the master.

    If a node's engine has to stop, its services move away first. The next node begins when this one works again. An
    interrupted run is resumed by the same call. The master's own reboot is left to the caller.

    :param what: ``docker``, ``consul``, ``b2``, ``os`` (the system's packages), several with commas, or ``all``
    :param canary: name of the node that goes first
    :param skip: names of nodes to leave alone, with commas
    :param reboot: whether nodes may reboot if an update needs it
    :param backup: whether a node that makes backups must have a recent one first
    :param test: return the steps, take none
    :param site: with ``test``: sections of a site file that the master does not have yet
    :param by: who runs it; a second run that is refused reports this name
    :param follow: print each event as a line of JSON, and stop between two steps when standard input ends
    :return: dict: ``steps``, ``problems`` (test: what hinders them), ``left`` (what is left to do, "" for nothing)
    :raises CommandExecutionError: a node hinders it, a step failed, or another run is at work

    CLI Example:

    .. code-block:: bash

        salt-call upgrade.run docker test=True
        salt-call upgrade.run docker canary=rpiomega-3
    """
    stop = threading.Event()
    if follow:
        threading.Thread(target=_watch, args=(stop,), daemon=True).start()

    def tell(event, **values):
        if not test:
            upgrade_log.write(event, **values)
        if follow:
            with contextlib.suppress(OSError):  # nobody reads any more: the run ends in order, or goes on
                sys.stdout.write(json.dumps({"event": event, **values}) + "\n")
                sys.stdout.flush()

    try:
        answer = _run(_options(what, canary, skip, reboot, backup, site if test else None), test, by, tell, stop)
    except Failure as error:
        tell("failed", cause=error.cause, hint=error.hint)
        raise
    tell("end", **answer)
    return answer


def _run(options, test, by, tell, stop):
    node, site = __opts__["id"], _site()
    if node != site_nodes.master(site):
        raise upgrade_run.UpgradeError(f"{node} is not the master", f"call it on {site_nodes.master(site)}")
    unknown = [name for name in (*options.skip, options.canary) if name and name not in site_nodes.nodes(site)]
    if unknown:
        raise upgrade_run.UpgradeError(f"{unknown[0]} is no node of the site", "`rpiomega status` shows the nodes")
    if options.canary in options.skip:
        raise upgrade_run.UpgradeError(f"{options.canary} cannot go first and be left alone", "name it in one of both")
    client = _client()
    upgrade = upgrade_run.Upgrade(site, client, minions.Minions(), options, tell, stop.is_set)
    if test:
        found = upgrade.look(upgrade_journal.read(client)[0])
        return {"steps": [vars(step) for step in found.steps], "problems": [list(one) for one in found.problems]}
    what = ",".join(options.parts)
    try:
        with upgrade_journal.only(client, node, by, what) as journal:
            return {"steps": upgrade.run(journal), "left": ""}
    except upgrade_run.Handover:
        left = f"reboot {node}, then run the same call again: it goes on with the next node"
        return {"steps": [], "left": left, "reboot": node}
    except upgrade_run.Stopped:
        return {"steps": [], "left": "run the same call again: it goes on where it was stopped", "stopped": True}


def _options(what, canary, skip, reboot, backup, site):
    parts = plan.PARTS if what == "all" else tuple(part.strip() for part in str(what).split(","))
    wrong = [part for part in parts if part not in plan.PARTS]
    if wrong:
        raise CommandExecutionError(f"{wrong[0]!r} cannot be upgraded: name {', '.join(plan.PARTS)} or all")
    skipped = tuple(name.strip() for name in str(skip or "").split(",") if name.strip())
    return upgrade_run.Options(parts, str(canary or ""), skipped, bool(reboot), bool(backup), site or {})


def _watch(stop):
    while sys.stdin.readline():
        pass
    stop.set()


@execution.errors
def look(packages=False, backups=None):
    """
    Return the state of this node that an upgrade is planned from.

    :param packages: whether the system's packages are looked at; the package lists are fetched then
    :param backups: section ``backup`` of the site file, None without backups
    :return: dict, see ``omega.upgrade.facts.node``

    CLI Example:

    .. code-block:: bash

        salt '*' upgrade.look packages=True
    """
    return upgrade_look.node(_engine(), packages, backups)


@execution.errors
def cluster():
    """
    Return the swarm's nodes, those in maintenance, and how many tasks of each service run; on a manager.

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 upgrade.cluster
    """
    return upgrade_look.cluster(_engine(), _client())


def identity():
    """
    Return a text that changes with each boot of this node.

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 upgrade.identity
    """
    return upgrade_look.identity()


def busy():
    """
    Return what runs on this node that an upgrade would interrupt, such as a backup; "" if nothing does.

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 upgrade.busy
    """
    return upgrade_look.busy()


@execution.errors
def unhealthy():
    """
    Return what is wrong with this node after an upgrade: its clock, engine, swarm or Consul; "" if nothing is.

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 upgrade.unhealthy
    """
    swarm = salt_pillar.site(__pillar__).get("swarm") or {}
    return upgrade_look.unhealthy(_engine(), _client(), __opts__["id"], swarm.get("enabled", True))


@execution.errors
def ports(name, address):
    """
    Return which published TCP ports of the swarm's services answer on a node; on a manager.

    :param name: the node
    :param address: its address
    :return: dict: ``answering`` and ``silent``, each ``{port: service}``

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master upgrade.ports rpiomega-2 192.168.1.11
    """
    return upgrade_ports.look(_engine(), name, address)


@execution.errors
def tasks():
    """
    Return the running tasks in overlay networks; on a manager.

    :return: dict: ``{network ID: {address: service}}``

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 upgrade.tasks
    """
    return overlay.running(_engine())


@execution.errors
def known_tasks():
    """
    Return the tasks that this node's engine can find by name, in the overlay networks where it has containers.

    :return: dict: ``{network ID: [address]}``

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 upgrade.known_tasks
    """
    return overlay.known(_engine())


@execution.errors
def save_swarm():
    """
    Save this manager's copy of the swarm's state; return the path of the file, which only root can read.

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 upgrade.save_swarm
    """
    return save.swarm(_engine())


@execution.errors
def install_packages():
    """
    Upgrade the system's packages, except those that the states upgrade and those that the site file holds.

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 upgrade.install_packages
    """
    system.install()
    return True


def reboot():
    """
    Reboot this node after a second, so that the answer still reaches the master.

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 upgrade.reboot
    """
    command = ["systemd-run", "--quiet", "--collect", "--on-active=1", "systemctl", "reboot"]
    done = __salt__["cmd.run_all"](command, python_shell=False)
    if done["retcode"]:
        raise CommandExecutionError(f"this node does not reboot: {done['stderr'] or done['stdout']}")
    return True
