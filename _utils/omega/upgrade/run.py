"""The upgrade of a cluster: look at all nodes, decide the steps, take them one by one. It runs on the Salt master."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from typing import Any

from omega.consul import servers as consul_servers
from omega.consul.client import Client, ConsulError, transient_or_denied
from omega.core.errors import Failure
from omega.core.polling import TimedOut, until, until_clear
from omega.site import nodes as site_nodes
from omega.upgrade import changes, overlay, plan, preflight, save
from omega.upgrade.journal import Journal
from omega.upgrade.minions import LOOK, MinionError, Minions, checked

CONNECT_TIMEOUT = 90  # seconds: minions connect again some time after the master's reboot
GATE_TIMEOUT = 120  # seconds: an election, or a node that has just come back
SOUND_TIMEOUT = 600
BOOT_TIMEOUT = 900
SERVICES_TIMEOUT = 300
RELEASE_TIMEOUT = 60  # after Ctrl-C
PORTS_TIMEOUT = 300  # a program may listen long after its task runs
AGAIN = "run the same command again"
SILENT = "its minion does not answer"
REASON = "rpiomega upgrade"  # of the maintenance of a node


class UpgradeError(Failure):
    """The run has stopped; the other nodes are as they were."""


class Handover(Exception):
    """The Salt master has to reboot, which ends this process: the workstation reboots it and runs the upgrade again."""


class Stopped(Exception):
    """The user has ended the run; it stops between two steps."""


@dataclass(frozen=True)
class Options:
    """
    What the user asked for.

    parts: of `plan.PARTS`; canary: the node that goes first; skip: nodes to leave alone; reboot: nodes may reboot;
    backup: a good backup is asked for; site: sections of a site file that the master does not have yet, for a dry run
    """

    parts: tuple[str, ...] = plan.PARTS
    canary: str = ""
    skip: tuple[str, ...] = ()
    reboot: bool = True
    backup: bool = True
    site: dict[str, Any] = field(default_factory=dict, hash=False)


@dataclass
class Found:
    """What a look at all nodes has found: the steps, and what hinders them, as (cause, hint)."""

    steps: list[plan.Step]
    problems: list[preflight.Problem]
    boots: dict[str, str]  # node -> identity of its boot
    restarts: set[str]  # nodes whose engine restarts, see plan.Node


class Upgrade:
    """
    :param site: the site file's content, with its defaults
    :param client: of the master's agent, with the management token
    :param minions: how to call the nodes
    :param tell: called with each event: ``tell(event, **values)``
    :param stopped: returns whether the user has ended the run
    """

    def __init__(
        self,
        site: dict[str, Any],
        client: Client,
        minions: Minions,
        options: Options,
        tell: Callable[..., None] = lambda event, **values: None,
        stopped: Callable[[], bool] = lambda: False,
    ):
        self.site, self.client, self.minions, self.options = site, client, minions, options
        self.tell, self.stopped = tell, stopped
        self.master = site_nodes.master(site)
        self.has_swarm = (site.get("swarm") or {}).get("enabled", True)
        self.names = [name for name in site_nodes.nodes(site) if name not in options.skip]

    # -- looking -------------------------------------------------------------------------------------------

    def look(self, journal: dict[str, Any]) -> Found:
        """Return the steps that are to be taken now. Changes nothing but package lists.

        :param journal: content of the interrupted run's, or an empty one
        :raises UpgradeError: a node does not answer
        """
        self._connected()
        states = [state for part, state in plan.STATES.items() if part in self.options.parts]
        outcomes = {name: changes.Outcome() for name in self.names}
        if states:
            more = {"pillar": {"rpiomega": self.options.site}} if self.options.site else {}
            answers = self._all("state.apply", ",".join(states), test=True, queue=True, timeout=600, **more)
            outcomes = {name: changes.read(answer) for name, answer in answers.items()}
        backups = self.site.get("backup") if (self.site.get("backup") or {}).get("bucket") else None
        facts = self._all("upgrade.look", packages=plan.SYSTEM in self.options.parts, backups=backups, timeout=900)
        for name, found in facts.items():
            checked(name, "upgrade.look", found)
        swarm, voters = self._swarm(), self._consul()
        by_id = {node["id"]: node for node in swarm["nodes"]}
        begun = journal.get("nodes") or {}
        nodes, problems = [], []
        for name in self.names:
            found, outcome, before = facts[name], outcomes[name], begun.get(name, {})
            member = by_id.get(found["node_id"], {})
            asked = found["reboot"] or ("the interrupted run has not rebooted it" if self._due(found, before) else "")
            node = plan.Node(
                name,
                changes={**outcome.changes, **_packages(found["packages"])},
                stops=outcome.stops,
                reboot=asked if self.options.reboot else "",
                swarm=self._serves(member, before) and len(swarm["nodes"]) > 1,
                manager=member.get("manager", False) or any(voter.name == name for voter in voters),
                leads_swarm=member.get("leader", False),
                leads_consul=any(voter.name == name and voter.leader for voter in voters),
                master=name == self.master,
                begun=name in begun,
                drained=bool(before.get("drained")),
            )
            nodes.append(node)
            problems += [(f"{name}: {text}", "correct that, then " + AGAIN) for text in outcome.problems]
            if node.changes or node.reboot:
                problems += preflight.fit(name, found, time.time(), self.options.backup)
        steps = plan.steps(nodes, self.options.canary, bool(journal.get("saved")), bool(journal.get("moved")))
        # As long as one node is drained, the preview of another's drain fails. It is in use again before their turns.
        drained = any(node.drained for node in nodes)
        steps = [self._previewed(step, [] if drained else problems) for step in steps]
        boots = {name: found["identity"] for name, found in facts.items()}
        return Found(steps, problems, boots, {node.name for node in nodes if node.restarts})

    @staticmethod
    def _serves(member: dict[str, Any], before: dict[str, Any]) -> bool:
        """Return whether the run has to drain a node: not if its owner has drained it, who also ends that."""
        theirs = member.get("drained") or member.get("resting")
        return bool(member) and bool(not theirs or before.get("drained") or member.get("resting") == REASON)

    def _previewed(self, step: plan.Step, problems: list[preflight.Problem]) -> plan.Step:
        """Return a drain with the services that it stops; add to the problems why it would be refused."""
        if step.action != plan.DRAIN:
            return step
        manager = self._managers(step.node)[0]
        try:
            found = self.minions.do(manager, "swarm.drain", step.node, stop=True, test=True, timeout=LOOK)
        except MinionError as error:
            problems.append((error.cause, error.hint))
            return step
        return replace(step, pauses={**found["waits"], **found["pauses"]})

    @staticmethod
    def _due(found: dict[str, Any], before: dict[str, Any]) -> bool:
        """Return whether a node is still in the boot that an interrupted run wanted to end."""
        return bool(before.get("boot")) and before["boot"] == found["identity"]

    def _all(self, function: str, *arguments: Any, **more: Any) -> dict[str, Any]:
        """Call a function on all nodes; raise UpgradeError naming those that do not answer."""
        answers = self.minions.ask(self.names, function, *arguments, **more)
        if silent := [name for name in self.names if name not in answers]:
            raise _silent(silent, f"no answer to {function}")
        return answers

    def _connected(self) -> None:
        """Wait until all minions answer: a job that is published while one is not connected never reaches it."""

        def silent() -> list[str]:
            answers = self.minions.ask(self.names, "test.ping", timeout=10)
            return [name for name in self.names if name not in answers]

        if left := until_clear(silent, CONNECT_TIMEOUT):
            raise _silent(left, "the Salt minion does not answer")

    def _swarm(self) -> dict[str, Any]:
        """Return the swarm as the first manager that answers sees it."""
        if not self.has_swarm:
            return {"nodes": [], "services": {}}
        said = []
        for name in self._managers():
            answer = self.minions.ask([name], "upgrade.cluster", timeout=60).get(name, f"{name} does not answer")
            if isinstance(answer, dict):
                # Modules of before 0.2 tell how many tasks run, and not how many are wanted.
                counts = {k: n if isinstance(n, list) else [n, None] for k, n in answer["services"].items()}
                services = {k: [run, float("inf") if want is None else want] for k, (run, want) in counts.items()}
                return {**answer, "services": services}
            said.append(str(answer).removeprefix("ERROR: "))
        raise UpgradeError("; ".join(said) or "the site has no manager", "rpiomega status says what is wrong")

    def _managers(self, but: str = "") -> list[str]:
        """
        Return the managers to ask: `but` after the others, and skipped ones last, because they may be off.
        """
        found = [name for name in site_nodes.nodes(self.site) if "manager" in site_nodes.roles(self.site, name)]
        return sorted(found, key=lambda name: (name in self.options.skip, name == but))

    def _consul(self) -> list[consul_servers.Server]:
        return consul_servers.read(self.client)

    # -- acting --------------------------------------------------------------------------------------------

    def run(self, journal: Journal) -> list[str]:
        """
        Take all steps; return them, as `plan.Step.key`.

        :raises UpgradeError: a step failed; Handover: the master has to reboot; Stopped: the user has ended the run
        """
        for name in set(journal.content.get("nodes") or {}) - set(site_nodes.nodes(self.site)):
            journal.done(name)  # it was removed meanwhile
        found = self.look(journal.content)
        self.tell("plan", steps=[vars(step) for step in found.steps])
        if found.problems:
            for name in journal.content.get("nodes") or {}:
                self._release(journal, name)
            cause, hint = found.problems[0]
            more = f" (and {len(found.problems) - 1} more: --dry-run shows them)" if len(found.problems) > 1 else ""
            raise UpgradeError(f"{cause}{more}; nothing was changed", hint)
        reboots = {step.node for step in found.steps if step.action == plan.REBOOT}
        last = {step.node: step for step in found.steps}
        taken: list[str] = []
        node = ""
        try:
            for step in found.steps:
                if self.stopped():
                    raise Stopped
                began = time.monotonic()
                journal.write(at=step.key)
                self.tell("start", step=step.action, node=step.node, why=step.why)
                if step.node and step.node != node:
                    boot = found.boots[step.node] if step.node in reboots else ""
                    self._open(journal, step.node, boot, step.node in found.restarts)
                    node = step.node
                taken.append(step.key)
                ACTIONS[step.action](self, journal, step.node)
                self.tell("done", step=step.action, node=step.node, seconds=round(time.monotonic() - began, 1))
                if step.node and step is last[step.node]:
                    journal.done(step.node)
        except (Failure, Stopped):
            self._release(journal, node)
            raise
        journal.write(ended=int(time.time()), at="")
        return taken

    def _release(self, journal: Journal, name: str) -> None:
        """End the drain of a node whose turn was interrupted, if the node works."""
        if not (journal.content.get("nodes") or {}).get(name, {}).get("drained"):
            return

        try:
            problem = until_clear(
                lambda: self._unhealthy(name, 30), RELEASE_TIMEOUT, pause=1
            )  # it may just have rebooted
            if not problem:
                self.minions.do(self._managers(name)[0], "swarm.undrain", name)
                journal.node(name, drained=False)
        except Failure as error:
            problem = str(error)
        text = f"takes no services until the upgrade goes on: {problem}" if problem else "is in use again"
        self.tell("note", node=name, text=f"{name} {text}")

    def _unhealthy(self, name: str, timeout: float) -> str:
        """Return why a node cannot work again yet, "" if it can."""
        return str(self.minions.ask([name], "upgrade.unhealthy", timeout=timeout).get(name, SILENT) or "")

    def _open(self, journal: Journal, name: str, boot: str, restarts: bool) -> None:
        """Wait until the cluster can do without a node, and note that its turn has begun, and what answers there."""
        problems = until_clear(lambda: self._hindrances(name), GATE_TIMEOUT, retry_on=_passing, pause=2)
        if problems:
            cause, hint = problems[0] if isinstance(problems, list) else (problems, AGAIN)
            raise UpgradeError(f"{name} was not upgraded: {cause}", hint)
        begun = (journal.content.get("nodes") or {}).get(name, {})
        ports = begun.get("ports")  # an interrupted run knows what answered before it changed the node
        if ports is None and restarts:
            late = UpgradeError(f"{name} was not upgraded: its published ports cannot be tried", AGAIN)
            ports = until(lambda: self._ports(name), GATE_TIMEOUT, retry_on=_passing, pause=2, failure=late)[
                "answering"
            ]
        journal.node(name, boot=boot, ports=ports)

    def _ports(self, name: str) -> dict[str, dict[str, str]]:
        """Return which published ports of a node answer another manager, see `omega.upgrade.ports.look`."""
        if not self.has_swarm:
            return {"answering": {}, "silent": {}}
        address = site_nodes.address(self.site, name)
        return self.minions.do(self._managers(name)[0], "upgrade.ports", name, address, timeout=60)

    def _answers(self, journal: Journal, name: str) -> None:
        """Wait until the published ports answer on a node that did before its turn, where they have tasks now."""
        before = journal.content["nodes"][name].get("ports")
        if not before:
            return

        def silent() -> list[str]:
            found = self._ports(name)["silent"]
            return [f"port {port} of service {one}" for port, one in found.items() if before.get(port) == one]

        problem = until_clear(silent, PORTS_TIMEOUT, retry_on=_passing, pause=2)
        if isinstance(problem, str):
            raise UpgradeError(f"the published ports of {name} cannot be tried: {problem}", AGAIN)
        if problem:
            more = f" (and {len(problem) - 1} more)" if len(problem) > 1 else ""
            raise _broken(name, f"{problem[0]}{more} answered before the upgrade, and not {PORTS_TIMEOUT} s after it")

    def _find_each_other(self) -> None:
        """Wait until the containers of all nodes find all tasks in their overlay networks."""
        if not self.has_swarm:
            return

        def lost() -> list[tuple[str, list[str]]]:
            tasks = self.minions.do(self._managers()[0], "upgrade.tasks", timeout=60)
            answers = self.minions.ask(self.names, "upgrade.known_tasks", timeout=60)
            known = {name: checked(name, "known_tasks", answers.get(name, f"ERROR: {SILENT}")) for name in self.names}
            missing = {name: overlay.missing(tasks, one) for name, one in known.items()}
            return [(name, services) for name, services in missing.items() if services]

        problem = until_clear(lost, PORTS_TIMEOUT, retry_on=_passing, pause=2)
        if isinstance(problem, str):
            raise UpgradeError(f"the overlay networks cannot be looked at: {problem}", AGAIN)
        if problem:
            name, services = problem[0]
            which = f"service{'s' * (len(services) > 1)} {', '.join(services)}"
            raise _broken(name, f"for {PORTS_TIMEOUT} s now its containers have not found all tasks of {which}")

    def _hindrances(self, name: str) -> list[preflight.Problem]:
        swarm, skip = self._swarm(), self.options.skip
        managers = [
            preflight.Seen(node["name"], "" if node["reachable"] else "is not reached by the others")
            for node in swarm["nodes"]
            if node["manager"]
        ]
        voters = [
            preflight.Seen(server.name, "" if server.healthy_voter else "is no healthy voter")
            for server in self._consul()
        ]
        members = [preflight.Seen(node["name"], _ill(node)) for node in swarm["nodes"]]
        self._services = swarm["services"]
        busy = self.minions.do(name, "upgrade.busy", timeout=LOOK)
        return [
            *([(busy, f"wait for its end (`rpiomega backup status {name}`), then {AGAIN}")] if busy else []),
            *preflight.present(name, members, skip),
            *preflight.spared(name, "the swarm", managers, skip),
            *preflight.spared(name, "Consul", voters, skip),
        ]

    def _save(self, journal: Journal, _name: str) -> None:
        paths = [f"{self.master}:{save.consul(self.client)}"]
        if self.has_swarm:
            manager = self._managers()[0]
            paths.append(f"{manager}:{self.minions.do(manager, 'upgrade.save_swarm')}")
        journal.write(saved=paths)
        self.tell("note", text=f"saved: {', '.join(paths)}")

    def _drain(self, journal: Journal, name: str) -> None:
        journal.write(moved=True)
        journal.node(name, drained=True)
        by = journal.content.get("by", "")
        done = self.minions.do(self._managers(name)[0], "swarm.drain", name, reason=REASON, by=by, stop=True)
        for service, why in done["late"].items():
            self.tell("note", node=name, text=f"service {service}: {why}")

    def _install(self, _journal: Journal, name: str) -> None:
        states = [state for part, state in plan.STATES.items() if part in self.options.parts]
        if states:
            outcome = changes.read(self.minions.do(name, "state.apply", ",".join(states), queue=True))
            if outcome.problems:
                hint = f"correct that, then {AGAIN}: it puts {name} back into use"
                raise UpgradeError(f"{name}: {outcome.problems[0]}", hint)
        if plan.SYSTEM in self.options.parts:
            self.minions.do(name, "upgrade.install_packages")

    def _reboot(self, journal: Journal, name: str) -> None:
        before = journal.content["nodes"][name]["boot"]
        if name == self.master:
            raise Handover
        self.minions.do(name, "upgrade.reboot")

        def back() -> bool:
            answer = self.minions.ask([name], "upgrade.identity", timeout=15).get(name)
            return isinstance(answer, str) and answer not in ("", before) and " " in answer

        try:
            until(back, BOOT_TIMEOUT, f"{name} to boot", pause=2)
        except TimedOut:
            cause = f"{name} has not come back {BOOT_TIMEOUT} s after its reboot; the remaining nodes were not upgraded"
            hint = f"look at its screen, or switch it off and on, then {AGAIN}; to go on without it: --skip {name}"
            raise UpgradeError(cause, hint) from None

    def _wait(self, journal: Journal, name: str) -> None:
        def unhealthy() -> str:
            if answer := self._unhealthy(name, 60):
                return answer
            seen = [node for node in self._swarm()["nodes"] if node["name"] == name]
            well = all(node["ready"] and (node["reachable"] or not node["manager"]) for node in seen)
            return "" if well else "the other managers do not reach it"

        problem = until_clear(unhealthy, SOUND_TIMEOUT, retry_on=_passing, pause=1)
        if problem:
            cause = f"{name} is not sound {SOUND_TIMEOUT} s after its upgrade: {problem}"
            cause += "; the remaining nodes were not upgraded"
            raise UpgradeError(cause, f"`rpiomega doctor {name}`, then {AGAIN}")
        self._answers(journal, name)

    def _undrain(self, journal: Journal, name: str) -> None:
        self.minions.do(self._managers(name)[0], "swarm.undrain", name)
        journal.node(name, drained=False)

        def missing() -> str:
            now = self._swarm()["services"]
            fewer = []
            for service, (before, _) in self._services.items():
                running, wanted = now.get(service, (0, 0))  # its owner may have removed it, or want fewer by now
                if running < min(before, wanted):
                    fewer.append(f"{service} runs {running} of {min(before, wanted)} tasks")
            return "; ".join(fewer)

        problem = until_clear(missing, SERVICES_TIMEOUT, retry_on=_passing, pause=1)
        if problem:
            hint = f"`docker service ps` on a manager says why; then {AGAIN}"
            raise UpgradeError(f"after the upgrade of {name} {problem}; the remaining nodes were not upgraded", hint)
        self._answers(journal, name)  # also those of the tasks that have come back
        self._find_each_other()

    def _rebalance(self, _journal: Journal, _name: str) -> None:
        self.minions.do(self._managers()[0], "swarm.rebalance")
        self._find_each_other()


def _silent(names: list[str], what: str) -> UpgradeError:
    hint = f"bring it back (`rpiomega status`), or leave it out: --skip {names[0]}"
    return UpgradeError(f"{', '.join(names)}: {what}; nothing was changed", hint)


def _broken(name: str, cause: str) -> UpgradeError:
    """Return the error of a node whose engine has lost its network (moby#35941)."""
    cause = f"{name}: {cause}: the engine's network there is probably broken; the remaining nodes were not upgraded"
    hint = f"on {name}: `sudo systemctl restart docker`, then {AGAIN}; to go on without it: --skip {name}"
    return UpgradeError(cause, hint)


def _passing(error: BaseException) -> bool:
    """Return whether an error passes while a node restarts: a manager or Consul without a leader, a silent minion."""
    return (
        transient_or_denied(error) if isinstance(error, ConsulError) else isinstance(error, (UpgradeError, MinionError))
    )


def _ill(node: dict[str, Any]) -> str:
    """Return what is wrong with a node of the swarm. One that an interrupted upgrade has drained is well."""
    if not node["ready"]:
        return "is down"
    return f"is in maintenance ({node['resting']})" if node["resting"] not in ("", REASON) else ""


def _packages(names: dict[str, str]) -> dict[str, str]:
    """Return the system's packages as one change: there may be hundreds."""
    if not names:
        return {}
    shown: Iterable[str] = sorted(names)[:3]
    more = f" and {len(names) - 3} more" if len(names) > 3 else ""
    return {"packages of the system": f"({', '.join(shown)}{more})"}


# What carries out each action of a step.
ACTIONS: dict[str, Callable[[Upgrade, Journal, str], None]] = {
    plan.SAVE: Upgrade._save,
    plan.DRAIN: Upgrade._drain,
    plan.INSTALL: Upgrade._install,
    plan.REBOOT: Upgrade._reboot,
    plan.WAIT: Upgrade._wait,
    plan.UNDRAIN: Upgrade._undrain,
    plan.REBALANCE: Upgrade._rebalance,
}
