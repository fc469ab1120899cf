"""`rpiomega deploy` and `rpiomega rm`."""

from __future__ import annotations

from pathlib import Path

import click

from rpiomega.actions import deploy as action
from rpiomega.apps import compose
from rpiomega.commands import options
from rpiomega.remote.session import Session

_timeout = click.option(
    "--timeout", type=click.IntRange(1), default=300, show_default=True, help="Seconds to wait for the services."
)


@click.command()
@click.argument("files", nargs=-1, type=options.EXISTING_FILE, metavar="[FILE]...")
@click.option("--name", default="", help="The stack's name; default: `name` in the file, or the file's directory.")
@click.option("--env-file", "env_files", multiple=True, type=options.EXISTING_FILE, help="Use instead of .env.")
@click.option("--profile", "profiles", multiple=True, help="Also deploy the services of this profile.")
@click.option("--with-registry-auth", is_flag=True, help="Pull with root's `docker login` of the manager.")
@_timeout
@options.connection(wait=10)
@options.dry_run
@options.pass_session
def deploy(
    session: Session,
    *,
    files: tuple[Path, ...],
    name: str,
    env_files: tuple[Path, ...],
    profiles: tuple[str, ...],
    with_registry_auth: bool,
    timeout: int,
) -> None:
    """Deploy a Compose file as a stack.

    Reads the files as `docker compose` does; default: compose.yaml and compose.override.yaml in the working directory.
    Waits until the services are healthy, and prints their URLs. Otherwise rolls back to the previous version.
    """
    action.deploy(session, compose.load(files, name, env_files, profiles), timeout, with_registry_auth)


@click.command()
@click.argument("stack")
@_timeout
@options.connection(wait=10)
@options.dry_run
@options.yes
@options.pass_session
def rm(session: Session, stack: str, timeout: int) -> None:
    """Remove a stack, and keep its data.

    Removes the stack's services, networks, configs and secrets. Its volumes and bind mounts stay on their nodes, where
    a later deployment under the same name finds them.
    """
    action.remove(session, stack, timeout)
