"""The options that configure the `Session`, and parameter types that several commands share.

The options store their values in the session in click's context, so a command takes one argument for all of them::

    @options.command()
    @options.connection()
    @options.dry_run
    @options.pass_session
    def example(session: Session) -> None:
"""

from __future__ import annotations

import contextlib
import functools
import json
import resource
import shlex
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import click
from click.shell_completion import CompletionItem

from omega.repository.backup_disk import DiskLocation
from omega.system.errors import Failure
from rpiomega.backup import kit, restore_call
from rpiomega.backup.account import read_key_file
from rpiomega.backup.archive.encrypted import AGE_HEADER, MAX_FILE_SIZE, EncryptedArchive
from rpiomega.commands import compatibility
from rpiomega.errors import BadInput, report_hint
from rpiomega.remote.session import Session
from rpiomega.site import SiteError, selection

Command = TypeVar("Command", bound=Callable[..., Any])
# The commands that one types in quick succession, and that change neither a node's keys nor its address.
PERSISTENT = {"ps", "logs", "exec", "run", "status", "deploy", "restart", "start", "stop", "history", "config", "cp"}


class ConnectionOption(click.Option):
    """An option that says which cluster to reach and how, rather than what to do there."""


class SectionedCommand(click.Command):
    """A command whose --help lists the connection options last, in a section of their own."""

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write each section that has an option."""
        sections: dict[str, list[tuple[str, str]]] = {"Options": [], "Connection options": []}
        for parameter in self.get_params(ctx):
            if isinstance(parameter, click.Option) and (record := parameter.get_help_record(ctx)):
                title = "Connection options" if isinstance(parameter, ConnectionOption) else "Options"
                sections[title].append(record)
        for title, records in sections.items():
            if records:
                with formatter.section(title):
                    formatter.write_dl(records)


class SectionedGroup(click.Group):
    """A group of `SectionedCommand`s."""

    command_class = SectionedCommand

    def resolve_command(
        self, context: click.Context, words: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the subcommand. Raise BadInput with the known ones if there is none, as for `restore APP`."""
        is_unknown = words[0] not in self.commands and not words[0].startswith("-")
        if is_unknown and not context.resilient_parsing:
            known = ", ".join(name for name, command in self.commands.items() if not command.hidden)
            raise BadInput(f"`rpiomega {self.name}` has no command `{words[0]}`", f"choose one of: {known}")
        return super().resolve_command(context, words)


def command(name: str | None = None, **settings: Any) -> Callable[[Callable[..., Any]], click.Command]:
    """Like `click.command`, for a `SectionedCommand`."""
    return click.command(name, cls=SectionedCommand, **settings)


def pass_session(function: Callable[..., None]) -> Callable[..., None]:
    """Pass the session as the command's first argument, and close the session when the command ends."""

    @functools.wraps(function)
    def with_session(**parameters: Any) -> None:
        for number in (signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, signal.default_int_handler)  # stop in order, as after Ctrl-C
        # A core dump would contain the secrets that some commands handle.
        resource.setrlimit(resource.RLIMIT_CORE, (0, resource.getrlimit(resource.RLIMIT_CORE)[1]))
        context = click.get_current_context()
        with context.ensure_object(Session) as session:
            session.command = context.command_path.removeprefix(context.find_root().command_path).strip()
            session.versions = compatibility.versions_for(session.command)
            session.is_persistent = session.command in PERSISTENT
            function(session, **parameters)

    return with_session


def suggests_report(function: Callable[..., None]) -> Callable[..., None]:
    """End a failure's message with how to report a bug, unless the input was invalid. Goes below `pass_session`."""

    @functools.wraps(function)
    def with_hint(session: Session, **parameters: Any) -> None:
        try:
            function(session, **parameters)
        except BadInput, SiteError:
            raise
        except (Failure, OSError) as error:
            error.add_note(f"Is it a bug? {report_hint(session.site_option)}")
            raise

    return with_hint


def _store(context: click.Context, parameter: click.Parameter, value: object) -> None:
    setattr(context.ensure_object(Session), str(parameter.name), value)


def _session_option(*declarations: str, **settings: Any) -> Callable[[Command], Command]:
    return click.option(*declarations, callback=_store, expose_value=False, **settings)


def _connection_option(*declarations: str, **settings: Any) -> Callable[[Command], Command]:
    return _session_option(*declarations, cls=ConnectionOption, **settings)


class _NodeName(click.types.StringParamType):
    name = "node"

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> list[CompletionItem]:
        """Complete the name of a node. Without a valid site, offer nothing."""
        with contextlib.suppress(Failure):
            names = ctx.ensure_object(Session).site.all_nodes
            return [CompletionItem(name) for name in names if name.startswith(incomplete)]
        return []


NODE = _NodeName()
EXISTING_FILE = click.Path(path_type=Path, dir_okay=False, exists=True)


def _select_site(context: click.Context, parameter: click.Parameter, value: str | None) -> None:
    session = context.ensure_object(Session)
    if value is not None:
        session.site_file = selection.named(value)
        session.site_option = f" --site {shlex.quote(value)}"
    elif parameter.name == "site":  # not for `new_site`
        file, note = selection.default()
        session.site_file = file or session.site_file
        session.no_site = not file
        if note and not context.resilient_parsing:
            session.warn(note)


def site_names(_context: click.Context, _parameter: click.Parameter, typed: str) -> list[str]:
    """Complete the name of a registered site."""
    with contextlib.suppress(Failure):
        return [name for name in selection.RegisteredSites.read().sites if name.startswith(typed)]
    return []


def _sites(context: click.Context, parameter: click.Parameter, typed: str) -> list[str] | list[CompletionItem]:
    return site_names(context, parameter, typed) or [CompletionItem(typed, type="file")]


_site_option = functools.partial(
    click.option,
    "--site",
    metavar="SITE",
    envvar="RPIOMEGA_SITE",
    callback=_select_site,
    expose_value=False,
    shell_complete=_sites,
)
site = _site_option(cls=ConnectionOption, help="A site's name, folder or file; default: the current site.")
new_site = _site_option("new_site", help="Write to this folder or file instead, and do not register the site.")
ssh_config = _connection_option("--ssh-config", type=EXISTING_FILE, help="An ssh_config to use instead of yours.")
dry_run = _session_option("--dry-run", is_flag=True, help="Show what would change; change nothing.")
yes = _session_option("--yes", is_flag=True, help="Do not ask for confirmation.")
overwrite = _session_option(
    "--overwrite", is_flag=True, help="Replace changes on the master that you have not fetched; it keeps a copy."
)
as_json = _session_option("--json", "as_json", is_flag=True, help="Print JSON on standard output.")
passphrase_file = click.option(
    "--passphrase-file", type=EXISTING_FILE, help="A file with the master archive's passphrase; default: prompt."
)
timeout = click.option(
    "--timeout", type=click.IntRange(1), default=300, show_default=True, help="Seconds to wait for the services."
)
nodes = click.argument("nodes", nargs=-1, metavar="[NODE]...", type=NODE)


def connection(wait: float = Session.wait) -> Callable[[Command], Command]:
    """Return a decorator that adds --site, --ssh-config, --log-dir, --jobs and --wait.

    :param wait: the default of --wait, in seconds; short where a dead node must not delay the result
    """
    folder = click.Path(path_type=Path, file_okay=False)
    decorators: list[Callable[[Command], Command]] = [
        site,
        ssh_config,
        _connection_option("--log-dir", type=folder, envvar="RPIOMEGA_LOGS", help="The folder for the nodes' logs."),
        _connection_option(
            "--jobs", "-j", type=click.IntRange(1), default=Session.jobs, show_default=True, help="Nodes in parallel."
        ),
        _connection_option(
            "--wait", type=click.FloatRange(0), default=wait, show_default=True, help="Seconds to wait for SSH."
        ),
    ]

    def decorate(function: Command) -> Command:
        for decorator in reversed(decorators):
            function = decorator(function)
        return function

    return decorate


def _admin_key_source(context: click.Context, _parameter: click.Parameter, path: Path | None) -> object:
    try:
        key = read_key_file(path) if path else None
    except Failure as error:
        raise click.BadParameter(error.message) from None

    def admin_key(required: bool = False) -> tuple[str, str] | None:
        if key or not (required or (sys.stdin.isatty() and not context.ensure_object(Session).yes)):
            return key
        click.echo("Enter the account's admin key (Backblaze web console, Application Keys). It is not stored.")
        key_id = click.prompt("key ID") if required else click.prompt("key ID (empty: later)", "", show_default=False)
        return (key_id, click.prompt("key", hide_input=True)) if key_id else None

    return admin_key


# Passes `admin_key`, a function that returns key ID and key from the file or a prompt. Unless its argument `required`
# is set, it returns None without a terminal, with --yes, or after an empty answer.
admin_key = click.option(
    "--admin-key-file",
    "admin_key",
    type=click.Path(path_type=Path, dir_okay=False),
    callback=_admin_key_source,
    help="B2's admin key: a file with `key_id: ...` and `key: ...`, mode 0600; default: prompt. It stays here.",
)


def parse_disk(_context: click.Context, _parameter: click.Parameter, text: str | None) -> DiskLocation | None:
    """Convert the value of an option --disk."""
    try:
        return DiskLocation.parse(text) if text else None
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


disk = click.option(
    "--disk",
    metavar="[ADDRESS:]PATH",
    callback=parse_disk,
    help="Where the backup disk is mounted now: on a board, or on this machine. Default: as in the site file or kit.",
)


def print_json(result: object) -> None:
    """Print the result of a command with --json."""
    click.echo(json.dumps(result, indent=2))


class Moment(click.ParamType):  # type: ignore[type-arg]  # older releases of click take no type arguments
    """A time in the past, in the workstation's time zone unless the text names another."""

    name = "time"

    def convert(self, value: str | float, param: click.Parameter | None, ctx: click.Context | None) -> float:
        """Return the time in seconds since 1970."""
        if isinstance(value, float):
            return value
        try:
            return restore_call.parse_time(value)
        except ValueError as error:
            self.fail(str(error), param, ctx)


class Kit(click.ParamType):  # type: ignore[type-arg]  # as above
    """A recovery kit in a file, or on standard input (`-`)."""

    name = "file|-"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> object:
        """Read and parse the file."""
        try:
            with click.open_file(value, "rb") as stream:
                return self.parse(value, stream.read(MAX_FILE_SIZE))
        except OSError as error:
            self.fail(f"{value}: {error.strerror}", param, ctx)
        except Failure as error:
            self.fail(f"{value}: {error.message}; {error.hint}", param, ctx)

    def parse(self, name: str, data: bytes) -> object:
        """Return the fields of the kit."""
        return kit.parse(data.decode(errors="replace"))


class KitOrArchive(Kit):
    """A recovery kit or a master archive, told apart by the content."""

    def parse(self, name: str, data: bytes) -> object:
        """Return the fields of a kit, or an EncryptedArchive."""
        return EncryptedArchive(name, data) if data.startswith(AGE_HEADER) else super().parse(name, data)


at = click.option("--at", type=Moment(), default=0.0, help="Use the newest backup up to this time: '2026-11-28 14:30'.")
