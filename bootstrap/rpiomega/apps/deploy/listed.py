"""What `rpiomega deploy` deploys: the project that its arguments name, or the apps that the site file lists."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from omega.apps.records.record_store import AppRecord, DeploymentRecord
from omega.system.errors import Failure
from rpiomega.apps import records
from rpiomega.apps.cluster import SshCluster
from rpiomega.apps.deploy import deployed_files, listing, proxy, run, stored_sources, takeover
from rpiomega.apps.deploy.spec import DeployRequest
from rpiomega.apps.project import compose
from rpiomega.apps.project.compose import Project
from rpiomega.errors import BadInput, Refused
from rpiomega.remote.session import Session
from rpiomega.site import selection
from rpiomega.site.apps import ListedApp


@dataclass(frozen=True)
class ProjectArguments:
    """The arguments of `rpiomega deploy` that choose a project, as for `compose.load`."""

    files: Sequence[Path] = ()
    name: str = ""
    env_files: Sequence[Path] = ()
    profiles: Sequence[str] = ()


def deploy(session: Session, arguments: ProjectArguments, request: DeployRequest) -> None:
    """Deploy what the arguments name; without a file, what the working directory or the site file has.

    :raises Refused: ``not_deployed``: a listed app has failed; for a single project, as `run.deploy`
    :raises BadInput: an option is for a single project
    """
    apps = session.site.apps
    has_project = bool(arguments.files) or compose.has_default_files()
    is_in_site_folder = not arguments.files and Path.cwd() == listing.site_folder(session)
    answers = (request.kind, request.node, request.ingress, request.address, request.replicate, request.update)
    is_for_one = any((*answers, arguments.name, arguments.env_files, arguments.profiles))

    if not apps or (has_project and not is_in_site_folder):
        run.deploy(session, _load(session, arguments), request)
    elif arguments.name in apps:
        entry = _with_options(session, apps[arguments.name], arguments)
        run.deploy(session, listing.load(session, arguments.name, entry), request)
    elif not is_for_one:
        deploy_all(session, request)
    elif has_project:
        run.deploy(session, _load(session, arguments), request)
    else:
        raise BadInput(
            "these options are for one project", f"name its file, or add --name with one of {', '.join(apps)}"
        )


def deploy_several(session: Session, names: Sequence[str], request: DeployRequest) -> None:
    """Deploy some listed apps with the same options, up to the first that fails or that the owner declines.

    :raises BadInput: one is not listed, or they cannot share the address of the request; or as `run.deploy`
    """
    if unknown := [name for name in names if name not in session.site.apps]:
        raise BadInput(f"{session.site_file} does not list {', '.join(unknown)}", "deploy each of these by its file")
    if request.address not in ("", compose.OFF):
        cluster = SshCluster(session)
        deployed = {name: record for name, record in cluster.read_app_records().items() if name in names}
        nodes = {name: cluster.placement.holder(name) or record.node for name, record in deployed.items()}
        versions = [record.version for record in deployed.values()]
        if problem := next(takeover.problems(versions, nodes, request.address), ""):
            raise BadInput(problem, "then run the same command again")
    for name in names:
        project = listing.load(session, name, session.site.apps[name])
        if not run.deploy(session, project, _for_one_of_many(project, request)):
            return


def _for_one_of_many(project: Project, request: DeployRequest) -> DeployRequest:
    """The address of --proxy is meant only for the project that has the proxy."""
    if request.proxy in ("", proxy.INGRESS) or proxy.has_proxy(project):
        return request
    return replace(request, proxy="")


def deploy_all(session: Session, request: DeployRequest) -> None:
    """Deploy the listed apps that have changed, in their order. Raise Refused at the end if any has failed."""
    session.require_swarm()
    recorded = records.read(session)
    failed = []
    for name, entry in session.site.apps.items():
        try:
            if not _deploy_if_changed(session, name, entry, recorded.get(name), request):
                failed.append(name)
        except Failure as error:
            session.warn(f"{name}: {error}", *getattr(error, "__notes__", ()))
            failed.append(name)
    for name in sorted(recorded.keys() - session.site.apps.keys()):
        hint = f"list it with `rpiomega deploy FILE` from the site folder, or remove it with `rpiomega rm {name}`"
        session.say(f"note: {name} is deployed, but not listed; {hint}")
    if failed:
        hint = "correct the errors above, and run the same command again"
        raise Refused("not_deployed", f"not deployed: {', '.join(failed)}", hint)


def _deploy_if_changed(
    session: Session, name: str, entry: ListedApp, record: DeploymentRecord | None, request: DeployRequest
) -> bool:
    """Return False if the owner declines."""
    project = listing.load(session, name, entry)
    if isinstance(record, AppRecord) and entry.node not in (None, record.node) and not record.version.replicate:
        session.say(f"note: {name} stays on {record.node}; to move it: rpiomega move {name} --to {entry.node}")
    is_forced = request.pull or request.build or request.retry
    if record and not is_forced and listing.read_summary(session, name).digest == listing.digest(project, entry):
        session.say(f"{name} is unchanged")
        if not session.dry_run:
            deployed_files.remember(session, name, listing.file_digests(session, project))
        return True
    return run.deploy(session, project, _for_one_of_many(project, request))


def _load(session: Session, arguments: ProjectArguments) -> Project:
    """Read a project. If it is listed, its entry supplies the files and options that the arguments omit."""
    found = arguments.files or compose.default_files(os.environ)
    paths = [_site_path(session, path) for path in found]
    if not all(stored_sources.is_safe(_site_path(session, path)) for path in (*found, *arguments.env_files)):
        return compose.load(arguments.files, arguments.name, arguments.env_files, arguments.profiles)

    apps = session.site.apps
    names = [name for name in apps if os.path.normpath(apps[name].files[0]) == paths[0]]
    names = [name for name in names if arguments.name in ("", name)]
    if len(names) > 1:
        raise BadInput(f"{paths[0]} is listed as {' and '.join(names)}", "choose one with --name")
    if not names:
        return listing.load(session, arguments.name, _with_options(session, ListedApp(files=paths), arguments))

    entry = apps[names[0]]
    if len(arguments.files) < 2:  # without its override, an app may not find its data
        paths = list(dict.fromkeys([*map(os.path.normpath, entry.files), *paths]))
    session.say(f"{names[0]} is listed in {session.site_file}; using {', '.join(paths)}")
    return listing.load(session, names[0], _with_options(session, entry.model_copy(update={"files": paths}), arguments))


def _with_options(session: Session, entry: ListedApp, arguments: ProjectArguments) -> ListedApp:
    env_files = [_site_path(session, path) for path in arguments.env_files]
    if not all(env_files):
        raise BadInput("a listed app needs its env files in the site folder", "move them there; git will ignore them")
    given = {"env_files": env_files, "profiles": list(arguments.profiles)}
    return entry.model_copy(update={key: value for key, value in given.items() if value})


def _site_path(session: Session, path: Path) -> str:
    return selection.relative_path(listing.site_folder(session), path)
