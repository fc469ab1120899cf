"""The rolling upgrade, which runs on the Salt master: gather facts from all nodes, plan the steps, and run them."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

from omega.board.site import nodes as site_nodes
from omega.cluster.consul import servers as consul_servers
from omega.cluster.consul.client import Client, ConsulError, transient_or_denied
from omega.health.monitoring import silence
from omega.master.upgrade import changes, overlay, plan, preflight, save
from omega.master.upgrade.errors import RETRY, UpgradeError
from omega.master.upgrade.journal import UpgradeJournal
from omega.master.upgrade.minions import QUERY_TIMEOUT, UpgradeMinions, result_of
from omega.master.upgrade.plan import NodeState, UpgradeStep
from omega.system.errors import Failure
from omega.system.polling import TimedOut, until, until_clear

# All in seconds.
POLL_TIMEOUT = 30  # for a job that is lost if the minion is offline; a slow board needs 7 s of CPU to start one
CONNECT_TIMEOUT = 90  # minions reconnect some time after the master's reboot
PREFLIGHT_TIMEOUT = 120  # covers a leader election, or a node that has just rejoined
HEALTH_TIMEOUT = 600
BOOT_TIMEOUT = 900
SERVICES_TIMEOUT = 300
RELEASE_TIMEOUT = 60  # for a drained node to become healthy after an interruption or a failure
NETWORK_TIMEOUT = 300  # a program may start to listen long after its task has started
RESUME_WINDOW = 24 * 3600  # an upgrade that stopped between two nodes longer ago counts as abandoned

MAINTENANCE_REASON = "rpiomega upgrade"
REMAINING_NODES = "the remaining nodes were not upgraded"


class MasterRebootRequired(Exception):
    """The Salt master must reboot, which would kill this process. The caller reboots it and resumes the upgrade."""


class Interrupted(Exception):
    """The user has interrupted the upgrade, which has stopped between two steps."""


@dataclass(frozen=True)
class UpgradeRequest:
    """
    The arguments of ``upgrade.run``, which describes them.

    :param site: for a dry run, sections of a site file that the master does not have yet
    """

    components: tuple[str, ...] = plan.COMPONENTS
    skip: tuple[str, ...] = ()
    reboot: bool = True
    backup: bool = True
    site: dict[str, Any] = field(default_factory=dict, hash=False)

    @property
    def states(self) -> str:
        """The SLS files that upgrade the components, separated by commas."""
        return ",".join(name for name in plan.STATE_COMPONENTS if name in self.components)


@dataclass
class UpgradePlan:
    """
    The steps of an upgrade, and the facts that running them requires.

    :param problems: the failed preflight checks; any of them prevents the upgrade
    :param boot_ids: the current boot ID of each node that must reboot
    :param restarting: the nodes whose Docker Engine restarts
    :param warnings: lines for the user, which do not prevent the upgrade
    """

    steps: list[UpgradeStep]
    problems: list[UpgradeError]
    boot_ids: dict[str, str]
    restarting: set[str]
    warnings: list[str]


class RollingUpgrade:
    """
    Upgrades the nodes of a site, one at a time.

    :param site: the site file's content, merged with its defaults
    :param client: for the master's Consul agent, with the management token
    :param report: called with a line for the user at the start and the end of each step
    :param interrupted: called before each step; returns whether to stop
    """

    def __init__(
        self,
        site: dict[str, Any],
        client: Client,
        minions: UpgradeMinions,
        request: UpgradeRequest,
        report: Callable[[str], None],
        interrupted: Callable[[], bool],
    ):
        self.site = site
        self.client = client
        self.minions = minions
        self.request = request
        self.report = report
        self.interrupted = interrupted
        self.master = site_nodes.master(site)
        self.has_swarm = (site.get("swarm") or {}).get("enabled", True)
        self.names = [name for name in site_nodes.nodes(site) if name not in request.skip]
        self._baseline: dict[str, int] = {}  # the running tasks of each service before the current node's upgrade

    # -- planning ------------------------------------------------------------------------------------------

    def create_plan(self, journal: dict[str, Any]) -> UpgradePlan:
        """Gather facts from all nodes and return the plan. Changes nothing except apt's package lists.

        :param journal: the journal's content
        :raises UpgradeError: a node does not respond
        """
        self._wait_for_minions()
        # After the master's reboot, Docker Engine and Consul may start long after Salt.
        members, servers = until(
            self._membership, PREFLIGHT_TIMEOUT, retry_on=_is_transient, pause=2, failure=lambda timeout: timeout.error
        )
        summaries = self._test_states()
        facts = self._gather_facts()
        unfinished = journal.get("nodes") or {}
        nodes: list[NodeState] = []
        problems: list[UpgradeError] = []
        for name in self.names:
            summary = summaries[name]
            entry = unfinished.get(name, {})
            member = members.get(facts[name]["node_id"], {})
            node = NodeState(
                name,
                changes={**summary.changes, **_summarize_packages(facts[name]["packages"])},
                stops_engine=summary.stops_engine,
                reboot_reason=_reboot_reason(facts[name], entry) if self.request.reboot else "",
                drainable=_may_drain(member, entry) and len(members) > 1,
                manager=member.get("manager", False) or name in servers,
                swarm_leader=member.get("leader", False),
                consul_leader=name in servers and servers[name].leader,
                master=name == self.master,
                resumed=name in unfinished,
                # The maintenance record outlives the journal if the master's card is replaced.
                drained=bool(entry.get("drained")) or member.get("maintenance") == MAINTENANCE_REASON,
            )
            nodes.append(node)
            problems += [_state_failed(name, failure) for failure in summary.failures]
            if node.changes or node.reboot_reason:
                problems += preflight.check_node(name, facts[name], time.time(), self.request.backup)
        steps = self._plan_ingress() + plan.steps(nodes, bool(journal.get("rebalance")))
        preview_errors = self._add_downtimes(steps)
        # Previews fail while another node is drained, but that node is undrained first.
        if not any(node.drained for node in nodes):
            problems += preview_errors
        boot_ids = {node.name: facts[node.name]["boot_id"] for node in nodes if node.reboot_reason}
        restarting = {node.name for node in nodes if node.engine_restarts}
        dropping = {name: facts[name] for name in self.names if summaries[name].drops_old_api}
        return UpgradePlan(steps, problems, boot_ids, restarting, self._api_warnings(dropping))

    def _add_downtimes(self, steps: list[UpgradeStep]) -> list[UpgradeError]:
        """Set the downtime of each drain in `steps` from a preview; return the errors of the previews."""
        errors = []
        for index, step in enumerate(steps):
            if step.action == plan.DRAIN:
                try:
                    steps[index] = replace(step, downtime=self._preview_drain(step.node))
                except UpgradeError as error:
                    errors.append(error)
        return errors

    def _plan_ingress(self) -> list[UpgradeStep]:
        if plan.TRAEFIK not in self.request.components:
            return []
        ingress = self.request.site.get("ingress") or self.site["ingress"]
        return plan.ingress_steps(self._swarm_status()["traefik"], ingress["image"])

    def _api_warnings(self, facts: dict[str, Any]) -> list[str]:
        """Return a warning that names the API's clients. `facts`: those of the nodes that drop old API versions."""
        if not facts:
            return []
        clients = [f"service {name}" for name in sorted(self._swarm_status()["socket_services"])]
        for node, node_facts in facts.items():
            clients += [f"container {name} on {node}" for name in node_facts["socket_containers"]]
        warning = (
            f"Docker {changes.API_BREAK} rejects clients that use an old API version. These mount the Docker socket, "
            f"so update their images first: {', '.join(clients)}"
        )
        return [warning] if clients else []

    def _wait_for_minions(self) -> None:
        """Wait until all minions respond: a minion never receives a job that is published while it is disconnected."""

        def offline() -> list[str]:
            results = self.minions.gather(self.names, "test.ping", timeout=POLL_TIMEOUT)
            return [name for name in self.names if name not in results]

        if names := until_clear(offline, CONNECT_TIMEOUT):
            raise _no_response(names, "test.ping")

    def _membership(self) -> tuple[dict[str, Any], dict[str, consul_servers.Server]]:
        """Return the swarm's nodes by NodeID, and the Consul servers by name."""
        members = {member["id"]: member for member in self._swarm_status()["nodes"]}
        return members, {server.name: server for server in self._consul_servers()}

    def _test_states(self) -> dict[str, changes.StateSummary]:
        if not self.request.states:
            return {name: changes.StateSummary() for name in self.names}
        pillar = {"pillar": {"rpiomega": self.request.site}} if self.request.site else {}
        results = self._call_all("state.apply", self.request.states, test=True, queue=True, timeout=600, **pillar)
        return {name: changes.summarize(result) for name, result in results.items()}

    def _gather_facts(self) -> dict[str, Any]:
        backups = self.site.get("backup") if site_nodes.has_backups(self.site) else None
        packages = plan.OS in self.request.components
        results = self._call_all("upgrade.facts", packages=packages, backups=backups, timeout=900)
        return {name: result_of(results, name, "upgrade.facts") for name in self.names}

    def _preview_drain(self, name: str) -> dict[str, str]:
        """Return ``{service: reason}`` of the services that a drain stops. Raise UpgradeError if it would fail."""
        manager = self._managers(name)[0]
        preview = self.minions.call(manager, "swarm.drain", name, stop=True, test=True, timeout=QUERY_TIMEOUT)
        return {**preview["waits"], **preview["pauses"]}

    # -- running -------------------------------------------------------------------------------------------

    def run(self, journal: UpgradeJournal) -> list[UpgradeStep]:
        """
        Plan the upgrade and run all steps; return the steps.

        :raises UpgradeError: a preflight check or a step failed
        :raises MasterRebootRequired, Interrupted: calling this again resumes the upgrade
        """
        for name in set(journal.nodes) - set(site_nodes.nodes(self.site)):
            journal.remove_node(name)  # it has been removed from the site since the interruption
        upgrade = self.create_plan(journal.content)
        if upgrade.problems:
            for name in journal.nodes:
                self._release(journal, name)
            first, *others = upgrade.problems
            more = f" (and {len(others)} more, which --dry-run lists)" if others else ""
            raise UpgradeError(first.kind, f"{first.message}{more}; nothing was changed", first.hint)
        for warning in upgrade.warnings:
            self.report(f"warning: {warning}")
        # The snapshots of a resumed upgrade predate its first change, and new ones would displace them.
        resumed = journal.nodes or time.time() - journal.content.get("node_finished_at", 0) < RESUME_WINDOW
        if any(step.node for step in upgrade.steps) and not resumed:
            self._save_snapshots()
        for step in upgrade.steps:
            try:
                self._run_step(journal, upgrade, step)
            except (Failure, Interrupted):
                self._release(journal, step.node)
                raise
        journal.update(node_finished_at=0)
        return upgrade.steps

    def _save_snapshots(self) -> None:
        """Save the state of Consul and the swarm, because neither can be downgraded."""
        paths = [f"{self.master}:{save.consul(self.client)}"]
        if self.has_swarm:
            manager = self._managers()[0]
            paths.append(f"{manager}:{self.minions.call(manager, 'upgrade.save_swarm')}")
        self.report(f"snapshots from before the upgrade: {', '.join(paths)}")

    def _run_step(self, journal: UpgradeJournal, upgrade: UpgradePlan, step: UpgradeStep) -> None:
        if self.interrupted():
            raise Interrupted
        actions = {
            plan.INGRESS: self._update_ingress,
            plan.DRAIN: self._drain,
            plan.INSTALL: self._install,
            plan.REBOOT: self._reboot,
            plan.WAIT: self._wait,
            plan.UNDRAIN: self._undrain,
            plan.REBALANCE: self._rebalance,
        }
        node_steps = [other for other in upgrade.steps if other.node == step.node]
        started = time.monotonic()
        journal.update(step=step.label)
        heading = f"{step.label}: started, step {upgrade.steps.index(step) + 1} of {len(upgrade.steps)}"
        self.report(f"{heading} ({step.reason})" if step.reason else heading)
        if step.node and step is node_steps[0]:
            self._begin_node(journal, upgrade, step.node)
        if step.action in (plan.INSTALL, plan.REBOOT) and not journal.nodes[step.node].get("drained"):
            self._silence_alerts(step.node)
        actions[step.action](journal, step.node)
        self.report(f"{step.label}: done ({time.monotonic() - started:.0f} s)")
        if step.node and step is node_steps[-1]:
            journal.update(node_finished_at=time.time())
            journal.remove_node(step.node)

    def _silence_alerts(self, name: str) -> None:
        """Try to silence the alerts about a node. A drained node is silenced by its maintenance."""
        monitor = site_nodes.monitoring_node(self.site)
        if monitor := site_nodes.monitoring_deputy(self.site) if monitor == name else monitor:
            with contextlib.suppress(UpgradeError):
                self.minions.gather([monitor], "cmd.retcode", silence.command([name]), timeout=POLL_TIMEOUT)

    def _begin_node(self, journal: UpgradeJournal, upgrade: UpgradePlan, name: str) -> None:
        """Wait until the preflight checks pass for a node, then record its boot ID and open ports in the journal."""
        problems = until_clear(lambda: self._preflight(name), PREFLIGHT_TIMEOUT, retry_on=_is_transient, pause=2)
        if problems:
            first = UpgradeError("probe_failed", problems, RETRY) if isinstance(problems, str) else problems[0]
            raise UpgradeError(first.kind, f"{name} was not upgraded: {first.message}", first.hint)
        ports = journal.nodes.get(name, {}).get("ports")  # an interrupted run has probed them before its changes
        if ports is None and name in upgrade.restarting:
            failure = UpgradeError("probe_failed", f"{name} was not upgraded: cannot probe its published ports", RETRY)
            probed = until(
                lambda: self._probe_ports(name), PREFLIGHT_TIMEOUT, retry_on=_is_transient, pause=2, failure=failure
            )
            ports = probed["open"]
        journal.update_node(name, boot_id=upgrade.boot_ids.get(name, ""), ports=ports)

    def _preflight(self, name: str) -> list[UpgradeError]:
        """Return the reasons why a node cannot be taken down now, and record the baseline of running tasks."""
        swarm = self._swarm_status()
        skip = self.request.skip
        self._baseline = {service: tasks["running"] for service, tasks in swarm["services"].items()}
        members = [preflight.UpgradeMember(node["name"], _member_problem(node)) for node in swarm["nodes"]]
        managers = [
            preflight.UpgradeMember(node["name"], "" if node["reachable"] else "is unreachable")
            for node in swarm["nodes"]
            if node["manager"]
        ]
        servers = [
            preflight.UpgradeMember(server.name, "" if server.healthy_voter else "is unhealthy")
            for server in self._consul_servers()
        ]
        problems = []
        if self.minions.call(name, "upgrade.backup_running", timeout=QUERY_TIMEOUT):
            hint = f"wait until it has ended (`rpiomega backup status {name}`), then {RETRY}"
            problems.append(UpgradeError("backup_running", "a backup, a drill or a restore is running", hint))
        problems += preflight.check_members(name, members, skip)
        problems += preflight.check_quorum(name, "the swarm", managers, skip)
        problems += preflight.check_quorum(name, "Consul", servers, skip)
        return problems

    def _release(self, journal: UpgradeJournal, name: str) -> None:
        """Undrain a node whose upgrade has stopped halfway, if the node is healthy."""
        if not journal.nodes.get(name, {}).get("drained"):
            return
        try:
            # The node may have just rebooted.
            problem = until_clear(lambda: self._health_problem(name, 30), RELEASE_TIMEOUT, pause=1)
            if not problem:
                self.minions.call(self._managers(name)[0], "swarm.undrain", name)
                journal.update_node(name, drained=False)
        except Failure as error:
            problem = str(error)
        if problem:
            self.report(f"{name} stays drained until the upgrade is resumed: {problem}")
        else:
            self.report(f"{name} is back in service")

    # -- the steps -----------------------------------------------------------------------------------------

    def _update_ingress(self, _journal: UpgradeJournal, _name: str) -> None:
        image = self.site["ingress"]["image"]
        # Pull first, so that no Traefik stops for an image that does not exist.
        for name in self._managers():
            if name not in self.request.skip:
                result = self.minions.call(name, "state.single", "container.image_present", image, queue=True)
                if failures := changes.summarize(result).failures:
                    raise _state_failed(name, failures[0])
        self.minions.call(self._managers()[0], "upgrade.update_traefik", image)

    def _drain(self, journal: UpgradeJournal, name: str) -> None:
        journal.update(rebalance=True)
        journal.update_node(name, drained=True)
        manager = self._managers(name)[0]
        by = journal.content.get("by", "")
        result = self.minions.call(manager, "swarm.drain", name, reason=MAINTENANCE_REASON, by=by, stop=True)
        for service, reason in result["late"].items():
            self.report(f"service {service}, after the drain of {name}: {reason}")

    def _install(self, _journal: UpgradeJournal, name: str) -> None:
        if self.request.states:
            summary = changes.summarize(self.minions.call(name, "state.apply", self.request.states, queue=True))
            if summary.failures:
                raise _state_failed(name, summary.failures[0])
        if plan.OS in self.request.components:
            self.minions.call(name, "upgrade.install_packages")

    def _reboot(self, journal: UpgradeJournal, name: str) -> None:
        if name == self.master:
            raise MasterRebootRequired
        previous = journal.nodes[name]["boot_id"]
        self.minions.call(name, "upgrade.reboot")

        def rebooted() -> bool:
            results = self.minions.gather([name], "upgrade.boot_id", timeout=POLL_TIMEOUT)
            return result_of(results, name, "upgrade.boot_id") != previous

        try:
            until(rebooted, BOOT_TIMEOUT, f"{name} to boot", retry_on=UpgradeError, pause=2)
        except TimedOut:
            cause = f"{name} did not come back within {BOOT_TIMEOUT} s of its reboot; {REMAINING_NODES}"
            hint = f"check its console or power-cycle it, then {RETRY}; to continue without it, add --skip {name}"
            raise UpgradeError("boot_timeout", cause, hint) from None

    def _wait(self, journal: UpgradeJournal, name: str) -> None:
        def unhealthy() -> str:
            if problem := self._health_problem(name, 60):
                return problem
            members = [node for node in self._swarm_status()["nodes"] if node["name"] == name]
            healthy = all(node["ready"] and (node["reachable"] or not node["manager"]) for node in members)
            return "" if healthy else "the swarm's managers cannot reach it"

        if problem := until_clear(unhealthy, HEALTH_TIMEOUT, retry_on=_is_transient, pause=1):
            cause = f"{name} is still unhealthy {HEALTH_TIMEOUT} s after its upgrade: {problem}; {REMAINING_NODES}"
            raise UpgradeError("unhealthy", cause, f"run `rpiomega doctor {name}`, then {RETRY}")
        self._wait_for_ports(journal, name)

    def _undrain(self, journal: UpgradeJournal, name: str) -> None:
        self.minions.call(self._managers(name)[0], "swarm.undrain", name)
        journal.update_node(name, drained=False)
        self._wait_for_tasks(name)
        self._wait_for_ports(journal, name)  # now also those of the tasks that have returned to the node
        self._wait_for_overlay()

    def _rebalance(self, journal: UpgradeJournal, _name: str) -> None:
        self.minions.call(self._managers()[0], "swarm.rebalance")
        self._wait_for_overlay()
        journal.update(rebalance=False)

    # -- checks after a step -------------------------------------------------------------------------------

    def _wait_for_tasks(self, name: str) -> None:
        """Wait until each service runs as many tasks as before the node's upgrade."""

        def degraded() -> str:
            problems = []
            for service, tasks in self._swarm_status()["services"].items():
                expected = self._baseline.get(service, 0)
                if tasks["desired"] is not None:  # the owner may have scaled the service down meanwhile
                    expected = min(expected, tasks["desired"])
                if tasks["running"] < expected:
                    problems.append(f"{service} runs {tasks['running']} of {expected} tasks")
            return "; ".join(problems)

        if problem := until_clear(degraded, SERVICES_TIMEOUT, retry_on=_is_transient, pause=1):
            hint = f"find the cause with `docker service ps` on a manager, then {RETRY}"
            raise UpgradeError("tasks_missing", f"after the upgrade of {name}, {problem}; {REMAINING_NODES}", hint)

    def _wait_for_ports(self, journal: UpgradeJournal, name: str) -> None:
        """Wait until the ports that were open before the node's upgrade are open again, if they still have tasks."""
        baseline = journal.nodes[name].get("ports")
        if not baseline:
            return

        def closed() -> list[str]:
            ports = self._probe_ports(name)["closed"].items()
            return [f"port {port} of service {service}" for port, service in ports if baseline.get(port) == service]

        problems = until_clear(closed, NETWORK_TIMEOUT, retry_on=_is_transient, pause=2)
        if isinstance(problems, str):
            raise UpgradeError("probe_failed", f"cannot probe the published ports of {name}: {problems}", RETRY)
        if problems:
            more = f" (and {len(problems) - 1} more)" if len(problems) > 1 else ""
            symptom = f"{problems[0]}{more} is still closed {NETWORK_TIMEOUT} s after the upgrade"
            raise _network_broken("port_closed", name, symptom)

    def _wait_for_overlay(self) -> None:
        """Wait until every Docker Engine knows all tasks in its overlay networks."""
        if not self.has_swarm:
            return

        def unresolved() -> dict[str, list[str]]:
            tasks = self.minions.call(self._managers()[0], "upgrade.overlay_tasks", timeout=60)
            results = self.minions.gather(self.names, "upgrade.overlay_endpoints", timeout=60)
            by_node = {
                name: overlay.unresolved_services(tasks, result_of(results, name, "upgrade.overlay_endpoints"))
                for name in self.names
            }
            return {name: services for name, services in by_node.items() if services}

        problems = until_clear(unresolved, NETWORK_TIMEOUT, retry_on=_is_transient, pause=2)
        if isinstance(problems, str):
            raise UpgradeError("probe_failed", f"cannot inspect the overlay networks: {problems}", RETRY)
        if problems:
            name, services = next(iter(problems.items()))
            symptom = f"after {NETWORK_TIMEOUT} s, containers still cannot resolve all tasks of {', '.join(services)}"
            raise _network_broken("overlay_broken", name, symptom)

    # -- queries -------------------------------------------------------------------------------------------

    def _call_all(self, function: str, *arguments: Any, **keywords: Any) -> dict[str, Any]:
        """Call a function on all nodes. Raise UpgradeError if any of them does not respond."""
        results = self.minions.gather(self.names, function, *arguments, **keywords)
        if offline := [name for name in self.names if name not in results]:
            raise _no_response(offline, function)
        return results

    def _managers(self, avoid: str = "") -> list[str]:
        """
        Return the managers in order of preference: `avoid` after the others, and skipped nodes, which may be off, last.
        """
        names = [name for name in site_nodes.nodes(self.site) if "manager" in site_nodes.roles(self.site, name)]
        return sorted(names, key=lambda name: (name in self.request.skip, name == avoid))

    def _swarm_status(self) -> dict[str, Any]:
        """Return `omega.master.upgrade.facts.swarm_status` of the first manager that responds."""
        if not self.has_swarm:
            return {"nodes": [], "services": {}, "socket_services": [], "traefik": ""}
        causes = []
        for name in self._managers():
            results = self.minions.gather([name], "upgrade.swarm_status", timeout=60)
            try:
                return result_of(results, name, "upgrade.swarm_status")
            except UpgradeError as error:
                causes.append(error.message)
        raise UpgradeError("no_manager", "; ".join(causes) or "the site has no manager", "see `rpiomega status`")

    def _consul_servers(self) -> list[consul_servers.Server]:
        # An agent that has just started lists the servers before it serves ACLs, whose state would predict changes.
        self.client.wait_ready(0, acl=True)
        return consul_servers.read(self.client)

    def _health_problem(self, name: str, timeout: float) -> str:
        """Return why a node is unhealthy, or "" if it is healthy."""
        results = self.minions.gather([name], "upgrade.health_problem", timeout=timeout)
        return str(results.get(name, "the Salt minion does not respond") or "")

    def _probe_ports(self, name: str) -> dict[str, dict[str, str]]:
        """Probe a node's published ports from another manager; see `omega.master.upgrade.ports.probe`."""
        if not self.has_swarm:
            return {"open": {}, "closed": {}}
        address = site_nodes.address(self.site, name)
        return self.minions.call(self._managers(name)[0], "upgrade.probe_ports", name, address, timeout=60)


def _reboot_reason(facts: dict[str, Any], journal_entry: dict[str, Any]) -> str:
    if facts["reboot_reason"]:
        return facts["reboot_reason"]
    return "planned by the interrupted upgrade" if journal_entry.get("boot_id") == facts["boot_id"] else ""


def _may_drain(member: dict[str, Any], journal_entry: dict[str, Any]) -> bool:
    """
    Return whether the upgrade may drain and undrain a swarm node. A node that the owner has drained stays drained.
    """
    if not member:
        return False
    if journal_entry.get("drained") or member["maintenance"] == MAINTENANCE_REASON:
        return True
    return not (member["drained"] or member["maintenance"])


def _member_problem(member: dict[str, Any]) -> str:
    """Return why a swarm node is unavailable, or "". A node that an interrupted upgrade has drained is available."""
    if not member["ready"]:
        return "is down"
    if member["maintenance"] not in ("", MAINTENANCE_REASON):
        return f"is in maintenance ({member['maintenance']})"
    return ""


def _summarize_packages(packages: dict[str, str]) -> dict[str, str]:
    """Return the pending system packages as a single change, because there may be hundreds."""
    if not packages:
        return {}
    more = f" and {len(packages) - 3} more" if len(packages) > 3 else ""
    return {"system packages": f"({', '.join(sorted(packages)[:3])}{more})"}


def _is_transient(error: BaseException) -> bool:
    """Return whether an error is expected while a node restarts: a missing leader, or an unresponsive minion."""
    return transient_or_denied(error) if isinstance(error, ConsulError) else isinstance(error, UpgradeError)


def _state_failed(name: str, comment: str) -> UpgradeError:
    return UpgradeError("state_failed", f"{name}: {comment}", f"fix the cause, then {RETRY}")


def _no_response(names: list[str], function: str) -> UpgradeError:
    hint = f"repair {names[0]} (`rpiomega status`), or add --skip {names[0]}"
    return UpgradeError("no_response", f"{', '.join(names)} did not respond to {function}; nothing was changed", hint)


def _network_broken(kind: str, name: str, symptom: str) -> UpgradeError:
    """Return the error for a Docker Engine that has restarted with a broken network (moby#35941)."""
    cause = f"{name}: {symptom}; Docker's network on this node is probably broken; {REMAINING_NODES}"
    hint = f"on {name}: `sudo systemctl restart docker`, then {RETRY}; to continue without it, add --skip {name}"
    return UpgradeError(kind, cause, hint)
