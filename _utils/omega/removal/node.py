"""A node's removal from Consul and from the master's secrets. See omega.swarm.removal for the swarm."""

from __future__ import annotations

import contextlib
import glob
import os
import re
import shutil
from typing import TYPE_CHECKING, Any

from omega.backup import config_files, restic
from omega.consul import acl, policies, servers
from omega.consul import client as consul_client
from omega.consul.client import Client, ConsulError
from omega.core import consul_agent, files, quorum
from omega.core import pillar as salt_pillar
from omega.core.polling import until_clear
from omega.docker import containers, engine
from omega.site import nodes as site_nodes

if TYPE_CHECKING:
    from docker.models.containers import Container

SECRETS = "/etc/rpiomega/secrets"
UNITS = "/etc/systemd/system"
# Patterns below UNITS, from salt/time and salt/backup. Timers come first, so that none starts a stopped service again.
CLOCK_DROP_INS = ("systemd-time-wait-sync.service.d/rpiomega.conf", "chrony-wait.service.d/rpiomega.conf")
BACKUP_UNITS = ("rpiomega-backup*.timer", "rpiomega-backup*.service", "rpiomega-stopping.service")
STATES = {1: "alive", 2: "leaving", 3: "left", 4: "failed"}  # serf/serf.go: MemberStatus


def own_token(pillar: dict[str, Any], path: str = consul_agent.CONFIG) -> str | None:
    """
    Return this node's Consul token, from its pillar or else from its agent's configuration; None if there is none.

    A node that was taken out of the site file has no secrets in its pillar, and still needs the token to leave Consul.
    """
    secrets = salt_pillar.secrets(pillar)
    if (secrets.get("consul") or {}).get("token"):
        return secrets["consul"]["token"]
    with contextlib.suppress(OSError):
        return consul_agent.own_token(path) or None
    return None


# -- on the master ------------------------------------------------------------------------------------------


def look(client: Client, site: dict[str, Any], name: str, secrets: str = SECRETS) -> dict[str, Any]:
    """
    Return what the master and Consul know of node `name`: {"address", "consul" (alive, leaving, left, failed or
    "absent"), "refused" (why Consul needs it, "" if not), "token", "policy", "secrets" (bool each)}.

    :param client: with the management token
    :raises ConsulError: "bad_request" if `name` is no name of a node
    """
    name = _node(name)
    return {
        "address": (site_nodes.nodes(site).get(name) or {}).get("address") or _member(client, name).get("Addr", ""),
        "consul": state(client, name),
        "refused": refused(servers.read(client), name),
        "token": bool(tokens(client, name)),
        "policy": acl.read_policy(client, policies.policy_name(name)) is not None,
        "secrets": os.path.isdir(folder(name, secrets)),
    }


def folder(name: str, secrets: str = SECRETS) -> str:
    """Return the folder of a node's secrets on the master."""
    return os.path.join(secrets, "consul", "nodes", _node(name))


def _node(name: object) -> str:
    """Return `name` as text. Raise ConsulError if no node can have it: a path could lead to the secrets of others."""
    if not re.fullmatch(site_nodes.NAME_PATTERN, str(name)):
        raise ConsulError("bad_request", f"{name!r} is not a node's name: give one as the site file writes it")
    return str(name)


def state(client: Client, name: str) -> str:
    """Return a member's state as this agent sees it, "absent" if it does not know it."""
    member = _member(client, name)
    return STATES.get(member["Status"], "unknown") if member else "absent"


def _member(client: Client, name: str) -> dict[str, Any]:
    members = client.request("get", "/v1/agent/members", action="listing the members")[1] or []
    return next((member for member in members if member["Name"] == name), {})


def refused(peers: list[servers.Server], name: str) -> str:
    """
    Return why the server `name` must not be taken out of `peers` (Servers), "" if it may be, or if it is no server.

    The change itself needs a healthy majority of all servers, and afterwards the others need one among themselves.
    """
    if servers.find(peers, name) is None:
        return ""
    others = [peer for peer in peers if peer.name != name]
    good = sum(peer.healthy_voter for peer in others)
    writable = quorum.has_quorum(sum(peer.healthy_voter for peer in peers), len(peers))
    if writable and quorum.has_quorum(good, len(others)):
        return ""
    return (
        f"{name} is one of {len(peers)} Consul servers, and of the others only {good} are healthy voters: bring the "
        "others back, or give the site more managers first"
    )


def tokens(client: Client, name: str) -> list[str]:
    """Return the AccessorIDs of the tokens of node `name`."""
    policy = policies.policy_name(name)
    return [token["accessor"] for token in acl.list_tokens(client) if policy in token["policies"]]


def forget(client: Client, name: str, secrets: str = SECRETS) -> list[str]:
    """
    Take a node that does not answer out of Consul, revoke its token and delete its secrets on the master.

    :return: what was done, one clause each, and that its backups stay; empty if nothing was left
    :raises ConsulError: "conflict" if Consul sees it alive or needs it for its quorum, "bad_request" if `name` is no
        name of a node
    """
    name = _node(name)
    done, now = [], state(client, name)
    if now in ("alive", "leaving"):
        raise ConsulError("conflict", f"Consul sees {name} as {now}: let it leave first, or switch the board off")
    peers = servers.read(client)
    why = refused(peers, name)
    if why:
        raise ConsulError("conflict", why)
    if now != "absent":
        # It answers once the others have heard of it, which takes seconds on a busy board.
        patient, path = client.clone(timeout=30), f"/v1/agent/force-leave/{name}"
        patient.request("put", path, [("prune", "1")], action=f"taking {name} out of Consul")
        done.append(f"taken out of Consul, where it was {now}")
    _until_no_peer(client, name)
    for accessor in tokens(client, name):
        acl.delete_token(client, accessor)
        done.append("Consul token revoked")
    if acl.delete_policy(client, policies.policy_name(name)):
        done.append("Consul policy deleted")
    if os.path.isdir(folder(name, secrets)):
        shutil.rmtree(folder(name, secrets))
        done.append("its secrets on the master deleted")
    kept = backups_kept(name, secrets)
    return [*done, kept] if kept else done


def backups_kept(name: str, secrets: str = SECRETS) -> str:
    """Return in one clause that the backups of node `name` stay, and what opens them; "" if it has none."""
    opens = os.path.join(secrets, "backup", "nodes", _node(name), "password")
    if not os.path.exists(opens):
        return ""
    return f"its backups stay in the bucket, below hosts/{name}, and {opens} on the master, which opens them"


def _until_no_peer(client: Client, name: str, timeout: float = 30.0) -> None:
    # The leader drops a server that has left from Raft (agent/consul/leader.go: removeConsulServer).
    if until_clear(lambda: servers.find(servers.read(client), name), timeout, retry_on=()):
        raise ConsulError("timeout", f"{name} is still one of Consul's Raft peers after {timeout:g} s; run again")


# -- on the node --------------------------------------------------------------------------------------------


def leave_consul(client: Client, container: str, base_url: str = engine.SOCKET, timeout: float = 60.0) -> str:
    """
    Let this node's agent leave the cluster in good order and stay away; returns what was done, "" if there was none.

    :param container: name of the agent's container; Docker must not start it again
    :raises ConsulError: the agent did not leave; Docker goes on to start it
    :raises omega.docker.engine.EngineError: the engine refused, or does not answer
    """
    agent = containers.container(engine.connect(base_url), container)
    if agent is None:
        return ""
    with engine.asking(f"container {container} was not taken away", "see `journalctl -u docker`, then run again"):
        if agent.status == "running":
            _leave(client, agent, timeout)
        agent.remove(v=True)
    return "left Consul, agent removed"


def leave_clock(units: str = UNITS) -> tuple[list[str], list[str]]:
    """
    Remove the drop-ins by which this node's boot and Docker Engine wait for a synchronised clock; returns (their paths,
    the services that waited and must be disabled: without its drop-in such a wait has no timeout).
    """
    waits = _unit_files(units, *CLOCK_DROP_INS)
    engines = os.path.join(units, "docker.service.d", "rpiomega-clock.conf")
    there = [*([engines] if os.path.lexists(engines) else []), *waits]
    for path in there:
        os.unlink(path)
    return there, [os.path.basename(os.path.dirname(path)).removesuffix(".service.d") for path in waits]


def backup_units(units: str = UNITS) -> list[str]:
    """Return the names of this node's units of backups, the timers first: nothing starts again what is stopped."""
    return [os.path.basename(path) for path in _unit_files(units, *BACKUP_UNITS)]


def leave_backup(units: str = UNITS, folder: str = restic.FOLDER) -> list[str]:
    """
    Remove the units of this node's backups, which must be off, and the files with its key; its repository and
    what the node recorded of its runs stay. Returns the paths.
    """
    there = _unit_files(units, *BACKUP_UNITS, "rpiomega-backup*.d")
    for path in there:
        files.remove_tree(path)  # also a folder, in which `systemctl edit` keeps the owner's changes
    secrets = config_files.diff(folder, {}) if os.path.isdir(folder) else {}
    config_files.apply(folder, {}, secrets)
    return [*there, *secrets]


def _unit_files(units: str, *patterns: str) -> list[str]:
    return [path for pattern in patterns for path in sorted(glob.glob(os.path.join(units, pattern)))]


def _leave(client: Client, agent: Container, timeout: float) -> None:
    import requests

    agent.update(restart_policy={"Name": "no"})
    try:
        client.clone(timeout=30).request("put", "/v1/agent/leave", action="leaving Consul")
    except ConsulError:
        # It stays in the cluster, so it has to be there after a reboot.
        agent.update(restart_policy={"Name": "always"})
        raise
    try:
        agent.wait(timeout=timeout)
    except requests.exceptions.RequestException as error:
        raise ConsulError(
            "timeout", f"the agent has not ended {timeout:g} s after it left: {error}; run again"
        ) from None


def clients(opts: dict[str, Any], pillar: dict[str, Any], management: bool = False) -> Client:
    """Return a client of this node's agent; `management`: with the management token of the master's pillar."""
    token = salt_pillar.management_token(pillar) if management else own_token(pillar)
    if management and not token:
        raise ConsulError("denied", "only the site's master has the management token: run this there")
    return consul_client.from_salt(opts, pillar, token=token)
