"""Restore the shared state of a cluster that lost all its nodes: Consul's data and the swarm.

``rpiomega restore cluster`` calls these functions in the right order. They need the pillar, and therefore a running
Salt master.
"""

from omega.backup import settings
from omega.backup.restore.common import RestoreOptions
from omega.board.site import nodes as site_nodes
from omega.cluster.consul import client as consul_client
from omega.cluster.swarm import minion
from omega.master.recovery import consul as recovery_consul
from omega.master.recovery import swarm as recovery_swarm
from omega.repository import restic
from omega.system import execution
from omega.system import pillar as salt_pillar
from omega.system.errors import Failure

_engine, _store = minion.of_module(globals())


def __virtual__():
    return "cluster_restore"


@execution.errors_of_node
def consul(at=None, dry_run=False, force=False):
    """Restore the Consul snapshot from this node's backup.

    Run this on the master, after its new Consul server has started with the old secrets.

    :param at: use the latest backup up to this time (2026-11-28, '2026-11-28 14:00' or Unix time); by default, the
        latest backup from before this node was reinstalled
    :param dry_run: report the actions without performing them
    :param force: restore even if Consul already has keys, which are then lost
    :return: dict, see `backup_restore.file`
    :raises CommandExecutionError: this node is not the master; no backup contains a snapshot; Consul is unavailable

    CLI Example:

    .. code-block:: bash

        salt-call cluster_restore.consul dry_run=True
    """
    return recovery_consul.restore(
        restic.node_repository(),
        _management_client(),
        __opts__["id"],
        RestoreOptions(at, bool(dry_run), bool(force)),
        settings.BackupDirs(),
    )


@execution.errors_of_node
def swarm(at=None, dry_run=False, force=False):
    """Restore the swarm with its services, configs and secrets from this node's backup.

    This node becomes the only manager; the state ``swarm`` makes the other nodes rejoin. The restore is refused while
    another manager responds on its swarm port or is alive in Consul.

    :param at: see `consul`
    :param dry_run: report the actions without performing them
    :param force: ignored; accepted because ``rpiomega restore`` passes it to every restore function
    :return: dict, see `backup_restore.file`
    :raises CommandExecutionError: Consul has no swarm record; no backup contains the swarm state; Docker rejects it

    CLI Example:

    .. code-block:: bash

        salt-call cluster_restore.swarm dry_run=True
    """
    engine, store, managers = _swarm_context()
    options = RestoreOptions(at, bool(dry_run), bool(force))
    swarm_restore = recovery_swarm.SwarmRestore(
        restic.node_repository(), engine, store, managers, options, settings.BackupDirs()
    )
    return swarm_restore.run()


@execution.errors_of_node
def new_swarm(at=None, dry_run=False, force=False):
    """Delete the swarm's record from Consul, so that the state ``swarm`` creates a new swarm.

    Use this if the swarm state cannot be restored.

    :param at: see `consul`
    :param dry_run: report what would be lost without deleting anything
    :param force: ignored; accepted because ``rpiomega restore`` passes it to every restore function
    :return: dict, see `backup_restore.file`; ``left`` lists the services, secrets and configs that are lost
    :raises CommandExecutionError: this node is not the master; a manager is still running

    CLI Example:

    .. code-block:: bash

        salt-call cluster_restore.new_swarm dry_run=True
    """
    engine, store, managers = _swarm_context()
    store.client = _management_client()
    options = RestoreOptions(at, bool(dry_run), bool(force))
    stacks = salt_pillar.stack_records(__pillar__)
    return recovery_swarm.discard(
        restic.node_repository(), engine, store, managers, stacks, options, settings.BackupDirs()
    )


def _swarm_context():
    """Return the Docker client, the swarm's Consul store, and {name: address} of the site's other managers."""
    site = salt_pillar.site(__pillar__)
    others = [name for name in site_nodes.with_role(site, "manager") if name != __opts__["id"]]
    managers = {name: site_nodes.address(site, name) for name in others}
    return _engine(), _store(), managers


def _management_client():
    token = salt_pillar.management_token(__pillar__)
    if not token:
        raise Failure("only the site's master has Consul's management token", "run this on the master", __opts__["id"])
    return consul_client.from_salt(__opts__, __pillar__, token=token)
