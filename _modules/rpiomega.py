"""
Remove a node's Consul entries, its secrets on the master, and its local files. The module `swarm` covers the swarm.

`rpiomega remove NODE` calls these functions.
"""

from omega.master import removal as removal_node
from omega.system import consul_agent, execution
from omega.system import pillar as salt_pillar


def __virtual__():
    return "rpiomega"


@execution.errors_of_node
def removal(node):
    """
    Report what Consul and the master's secrets still hold for a node. Run this on the master.

    :param node: the node's name
    :return: dict: address (from the site file or Consul, or ""), consul (alive, leaving, left, failed, absent), refused
        (why Consul needs it, or ""), token, policy, secrets (bool each), endpoint (the public address of a remote node)
    :raises CommandExecutionError: ``node`` is not a valid name, this is not the master, or Consul is unreachable

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master rpiomega.removal rpiomega-4
    """
    client = removal_node.clients(__opts__, __pillar__, management=True)
    return removal_node.gather_facts(client, salt_pillar.site(__pillar__), node)


@execution.errors_of_node
def forget(node):
    """
    Remove an unreachable node from Consul, revoke its token and delete its secrets. Run this on the master.

    :param node: the node's name
    :return: list of the actions taken
    :raises CommandExecutionError: as ``rpiomega.removal``; Consul sees the node alive, or needs it for its quorum

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master rpiomega.forget rpiomega-4
    """
    return removal_node.forget(removal_node.clients(__opts__, __pillar__, management=True), node)


@execution.errors_of_node
def revoke(node):
    """
    Revoke the Consul token of a compromised node, and delete its secrets. Run this on the master.

    :param node: the node's name
    :return: dict: server (bool: the node is one of Consul's servers, which have all tokens)
    :raises CommandExecutionError: as ``rpiomega.removal``

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master rpiomega.revoke rpiomega-4
    """
    return removal_node.revoke(removal_node.clients(__opts__, __pillar__, management=True), node)


@execution.errors_of_node
def rotate_consul(rebuild=False, compromised=True):
    """
    Generate a new gossip key for Consul. Run this on the master, then apply the state ``consul`` on all nodes at once.

    The key reaches the nodes in their pillars. ``consul keyring`` would send it to every agent that has the old key.

    :param rebuild: also generate a new CA and new tokens. The agents then discard their data and form a new cluster,
        which gets a copy of the key/value store. Tokens and policies that you created yourself are lost
    :param compromised: with ``rebuild``, also replace a manager's other secrets: the CA for .local names, and the CA
        and push password of the registry for built images
    :return: True
    :raises CommandExecutionError: this is not the master; with ``rebuild``, Consul is unavailable

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master rpiomega.rotate_consul
    """
    client = removal_node.clients(__opts__, __pillar__, management=True)
    removal_node.rotate_secrets(client, bool(rebuild), compromised=bool(compromised))
    return True


@execution.errors_of_node
def leave_consul(container=consul_agent.CONTAINER):
    """
    Make this node's Consul agent leave the cluster gracefully, and remove its container. Its data is kept.

    :param container: the name of the agent's container
    :return: a description of the action taken; "" if there was no agent
    :raises CommandExecutionError: the agent did not leave, or the engine refused or did not answer

    CLI Example:

    .. code-block:: bash

        salt rpiomega-4 rpiomega.leave_consul
    """
    return removal_node.leave_consul(removal_node.clients(__opts__, __pillar__), container)


def leave_clock():
    """
    Remove the drop-ins that make this node's boot and Docker Engine wait for a synchronised clock.

    :return: list of the files that were removed

    CLI Example:

    .. code-block:: bash

        salt rpiomega-4 rpiomega.leave_clock
    """
    removed, waits = removal_node.leave_clock()
    for name in waits:
        __salt__["service.disable"](name)
    if removed:
        __salt__["service.systemctl_reload"]()
    return removed


def leave_backup():
    """
    Disable this node's backups: stop the timers, and remove the units and the key. The repository is kept.

    :return: list of the files that were removed

    CLI Example:

    .. code-block:: bash

        salt rpiomega-4 rpiomega.leave_backup
    """
    for name in removal_node.backup_units():
        __salt__["service.stop"](name)
        __salt__["service.disable"](name)
    removed = removal_node.leave_backup()
    if removed:
        __salt__["service.systemctl_reload"]()
    return removed
