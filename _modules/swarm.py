"""
Inspect and change this node's Docker Swarm. The state module `swarm` builds the cluster.

The Python package `docker` and a running engine are needed only when a function is called, so the module loads before
either is installed. The default engine is unix:///var/run/docker.sock; override it with `swarm.docker_url` in the
minion configuration or with the argument `base_url`.

No function accepts or returns a join token, an unlock key or a CA key, because returns are stored in the job cache and
arguments are visible to every minion.

Errors are raised as CommandExecutionError, with the cause and a hint.
"""

from salt.exceptions import CommandExecutionError, SaltInvocationError

from omega.core import execution
from omega.core import pillar as salt_pillar
from omega.site import nodes as site_nodes
from omega.swarm import api, minion
from omega.swarm.api import MANAGER, WORKER
from omega.swarm.settings import node as settings_node

__func_alias__ = {"services_": "services"}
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
def info(base_url=None):
    """
    Return this node's state and role in a swarm, from its own engine.

    :param base_url: the engine's socket; default: the minion setting `swarm.docker_url`, or the local socket
    :return: dict: state (inactive, pending, active, locked or error), role (manager, worker or ""), node_id,
        cluster_id, address, managers (known addresses), leaderless (bool), certificate_expires (ISO 8601 in UTC, or
        None), description (the state in words)
    :raises CommandExecutionError: the engine is unreachable

    CLI Example:

    .. code-block:: bash

        salt '*' swarm.info
    """
    local = _engine(base_url).local()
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
def is_manager(base_url=None):
    """
    Return whether this node is a manager of a swarm, with or without a leader.

    :param base_url: the engine's socket; default: the minion setting `swarm.docker_url`, or the local socket
    :return: True or False
    :raises CommandExecutionError: the engine is unreachable

    CLI Example:

    .. code-block:: bash

        salt '*' swarm.is_manager
    """
    return _engine(base_url).local().control


@execution.errors_of_node
def nodes(base_url=None):
    """
    Return all nodes of the swarm, as a manager sees them.

    :param base_url: the engine's socket; default: the minion setting `swarm.docker_url`, or the local socket
    :return: list of dicts: id, hostname, role, availability, state, address, leader, reachable (managers; None for
        workers), labels
    :raises CommandExecutionError: the engine is unreachable; this node is not a manager; the swarm has no leader

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.nodes
    """
    return [_as_dict(node) for node in _engine(base_url).nodes()]


@execution.errors_of_node
def node_inspect(name, base_url=None):
    """
    Return the engine's full description of a node; on a manager.

    :param name: a unique hostname, or a NodeID
    :param base_url: the engine's socket; default: the minion setting `swarm.docker_url`, or the local socket
    :return: dict: the engine's response, with ID, Spec, Description, Status and ManagerStatus
    :raises CommandExecutionError: the engine is unreachable; this node is not a manager; the swarm has no leader; the
        node is unknown or ambiguous

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.node_inspect rpiomega-4
    """
    engine = _engine(base_url)
    return engine.inspect_node(engine.find(name).id)


@execution.errors_of_node
def cluster(base_url=None):
    """
    Return the engine's description of the swarm, without its join tokens; on a manager.

    :param base_url: the engine's socket; default: the minion setting `swarm.docker_url`, or the local socket
    :return: dict: the engine's response, with ID, Spec, TLSInfo and RootRotationInProgress
    :raises CommandExecutionError: the engine is unreachable; this node is not a manager; the swarm has no leader

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.cluster
    """
    return _engine(base_url).cluster()


@execution.errors_of_node
def services_(base_url=None):
    """
    Return the services of the swarm; on a manager.

    :param base_url: the engine's socket; default: the minion setting `swarm.docker_url`, or the local socket
    :return: list of dicts: id, name, image, mode ("replicated" or "global"), replicas (int or None)
    :raises CommandExecutionError: the engine is unreachable; this node is not a manager; the swarm has no leader

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.services
    """
    found = []
    for item in _engine(base_url).services():
        spec = item["Spec"]
        mode = spec.get("Mode") or {}
        found.append(
            {
                "id": item["ID"],
                "name": spec["Name"],
                "image": ((spec.get("TaskTemplate") or {}).get("ContainerSpec") or {}).get("Image"),
                "mode": next(iter(mode), "").lower(),
                "replicas": (mode.get("Replicated") or {}).get("Replicas"),
            }
        )
    return found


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


# -- changes -------------------------------------------------------------------------------------------------


@execution.errors_of_node
def init(address, base_url=None, **settings):
    """
    Initialise a standalone swarm on this node, without an election.

    Only for a node that is not in the site file. Cluster nodes use the state `swarm.initialized`, which cannot create a
    second swarm.

    :param address: advertise address; it cannot be changed later
    :param base_url: the engine's socket; default: the minion setting `swarm.docker_url`, or the local socket
    :param settings: data_path_addr, data_path_port, default_addr_pool (list), subnet_size, listen_address
    :return: dict: cluster_id, node_id; no token
    :raises CommandExecutionError: this node is in the site file or already in a swarm; the engine is unreachable or
        rejects the request

    CLI Example:

    .. code-block:: bash

        salt-call --local swarm.init 192.168.1.10
    """
    engine = _engine(base_url)
    if __opts__["id"] in site_nodes.nodes(salt_pillar.site(__pillar__)):
        raise CommandExecutionError(
            f"{__opts__['id']} belongs to a cluster: apply the state swarm instead, which cannot create a second swarm"
        )
    engine.init(address, **{name: value for name, value in settings.items() if not name.startswith("__")})
    local = engine.local()
    return {"cluster_id": local.cluster_id, "node_id": local.node_id}


@execution.errors_of_node
def leave(base_url=None):
    """
    Leave the swarm as a worker, without force. For a manager, use the state `swarm.absent`.

    :param base_url: the engine's socket; default: the minion setting `swarm.docker_url`, or the local socket
    :return: True if this node left, False if it was in no swarm
    :raises CommandExecutionError: this node is a manager; the engine is unreachable

    CLI Example:

    .. code-block:: bash

        salt rpiomega-4 swarm.leave
    """
    engine = _engine(base_url)
    local = engine.local()
    if local.state == "inactive":
        return False
    if local.control:
        node = __opts__["id"]
        raise CommandExecutionError(
            f"{node} is a manager: `salt {node} state.single swarm.absent name=swarm` drains and demotes it first"
            if len(local.managers) > 1
            else f"{node} is the only manager: to delete the swarm, run `docker swarm leave --force` there"
        )
    engine.leave()
    return True


@execution.errors_of_node
def node_update(
    name, role=None, availability=None, labels=None, remove_labels=None, replace_labels=False, base_url=None
):
    """
    Change a node's role, availability or labels, and keep the rest of its spec; on a manager.

    :param name: a unique hostname, or a NodeID
    :param role: manager or worker
    :param availability: active, pause or drain
    :param labels: mapping; merged into the node's labels
    :param remove_labels: list of label names to remove
    :param replace_labels: replace all of the node's labels with `labels`
    :param base_url: the engine's socket; default: the minion setting `swarm.docker_url`, or the local socket
    :return: dict: the changes, as {"role": {"old": ..., "new": ...}, ...}; empty if there are none
    :raises CommandExecutionError: the engine is unreachable; this node is not a manager; the swarm has no leader; the
        node is unknown or ambiguous; the demotion would lose the quorum; concurrent updates kept conflicting
    :raises SaltInvocationError: an argument is invalid

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.node_update rpiomega-4 availability=drain
    """
    desired = {
        "role": role,
        "availability": availability,
        "labels": labels,
        "labels_state": settings_node.REPLACE if replace_labels else settings_node.MERGE,
        "labels_to_remove": remove_labels,
    }
    invalid = settings_node.problem(**desired)
    if invalid:
        raise SaltInvocationError(invalid)
    return settings_node.apply(_engine(base_url), name, **desired)


def promote(name, base_url=None):
    """
    Promote a node to manager; on a manager.

    :param name: a unique hostname, or a NodeID
    :param base_url: the engine's socket; default: the minion setting `swarm.docker_url`, or the local socket
    :return: dict: as `swarm.node_update`
    :raises CommandExecutionError: as `swarm.node_update`

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.promote rpiomega-2
    """
    return node_update(name, role=MANAGER, base_url=base_url)


def demote(name, base_url=None):
    """
    Demote a node to worker, unless the remaining managers would have no quorum; on a manager.

    :param name: a unique hostname, or a NodeID
    :param base_url: the engine's socket; default: the minion setting `swarm.docker_url`, or the local socket
    :return: dict: as `swarm.node_update`
    :raises CommandExecutionError: as `swarm.node_update`

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.demote rpiomega-2
    """
    return node_update(name, role=WORKER, base_url=base_url)


@execution.errors_of_node
def remove_node(name, base_url=None):
    """
    Remove the entry of a node that has left the swarm, without force; on a manager.

    :param name: a unique hostname, or a NodeID
    :param base_url: the engine's socket; default: the minion setting `swarm.docker_url`, or the local socket
    :return: NodeID of the removed entry
    :raises CommandExecutionError: the engine is unreachable; this node is not a manager; the swarm has no leader; the
        node is unknown or ambiguous; the node has not left, or is a manager

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.remove_node rpiomega-4
    """
    engine = _engine(base_url)
    node = engine.find(name)
    engine.remove_node(node.id)
    return node.id
