"""Removes a node from the swarm, Consul and Salt, or revokes a dead board's credentials for its replacement.

The phases are derived from what the cluster still knows of the node, so the same command resumes an interrupted run.
"""

from __future__ import annotations

import contextlib
import ipaddress
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from omega.apps.model.naming import SUPERVISOR
from omega.apps.run import control
from omega.board.salt.keys import DeleteKey, read_minion_keys, wait_for_minions
from omega.cluster.swarm.calls import drop_entries, read_swarm_remains
from omega.cluster.swarm.removal import SwarmRemains
from omega.health.monitoring.alerts import silence_alerts
from omega.master import calls
from omega.master.removal import ConsulRemains
from omega.system.pillar import OURS_ONLY
from omega.system.polling import until
from rpiomega.apps import replication
from rpiomega.errors import BadInput, NodeError, Refused
from rpiomega.remote import reach, states
from rpiomega.remote.managers import connect_manager
from rpiomega.remote.node import Node
from rpiomega.remote.phases import Phase
from rpiomega.remote.session import Session
from rpiomega.setup import preflight
from rpiomega.setup.site_sync import SiteSync
from rpiomega.site import Site, SiteNode
from rpiomega.site.document import TOP, Document, settings

QUORUM_HINT = "`rpiomega status` shows both quorums"
TWO_MANAGERS = (
    "two managers tolerate no failure: give a third node that role, or keep only one (`rpiomega help nodes`); with "
    "fewer than three, the next command fails until you confirm that the second Consul server retires"
)
MOVE_DATA_HINT = "move these services (`rpiomega move`, or `rpiomega help apps stacks`) or remove them, then try again"
OFFLINE_TIMEOUT = 180.0  # seconds until Consul reports a deleted instance as failed


@dataclass(frozen=True)
class RemovalRequest:
    """The node to remove, and how.

    :param force_dead: the node is unreachable and will never return
    :param replace: a new board gets the node's name, so only the old board's credentials are revoked
    :param reset: the node is being reset and may return, so it stays in the site file and keeps its data
    :param cloud: the node's instance is being deleted, whatever its state; the node may stay in the site file
    """

    name: str
    force_dead: bool = False
    replace: bool = False
    reset: bool = False
    cloud: bool = False


@dataclass(frozen=True)
class NodeRemovalFacts:
    """What the cluster knows of a node.

    :param has_key: the master has a Salt key with the node's name, in any state
    :param responds: the node's minion responds to the master
    :param swarm: empty if the site has no swarm
    """

    has_key: bool
    responds: bool
    consul: ConsulRemains
    swarm: SwarmRemains

    @property
    def in_swarm(self) -> bool:
        """Whether the swarm has an entry of the node, or Consul a record of its membership."""
        return bool(self.swarm.entries) or self.swarm.published is not None

    @property
    def in_consul(self) -> bool:
        """Whether the node is a member of Consul, or still has credentials."""
        return self.consul.state != "absent" or self.consul.token or self.consul.policy or self.consul.secrets

    @property
    def removed(self) -> bool:
        """Whether nothing is left of the node."""
        return not (self.has_key or self.in_swarm or self.in_consul)


def site_entry(site: Site, site_file: Path, name: str) -> str:
    """Return the location of a node's entry in the site file as ``FILE:LINE``; empty if there is none."""
    if name not in site.nodes:
        return ""
    line = Document(site_file.read_text(encoding="utf-8")).line((TOP, "nodes", name))
    return f"{site_file}:{line}"


def entry_in_site_file(session: Session, name: str) -> BadInput:
    """Return the error for a node that the user has to delete from the site file."""
    line = site_entry(session.site, session.site_file, name)
    hint = f"delete its entry at {line}, then run this again; for a new board, run `rpiomega replace {name}`"
    return BadInput(f"{name} is still in the site file", hint)


def check_removal(request: RemovalRequest, facts: NodeRemovalFacts) -> None:
    """Raise Refused unless the node can be removed safely.

    The kinds: ``responds`` (the minion of a node to be replaced responds), ``alive`` (only the swarm or Consul reports
    the node as up; they take up to a minute to notice a power cut), ``quorum``, ``data`` (the node has the only copy
    of a service's data), ``unreachable`` (`force_dead` is required).
    """
    if request.cloud:
        if facts.swarm.data and not request.force_dead:
            raise Refused("data", _describe_data(facts), MOVE_DATA_HINT)
        return
    evidence = _signs_of_life(facts)

    if request.replace:
        hint = "switch the old board off, then run the same command again"
        if facts.responds:
            raise Refused("responds", "the old board is still running: its minion responds", hint)
        if evidence:
            raise Refused("alive", f"the old board seems to be running: {evidence}", hint)
    _check_quorums(request, facts)
    if facts.responds and facts.swarm.data and not request.reset:
        raise Refused("data", _describe_data(facts), MOVE_DATA_HINT)
    if request.replace or facts.responds:
        return
    if evidence:
        hint = "start salt-minion on the node, or switch the board off and add --force-dead; if stolen: --compromised"
        raise Refused("alive", f"the node's minion does not respond, but {evidence}", hint)
    has_left = not facts.swarm.published and facts.consul.state in ("absent", "left")
    if not has_left and not request.force_dead:
        hint = "switch it on so that it can leave gracefully; if it is permanently lost, add --force-dead"
        raise Refused("unreachable", "the node does not respond", hint)


def _signs_of_life(facts: NodeRemovalFacts) -> str:
    """Describe which of the swarm and Consul report the node as up; "" if neither does."""
    signs = []
    if any(entry.state == "ready" for entry in facts.swarm.entries):
        signs.append("the swarm reports it as ready")
    if facts.consul.state == "alive":
        signs.append("Consul reports it as alive")
    return " and ".join(signs)


def _check_quorums(request: RemovalRequest, facts: NodeRemovalFacts) -> None:
    # A replaced manager keeps its swarm entry until the new board has joined, so that quorum is not affected.
    quorum_problems = [] if request.replace else [entry.refused for entry in facts.swarm.entries]
    for problem in [*quorum_problems, facts.consul.refused]:
        if problem:
            raise Refused("quorum", f"cannot remove the node: {problem}", QUORUM_HINT)


def unreplicated_data(data: dict[str, str], replicated_apps: Sequence[str]) -> dict[str, str]:
    """Return {service: its data on a node} without the apps that have a copy elsewhere.

    The swarm lists those too: its labels show where data is in use, and only the pools know of the copies.
    """
    supervisors = {f"{app}_{SUPERVISOR}" for app in replicated_apps}
    return {service: description for service, description in data.items() if service not in supervisors}


def _describe_data(facts: NodeRemovalFacts) -> str:
    services = ", ".join(f"service {name} ({data})" for name, data in facts.swarm.data.items())
    return f"the node has the only copy of the data of {services}"


class Removal:
    """One removal. Pass `phases` to the phase runner; for a replacement, call only `preflight` and `revoke`."""

    # Set by `gather`.
    facts: NodeRemovalFacts
    _master: Node
    _manager: Node

    def __init__(self, session: Session, request: RemovalRequest):
        self.session = session
        self.site = session.site
        self.request = request
        self.name = request.name
        self._keeps_entry = request.reset or request.name in self.site.cloud_nodes
        self._node: Node | None = None  # set by `preflight` if the node can leave gracefully
        self._replicated: list[str] = []  # set by `gather`: the node's apps that have a copy elsewhere

    def phases(self, after_leaving: Sequence[Phase] = ()) -> list[Phase]:
        """Return the phases. Their errors are NodeError, and those of `check_removal`.

        :param after_leaving: phases to run as soon as the node itself is no longer needed
        """
        phases = [Phase("Check that the node can be removed", self.preflight, read_only=True)]
        if self.site.replication.size:  # while the node still has a manager's permissions
            phases.append(Phase("Move its replicated apps", self._move_apps, done=lambda: not self._replicated))
        if not self._keeps_entry:
            phases.append(Phase("Copy the site file to the master", self._copy_site, done=lambda: self.facts.removed))
        if self.site.swarm.enabled:
            phases.append(Phase("Drain the node and leave the swarm", self._leave_swarm, done=self._is_gone))
        phases.append(
            Phase("Leave Consul, and disable backups, the firewall and the minion", self._leave, done=self._is_gone)
        )
        phases += after_leaving
        if self.site.swarm.enabled:
            phases.append(Phase("Remove its swarm entry", self._remove_entry, done=lambda: not self.facts.in_swarm))
        phases.append(
            Phase("Revoke its Consul token and secrets", self._revoke_consul, done=lambda: not self.facts.in_consul)
        )
        if not self.request.reset:
            title = "Remove its address from the other nodes' firewalls"
            phases.append(Phase(title, self._update_firewalls, done=lambda: self.facts.removed))
        return [*phases, Phase("Delete its Salt key", self._delete_key, done=lambda: not self.facts.has_key)]

    def gather(self) -> NodeRemovalFacts:
        """Query the master, Consul and a manager about the node; set and return `facts`. Changes nothing."""
        name = self.name
        self._master = self.session.master()
        has_key = bool(self._master.query(read_minion_keys, {name: ""})[name])
        consul = self._master.query(calls.read_consul_remains, name)
        responds = False
        if has_key:
            addresses = {name: consul.address} | {node.name: node.address for node in self.site.nodes.values()}
            responds = name not in self._master.query(wait_for_minions, addresses, [name], 0)
        swarm = SwarmRemains()
        if self.site.swarm.enabled:
            # After the node has left, it has no Consul agent, which the later calls need.
            _, self._manager = connect_manager(self.session, avoid=name)
            swarm = self._manager.query(read_swarm_remains, name)
            self._replicated = replication.gather(self.session).leaving([name])
            if self._replicated:
                swarm = replace(swarm, data=unreplicated_data(swarm.data, self._replicated))
        self.facts = NodeRemovalFacts(has_key, responds, consul, swarm)
        return self.facts

    def preflight(self) -> None:
        """Gather the facts, check them, and connect to the node if it responds. Raise as `check_removal` does."""
        request = self.request
        if not (request.replace or self._keeps_entry):
            self._check_site_file()
        facts = self.gather()
        if facts.removed:
            result = "" if request.cloud else ": nothing to do. To remove an app, use `rpiomega rm`"
            self._say(f"unknown to the swarm, Consul and the master{result}")
            return
        check_removal(request, facts)
        if facts.swarm.data and not (request.replace and self.site.backup.enabled):
            self._say(f"{_describe_data(facts)}; these services do not run without it")
        if facts.responds:
            self._node = self._connect()

    def revoke(self) -> None:
        """Revoke the node's Consul token, secrets and Salt key. Call `preflight` first."""
        self._revoke_consul()
        self._delete_key()

    def next_steps(self) -> list[str]:
        """Return the commands that the user must run after the removal, one per line."""
        name = self.name
        steps = ["rpiomega up   # removes its name from the other nodes"]
        if len(self.site.managers) == 2:
            steps.insert(0, TWO_MANAGERS)
        if self.facts.responds:
            address = self._node.remote.at if self._node else "ADDRESS"
            steps.append(f"rpiomega reset {name} --at {address}   # or wipe its card: it has the cluster's gossip key")
        return steps

    def _say(self, text: str) -> None:
        self.session.say(f"{self.name}: {text}")

    def _is_gone(self) -> bool:
        return self._node is None

    def _check_site_file(self) -> None:
        """Raise NodeError if the site file has other changes that must not reach the master.

        Raise BadInput if the master's file shows that the user has confused `remove` and `cloud down`.
        """
        name = self.name
        master = preflight.check_master(self.site, self.session.master().remote, leaving=[name])
        self._sync = SiteSync(self.session, master, folders=False)
        self._sync.require_seen(self.session.master())
        entry = (settings(master.site).get("nodes") or {}).get(name)
        if isinstance(entry, dict) and bool(entry.get("cloud")) != self.request.cloud:
            if self.request.cloud:
                raise BadInput(f"{name} is not a cloud node", f"rpiomega remove {name}")
            raise BadInput(f"{name} is a cloud node, whose instance would keep running", f"rpiomega cloud down {name}")

    def _connect(self) -> Node | None:
        """Connect to the node. Return None if its address is unknown: then it has never joined Consul or the swarm."""
        session = self.session
        name = self.name
        if name in self.site.nodes:
            return session.node(name)
        try:
            address = str(ipaddress.IPv4Address(self.facts.consul.endpoint or self.facts.consul.address))
        except ValueError:
            return None
        nodes = {**self.site.nodes, name: SiteNode(name=name, address=address)}
        remote = reach.connected(session.pool, self.site.model_copy(update={"nodes": nodes}), name, session.wait)
        # Consul has the address that the node itself advertises, which could be that of another machine.
        if not remote.machine or remote.machine.mark.node != name:
            hint = f"switch {name} off, then add --force-dead"
            raise Refused("identity", f"the machine at {address} is not {name}", hint)
        return Node(remote, wait=session.wait)

    def _move_apps(self) -> None:
        if not self._node:
            replication.evacuate(self.session, [self.name], are_lost=True)
            return
        for app in self._replicated:
            primary = self._node.invoke(control.call_replica, app, "move", {})
            self.session.say(f"{app} has moved to {primary}")

    def _copy_site(self) -> None:
        """Update the master's site file first: with the old one, the next apply would add the node again."""
        with self._sync.sending() as site_file:
            self._master.step(site_file)

    def _leave_swarm(self) -> None:
        run = self._run_states("state.single", fun="swarm.absent", name=self.site.cluster)
        for change in run.changes:
            self.session.say(change.message)

    def _run_states(self, function: str, **arguments: Any) -> states.StateRun:
        """Call a state function on the leaving node. Raise NodeError if a state fails."""
        assert self._node
        run = states.parse(self._node.call(function, detach=True, **arguments))
        if run.failures:
            raise NodeError(run.failures[0].message, "fix the cause, then run the same command again")
        return run

    def _leave(self) -> None:
        assert self._node
        if monitor := self.site.monitoring_node:  # Prometheus remembers a removed target for five minutes
            with contextlib.suppress(NodeError):
                self.session.node(monitor).invoke(silence_alerts, [self.name])
        self._node.invoke(calls.leave_cluster)
        self._run_states(
            "state.apply",
            mods="alerts.clean,monitoring.clean,firewall.clean",
            queue=states.QUEUE,
            pillar=OURS_ONLY,
        )
        # Last: a resumed run skips this phase if the minion does not respond.
        self._node.invoke(calls.disable_minion)

    def _remove_entry(self) -> None:
        removed = self._manager.invoke(drop_entries, self.name, dead=not self.facts.responds)
        kept = [entry.id for entry in self.facts.swarm.entries if entry.id not in removed]
        if kept:
            self._say(f"kept the swarm entries that the node never published as its own: {', '.join(kept)}")

    def _revoke_consul(self) -> None:
        if self.request.cloud and self.facts.consul.state == "alive" and self._is_gone():
            until(self._is_offline, OFFLINE_TIMEOUT, "Consul to notice the deletion", sleep=self.session.pool.rest)
        for action in self._master.invoke(calls.forget_node, self.name):
            self._say(action)

    def _is_offline(self) -> bool:
        return self._master.query(calls.read_consul_remains, self.name).state != "alive"

    def _update_firewalls(self) -> None:
        """Update the remaining nodes' states that list the nodes. A node that is down does not stop this."""
        others = [name for name in self.site.nodes if name != self.name]
        runs = states.apply_highstate(self.session, others, mods=states.ADMISSION, pillar=OURS_ONLY)
        for name in states.failed_nodes(runs):
            self._say(f"still admitted by the firewall of {name}: later, run `rpiomega apply {name}`")

    def _delete_key(self) -> None:
        self._master.step(DeleteKey(self.name))
