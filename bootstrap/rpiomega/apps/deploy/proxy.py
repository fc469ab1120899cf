"""The question about the owner's reverse proxy, and what its answer means for one project of `rpiomega deploy`."""

from __future__ import annotations

import copy
import functools
import os
import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import click

from omega.apps.records.proxied import ProxiedUrl
from omega.apps.records.record_store import AppRecord, DeploymentRecord
from omega.system import routes, small_files
from rpiomega.apps.project import behind_proxy, compose, ingress, names
from rpiomega.apps.project.compose import Project
from rpiomega.apps.proxy import caddy, handover, recognition, served, traefik
from rpiomega.apps.proxy.container import ProjectService, configs_of
from rpiomega.apps.proxy.handover import Handover, Household
from rpiomega.apps.proxy.known import TRAEFIK
from rpiomega.apps.proxy.recognition import Proxy
from rpiomega.errors import BadInput
from rpiomega.remote.session import Session

INGRESS = "ingress"  # the other value of --proxy is an address


def is_answer(text: str) -> bool:
    """Return whether a text is a value of --proxy."""
    return text == INGRESS or (text != compose.OFF and compose.is_address(text))


class Undecided(BadInput):
    """The question about a proxy, which is an error unless the owner is asked.

    :param default: the address of the node on which it will run, if that is known. Without it, --yes is no answer
    """

    def __init__(self, proxy: Proxy, takeover: Handover, default: str = "") -> None:
        place = f"its node's address ({default})" if default else "an address of your network"
        hint = f"add `--proxy ADDRESS` to keep it at {place}, or `--proxy {INGRESS}`"
        cause = f"{proxy} is a reverse proxy, and so is the cluster's ingress"
        super().__init__(cause, f"{hint} to replace it (`rpiomega help proxy`)")
        self._routes = describe(takeover)
        self._default = default

    def ask(self, session: Session) -> str:
        """Show what the ingress would do with the proxy's routes, and return the owner's value of --proxy."""
        session.say(f"{self.message}. You can keep yours, or let the ingress serve:", *self._routes)
        if session.yes and self._default:
            return self._default
        if session.yes or not sys.stdin.isatty():
            raise self
        prompt = f"The address at which to keep it, or `{INGRESS}` to replace it"
        answer = ""
        while not is_answer(answer):
            answer = click.prompt(prompt, default=self._default or None).strip()
        return answer


@dataclass(frozen=True)
class Outcome:
    """A project as the answer about its proxy leaves it.

    :param routes: the lines about those that the ingress takes
    :param keeps_ports: it has a proxy that stays, from which no name may take the ports 80 and 443
    """

    project: Project
    warnings: Sequence[str] = ()
    routes: Sequence[str] = ()
    keeps_ports: bool = False


def has_proxy(project: Project) -> bool:
    """Return whether a project has a proxy that the owner is asked about."""
    return any(proxy.competes_with_ingress for proxy in recognition.find(_containers(project)))


def require_readable(proxies: Iterable[Proxy]) -> None:
    """Raise BadInput if the ingress is to replace one of these, but none of its routes can be read."""
    for proxy in proxies:
        if proxy.unreadable and proxy.container.web_ports:
            hint = "correct that, or keep it with `--proxy ADDRESS` (`rpiomega help proxy`)"
            raise BadInput(f"the ingress cannot replace {proxy}: {proxy.unreadable}", hint)


def describe(takeover: Handover) -> list[str]:
    """Return a line for each route."""
    rows = [outcome.cells for outcome in takeover.outcomes]
    host_width = max((len(host) for host, _, _ in rows), default=0)
    target_width = max((len(target) for _, target, _ in rows), default=0)
    lines = [f"  {host:{host_width}}  {target:{target_width}}  {outcome}" for host, target, outcome in rows]
    return lines or ["  no routes were found"]


def settle(
    project: Project, answer: str, taken: Mapping[str, str], domain: str, is_decided: bool = False, default: str = ""
) -> Outcome:
    """Return what the answer about its proxy makes of a project.

    :param project: with the address that it will have, which counts as an answer, as does a proxy that declines a name
    :param answer: the value of --proxy, or ""
    :param is_decided: without an answer the proxy stays, because another option says where its ports go
    :param default: as for `Undecided`
    :param taken: {name without .local: its owner}
    :raises Undecided: the project needs an answer
    :raises BadInput: the answer does not fit the project
    """
    containers = _containers(project)
    found = recognition.find(containers)
    if answer == INGRESS:
        require_readable(found)
    proxies = [proxy for proxy in found if proxy.competes_with_ingress]
    if not proxies:
        return Outcome(project)
    household = Household(containers, taken=taken, domain=domain, proxies=found)
    proxy = proxies[0]
    takeover = handover.take_over(proxy, household)
    declines_name = ingress.declines_name(proxy.container.service)
    if not (answer or project.address or declines_name or is_decided):
        raise Undecided(proxy, takeover, default)

    if answer != INGRESS:
        if routes.NETWORK in proxy.container.networks:
            cause = f"{proxy} would not reach its apps: the network {routes.NETWORK} belongs to the ingress"
            raise BadInput(cause, "give that network another name, in all projects that use it")
        plan = handover.keep(household)
        if (answer or project.address) and routes.EXTENSION not in proxy.container.service:
            plan.set(proxy.container, routes.EXTENSION, routes.NONE)  # a name would replace its ports
        return Outcome(_changed(project, plan), [*plan.warnings()], keeps_ports=declines_name)
    require_readable([proxy])
    if len(project.services) == 1:
        hint = "`rpiomega import` moves the routes to their apps; or give each an x-ingress (`rpiomega help proxy`)"
        raise BadInput(f"nothing to deploy: {project.name} has only the proxy", hint)
    remaining = _without(_changed(project, takeover), proxy.container.name)
    return Outcome(remaining, [*takeover.warnings()], [f"the ingress replaces {proxy}:", *describe(takeover)])


def keeps_ports(project: Project) -> bool:
    """Return whether an app has the ports 80 and 443 at its address, as `settle` leaves a proxy that stays."""
    unnamed = filter(ingress.declines_name, project.services.values())
    return bool(project.address) and any(map(names.ingress_ports, unnamed))


def proxied_urls(project: Project, deployed: Iterable[AppRecord]) -> tuple[list[ProxiedUrl], list[str]]:
    """Return a project's URLs at the owner's proxy, and a note if its own proxy has some that no app lists."""
    found = served.ServedUrls()
    if any(map(recognition.program_of, project.services.values())):
        containers = _containers(project)
        found = served.find(Household(containers, proxies=recognition.find(containers)))
    urls = behind_proxy.urls(project, {container.name: value for container, value in found.values.items()})
    listed = {item.url for item in urls} | {item.url for record in deployed for item in record.proxied}
    notes = []
    if unlisted := [url for url in found.elsewhere if url not in listed]:
        hint = f"if an app serves one, give it `{behind_proxy.KEY}` (`rpiomega help proxy its-host-names`)"
        notes.append(f"nothing checks {', '.join(unlisted)}; {hint}")
    return urls, notes


def guard_logins(outcome: Outcome, recorded: Mapping[str, DeploymentRecord], domain: str) -> Outcome:
    """Return an outcome in which the ingress neither gets another proxy's labels, nor bypasses a login in labels."""
    project = outcome.project
    notes = list(project.notes)
    warnings = list(outcome.warnings)
    containers = _containers(project)
    others = [record for name, record in recorded.items() if name != project.name]
    own_labels = [ingress.traefik_labels(project, container.name) for container in containers]
    known = traefik.Installation(labels=traefik.options_of([*_ingress_labels(others), *own_labels]))
    traefik_networks = _traefik_networks(others)
    plan = Handover()
    for container, labels in zip(containers, own_labels, strict=True):
        is_served = bool(labels)
        if labels and container.networks.keys() & traefik_networks:
            notes.append(f"the labels of {container} are left to your own Traefik")
            is_served = False
        elif labels and (missing := traefik.missing_in(known, container)):
            warnings.append(f"warning: the ingress ignores the labels of {container}, because it lacks {missing}")
            is_served = False
        if labels and not is_served:
            plan.set(container, ingress.LABELS_KEY, False)

        labelled = [*traefik.of_labels(container, known), *caddy.of_labels(container)]
        if any(route.is_protected for route in labelled):
            for sharing in containers:
                if sharing.network_namespace == container.network_namespace:
                    plan.withhold_name(sharing, "that would bypass the login in its labels")
        if is_served and names.own_names(project, domain):  # it does not miss the name
            plan.unnamed.pop(container, None)
    guarded = replace(_changed(project, plan), notes=notes)
    return replace(outcome, project=guarded, warnings=[*warnings, *plan.warnings()])


def _ingress_labels(records: Iterable[DeploymentRecord]) -> list[Mapping[str, str]]:
    """Return the labels that deployments have given to the ingress."""
    labels: list[Mapping[str, str]] = []
    for record in records:
        if isinstance(record, AppRecord):
            labels.append(record.routes.labels)
        else:
            labels += map(compose.all_labels, record.services.values())
    return labels


def _traefik_networks(records: Iterable[DeploymentRecord]) -> set[str]:
    """Return the networks of the apps that are the owner's own Traefik."""
    networks = set()
    for record in records:
        programs = map(recognition.program_of, record.services.values())
        if isinstance(record, AppRecord) and TRAEFIK in programs:
            networks |= record.version.names("networks")
    return networks


def _containers(project: Project) -> list[ProjectService]:
    """Return a project's services. Only files in its folder are read: it has no permission for others yet."""
    read = functools.partial(small_files.read, folder=os.path.realpath(project.folder))
    containers = []
    for name, service in project.services.items():
        mounts = {}
        for mount in service.get("volumes", []):
            path = project.local_path(mount["source"]) if mount["type"] == "bind" else None
            mounts[mount["target"]] = str(path or "")
        mounts |= {target: entry["file"] for target, entry in configs_of(project, name) if "file" in entry}
        containers.append(ProjectService(project, name, mounts, read))
    return containers


def _changed(project: Project, plan: Handover) -> Project:
    model = copy.deepcopy(project.model)
    for container, settings in plan.settings.items():
        model["services"][container.name] |= settings
    return replace(project, model=model)


def _without(project: Project, name: str) -> Project:
    """Return a project without a service, and without the volumes, networks and files that only it has used."""
    model = copy.deepcopy(project.model)
    del model["services"][name]
    services = list(model["services"].values())
    for service in services:
        compose.remove_inactive_dependencies(service, model["services"].keys())
    for section in ("networks", "volumes", "configs", "secrets"):
        unused = _used(section, [project.services[name]]) - _used(section, services)
        model[section] = {key: entry for key, entry in model[section].items() if key not in unused}
    return replace(project, model=model)


def _used(section: str, services: Sequence[dict[str, Any]]) -> set[str]:
    entries = [entry for service in services for entry in service.get(section, [])]
    return {entry if isinstance(entry, str) else entry.get("source", "") for entry in entries}
