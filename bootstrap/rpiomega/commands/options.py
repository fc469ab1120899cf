"""What the commands share: `--site`, the options of all commands that go to the nodes, and what they make of them."""

from __future__ import annotations

import fnmatch
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import click

from rpiomega import paths
from rpiomega.backup import restore
from rpiomega.errors import NodeError
from rpiomega.remote import report
from rpiomega.remote.bulk import Bulk
from rpiomega.remote.ssh import Pool, Settings
from rpiomega.site import Site, SiteError, load
from rpiomega.site.load import unknown_node

Command = TypeVar("Command", bound=Callable[..., Any])

SITE_FILE = Path("pillar/site.sls")
SITE = click.option(
    "--site",
    "site_file",
    type=click.Path(path_type=Path),
    default=SITE_FILE,
    envvar="RPIOMEGA_SITE",
    show_default=True,
    help="The site file.",
)


class Moment(click.ParamType):  # type: ignore[type-arg]  # older releases of click take no type arguments
    """The time of `--at`: seconds since 1970, of the workstation's zone unless the text names one."""

    name = "time"

    def convert(self, value: str | float, param: click.Parameter | None, ctx: click.Context | None) -> float:
        """Return the time; end the command with exit code 2 if it is none, or in the future."""
        if isinstance(value, float):
            return value
        try:
            return restore.moment(value)
        except ValueError as error:
            self.fail(str(error), param, ctx)


def read_site(path: Path, files: bool = True) -> Site:
    """Return the site, or end the command with every problem of the file and exit code 2. `files`: as of `load`."""
    try:
        return load(path, files)
    except SiteError as error:
        click.echo(error, err=True)
        sys.exit(2)


def site_option(path: Path) -> str:
    """Return ` --site FILE` for a command that is printed, "" if `path` is the default."""
    return "" if path == SITE_FILE else f" --site {path}"


def over_ssh(command: Command) -> Command:
    """Add the arguments and options of all commands that go to the nodes: those that `ready` takes, and `--wait`."""
    return connection(click.argument("nodes", nargs=-1, metavar="[NODE]...")(command))


def connection(command: Command) -> Command:
    """Add the same options without the argument `nodes`, for a command that takes its nodes in another form."""
    jobs = click.option("--jobs", "-j", type=click.IntRange(1), default=16, show_default=True, help="Nodes at once.")
    return jobs(over_master(command))


def over_master(command: Command) -> Command:
    """Add the options of the commands that go to the master alone: those of `over_ssh` without nodes and `--jobs`."""
    command = SITE(command)
    file = click.Path(path_type=Path, exists=True, dir_okay=False)
    command = click.option("--ssh-config", type=file, help="ssh_config to use instead of yours.")(command)
    logs = click.Path(path_type=Path, file_okay=False)
    command = click.option("--log-dir", type=logs, envvar="RPIOMEGA_LOGS", help="Folder of the nodes' logs.")(command)
    seconds = click.FloatRange(0)
    wait = click.option("--wait", type=seconds, default=60, show_default=True, help="Seconds to wait for SSH.")
    return wait(command)


def waits(seconds: float) -> Callable[[Command], Command]:
    """Give `--wait` another default (seconds), for a command in which one dead node must not delay the others."""

    def change(command: Command) -> Command:
        options = command.__click_params__  # type: ignore[attr-defined]  # where click collects them
        next(each for each in options if each.name == "wait").default = seconds
        return command

    return change


def ready(
    site_file: Path, nodes: tuple[str, ...], ssh_config: Path | None, log_dir: Path | None, jobs: int
) -> tuple[Site, Pool, Bulk]:
    """Return the site, its connection pool and a row for each node; end with exit code 2 if an argument is wrong."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)  # ends in order, as Ctrl-C does
    site = read_site(site_file)
    nodes = _chosen(site, nodes)
    wrong = unknown_node(site, nodes)
    if wrong:
        raise click.UsageError(wrong)
    # The master first: the other nodes wait for it, and with few jobs at once it would never begin.
    names = sorted(nodes or site.nodes, key=lambda name: name != site.master.name)
    base = site_file.parent
    users = site.users
    settings = Settings(
        user=users.admin,
        port=users.port,
        identity=(base / Path(users.identity).expanduser()).resolve() if users.identity else None,
        known_hosts=(base / Path(users.known_hosts).expanduser()).resolve() if users.known_hosts else None,
        config=ssh_config,
    )
    folder = log_dir or paths.logs(site.cluster)
    try:
        bulk = Bulk(dict.fromkeys(names), folder, jobs, report.console())
    except OSError as error:
        raise click.UsageError(
            f"logs cannot be written to {folder}: {error.strerror}; name another folder with --log-dir"
        ) from None
    try:
        return site, Pool(settings, lambda text: click.echo(f"warning: {text}", err=True)), bulk
    except NodeError as error:
        raise click.UsageError(f"{error.cause}; {error.hint}") from None


def with_backups(
    site_file: Path, nodes: tuple[str, ...], ssh_config: Path | None, log_dir: Path | None, jobs: int
) -> tuple[Site, Pool, Bulk]:
    """Return what `ready` does; end with exit code 2 if the site has no backups."""
    site, pool, bulk = ready(site_file, nodes, ssh_config, log_dir, jobs)
    if not site.backup.bucket:
        bulk.close()
        pool.close()
        raise click.UsageError(f"{site_file} has no backups: backup.bucket is empty; docs/backup.md shows how to begin")
    return site, pool, bulk


def asking(whom: int | str) -> None:
    """Print on standard error who is asked, or how many nodes: one that is off delays the answer."""
    click.echo(f"asking {whom if isinstance(whom, str) else report.count(whom, 'node')}...", err=True)


def answerable(decided: bool = False, as_json: bool = False) -> None:
    """
    End with exit code 2 if the command has a question and nobody can answer it, as in a timer or a pipe.

    :param decided: --yes or --dry-run is given: nothing is asked
    :param as_json: standard output is for JSON, not for a question
    """
    if not decided and (as_json or not sys.stdin.isatty()):
        raise click.UsageError("nobody can be asked here: give --yes, or --dry-run to see what would be done")


def exit_code(bulk: Bulk, interrupted: bool, error: NodeError | None) -> int:
    """Return 130 if the run was interrupted, 1 if `error` or a node's failure ended it, else 0."""
    if interrupted:
        return 130
    return 1 if error or bulk.failed() else 0


def _chosen(site: Site, nodes: tuple[str, ...]) -> tuple[str, ...]:
    """Return the nodes named; a pattern (``rpiomega-*``) stands for those of the site that match it."""
    found: list[str] = []
    for name in nodes:
        found += [known for known in site.nodes if fnmatch.fnmatchcase(known, name)] or [name]
    return tuple(dict.fromkeys(found))
