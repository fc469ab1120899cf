"""Remove a node from Consul and from the master's secrets. `omega.cluster.swarm.removal` covers the swarm."""

from __future__ import annotations

import contextlib
import glob
import os
import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from omega.backup import config_files
from omega.board.docker import containers, engine
from omega.board.network import wireguard
from omega.board.site import nodes as site_nodes
from omega.cluster.consul import acl, policies, servers, transfer
from omega.cluster.consul import client as consul_client
from omega.cluster.consul.client import Client, ConsulError
from omega.system import consul_agent, files, layout, quorum, systemctl
from omega.system import pillar as salt_pillar
from omega.system.polling import until_clear

if TYPE_CHECKING:
    from docker.models.containers import Container

UNITS = "/etc/systemd/system"
# Patterns below UNITS, from salt/time and salt/backup. Timers come first, so that none starts a stopped service again.
CLOCK_DROP_INS = ("systemd-time-wait-sync.service.d/rpiomega.conf", "chrony-wait.service.d/rpiomega.conf")
BACKUP_UNITS = ("rpiomega-backup*.timer", "rpiomega-backup*.path", "rpiomega-backup*.service")
STATES = {1: "alive", 2: "leaving", 3: "left", 4: "failed"}  # serf/serf.go: MemberStatus


def own_token(pillar: dict[str, Any], path: str = consul_agent.CONFIG) -> str | None:
    """
    Return this node's Consul token from its pillar, or else from its agent's configuration; None if there is none.

    A node that was deleted from the site file has no secrets in its pillar, but needs the token to leave Consul.
    """
    secrets = salt_pillar.secrets(pillar)
    if (secrets.get("consul") or {}).get("token"):
        return secrets["consul"]["token"]
    with contextlib.suppress(OSError):
        return consul_agent.own_token(path) or None
    return None


# -- on the master ------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class ConsulRemains:
    """What Consul and the master's secrets still hold of a node.

    :param address: from the master's site file or Consul, or ""
    :param state: as a member: one of STATES, or ``absent``
    :param refused: why Consul needs it, or ""
    :param endpoint: the public address of a remote node
    """

    address: str
    state: str
    refused: str
    token: bool
    policy: bool
    secrets: bool
    endpoint: str = ""


def gather_facts(client: Client, site: dict[str, Any], name: str, secrets: str = layout.SECRETS) -> ConsulRemains:
    """
    Return what the master and Consul know of a node.

    :param client: with the management token
    :param site: the content of the master's site file
    :raises ConsulError: "bad_request" if `name` is not a valid node name
    """
    name = _validated(name)
    peer = wireguard.read_peers(secrets).get(name)
    address = (site_nodes.nodes(site).get(name) or {}).get("address")
    if peer and name in site_nodes.remote(site):
        address = wireguard.tunnel_address(name, wireguard.tunnel_network(site))
    return ConsulRemains(
        address=address or _member(client, name).get("Addr", ""),
        state=member_state(client, name),
        refused=quorum_problem(servers.read(client), name),
        token=bool(tokens(client, name)),
        policy=acl.read_policy(client, policies.policy_name(name)) is not None,
        secrets=os.path.isdir(secrets_folder(name, secrets)) or peer is not None,
        endpoint=peer.endpoint if peer else "",
    )


def secrets_folder(name: str, secrets: str = layout.SECRETS) -> str:
    """Return the folder of a node's secrets on the master."""
    return os.path.join(secrets, "consul", "nodes", _validated(name))


def _validated(name: object) -> str:
    """Return a node's name as a string. Raise ConsulError if it is invalid: a path could reach other secrets."""
    if not re.fullmatch(site_nodes.NAME_PATTERN, str(name)):
        raise ConsulError("bad_request", f"{name!r} is not a valid node name", "use the name from the site file")
    return str(name)


def member_state(client: Client, name: str) -> str:
    """Return a member's state as this agent sees it; "absent" for an unknown member."""
    member = _member(client, name)
    return STATES.get(member["Status"], "unknown") if member else "absent"


def _member(client: Client, name: str) -> dict[str, Any]:
    members = client.request("get", "/v1/agent/members", action="listing the members")[1] or []
    return next((member for member in members if member["Name"] == name), {})


def quorum_problem(peers: list[servers.Server], name: str) -> str:
    """
    Return why the server `name` cannot be removed from `peers`; "" if it can, or if the node is not a server.

    Committing the removal needs a quorum of all servers, and afterwards the remaining servers need their own.
    """
    if servers.find(peers, name) is None:
        return ""
    others = [peer for peer in peers if peer.name != name]
    healthy = sum(peer.healthy_voter for peer in others)
    writable = quorum.has_quorum(sum(peer.healthy_voter for peer in peers), len(peers))
    if writable and quorum.has_quorum(healthy, len(others)):
        return ""
    return (
        f"{name} is one of {len(peers)} Consul servers, and only {healthy} of the others are healthy voters: bring "
        "the others back, or add managers first"
    )


def tokens(client: Client, name: str) -> list[str]:
    """Return the AccessorIDs of the tokens of node `name`."""
    policy = policies.policy_name(name)
    return [token["accessor"] for token in acl.list_tokens(client) if policy in token["policies"]]


def forget(client: Client, name: str, secrets: str = layout.SECRETS) -> list[str]:
    """
    Remove an unreachable node from Consul, revoke its token, and delete its secrets on the master.

    :return: a description of each action; empty if nothing was left
    :raises ConsulError: "conflict" if the node is alive or the quorum needs it; "bad_request" for an invalid name
    """
    name = _validated(name)
    done = []
    state = member_state(client, name)
    if state in ("alive", "leaving"):
        raise ConsulError(
            "conflict", f"Consul reports {name} as {state}", "let it leave first, or switch the board off"
        )
    peers = servers.read(client)
    if problem := quorum_problem(peers, name):
        raise ConsulError("conflict", problem)
    if state != "absent":
        # Consul responds only after the broadcast, which takes seconds on a busy board.
        slow_client = client.clone(timeout=30)
        path = f"/v1/agent/force-leave/{name}"
        slow_client.request("put", path, [("prune", "1")], action=f"removing {name} from Consul")
        done.append(f"removed from Consul (state: {state})")
    _wait_for_raft_removal(client, name)
    done += _revoke(client, name, secrets)
    return done


def revoke(client: Client, name: str, secrets: str = layout.SECRETS) -> bool:
    """
    Revoke the token of a node that may be alive, and delete its secrets on the master.

    :return: whether the node is one of Consul's servers, which have all tokens
    """
    name = _validated(name)
    client.wait_ready(acl=True)  # the node may have been the leader
    _revoke(client, name, secrets)
    return name in servers.peers(client)


def rotate_secrets(
    connect: Callable[[], Client], rebuild: bool, secrets: str = layout.SECRETS, compromised: bool = True
) -> None:
    """
    Generate a new gossip key. Then apply the state ``consul`` on all nodes at once.

    The key reaches the nodes in their pillars. ``consul keyring`` would send it to every agent that has the old key.

    :param connect: as for `transfer.export_keys`
    :param rebuild: also generate a new CA and new tokens. The agents then discard their data and form a new cluster,
        which gets a copy of the key/value store. The owner's own tokens and policies are lost
    :param compromised: with `rebuild`, also replace a manager's other secrets: the CA for .local names, and the CA and
        push password of the registry for built images
    """
    from omega.cluster.secrets.store import Store  # needs cryptography, which only the master must have

    if rebuild:
        transfer.export_keys(connect, os.path.join(secrets, "consul"))
    if rebuild and compromised:
        Store(secrets).delete_local_ca()
        Store(secrets).revoke_registry_secrets()
    Store(secrets).revoke_consul_secrets(rebuild)


def _revoke(client: Client, name: str, secrets: str) -> list[str]:
    done = []
    # First: while a remote node has this record, it is in the pillar, and its secrets would be generated again.
    if name in wireguard.read_peers(secrets):
        files.remove(wireguard.record_path(secrets, name))
        done.append("WireGuard key revoked")
    for accessor in tokens(client, name):
        acl.delete_token(client, accessor)
        done.append("Consul token revoked")
    if acl.delete_policy(client, policies.policy_name(name)):
        done.append("Consul policy deleted")
    if os.path.isdir(secrets_folder(name, secrets)):
        files.remove_tree(secrets_folder(name, secrets))
        done.append("secrets on the master deleted")
    return done


def _wait_for_raft_removal(client: Client, name: str, timeout: float = 30.0) -> None:
    # The leader drops a server that has left from Raft (agent/consul/leader.go: removeConsulServer).
    if until_clear(lambda: servers.find(servers.read(client), name), timeout, retry_on=()):
        raise ConsulError("timeout", f"{name} is still a Raft peer of Consul after {timeout:g} s", "try again")


# -- on the node --------------------------------------------------------------------------------------------


def leave_consul(client: Client, container: str, base_url: str = engine.SOCKET, timeout: float = 60.0) -> str:
    """
    Make this node's agent leave gracefully, and remove its container. Return a description; "" if there was no agent.

    :param container: the name of the agent's container
    :raises ConsulError: the agent did not leave; its restart policy is restored
    :raises omega.board.docker.engine.EngineError: the engine refused, or is unreachable
    """
    agent = containers.container(engine.connect(base_url), container)
    if agent is None:
        return ""
    with engine.api_errors(f"container {container} was not removed", "see `journalctl -u docker`, then run again"):
        if agent.status == "running":
            _leave(client, agent, timeout)
        agent.remove(v=True)
    return "left Consul, agent removed"


def leave_clock(units: str = UNITS) -> None:
    """Remove the drop-ins that make this node's boot and Docker Engine wait for a synchronised clock."""
    for path in _unit_files(units, *CLOCK_DROP_INS):
        # Without its drop-in, such a wait has no timeout.
        systemctl.run("disable", os.path.basename(os.path.dirname(path)).removesuffix(".d"))
        os.unlink(path)
    files.remove(f"{units}/docker.service.d/rpiomega-clock.conf")


def leave_backup(units: str = UNITS, folder: str = layout.BACKUP_CONFIG) -> None:
    """Stop and remove this node's backup units and their credentials. The repository and the results are kept."""
    for name in map(os.path.basename, _unit_files(units, *BACKUP_UNITS)):
        systemctl.run("stop", name)
        systemctl.run("disable", name)
    for path in _unit_files(units, *BACKUP_UNITS, "rpiomega-backup*.d"):
        files.remove_tree(path)  # also a folder, in which `systemctl edit` keeps the owner's changes
    secrets = config_files.diff(folder, {}) if os.path.isdir(folder) else {}
    config_files.apply(folder, {}, secrets)


def _unit_files(units: str, *patterns: str) -> list[str]:
    return [path for pattern in patterns for path in sorted(glob.glob(os.path.join(units, pattern)))]


def _leave(client: Client, agent: Container, timeout: float) -> None:
    import requests

    agent.update(restart_policy={"Name": "no"})
    try:
        client.clone(timeout=30).request("put", "/v1/agent/leave", action="leaving Consul")
    except ConsulError:
        # The agent is still a member, so it must start again after a reboot.
        agent.update(restart_policy={"Name": "always"})
        raise
    try:
        agent.wait(timeout=timeout)
    except requests.exceptions.RequestException as error:
        raise ConsulError(
            "timeout", f"the agent is still running {timeout:g} s after leaving: {error}", "try again"
        ) from None


def own_client(opts: dict[str, Any], pillar: dict[str, Any]) -> Client:
    """Return a client of this node's agent, with its `own_token`."""
    return consul_client.from_salt(opts, pillar, token=own_token(pillar))
