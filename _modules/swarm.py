"""
Inspect this node's Docker Swarm, and rotate its join tokens and its CA. The state module `swarm` builds the cluster.

The Python package `docker` and a running engine are needed only when a function is called, so the module loads before
either is installed. The default engine is unix:///var/run/docker.sock; override it with `swarm.docker_url` in the
minion configuration.

No function accepts or returns a join token or a CA key, because returns are stored in the job cache and arguments are
visible to every minion.

Errors are raised as CommandExecutionError, with the cause and a hint.
"""

from omega.cluster.swarm import api, ca, minion, tokens
from omega.cluster.swarm.api import MANAGER
from omega.system import execution

_engine, _store = minion.of_module(globals())


def __virtual__():
    return "swarm"


def _as_dict(node):
    return {
        "id": node.id,
        "hostname": node.hostname,
        "role": node.role,
        "availability": node.availability,
        "state": node.state,
        "address": node.address,
        "leader": node.leader,
        "reachable": node.reachable if node.role == MANAGER else None,
        "labels": node.labels,
    }


@execution.errors_of_node
def info():
    """
    Return this node's state and role in a swarm, from its own engine.

    :return: dict: state (inactive, pending, active, locked or error), role (manager, worker or ""), node_id,
        cluster_id, address, managers (known addresses), leaderless (bool), certificate_expires (ISO 8601 in UTC, or
        None), description (the state in words)
    :raises CommandExecutionError: the engine is unreachable

    CLI Example:

    .. code-block:: bash

        salt '*' swarm.info
    """
    local = _engine().local()
    return {
        "state": local.state,
        "role": local.role,
        "node_id": local.node_id,
        "cluster_id": local.cluster_id,
        "address": local.address,
        "managers": list(local.managers),
        "leaderless": local.leaderless,
        "certificate_expires": local.expires.isoformat() if local.expires else None,
        "description": api.describe(local),
    }


@execution.errors_of_node
def nodes():
    """
    Return all nodes of the swarm, as a manager sees them.

    :return: list of dicts: id, hostname, role, availability, state, address, leader, reachable (managers; None for
        workers), labels
    :raises CommandExecutionError: the engine is unreachable; this node is not a manager; the swarm has no leader

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.nodes
    """
    return [_as_dict(node) for node in _engine().nodes()]


@execution.errors_of_node
def record():
    """
    Return the swarm's keys in Consul: its permanent record, the holder of the election lock and the memberships.

    :return: dict: record (dict or None), holder (name or None), worker_token_for (ClusterID or None), nodes (dict),
        stale (bool: Consul has no leader)
    :raises CommandExecutionError: Consul is unreachable or rejects the ACL token; a key has an invalid value

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.record
    """
    snap = _store().snapshot(stale_allowed=True)
    return {
        "record": snap.record.value() if snap.record else None,
        "holder": snap.holder or None,
        "worker_token_for": snap.token_cluster or None,
        "nodes": {name: {**entry.value(), "present": entry.present} for name, entry in snap.published.items()},
        "stale": snap.stale,
    }


@execution.errors_of_node
def rotate_tokens(role):
    """
    Rotate a join token, which revokes the old token; on a manager.

    A new worker token is published in Consul for joining nodes, so it is rotated only while Consul is writable. The
    manager token is never published. See also the state `swarm.join_tokens_rotated`.

    :param role: worker or manager
    :return: True; never a token
    :raises CommandExecutionError: the role is invalid; the engine or Consul is unreachable; this node is not a manager;
        the swarm has no leader or is not the recorded swarm

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.rotate_tokens worker
    """
    tokens.rotate(_engine(), _store(), role)
    return True


@execution.errors_of_node
def ca_status():
    """
    Return whether all nodes have certificates from the swarm's current CA; on a manager.

    :return: dict: finished (bool), progress (in words), fingerprint (of the CA certificate)
    :raises CommandExecutionError: the engine is unreachable; this node is not a manager; the swarm has no leader

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.ca_status
    """
    engine = _engine()
    finished, progress = ca.progress(engine)
    root = ca.root_of(engine.cluster())
    return {"finished": finished, "progress": progress, "fingerprint": ca.fingerprint(root)}


@execution.errors_of_node
def rotate_ca(timeout=600):
    """
    Rotate the swarm's CA, wait until every node has a new certificate, and publish the new worker token; on a manager.

    Refused while Consul is unavailable, or while a node is down, because the rotation could not finish.

    :param timeout: seconds to wait; after that the rotation continues in the background
    :return: dict: old, new (fingerprints of the CA certificates); never a key
    :raises CommandExecutionError: a node is down; the rotation timed out; the engine or Consul is unreachable; this
        node is not a manager; the swarm has no leader or is not the recorded swarm

    CLI Example:

    .. code-block:: bash

        salt -t 660 rpiomega-master swarm.rotate_ca
    """
    old, new = ca.rotate_ca(_engine(), _store(), timeout)
    return {"old": old, "new": new}
