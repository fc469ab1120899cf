"""The owner's reverse proxy in `rpiomega import`: asks about it, and adds the answer to the override files."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import yaml

from omega.apps.migrate import survey
from omega.apps.records.record_store import AppRecord, DeploymentRecord
from omega.system import input_limits, routes, small_files
from rpiomega.apps.cluster import SshCluster
from rpiomega.apps.deploy import facts, listing
from rpiomega.apps.deploy import proxy as question
from rpiomega.apps.project import behind_proxy, ingress
from rpiomega.apps.project.compose import Project
from rpiomega.apps.proxy import handover, overrides, recognition, served
from rpiomega.apps.proxy.container import ProjectService
from rpiomega.apps.proxy.handover import Household
from rpiomega.apps.proxy.known import TRAEFIK
from rpiomega.apps.proxy.overrides import Overrides
from rpiomega.apps.proxy.recognition import Proxy
from rpiomega.apps.proxy.route import Route
from rpiomega.errors import BadInput
from rpiomega.migrate import proxy_check
from rpiomega.migrate.candidate import Candidate, OldHost
from rpiomega.migrate.proxy_check import Target

REFUSED = "is in a project that cannot be imported"


@dataclass(frozen=True)
class ProxyImport:
    """What decides about the proxy of a host. `answer`: the value of --proxy, or ""."""

    cluster: SshCluster
    host: OldHost
    answer: str
    deployed: Mapping[str, DeploymentRecord]
    is_in_place: bool

    def settle(
        self, candidates: list[Candidate], others: Sequence[Candidate], wanted: Collection[str]
    ) -> tuple[list[Candidate], list[str]]:
        """Change the candidates as the answer says. Return those that remain, and the lines for the table.

        :param others: projects that stay as they are, but count as the proxy, its targets, or users of a network
        :param wanted: the names of the projects to import
        :raises BadInput: the answer is needed, and nobody can be asked
        """
        site = self.cluster.session.site
        if self.answer == question.INGRESS and not site.ingress.address:
            raise BadInput("--proxy ingress needs an ingress", "set ingress.address in the site file, and apply")
        if not site.ingress.address:
            _withhold_labels(candidates)  # a later ingress would serve them without their proxy's logins
            if not self.answer:
                if any(map(_may_have_proxy, [*candidates, *others])):
                    _add_served_urls(candidates, self._household([*candidates, *others]))
                return candidates, []
        household = self._household([*candidates, *others])
        proxy = next((proxy for proxy in household.proxies if proxy.competes_with_ingress), None)
        if self.answer == question.INGRESS:
            question.require_readable(household.proxies)
        remaining = candidates
        if proxy:
            remaining, lines = self._settle_with(proxy, household, candidates, wanted)
        else:
            lines = self._settle_without_question(candidates, household)
        if not any(other.program == TRAEFIK for other in household.proxies):  # it may be out of sight
            for service in _withhold_labels(remaining):
                lines.append(f"warning: the ingress ignores the labels of {service}: their Traefik was not found")
        return remaining, lines

    def _settle_with(
        self, proxy: Proxy, household: Household, candidates: list[Candidate], wanted: Collection[str]
    ) -> tuple[list[Candidate], list[str]]:
        answer = self._earlier_answer(proxy) or self.answer
        if answer in ("", question.INGRESS):
            proxy = self._checked(proxy, household, candidates)
        changes = overrides.replacing(proxy, household)
        if_kept = overrides.keeping(proxy, household)
        if not {proxy.container.project.name, *changes.files, *if_kept.files}.intersection(wanted):
            for candidate in candidates:  # one that was not named may come along
                _apply(candidate, if_kept)
            if answer != question.INGRESS:
                _add_served_urls(candidates, household)
            return candidates, []

        own_address = self._address() if self.is_in_place else ""
        answer = answer or question.Undecided(proxy, changes.plan, own_address).ask(self.cluster.session)
        if answer == question.INGRESS:
            question.require_readable([proxy])
            lines = ["", f"The ingress replaces {proxy}:", *question.describe(changes.plan)]
        elif answer == own_address:
            changes = overrides.keeping_on_node(proxy, household)
            lines = ["", f"{proxy} keeps its routes and its ports, at {answer} as before"]
        else:
            changes = overrides.keeping(proxy, household, answer)
            hint = "point your DNS records and your router's port forwarding there"
            lines = ["", f"{proxy} keeps its routes, at {answer}; {hint}"]
            lines.append(f"  all ports of {proxy.container.project.name} move there")
            lines += self._describe_stale_routes(proxy, household)
        if answer != question.INGRESS:
            _add_served_urls(candidates, household)
        lines += [f"  {note}" for note in changes.notes]
        if changes.dropped:
            lines.append(f"  {changes.dropped} is not imported; stop it on {self.host.name} when you no longer need it")
        for candidate in candidates:
            _apply(candidate, changes)
            if answer == question.INGRESS and candidate.project is proxy.container.project:
                _leave_out(candidate, proxy.container.name)
        return [candidate for candidate in candidates if candidate.name != changes.dropped], lines

    def _settle_without_question(self, candidates: Sequence[Candidate], household: Household) -> list[str]:
        """Leave the routes to proxies that are not imported, or need neither port 80 nor 443. Return the lines."""
        lines = []
        if self.answer:
            cause = f"{self.host.name} has no reverse proxy on port 80 or 443 that rpiomega can read"
            lines += ["", f"--proxy has no effect: {cause}"]
        if not self.cluster.session.site.ingress.address:
            return lines
        readable = [proxy for proxy in household.proxies if not proxy.container.unread]
        changes = overrides.keeping(next((proxy for proxy in readable if proxy.program == TRAEFIK), None), household)
        for candidate in candidates:
            _apply(candidate, changes)
        for proxy in household.proxies:
            if proxy.serves_host:
                lines += ["", f"{proxy} keeps its ports and its routes"]
        return [*lines, *(f"  {note}" for note in changes.notes)]

    def _checked(self, proxy: Proxy, household: Household, candidates: Sequence[Candidate]) -> Proxy:
        """Return a proxy with a doubt on each route whose answer the ingress would not give."""
        by_name = {candidate.name: candidate for candidate in candidates}
        doubts = {}
        targets = {}
        for route, (container, port) in handover.targets(proxy, household).items():
            candidate = by_name.get(container.project.name)
            if not candidate or self._was_taken(candidate, container.name, route):
                continue
            created = [item.name for item in candidate.original.containers if item.service == container.name]
            if created:
                targets[route] = Target(created[0], port)
            else:
                doubts[route] = "its service has no container, so it cannot be compared with the proxy"
        doubts |= proxy_check.find_differences(self.cluster, self.host.name, self._address(), targets)
        return replace(proxy, routes=[route.doubted(doubts.get(route, "")) for route in proxy.routes])

    def _was_taken(self, candidate: Candidate, service: str, route: Route) -> bool:
        """Return whether an interrupted import has compared and taken a route. It may have stopped the service."""
        if not (candidate.original.handover and candidate.files):
            return False
        try:
            text = input_limits.read(listing.site_folder(self.cluster.session) / candidate.files.override_path)
            settings = yaml.load(text, yaml.BaseLoader).get("services", {}).get(service, {})
            name = settings.get(routes.EXTENSION)
        except OSError, yaml.YAMLError, AttributeError:
            return False
        if route.is_native:
            return ingress.LABELS_KEY not in settings
        return isinstance(name, list)

    def _address(self) -> str:
        return self.cluster.session.site.nodes[self.host.name].address if self.host.is_node else self.host.address

    def _household(self, candidates: Sequence[Candidate]) -> Household:
        containers = []
        for candidate in candidates:
            if candidate.project:
                containers += self._containers(candidate, candidate.project)
            else:
                containers += [_as_reported(item, candidate.name, REFUSED) for item in candidate.original.containers]
        containers += [_as_reported(item, "docker-run", "is in no Compose project") for item in self.host.survey.loose]
        addresses = [self.host.name, f"{self.host.name}.local", self.host.address, self._address()]
        taken = facts.taken_names(self.cluster.swarm, *(candidate.name for candidate in candidates))
        domain = self.cluster.session.site.ingress.domain
        return Household(containers, list(filter(None, addresses)), taken, domain, recognition.find(containers))

    def _containers(self, candidate: Candidate, project: Project) -> list[ProjectService]:
        def reader(pattern: str) -> dict[str, str] | None:
            return self.cluster.query(self.host.name, small_files.read, pattern)

        created = {container.service: container for container in candidate.original.containers}
        containers = []
        for name, service in project.services.items():
            container = ProjectService(project, name)
            if name in created:
                mounts = {mount.target: mount.path or "" for mount in created[name].mounts}
                container = ProjectService(project, name, mounts, reader, created[name].exposed)
            if recognition.program_of(service) and candidate.problems:
                container = replace(container, unread=REFUSED)
            elif recognition.program_of(service) and "environment" in candidate.override.get("services", {}).get(
                name, {}
            ):
                container = replace(container, unread="runs with other variables than its files have")
            containers.append(container)
        return containers

    def _describe_stale_routes(self, proxy: Proxy, household: Household) -> Iterator[str]:
        """Yield a line for each route that a kept proxy would still send to the old host."""
        for route in proxy.routes:
            if route.upstream and route.upstream.host in household.addresses and not self.is_in_place:
                yield f"  warning: {', '.join(route.hosts)} still leads to {route.upstream.host}; change that route"

    def _earlier_answer(self, proxy: Proxy) -> str:
        """Return the answer with which the proxy's project was imported; the other projects must fit that."""
        record = self.deployed.get(proxy.container.project.name)
        if not isinstance(record, AppRecord):
            return ""
        if proxy.container.name not in record.services:
            return question.INGRESS
        return record.version.address or (self._address() if self.is_in_place else "")


def _as_reported(container: survey.OriginalContainer, project: str, unread: str) -> ProjectService:
    """Return what Docker's report says about a container whose files are not known."""
    prefix = "Config.Labels."
    labels = {
        key.removeprefix(prefix): "".join(text) for key, text in container.settings.items() if key.startswith(prefix)
    }
    ports = [port.partition("/") for port in container.ports]
    service = {
        "image": container.image,
        "container_name": container.name,
        "labels": labels,
        "networks": dict.fromkeys(container.networks),
        "network_mode": "host" if "host" in container.networks else "",
        "ports": [{"published": number, "target": 0, "protocol": protocol} for number, _, protocol in ports],
        "volumes": [{"target": mount.target} for mount in container.mounts],
    }
    name = container.service or container.name
    networks = {network: {"name": network} for network in container.networks}
    model = {"name": project, "services": {name: service}, "networks": networks}
    return ProjectService(Project([], model, {}, "", []), name, image_ports=container.exposed, unread=unread)


def _withhold_labels(candidates: Sequence[Candidate]) -> list[str]:
    """Keep the ingress from serving Traefik's labels. Return PROJECT/SERVICE for each service that has some."""
    withheld = []
    for candidate in candidates:
        if not candidate.project:
            continue
        for name in candidate.project.services:
            if ingress.traefik_labels(candidate.project, name):
                candidate.override.setdefault("services", {}).setdefault(name, {})[ingress.LABELS_KEY] = False
                withheld.append(f"{candidate.name}/{name}")
    return withheld


def _may_have_proxy(candidate: Candidate) -> bool:
    services = candidate.project.services.values() if candidate.project else []
    return any(map(recognition.program_of, services))


def _add_served_urls(candidates: Sequence[Candidate], household: Household) -> None:
    """Write the URLs of a proxy that stays into the overrides. Its configuration may be data, which `deploy` lacks."""
    for container, value in served.find(household).values.items():
        for candidate in candidates:
            if candidate.project is container.project:
                candidate.override.setdefault("services", {}).setdefault(container.name, {})[behind_proxy.KEY] = value


def _apply(candidate: Candidate, changes: Overrides) -> None:
    def merge(target: dict[str, Any], addition: Mapping[str, Any]) -> None:
        for key, value in addition.items():
            if isinstance(value, dict):
                merge(target.setdefault(key, {}), value)
            else:
                target[key] = value

    merge(candidate.override, changes.files.get(candidate.name, {}))


def _leave_out(candidate: Candidate, service: str) -> None:
    """Remove a service from what is copied and compared. Its old container still stops with its project."""
    containers = [container for container in candidate.original.containers if container.service != service]
    candidate.original = replace(candidate.original, containers=containers)
    for item in candidate.data:
        item.users = [user for user in item.users if user[0] != service]
    candidate.data = [item for item in candidate.data if item.users]
