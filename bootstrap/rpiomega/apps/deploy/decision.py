"""Decides a deployment: a pure function of its spec and the facts. `deploy`, its dry run and `import` all call it."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field, replace
from typing import Any

from omega.apps.address import local_names
from omega.apps.model import groups, ownership, read_only_backups
from omega.apps.model.version import AppVersion
from omega.apps.records.record_store import ADDRESS_PERMISSION, PUBLIC_PERMISSION, AppRecord, StackRecord
from omega.plans.deploy import paths_without_use, with_known_uses
from omega.system.errors import Refused
from omega.system.service_data import DISPOSABLE, within
from rpiomega.apps import replication
from rpiomega.apps.cluster import site_facts
from rpiomega.apps.deploy.consent import Confirmation, Grants
from rpiomega.apps.deploy.facts import NodeFacts
from rpiomega.apps.deploy.spec import ClusterFacts, Spec, swarm_features
from rpiomega.apps.project import address, compose, container_tools, ingress, stack


@dataclass(frozen=True)
class Decision:
    """What a deployment will do, if it has no `refusals` and the owner gives the `confirmations`.

    :param record: with its node and its digests, and the default answer for each of the `read_only_paths`
    :param grants: what the project may do after the confirmations
    :param refusals: the problems of the node and the images. A dry run lists them, and goes on
    :param host_paths: the new ones; the owner says which of them are libraries
    :param read_only_paths: the new ones; the owner says which of them are backed up
    """

    spec: Spec
    facts: ClusterFacts
    node: NodeFacts
    record: AppRecord | StackRecord
    grants: Grants
    confirmations: list[Confirmation]
    notes: list[str]
    warnings: list[str]
    refusals: list[str] = field(default_factory=list)
    host_paths: list[str] = field(default_factory=list)
    read_only_paths: list[str] = field(default_factory=list)


def decide(spec: Spec, facts: ClusterFacts, node: NodeFacts) -> Decision:
    """Return the decision about a spec. Raise BadInput for a problem after which not even a dry run can go on."""
    draft = spec.record_on(node.node, node.report, node.old) if isinstance(spec.record, AppRecord) else spec.record
    pulled = node.builds.unbuilt_images.values()
    record = replace(draft, images={image: pin for image, pin in node.images.pins.items() if image in pulled})

    allowed = set(spec.request.allow)
    if spec.request.address and spec.project.address:
        allowed.add(ADDRESS_PERMISSION + spec.project.address)
    grants = Grants(facts.name, site_facts(facts.site), node.previous, node.neighbours, allowed)
    confirmations = [
        _replacement(record.source, facts),
        grants.review(record, node.report.new_paths),
        node.upload.confirmation(node.node),
    ]
    notes = list(_notes(spec, facts, node))
    warnings = list(_warnings(spec, facts, node))
    decision = Decision(spec, facts, node, record, grants.granting(record), confirmations, notes, warnings)
    if isinstance(record, StackRecord):
        compose.refuse(spec.project, node.builds.problems)
        return decision

    compose.refuse(spec.project, _placement_problems(record.version, facts, node))
    node_problems = [f"{node.node}: {problem}" for problem in (*node.report.problems, *node.upload.problems())]
    if spec.request.original:  # an import then tries another node
        compose.refuse(spec.project, node_problems)
    missing_images = [str(error) for image, error in _image_errors(node).items() if image not in record.images]
    decision = replace(decision, refusals=[*node_problems, *missing_images, *node.builds.problems])
    return decision if node.report.problems else _with_paths(decision, record)


def _image_errors(node: NodeFacts) -> dict[str, Refused]:
    """Return {image that is not built: why no registry has it}."""
    pulled = node.builds.unbuilt_images.values()
    return {image: error for image, error in node.images.errors.items() if image in pulled}


def _with_paths(decision: Decision, record: AppRecord) -> Decision:
    """Return an app's decision with what is known about its paths on the node, and the questions about the others."""
    node = decision.node
    if original := decision.spec.request.original:
        version = replace(record.version, uses=original.uses | ownership.labelled_uses(record.version))
    else:
        version = with_known_uses(record.version, node.earlier.version if node.earlier else None)
    others = [other for name, other in decision.facts.apps.items() if name != version.name]
    neighbours = [other.version for other in others if other.node == node.node]
    backups, unanswered = read_only_defaults(version, node.old, neighbours, node.report.shares)
    return replace(
        decision,
        record=replace(record, version=replace(version, read_only_backups=backups)),
        host_paths=paths_without_use(version),
        read_only_paths=unanswered,
    )


def read_only_defaults(
    version: AppVersion, old: AppVersion | None, neighbours: Iterable[AppVersion], shares: Collection[str]
) -> tuple[dict[str, bool], list[str]]:
    """Return `AppVersion.read_only_backups`, with the answers of `old` and True for each new path; and the new paths.

    :param neighbours: the other apps of its node. What an app writes is backed up as that app's data
    :param shares: its paths that are on a network share, which no backup reads
    """
    written = [claim.path for claim in ownership.all_claims([version, *neighbours]) if claim.use != DISPOSABLE]
    paths = [path for path in version.read_only_paths() if not any(within(path, other) for other in written)]
    local = [path for path in paths if path not in shares]
    answers = old.read_only_backups if old else {}
    decided = read_only_backups.decide(local, answers, old.read_only_paths() if old else [], ask=lambda _path: True)
    return decided, [path for path in decided if path not in answers]


def _replacement(source: str, facts: ClusterFacts) -> Confirmation:
    """Return the question before a project replaces another one of the same name."""
    if facts.previous and facts.previous.source != source:
        origin = f"from {facts.previous.source}"
    elif not facts.previous and facts.has_stack:
        origin = "without `rpiomega deploy`"
    else:
        return Confirmation()
    statement = f"{source} would replace {facts.name}, which was deployed {origin}"
    return Confirmation(statement, "choose another name with --name, or replace it with --yes")


def _placement_problems(version: AppVersion, facts: ClusterFacts, node: NodeFacts) -> Iterator[str]:
    """Yield why the node cannot replicate an app, or hold its new address."""
    if version.replicate:
        yield from replication.node_problems(facts.site, facts.name, node.node, node.report)
    is_new_address = version.address and not (node.old and node.old.address == version.address)
    if is_new_address and facts.site.nodes[node.node].is_remote:
        yield f"{node.node} is not in your home network, so it cannot hold {version.address}; add --address off"
    if node.address_conflict:
        yield f"{node.node} cannot take the address {version.address}: {node.address_conflict}; {address.HINT}"


def _warnings(spec: Spec, facts: ClusterFacts, node: NodeFacts) -> Iterator[str]:
    site = facts.site
    yield from spec.proxy.warnings
    if spec.project.address in site.network.dns:
        yield f"warning: {spec.project.address} is in network.dns, so the nodes cannot pull images without {facts.name}"
    if not site.ingress.domain and any(key.startswith(PUBLIC_PERMISSION) for key in spec.record.permissions):
        guide = "`rpiomega help names make-an-app-public`"
        yield f"warning: without ingress.domain, guests cannot resolve a public route ({guide})"
    yield from node.warnings
    if isinstance(spec.record, AppRecord):
        yield from replication.warnings(spec.record.version)
    else:  # no refusal: a node may have its own copy
        yield from (f"warning: {error}" for error in _image_errors(node).values())


def _sharing_notes(version: AppVersion, facts: ClusterFacts, old: AppVersion | None) -> Iterator[str]:
    """Yield what follows if an app is about to get the address of others."""
    others = groups.at_same_address(version, [record.version for record in facts.apps.values()])
    if not others or (old and groups.share_address(old, version)):
        return
    names = ", ".join(sorted(other.name for other in others))
    yield f"{version.name} shares the address {version.address} with {names}: they run on one node, and move together"
    for other in others:
        if other.forwards and local_names.of_app(other, others) and not local_names.of_app(other, [version]):
            yield f"the .local names of {other.name} will lead to the ingress; its ports stay at {version.address}"


def _notes(spec: Spec, facts: ClusterFacts, node: NodeFacts) -> Iterator[str]:
    project = spec.project
    if isinstance(spec.converted, stack.Stack):
        yield from stack.notes(project, spec.converted)
    else:
        yield from (f"{feature}, but an app runs on one node" for feature in swarm_features(project, facts)[:1])
        yield from project.notes
        yield from spec.converted.notes
        yield from _sharing_notes(spec.converted.version, facts, node.old)
        local = [error for image, error in _image_errors(node).items() if image in node.images.pins]
        yield from (f"using {node.node}'s copy of {error.message}" for error in local)
    yield from container_tools.notes(project)
    yield from ingress.notes(project)
    if not spec.request.original:  # an import has checked the networks, and the projects that define them come along
        for network in node.report.new_networks:
            hint = "if another project defines it, or it is a macvlan, deploy or create that first"
            yield f"{node.node} has no network {network}, so it is created as a plain bridge; {hint}"
    for name, image in spec.builds.optional.items():
        if error := node.images.errors.get(image):
            yield f"{name} needs a build: {error.message}"
        elif name not in node.builds.users:
            yield f"{name} uses the registry's {image}; to build it instead, add --build"
    if not spec.request.original:
        yield from (_note_on_import(name, project.services[name]) for name in node.builds.imported)


def _note_on_import(name: str, service: dict[str, Any]) -> str:
    hint = "to build it instead, add --build" if "build" in service else "to replace it, name another `image`"
    return f"{name} keeps the image from its import; {hint}"
