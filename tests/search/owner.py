"""The owner's commands, by their command lines. They run the real plans, and record all that the owner would read."""

import argparse
import contextlib
import functools
import os
import re
import shutil
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from omega.apps.migrate import survey
from omega.apps.model import naming
from omega.apps.run import control, inspection
from omega.cluster.services.service_states import Service
from omega.health.facts.model import NodeFacts
from omega.plans import backups, kept, move, restore
from omega.plans.cluster import Cluster, SiteFacts
from omega.plans.facts import read_app_record
from omega.plans.remove import plan_removal
from omega.plans.rollback import RollbackRequest, gather_rollback, plan_rollback, read_versions
from omega.plans.transport import SaltCall, User
from omega.plans.update import UpdateOptions, gather_app, plan_update
from omega.system import files, service_data
from omega.system.errors import Failure
from rpiomega.apps import lifecycle, records
from rpiomega.apps.app_files import DeployedApp
from rpiomega.apps.deploy import deployed_files, facts, listing, run, stored_sources
from rpiomega.apps.deploy.spec import DeployRequest
from rpiomega.apps.lock import DeploymentLock
from rpiomega.apps.project import sources
from rpiomega.apps.project.compose import Project
from rpiomega.health.status import services
from rpiomega.health.status.view import ClusterView, NodeEntry
from rpiomega.migrate import comparison, export, fetch, importing
from rpiomega.migrate.candidate import OldHost
from rpiomega.migrate.examine import ImportRequest
from rpiomega.migrate.proxy import ProxyImport
from rpiomega.remote.phases import run_phases
from rpiomega.repair import rebuild
from rpiomega.site.schema import Site
from tests.search import power
from tests.search.home import APPS, MASTER, NODES, SOCKET, folder_of
from tests.search.stand_in_salt import WorldTransport
from tests.search.stand_in_session import Connection, ExportWriter, WorldRebuild, run_on_each
from tests.search.world import ADDRESSES

TIMEOUT = 60
CHECKOUTS = ("/tmp/first", "/tmp/second")  # the site's folders, as on two computers; they never fill up
EXPORT = "/export"
SITE = SiteFacts(ADDRESSES, [MASTER], backed_up=NODES, master=MASTER)


@dataclass(frozen=True)
class Compose:
    """
    What an app's Compose file says, besides its volume.

    :param mounts: {host path: own or library (the answers to `deploy`), shared (the label), or ro}
    :param grants: any of socket (Docker's) and public (its route)
    :param has_directory: it mounts ./data
    :param external: the name of an external volume that it mounts
    """

    mounts: dict = field(default_factory=dict)
    grants: tuple = ()
    variable: int = 0
    has_directory: bool = False
    external: str = ""


@dataclass
class Command(User):
    """
    One command, and its owner: who confirms the plan, says which paths are libraries, and accepts no risk.

    :param plan: the lines from before the first change; `output` has all lines
    :param checkout: one of CHECKOUTS
    """

    line: str
    compose: Compose = None
    checkout: str = CHECKOUTS[0]
    plan: list = field(default_factory=list)
    output: list = field(default_factory=list)
    error: Failure = None
    cut_at: str = ""
    steps: int = 0

    @property
    def app(self):
        return next((word for word in re.split("[ =]", self.line) if word in APPS), "")

    @property
    def moved_apps(self):
        """The apps that the plan of a move has named."""
        named = re.findall(r"(?m)^assign (\w+) ", "\n".join(self.plan))
        return list(dict.fromkeys(named)) if self.line.startswith("move") else []

    def say(self, *lines):
        self.output += lines

    def show_logs(self, lines):
        self.say(*lines)

    def confirm(self, plan):
        return True

    def ask(self, question, default):
        self.say(question)
        if re.match(r"Is \S+ a library", question):
            return self.compose.mounts.get(paths_in(question)[0]) == "library"
        return False


def paths_in(text):
    return re.findall(r"/(?:srv|mnt)/[\w./-]*\w", text)


class _PrintingCluster(Cluster):
    """Shows each plan as --dry-run would."""

    @property
    def swarm(self):
        """The world has neither overlay networks nor an ingress, whose names could be taken."""
        return SimpleNamespace(site=_site(), services={}, overlays=())

    def execute(self, plan):
        self.user.show_plan(plan)
        self.user.plan += [*plan.notes, *plan.phrases()]
        return super().execute(plan)


def _connect(world, command, between_calls=lambda: None):
    return _PrintingCluster(SITE, WorldTransport(world, command.say, between_calls), command)


@functools.cache
def _parser():
    parser = argparse.ArgumentParser("rpiomega")
    parser.add_argument("words", nargs="+")
    parser.add_argument("--allow", action="append", default=[])
    parser.add_argument("--data", action="append", default=[])
    parser.add_argument("--at", type=float, default=0)
    for option in ("--to", "--node", "--from"):
        parser.add_argument(option, default="")
    for option in ("--with-data", "--volumes", "--pull", "--no-backup"):
        parser.add_argument(option, action="store_true")
    return parser


def execute(world, command, between_calls):
    """Run a command on the workstation, and record its outcome. `between_calls`: as for `WorldTransport`."""
    cluster = _connect(world, command, between_calls)
    options = _parser().parse_args(command.line.split())
    try:
        with world.workstation.entered():
            if options.words[:2] == ["backup", "first"]:  # no command: systemd starts it
                for report in cluster.transport.call_salt(
                    options.words[2], SaltCall("backup.run_requested", {})
                ).values():
                    command.say(report["message"])
                return
            if options.words[0] == "backup":
                command.say(cluster.transport.call_salt(options.words[2], SaltCall("backup.run", {}))["message"])
                return
            if options.words[0] == "import":
                _import(cluster, command, options, world.listed)
                return
            if options.words[0] == "rebuild":
                _rebuild(world, cluster, options)
                return
            if options.words[0] == "export":
                _export(cluster, command.app)
                return
            if options.words[0] == "deploy":
                _deploy(cluster, command, options)
                return
            lock = move.lock if options.words[0] == "move" else Cluster.lock
            with lock(cluster, command.app, TIMEOUT):
                _change_app(cluster, command, options)
    except Failure as error:
        command.error = error
        command.say(f"error: {error}", *getattr(error, "__notes__", ()))
    except power.PowerCut:
        command.error = Failure("the workstation is off")


def _change_app(cluster, command, options):
    app = command.app
    verb, _, argument = (part.strip() for part in " ".join(options.words).partition(app))
    if verb in ("start", "restart"):
        cluster.call(cluster.placement.app_node(app), control.start, app, [], TIMEOUT, verb == "restart")
    else:
        cluster.execute(_prepare(cluster, verb, app, argument, options))


def _prepare(cluster, verb, app, argument, options):
    if verb == "update":
        update = UpdateOptions(TIMEOUT)
        return plan_update(gather_app(cluster, app, read_app_record(cluster, app), update), update)
    if verb == "rollback":
        request = RollbackRequest(TIMEOUT, argument, options.with_data, allow=options.allow)
        return plan_rollback(gather_rollback(cluster, app, request), request)
    if verb == "restore app":
        wanted = restore.AppRestoreOptions(TIMEOUT, options.at, options.node, vars(options)["from"], options.allow)
        return restore.prepare(cluster, app, wanted)
    if verb == "move":
        return move.prepare(cluster, app, options.to, TIMEOUT)
    if verb == "rm":
        return plan_removal(lifecycle._removal_facts(cluster, app, options.volumes), options.volumes, TIMEOUT)
    if verb == "kept restore":
        return kept.prepare_restore(cluster, app, argument, TIMEOUT, options.allow)
    assert verb == "kept rm", f"the search has no command {verb}"
    return kept.prepare_deletion(cluster, app, argument)


def _deploy(cluster, command, options):
    """Run the real command, for a project whose file has the text of its `Compose`."""
    project = _project(command.app, command.compose)
    with power.through(None):
        files.write(str(project.files[0]), repr(command.compose))
        os.makedirs(command.checkout, exist_ok=True)
    session = cluster.session = _session(cluster)
    session.site_file = Path(command.checkout, "site.sls")
    request = DeployRequest(node=options.node, pull=options.pull, timeout=TIMEOUT, allow=tuple(options.allow))
    request = replace(request, no_backup=options.no_backup)
    with _without_ssh(cluster):
        run.deploy(session, project, request)


def _rebuild(world, cluster, options):
    session = _session(cluster)
    choices = dict(choice.split("=") for choice in options.data)
    with _without_ssh(cluster) as patch:
        patch.setattr(rebuild, "SshCluster", lambda _: cluster)
        action = WorldRebuild(world, session, choices, (), options.allow)
        action.check()
        run_phases(session, [*action.teardown_phases(), *action.build_phases()])


def _export(cluster, app):
    @contextlib.contextmanager
    def locked(*_):
        with cluster.lock(app, TIMEOUT):
            yield DeployedApp(cluster, read_app_record(cluster, app), cluster.placement.app_node(app), "")

    with power.through(None):
        shutil.rmtree(EXPORT, ignore_errors=True)
    cluster.session = _session(cluster)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(DeployedApp, "locked", locked)
        patch.setattr(DeployedApp, "connect", lambda _: None)
        patch.setattr(export, "Peer", lambda _, node, *__: SimpleNamespace(node=node, sent=0, amounts=str))
        patch.setattr(export, "_writer", lambda *_: ExportWriter.opened(cluster.transport, EXPORT))
        export.export(
            cluster.session, export.ExportRequest(app, export.Destination(EXPORT), export.ALL, timeout=TIMEOUT)
        )


@contextlib.contextmanager
def _without_ssh(cluster):
    """Let the actions reach the master through a cluster. Yield the MonkeyPatch."""

    @contextlib.contextmanager
    def hold(_session, name, timeout):
        with cluster.lock(name, timeout):
            yield DeploymentLock(name)

    with pytest.MonkeyPatch.context() as patch:
        for module in (deployed_files, facts, listing, stored_sources):
            patch.setattr(module, "connect_master", lambda session: session.master())
        for module in (run, importing):
            patch.setattr(module, "SshCluster", lambda _: cluster)
        patch.setattr(run.lock, "hold", hold)
        patch.setattr(records, "read", lambda *_: cluster.read_records())
        patch.setattr(records, "require_own", lambda *_: None)
        yield patch


def _session(cluster):
    return SimpleNamespace(
        site=_site(),
        site_option="",
        yes=True,
        overwrite=False,
        dry_run=cluster.dry_run,
        say=cluster.say,
        warn=cluster.warn,
        waiting=lambda *_: contextlib.nullcontext(),
        command_log=SimpleNamespace(write=lambda line: None),
        select=lambda: list(NODES),
        node=lambda name, row=None: Connection(cluster.transport, name),
        master=lambda: Connection(cluster.transport, MASTER),
        run=run_on_each,
    )


def _import(cluster, command, options, listed):
    """Run the real command, with stand-ins for SSH, for reading Compose files and proxies, and for the site file."""
    _, host, app = options.words
    session = cluster.session = _session(cluster)
    session.site = session.site.model_copy(update={"apps": listed})
    vars(session).update(site_file=Path("/projects/site.yaml"))
    vars(session).update(require_swarm=lambda: None, confirm=lambda: True)

    old_host = OldHost(host, cluster.call(host, survey.read), is_node=True)
    with _without_ssh(cluster) as patch:
        patch.setattr(importing, "connected", lambda *_: contextlib.nullcontext((cluster, old_host)))
        patch.setattr(fetch, "_load", lambda name, paths, *_: _project(name, command.compose, paths[0].parent))
        patch.setattr(listing, "located", lambda _, project: project)
        patch.setattr(ProxyImport, "settle", lambda _, candidates, *__: (candidates, []))
        patch.setattr(listing, "remember", lambda _, project: listed.update({project.name: None}))
        patch.setattr(sources, "ignore_in_git", lambda *_: None)
        patch.setattr(comparison, "compare", lambda *_: [])  # neither side is real
        request = ImportRequest(host, (app,), options.node, tuple(options.allow), timeout=TIMEOUT)
        importing.import_projects(session, request)


def _project(app, compose, folder=None):
    """Return what `docker compose config` would make of the file."""
    folder = folder or Path(f"/projects/apps/{app}")
    mounts = [{"type": "volume", "source": "db", "target": "/db"}]
    volumes = {"db": {"name": f"{app}_db"}}
    if compose.external:
        volumes["other"] = {"name": compose.external, "external": True}
        mounts.append({"type": "volume", "source": "other", "target": "/external"})
    if compose.has_directory:
        mounts.append({"type": "bind", "source": f"{folder}/data", "target": "/data"})
    for path, use in compose.mounts.items():
        mounts.append({"type": "bind", "source": path, "target": path, "read_only": use == "ro"})
    if "socket" in compose.grants:
        mounts.append({"type": "bind", "source": SOCKET, "target": SOCKET})
    shared = [f"shared:{path}" for path, use in compose.mounts.items() if use == "shared"]
    service = {
        "image": f"{app}:latest",
        "environment": {"VARIABLE": str(compose.variable)},
        "labels": {service_data.LABEL: ",".join(shared)} if shared else {},
        "networks": {"default": None},
        "volumes": mounts,
        "x-ingress": {"name": app, "port": 80, "public": "public" in compose.grants},
    }
    model = {"name": app, "services": {"web": service}, "configs": {}, "secrets": {}}
    model |= {"volumes": volumes, "networks": {"default": {"name": f"{app}_default"}}}
    return Project([folder / "compose.yaml"], model, {}, "", [])


@functools.cache
def _site():
    nodes = {name: {"name": name, "address": address, "roles": ["worker"]} for name, address in ADDRESSES.items()}
    nodes[MASTER]["roles"] = ["master", "manager"]
    return Site.model_validate({"cluster": "home", "nodes": nodes})


def seen_by(world, app, checkout):
    """Return {a path in a checkout: its text} of the record of what it has seen of an app."""
    with world.workstation.entered():
        return {path.relative_to(checkout): path.read_text() for path in Path(checkout).rglob(f"*.{app}.seen")}


def copy_checkout(world, app, source, target):
    """Let a checkout see what another has seen of an app, as `site add --from` would."""
    for path, text in seen_by(world, app, source).items():
        with world.workstation.entered():
            files.write(str(target / path), text)


# -- the commands that change nothing ----------------------------------------------------------------------


def kept_ls(world):
    """Return the entries of `kept ls`."""
    with world.workstation.entered():
        return kept.list_kept(_connect(world, Command("kept ls")))


def backup_list(world):
    """Return {app: its backups}."""
    with world.workstation.entered():
        return backups.list_all(_connect(world, Command("backup list")), APPS)


def describe_backup(app, backup):
    """Return the line with which a restore names its backup."""
    return backups.describe(app, backup)[0]


def history(world, app):
    """Return the entries of `history`."""
    with world.workstation.entered():
        cluster = _connect(world, Command("history"))
        return read_versions(cluster, app) if cluster.read_record(app) else []


def status(world):
    """Return the findings of `status` about the apps."""
    deployed = {}
    for app in world.swarm.supervisors:
        nodes = [node for node in NODES if world.tasks.get((node, app))]
        data = [service_data.Data(service_data.BIND, folder_of(app))]
        deployed[app] = Service(len(nodes), 1, nodes, data=data, pins=[naming.label_of(app)], app_services=["web"])
    facts = {}
    for node, machine in world.nodes.items():
        with machine.entered():
            facts[node] = NodeFacts(deployed=deployed, apps=inspection.states())
    entries = [NodeEntry(node, node, "ready", data=world.swarm.labels.get(node, {})) for node in NODES]
    return list(services.check(ClusterView(_site(), facts, {}, managers={MASTER: facts[MASTER]}, swarm_nodes=entries)))
