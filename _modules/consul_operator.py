"""
Operations on Consul's servers: health, snapshots, token rotation and outage recovery.

Part of the module ``consul``; consul.py describes the common arguments and results.
"""

import time

from omega.consul import client as consul_client
from omega.consul import diagnose, execution, recover, snapshot, tokens
from omega.consul import servers as consul_servers
from omega.consul.client import ConsulError
from omega.consul.execution import as_int, as_seconds, failure, require, result, salt_function, success
from omega.core import consul_agent, layout
from omega.core import pillar as salt_pillar
from omega.docker import containers, engine
from omega.secrets import store
from omega.site import nodes as site_nodes

__virtualname__ = "consul"


def __virtual__():
    return execution.virtual(__virtualname__)


def _client(consul_url=None, token=None):
    return consul_client.management(__opts__, __pillar__, consul_url, token)


# -- health ------------------------------------------------------------------------------------------------


@salt_function
def servers(consul_url=None, token=None):
    """
    List Consul's servers with their Raft and autopilot status. Requires ``operator`` read permission.

    :return: ``{"res": True, "data": {"servers": [{"name", "address", "voter", "leader", "healthy"}],
        "failure_tolerance": int}}``; ``failure_tolerance`` is the number of servers that may still fail

    CLI Example:

    .. code-block:: bash

        salt master consul.servers
    """
    peers = consul_servers.read(_client(consul_url, token))
    fields = ("name", "address", "voter", "leader", "healthy")
    rows = [{field: getattr(peer, field) for field in fields} for peer in peers]
    return result({"servers": rows, "failure_tolerance": consul_servers.failure_tolerance(peers)})


# -- snapshots ---------------------------------------------------------------------------------------------


@salt_function
def snapshot_save(path, stale=False, timeout=60, consul_url=None, token=None):
    """
    Save Consul's state to a file with mode 0600. It includes all keys, sessions, and ACL tokens with their secrets.

    The file appears only after its checksums have been verified.

    :param path: the file on the minion
    :param stale: allow a stale read, which works without a quorum
    :param timeout: seconds to wait for the snapshot
    :return: ``{"res": True, "message": ..., "data": {"path", "size", "index", "version"}}``

    CLI Example:

    .. code-block:: bash

        salt master consul.snapshot_save path=/var/backups/consul/today.snap
    """
    require(path=path)
    info = snapshot.save(_client(consul_url, token).clone(as_seconds(timeout)), path, stale)
    return success(f"Saved Consul's state to {path}.", data=info)


@salt_function
def snapshot_restore(path, force=False, timeout=60, consul_url=None, token=None):
    """
    Restore a snapshot. This replaces all keys, sessions and ACLs in the cluster, so it requires ``force=True``.

    :param path: the snapshot file on the minion
    :param force: restore the snapshot; without it, the file is only verified
    :param timeout: seconds to wait for the restore
    :return: as ``consul.snapshot_save``

    CLI Example:

    .. code-block:: bash

        salt master consul.snapshot_restore path=/var/backups/consul/today.snap force=True
    """
    require(path=path)
    timeout = as_seconds(timeout)
    info = snapshot.inspect(path)
    if not force:
        message = f"Not restored: {path} (index {info['index']}) would replace all of Consul's state"
        return failure("bad_request", f"{message}; call again with force=True", data=info)
    snapshot.restore(_client(consul_url, token).clone(timeout), path)
    return success(f"Restored Consul's state from {path}.", data=info)


@salt_function
def snapshot_rotate(path, keep=14, token_file=None, timeout=60, consul_url=None, token=None):
    """
    Save a snapshot under a timestamped name, then delete the oldest ones. Nothing is deleted if saving fails.

    The systemd timer rpiomega-consul-snapshot calls this function on the master.

    :param path: the snapshot directory; created with mode 0700 if it is missing
    :param keep: number of snapshots to keep, at least 1
    :param token_file: file that contains the token, for calls without a pillar
    :param timeout: seconds to wait for Consul, and again for the snapshot
    :return: as ``consul.snapshot_save``; ``data`` also has ``removed``, the names of the deleted files

    CLI Example:

    .. code-block:: bash

        salt-call --local consul.snapshot_rotate path=/var/backups/consul keep=7 token_file=/root/consul.token
    """
    require(path=path)
    info = snapshot.rotate(_client(consul_url, token), path, as_int("keep", keep), token_file, as_seconds(timeout))
    return success(f"Saved Consul's state to {info['path']}.", data=info)


# -- recovery ----------------------------------------------------------------------------------------------


@salt_function
def rotate_node_token(node, secrets=layout.SECRETS):
    """
    Generate a new Consul token for a node and revoke the old one immediately. Run it on the master.

    Consul rejects the node's agent until ``salt NODE state.apply consul`` has delivered the new token. The swarm is not
    affected.

    :param node: name of the node
    :param secrets: the directory of the cluster's secrets
    :return: ``{"res": True, "message": next step}``

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master consul.rotate_node_token rpiomega-4
    """
    node = str(node)
    site = salt_pillar.site(__pillar__)
    if not salt_pillar.management_token(__pillar__):
        hint = f"run this on the master, {site_nodes.master(site)}"
        return failure("bad_request", f"{__opts__['id']} has no management token: {hint}")
    if node not in site_nodes.nodes(site):
        return failure("bad_request", f"{node} is not in the site file")
    client = _client()
    client.wait_ready(0)  # fail before the token file changes
    try:
        secret = store.Store(secrets).rotate_consul_token(node)
    except OSError as error:
        return failure("bad_request", f"{node} keeps its token, because the new one cannot be saved: {error}")
    tokens.ensure_node(client, site, node, secret)
    return success(f"{node} has a new token; now: salt {node} state.apply consul")


@salt_function
def recover_peers(confirm=None, container=consul_agent.CONTAINER, timeout=60):
    """
    Make this node the only Consul server after all other servers are permanently lost.

    Writes that only the lost servers had received are lost. Run it on one server only, the one with the newest data,
    and wipe the data of the other servers before they return. It changes nothing while the cluster has a leader.

    :param confirm: the name of this node; without it, the function only reports what it would do
    :param container: name of the agent's container
    :param timeout: seconds to wait for a leader afterwards
    :return: ``{"res": True, "message": ...}``

    CLI Example:

    .. code-block:: bash

        salt-call --local consul.recover_peers confirm=rpiomega-2
    """
    node = __opts__["id"]
    timeout = as_seconds(timeout)
    client = consul_client.from_salt(__opts__, __pillar__)
    try:
        agent = containers.container(engine.connect(), container)
        if agent is None:
            return failure("bad_request", f"{node} has no container {container}: run this on a Consul server")
        data_dir, address = recover.data_dir_and_address(agent.attrs)
        recover.require_no_leader(client, node, lambda: time.sleep(recover.POLL_INTERVAL))
        peer = recover.peers(data_dir, address)[0]
        if str(confirm) != node:
            plan = f"would make {node} ({peer['address']}, {data_dir}) Consul's only server and restart {container}"
            return failure("bad_request", f"{plan}; to do it: confirm={node}")
        _restart_with_new_peers(agent, container, data_dir, address)
    except engine.EngineError as error:
        return failure("bad_request", str(error))
    except OSError as error:
        return failure("bad_request", f"{node}: cannot write peers.json, so {container} keeps its old peers: {error}")
    try:
        recover.wait_leader(client, node, timeout)
    except ConsulError as error:
        return failure(error.kind, diagnose.explain(error, container))
    return success(
        f"{node} is Consul's only server now and has kept its data. Servers without data join it automatically; "
        "see `sudo salt-call consul.servers`"
    )


def _restart_with_new_peers(agent, name, data_dir, address):
    """Stop the agent's container and write peers.json. Start the container again even if the write fails."""
    start = f"`docker start {name}`"
    with engine.api_errors(f"container {name} did not stop, so nothing was written", f"run {start} and try again"):
        agent.stop(timeout=20)
    try:
        recover.write_peers(data_dir, address)
    finally:
        with engine.api_errors(f"container {name} does not start", f"run {start}"):
            agent.start()
