"""`rpiomega deploy`, `update`, `history`, `rollback`, `move` and `rm`."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path
from typing import Any

import click

from omega.plans.rollback import RollbackRequest
from omega.plans.update import UpdateOptions
from omega.system import rfc3339
from rpiomega.apps import lifecycle
from rpiomega.apps.deploy import listed, proxy
from rpiomega.apps.deploy.spec import APP, STACK, DeployRequest
from rpiomega.apps.project import compose
from rpiomega.backup import jobs
from rpiomega.commands import options
from rpiomega.output.report import aligned
from rpiomega.remote.session import Session

_no_backup = click.option("--no-backup", is_flag=True, help="Do not save the data first.")
_new_data_path = click.option("--new-data-path", is_flag=True, help="Accept an image that keeps its data elsewhere.")
_retry = click.option("--retry", is_flag=True, help="Also install images that you have rolled back.")


def _check_proxy(_context: click.Context, _parameter: click.Parameter, value: str) -> str:
    if value and not proxy.is_answer(value):
        raise click.BadParameter(f"use an address such as 192.168.1.21, or {proxy.INGRESS}")
    return value


proxy_option = click.option(
    "--proxy",
    default="",
    metavar="ADDRESS|ingress",
    callback=_check_proxy,
    help="Keep your own reverse proxy at its node's address or an unused one, or let the ingress take its routes.",
)


class _DeployCommand(options.SectionedCommand):
    """Accepts --replicate without a mode, also before a file."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        words = [
            f"{word}=auto" if word == "--replicate" and following not in compose.REPLICATE_MODES else word
            for word, following in zip(args, [*args[1:], ""], strict=False)
        ]
        return super().parse_args(ctx, words)


@click.command(cls=_DeployCommand)
@click.argument("files", nargs=-1, type=options.EXISTING_FILE, metavar="[FILE]...")
@click.option(
    "--name",
    "names",
    multiple=True,
    help="The project's name; default: `name` in the file, or the file's directory. Repeatable for listed apps.",
)
@click.option("--env-file", "env_files", multiple=True, type=options.EXISTING_FILE, help="Use instead of .env.")
@click.option("--profile", "profiles", multiple=True, help="Also deploy the services of this profile.")
@click.option("--kind", type=click.Choice([APP, STACK]), help="Default: a stack if the file needs Swarm.")
@click.option("--node", type=options.NODE, help="The node of a new app; default: the one that has its data or devices.")
@click.option(
    "--ingress",
    metavar="NAME[:PORT]",
    help="Serve https://NAME.local, or `none`; default: the app's name, and the port that speaks HTTP. Remembered.",
)
@click.option("--allow", multiple=True, metavar="PERMISSION", help="Allow what --dry-run lists, or `all`; repeatable.")
@click.option(
    "--replicate",
    type=click.Choice(compose.REPLICATE_MODES),
    help="Copy the app to another manager each minute; without a mode: auto, which fails over by itself. Remembered.",
)
@click.option(
    "--address",
    metavar="ADDRESS|off",
    help="Publish the app's ports at this address, unused or another app's, which follows the app. Remembered.",
)
@proxy_option
@click.option(
    "--update",
    type=click.Choice(compose.UPDATE_MODES),
    help="auto: the cluster installs newer images at night, and undoes an update that fails. Remembered.",
)
@click.option("--pull", is_flag=True, help="Use the images that the tags name now, also as the base of builds.")
@click.option("--build", is_flag=True, help="Build each service that has `build`, even if a registry has its `image`.")
@click.option("--with-registry-auth", is_flag=True, help="Pull with root's `docker login` of the manager.")
@click.option("--ignore-missing", is_flag=True, help="Go on without a file or variable that the last deployment had.")
@click.option("--overwrite", is_flag=True, help="Undo a deployment whose files this copy of the site has not seen.")
@_no_backup
@_new_data_path
@_retry
@options.timeout
@options.connection(wait=10)
@options.dry_run
@options.yes
@options.pass_session
def deploy(
    session: Session,
    files: tuple[Path, ...],
    names: tuple[str, ...],
    env_files: tuple[Path, ...],
    profiles: tuple[str, ...],
    overwrite: bool,
    **given: Any,
) -> None:
    """Deploy a Compose project.

    Docker Compose reads the files; default: compose.yaml and compose.override.yaml in the working directory. An app
    runs on one node, under Compose. A file that was written for Swarm becomes a stack. Waits until the services are
    ready and their URLs answer. A version that fails is rolled back; if an app's image has changed, with the data.

    Asks before a project gets more than its own folder and containers, such as a path of the node. --yes does not
    answer that question.

    A project in the site folder gets an entry under `apps` in the site file, with your answers. In the site folder,
    or where there is no Compose file, the command deploys the listed apps that have changed, or those of --name.
    """
    if given["address"] and not compose.is_address(given["address"]):
        raise click.BadParameter("use an address such as 192.168.1.53, or off", param_hint="--address")
    session.overwrite = overwrite
    given["node"] = given["node"] and session.select_one(given["node"])
    request = DeployRequest(**{key: value for key, value in given.items() if value})
    if len(names) < 2:
        listed.deploy(session, listed.ProjectArguments(files, names[0] if names else "", env_files, profiles), request)
    elif files or env_files or profiles:
        raise click.UsageError("FILE, --env-file and --profile are for one project, but --name names several")
    else:
        listed.deploy_several(session, names, request)


@options.command()
@click.argument("names", nargs=-1, metavar="[APP|STACK]...")
@_no_backup
@_new_data_path
@_retry
@options.timeout
@options.connection(wait=10)
@options.dry_run
@options.pass_session
def update(session: Session, names: tuple[str, ...], no_backup: bool, **given: Any) -> None:
    """Update apps and stacks to newer images.

    Pulls the images whose tags have moved, stops the app, saves its data, and starts the new version; default: for all
    apps and stacks. If that version fails, the app returns to its previous image and data. A stack gets a backup of its
    nodes, and returns only to its images. --dry-run only lists what is outdated.
    """
    options = UpdateOptions(with_backup=not no_backup, **given)
    lifecycle.update(session, names, options, lambda nodes: jobs.errors_of_backup(session, nodes))


@options.command()
@click.argument("app")
@options.connection(wait=10)
@options.as_json
@options.pass_session
def history(session: Session, app: str) -> None:
    """List the versions of an app.

    Each deployment, update, rollback and restore has a number, also if it has failed. DATA is the time to which
    `rollback --with-data` would return.
    """
    versions = lifecycle.list_versions(session, app)
    if session.as_json:
        options.print_json([asdict(version) for version in versions])
        return
    rows = [("VERSION", "TIME", "BY", "WHO", "RESULT", "DATA", "IMAGES")]
    for version in versions:
        result = f"{version.outcome}, current" if version.is_current else version.outcome
        data = rfc3339.local(version.data_time) if version.data_time else "-"
        images = ", ".join(sorted(set(version.releases.values())))
        moment = rfc3339.local(version.time)
        rows.append((str(version.number), moment, version.origin, version.author or "-", result, data, images))
    session.say(*aligned(rows))
    if kept := [version for version in versions if version.kept_data]:
        hint = "see `rpiomega help updates checkpoints`"
        session.say(f"what version {kept[-1].number} wrote is kept in {kept[-1].kept_data}: {hint}")


@options.command()
@click.argument("app")
@click.argument("version", default="")
@click.option("--with-data", is_flag=True, help="Also return to that version's data; later writes are set aside.")
@_no_backup
@click.option("--allow", multiple=True, metavar="PERMISSION", help="Give a permission back, or `all`; repeatable.")
@options.timeout
@options.connection(wait=10)
@options.dry_run
@options.yes
@options.pass_session
def rollback(session: Session, app: str, no_backup: bool, **given: Any) -> None:
    """Return an app to an earlier version.

    VERSION is a number from `rpiomega history`, or an image's version such as 1.25.4; default: the previous version.
    The current data is saved first. If the earlier version fails, the current version and data return.

    The images that you roll back are not installed again, unless you add --retry to `update` or `deploy`.
    """
    lifecycle.roll_back(session, app, RollbackRequest(with_backup=not no_backup, **given))


@options.command()
@click.argument("app")
@click.option("--to", "target", required=True, type=options.NODE, help="The target node.")
@options.timeout
@options.connection()
@options.dry_run
@options.yes
@options.pass_session
def move(session: Session, app: str, target: str, timeout: int) -> None:
    """Move an app and its data to another node.

    The data is copied while the app runs; it stops only while the last changes are copied and verified.
    Apps that share a network, a path, a volume or a container with it move too.

    A replicated app whose node is down moves to its standby; the command first shows which writes that loses.
    """
    lifecycle.move(session, app, session.select_one(target), timeout)


@options.command()
@click.argument("name", metavar="APP|STACK")
@click.option("--volumes", is_flag=True, help="Also delete the app's folder, or the stack's volumes.")
@options.timeout
@options.connection(wait=10)
@options.dry_run
@options.yes
@options.pass_session
def rm(session: Session, name: str, volumes: bool, timeout: int) -> None:
    """Remove an app or a stack.

    Without --volumes its data stays on its nodes, where a later deployment under the same name finds it. Paths of the
    node that the file names, such as /mnt/photos, and external volumes are never deleted.
    """
    lifecycle.remove(session, name, timeout, volumes)
