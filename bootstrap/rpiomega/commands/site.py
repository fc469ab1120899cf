"""`rpiomega site`."""

from __future__ import annotations

from pathlib import Path

import click
from rich.table import Table

from rpiomega.commands import options
from rpiomega.output import terminal
from rpiomega.remote.session import Session
from rpiomega.setup.fetch_site import FetchRequest, fetch_changes, fetch_site
from rpiomega.site import load, pending, selection
from rpiomega.site.selection import RegisteredSites


@click.group(cls=options.SectionedGroup)
def site() -> None:
    """List the registered sites, and choose the current one.

    A site is a folder with a site file, site.sls. A command uses the site of --site or $RPIOMEGA_SITE; otherwise the
    registered site in whose folder it runs; otherwise the current site.
    """


@site.command()
def ls() -> None:
    """List the registered sites. An asterisk marks the current one."""
    registered = RegisteredSites.read()
    table = Table("NAME", "SITE FILE", box=None, pad_edge=False)
    for name, file in registered.sites.items():
        label = f"{name} *" if name == registered.current else name
        location = str(file) if file.exists() else f"{file} (missing)"
        table.add_row(label, location)
    terminal.console().print(table)


@site.command()
@click.argument("name", shell_complete=options.site_names)
def use(name: str) -> None:
    """Make a site the current one."""
    registered = RegisteredSites.read()
    file = registered.file(name)
    registered.current = name
    registered.write()
    click.echo(f"{name} is now the current site: {file}")


@site.command()
@click.argument("path", type=click.Path(path_type=Path), default=".")
@click.option("--name", help="The site's name; default: the name of its cluster.")
@click.option("--from", "source", metavar="[USER@]HOST", help="Fetch the site from this master of a running cluster.")
@click.option("--identity", type=options.EXISTING_FILE, help="With --from: your private SSH key; default: ssh's.")
@click.option("--port", type=click.IntRange(1, 65535), help="With --from: the SSH port.")
@click.option("--force", is_flag=True, help="With --from: replace files that differ from the master's.")
@options.ssh_config
@options.pass_session
def add(
    session: Session,
    path: Path,
    name: str | None,
    source: str | None,
    identity: Path | None,
    port: int | None,
    force: bool,
) -> None:
    """Register an existing site, and make it the current one.

    PATH is the site's folder, such as a clone of your repository, or its site file. Default: the current folder.

    With --from, first fetch the site file with its files and apps, salt/, pillar/ and the nodes' host keys into PATH.
    USER is pi, unless PATH has a site file. See `rpiomega help access admins`.
    """
    if name and not selection.NAME.fullmatch(name):
        raise click.BadParameter("use letters, digits and hyphens", param_hint="--name")
    session.site_file = selection.file_at(path)
    if source:
        name = fetch_site(session, FetchRequest(source, name, identity, port, force))
    elif identity or port or force:
        raise click.UsageError("--identity, --port and --force need --from")
    else:
        cluster = load(session.site_file, files=False).cluster  # a clone lacks the files that git ignores
        name = name or cluster
        selection.register(name, session.site_file, "choose another --name")
    click.echo(f"{name} is now the current site: {session.site_file.absolute()}")


@site.command()
@options.connection(wait=10)
@options.pass_session
def fetch(session: Session) -> None:
    """Take the changes that were made on the master, or sent by another computer.

    Fetches the site file, and the files in salt/ and pillar/, if the master has a version that you have not seen.
    Copies of your files are kept. See `rpiomega help salt changes-on-the-master`.
    """
    if fetch_changes(session):
        session.say(f"next: review the changes, then run `rpiomega apply{session.site_option}`")
    else:
        session.say("the master has no changes that you have not seen")


@site.command()
@click.argument("name", shell_complete=options.site_names)
def rm(name: str) -> None:
    """Unregister a site. Its folder and its cluster stay as they are."""
    registered = RegisteredSites.read()
    file = registered.file(name)
    del registered.sites[name]
    if registered.current == name:
        registered.current = ""
    registered.write()
    pending.forget_token(file)
    pending.forget_alert_url(file)
    click.echo(f"{name} is no longer registered; {file} is unchanged")
