"""`rpiomega rebuild`: recreates the swarm and Consul on the running boards.

The states create both from the site file, and the services from the master's records. Only the place of each app's
data is in neither: `rebuild_plan` derives it from the cards. Nothing is read from an earlier run, so the same command
repeats an interrupted one from the start.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from typing import Annotated, Any

from omega.agent.call import Call
from omega.apps.model import naming
from omega.apps.records import in_progress
from omega.apps.run import placement
from omega.apps.run.placement import Placement
from omega.cluster.swarm.clock import TOLERANCE
from omega.master.calls import rotate_consul
from omega.master.recovery import rebuild as on_node
from omega.master.recovery.rebuild import RebuildFacts
from omega.plans.approval import Admission
from omega.plans.base import Plan, Question
from omega.plans.facts import read_app_record
from omega.system import quorum
from omega.system.schema import Keys
from rpiomega.apps import records
from rpiomega.apps.cluster import SshCluster
from rpiomega.errors import BadInput, NodeError
from rpiomega.remote import states
from rpiomega.remote.boundary import decode
from rpiomega.remote.bulk import Row
from rpiomega.remote.phases import AnyPhase, NodePhase, Phase, run_phases
from rpiomega.remote.run_lock import run_lock
from rpiomega.remote.session import Session
from rpiomega.remote.ssh_errors import SshError
from rpiomega.repair import rebuild_apps, rebuild_plan
from rpiomega.repair.rebuild_plan import RebuildPlan, Survey
from rpiomega.repair.recovery import Recovery
from rpiomega.setup.apply import Apply
from rpiomega.site import Site

# They admit the nodes at the addresses of the site file.
NETWORK_STATES = ["docker", "firewall", "wireguard"]
DEPLOYMENT_STATE = "swarm.stack.{}"  # the ID in salt/swarm/init.sls
SaltJob = Annotated[dict[str, Any], Keys({"jid": str})]


def rebuild(
    session: Session, choices: Mapping[str, str], without: Collection[str], allow: Collection[str] = ()
) -> Rebuild | None:
    """Rebuild the cluster after a confirmation. The arguments are those of `Rebuild`.

    :return: the finished run; None after a dry run, or if the user declined
    :raises Failure: see `Rebuild.check` and `rpiomega.setup.apply.apply`
    """
    session.print_steps = False
    run = Rebuild(session, choices, without, allow)
    check_site, send, _highstate = Apply(session, run.names).phases()
    phases = [
        Phase("Find the apps' data", run.check, read_only=True),
        check_site,
        send,
        run.salt_phase(),
        *run.teardown_phases(),
        *run.build_phases(),
    ]
    with run_lock(session, "rebuild"):
        return run if run_phases(session, phases, confirm=True) else None


class Rebuild:
    """One rebuild: call `check`, then run `teardown_phases` and `build_phases`.

    :param choices: {app: the node with its current data}, where `check` cannot tell
    :param without: the nodes that are off or lost
    :param allow: the permissions that the version of a chosen copy may get back, or "all"
    :ivar results: node -> the result of its highstate, which may contain failures
    :raises BadInput: too many nodes are left out
    """

    def __init__(
        self,
        session: Session,
        choices: Mapping[str, str] | None = None,
        without: Collection[str] = (),
        allow: Collection[str] = (),
    ):
        require_majority(session.site, without)
        self.session = session
        self.choices = choices or {}
        self.without = without
        self.names = [name for name in session.select() if name not in without]
        self.results: dict[str, states.StateRun] = {}
        self._recovery = Recovery(session, "")
        self._survey = Survey(session.site, {}, {})
        self._plan = RebuildPlan()
        self._losses: list[str] = []
        self._starts_apps = True
        self._allowed = {app: set(allow) for app in self.choices}
        self._answered: list[Question] = []

    def check(self, with_clocks: bool = True) -> None:
        """Find each app's data, and print it with what will not return. Changes nothing, and needs only SSH.

        :param with_clocks: False if a bootstrap will set the clocks first
        :raises NodesFailed: a node is unreachable, or could not join a swarm
        :raises Refused, BadInput: see `rebuild_plan.plan`; ``locked``; ``permission``: for the version of a chosen copy
        """
        survey = self._gather(with_clocks)
        self._survey = replace(survey, old_swarm=rebuild_plan.read_old_swarm(survey))
        self._plan = rebuild_plan.plan(self._survey, self.choices)
        self._losses = rebuild_plan.losses(self._survey)

        say = self.session.say
        say("Docker restarts on each node. No app's data is changed, and the old state is kept.")
        for app, node in self._plan.nodes.items():
            say(f"{app} returns on {node}")
        self._ask_for_permissions()
        if self._losses:
            say("Made by hand, and lost unless a state of yours creates it:", *(f"  {line}" for line in self._losses))
        if not self._survey.old_swarm:
            say("The old swarm cannot be read, so what was made by hand in its last five minutes is not known.")
        say("Tokens and services that you have added to Consul by hand are lost.")
        for line in [*rebuild_plan.empty_volumes(self._survey), *self._left_out()]:
            self.session.warn(f"warning: {line}")

    def salt_phase(self) -> NodePhase:
        """Return the phase that fails unless each node can run the states of `build_phases`."""
        return NodePhase("Reach the Salt master, and end any running apply", self.names, self._end_state_runs)

    def teardown_phases(self, start_apps: bool = True) -> list[AnyPhase]:
        """Return the phases that end the old swarm and Consul; the first only reads Consul. They need only SSH.

        :param start_apps: False if the apps cannot start before the states are applied
        """
        self._starts_apps = start_apps
        master = self.session.site.master.name
        return [
            NodePhase("Save your keys from Consul", [master], self._export_keys),
            NodePhase("Set the state of the swarm and of Consul aside", self.names, self._set_aside),
            Phase("Choose the data of each app, and start it", self._choose_data),
        ]

    def build_phases(self) -> list[AnyPhase]:
        """Return the phases that create the new ones. The master must serve the site file with the new addresses."""
        site = self.session.site
        # Alone, because the other agents would cache the rejection of their tokens.
        phases: list[AnyPhase] = [NodePhase("Create Consul", [site.master.name], self._create_consul)]
        if site.swarm.enabled:
            phases.append(NodePhase("Create the swarm", self.names, self._create_swarm))
            phases.append(Phase("Label the nodes that have the apps' data", self._set_labels))
        phases.append(Phase("Apply the states", self._apply))
        if site.swarm.enabled:
            phases.append(Phase("Wait for the services", self._wait_for_services))
        return phases

    def problems(self) -> list[str]:
        """Return a line for each service that has not returned, with the next step."""
        return self._recovery.unbuilt_lines() + self._recovery.down

    def reminders(self) -> list[str]:
        """Return the lines that repeat what the owner has left to do."""
        return [*(f"not recreated, unless by a state of yours: {line}" for line in self._losses), *self._left_out()]

    def _left_out(self) -> list[str]:
        lines = []
        for name in self.without:
            hint = f"if it returns: rpiomega rebuild; if it is lost: {self.session.site.replace_command(name)}"
            lines.append(f"{name} is not in the new swarm; {hint}")
        if self._postponed:
            lines.append(f"not deployed until then: {', '.join(self._postponed)}")
        return lines

    @property
    def _postponed(self) -> list[str]:
        return rebuild_plan.postponed(self._survey, self._plan, self.without)

    @property
    def _needs_new_secrets(self) -> bool:
        """A Consul server that returns from its old card could win an election, and overwrite the new state."""
        return any(name in self.session.site.consul_servers for name in self.without)

    def _gather(self, with_clocks: bool = True) -> Survey:
        session = self.session
        facts = {}

        def read(row: Row) -> None:
            try:
                node = session.node(row.name, row)
            except SshError as error:
                if error.transient and row.name != session.site.master.name:
                    error.hint = f"switch it on; if it is lost, add --without {row.name}"
                raise
            facts[row.name] = node.query(on_node.read_rebuild_facts)
            now = time.time() if with_clocks else facts[row.name].now
            require_able_to_join(session.site, row.name, facts[row.name], now)

        session.run(self.names, read, quiet=True).check()
        return Survey(session.site, records.read(session), facts)

    def _ask_for_permissions(self) -> None:
        """Before any change: wait for the commands that change an app, and ask about the chosen copies."""
        cluster = SshCluster(self.session)
        for app in self._plan.nodes:
            with cluster.lock(app, in_progress.DEFAULT_TIMEOUT):
                if chosen := self._admit_choice(cluster, app):
                    cluster.execute(Plan([*chosen.questions], needs_confirmation=False))
                    self._answered += chosen.questions
                    self._allowed[app].update(chosen.record.permissions)

    def _admit_choice(self, cluster: SshCluster, app: str) -> Admission | None:
        """Return None unless the owner has chosen a copy. The recorded node's version has passed the gate before."""
        node = self.choices.get(app)
        if not node or node not in self._survey.facts:
            return None
        version_id = self._survey.facts[node].versions.get(app, "")
        return rebuild_apps.admit_copy(cluster, read_app_record(cluster, app), node, version_id, self._allowed[app])

    def _end_state_runs(self, row: Row) -> None:
        """An apply waits a quarter of an hour for the old Consul, and the rebuild's states would queue behind it."""
        node = self.session.node(row.name, row)
        running = node.call("saltutil.is_running", fun="state.*", read_only=True)
        for job in decode(list[SaltJob], running, "saltutil.is_running"):
            node.call("saltutil.term_job", jid=job["jid"])
            row.notes.append("a running apply was ended")

    def _export_keys(self, row: Row) -> None:
        if not self.session.node(row.name, row).invoke(on_node.export_consul_keys):
            row.notes.append("Consul cannot be read, so any keys of your own stay in its old state")

    def _set_aside(self, row: Row) -> None:
        node = self.session.node(row.name, row)
        kept = node.step(replace(Call.of(on_node.set_state_aside), wait_timeout=2 * on_node.DOCKER_TIMEOUT))
        if row.name == self.session.site.master.name or row.name in self._survey.managers:
            row.notes.append(f"the old state is in {kept}")

    def _choose_data(self) -> None:
        """Decide again: until Consul had stopped, an app could fail over."""
        self._survey = replace(self._gather(), old_swarm=self._survey.old_swarm)
        self._plan = rebuild_plan.plan(self._survey, self.choices)
        cluster = SshCluster(self.session)
        for app in self._plan.nodes:
            with cluster.lock(app, in_progress.DEFAULT_TIMEOUT):
                cluster.execute(self._plan_return(cluster, app))
        master = self.session.master()
        master.invoke(on_node.allow_new_consul, self._plan.replica_records)
        if self._needs_new_secrets:
            master.invoke(rotate_consul, rebuild=True, compromised=False)

    def _plan_return(self, cluster: SshCluster, app: str) -> Plan:
        node = self._plan.nodes[app]
        chosen = self._admit_choice(cluster, app)
        if chosen:
            questions = [question for question in chosen.questions if question not in self._answered]
            chosen = replace(chosen, questions=questions)
        if self._plan.is_replicated(app):  # its lease decides where it runs
            return rebuild_apps.plan_return(app, node, [], chosen, starts=False)
        former_nodes = rebuild_plan.holders(self._survey, app) - {node}
        can_start = node in self.names and self.session.site.nodes[node].availability != "drain"
        return rebuild_apps.plan_return(app, node, former_nodes, chosen, starts=self._starts_apps and can_start)

    def _create_consul(self, row: Row) -> None:
        states.apply_states(self.session.node(row.name, row), [*NETWORK_STATES, "consul"])

    def _create_swarm(self, row: Row) -> None:
        """Without the deployments, which would have to guess the nodes of the apps."""
        node = self.session.node(row.name, row)
        states.apply_states(node, [*NETWORK_STATES, "swarm"], exclude=_states_of(self._survey.deployments))
        if self._needs_new_secrets:
            node.call("saltutil.refresh_pillar")  # the minion's own jobs use the token in its memory

    def _set_labels(self) -> None:
        site = self.session.site
        manager = self.session.node(self._manager())
        swarm = Placement({node.name: node.address for node in site.nodes.values()}, manager.query(placement.read))
        cluster = SshCluster(self.session)
        node_ids = {swarm.node_name(node_id): node_id for node_id in swarm.swarm.nodes}
        for app, name in self._plan.nodes.items():
            if name not in self.names or site.nodes[name].is_remote:  # a remote node's apps are pinned by its name
                continue
            if name not in node_ids:
                raise NodeError(f"{name}, which has the data of {app}, has not joined the swarm", "rpiomega status")
            with cluster.lock(app, in_progress.DEFAULT_TIMEOUT):
                manager.invoke(placement.move_label, naming.label_of(app), node_ids[name])

    def _apply(self) -> None:
        """A failure is only reported. Its hint is `rpiomega apply`: another rebuild would undo the owner's repair."""
        self.results = states.apply_highstate(self.session, self.names, exclude=_states_of(self._postponed))
        for run in self.results.values():
            self._recovery.record_unbuilt(run)

    def _wait_for_services(self) -> None:
        if not states.failed_nodes(self.results):
            self._recovery.wait_for_services(self._manager).run()

    def _manager(self) -> str:
        return next(iter(self._survey.managers))


def _states_of(deployments: Iterable[str]) -> list[dict[str, str]]:
    """Return the `exclude` of `state.apply` for these apps and stacks."""
    return [{"id": DEPLOYMENT_STATE.format(name)} for name in deployments]


def require_majority(site: Site, without: Collection[str]) -> None:
    """Raise BadInput unless the master and most managers take part. Only these know each app's newest data."""
    if site.master.name in without:
        raise BadInput("a rebuild needs the master", f"if it is lost: {site.replace_command(site.master.name)}")
    present = [node for node in site.managers if node.name not in without]
    if site.managers and not quorum.has_quorum(len(present), len(site.managers)):
        cause = f"a rebuild needs {quorum.majority(len(site.managers))} of the {len(site.managers)} managers"
        raise BadInput(cause, "see `rpiomega help troubleshooting quorum-lost`")


def require_able_to_join(site: Site, name: str, facts: RebuildFacts, now: float) -> None:
    """Raise NodeError if the state `swarm` would refuse a node. `now`: the workstation's Unix time."""
    if not site.swarm.enabled:
        return
    if abs(facts.now - now) > TOLERANCE.total_seconds():
        cause = f"its clock differs from the workstation's by {facts.now - now:+.0f} s, which invalidates certificates"
        raise NodeError(cause, f"rpiomega bootstrap {name} (sets the clock), then rpiomega apply")
    if facts.free_mb < site.swarm.min_free_mb:
        cause = f"Docker has {facts.free_mb} MB free, and a node needs {site.swarm.min_free_mb} MB to join a swarm"
        raise NodeError(cause, "delete files, or lower swarm.min_free_mb in the site file")
