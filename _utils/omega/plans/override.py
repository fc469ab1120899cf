"""`start --without-quorum`; see `omega.replication.override`. It needs neither Swarm nor the master."""

from __future__ import annotations

from dataclasses import dataclass

from omega.apps.model.state import AppState
from omega.apps.run import control, saved_routes, url_probe
from omega.apps.run.replicas import Replicas
from omega.plans import endpoints
from omega.plans.base import Operation, Plan
from omega.plans.cluster import Cluster, SiteFacts
from omega.system.errors import BadInput, Refused


def plan_override(site: SiteFacts, replicas: Replicas, app: str, timeout: float) -> Plan:
    """
    Return the plan that runs a replicated app on the only manager that responds.

    :param timeout: seconds for the services to become ready
    :raises BadInput: the app is not replicated
    :raises Refused: ``no_node``; ``not_alone``: several managers respond; ``no_copy``
    """
    if not replicas.pools:
        raise Refused("no_node", "no manager with replicated apps responds", "rpiomega status")
    if len(replicas.pools) > 1:
        cause = f"--without-quorum is for the last manager, but {' and '.join(sorted(replicas.pools))} respond"
        raise Refused("not_alone", cause, "rpiomega status")
    (node,) = replicas.pools
    if problem := replicas.pools[node].problem:
        raise Refused("no_node", f"{node} cannot run replicated apps: {problem}", "rpiomega doctor")
    if app not in replicas.apps:
        raise BadInput(f"{node} knows no replicated app {app}", "other apps need a quorum: switch another manager on")

    state = replicas.apps[app]
    if state.primary == node:
        loss = f"{app} starts on {node} with all that it has written there, but without any later writes elsewhere"
    elif replicas.standby_copy(app) is not None:
        loss = replicas.describe_loss(app)
    else:
        raise Refused("no_copy", f"{node} has no copy of {app}", f"switch {state.primary} on")
    others = " and ".join(name for name in site.managers if name != node)
    notes = [
        loss,
        f"make sure that {others} are off: if they are only cut off, {app} runs twice",
        f"when they return, {app} keeps the data of {node}; writes that only they have become a kept snapshot",
    ]
    return Plan([StartAlone(app, node, timeout)], notes=notes)


@dataclass
class StartAlone(Operation):
    """Starts the app, and reports where it answers."""

    app: str
    node: str
    timeout: float

    def describe(self) -> list[str]:
        return [f"run {self.app} on {self.node}, without a copy, until the cluster has a quorum again"]

    def run(self, cluster: Cluster) -> None:
        cluster.call(self.node, control.call_replica, self.app, "override", {})
        cluster.call(self.node, control.start, self.app, [], self.timeout)
        cluster.say(f"{self.app} runs on {self.node} without a quorum; leave that node on when the others return")
        state = cluster.query(self.node, control.read_state, self.app) or AppState()
        for name, service in state.services.items():
            for port in service.ports:
                address = port if ":" in port else f"{cluster.site.addresses[self.node]}:{port}"
                cluster.say(f"  {address} ({name})")
        if cluster.site.ingress:
            self._check_routes(cluster)

    def _check_routes(self, cluster: Cluster) -> None:
        urls = cluster.query(self.node, saved_routes.urls, self.app)
        if not urls:
            cluster.say("it has no route that works now: see `rpiomega help replication two-managers-are-off`")
            return
        answers = cluster.query(self.node, url_probe.request_all, urls, cluster.site.ingress, endpoints.URL_TIMEOUT)
        for url, answer in answers.items():
            if not answer.ok:
                hint = f"use its ports; see `journalctl -u rpiomega-replication` on {self.node}"
                raise Refused("no_answer", f"{url} does not work: {answer.detail}", hint)
            cluster.say(f"  {url}")
