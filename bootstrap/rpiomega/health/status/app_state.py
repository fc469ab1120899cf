"""The state of an app, stack or service. The findings of `status` and the dashboard's tiles both follow from it."""

from __future__ import annotations

import enum

from omega.apps.model.state import FAILING, RUNNING, STARTING, AppState
from omega.cluster.services.service_states import Service
from rpiomega.health.status import replication
from rpiomega.health.status.view import ClusterView


class ServiceSymptom(enum.Enum):
    """A reason why a service does not work as deployed."""

    AWAITS_MAINTENANCE = enum.auto()
    NO_PRIMARY = enum.auto()
    NO_TASK = enum.auto()
    TOO_FEW_TASKS = enum.auto()
    CRASH_LOOP = enum.auto()
    NO_ANSWER = enum.auto()


class State(enum.Enum):
    """An app or a service in one word. A stack has the first of these states that one of its services has."""

    DOWN = "Down"
    NOT_ANSWERING = "Not answering"
    FAILING = "Failing"
    FAILING_OVER = "Failing over"
    STARTING = "Starting"
    DEGRADED = "Degraded"
    BUSY = "Busy"
    IN_MAINTENANCE = "In maintenance"
    RUNNING = "Running"
    STOPPED = "Stopped"


def waits_for_maintenance(service: Service, record: dict[str, str]) -> bool:
    """Return whether a service is stopped until the maintenance with this record ends."""
    return bool(service.awaited_node) and service.awaited_node == record.get("node_id")


def symptoms_of(cluster: ClusterView, name: str, service: Service) -> set[ServiceSymptom]:
    """Return the symptoms of a service. A maintenance or a missing primary explains all others, and comes alone."""
    if any(waits_for_maintenance(service, record) for record in cluster.maintenance.values()):
        return {ServiceSymptom.AWAITS_MAINTENANCE}
    if name in replication.without_primary(cluster):
        return {ServiceSymptom.NO_PRIMARY}
    running = cluster.running_tasks(service)
    if running <= 0:
        return {ServiceSymptom.NO_TASK} if service.desired else set()
    symptoms = set()
    if running < service.desired:
        symptoms.add(ServiceSymptom.TOO_FEW_TASKS)
    elif service.crash_looping:
        symptoms.add(ServiceSymptom.CRASH_LOOP)
    if service.silent and _should_answer(cluster, name, service):
        symptoms.add(ServiceSymptom.NO_ANSWER)
    return symptoms


def _should_answer(cluster: ClusterView, name: str, service: Service) -> bool:
    """Return whether nothing that is known of a service's containers explains that its URL fails."""
    if not service.app_services:
        return True
    return all(cluster.app_on(node.name, name).should_answer for node in cluster.nodes_of(service))


def state_of(cluster: ClusterView, name: str) -> State:
    """Return the state of an app, a stack or a single service, with or without a quorum."""
    if services := services_of(cluster, name):
        app = cluster.app_on(node_of(cluster, name), name)
        states = [_state_of_service(cluster, key, service, app) for key, service in services.items()]
        state = min(states, key=list(State).index)
    elif node := node_of(cluster, name):  # without a quorum apps keep running, and their nodes still report them
        app = cluster.app_on(node, name)
        state = _state_of_containers(app, Service(running=1, desired=1))
        if state is State.FAILING and not app.count_running(app.services):  # such as the copy on a standby
            state = State.DOWN
    else:  # of a stack, the nodes report only that some containers run
        state = State.DEGRADED if any(name in facts.memory for facts in cluster.facts.values()) else State.DOWN
    is_unavailable = state in (State.DOWN, State.STARTING, State.NOT_ANSWERING)
    return State.FAILING_OVER if is_unavailable and replication.forecast(cluster, name) else state


def services_of(cluster: ClusterView, name: str) -> dict[str, Service]:
    """Return the swarm's services of a stack, the supervisor of an app, or a single service."""
    return {key: service for key, service in cluster.services.items() if (service.stack or key) == name}


def node_of(cluster: ClusterView, name: str) -> str:
    """Return the node that has an app's label, or else its supervisor or its version; "" if none is known."""
    if service := cluster.services.get(name):
        if not service.app_services:
            return ""
        # A remote node has no labels of data.
        if nodes := [*filter(None, map(cluster.holder_of, service.data)), *cluster.nodes_of(service)]:
            return nodes[0].name
    copies = {node: facts.apps[name] for node, facts in cluster.facts.items() if name in facts.apps}
    return max(copies, key=lambda node: copies[node].count_running(copies[node].services), default="")


def _state_of_service(cluster: ClusterView, name: str, service: Service, app: AppState) -> State:
    """`app`: what its node reports, if the service supervises an app; else empty."""
    symptoms = symptoms_of(cluster, name, service)
    if ServiceSymptom.AWAITS_MAINTENANCE in symptoms:
        return State.IN_MAINTENANCE
    if not service.desired:
        return State.STOPPED
    # Swarm lists the tasks of a dead node as running until it has missed the node's heartbeats.
    nodes = cluster.nodes_of(service)
    nodes_are_lost = bool(nodes) and all(cluster.may_be_lost(node.name) for node in nodes)
    if nodes_are_lost or symptoms & {ServiceSymptom.NO_TASK, ServiceSymptom.NO_PRIMARY}:
        is_starting = app.version and not app.problem and not service.error and not service.is_unscheduled
        return State.STARTING if is_starting else State.DOWN
    if ServiceSymptom.NO_ANSWER in symptoms:
        return State.NOT_ANSWERING
    if service.silent and app.is_busy:
        return State.BUSY
    if symptoms & {ServiceSymptom.TOO_FEW_TASKS, ServiceSymptom.CRASH_LOOP}:
        return State.DEGRADED
    return _state_of_containers(app, service)


def _state_of_containers(app: AppState, supervisor: Service) -> State:
    """An app is only degraded while a service is stopped or fails that its URLs do not need."""
    states = {service.state for service in app.services.values()}
    if app.fault or states.intersection(FAILING):
        if app.is_busy:
            return State.BUSY
        return State.DEGRADED if supervisor.answers else State.FAILING
    if STARTING in states:
        return State.STARTING
    if not app.is_stopped:
        return State.RUNNING
    return State.DEGRADED if RUNNING in states and not supervisor.silent else State.STOPPED
