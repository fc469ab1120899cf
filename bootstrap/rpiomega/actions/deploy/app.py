"""Deploys an app: chooses its node, sends its files, and makes a version the running one."""

from __future__ import annotations

import dataclasses
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from omega.apps import naming
from omega.apps.record_store import DeploymentRecord
from omega.apps.version import ONCE, AppVersion
from omega.core import process, routes
from omega.core.service_data import within
from rpiomega.actions import replication
from rpiomega.actions.build import Builds, stream
from rpiomega.actions.deploy import checks, records
from rpiomega.actions.managers import connect
from rpiomega.actions.services import Swarm
from rpiomega.apps import app as apps
from rpiomega.apps import compose, ingress
from rpiomega.apps.compose import OFF, Project
from rpiomega.errors import NodeError, Refused, about_node, on_interrupt
from rpiomega.node.app_release import INCOMING
from rpiomega.node.steps.apps import ActivateApp, ImageFacts, InspectApp, NodeFit, PullImages, RemoveApp
from rpiomega.node.steps.services import LabelData
from rpiomega.remote import report
from rpiomega.remote.bulk import Row
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import shell


@dataclass(frozen=True)
class DeployRequest:
    """The options of `rpiomega deploy`; "" for one that was not given. `timeout`: seconds."""

    kind: str = ""
    node: str = ""
    ingress: str = ""
    pull: bool = False
    with_registry_auth: bool = False
    timeout: int = 300
    allow: tuple[str, ...] = ()
    replicate: str = ""


class AppDeployment:
    """One `rpiomega deploy` of an app. `previous`: its record."""

    def __init__(
        self, session: Session, swarm: Swarm, project: Project, builds: Builds, previous: DeploymentRecord | None
    ) -> None:
        self.session = session
        self.swarm = swarm
        self.project = project
        self.builds = builds
        self.previous = previous
        self.name = project.name
        self.converted = apps.convert(project)
        self.started = time.monotonic()
        self.old = AppVersion.from_text(previous.app) if previous else None
        mode = project.replicate or (self.old.replicate if self.old else "")
        self.converted.version = dataclasses.replace(self.converted.version, replicate="" if mode == OFF else mode)

    def deploy(
        self, record: DeploymentRecord, chosen_node: str, problems: list[str], permit: Callable[[str], bool]
    ) -> None:
        """Deploy the app, and print the result. Raise as `rpiomega.actions.deploy.run.deploy`.

        :param record: with the options, and the `images` to keep
        :param problems: of the project, found so far
        :param permit: takes the node, and returns whether the owner lets the app run there
        """
        session = self.session
        version = self.converted.version
        compose.refuse(
            self.project, [*problems, *self.converted.problems, *replication.problems(session.site, version, self.old)]
        )
        node, fit = self._choose_node(chosen_node)
        if version.replicate:
            compose.refuse(self.project, replication.node_problems(session.site, self.name, node, fit))
        if not permit(node):
            return
        sources = {path: source for path, source in self.converted.sources.items() if path in fit.send}
        session.say(*self._notes(node, fit), *self._upload_lines(sources, node))

        names = {key: service["image"] for key, service in version.services.items() if key not in self.builds.users}
        logins = records.logins(self.swarm.manager, names.values() if record.with_registry_auth else ())
        pins, unresolved = self._pin(node, record, names, logins)
        problems = [f"{node}: {problem}" for problem in fit.problems] + unresolved
        if session.dry_run:
            old = self.old.services if self.old else {}  # only a build would show whether its image changes
            built = {key: old[key]["image"] if key in old else image for key, image in self.builds.run(node).items()}
            images = {key: pins.get(name, name) for key, name in names.items()} | built
            self._preview(node, apps.with_images(version, images, {}))
            session.warn(*(f"without --dry-run this is refused: {problem}" for problem in problems))
            return
        compose.refuse(self.project, problems)

        built = self.builds.run(node)
        logins |= records.logins(self.swarm.manager, built.values())
        version = dataclasses.replace(version, disks=fit.disks, logins=logins)
        version, facts = pull(session, node, version, {key: pins[name] for key, name in names.items()} | built)
        routed = ingress.Routes(
            self.project, {key: facts[entry["image"]].ports for key, entry in version.services.items()}
        )
        compose.refuse(self.project, routed.problems)
        version = dataclasses.replace(version, forwards=routed.forwards)
        is_remote = session.site.nodes[node].is_remote
        supervisor = ingress.supervisor_stack(version, routed, node if is_remote else "")
        record = dataclasses.replace(record, compose=supervisor, images=pins, app=version.to_text(), node=node)
        record = dataclasses.replace(record, with_registry_auth=False)  # the version has the logins

        if not is_remote and self.swarm.holder(self.name)[0] != node:
            Node(self.swarm.manager).step(LabelData(naming.label_of(self.name), self.swarm.node_id(node)))
        self._upload(node, sources)
        session.say(*(changes := list(self._changes(node, version))))
        has_same_routes = self.previous is not None and self.previous.compose == supervisor
        is_unchanged = fit.installed == version.id and has_same_routes and not (sources or changes)
        lines = release(session, self.swarm, record, self.previous)
        outcome = "is up to date" if is_unchanged else f"was deployed in {time.monotonic() - self.started:.0f} s"
        session.say(f"app {self.name} {outcome} on {node}", *lines)
        if version.replicate:
            replication.first_copy(session, node, version)
        known = [naming.folder_of(self.name), *self.old.host_data()] if self.old else []
        has_data = any(use == "data" for use in version.paths().values())
        paths = {naming.folder_of(self.name), *version.host_data()} - {*known}
        checks.announce_backup(session, node, paths if has_data else (), pauses=not version.replicate)
        self.builds.collect()

    def _choose_node(self, chosen: str) -> tuple[str, NodeFit]:
        """Return the node of the app, and how it fits. Raise Refused (``no_node``)."""
        session = self.session
        swarm = self.swarm
        name = self.name
        node, is_missing = swarm.holder(name)
        reason = "has its data"
        hint = f"rpiomega move {name} --to {chosen}"
        if is_missing:
            hint = f"rpiomega restore app {name}; or to start empty: rpiomega rm {name} --volumes"
            raise Refused("no_node", f"the data of {name} is missing on {node}", hint)
        if not node:
            networks = {entry["name"] for entry in self.converted.version.compose["networks"].values()}
            for other, record in records.read(session).items():
                entries = AppVersion.from_text(record.app).compose["networks"].values() if record.app else ()
                if other != name and (shared := networks & {entry["name"] for entry in entries}):
                    node = swarm.holder(other)[0] or record.node
                    reason = f"runs {other}, on the same network {min(shared)}"
                    hint = "omit --node"
        if node and chosen not in ("", node):
            raise Refused("no_node", f"{name} belongs on {node}, which {reason}", hint)
        site = session.site
        eligible = [each.name for each in site.managers] if self.converted.version.replicate else list(site.home_nodes)
        candidates = [node or chosen] if node or chosen else list(filter(swarm.node_id, eligible))
        if not candidates or not swarm.node_id(candidates[0]):
            raise Refused("no_node", f"{node or chosen or 'each node'} is down or in maintenance", "rpiomega status")
        step = InspectApp(apps.without_settings(self.converted.version).to_text())
        fits = {}

        def inspect(row: Row) -> None:
            fits[row.name] = session.node(row.name, row).step(step, dry_run=True)

        session.run(candidates, inspect, quiet=True).check()
        node = best_node(swarm, fits)
        return node, fits[node]

    def _pin(
        self, node: str, record: DeploymentRecord, names: dict[str, str], logins: dict[str, object]
    ) -> tuple[dict[str, str], list[str]]:
        """Return {image: the same with its digest}, and a problem for each image that cannot be had."""
        always = {
            service.get("image") for service in self.project.services.values() if service.get("pull_policy") == "always"
        }
        pins = {image: record.images[image] for image in {*names.values()} - always if image in record.images}
        resolved, errors = checks.pin(self.session.node(node), {*names.values()} - pins.keys(), logins)
        self.session.say(
            *(f"note: using {node}'s copy of {image}: {errors[image]}" for image in errors if image in resolved)
        )
        hint = "check its name and the Internet connection; for a private image see `rpiomega help apps`"
        return pins | resolved, [f"image {image}: {errors[image]}; {hint}" for image in errors if image not in resolved]

    def _notes(self, node: str, fit: NodeFit) -> Iterator[str]:
        yield from (f"note: {note}" for note in self.project.notes)
        yield from (
            f"note: {path} does not exist on {node}, and starts as an empty directory" for path in fit.new_paths
        )
        version = self.converted.version
        folder = naming.folder_of(self.name)
        if any(file.policy == ONCE and path not in fit.send for path, file in version.files.items()):
            yield f"note: the writable directories were copied once; the node's copies count: {node}:{folder}"
        for path in sorted({*fit.kept} & version.files.keys()):
            yield f"warning: your changes to {self.converted.sources[path]!s} are not deployed; edit {node}:{path}"

    def _upload_lines(self, sources: dict[str, Path | bytes], node: str) -> Iterator[str]:
        for path, source in sources.items():
            if self.converted.version.files[path].policy == ONCE:
                size = report.size(apps.upload_size({path: source}))
                yield f"note: {source!s} ({size}) is copied once; then the node's copy counts: {node}:{path}"

    def _upload(self, node: str, sources: dict[str, Path | bytes]) -> None:
        """Send the files, which `ActivateApp` then installs."""
        if not sources:
            return
        folder = naming.folder_of(self.name)
        incoming = shell(f"{folder}/{INCOMING}")
        script = f"""set -e; exec 2>&1; mkdir -p {folder}; rm -rf {incoming} {incoming}.part; mkdir {incoming}.part
            tar --extract --numeric-owner --same-permissions --warning=no-timestamp --directory {incoming}.part
            mv {incoming}.part {incoming}; sync -f {incoming}"""
        code, output = stream(
            self.session, self.session.node(node), script, lambda sink: apps.write_archive(sources, sink)
        )
        if code:
            raise NodeError(
                f"cannot copy the project's files: {process.last_line(output)}", "see `df -h`", subject=node
            )

    def _changes(self, node: str, version: AppVersion) -> Iterator[str]:
        """Yield a line for each service that changes, with the keys but not their values, which may be secret.

        :param version: with the volumes that its images declare
        """
        old = self.old.services if self.old else {}
        new = version.services
        for path, use in self.old.paths().items() if self.old else ():
            if use == "data" and not any(within(path, other) for other in version.paths()):
                yield f"warning: no service will see the data in {node}:{path}, which is kept"
        if version.replicate != (self.old.replicate if self.old else ""):
            yield f"~ replication: {version.replicate or OFF}"
        for name in sorted({*old, *new}):
            if name not in old or name not in new:
                yield f"{'+' if name in new else '-'} service {name}"
            elif old[name] != new[name]:
                keys = [key for key in sorted({*old[name], *new[name]}) if old[name].get(key) != new[name].get(key)]
                yield f"~ service {name}: {', '.join(key for key in keys if key != 'labels') or 'files or labels'}"

    def _preview(self, node: str, version: AppVersion) -> None:
        if self.old:  # without a pull, the volumes that the images declare are known only from the last deployment
            volumes = {
                service["image"]: [
                    mount["target"] for mount in self.old.services[name]["volumes"] if mount["type"] == "volume"
                ]
                for name, service in version.services.items()
                if name in self.old.services
            }
            version = apps.with_images(version, {}, volumes)
        changes = list(self._changes(node, version))
        outcome = "would be deployed" if changes or self.builds.specs else "has no changed service"
        self.session.say(*changes, f"app {self.name} {outcome}")


def best_node(swarm: Swarm, fits: dict[str, NodeFit]) -> str:
    """Return the node that has the app's data, then the things that it uses, then room for it, then the fewest apps.

    :raises Refused: ``no_node``: several nodes have the data, or only the report of a worker speaks for that worker
    """
    hosts = [swarm.holder(app)[0] for app in swarm.apps]

    def claim(name: str) -> tuple[bool, int]:
        return fits[name].has_data, len(fits[name].found)

    def rank(name: str) -> tuple[object, ...]:
        # Rounded, so that a dry run chooses the same node as the deployment after it.
        return bool(fits[name].problems), hosts.count(name), -(fits[name].free // 2**30), name

    best = [name for name in fits if claim(name) == max(map(claim, fits))]
    if len(best) > 1 and fits[best[0]].has_data:
        raise Refused("no_node", f"{' and '.join(sorted(best))} have data of this app", "choose one with --node")
    # A worker could attract the app's secrets with a false report.
    managers = [name for name in best if "manager" in swarm.site.nodes[name].roles]
    if len(best) < len(fits) and not managers:
        cause = f"the worker {min(best)} reports that it has data or devices of this app"
        raise Refused("no_node", cause, f"if that is right, add --node {min(best)}")
    return min(best, key=rank)


def pull(
    session: Session, node: str, version: AppVersion, images: dict[str, str]
) -> tuple[AppVersion, dict[str, ImageFacts]]:
    """Pull {service: image} on a node; return the version with these images and their volumes, and their facts."""
    with about_node(node):
        facts = connect(session, node).step(PullImages(apps.with_images(version, images, {}).to_text()))
    return apps.with_images(version, images, {image: fact.volumes for image, fact in facts.items()}), facts


def release(
    session: Session,
    swarm: Swarm,
    record: DeploymentRecord,
    previous: DeploymentRecord | None,
    may_roll_back: bool = True,
    with_data: bool = False,
) -> list[str]:
    """Make a record's version the running one, and save the record; return a line for each service.

    :param previous: the master's record; with `may_roll_back`, the app returns to it if the version does not work
    :param with_data: a replicated app then returns to its previous data too
    :raises Refused: ``not_deployed``, ``no_answer``
    """
    version = AppVersion.from_text(record.app)
    node = connect(session, record.node)
    name = version.name
    saved = previous if version.name in swarm.apps else None
    with on_interrupt("Unless the new version was ready, it is rolled back: `rpiomega ps` shows the result."):
        with about_node(record.node):
            result = node.step(ActivateApp(record.app, record.timeout, with_data=with_data))
        if not result.is_active:
            raise records.failure(session, result.error, result.outcome, result.logs)
        try:
            saved = _commit(session, name, record, saved, wait=not result.error)
            if result.error:
                raise records.failure(session, result.error, result.outcome, result.logs)
            shown, error = request_urls(session, swarm, record)
            if error:
                raise error
        except NodeError as failure:
            if previous and previous.app != record.app and may_roll_back:
                undone = node.step(ActivateApp(previous.app, record.timeout, revert=True, with_data=with_data))
                _commit(session, name, dataclasses.replace(previous, created=time.time()), saved)
                failure.add_note(
                    f"the rollback failed too: {undone.error}" if undone.error else f"rolled back{undone.outcome}"
                )
            elif not (previous or saved):
                node.step(RemoveApp(name))
            raise
    return checks.service_lines({key: result.states.get(key, "") for key in version.services}, shown)


def _commit(
    session: Session, name: str, record: DeploymentRecord, current: DeploymentRecord | None, wait: bool = True
) -> DeploymentRecord:
    """Save and return a record. If the `current` one has another supervisor, a manager deploys the new one."""
    if current and current.compose == record.compose:
        if dataclasses.replace(current, created=record.created) != record:
            records.save(session, name, record)
    else:
        records.deploy_stack(session, name, record, wait)
    return record


def request_urls(
    session: Session, swarm: Swarm, record: DeploymentRecord
) -> tuple[dict[str, list[str]], Refused | None]:
    """Request the URLs of an app; return the result of `Urls.request`."""
    version = AppVersion.from_text(record.app)
    node = connect(session, record.node)
    urls = checks.Urls()
    supervisor = record.compose["services"][ingress.SUPERVISOR]
    domains = ["local", *filter(None, [session.site.ingress.domain])]
    for entry in supervisor.get(routes.EXTENSION, []):
        service = version.forwards[entry["port"] - naming.FIRST_FORWARD_PORT].service
        scheme = "https" if entry.get("tls", True) else "http"
        urls.routes |= {f"{scheme}://{entry['name']}.{domain}": service for domain in domains}
    for name, service in version.services.items():
        labels = {key: value for key, value in service["labels"].items() if key in supervisor["deploy"]["labels"]}
        urls.routes |= dict.fromkeys(routes.urls({"Labels": labels}), name)
        for port in [port for port in service.get("ports", []) if str(port.get("published")).isdigit()]:
            address = port.get("host_ip", "::")
            address = session.site.nodes[record.node].address if address in ("0.0.0.0", "::") else address
            host = f"[{address}]" if ":" in address else address
            urls.ports[checks.port_url(host, port["published"], port["target"], port.get("protocol", "tcp"))] = name
    return urls.request(session, Node(swarm.manager, node.on_event), node)
