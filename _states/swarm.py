"""
Form the cluster's Docker Swarm and manage its join tokens.

salt/swarm/init.sls applies these states to all nodes at the same time. The nodes coordinate through Consul:

========================== ======== ==================================================================================
State                      Runs on  Ensures that
========================== ======== ==================================================================================
``initialized``            all      one elected manager has created the swarm and published the first worker token
``joined``                 all      the node has fetched the worker token from Consul and joined with it
``member``                 all      the node has its role (managers promote by NodeID) and a healthy membership
``worker_token_published`` managers the token in Consul is the swarm's current worker token
``nodes_managed``          all      availability and labels match the site file, and unknown nodes get no tasks
``join_tokens_rotated``    managers both tokens were rotated after the last change of the membership
========================== ======== ==================================================================================

Every node joins with the worker token, which is stored in the Consul key ``rpiomega/swarm/worker-token`` and protected
by ACLs. The manager token is never used and never leaves the managers' engines. No token appears in the pillar, in a
state's arguments or return, in a log, or in the job cache.
"""

import functools

from omega.board.site import nodes as site_nodes
from omega.cluster.consul import client, engine_lock
from omega.cluster.swarm import absent as swarm_absent
from omega.cluster.swarm import data_labels, manager, minion, returns, tokens
from omega.cluster.swarm.api import WORKER
from omega.cluster.swarm.member import loop, plan
from omega.cluster.swarm.member import run as member_run
from omega.cluster.swarm.nodes import run as nodes_run
from omega.cluster.swarm.record import SwarmStore
from omega.master import removal
from omega.system import pillar as salt_pillar

_engine, _store = minion.of_module(globals())


def __virtual__():
    return "swarm"


def initialized(name, timeouts=None, min_free_mb=500, default_addr_pool=None, cert_expiry=None):
    """
    Ensure that the cluster has exactly one swarm, and publish its first worker token.

    The nodes with the role manager hold an election in Consul, and all other nodes wait for the result. The winner runs
    `swarm init`, records the ClusterID, and publishes the worker token before it releases the election lock. The record
    is permanent, so no node can initialise a second swarm. An existing swarm without a record is adopted.

    :param name: name of the cluster; informational
    :param timeouts: as for `swarm.member`
    :param min_free_mb: MiB that must be free in the engine's data directory
    :param default_addr_pool: list of subnets for overlay networks; it cannot be changed later
    :param cert_expiry: lifetime of the node certificates of a new swarm, as for `swarm.cluster`
    :return: state return; on the winner, changes has `swarm`

    .. code-block:: yaml

        swarm.initialized:
          swarm.initialized:
            - name: omega
            - timeouts: {bootstrap: 600}
    """
    pool = tuple(default_addr_pool or ())
    return _converge(
        name, timeouts, goal=plan.swarm_initialized, address_pool=pool, cert_expiry=cert_expiry, min_free_mb=min_free_mb
    )


def joined(name, timeouts=None, min_free_mb=500):
    """
    Ensure that this node has joined the swarm, with the worker token fetched from Consul.

    The node fetches the token with its own Consul ACL token, tries each manager in turn, and then publishes its NodeID.
    The token is held in memory only, and is fetched again for every attempt, so a rotation during the join is harmless.
    If a manager rejects the token, the node also asks the managers, through the master's reactor, to publish the
    current token. Future managers join as workers too; `swarm.member` has them promoted.

    :param name: name of the cluster; informational
    :param timeouts: as for `swarm.member`
    :param min_free_mb: as for `swarm.initialized`
    :return: state return; after a join, changes has `swarm` and `published`

    .. code-block:: yaml

        swarm.joined:
          swarm.joined:
            - name: omega
            - require:
              - swarm: swarm.initialized
    """
    return _converge(name, timeouts, goal=plan.node_joined, min_free_mb=min_free_mb)


def member(name, role=None, address=None, timeouts=None, default_addr_pool=None, min_free_mb=500):
    """
    Ensure that this node is a healthy member of the cluster's swarm, in its role.

    A manager promotes the nodes that wait for it, and steps down if its role is now worker. A node whose entry was
    removed from the node list leaves and rejoins. Because a repair can need it, this state also does the work of
    `swarm.initialized` and `swarm.joined` when necessary.

    Nothing is forced. The state fails with a hint if the node is in another swarm, its swarm state is locked or broken,
    its address has changed, its certificate has expired, or its demotion would lose the quorum. After a timeout, the
    next run continues where this one stopped.

    :param name: name of the cluster; informational
    :param role: `manager` or `worker`; default: from the node's roles in the pillar
    :param address: advertise address; default: the node's address in the pillar
    :param timeouts: mapping of seconds to wait, with any of these keys (defaults in parentheses):

        - bootstrap (900): for another node to initialise the swarm
        - initializer (45): for a node whose initialisation was interrupted
        - join (120): for a manager to accept this node
        - promote (120): for this node's promotion; on a manager, for joining managers to promote
        - gather (30): after initialising the swarm, for managers that are alive but have not started to join
        - engine (60): for an engine that is unreachable, as during a restart
        - consul (15): for an unreachable Consul agent
        - election (25): for Consul to elect a leader
        - clock (90): for time synchronisation before an init or a join. The node then continues, unless timestamps in
          Consul prove that its clock is behind

    :param default_addr_pool: as for `swarm.initialized`
    :param min_free_mb: MiB that must be free in the engine's data directory before this node joins or is promoted
    :return: state return; changes can have swarm, published, role, promoted and others, each {old, new} or a list of
        node names

    .. code-block:: yaml

        swarm.member:
          swarm.member:
            - name: omega
            - timeouts: {promote: 60}
    """
    return _converge(
        name,
        timeouts,
        role=role,
        address=address,
        address_pool=tuple(default_addr_pool or ()),
        min_free_mb=min_free_mb,
    )


def worker_token_published(name, timeout=manager.TIMEOUT):
    """
    Ensure that Consul has the swarm's current worker token, so that new nodes can join.

    The published token becomes outdated when it is rotated by hand (`docker swarm join-token --rotate worker`) or when
    a CA rotation finishes in the background. The token is written under a Consul lock, so the state can run on all
    managers at once. It does nothing on a worker, and only warns while Consul has no leader.

    :param name: name of the cluster; informational
    :param timeout: seconds to retry while the engine or Consul is unreachable
    :return: state return; changes can have `worker token`, which never contains the token

    .. code-block:: bash

        salt rpiomega-master state.single swarm.worker_token_published omega
    """

    def create():
        return tokens.WorkerTokenPublisher(_engine(), _store(), salt_pillar.site(__pillar__), timeout)

    return returns.run_state(__opts__, name, create)


def join_tokens_rotated(name, timeout=manager.TIMEOUT):
    """
    Ensure that the join tokens were rotated after the last change of the swarm's membership.

    The worker token is rotated after a node has joined or left, and the manager token after the set of managers has
    changed. A token that a new or removed node has seen is thereby revoked. One manager rotates under a Consul lock,
    publishes the new worker token, and records the membership; the other managers then find nothing to do.

    Apply this state after `swarm.nodes_managed`, which waits for nodes that are still joining. A node that is later
    still does not delay the rotation: it fetches the new token. The state does nothing on a worker, and only warns
    while Consul has no leader. To rotate a token unconditionally, call the function `swarm.rotate_tokens`.

    :param name: name of the cluster; informational
    :param timeout: seconds to retry while the engine or Consul is unreachable
    :return: state return; changes can have `rotated`, the list of roles whose tokens were rotated

    .. code-block:: yaml

        swarm.join_tokens_rotated:
          swarm.join_tokens_rotated:
            - name: omega
            - require:
              - swarm: swarm.nodes_managed
    """

    def create():
        return tokens.JoinTokenRotator(_engine(), _store(), salt_pillar.site(__pillar__), timeout)

    return returns.run_state(__opts__, name, create)


def nodes_managed(name, gather_timeout=20, timeout=manager.TIMEOUT):
    """
    Ensure that the swarm's node list matches the site file. Managers do the work, and can all do so at once.

    Nodes are identified by their published NodeID, not by their hostname.

    - Availability and labels come from the pillar (`rpiomega:nodes:<node>`, `rpiomega:swarm:labels`).
    - A reinstalled board inherits the availability and labels of its old entry, which is then removed. A data label
      takes effect only once the data is found on the node.
    - Entries of interrupted joins are removed. An entry that is up is never removed.
    - An unknown node is paused, and a node that was deleted from the site file is drained. Both are reported.
    - A node that has another node's hostname is drained and reported.
    - A node whose entry is missing is marked in Consul, so that its `swarm.member` rejoins. The state fails there.
    - Each node of the site gets the labels `rpiomega.member` and `rpiomega.remote`, and each service a constraint that
      requires one of them. A new remote node stays drained until no service lacks it.

    :param name: name of the cluster; informational
    :param gather_timeout: seconds to wait for nodes that are still joining, so that one apply covers all of them
    :param timeout: seconds to retry while the engine or Consul is unreachable
    :return: state return; changes can have availability and labels by node, `removed`, `promoted`, `forgotten in
        Consul`, `not in the node list` and `confined`

    .. code-block:: yaml

        swarm.nodes_managed:
          swarm.nodes_managed:
            - name: omega
            - require:
              - swarm: swarm.member
    """

    def create():
        engine = _engine()
        store = _store()
        confirm = functools.partial(data_labels.confirm, engine, store, data_labels.Peers(__opts__, __salt__))
        return nodes_run.Reconciler(engine, store, salt_pillar.site(__pillar__), gather_timeout, timeout, confirm)

    return returns.run_state(__opts__, name, create)


def absent(name, drain_timeout=120, demote_timeout=60):
    """
    Ensure that this node is in no swarm. Only `swarm.clean` includes this state; a plain `state.apply` never does.

    A worker leaves, and its tasks are rescheduled. A manager is drained and demoted first, and only if the remaining
    managers keep the quorum; the last manager is refused. Nothing is forced.

    :param name: name of the cluster; informational
    :param drain_timeout: seconds to wait until a manager's tasks have moved to other nodes
    :param demote_timeout: seconds to wait until a manager's demotion has taken effect
    :return: state return; changes can have availability, role, published and swarm

    .. code-block:: bash

        salt rpiomega-4 state.single swarm.absent omega
    """

    def create():
        store = SwarmStore(removal.own_client(__opts__, __pillar__), __opts__["id"])
        return swarm_absent.LeaveRun(_engine(), store, drain_timeout, demote_timeout)

    return returns.run_state(__opts__, name, create)


def _converge(name, timeouts, goal=lambda facts: "", **desired):
    """Run the membership loop up to `goal` (default: to its end). `desired` overrides the pillar's values."""

    def create():
        spec = member_run.member_spec(salt_pillar.site(__pillar__), __opts__["id"], **desired)
        return member_run.MemberRun(
            _engine(),
            _store(),
            spec,
            timeouts=member_run.Timeouts.parse(timeouts),
            notify=_notify_managers,
            restart=_restart_engine,
            goal=goal,
            shared=__context__.setdefault("swarm.progress", member_run.SharedProgress()),
        )

    def execute(run):
        if __opts__["test"]:
            result, comment, run.changes = loop.predict(run)
            return result, comment
        run.shared.predicted = None  # a prediction for a `prereq` is outdated by this run
        result = loop.apply(run)
        if "swarm" in run.changes and run.spec.role == WORKER:
            _notify_managers(run.spec.node)
        return result

    return returns.run_state(__opts__, name, create, execute)


def _notify_managers(node):
    """Send the event that makes the master's reactor call the managers. A masterless minion sends nothing."""
    if __opts__.get("file_client") == "local" or __opts__.get("local"):
        return
    managers = site_nodes.with_role(salt_pillar.site(__pillar__), "manager")
    __salt__["event.send"](member_run.JOINED_EVENT, {"node": node, "managers": managers})


def _restart_engine(node):
    """Restart this node's engine; return an error message or None."""
    consul = functools.partial(client.from_salt, __opts__, __pillar__)
    return engine_lock.restart_unhealthy(node, consul, minion.url(__opts__, __pillar__))
