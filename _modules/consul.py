"""
Leader election, locks, sessions and the key/value store of Consul, and the snapshots and recovery of its servers.

**How an election works.** Each candidate creates a session and tries to lock the same key with it. Consul grants the
lock to one session, and that candidate is the leader. It stays leader until it resigns, stops renewing its session,
or its node fails. Each leader gets a *fence*, a number higher than that of every earlier leader, with which Consul
rejects the writes of a leader that has been replaced (developer.hashicorp.com/consul/docs/automate/session).

The protocol has one implementation, ``omega.cluster.consul.lock.hold``. ``elect`` and ``lock`` below call it, and so do
the future managers of a new cluster: they compete for the key ``rpiomega/swarm/lock``, and only the winner runs
``docker swarm init`` (``omega.cluster.swarm.member.bootstrap``). While it does, ``consul.leader rpiomega/swarm/lock``
names it.

The functions for keys and sessions have the names of the module that was part of Salt until 3007. For the rest of
Consul's API, use the ``consul`` command.

**Common arguments.**

consul_url
    URL of the agent. Default: ``consul.url`` in the minion configuration or pillar, then the local agent's Unix
    socket. The agent has no TCP port for HTTP; http://127.0.0.1:8500 also means its socket. The functions for snapshots
    and servers ignore ``consul.url``.
token
    ACL token. Default: ``consul.token`` in the minion configuration or pillar, then the node's own token. On the
    master, the functions for snapshots and servers use the management token. Prefer these defaults: Salt's job
    cache stores arguments. Another agent gets neither of the cluster's tokens by default.

Both settings are only for your own calls: the formula's states never use them. With its own token, each node can write
the keys below ``service/``, and a manager any key outside ``rpiomega/``.

**Results.** Functions return ``{"res": True}`` with ``data`` or ``message``, or ``{"res": False, "kind", "message"}``
where ``kind`` is unreachable, no_leader, timeout, denied, not_found, conflict, lost or bad_request. A missing or
malformed argument raises SaltInvocationError. Requests time out after ``consul.timeout`` seconds (default 3). Reads
are consistent unless ``stale=True``. No result contains a token.

:depends: py-consul
"""

import base64
import time

from omega.board.docker import containers, engine
from omega.board.site import nodes as site_nodes
from omega.cluster.consul import client as consul_client
from omega.cluster.consul import diagnose, execution, recover, snapshot, tokens
from omega.cluster.consul import lock as consul_lock
from omega.cluster.consul import servers as consul_servers
from omega.cluster.consul.client import ConsulError
from omega.cluster.consul.execution import (
    as_int,
    as_seconds,
    failure,
    read_query,
    require,
    result,
    salt_function,
    success,
)
from omega.cluster.consul.policies import WORKER_TOKEN
from omega.cluster.secrets import store
from omega.system import consul_agent, layout
from omega.system import pillar as salt_pillar

__virtualname__ = "consul"
__func_alias__ = {"list_": "list"}

# Replaces the swarm's worker token in results: they stay in the job cache, and any machine can join with the token.
REDACTED = "[join token]"


def __virtual__():
    return execution.virtual(__virtualname__)


def _client(consul_url, token):
    return consul_client.for_owner(__opts__, __pillar__, consul_url, token)


def _management_client(consul_url, token):
    """Return a client for this cluster's servers. The backups use it too, so `consul.url` must not redirect it."""
    consul_url = consul_url or consul_client.own_url(__opts__, __pillar__)
    if not token and consul_client.is_own_agent(__opts__, __pillar__, consul_url):
        token = salt_pillar.management_token(__pillar__)
    return _client(consul_url, token)


# -- leader election ---------------------------------------------------------------------------------------


@salt_function
def elect(key, name=None, ttl=60, lock_delay=15, consul_url=None, token=None):
    """
    Run for leader, without waiting. Losing the election is not a failure: check ``elected``.

    The leader must call this function again within ``ttl`` seconds to stay leader, for example from Salt's scheduler.

    :param key: the key that all candidates compete for
    :param name: name of the candidate; default: the minion ID
    :param ttl: seconds (10 to 86400) that the leadership lasts after the last call; Consul may take twice as long
    :param lock_delay: seconds (0 to 60) in which no one is elected after a leader has failed without resigning
    :return: ``{"res": True, "elected": bool, "leader": name or None}``; if elected, also ``session`` and ``fence``

    CLI Example:

    .. code-block:: bash

        salt '*' consul.elect service/leader
    """
    client = _client(consul_url, token)
    name = name or __opts__["id"]
    lease = consul_lock.renew(client, key, name)
    if lease is None and consul_lock.holder(client, key) is None:
        lease = _acquire(client, key, name, ttl, lock_delay, wait=0)
    if lease:
        return success(f"{name} is the leader of {key}.", elected=True, leader=name, **lease._asdict())
    winner = consul_lock.holder(client, key)
    message = f"{winner} is the leader of {key}." if winner else f"{key} has no leader: {consul_lock.DELAYED}."
    return success(message, elected=False, leader=winner)


@salt_function
def leader(key, stale=False, consul_url=None, token=None):
    """
    Return the name of the current leader. For the leader of Consul's own servers, see ``consul.servers``.

    :param key: the key of the election
    :param stale: allow a stale read, which works without a quorum
    :return: ``{"res": True, "data": name}``; ``data`` is None if there is no leader

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 consul.leader service/leader
    """
    return result(consul_lock.holder(_client(consul_url, token), key, stale))


@salt_function
def resign(key, name=None, consul_url=None, token=None):
    """
    Step down as leader. Another candidate can be elected immediately, without the lock-delay.

    :param key: the key of the election
    :param name: name of the candidate; default: the minion ID
    :return: ``{"res": True, "message": ...}``; fails with kind ``lost`` if the candidate is not the leader

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 consul.resign service/leader
    """
    name = name or __opts__["id"]
    lease = consul_lock.lease_of(_client(consul_url, token), key, name)
    if lease is None:
        return failure("lost", f"{name} is not the leader of {key}.")
    return unlock(key, lease.session, consul_url=consul_url, token=token)


def _acquire(client, key, name, ttl, lock_delay, wait):
    """Acquire a lock that outlives this job. Return its Lease, or None if it is not free within `wait` seconds."""
    options = {"ttl": as_seconds(ttl), "lock_delay": as_seconds(lock_delay), "wait": as_seconds(wait)}
    try:
        with consul_lock.hold(client, key, name, **options) as held:
            return held.detach()
    except consul_lock.LockTimeout as timeout:
        if timeout.last_error:  # Consul is unavailable, which must not look like a lost election
            raise timeout.last_error from None
        return None


# -- locks -------------------------------------------------------------------------------------------------


@salt_function
def lock(key, name=None, ttl=60, lock_delay=15, wait=0, consul_url=None, token=None):
    """
    Acquire a lock. It is held until ``consul.unlock``, until its session expires, or until this node fails.

    Extend it with ``consul.session_renew``. Consul's locks are advisory, so guard writes with the fence: see
    ``consul.txn``.

    :param key: the key to lock
    :param name: name of the holder, shown to other callers; default: the minion ID
    :param ttl: seconds (10 to 86400) that the session lasts after its last renewal; Consul may take twice as long
    :param lock_delay: seconds (0 to 60) in which the key cannot be locked after the session ended without an unlock
    :param wait: seconds to wait for the lock
    :return: ``{"res": True, "session": ID, "fence": int}``; fails with kind ``conflict`` and ``holder`` (None during
        a lock-delay) if the lock is not free

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 consul.lock jobs/backup ttl=600
    """
    client = _client(consul_url, token)
    name = name or __opts__["id"]
    lease = _acquire(client, key, name, ttl, lock_delay, wait)
    if lease:
        return success(f"{name} holds {key}.", **lease._asdict())
    holder = consul_lock.holder(client, key)
    message = f"{key} is held by {holder}." if holder else f"{key} cannot be locked yet: {consul_lock.DELAYED}."
    return failure("conflict", message, holder=holder)


@salt_function
def unlock(key, session, consul_url=None, token=None):
    """
    Release a lock and destroy its session.

    :param key: the locked key
    :param session: the session ID that ``consul.lock`` returned
    :return: ``{"res": True, "message": ...}``; fails with kind ``lost``, and keeps the session, if the session does
        not hold the lock

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 consul.unlock jobs/backup SESSION
    """
    require(key=key, session=session)
    client = _client(consul_url, token)
    try:
        client.txn([{"verb": "unlock", "key": key, "value": {"node": None}, "session": session}])
    except ConsulError as error:
        if error.kind != "conflict":
            raise
        return failure("lost", f"Session {session} does not hold {key}.")
    client.session_destroy(session)
    return success(f"Released {key}.")


# -- sessions ----------------------------------------------------------------------------------------------


@salt_function
def session_create(
    consul_url=None, token=None, name=None, node=None, checks=None, behavior="release", ttl=None, lockdelay=15
):
    """
    Create a session.

    :param name: human-readable name
    :param node: the Consul node that owns the session; default: the agent's node
    :param checks: IDs of the health checks whose failure invalidates the session; default: serfHealth
    :param behavior: ``release`` or ``delete`` the locked keys when the session is invalidated
    :param ttl: seconds (10 to 86400, or a string such as "60s") that it lasts without a renewal; default: no limit
    :param lockdelay: seconds (0 to 60) in which its keys cannot be locked after it is invalidated
    :return: ``{"res": True, "message": ..., "data": session ID}``

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 consul.session_create name=maintenance ttl=600s
    """
    require(name=name)
    if behavior not in ("release", "delete"):
        return failure("bad_request", "consul.session_create: behavior must be delete or release")
    ttl = int(as_seconds(ttl)) if ttl else 0
    session = _client(consul_url, token).session_create(name, ttl, as_seconds(lockdelay), behavior, node, checks)
    return success(f"Created session {name}.", data=session)


@salt_function
def session_renew(consul_url=None, token=None, session=None):
    """
    Restart the TTL of a session.

    :param session: the session ID
    :return: ``{"res": True, "message": ...}``; fails with kind ``lost`` if the session has ended

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 consul.session_renew session=SESSION
    """
    require(session=session)
    _client(consul_url, token).session_renew(session)
    return success(f"Renewed session {session}.")


@salt_function
def session_destroy(consul_url=None, token=None, session=None):
    """
    Destroy a session. The lock-delay applies to the keys that it still holds.

    :param session: the session ID
    :return: ``{"res": True, "message": ...}``, also if the session does not exist

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 consul.session_destroy session=SESSION
    """
    require(session=session)
    _client(consul_url, token).session_destroy(session)
    return success(f"Destroyed session {session}.")


@salt_function
def session_info(consul_url=None, token=None, session=None):
    """
    Return a session.

    :param session: the session ID
    :return: ``{"res": True, "data": [{"ID", "Name", "Node", "TTL", ...}]}``; fails with kind ``not_found``

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 consul.session_info session=SESSION
    """
    require(session=session)
    info = _client(consul_url, token).session_info(session)
    return result([info]) if info else failure("not_found", f"Session {session} does not exist.")


@salt_function
def session_list(consul_url=None, token=None, return_list=False, stale=False):
    """
    List the sessions that the token may read.

    :param return_list: return a plain list of session IDs
    :param stale: allow a stale read, which works without a quorum
    :return: ``{"res": True, "data": [{"ID", "Name", "Node", "TTL", ...}]}``

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 consul.session_list
    """
    client = _client(consul_url, token)
    sessions = client.request("get", "/v1/session/list", read_query(stale), action="listing the sessions")[1] or []
    return [session["ID"] for session in sessions] if return_list else result(sessions)


# -- key/value store ---------------------------------------------------------------------------------------


@salt_function
def get(consul_url=None, key=None, token=None, recurse=False, decode=False, raw=False, stale=False):
    """
    Read a key. The swarm's worker token is redacted.

    :param key: the key, or with ``recurse`` a prefix
    :param recurse: read all keys with this prefix
    :param decode: return values as text instead of Base64
    :param raw: return only the value, as text
    :param stale: allow a stale read, which works without a quorum
    :return: ``{"res": True, "data": [{"Key", "Value", "ModifyIndex", "LockIndex", "Flags", ...}]}``; with ``raw``,
        ``data`` is the value; fails with kind ``not_found``

    CLI Example:

    .. code-block:: bash

        salt '*' consul.get key=rpiomega/swarm/record decode=True
    """
    require(key=key)
    client = _client(consul_url, token)
    params = read_query(stale, recurse=recurse)
    status, items = client.request("get", f"/v1/kv/{key}", params, action=f"reading key {key}", accept=(200, 404))
    if status == 404:
        return failure("not_found", f"Key {key} does not exist.", data="Key not found.")
    for item in items:
        if item["Key"] == WORKER_TOKEN:
            item["Value"] = base64.b64encode(REDACTED.encode()).decode()
        if decode or raw:
            item["Value"] = base64.b64decode(item["Value"] or "").decode("utf-8", "replace")
    return result(items[0]["Value"] if raw else items)


@salt_function
def list_(consul_url=None, token=None, key=None, separator=None, stale=False):
    """
    List the keys that the token may read.

    :param key: a prefix; default: all keys
    :param separator: list keys only up to this character, like the entries of a directory
    :param stale: allow a stale read, which works without a quorum
    :return: ``{"res": True, "data": [key, ...]}``; fails with kind ``not_found`` if no key matches

    CLI Example:

    .. code-block:: bash

        salt '*' consul.list key=rpiomega/
    """
    client = _client(consul_url, token)
    params = read_query(stale, separator=separator, keys=True)
    action = f"listing {key or 'all keys'}"
    status, keys = client.request("get", f"/v1/kv/{key or ''}", params, action=action, accept=(200, 404))
    if status == 404:
        message = f"No key starts with {key}." if key else "Consul has no keys that this token may read."
        return failure("not_found", message, data="Key not found.")
    return result(keys)


@salt_function
def put(consul_url=None, token=None, key=None, value=None, flags=None, cas=None, acquire=None, release=None):
    """
    Write a key. ``cas``, ``acquire`` and ``release`` are mutually exclusive.

    :param key: the key, without a leading slash
    :param value: a string is stored unchanged, other types as JSON
    :param flags: an unsigned 64-bit integer to store with the key
    :param cas: write only if the key has this ModifyIndex; 0: only if the key does not exist
    :param acquire: write only if this session gets the lock on the key
    :param release: write only if this session holds the lock on the key, and release the lock
    :return: ``{"res": True, "data": message}``; fails with kind ``conflict`` if the condition is not met

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 consul.put key=web/colour value=green cas=0
    """
    require(key=key)
    if sum(option is not None for option in (cas, acquire, release)) > 1:
        return failure("bad_request", "consul.put: cas, acquire and release are mutually exclusive")
    client = _client(consul_url, token)
    if value is None:
        value = ""
    flags = None if flags is None else as_int("flags", flags)
    if cas is None:
        written = client.put(key, value, flags, acquire, release)
    else:
        written = client.put_cas(key, value, as_int("cas", cas), flags)
    if written:
        return result(f"Added key {key}.")
    cause = _conflict_cause(client, key, cas, acquire, release)
    return failure("conflict", f"Unable to add key {key}: {cause}.", data=f"Unable to add key {key}.")


@salt_function
def delete(consul_url=None, token=None, key=None, recurse=False, cas=None):
    """
    Delete a key.

    :param key: the key, or with ``recurse`` a prefix
    :param recurse: delete all keys with this prefix
    :param cas: delete only if the key has this ModifyIndex (greater than 0)
    :return: ``{"res": True, "message": ...}``, also if the key does not exist; fails with kind ``conflict`` if the
        index differs

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 consul.delete key=web/colour
    """
    require(key=key)
    client = _client(consul_url, token)
    cas = None if cas is None else as_int("cas", cas)
    if client.delete(key, recurse=recurse, index=cas):
        return success(f"Deleted key {key}.")
    return failure("conflict", f"Unable to delete key {key}: {_conflict_cause(client, key, cas)}.")


@salt_function
def txn(ops, consul_url=None, token=None):
    """
    Apply several operations atomically.

    The example is a fenced write: it succeeds only while the fence from ``consul.lock`` or ``consul.elect`` is
    current. Keep the list on one line: Salt does not parse an argument with a line break.

    :param ops: list of ``{"verb", "key", "value", "index", "session", "flags"}``. Verbs: set, cas, lock, unlock, get,
        get-tree, check-index, check-session, check-not-exists, delete, delete-tree, delete-cas
    :return: ``{"res": True, "data": [{"key", "modify_index", "session", "value"}]}``; fails with kind ``conflict``,
        naming the operation, if a condition is not met

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 consul.txn '[{verb: check-index, key: jobs/backup, index: FENCE}, {verb: delete, key: old}]'
    """
    require(ops=ops)
    rows = []
    for entry in _client(consul_url, token).txn(ops):
        value = REDACTED if entry.key == WORKER_TOKEN else entry.text()
        rows.append({"key": entry.key, "modify_index": entry.modify_index, "session": entry.session, "value": value})
    return result(rows)


def _conflict_cause(client, key, cas, acquire=None, release=None):
    """Return why a conditional write failed. Consul itself only answers ``false``."""
    entry = client.get(key)
    if cas is not None:
        actual = f"the index is {entry.modify_index}" if entry else "the key does not exist"
        return f"expected index {cas}, but {actual}"
    if entry and entry.session:
        return f"session {entry.session} holds the lock"
    if release:
        return f"session {release} does not hold the lock"
    return f"the lock-delay of the previous holder has not expired, or session {acquire} is invalid"


# -- servers -----------------------------------------------------------------------------------------------


@salt_function
def servers(consul_url=None, token=None):
    """
    List Consul's servers with their Raft and autopilot status. Requires ``operator`` read permission.

    :return: ``{"res": True, "data": {"servers": [{"name", "address", "voter", "leader", "healthy"}],
        "failure_tolerance": int}}``; ``failure_tolerance`` is the number of servers that may still fail

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master consul.servers
    """
    peers = consul_servers.read(_management_client(consul_url, token))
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

        salt rpiomega-master consul.snapshot_save path=/var/backups/consul.snap
    """
    require(path=path)
    info = snapshot.save(_management_client(consul_url, token).clone(as_seconds(timeout)), path, stale)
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

        salt rpiomega-master consul.snapshot_restore path=/var/backups/consul.snap force=True
    """
    require(path=path)
    timeout = as_seconds(timeout)
    info = snapshot.inspect(path)
    if not force:
        message = f"Not restored: {path} (index {info['index']}) would replace all of Consul's state"
        return failure("bad_request", f"{message}; call again with force=True", data=info)
    snapshot.restore(_management_client(consul_url, token).clone(timeout), path)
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
    info = snapshot.rotate(
        _management_client(consul_url, token), path, as_int("keep", keep), token_file, as_seconds(timeout)
    )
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
    client = consul_client.management(__opts__, __pillar__)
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

        salt-call --local consul.recover_peers confirm=NODE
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
