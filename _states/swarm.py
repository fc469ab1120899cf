"""
Membership of this node in the cluster's Docker Swarm.

`swarm.member` brings a node into the role that the site's pillar gives it: it initialises the swarm if the
cluster has none, joins it, or waits to be promoted. It can run on all nodes at the same moment, in any order:
Consul decides who initialises. `swarm.absent` takes a node out, and only where it is called.
"""

import functools

from omega.consul import client, engine_lock
from omega.core import pillar as salt_pillar
from omega.removal import node as removal_node
from omega.services import pinning
from omega.site import nodes as site_nodes
from omega.swarm import absent as swarm_absent
from omega.swarm import minion, returns
from omega.swarm.api import WORKER
from omega.swarm.member import loop
from omega.swarm.member import run as member_run
from omega.swarm.nodes import run as nodes_run
from omega.swarm.record import Store

_engine, _store = minion.of_module(globals())


def __virtual__():
    return "swarm"


def _notify(node):
    """Send the event on which the master's reactor calls the managers. Without a master nothing is sent."""
    if __opts__.get("file_client") == "local" or __opts__.get("local"):
        return
    managers = site_nodes.with_role(salt_pillar.site(__pillar__), "manager")
    __salt__["event.send"](member_run.JOINED_EVENT, {"node": node, "managers": managers})


def _restart(base_url):
    """Return the function that restarts this node's engine, for a run of `swarm.member`."""
    url = minion.url(__opts__, __pillar__, base_url)
    consul = functools.partial(client.from_salt, __opts__, __pillar__)
    return lambda node: engine_lock.restart_unhealthy(node, consul, url)


def member(
    name,
    role=None,
    node=None,
    address=None,
    managers=None,
    base_url=None,
    bootstrap_timeout=300,
    initializer_timeout=45,
    join_timeout=120,
    promote_timeout=120,
    gather_timeout=30,
    engine_timeout=60,
    consul_timeout=15,
    election_timeout=25,
    clock_timeout=90,
    listen_addr=None,
    data_path_addr=None,
    data_path_port=None,
    default_addr_pool=None,
    subnet_size=None,
    min_free_mb=500,
    readdress=False,
    rejoin=False,
    unlock_key_file=None,
):
    """
    Make sure that this node is a member of the cluster's swarm, in its role.

    Nothing is forced: a node that is in another swarm, whose swarm state is locked or broken, whose address is not the
    site's, whose certificate has expired, or whose role would cost the swarm its quorum, is refused with the reason
    and the hint. A node whose entry in the node list was removed by hand, as the managers have marked in Consul, leaves
    and joins again. A run that could not finish (result False) says what it waited for; the next run goes on from
    there.

    :param name: name of the cluster; a label only
    :param role: `manager` or `worker`; default: the node's roles in pillar rpiomega:nodes
    :param node: name of this node; default: the minion ID. The engine's hostname must be the same
    :param address: address to advertise; default: the node's address in pillar. Changed later only with `readdress`
    :param managers: mapping {name: address} of all nodes with role manager; default: from pillar
    :param base_url: the engine's socket; default `swarm.docker_url` of the minion's configuration, then
        unix:///var/run/docker.sock
    :param bootstrap_timeout: seconds to wait until another node has initialised the swarm
    :param initializer_timeout: seconds to wait for a node that began to initialise and was interrupted
    :param join_timeout: seconds to try to join, over all managers
    :param promote_timeout: seconds to wait until a manager promotes this node; as a manager: seconds to wait
        for managers-to-be that are joining right now, so that they are promoted within this run
    :param gather_timeout: seconds to wait, after this very run initialised or recorded the swarm, for managers-to-be
        that Consul sees alive and that have not begun to join
    :param engine_timeout: seconds to retry while the engine does not answer, as while it restarts
    :param consul_timeout: seconds to retry while Consul does not answer
    :param election_timeout: seconds to retry while Consul has no leader
    :param clock_timeout: seconds to wait, before this node initialises or joins the swarm, until its clock is
        synchronised; after that it goes on, unless another node has written to Consul at a later time
    :param listen_addr: address or interface the engine listens on for other managers; default: all
    :param data_path_addr: address or interface for the traffic between containers
    :param data_path_port: UDP port of it, only used when the swarm is initialised; default 4789
    :param default_addr_pool: subnets for overlay networks, only used when the swarm is initialised
    :param subnet_size: prefix length of each of them, only used when the swarm is initialised
    :param min_free_mb: MiB that must be free in the engine's data folder before this node is taken into the swarm or
        made a manager
    :param readdress: True: a node whose address changed leaves and joins again, as a new node of the swarm; a manager
        only while all others can be reached, and only after its demotion
    :param rejoin: True: a node whose certificate expired leaves and joins again, as a new node of the swarm; a manager
        only while the others are a quorum without it
    :param unlock_key_file: file with the key that unlocks a manager of an autolocked swarm, readable by root only;
        default `swarm.unlock_key_file` of the minion's configuration, then /etc/rpiomega/secrets/swarm/unlock-key
    :return: Salt's state return; changes may have swarm, published, role, promoted, worker token and more, each {old,
        new} or a list of names

    .. code-block:: yaml

        swarm:
          swarm.member:
            - name: omega
            - promote_timeout: 60

    .. code-block:: bash

        salt rpiomega-3 state.single swarm.member omega readdress=True
    """
    settings = {
        "listen_address": listen_addr,
        "data_path_addr": data_path_addr,
        "data_path_port": data_path_port,
        "default_addr_pool": default_addr_pool,
        "subnet_size": subnet_size,
    }
    timeouts = member_run.Timeouts(
        bootstrap=bootstrap_timeout,
        initializer=initializer_timeout,
        join=join_timeout,
        promote=promote_timeout,
        gather=gather_timeout,
        engine=engine_timeout,
        consul=consul_timeout,
        election=election_timeout,
        clock=clock_timeout,
    )
    allowed = {"readdress": readdress, "rejoin": rejoin, "min_free_mb": min_free_mb}

    def make():
        site = salt_pillar.site(__pillar__)
        want = member_run.wanted(site, node or __opts__["id"], role, address, managers, settings, **allowed)
        keyring = minion.keyring(__opts__, __pillar__, unlock_key_file)
        how = {"timeouts": timeouts, "notify": _notify, "keyring": keyring, "restart": _restart(base_url)}
        return member_run.Run(_engine(base_url), _store(want.node), want, **how)

    def act(run):
        if __opts__["test"]:
            result, comment, run.changes = loop.predict(run)
            return result, comment
        result = loop.apply(run)
        if "swarm" in run.changes and run.want.role == WORKER:
            _notify(run.want.node)
        return result

    return returns.carried_out(__opts__, name, make, act, node)


def nodes_managed(name, node=None, base_url=None, gather_timeout=20, timeout=30):
    """
    Make sure that the nodes of the swarm are as the site says. A manager does this for all, a worker nothing.

    Availability and labels of the site's nodes come from pillar (`rpiomega:nodes:<node>:availability` and `labels`,
    `rpiomega:swarm:labels`). A node is identified by the NodeID it has published, not by its hostname. If a board
    was reinstalled, its availability and labels move from the stale entry to the new one, and the stale entry is
    removed, as are entries of interrupted joins. The label of a service's data counts on the new entry only once that
    node has the data. A node that the site does not know is paused, one that was taken out
    of the site file is drained, and both are reported; nothing that answers is removed. A node of the site whose NodeID
    is not in the node list is reported and marked in Consul, so that its `swarm.member` joins again; on that node the
    result is False. When nodes have joined or left, the join tokens are rotated. May run on all managers at once.

    :param name: name of the cluster; a label only
    :param node: name of this node; default: the minion ID
    :param base_url: the engine's socket, as for `swarm.member`
    :param gather_timeout: seconds to wait for nodes that are joining right now, so that the tokens are rotated once
    :param timeout: seconds to retry while the engine or Consul does not answer
    :return: Salt's state return; changes: availability and labels by node, removed, forgotten in Consul, not in the
        node list, join tokens (no token is in it)

    .. code-block:: yaml

        swarm.nodes_managed:
          swarm.nodes_managed:
            - name: omega
            - require:
              - swarm: swarm.member
    """

    def make():
        engine, store = _engine(base_url), _store(node)
        confirm = functools.partial(pinning.confirm, engine, store, pinning.Peers.of_minion(globals(), store))
        return nodes_run.Reconciler(engine, store, salt_pillar.site(__pillar__), gather_timeout, timeout, confirm)

    return returns.carried_out(__opts__, name, make, node=node)


tended = nodes_managed  # the name until 0.2


def absent(name, node=None, base_url=None, drain_timeout=120, demote_timeout=60):
    """
    Make sure that this node is in no swarm. Only `swarm.clean` includes it; a plain `state.apply` never does.

    A manager is drained, demoted and then leaves, and only while the managers that stay can keep the quorum;
    the last manager is refused. A worker leaves; its tasks are started elsewhere. Nothing is forced.

    :param name: name of the cluster; a label only
    :param node: name of this node; default: the minion ID
    :param base_url: the engine's socket, as for `swarm.member`
    :param drain_timeout: seconds until the tasks of a manager have moved away
    :param demote_timeout: seconds until the demotion of a manager has taken effect
    :return: Salt's state return; changes may have availability, role, published, swarm

    .. code-block:: bash

        salt rpiomega-4 state.single swarm.absent omega
    """

    def make():
        store = Store(removal_node.clients(__opts__, __pillar__), node or __opts__["id"])
        return swarm_absent.Leaver(_engine(base_url), store, drain_timeout, demote_timeout)

    return returns.carried_out(__opts__, name, make, node=node)
