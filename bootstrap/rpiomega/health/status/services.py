"""Findings about the owner's services and their data."""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Iterator

from omega.apps.migrate.original_data import OriginalState
from omega.apps.model import naming
from omega.apps.model.state import FAILING, RUNNING, STOPPED, ServiceState
from omega.apps.records import supervisor_service
from omega.apps.run import journal
from omega.cluster.services.service_states import ENDED, Service, missing_from_swarm
from omega.health.facts.model import NodeFacts
from omega.system import routes, service_data
from omega.system.service_data import ANONYMOUS, DISPOSABLE, HERE, LABEL, MISSING, VOLUME, Data
from rpiomega.health.status.app_state import ServiceSymptom, node_of, symptoms_of
from rpiomega.health.status.view import ClusterView, NodeEntry
from rpiomega.output.finding import Finding, apply_hint
from rpiomega.output.report import node_list

NO_NODE = "no suitable node"  # the beginning of the scheduler's error
CRASHED = "non-zero exit"  # in the error of a task
NO_SUPERVISOR_IMAGE = "the supervisor's image is missing"


def check(cluster: ClusterView) -> Iterator[Finding]:
    """Yield the findings of all services."""
    for name, service in cluster.services.items():
        yield from _symptoms(cluster, name, service)
        yield from _unpinned_data(cluster, name, service)
        yield from _former_copies(cluster, name, service)
    yield from _not_deployed(cluster)
    yield from _missing_ingress(cluster)
    yield from _originals(cluster)
    yield from _supervisor_images(cluster)
    yield from _oom_kills(cluster)
    yield from _volume_copies(cluster)
    yield from _anonymous_volumes(cluster)


def _symptoms(cluster: ClusterView, name: str, service: Service) -> Iterator[Finding]:
    """Yield a finding for each symptom of a service, and those about the containers of an app."""
    symptoms = symptoms_of(cluster, name, service)
    if symptoms & {ServiceSymptom.AWAITS_MAINTENANCE, ServiceSymptom.NO_PRIMARY}:
        return  # the findings about the maintenance and about replication name the service
    if symptoms & {ServiceSymptom.NO_TASK, ServiceSymptom.TOO_FEW_TASKS}:
        yield _missing_tasks(cluster, name, service)
    if ServiceSymptom.CRASH_LOOP in symptoms:
        node, cause, hint = _diagnose_tasks(cluster, name, service)
        yield Finding(node, "service", "warning", f"{name} keeps restarting: {cause}", hint)
    yield from _app_services(cluster, name, service)
    yield from _failed_jobs(cluster, name, service)
    if ServiceSymptom.NO_ANSWER in symptoms:
        yield _no_answer(cluster, name, service)


def _missing_tasks(cluster: ClusterView, name: str, service: Service) -> Finding:
    """Return the finding for a service that runs fewer tasks than desired."""
    running = cluster.running_tasks(service)
    node, cause, hint = _diagnose_scheduling(cluster, name, service) or _diagnose(cluster, name, service)
    message = f"{name} is degraded ({running} of {service.desired} tasks)" if running > 0 else f"{name} is down"
    # A service that is moving off a node in maintenance may have no task for a moment.
    may_be_moving = cluster.maintenance and node == cluster.reporting_manager
    severity = "warning" if running or may_be_moving else "error"
    # Without an error of its own, a service lacks tasks because a node has left.
    offline = min(cluster.unreachable, default="") if not cause or cause.startswith(NO_NODE) else ""
    return Finding(node, "service", severity, f"{message}: {cause}" if cause else message, hint, offline)


def _no_answer(cluster: ClusterView, name: str, service: Service) -> Finding:
    nodes = [node.name for node in cluster.nodes_of(service)] or [cluster.reporting_manager]
    message = f"{name} is down: it runs, but does not answer at {service.silent}"
    hint = f"rpiomega logs {name}, then rpiomega restart {name}"
    offline = min(cluster.unreachable, default="")
    if offline:
        message += f"; it may need a task or a database on {offline}"
    return Finding(nodes[0], "service", "error", message, hint, offline)


def _app_services(cluster: ClusterView, name: str, service: Service) -> Iterator[Finding]:
    """Yield a finding for each service of an app that fails, or is stopped, although the app's supervisor runs."""
    if not service.app_services:
        return
    for node in cluster.nodes_of(service):
        app = cluster.app_on(node.name, name)
        if app.moving_to:
            continue  # see `_former_copies`
        if app.fault or app.phase in journal.MIXED:
            yield Finding(node.name, "service", "error", f"{name}: {app.problem}", app.hint)
            continue
        if app.phase in (journal.SAVING, journal.RESUMING) and not app.is_busy:  # its containers may still run
            message = f"{name}: the rollback of its last change has not finished"
            hint = f"{node.name} keeps trying: see `journalctl -u rpiomega-releases` there"
            yield Finding(node.name, "service", "warning", message, hint)
        for key in service.app_services:
            state = app.services.get(key, ServiceState(RUNNING))
            if state.state in FAILING:
                hint = app.hint or f"rpiomega logs {name}_{key}, then rpiomega restart {name} {key}"
                cause = app.problem or state.error
                crashes = cluster.facts[node.name].crashes
                if f"{name}_{key}" in crashes.causes:
                    cause, hint = crashes.explain(f"{name}_{key}", node.name)
                yield Finding(node.name, "service", "error", f"{name}_{key} is {state.state}: {cause}", hint)
            elif state.state == STOPPED and state.error:
                hint = f"`rpiomega start {name}` pulls it; if no registry has it, load it on {node.name} again"
                yield Finding(node.name, "app-image", "warning", f"{name}_{key} is stopped, and {state.error}", hint)
            elif state.state == STOPPED:
                yield Finding(node.name, "stopped", "note", f"{name}_{key} is stopped", f"rpiomega start {name}")


def _failed_jobs(cluster: ClusterView, name: str, service: Service) -> Iterator[Finding]:
    """Yield a finding for each scheduled job of an app whose last run has failed."""
    if not service.app_services:
        return
    for node in cluster.nodes_of(service):
        for job, result in cluster.app_on(node.name, name).failed_jobs.items():
            hint = f"rpiomega logs {name} --job {job}, then rpiomega run {name} {job}"
            yield Finding(node.name, "job", "warning", f"the job {job} of {name} has failed: {result.error}", hint)


def _oom_kills(cluster: ClusterView) -> Iterator[Finding]:
    """Yield what the kernel has killed for lack of memory, even if it runs again."""
    for node, facts in cluster.facts.items():
        for kill, count in Counter(facts.oom_kills).items():
            cause = "reached its memory limit" if kill.at_limit else f"was the largest when {node} ran out of memory"
            times = "once" if count == 1 else f"{count} times"
            message = f"{kill.name} {cause}, and was killed ({times} in the last day)"
            hint = f"see `rpiomega top {node}`, and `rpiomega help troubleshooting a-node-runs-out-of-memory`"
            yield Finding(node, "out-of-memory", "warning", message, hint)


def _former_copies(cluster: ClusterView, name: str, service: Service) -> Iterator[Finding]:
    """Yield the nodes that an app has not left completely, after an interrupted move or a restore elsewhere."""
    if not service.app_services:
        return
    labelled = cluster.holder_of(Data(service_data.BIND, naming.folder_of(name)))
    holder = labelled.name if labelled else ""
    has_arrived = (
        bool(cluster.app_on(holder, name).version) and labelled and labelled.data[naming.label_of(name)] == HERE
    )
    for node in cluster.facts:
        app = cluster.app_on(node, name)
        if app.moving_to:
            message = f"{name}: its move from {node} to {app.moving_to} has not finished"
            yield Finding(
                node, "service", "error", message, f"rpiomega move {name} --to {holder if has_arrived else node}"
            )
        elif app.version and not app.is_replicated and node != holder and has_arrived:
            message = f"{node} has a former copy of {name}, which may have other writes than the one on {holder}"
            yield Finding(node, "former-copy", "warning", message, f"rpiomega move {name} --to {holder}")


def _not_deployed(cluster: ClusterView) -> Iterator[Finding]:
    """Yield the apps and stacks that the master or a node has, and the swarm does not."""
    if not cluster.swarm_nodes:  # no manager can list the services
        return
    master = cluster.site.master.name
    recorded = set(cluster.master.recorded)
    if missing := missing_from_swarm(recorded, cluster.services):
        message = f"the swarm lacks {', '.join(missing)}, probably after an interrupted rebuild or `docker service rm`"
        yield Finding(master, "not-deployed", "error", message, apply_hint())

    originals = [item for facts in cluster.facts.values() for item in facts.originals.items()]
    importing = {name for name, state in originals if state.is_stopped and not state.is_finished}  # see `_original`
    for node, facts in cluster.facts.items():
        for name in missing_from_swarm(facts.apps.keys() - recorded - importing, cluster.services):
            app = facts.apps[name]
            if not app.is_busy and (app.phase or app.count_running(app.services)):
                message = f"{name} has no supervisor: its deployment or its removal was probably interrupted"
                hint = f"in its project's folder: rpiomega deploy; to remove it after that: rpiomega rm {name}"
                yield Finding(node, "service", "warning", message, hint)


def _missing_ingress(cluster: ClusterView) -> Iterator[Finding]:
    """Yield a finding if the site has an ingress, and the swarm lacks its service."""
    is_deployed = any(service.stack == routes.INGRESS_STACK for service in cluster.services.values())
    if cluster.site.ingress.address and cluster.swarm_nodes and not is_deployed:
        message = "the swarm lacks Traefik, so no app answers at its name"
        yield Finding(cluster.site.master.name, "not-deployed", "error", message, apply_hint())


def _originals(cluster: ClusterView) -> Iterator[Finding]:
    """Yield the findings about the projects that an import has stopped on a node."""
    if not cluster.swarm_nodes:  # no manager can list the services
        return
    for node, facts in cluster.facts.items():
        for name, original in facts.originals.items():
            yield from _original(cluster, node, name, original)


def _original(cluster: ClusterView, node: str, name: str, original: OriginalState) -> Iterator[Finding]:
    copies = [cluster.app_on(other, name) for other in cluster.facts]
    is_deployed = name in cluster.services
    check = f"rpiomega import {node} {name} --check"
    if original.is_running and any(app.count_running(app.services) for app in copies):
        message = f"both the app {name} and its original run, so each misses the other's writes"
        hint = f"stop the original, and the cron job or unit that has started it; then: {check}"
        yield Finding(node, "import", "error", message, hint)
    elif is_deployed and (original.changed or original.has_run):
        event = f"has changed in {original.changed}" if original.changed else "has run"
        message = f"the original of {name} {event} since the import, and the app does not get such changes"
        yield Finding(node, "import", "warning", message, f"{check}; see `rpiomega help import changed-originals`")
    elif not is_deployed and original.is_stopped and not original.is_finished:
        message = f"the import of {name} has not finished, and its original is stopped"
        hint = f"unless the import is still running: rpiomega import {node} {name}"
        yield Finding(node, "import", "error", message, hint)
    elif not is_deployed and original.is_stopped:
        message = f"the app {name} was removed, and its original is still stopped"
        hint = "start or remove the original: see `rpiomega help import what-happens-to-the-originals`"
        yield Finding(node, "import", "note", message, hint)


def _diagnose(cluster: ClusterView, name: str, service: Service) -> tuple[str, str, str]:
    """Return the node, the cause and the hint for a service that lacks tasks. Unavailable data takes precedence."""
    manager = cluster.reporting_manager
    is_app = bool(service.app_services)
    for data in service.data:
        if data.kind == ANONYMOUS or data.label not in service.pins:
            continue
        if diagnosis := _diagnose_data(cluster, name, service, data):
            return diagnosis
    remote = [other for other, entry in cluster.site.all_nodes.items() if entry.is_remote]
    if (
        service.needs_remote
        and remote
        and not any(n.name in remote and n.state == "ready" for n in cluster.swarm_nodes)
    ):
        return remote[0], "it runs only on remote nodes, and none is ready", "see `rpiomega help cloud`"
    if service.error == ENDED and not is_app:
        cause = f"{service.error}, and its restart_policy does not restart it"
        return manager, cause, f"on {manager}: sudo docker service update --detach --force {name}"
    return _diagnose_tasks(cluster, name, service)


def _diagnose_scheduling(cluster: ClusterView, name: str, service: Service) -> tuple[str, str, str] | None:
    """Like `_diagnose`, if Swarm was told to run no task of the ingress or of an app; else None."""
    manager = cluster.reporting_manager
    if service.is_unscheduled and not service.is_global:
        swarm_name = supervisor_service.name_of(name) if service.app_services else name
        hint = f"on {manager}: sudo docker service scale --detach {swarm_name}=1"
        return manager, f"{swarm_name} was scaled to 0", hint
    nodes = _eligible_nodes(cluster, name, service)
    if nodes and not any(node.is_active for node in nodes):
        commands = " && ".join(f"sudo docker node update --availability active {node.id}" for node in nodes)
        cause = f"Swarm may start no task on {node_list([node.name for node in nodes])} (drained or paused)"
        return manager, cause, f"on {manager}: {commands}; if the site file sets `availability`, change that too"
    if service.is_unscheduled and not nodes and cluster.maintenance:
        return manager, "no manager is in service", f"rpiomega maintenance {min(cluster.maintenance)} --end"
    if service.is_unscheduled:
        return manager, "Swarm has chosen no manager for it, probably because a label is missing", apply_hint()
    return None


def _eligible_nodes(cluster: ClusterView, name: str, service: Service) -> list[NodeEntry]:
    """Return the nodes that should run the ingress or an app, without those that the cluster itself may drain."""
    if service.app_services:
        nodes = [node for node in cluster.swarm_nodes if node.name == node_of(cluster, name)]
    elif service.stack == routes.INGRESS_STACK:
        nodes = [node for node in cluster.swarm_nodes if node.manager]
    else:
        return []
    trusted = [node for node in nodes if node.vouched and node.hostname.casefold() == node.name.casefold()]
    return [node for node in trusted if node.state == "ready" and node.name not in cluster.maintenance]


def _diagnose_data(cluster: ClusterView, name: str, service: Service, data: Data) -> tuple[str, str, str] | None:
    """Like `_diagnose`, for the node that has `data`; None if the cause lies elsewhere."""
    manager = cluster.reporting_manager
    is_app = bool(service.app_services)
    holder = cluster.holder_of(data)
    if holder is None:
        for node in cluster.facts:
            if cluster.app_on(node, name).moving_to:  # the label has left one node, and not reached the other
                return node, "its move has not finished", f"rpiomega move {name} --to {node}"
        return manager, f"no node has its {data}", f"restore it (`rpiomega help restore`), then {apply_hint()}"
    node = holder.name
    if holder.state != "ready" and cluster.may_be_lost(node):
        hint = f"switch {node} on; if the board is lost: {cluster.site.replace_command(node)}"
        if is_app:
            hint += f", or rpiomega restore app {name} --node NODE"
        return node, f"its {data} is on {node}, which is offline", hint
    if holder.state != "ready":
        cause = f"its {data} is on {node}, which the swarm lists as {holder.state}"
        return node, cause, f"rpiomega doctor {node}"
    if holder.data[data.label] == MISSING:
        if is_app:
            hint = f"rpiomega restore app {name}; or to start empty: rpiomega rm {name} --volumes"
        else:
            hint = service_data.missing_hint(data, node)
        return node, f"its {data} is missing on {node}", hint
    facts = cluster.facts.get(node, NodeFacts())
    if is_app and (cluster.app_on(node, name).problem or not service.error):
        return node, *_diagnose_app(cluster, node, name, service)
    for disk in facts.absent_disks:
        if service_data.within(data.path, disk):
            hint = f"connect it, then on {node}: sudo mount --mkdir {shlex.quote(disk)}"
            return node, f"waits for the disk at {disk}", hint
    if is_app and not service.error.startswith((NO_NODE, ENDED)):
        return node, *_diagnose_app(cluster, node, name, service)
    return None


def _diagnose_tasks(cluster: ClusterView, name: str, service: Service) -> tuple[str, str, str]:
    """Like `_diagnose`, from the last error of the service's tasks, and from what their nodes know about it."""
    manager = cluster.reporting_manager
    if service.app_services:
        node = node_of(cluster, name)
        if node and not service.error.startswith(NO_NODE):
            return node, *_diagnose_app(cluster, node, name, service)
        return manager, service.error, f"on {manager}: sudo docker node ls; the app's node must be ready and active"
    for node, facts in cluster.facts.items():
        if CRASHED in service.error and name in facts.crashes.causes:
            return node, *facts.crashes.explain(name, node)
    return manager, service.error, f"rpiomega logs {name}"


def _diagnose_app(cluster: ClusterView, node: str, name: str, supervisor: Service) -> tuple[str, str]:
    """Return the cause and the hint for an app whose supervisor does not run, or has not started the app yet."""
    facts = cluster.facts.get(node, NodeFacts())
    app = cluster.app_on(node, name)
    if facts.lacks_supervisor_image:
        return NO_SUPERVISOR_IMAGE, _supervisor_image_hint(node)
    if facts.swarm.state == "active" and name not in facts.apps:
        return f"its version on {node} is missing or damaged", apply_hint(node)
    if app.problem and app.hint:
        return app.problem, app.hint
    if app.problem:  # an error of Compose
        for key in supervisor.app_services:
            if f"{name}_{key}" in facts.crashes.causes:
                cause, hint = facts.crashes.explain(f"{name}_{key}", node)
                return f"service {key}: {cause}", hint
        return app.problem, f"fix that, then rpiomega restart {name}; if a service has failed: rpiomega logs {name}"
    if app.pulling:
        return "pulling its images", f"rpiomega ps {name}"
    if CRASHED in supervisor.error and name in facts.crashes.supervisors:
        hint = f"`{apply_hint(node)}` reinstalls it; for the whole error: rpiomega logs {name}_supervisor"
        return f"its supervisor fails: {facts.crashes.supervisors[name]}", hint
    # Swarm keeps the error of an earlier task, as after a power cut, while the next one holds the app's lock.
    if app.is_busy or supervisor.error in ("", ENDED):
        return "starting", f"rpiomega ps {name}"
    hint = f"wait a minute, because Swarm tries again; then: rpiomega doctor {node}, and {apply_hint(node)}"
    return f"its supervisor does not run: {supervisor.error}", hint


def _supervisor_images(cluster: ClusterView) -> Iterator[Finding]:
    for node, facts in cluster.facts.items():
        if facts.lacks_supervisor_image:
            message = f"no app can start on this node: {NO_SUPERVISOR_IMAGE}"
            yield Finding(node, "supervisor-image", "error", message, _supervisor_image_hint(node))


def _supervisor_image_hint(node: str) -> str:
    return f"the node builds it again within a minute; if it does not: {apply_hint(node)}"


def _unpinned_data(cluster: ClusterView, name: str, service: Service) -> Iterator[Finding]:
    """Yield a finding if Swarm may start a service on a node that does not have its data."""
    local_data = [data for data in service.data if data.kind != ANONYMOUS]
    if not (local_data and service.movable):
        return
    nodes = cluster.nodes_of(service)
    node = nodes[0].name if len(nodes) == 1 else "NODE"
    labels = " ".join(f"--label-add {data.label}={HERE}" for data in local_data)
    constraints = " ".join(f"--constraint-add {data.constraint}" for data in local_data)
    hint = f"on a manager: docker node update {labels} {node} && docker service update --detach {constraints} {name}"
    message = f"{name} is not pinned to its data ({', '.join(map(str, local_data))}) and may restart without it"
    yield Finding(nodes[0].name if nodes else cluster.reporting_manager, "unpinned-data", "warning", message, hint)


def _volume_copies(cluster: ClusterView) -> Iterator[Finding]:
    """Yield a finding for each service volume that also has data on a node where no service should use it."""
    for volume, services in sorted(_services_by_volume(cluster).items()):
        data = Data(VOLUME, volume)
        holder = cluster.holder_of(data) if any(data.label in service.pins for service in services) else None
        if holder and holder.data[data.label] == MISSING:
            continue  # the other copy is the only one
        with_data = {name for name, facts in cluster.facts.items() if volume in facts.volumes}
        in_use = {node.name for service in services for node in cluster.nodes_of(service)}
        if holder:
            in_use.add(holder.name)
        extra = sorted(with_data - in_use)
        if not extra and len(in_use) > 1 and any(service.movable for service in services):
            extra = sorted(with_data)[1:]  # unpinned tasks write to separate copies
        if extra and in_use and not any(service.is_global for service in services):
            message = (
                f"volume {volume} has data on {' and '.join(sorted(with_data | in_use))}; "
                f"it is in use on {' and '.join(sorted(in_use))}"
            )
            hint = (
                "compare the copies (`rpiomega help apps pin-a-manually-created-service`); "
                f"to delete this one, on {extra[0]}: "
                f"docker ps -aq --filter volume={volume} | xargs -r docker rm; docker volume rm {volume}"
            )
            yield Finding(extra[0], "volume-copies", "error", message, hint)


def _services_by_volume(cluster: ClusterView) -> dict[str, list[Service]]:
    users: dict[str, list[Service]] = {}
    for service in cluster.services.values():
        for data in service.data:
            if data.kind == VOLUME:
                users.setdefault(data.source, []).append(service)
    return users


def _anonymous_volumes(cluster: ClusterView) -> Iterator[Finding]:
    """Yield a finding for each service that writes to an anonymous volume, which is not reused by its next task."""
    writers = {
        service: (node, paths) for node, facts in cluster.facts.items() for service, paths in facts.anonymous.items()
    }
    for service, (node, paths) in sorted(writers.items()):
        message = f"{service} loses its data in {', '.join(sorted({*paths}))} when it restarts (anonymous volume)"
        hint = (
            f"to keep the data, copy it to a named volume, and mount that at `{paths[0]}`; "
            f"if it is disposable, add `{LABEL}: {DISPOSABLE}:{paths[0]}` to its `labels:`"
        )
        yield Finding(node, "anonymous-volume", "warning", message, hint)
