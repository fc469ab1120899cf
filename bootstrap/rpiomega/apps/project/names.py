"""Decides which ports of a project may get the name https://APP.local. Changes no node.

Most files say only which ports they publish. Which of those speaks HTTP shows once the app runs: see
`rpiomega.apps.deploy.name_search`. The record remembers the result, so later deployments know it in advance.
If several services have a page, each gets its service's name, such as https://films.local.
"""

from __future__ import annotations

import copy
import functools
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from omega.apps.model.naming import host_name
from omega.apps.model.version import WebPort
from omega.apps.records.record_store import DeploymentRecord
from omega.apps.run.urls import HTTPS_PORTS, OTHER_PROTOCOL_PORTS
from omega.apps.run.web_ports import ANY_PORT
from omega.system import routes
from rpiomega.apps.project import ingress
from rpiomega.apps.project.compose import Project
from rpiomega.errors import BadInput
from rpiomega.site import Site

NONE = routes.NONE  # `--ingress none`
ALL_ADDRESSES = ("", "0.0.0.0", "::")
# These name a role in an app. They would mean nothing on the home screen, and many files have them.
MAIN_ROLES = ("app", "web", "www", "frontend", "ui", "webui", "webserver", "server", "main", "nginx", "proxy")
OTHER_ROLES = ("admin", "api", "backend", "db", "database", "worker", "dashboard", "docs")

# Takes a TCP port of a node, or 0 for one that Docker chooses. Returns whether a name would get around the firewall.
Restriction = Callable[[int], bool]


def restriction_of(site: Site) -> Restriction:
    """Return the Restriction of a site's `firewall.allow`."""
    return functools.partial(site.firewall.is_stricter_than_ingress, lan=site.lan)


def _unrestricted(_port: int) -> bool:
    return False


@dataclass(frozen=True)
class NameOption:
    """The value of `--ingress`; "" and 0 for the parts that the owner has not given."""

    name: str = ""
    port: int = 0

    @classmethod
    def parse(cls, text: str) -> NameOption:
        """Return the option of "" or NAME[:PORT]. Raise BadInput."""
        if not text:
            return cls()
        name, colon, port = text.partition(":")
        if problem := routes.problem({"name": name, "port": port if colon else 1}):
            raise BadInput(f"--ingress {problem}", f"write NAME, NAME:PORT or {NONE}")
        return cls(name, int(port or 0))

    def __str__(self) -> str:
        return f"{self.name}:{self.port}" if self.port else self.name


@dataclass(frozen=True)
class NameCandidate:
    """A port that may speak HTTP.

    :param port: in the container, or ANY_PORT
    :param published: on the node; 0 if the file names none
    :param is_private: the file or the firewall keeps it from the LAN, so a name needs the owner's consent
    """

    service: str
    port: int
    published: int = 0
    is_private: bool = False

    def covers(self, found: WebPort) -> bool:
        """Return whether a port of the running app is this one."""
        return self.service == found.service and self.port in (ANY_PORT, found.port)

    def as_found(self, found: WebPort, is_restricted: Restriction) -> NameCandidate:
        """Return the candidate for a port that it `covers`. On the host network, that is a port of the node."""
        if self.port == ANY_PORT and is_restricted(found.port):
            return replace(self, is_private=True)
        return self


@dataclass(frozen=True)
class NameFacts:
    """What decides on a name, besides the project.

    :param remembered: the port that has the name now
    :param taken: {name without .local: its owner}
    :param domain: the site's
    :param pages: `CommonRecord.pages`
    :param keeps_ingress_ports: it gets a name and keeps the ports 80 and 443, as on a worker
    """

    option: NameOption = NameOption()
    remembered: WebPort | None = None
    taken: Mapping[str, str] = field(default_factory=dict)
    domain: str = ""
    is_stack: bool = False
    keeps_ingress_ports: bool = False
    is_restricted: Restriction = _unrestricted
    pages: Mapping[str, WebPort] = field(default_factory=dict)


@dataclass(frozen=True)
class NamePlan:
    """How a project gets its name.

    :param project: without the ports of the ingress, and with the route to `port`
    :param port: the one that gets the name, if that is known before the app runs
    :param candidates: otherwise those to probe; none if the project needs no name
    :param is_required: the deployment fails if none of them speaks HTTP
    :param option: to remember once one of them has the name
    :param is_restricted: for the ports on the host network, which only the probe finds
    :param pages: the remembered pages that keep their names; `project` has their routes
    :param page_candidates: the ports to probe for further pages
    :param main_services: those whose page gets the app's name even if there are several pages
    :param taken: the names that no further page can get
    """

    project: Project
    name: str = ""
    port: WebPort | None = None
    candidates: list[NameCandidate] = field(default_factory=list)
    is_required: bool = False
    option: NameOption = NameOption()
    is_restricted: Restriction = _unrestricted
    pages: dict[str, WebPort] = field(default_factory=dict)
    page_candidates: list[NameCandidate] = field(default_factory=list)
    main_services: list[str] = field(default_factory=list)
    taken: frozenset[str] = frozenset()

    @property
    def needs_search(self) -> bool:
        """Whether ports are to be probed once the app runs."""
        return bool(self.candidates or self.page_candidates)


def plan_name(project: Project, facts: NameFacts) -> NamePlan:
    """Return how a project gets its names, in a site with an ingress. Raise BadInput if it needs one, and cannot."""
    facts = _without_stale_names(project, facts)
    plan = _plan_app_name(project, facts)
    if facts.is_stack or facts.option.name == NONE:
        return plan

    named = plan.project
    for name, port in sorted(facts.pages.items()):
        named = with_route(_with_restriction_note(named, name, port, facts), name, port)
    return replace(
        plan,
        project=named,
        pages=dict(facts.pages),
        page_candidates=_page_candidates(project, named, plan, facts),
        main_services=_main_services(project, plan.name, facts),
        taken=frozenset([*facts.taken, *own_names(named, facts.domain), plan.name]),
        is_restricted=facts.is_restricted,
    )


def likely_names(plan: NamePlan, domain: str = "") -> list[str]:
    """Return the names, without .local, that a project will probably have if nobody is asked.

    Before the app runs, each published port counts as a page unless it belongs to a known other protocol.

    :param domain: the site's
    """
    names = own_names(plan.project, domain)
    services = list(dict.fromkeys(item.service for item in plan.page_candidates if not item.is_private))
    for key in plan.project.services:
        owner = _network_owner(plan.project.services, key)
        if owner != key and owner in services:  # usually a VPN
            services.remove(owner)
    main = [item.service for item in plan.candidates if plan.option.name or not item.is_private]
    if len(services) > 1 and not plan.is_required:
        main = [service for service in main if service in plan.main_services]
    if main:
        names.add(plan.name)
    first = next((service for service in main if service in services), "")
    others = [service for service in services if service != first]
    return sorted({*names, *page_names(plan.project.name, others, plan.taken).values()})


def _is_main(app: str, service: str) -> bool:
    """Return whether the name of a service shows that its page is that of the whole app."""
    roles = [*MAIN_ROLES, *(f"{host_name(app)}-{role}" for role in MAIN_ROLES)]
    return host_name(service) in (host_name(app), *roles)


def page_names(app: str, services: Iterable[str], taken: Collection[str]) -> dict[str, str]:
    """Return {service: SERVICE, or else APP-SERVICE}, without the services for which all names are `taken`.

    A service for which `_is_main` holds prefers APP.
    """
    chosen: dict[str, str] = {}
    for service in services:
        options = [host_name(service), host_name(f"{app}-{service}")]
        if _is_main(app, service):
            options.insert(0, host_name(app))
        for name in options:
            is_free = name not in (*taken, *chosen.values(), *MAIN_ROLES, *OTHER_ROLES)
            if is_free and not routes.problem({"name": name, "port": 1}):
                chosen[service] = name
                break
    return chosen


def _without_stale_names(project: Project, facts: NameFacts) -> NameFacts:
    """Return the facts with only those remembered names that the project and the option still allow."""
    own = own_names(project, facts.domain)
    kept = {}
    for name, port in facts.pages.items():
        is_replaced = name in own or facts.option.name == NONE
        if not is_replaced and _covering(project, port, facts) and not ingress.is_routed(project, port.service):
            kept[name] = port
    remembered = kept.pop(facts.option.name, facts.remembered)  # the option can make a page's name that of the app
    facts = replace(facts, remembered=remembered, pages=kept)
    if not remembered:
        return facts
    if remembered.service in project.services:
        has_left = ingress.declines_name(project.services[remembered.service])
    else:  # it may have been renamed
        has_successor = any(not item.is_private for item in _without_pages(_candidates(project, facts), facts))
        has_left = bool(own or (kept and not has_successor))
    return replace(facts, remembered=None) if has_left else facts


def _without_pages(candidates: list[NameCandidate], facts: NameFacts) -> list[NameCandidate]:
    named = {port.service for port in facts.pages.values()}
    return [item for item in candidates if item.service not in named]


def _covering(project: Project, port: WebPort, facts: NameFacts) -> list[NameCandidate]:
    """Return the candidates of its own service that cover a port. A service with a name need not publish it."""
    service = project.services.get(port.service)
    if service is None or not _may_have_name(service):
        return []
    offered = [item for item in _offered_by(project, port.service, facts) if item.port not in OTHER_PROTOCOL_PORTS]
    offered = offered or [NameCandidate(port.service, ANY_PORT, is_private=True)]
    return [item for item in offered if item.covers(port)]


def _with_restriction_note(project: Project, name: str, port: WebPort, facts: NameFacts) -> Project:
    covering = _covering(project, port, facts)
    if not covering or not all(item.as_found(port, facts.is_restricted).is_private for item in covering):
        return project
    note = f"the file or firewall.allow restricts port {port.port}, but https://{name}.local serves it"
    return _with_note(project, f"{note}; `{routes.EXTENSION}: {NONE}` in service {port.service} ends that")


def _page_candidates(project: Project, named: Project, plan: NamePlan, facts: NameFacts) -> list[NameCandidate]:
    """Return the ports of the services that have no route in `named`, unless the file can have only one page."""
    candidates = _candidates(project, replace(facts, option=NameOption()))
    candidates = [item for item in candidates if not ingress.is_routed(named, item.service)]
    if not plan.candidates or plan.option.port:  # the owner is asked only once, together with the app's name
        candidates = [item for item in candidates if not item.is_private]
    has_name = bool(own_names(named, facts.domain))
    services = {item.service for item in (*candidates, *plan.candidates)}
    return candidates if has_name or len(services) > 1 else []


def _main_services(project: Project, name: str, facts: NameFacts) -> list[str]:
    """Return the services that are named like the app or its front end, or that are told the app's host name."""
    hosts = [f"{name}.{domain}" for domain in ("local", facts.domain) if name and domain]
    main = []
    for key, service in project.services.items():
        settings = str(service.get("environment", {}))
        if _is_main(project.name, key) or any(host in settings for host in hosts):
            main.append(key)
    return main


def _plan_app_name(project: Project, facts: NameFacts) -> NamePlan:
    """Do the part of `plan_name` for the name of the whole app or stack."""
    option = facts.option
    if option.name == NONE or _is_web_server_at_own_address(project, facts):
        return NamePlan(project)
    name = option.name or host_name(project.name)
    candidates = _candidates(project, facts)
    if facts.remembered and not option.port:  # no other page inherits the name
        candidates = _without_pages(candidates, facts)
    displaced = []  # without a name, nothing would reach these
    if not facts.keeps_ingress_ports:
        unrouted = [item for item in candidates if not ingress.is_routed(project, item.service)]
        displaced = [item for item in _without_pages(unrouted, facts) if item.published in routes.WEB_PORTS]
        project = _without_ingress_ports(project)

    if not _wants_app_name(project, facts, name, displaced):
        return NamePlan(project)
    return _plan_route(project, facts, name, candidates, displaced)


def _wants_app_name(project: Project, facts: NameFacts, name: str, displaced: list[NameCandidate]) -> bool:
    """Return whether a project is to get `name`. One that has other names gets it only for a reason."""
    own = own_names(project, facts.domain)
    if name in own:
        return False
    if facts.option.name:
        return True
    remembered = facts.remembered
    if remembered and not (remembered.service in project.services and ingress.is_routed(project, remembered.service)):
        return True
    return not own and bool(displaced or not facts.pages)


def _is_web_server_at_own_address(project: Project, facts: NameFacts) -> bool:
    """Return whether an app without a route publishes 80 or 443 at its address, to which its name resolves."""
    has_route = facts.option.name or facts.remembered or own_names(project, facts.domain)
    return bool(project.address) and not has_route and any(map(ingress_ports, project.services.values()))


def _plan_route(
    project: Project, facts: NameFacts, name: str, candidates: list[NameCandidate], displaced: list[NameCandidate]
) -> NamePlan:
    """Do the part of `plan_name` for a project that has no name yet, and has not declined one."""
    is_required = bool(facts.option.name or displaced or facts.remembered)
    if name in facts.taken:
        cause = f"the name {name}.local belongs to {facts.taken[name]}"
        hint = "choose another with `--ingress NAME`"
        if is_required:
            raise BadInput(cause, hint)
        return NamePlan(_with_note(project, f"{cause}; {hint}"))

    if port := _known_port(project, facts, candidates, displaced):
        if not facts.option.port:  # naming the port is the consent
            project = _with_restriction_note(project, name, port, facts)
        return NamePlan(with_route(project, name, port), name, port)
    if candidates and not facts.is_stack:
        return NamePlan(project, name, None, candidates, is_required, facts.option, facts.is_restricted)
    if is_required:
        hint = f"add `--ingress {name}:PORT` or `--ingress {NONE}`; or in its service, {routes.HINT}"
        raise BadInput(f"cannot tell which port of {project.name} gets the name {name}.local", hint)
    if any(item.published for item in candidates):
        project = _with_note(project, f"for https://{name}.local, a stack needs `--ingress {name}:PORT`")
    return NamePlan(project)


def with_route(project: Project, name: str, port: WebPort) -> Project:
    """Return a project as if its file had an `x-ingress` for a port."""
    model = copy.deepcopy(project.model)
    service = model["services"][port.service]
    route = {"name": name, "port": port.port, "scheme": port.scheme}
    service[routes.EXTENSION] = [*routes.entries(service.get(routes.EXTENSION, [])), route]
    return replace(project, model=model)


def own_names(project: Project, domain: str) -> set[str]:
    """Return the names that the project's files ask for, without those of foreign domains, such as example.com."""
    names = set()
    for key, service in project.services.items():
        entries = routes.entries(service.get(routes.EXTENSION, []))
        names |= {entry["name"] for entry in entries if not routes.problem(entry)}
        for host in routes.claimed_hosts(ingress.traefik_labels(project, key)):
            if host.endswith((".local", f".{domain}")):
                names.add(host.partition(".")[0])
    return names


def ingress_ports(service: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the entries of a service's `ports` that a name replaces."""
    return [port for port in _tcp_ports(service) if _published(port) in routes.WEB_PORTS]


def _known_port(
    project: Project, facts: NameFacts, candidates: list[NameCandidate], displaced: list[NameCandidate]
) -> WebPort | None:
    """Return the port for the name, if no probe is needed. A stack cannot be probed: its networks are overlays."""
    if facts.remembered and any(item.covers(facts.remembered) for item in candidates):
        return facts.remembered
    if facts.remembered and not facts.option.port and _covering(project, facts.remembered, facts):
        return facts.remembered
    is_single = len(candidates) == 1 and candidates[0].port != ANY_PORT and not candidates[0].is_private
    if facts.is_stack and displaced:
        chosen = min(displaced, key=lambda item: item.published)
    elif is_single and (displaced or (facts.is_stack and facts.option.name)):
        chosen = candidates[0]
    else:
        return None
    is_https = chosen.published == 443 or chosen.port in HTTPS_PORTS
    return WebPort(chosen.service, chosen.port, "https" if is_https else "http")


def _candidates(project: Project, facts: NameFacts) -> list[NameCandidate]:
    """Return the ports that the name could lead to, the likeliest first."""
    option = facts.option
    services = {key: service for key, service in project.services.items() if _may_have_name(service)}
    offered = _offered(project, services, facts)
    if option.port:
        candidates = [item for item in offered if item.published == option.port]
        candidates = candidates or [item for item in offered if item.port == option.port]
        candidates = candidates or [NameCandidate(key, option.port) for key in services]
        return [replace(item, is_private=False) for item in candidates]  # naming the port is the consent
    candidates = [item for item in offered if item.port not in OTHER_PROTOCOL_PORTS]
    # A file that is meant to run behind a proxy publishes no port for it.
    return candidates or [NameCandidate(key, ANY_PORT, is_private=True) for key in services]


def _may_have_name(service: dict[str, Any]) -> bool:
    return ingress.is_reachable(service) and not ingress.declines_name(service)


def _offered(project: Project, services: Mapping[str, dict[str, Any]], facts: NameFacts) -> list[NameCandidate]:
    offered = [candidate for key in services for candidate in _offered_by(project, key, facts)]
    backends = {key for service in services.values() for key in service.get("depends_on", {})}
    return sorted(offered, key=lambda item: (item.published not in routes.WEB_PORTS, item.service in backends))


def _network_owner(services: Mapping[str, dict[str, Any]], key: str) -> str:
    """Return the service that publishes the ports of a service: itself, or the one whose network it uses."""
    kind, _, owner = services.get(key, {}).get("network_mode", "").partition(":")
    return owner if kind == "service" and owner in services else key


def _offered_by(project: Project, key: str, facts: NameFacts) -> list[NameCandidate]:
    """Return a service's candidates. In a shared network, as behind a VPN, the probe finds whose port each one is."""
    service = project.services[_network_owner(project.services, key)]
    if service.get("network_mode") == "host":
        return [NameCandidate(key, ANY_PORT)]
    return [
        NameCandidate(key, port["target"], _published(port), _is_private(port, facts)) for port in _tcp_ports(service)
    ]


def _is_private(port: dict[str, Any], facts: NameFacts) -> bool:
    if port.get("host_ip", "") not in ALL_ADDRESSES:
        return True
    if _published(port) in routes.WEB_PORTS and not facts.keeps_ingress_ports:  # the name replaces it
        return False
    return any(map(facts.is_restricted, _node_ports(port)))


def _node_ports(port: dict[str, Any]) -> range:
    """Return the ports of a node from which Docker takes one for an entry of `ports`; only 0 if it may take any."""
    first, _, last = str(port.get("published") or 0).partition("-")
    if not first.isdigit() or not (last or first).isdigit():  # Docker refuses it
        return range(1)
    return range(int(first), min(int(last or first), 65535) + 1)


def restricted_ports(record: DeploymentRecord, is_restricted: Restriction) -> list[int]:
    """Return the restricted ports of a node that a deployment also serves under a name that `deploy` has given it."""
    ports = []
    for named in filter(None, [record.web_port, *record.pages.values()]):
        service = record.services.get(_network_owner(record.services, named.service), {})
        if service.get("network_mode") == "host":
            ports.append(named.port)
        for port in _tcp_ports(service):
            if port["target"] == named.port:
                ports += _node_ports(port)
    return [port for port in ports if port and is_restricted(port)]


def _without_ingress_ports(project: Project) -> Project:
    model = copy.deepcopy(project.model)
    notes = list(project.notes)
    for key, service in model["services"].items():
        for port in ingress_ports(service):
            service["ports"].remove(port)
            change = f"service {key}: the ingress replaces port {port['published']}"
            notes.append(f"{change}; to publish it, add `--ingress {NONE}`")
    return replace(project, model=model, notes=notes)


def _with_note(project: Project, note: str) -> Project:
    return replace(project, notes=[*project.notes, note])


def _tcp_ports(service: dict[str, Any]) -> list[dict[str, Any]]:
    return [port for port in service.get("ports", []) if port.get("protocol", "tcp") == "tcp"]


def _published(port: dict[str, Any]) -> int:
    text = str(port.get("published", ""))
    return int(text) if text.isdigit() else 0
