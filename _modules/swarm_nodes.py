"""
Reconcile and remove the nodes of this node's Docker Swarm, and recover the swarm after a loss.

Part of the execution module `swarm` (see swarm.py). Only `swarm.evict` and `swarm.force_new_cluster` use force.
"""

import fcntl
import functools
import os
import time
from dataclasses import asdict

from omega.board.site import nodes as site_nodes
from omega.cluster.consul import client, engine_lock
from omega.cluster.swarm import api, data_labels, minion, probe, recover, tokens
from omega.cluster.swarm import removal as swarm_removal
from omega.cluster.swarm.member import roles
from omega.cluster.swarm.member import run as member_run
from omega.cluster.swarm.nodes import run as nodes_run
from omega.system import execution, files
from omega.system import pillar as salt_pillar

__virtualname__ = "swarm"
_engine, _store = minion.of_module(globals())


def __virtual__():
    return __virtualname__


@execution.errors_of_node
def _newest_site():
    """Return the current site file. With an older one, a new node would be treated as removed."""
    return salt_pillar.site(execution.current_pillar(__opts__, __grains__))


def _newest_addresses():
    site = _newest_site()
    return {name: site_nodes.address(site, name) for name in site_nodes.nodes(site)}


@execution.errors_of_node
def promote_waiting():
    """
    Promote every node that has the role manager in the site file, has joined as a worker, and has published its NodeID.
    Safe to call at any time.

    :return: dict: promoted (names), waiting (names that cannot be promoted yet), comment
    :raises CommandExecutionError: the engine or Consul is unreachable; the swarm has no leader, or is not the recorded
        swarm; the pillar has errors

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.promote_waiting
    """
    engine = _engine()
    local = engine.local()
    if not local.control:
        return {"promoted": [], "waiting": [], "comment": api.describe(local)}
    spec = member_run.member_spec(_newest_site(), __opts__["id"])
    promoted, waiting = roles.promote_waiting(engine, _store(), spec)
    return {"promoted": promoted, "waiting": waiting, "comment": api.describe(local)}


@execution.errors_of_node
def removal(node):
    """
    Return the entries and data that a node still has in the swarm; on a manager.

    :param node: the node's name
    :return: dict: cluster_id, published (its NodeID, "" if it has left, None if Consul has no key for it), entries
        (list of dicts: id, state, role, availability, recorded, refused: why it cannot be demoted, or ""), data
        ({service: description} of data that exists only on this node)
    :raises CommandExecutionError: the engine is unreachable; this node is not a manager; the swarm has no leader;
        Consul is unreachable

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.removal rpiomega-4
    """
    return asdict(swarm_removal.inspect(_engine(), _store(), str(node)))


@execution.errors_of_node
def drop(node, dead=False, timeout=60):
    """
    Remove the entries and Consul keys of a node that has left with `swarm.absent`; on a manager.

    Only entries that are down and whose NodeID the node itself published are removed, and a manager's entry only if the
    quorum is preserved.

    :param node: the node's name
    :param dead: the node is permanently lost, so also remove the entry with its current NodeID
    :param timeout: seconds to wait until the swarm sees the node as down
    :return: list of the NodeIDs whose entries were removed
    :raises CommandExecutionError: the engine is unreachable; this node is not a manager; the swarm has no leader;
        Consul is unreachable; the node has not left or is not down in time; the quorum would be lost

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.drop rpiomega-4 dead=True
    """
    return swarm_removal.drop(_engine(), _store(), str(node), dead, timeout)


@execution.errors_of_node
def exposure(manager=False):
    """
    Return what the entries that `swarm.evict` would remove have received from the swarm; on a manager.

    :param manager: the compromised node is known to have been a manager, which receives everything
    :return: dict: manager (bool), services (names), seen ("secret NAME" or "config NAME" of their known tasks), others
        (the remaining secrets and configs, which forgotten tasks may have used), data (as in `swarm.removal`),
        labels (their data labels)
    :raises CommandExecutionError: as `swarm.removal`

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.exposure
    """
    return swarm_removal.exposure(_engine(), _store(), _newest_addresses(), bool(manager))


@execution.errors_of_node
def evict(node):
    """
    Revoke both join tokens, and remove by force every entry that belongs to no node of the site file; on a manager.

    `rpiomega remove NODE --compromised` calls this. Publish a worker token afterwards, with `swarm.rotate_tokens`.

    :param node: name of the compromised node, whose keys in Consul are deleted
    :return: list with a description of each removed entry
    :raises CommandExecutionError: as `swarm.removal`; the remaining managers have no quorum; an entry has the address
        of a site node whose NodeID is missing from Consul

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.evict rpiomega-4
    """
    return swarm_removal.evict(_engine(), _store(), str(node), _newest_addresses())


@execution.errors_of_node
def reconcile_nodes(delay=0):
    """
    Promote waiting nodes, then run `swarm.worker_token_published`, `swarm.nodes_managed` and
    `swarm.join_tokens_rotated` without waiting.

    The master's reactor calls this on the managers when a node has joined or its token was rejected. Safe to call at
    any time: the tokens are not rotated while other nodes are still joining. One call runs at a time, and one more may
    wait; any further call returns at once, because the waiting one does its work.

    :param delay: seconds to wait first
    :return: dict: result (False on failure), promoted and waiting (names), changes (dict), comment
    :raises CommandExecutionError: as `swarm.promote_waiting`

    CLI Example:

    .. code-block:: bash

        salt '*' swarm.reconcile_nodes
    """
    path = os.path.join(__opts__["cachedir"], "reconcile_nodes")
    with open(f"{path}.waiting", "wb") as waiting, open(f"{path}.running", "wb") as running:
        if not files.try_lock(waiting):
            return {"result": True, "promoted": [], "waiting": [], "changes": {}, "comment": "another call is waiting"}
        time.sleep(delay)
        fcntl.flock(running, fcntl.LOCK_EX)
        waiting.close()
        return _reconcile()


def _reconcile():
    done = promote_waiting()
    if not _engine().local().control:
        return {"result": True, **done, "changes": {}}
    site = _newest_site()
    engine = _engine()
    store = _store()
    confirm = functools.partial(data_labels.confirm, engine, store, data_labels.Peers(__opts__, __salt__))
    runs = [
        tokens.WorkerTokenPublisher(engine, store, site),
        nodes_run.Reconciler(engine, store, site, gather=0, confirm_data=confirm),
        # Every join calls this function, and a rotation would lock out the nodes that are still joining.
        tokens.JoinTokenRotator(engine, store, site, defer_while_joining=True),
    ]
    changes = {}
    comments = []
    for run in runs:
        result, comment = run.run()
        changes.update(run.changes)
        if not result:
            return {"result": False, **done, "changes": changes, "comment": comment}
        comments.append(comment)
    return {"result": True, **done, "changes": changes, "comment": "\n".join(dict.fromkeys(comments))}


@execution.errors_of_node
def probe_node(node, timeout=300):
    """
    Verify that a node runs tasks; on a manager. `rpiomega cloud up` ends with this call.

    The node list is reconciled first, which labels and activates a new remote node. Then a one-off job runs
    `consul version` on the node, from the Consul image that every node has. The job is always removed.

    :param node: the node's name
    :param timeout: seconds to wait for the task
    :return: dict: task (its ID; "" if the site file pauses or drains the node), seconds (the duration of the call)
    :raises CommandExecutionError: the node is not ready and active within 60 s; the task fails or times out; otherwise
        as `swarm.promote_waiting`

    CLI Example:

    .. code-block:: bash

        salt -t 360 rpiomega-master swarm.probe_node cloud-1
    """
    site = _newest_site()
    defaults = __salt__["slsutil.renderer"]("salt://rpiomega/site.yaml", default_renderer="yaml")["site"]
    image = (site.get("consul") or {}).get("image") or defaults["consul"]["image"]
    return probe.probe_node(_engine(), _store(), site, str(node), image, float(timeout))


@execution.errors_of_node
def bootstrap_takeover(node):
    """
    Cancel the unfinished bootstrap of `node`, so that another manager can initialise the swarm.

    Use this only if the node was permanently lost during the bootstrap: if it returns, it may have a swarm of its own.
    Refused while the node is alive in Consul or listens on the swarm port.

    :param node: name of the node in the swarm record (see `swarm.record`)
    :return: dict: old and new, the record before and after
    :raises CommandExecutionError: the node has no unfinished bootstrap or is still alive; Consul is unreachable

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 swarm.bootstrap_takeover rpiomega-master
    """
    node = str(node)
    site = salt_pillar.site(__pillar__)
    address = site_nodes.address(site, node) if node in site_nodes.nodes(site) else None
    before, after = recover.take_over(_store(), node, address)
    return {"old": before.value(), "new": after.value()}


@execution.errors_of_node
def force_new_cluster(confirm):
    """
    Restart the swarm with this node as its only manager, after all other managers are permanently lost.

    The last resort: `rpiomega help troubleshooting quorum-lost`. The swarm keeps its ClusterID, workers and services.
    Refused while Consul has no leader, while the swarm has a leader, while another manager is alive in Consul or
    listens on its swarm port, and with autolock on.

    The lost managers are recorded in Consul and removed from the node list, and `swarm.member` rejects a board that
    returns with its old state. Apps and stacks with data on a lost node wait for that node.
    The engine is restarted if it does not listen on the gossip port afterwards.

    :param confirm: the swarm's ClusterID, as shown by `swarm.info`
    :return: dict: cluster_id, fence ({"old", "new"}), lost_managers (NodeIDs), removed (hostnames removed from the node
        list), left (hostnames still listed because services wait for their data: see `rpiomega replace` and `rpiomega
        remove`)
    :raises CommandExecutionError: one of the refusals above; the engine or Consul is unreachable; no leader after 120 s

    CLI Example:

    .. code-block:: bash

        salt NODE swarm.force_new_cluster CLUSTER_ID
    """
    spec = member_run.member_spec(salt_pillar.site(__pillar__), __opts__["id"])
    engine = _engine()
    consul = functools.partial(client.from_salt, __opts__, __pillar__)
    restart = functools.partial(engine_lock.restart_unhealthy, __opts__["id"], consul, engine.base_url)
    return recover.QuorumRecovery(engine, _store(), spec.others, restart=restart).run(confirm)
