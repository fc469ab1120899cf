"""
Consul: keys, transactions, sessions, locks, elections, the agent, catalog, health, ACLs, snapshots.

It replaces the ``consul`` module that Salt had in core until 3007, with the same functions and arguments. The
functions and their documentation are in ``_utils/omega/consul/exec/*.py``. This module adds the arguments that all of
them take, with defaults from Salt's configuration:

consul_url
    of the agent; default: ``consul.url`` of the minion's configuration or pillar, else http://127.0.0.1:8500
token
    ACL token; default: ``consul.token`` of the minion's configuration or pillar, else pillar
    ``rpiomega_secrets:consul:token``. Functions for ACLs, snapshots and servers use the management token, on the
    node whose pillar has it. The master's job cache keeps arguments, so configure the token instead.

Every function returns ``{"res": bool, ...}`` with ``data`` or ``message`` (and ``kind`` where it failed:
unreachable, no_leader, timeout, denied, not_found, conflict, lost, bad_request) within the time-out
``consul.timeout``, 3 seconds by default. A missing argument, or text in place of a number, raises SaltInvocationError;
only for a missing ``enable`` or ``id``, and ``node`` or ``address`` of the catalog, ``res`` is False, as in Salt.
Reads are consistent unless ``stale=True``. No return contains a token.

Requires py-consul.
"""

import time

from omega.consul import client as consul_client
from omega.consul import recover, tokens, trouble
from omega.consul.exec import acl, agent, catalog, common, kv, servers, session, snapshot
from omega.core import pillar as salt_pillar
from omega.docker import containers, engine
from omega.secrets import store
from omega.site import nodes as site_nodes

__virtualname__ = "consul"
__func_alias__ = {"list_": "list"}

_SOURCES = (
    kv,
    session,
    agent,
    catalog,
)
_MANAGING = (acl, snapshot, servers)


def __virtual__():
    try:
        consul_client.load_library()
    except consul_client.ConsulError as error:
        return False, str(error)
    return __virtualname__


def _connect(consul_url, token):
    client = consul_client.from_salt(__opts__, __pillar__, consul_url, token)
    client.name = __opts__.get("id")
    return client


def _manage(consul_url, token):
    return _connect(consul_url, token or salt_pillar.management_token(__pillar__))


for _sources, _client in ((_SOURCES, _connect), (_MANAGING, _manage)):
    for _source in _sources:
        for _function in _source.FUNCTIONS:
            globals()[_function.__name__] = common.expose(_function, _client)


def rotate_node_token(node, secrets="/etc/rpiomega/secrets"):
    """
    Make a new Consul token for a node and revoke the old one at once. On the master only. Consul refuses the node's
    agent until ``salt NODE state.apply consul`` has given it the new token; the swarm is not affected.

    :param node: the node's name
    :param secrets: the folder of the cluster's secrets
    :return: ``{"res": True, "message": next step}``; no token is in it

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master consul.rotate_node_token rpiomega-4
    """
    node, site = str(node), salt_pillar.site(__pillar__)
    if not salt_pillar.management_token(__pillar__):
        return _no(f"{__opts__['id']} has no management token: run this on the master, {site_nodes.master(site)}")
    if node not in site_nodes.nodes(site):
        return _no(f"{node} is not among the site's nodes")
    client = _manage(None, None)
    try:
        client.wait_ready(0)  # before the file changes: a refused call must leave everything as it was
        token = store.Store(secrets).rotate_consul_token(node)
        tokens.node_token(client, site, node, token)
    except OSError as error:
        return _no(f"{node} keeps its token, no new one could be written: {error}")
    except consul_client.ConsulError as error:
        return {**common.failed(error), "success": False}
    return common.done(f"{node} has a new token; now: salt {node} state.apply consul")


def recover_peers(confirm=None, container="rpiomega-consul", timeout=60):
    """
    Make this node the only Consul server, with its own data, after all other servers are lost for good. Data that only
    they had is lost. Run it on one server, the one with the newest data, and never while another server with data may
    come back: delete that server's data first. Without ``confirm`` it only returns what it would do; it changes nothing
    while the cluster has a leader.

    :param confirm: this node's name
    :param container: name of the agent's container
    :param timeout: seconds to wait for a leader afterwards
    :return: ``{"res": True, "message": ...}``; ``res`` False with what it would do, or with what went wrong

    CLI Example:

    .. code-block:: bash

        salt-call --local consul.recover_peers confirm=rpiomega-2
    """
    node, seconds = __opts__["id"], common.seconds(timeout)
    try:
        found = containers.container(engine.connect(), container)
        if found is None:
            return _no(f"{node} has no container {container}: recover on a node that was a Consul server")
        folder, address = recover.place(found.attrs)
        client = _connect(None, None)
        recover.check_lost(client, node, lambda: time.sleep(recover.PAUSE))
        peer = recover.peers(folder, address)
        if str(confirm) != node:
            text = f"would make {node} ({peer[0]['address']}, {folder}) Consul's only server and restart {container}"
            return _no(f"{text}; to do it: confirm={node}")
        start = f"`docker start {container}`"
        with engine.asking(f"container {container} did not stop, so nothing was written", f"{start}, run again"):
            found.stop(timeout=20)
        try:
            recover.write(folder, address)
        finally:
            with engine.asking(f"container {container} does not start", f"run {start}"):
                found.start()
        try:
            recover.wait_leader(client, node, seconds)
        except consul_client.ConsulError as error:
            raise consul_client.ConsulError(error.kind, trouble.explained(error, container)) from None
    except engine.EngineError as error:
        return _no(str(error))
    except OSError as error:
        return _no(f"{node}: peers.json was not written, {container} runs with its old peers again: {error}")
    except consul_client.ConsulError as error:
        return {**common.failed(error), "success": False}
    return common.done(
        f"{node} is Consul's only server now and has kept its data. Servers without data join it automatically; "
        "`sudo salt-call consul.wait_voters names=NODE,NODE` waits for those"
    )


def _no(message):
    return {**common.refused(message, "bad_request"), "success": False}
