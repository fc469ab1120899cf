"""
Drain nodes and rebalance services. Run these functions on a swarm manager.

Part of the module `swarm`; see swarm.py for the conventions. The file's name must not contain "service": Salt would
import it in search of its own module `service`.
"""

from omega.board.site import nodes as site_nodes
from omega.cluster import swarm_objects
from omega.cluster.services.drain import Drain
from omega.cluster.services.rebalance import Rebalance
from omega.cluster.swarm import confinement, data_labels, minion, owner
from omega.cluster.swarm import maintenance as swarm_maintenance
from omega.cluster.swarm.nodes.labels import ACTIVE, HELD, MAINTENANCE, MEMBER, REMOTE
from omega.cluster.swarm.tasks import restart_stopped
from omega.stacks import commits
from omega.system import execution
from omega.system import pillar as salt_pillar

__virtualname__ = "swarm"
# Seconds. A task that ended sooner is taken for a one-off job, which must not be restarted every five minutes.
SERVER_LIFETIME = 3600
_engine, _store = minion.of_module(globals())


def __virtual__():
    return __virtualname__


@execution.errors_of_node
def drain(node, reason="", until="", timeout=600, stop=False, by="", test=False):
    """
    Drain a node for maintenance, without failed requests where possible.

    Services with `update_config.order: start-first` start on other nodes before their old tasks stop; then the rest is
    drained. The node's availability is first recorded in Consul, so any manager can resume an interrupted drain with
    the same call, or revert it with `swarm.undrain`.

    :param node: the node's name
    :param reason: shown by `rpiomega status`
    :param until: when the managers return the node to service: an ISO 8601 time or a duration such as `2h`; default:
        never
    :param timeout: seconds within which at least one more service must have moved; otherwise the drain is rolled back
    :param stop: stop the services that no other node can run; by default they make the call fail
    :param by: who requested the maintenance; default: this minion
    :param test: only return the plan
    :return: dict: node, result (True; None with `test`), comment, record, moves (services that move without downtime),
        and as {service: reason}: waits (stopped until the node is back), pauses (stopped, then started elsewhere),
        late (not running elsewhere yet)
    :raises CommandExecutionError: a service has no other node, the quorum needs this node, or the drain failed and was
        rolled back; the engine or Consul is unreachable; another call is moving tasks

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.drain rpiomega-3 reason='new SSD' until=2h
    """
    details = swarm_maintenance.details(str(reason), str(until or ""), by or __opts__["id"])
    return Drain(_engine(), _store(), str(node), details, timeout, stop).run(test or __opts__.get("test", False))


@execution.errors_of_node
def undrain(node, test=False):
    """
    Return a node to service, with the availability that it had before `swarm.drain`.

    An availability that the user has set during the maintenance is kept, and so are the node's labels. Waits up to
    two minutes for the services that were stopped for the node; the comment names those that are still starting.

    :param node: the node's name
    :param test: only return what would be done
    :return: dict: node, result (True; None with `test`), comment, availability, waits (services that wait because the
        node is not ready yet; the managers finish the job once it is)
    :raises CommandExecutionError: the engine or Consul is unreachable; another call is moving tasks

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.undrain rpiomega-3
    """
    return swarm_maintenance.undrain(_engine(), _store(), str(node), test or __opts__.get("test", False))


@execution.errors_of_node
def maintenance():
    """
    Return the maintenance records in Consul.

    :return: {node: {availability (before the maintenance), state, reason, since, until, by, progress, node_id, held}}
    :raises CommandExecutionError: Consul is unreachable

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.maintenance
    """
    return {name: record.value() for name, record in swarm_maintenance.records(_store().client).items()}


@execution.errors_of_node
def rebalance(all=False, timeout=600, test=False):
    """
    Spread the tasks of replicated services evenly over the nodes, without failed requests.

    A task moves if its node runs at least two more tasks of the service than another suitable node. Services with
    node-local data are not moved.

    :param all: include services whose `update_config.order` is not start-first; they briefly run an extra task
    :param timeout: seconds for each task that moves
    :param test: only return the plan
    :return: dict: result (True; None if `test` finds tasks to move), comment, moves ({service: number of tasks}),
        skipped ({unbalanced service: why it is not moved})
    :raises CommandExecutionError: a service does not start on another node; the engine or Consul is unreachable;
        another call is moving tasks

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.rebalance test=True
    """
    return Rebalance(_engine(), _store(), all, timeout).run(test or __opts__.get("test", False))


@execution.errors_of_node
def end_maintenance():
    """
    End the maintenances that are due, and restart services. The managers' schedule calls this; it is safe at any time.

    A maintenance is due when it has expired, or when a node that was not ready at `swarm.undrain` is ready. The
    restarted services are those whose missing data has been restored, and those of stacks with
    `restart_policy: on-failure` that a reboot stopped after more than an hour of uptime.

    This also calls `swarm.reconcile_nodes` if an active node is unknown or has another node's hostname, if a service
    lacks its constraint, or if a new node can be admitted. It saves the names of the swarm's objects for
    `rpiomega rebuild`.

    :return: the names of the nodes that are back in service
    :raises CommandExecutionError: the engine or Consul is unreachable

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.end_maintenance
    """
    engine = _engine()
    store = _store()
    try:
        if _needs_reconciling(engine, store):
            __salt__["swarm.reconcile_nodes"]()
        local = engine.local()
        if local.control:
            swarm_objects.save(local.data_root, swarm_objects.collect(engine.listed))
            data_labels.confirm(engine, store, data_labels.Peers(__opts__, __salt__))
            for stack in sorted({*salt_pillar.stack_records(__pillar__), *commits.names(store)}):
                restart_stopped(engine, stack, SERVER_LIFETIME)
    finally:  # a service that cannot be restarted must not keep a node in maintenance
        ended = swarm_maintenance.end_due(engine, store)
    return ended


def _needs_reconciling(engine, store):
    """Return whether this is a manager, and the node list or a service must be changed before the next apply."""
    if not engine.local().control:
        return False
    published = store.snapshot().published
    site = salt_pillar.site(__pillar__)
    nodes = engine.nodes()
    names = site_nodes.nodes(site)
    active = [node for node in nodes if node.availability == ACTIVE]
    if any((node.ready and MEMBER not in node.labels) or owner.impersonated(published, node, names) for node in active):
        return True
    # The minion's pillar may be older than a remote node, so the node's label counts too.
    remote = {*site_nodes.remote(site), *(node.hostname for node in nodes if node.labels.get(REMOTE) == "true")}
    services = confinement.read_plan(engine, nodes, remote)
    known = [node for node in nodes if owner.current(published, node, names) in {*names, *remote}]
    is_held = any(node.hostname in remote and HELD in node.labels and MAINTENANCE not in node.labels for node in known)
    is_new = any(MEMBER not in node.labels and not owner.impersonated(published, node, names) for node in known)
    return bool(services.confine) or is_new or (is_held and not services.blocked)
