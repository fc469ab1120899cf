"""`rpiomega deploy` of one project, from its file to its plan: read, gather facts, decide, ask, build, plan.

`rpiomega import` uses the same stages, but shows the decision in its table instead of asking.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import time
from collections.abc import Iterator
from dataclasses import dataclass, field, replace

from omega.apps.images.images import ImageFacts, successors
from omega.apps.model import image_names, owner_labels
from omega.apps.model.naming import host_name
from omega.apps.records.in_progress import DeploymentProgress
from omega.apps.records.record_store import AppRecord, AppRoutes, StackRecord
from omega.plans import read_only
from omega.plans.attempt import data_path_questions
from omega.plans.base import Plan
from omega.plans.deploy import DeployFacts, ask_uses, plan_deploy, with_data_plan, with_removed
from omega.plans.facts import manager_logins, read_images, read_stack_images, with_declared_volumes
from omega.plans.stack import deploy_stack
from omega.system.errors import Refused
from rpiomega.apps import lock, records
from rpiomega.apps.cluster import SshCluster
from rpiomega.apps.deploy import deployed_files, former_data, listing, origins, proxy
from rpiomega.apps.deploy.build import Builder
from rpiomega.apps.deploy.consent import Confirmation
from rpiomega.apps.deploy.decision import Decision, decide
from rpiomega.apps.deploy.facts import gather_cluster, gather_node, taken_names
from rpiomega.apps.deploy.name_search import PortSearch
from rpiomega.apps.deploy.spec import APP, ClusterFacts, DeployRequest, Spec, choose_kind, resolve
from rpiomega.apps.deploy.upload import send_files
from rpiomega.apps.overview import read_swarm_with_new_apps
from rpiomega.apps.project import compose, ingress
from rpiomega.apps.project.app import Conversion
from rpiomega.apps.project.compose import Project
from rpiomega.remote.session import Session


def deploy(session: Session, project: Project, request: DeployRequest) -> bool:
    """Deploy a `listing.located` project, and print its changes and URLs. A dry run prints the plan.

    :return: False if the owner declines
    :raises BadInput: the project cannot run as it is, or lacks a permission
    :raises Refused: ``reserved_name``, ``other_kind``; ``not_deployed``: it was refused or rolled back; ``no_answer``:
        a URL does not work; or as `Builder`, `lock.hold` and `deployed_files.require_seen`
    """
    name = project.name
    records.require_own(session, name)
    with lock.hold(session, name, request.timeout) as held:
        started = time.monotonic()
        cluster = SshCluster(session)
        facts = gather_cluster(cluster, name)
        summary = listing.read_summary(session, name)
        if not request.ignore_missing:
            listing.require_complete(session, project, summary)
        digests = listing.file_digests(session, project)
        deployed_files.require_seen(session, project, digests, summary, facts.previous)

        request = listing.with_answers(session, project, request, facts.previous)
        spec = _read_spec(session, project, request, facts)
        with _about(project):
            node = gather_node(cluster, spec, facts)
            decision = _ask(cluster, decide(spec, facts, node))
            if not decision:
                return False
            built = build(cluster, decision, held)
            if not _ask_after_build(session, built):
                return False

            if isinstance(built.record, AppRecord):
                plan_facts = gather_plan_facts(cluster, built, started)
                former_data.confirm(cluster, plan_facts, request.allow)
                if not plan_facts.is_up_to_date or summary.files != digests:  # otherwise a failure changes nothing
                    deployed_files.begin(session, name, digests, summary)
                _run_app(cluster, built, plan_facts)
            else:
                _confirm_stack_data(cluster, decision, built.record)
                deployed_files.begin(session, name, digests, summary)
                _run_stack(cluster, built, built.record)
        listing.remember(session, project)
    return True


@contextlib.contextmanager
def _about(project: Project) -> Iterator[None]:
    """Name the project in a refusal that has no other subject."""
    try:
        yield
    except Refused as error:
        error.subject = error.subject or project.source
        raise


# -- read --------------------------------------------------------------------------------------------------


def _read_spec(session: Session, project: Project, request: DeployRequest, facts: ClusterFacts) -> Spec:
    """Return the spec. The question about a reverse proxy comes first: its answer changes what the nodes check."""
    kind, reason = choose_kind(project, request, facts)
    description = "an app, which Compose runs on one node" if kind == APP else "a Swarm stack"
    session.say(f"{project.name} is {description} ({reason})")
    try:
        spec = resolve(project, kind, request, facts)
    except proxy.Undecided as question:
        return resolve(project, kind, replace(request, proxy=question.ask(session)), facts)
    session.say(*spec.proxy.routes)
    return spec


# -- ask ---------------------------------------------------------------------------------------------------


def _ask(cluster: SshCluster, decision: Decision) -> Decision | None:
    """Show a decision, and return it with the owner's answers; None if the owner declines."""
    session = cluster.session
    session.warn(*decision.warnings)
    session.say(*(f"note: {note}" for note in decision.notes))
    if not all(confirmation.ask(session) for confirmation in decision.confirmations):
        return None
    if not session.dry_run:
        compose.refuse(decision.spec.project, decision.refusals)
    session.warn(*(f"without --dry-run this is refused: {refusal}" for refusal in decision.refusals))

    record = decision.record
    if not isinstance(record, AppRecord):
        return decision
    version = ask_uses(cluster, record.version, decision.host_paths, decision.node.guesses)
    version = read_only.with_answers(cluster, version, decision.read_only_paths)
    return replace(decision, record=replace(record, version=version))


def _ask_after_build(session: Session, built: Built) -> bool:
    """Ask what depends on an app's images, which may choose the ports of its routes, and declare volumes."""
    node = built.decision.node
    converted = built.decision.spec.converted
    if session.dry_run:
        session.say(*built.builder.describe())
    confirmations = [built.permissions]
    if isinstance(built.record, AppRecord) and isinstance(converted, Conversion):
        confirmations += origins.review(built.record, node.old, converted.sources, node.report)
    return all(confirmation.ask(session) for confirmation in confirmations)


# -- build -------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Built:
    """A decision whose images exist; in a dry run, whose images are assumed.

    :param record: complete, once the owner has given the `permissions`
    :param images: of an app's new version, and those that they replace
    """

    decision: Decision
    builder: Builder
    record: AppRecord | StackRecord
    permissions: Confirmation
    images: dict[str, ImageFacts] = field(default_factory=dict)


def build(cluster: SshCluster, decision: Decision, held: lock.DeploymentLock) -> Built:
    """Build the images, and pull those of an app. Unless `cluster.dry_run`, this runs the project's code."""
    draft = decision.record
    builds = decision.node.builds
    images = {name: draft.images.get(tag, tag) for name, tag in builds.unbuilt_images.items()}
    if isinstance(draft, StackRecord):
        builder = Builder(cluster.session, builds)
        built = builder.assume() if cluster.dry_run else builder.run()
        return Built(decision, builder, *decision.grants.admit(_stack_with_images(draft, images, built, builder)))

    old = decision.node.old
    phase = "building its images" if builds.users else "pulling its images"
    progress = DeploymentProgress(draft.node, list(draft.services), phase, draft.created)
    held.publish(progress)
    original = decision.spec.request.original
    copies = original.copies if original else {}
    builder = Builder(cluster.session, builds, draft.node, old.services if old else {}, copies)
    built = builder.assume() if cluster.dry_run else builder.run()
    if old:  # an image that is kept may have a former address of the master
        built = {name: old.located(image) if name in builds.imported else image for name, image in built.items()}
    logins = decision.node.logins | manager_logins(cluster, set(map(image_names.login_key, built.values())))
    report = decision.node.report
    version = replace(draft.version, disks=report.disks, shares=report.shares, logins=logins)
    version = version.with_images(images | built, {})
    outlines = {built[name]: image.outline for name, image in copies.items()}
    known = read_images(cluster, draft.node, version, old, original.outlines | outlines if original else None)
    held.publish(replace(progress, phase="starting"))

    version = with_declared_volumes(version, known, old).rejecting(old.rejected if old else ())
    compose.refuse(decision.spec.project, owner_labels.mount_problems(version, known))
    record = _with_routes(known, replace(draft, version=version), decision.spec.project)
    return Built(decision, builder, *decision.grants.admit(record), known)


def _stack_with_images(
    record: StackRecord, pulled: dict[str, str], built: dict[str, str], builder: Builder
) -> StackRecord:
    document = copy.deepcopy(record.compose)
    for name, service in document["services"].items():
        service["image"] = built.get(name) or pulled[name]
        if name in built:  # Docker's own platform filter is empty for 32-bit ARM
            placement = service["deploy"].setdefault("placement", {})
            placement.setdefault("constraints", []).append(f"node.platform.arch == {builder.architecture}")
    return replace(record, compose=document, with_registry_auth=record.with_registry_auth or bool(built))


def _with_routes(known: dict[str, ImageFacts], record: AppRecord, project: Project) -> AppRecord:
    """Return a record with the routes of a project. Raise BadInput if one has no port."""
    services = record.services
    exposed = {name: known[service["image"]].ports for name, service in services.items() if service["image"] in known}
    routes = ingress.Routes(project, exposed)
    if exposed.keys() == services.keys():  # an image that was not pulled may expose the missing port
        compose.refuse(project, routes.problems)
    version = replace(record.version, forwards=routes.forwards)
    return replace(record, version=version, routes=AppRoutes(routes.labels, routes.extension))


# -- plan --------------------------------------------------------------------------------------------------


def gather_plan_facts(cluster: SshCluster, built: Built, started: float | None = None) -> DeployFacts:
    """Return the facts for `plan_deploy` of an app. `started`: as in `DeployFacts`."""
    session = cluster.session
    spec = built.decision.spec
    node = built.decision.node
    assert isinstance(built.record, AppRecord) and isinstance(spec.converted, Conversion)
    search = None
    if spec.name_plan.needs_search:
        read_taken = functools.partial(_read_taken_names, session, spec.project.name)
        search = PortSearch(spec.name_plan, functools.partial(_with_routes, built.images), session.yes, read_taken)
    facts = DeployFacts(
        cluster.site,
        cluster.placement,
        built.record,
        node.previous if isinstance(node.previous, AppRecord) else None,
        node.report,
        sources=spec.converted.sources,
        started=started,
        upload=functools.partial(send_files, session),
        name_search=search,
        images=built.images,
        new_data_path=spec.request.new_data_path,
        retry=spec.request.retry,
        with_backup=not spec.request.no_backup,
    )
    return with_removed(cluster, with_data_plan(cluster, facts))


def _read_taken_names(session: Session, app: str) -> set[str]:
    """Return the names that others have now, and those of the other apps, even the ones about to be deployed."""
    swarm = read_swarm_with_new_apps(session)
    return {*taken_names(swarm, app), *map(host_name, {*swarm.apps, *swarm.stacks} - {app})}


def _run_app(cluster: SshCluster, built: Built, facts: DeployFacts) -> None:
    record = facts.record
    if not facts.previous:
        former_data.remember(cluster, record.version.name, record)
    if cluster.execute(plan_deploy(facts)):
        built.builder.collect()

    if record.auto_update:
        updates = cluster.session.site.updates
        cluster.say(f"unattended updates: at {updates.window}, {updates.min_age} days after an image appears")
        if all(image == pin for image, pin in record.images.items()):
            cluster.say("note: none of its images has a tag in a registry, so there is nothing to update")
    elif facts.previous and facts.previous.auto_update:
        cluster.say("unattended updates: off")


def _confirm_stack_data(cluster: SshCluster, decision: Decision, record: StackRecord) -> None:
    """Raise Refused if a stack would miss its data, or get that of another project, unless the owner agrees."""
    facts = decision.facts
    request = decision.spec.request
    if facts.previous and not request.new_data_path:
        known = read_stack_images(cluster, successors(facts.previous.services, record.services))
        cluster.execute(Plan([*data_path_questions(facts.previous, record, known)], needs_confirmation=False))
    if not facts.previous and not facts.has_stack:
        former_data.confirm_stack(cluster, facts.name, record, request.allow)


def _run_stack(cluster: SshCluster, built: Built, record: StackRecord) -> None:
    name = built.decision.facts.name
    former_data.remember(cluster, name, record)
    deploy_stack(cluster, name, record)
    if not cluster.dry_run:
        built.builder.collect()
