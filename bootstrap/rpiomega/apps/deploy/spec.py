"""Turns a project and the options of `rpiomega deploy` into what should run. Reads only the project's files."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace

from omega.apps.images import imported
from omega.apps.images.images import ImageOutline
from omega.apps.model import image_names
from omega.apps.model.version import AppVersion
from omega.apps.records import record_store
from omega.apps.records.record_store import AppRecord, CommonRecord, DeploymentRecord, StackRecord
from omega.apps.run.placement import Placement
from omega.apps.run.preflight import NodeReport
from omega.system import routes
from rpiomega.apps import replication
from rpiomega.apps.deploy import proxy
from rpiomega.apps.deploy.build import Builds, ImageCopy, always_pulls
from rpiomega.apps.project import address, app, behind_proxy, compose, ingress, names, permissions, stack, url_variables
from rpiomega.apps.project.compose import OFF, Project
from rpiomega.apps.project.redaction import private_values
from rpiomega.errors import BadInput, Refused
from rpiomega.site import Site

APP = "app"
STACK = "stack"
INGRESS_HINT = "set ingress.address in the site file, and apply"


@dataclass(frozen=True)
class ImportedFrom:
    """What a deployment needs of the project that `rpiomega import` replaces.

    :param pins: as `CommonRecord.images`
    :param uses: as `AppVersion.uses`
    :param is_on_node: its host is a node; see `AppVersion.beside_original`
    :param outlines: of the pinned images, from its host
    :param copies: the other images of its containers, by service
    """

    pins: dict[str, str]
    uses: dict[str, str]
    is_on_node: bool
    outlines: dict[str, ImageOutline]
    copies: dict[str, ImageCopy]


@dataclass(frozen=True)
class DeployRequest:
    """The options of `rpiomega deploy`; "" for one that was not given. `timeout`: seconds."""

    kind: str = ""
    node: str = ""
    ingress: str = ""
    pull: bool = False
    build: bool = False
    with_registry_auth: bool = False
    timeout: int = 300
    allow: tuple[str, ...] = ()
    replicate: str = ""
    new_data_path: bool = False
    retry: bool = False
    no_backup: bool = False
    update: str = ""
    address: str = ""
    proxy: str = ""
    ignore_missing: bool = False
    original: ImportedFrom | None = None


@dataclass(frozen=True)
class ClusterFacts:
    """The cluster before a deployment of the project `name`.

    :param records: the master's, of all apps and stacks
    :param overlays: the swarm's overlay networks
    :param taken: {host name without .local: its owner}, without the project's own
    """

    name: str
    site: Site
    placement: Placement
    records: dict[str, DeploymentRecord]
    overlays: Collection[str]
    taken: dict[str, str]

    @property
    def previous(self) -> DeploymentRecord | None:
        """The record that the project replaces."""
        return self.records.get(self.name)

    @property
    def apps(self) -> dict[str, AppRecord]:
        """The `records` of the apps."""
        return record_store.only_apps(self.records)

    @property
    def has_stack(self) -> bool:
        """Whether the swarm has a stack of this name, with or without a record."""
        return self.name in self.placement.swarm.stacks


@dataclass(frozen=True)
class Spec:
    """An app or a stack as it should run, before its node and its images are known.

    :param request: with the answer about the proxy, and the address that follows from it
    :param record: with the options, and the permissions that the project wants
    :param proxy: what becomes of the project's own reverse proxy, and of its labels
    """

    request: DeployRequest
    record: AppRecord | StackRecord
    converted: app.Conversion | stack.Stack
    name_plan: names.NamePlan
    builds: Builds
    proxy: proxy.Outcome

    @property
    def project(self) -> Project:
        """The project with its options and its routes."""
        return self.name_plan.project

    def record_on(self, node: str, report: NodeReport, old: AppVersion | None) -> AppRecord:
        """Return the record of an app on a node, with the libraries of its `old` version."""
        assert isinstance(self.record, AppRecord)
        version = self.record.version.beside_original() if report.has_original else self.record.version
        return replace(self.record, node=node, version=replace(version, uses=old.uses if old else {}))


def choose_kind(project: Project, request: DeployRequest, facts: ClusterFacts) -> tuple[str, str]:
    """Return APP or STACK, and the reason. Raise Refused (``other_kind``) if the name has data of the other kind."""
    name = project.name
    current = ""
    if facts.placement.holder(name) or name in facts.apps:
        current = APP
    elif facts.previous or facts.has_stack:
        current = STACK
    if current == APP and request.kind == STACK:
        hint = f"use another name, or first run `rpiomega rm {name} --volumes`"
        raise Refused("other_kind", f"{name} is an app, with its data", hint)
    if current == STACK and request.kind == APP:
        hint = f"use another name, or first run `rpiomega rm {name}`"
        raise Refused("other_kind", f"{name} is a stack, with its data", hint)

    if request.kind:
        return request.kind, "--kind"
    if current:
        return current, "as before"
    if features := swarm_features(project, facts):
        return STACK, features[0]
    return APP, "nothing in it needs Swarm"


def swarm_features(project: Project, facts: ClusterFacts) -> list[str]:
    """Return what shows that a project was written for Swarm."""
    return compose.swarm_features(project, {*facts.overlays} - {routes.NETWORK})


def resolve(project: Project, kind: str, request: DeployRequest, facts: ClusterFacts) -> Spec:
    """Return the spec of a project.

    :raises proxy.Undecided: the request needs an answer about the project's reverse proxy
    :raises BadInput: the project cannot run as it is, or an option does not fit it
    """
    if kind == APP:
        request = _with_proxy_answer(request, facts)
    configured = _with_options(project, request, facts)
    outcome = _settle_proxy(configured, request, facts) if kind == APP else proxy.Outcome(configured)
    name_plan = _plan_name(outcome, kind, request, facts)
    routed = name_plan.project
    compose.refuse(routed, permissions.problems(routed))  # before anything reads the files

    converted = app.convert(routed, facts.apps) if kind == APP else stack.convert(routed)
    deployed = [*facts.placement.apps, *facts.placement.swarm.stacks, *facts.records]
    # While ports are still to be probed, the option may turn out to be wrong.
    option = "" if name_plan.candidates else request.ingress
    common = CommonRecord(
        created=time.time(),
        timeout=request.timeout,
        private_values=private_values(configured),
        source=project.origin,
        ingress_option=option or _remembered_ingress(facts),
        web_port=name_plan.port,
        pages=name_plan.pages,
        permissions=permissions.wanted(routed, converted.compose, facts.site, kind == STACK, deployed),
    )
    record: AppRecord | StackRecord
    if isinstance(converted, app.Conversion):
        record = _app_record(common, routed, converted, request, facts)
    else:
        record = _stack_record(common, routed, converted, request)
    copied = _copied_images(routed, request, facts.previous)
    builds = Builds(routed, request.pull, _forced_builds(routed, request, facts.previous, copied), copied)
    spec = Spec(request, record, converted, name_plan, builds, outcome)
    compose.refuse(routed, _problems(spec, facts))
    return spec


def _with_proxy_answer(request: DeployRequest, facts: ClusterFacts) -> DeployRequest:
    for node in facts.site.home_nodes.values():
        if request.proxy == node.address:
            return _at_address_of(node.name, request)
    if request.proxy not in ("", proxy.INGRESS):
        return replace(request, address=request.proxy)
    previous = facts.apps.get(facts.name)
    return replace(request, proxy=proxy.INGRESS) if previous and previous.replaces_proxy else request


def _at_address_of(node: str, request: DeployRequest) -> DeployRequest:
    """Return the options, which are all remembered, that keep a proxy's ports at its node's own address."""
    if request.node not in ("", node):
        cause = f"--proxy {request.proxy} is the address of {node}, but the app is to run on {request.node}"
        raise BadInput(cause, f"give the address of {request.node}, or add --node {node}")
    if request.ingress not in ("", names.NONE):
        cause = f"--ingress {request.ingress} would take the ports 80 and 443 from the proxy"
        raise BadInput(cause, f"add `--ingress {names.NONE}`, and name the other services with `{routes.EXTENSION}`")
    return replace(request, node=node, ingress=names.NONE, address=OFF, proxy="")


def _with_options(project: Project, request: DeployRequest, facts: ClusterFacts) -> Project:
    """Return a project with its URL variables, and with the options in place of its `x-` keys."""
    return replace(
        url_variables.resolve(project, facts.site, request.ingress or _remembered_ingress(facts)),
        replicate=request.replicate or project.replicate,
        address=address.choose(request.address, project.address, facts.apps.get(facts.name)),
    )


def _settle_proxy(project: Project, request: DeployRequest, facts: ClusterFacts) -> proxy.Outcome:
    if not facts.site.ingress.address:
        if request.proxy == proxy.INGRESS:
            raise BadInput("--proxy ingress needs an ingress", INGRESS_HINT)
        return proxy.Outcome(project)
    domain = facts.site.ingress.domain
    is_decided = _is_worker(facts.site, request.node) or bool(request.ingress or facts.previous)
    node = facts.site.home_nodes.get(request.node)
    outcome = proxy.settle(project, request.proxy, facts.taken, domain, is_decided, node.address if node else "")
    return proxy.guard_logins(outcome, facts.records, domain)


def _plan_name(outcome: proxy.Outcome, kind: str, request: DeployRequest, facts: ClusterFacts) -> names.NamePlan:
    project = outcome.project
    site = facts.site
    previous = facts.previous
    if not site.ingress.address:
        if request.ingress not in ("", names.NONE):
            raise BadInput("--ingress needs an ingress", INGRESS_HINT)
        return names.NamePlan(project)

    if kind == STACK:
        keeps_ports = "node.role" in project.text
    else:
        had_ports = previous is not None and any(map(names.ingress_ports, previous.services.values()))
        is_import = bool(request.original)  # its clients know those ports
        keeps_ports = _is_worker(site, request.node) or had_ports or is_import
    option = names.NameOption.parse(request.ingress or _remembered_ingress(facts))
    has_kept_proxy = outcome.keeps_ports or proxy.keeps_ports(project)
    name_facts = names.NameFacts(
        option,
        remembered=previous.web_port if previous else None,
        pages=previous.pages if previous else {},
        taken=facts.taken,
        domain=site.ingress.domain,
        is_stack=kind == STACK,
        keeps_ingress_ports=has_kept_proxy or (keeps_ports and option.name in ("", names.NONE)),
        is_restricted=names.restriction_of(site),
    )
    return names.plan_name(project, name_facts)


def _remembered_ingress(facts: ClusterFacts) -> str:
    return facts.previous.ingress_option if facts.previous else ""


def _is_worker(site: Site, node: str) -> bool:
    return node in site.nodes and "manager" not in site.nodes[node].roles


def _app_record(
    common: CommonRecord, project: Project, converted: app.Conversion, request: DeployRequest, facts: ClusterFacts
) -> AppRecord:
    previous = facts.apps.get(facts.name)
    mode = project.replicate or (previous.version.replicate if previous else "")
    version = replace(converted.version, replicate="" if mode == OFF else mode)
    if (request.original and request.original.is_on_node) or (previous and previous.version.is_beside_original):
        version = version.beside_original()
    proxied, notes = proxy.proxied_urls(project, facts.apps.values())
    if not request.original:  # an import adds the key to the other projects
        converted.notes += notes
    return AppRecord(
        **vars(common),
        version=version,
        auto_update=wants_auto_update(request.update, project.update, previous),
        update_key=project.update,
        replaces_proxy=request.proxy == proxy.INGRESS,
        proxied=proxied,
    )


def _stack_record(
    common: CommonRecord, project: Project, converted: stack.Stack, request: DeployRequest
) -> StackRecord:
    if request.node:
        raise BadInput("--node is for apps", "give the stack's services a placement constraint")
    if project.replicate not in ("", OFF):
        raise BadInput("only an app can be replicated, not a stack", "see `rpiomega help replication`")
    if project.address:
        raise BadInput(
            "only an app can have an address, not a stack", "see `rpiomega help names give-an-app-its-own-address`"
        )
    if wants_auto_update(request.update, project.update, None):
        cause = "only an app can be updated unattended: a failed update of a stack would not get its data back"
        raise BadInput(cause, "add --update off, and use `rpiomega update`")
    return StackRecord(
        **vars(replace(common, private_values=converted.private_values)),
        compose=converted.compose,
        files=converted.files,
        with_registry_auth=request.with_registry_auth,
    )


def wants_auto_update(option: str, key: str, previous: AppRecord | None) -> bool:
    """Return the owner's latest choice: the `option` --update, or else an edit of the `key` x-update."""
    if option:
        return option == compose.AUTO
    if previous and previous.update_key == key:
        return previous.auto_update
    return key == compose.AUTO


def _copied_images(project: Project, request: DeployRequest, previous: DeploymentRecord | None) -> list[str]:
    """Return the services whose image an import copies, or has copied."""
    if request.original:
        return list(request.original.copies)
    deployed = previous.services if previous else {}
    services = {name: service for name, service in project.services.items() if name in deployed}
    return [name for name, service in services.items() if imported.is_copy_for(deployed[name]["image"], service)]


def _forced_builds(
    project: Project, request: DeployRequest, previous: DeploymentRecord | None, copied: Collection[str]
) -> list[str]:
    """Return the services that prefer their `build` to their `image`. As in Compose, only a pull replaces a build."""
    if request.build:
        return list(project.services)
    others = {name: service for name, service in project.services.items() if name not in copied}
    if request.original:  # a registry's image of that name may be an unrelated one
        return list(others)
    if request.pull or not previous:
        return []
    built = [name for name, service in previous.services.items() if image_names.is_built(service["image"])]
    return [name for name, service in others.items() if name in built and not always_pulls(service)]


def _problems(spec: Spec, facts: ClusterFacts) -> Iterator[str]:
    """Yield why a spec can run on no node."""
    project = spec.project
    yield from ingress.problems(project, facts.taken)
    yield from behind_proxy.problems(project, isinstance(spec.record, StackRecord))
    yield from spec.builds.problems
    yield from spec.converted.problems
    if project.address:
        yield from address.problems(facts.site, project.address)
    if isinstance(spec.record, AppRecord):
        yield from address.sharing_problems(spec.record.version, [other.version for other in facts.apps.values()])
        previous = facts.apps.get(project.name)
        yield from replication.problems(facts.site, spec.record.version, previous.version if previous else None)
