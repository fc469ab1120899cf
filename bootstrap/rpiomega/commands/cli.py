"""The `rpiomega` command group: the list of subcommands, and the only place that turns errors into exit codes."""

from __future__ import annotations

import errno
import os
import pkgutil
import sys
from collections import UserDict
from collections.abc import Iterator
from typing import Any, NoReturn

import click
from click.shell_completion import CompletionItem

from omega.system.errors import Failure
from rpiomega import version
from rpiomega.commands import other_words
from rpiomega.errors import BadInput, ChecksFailed, NodesFailed, Stopped, UnknownNode, report_hint
from rpiomega.output import report
from rpiomega.remote import titles
from rpiomega.site.errors import SiteError

# Section of --help -> command -> summary. `rpiomega NAME` is the function NAME of `rpiomega.commands.NAME`, unless
# LOCATIONS has another. The summaries repeat the first sentence of each docstring so that --help needs no imports;
# a test compares them.
SECTIONS = {
    "Set up": {
        "init": "Create a site in the current folder.",
        "site": "List the registered sites, and choose the current one.",
        "scan": "List the boards on the local network.",
        "check": "Validate the site file.",
        "up": "Set up new boards: bootstrap, accept and apply.",
        "bootstrap": "Prepare the boards and install Salt.",
        "accept": "Verify the minions' keys and accept them on the master.",
        "roster": "Print a roster for salt-ssh.",
    },
    "Run your apps": {
        "deploy": "Deploy a Compose project.",
        "import": "Bring the Compose projects of a Docker host into the cluster.",
        "update": "Update apps and stacks to newer images.",
        "history": "List the versions of an app.",
        "rollback": "Return an app to an earlier version.",
        "try": "Start a sealed copy of an app from a backup, for an hour.",
        "ps": "List the apps and stacks with their nodes, URLs and data.",
        "logs": "Print the logs of an app or a service.",
        "exec": "Run a command in a container of a service.",
        "run": "Run a one-off container of an app's service, or a scheduled job.",
        "cp": "Copy files and directories to or from an app.",
        "edit": "Edit a file of an app, and offer to restart the app.",
        "config": "Print the Compose file that an app or a stack runs.",
        "restart": "Restart an app or a stack, or some of its services.",
        "stop": "Stop an app or some of its services.",
        "start": "Start a stopped app, or some of its services.",
        "move": "Move an app and its data to another node.",
        "export": "Write an app with its data as a project for plain Compose.",
        "kept": "List, restore and delete the data that updates, restores, moves and failovers have kept.",
        "rm": "Remove an app or a stack.",
        "ssh": "Log in to a node, or run a command on it.",
    },
    "Inspect": {
        "status": "Show nodes, quorums, services and problems.",
        "top": "Show the CPU, memory and disk space that each app and node uses.",
        "dashboard": "Show the cluster in a browser.",
        "doctor": "Diagnose hardware, network and software problems.",
        "verify": "Check that the nodes match the site file.",
        "alerts": "Test the delivery of alerts.",
    },
    "Operate": {
        "apply": "Apply the site file to the cluster.",
        "ca": "Export the CA certificate for https://NAME.local.",
        "certificate": "Get a certificate for your own domain, which all devices trust.",
        "upgrade": "Upgrade the nodes, one at a time.",
        "maintenance": "Drain a node for maintenance, or return it to service.",
        "rebalance": "Spread the tasks of services evenly over the nodes.",
        "backup": "Back up the nodes and the master, and test the backups.",
        "restore": "Restore apps, files, volumes, a node or the cluster from backups.",
        "rebuild": "Recreate the swarm and Consul on the running boards.",
    },
    "Manage nodes": {
        "cloud": "Add AWS and Google Cloud instances as workers, and delete them.",
        "replace": "Replace a dead node with a blank board.",
        "remove": "Remove a node from the cluster.",
        "reset": "Remove rpiomega from a node or from the whole cluster.",
        "shutdown": "Power off the cluster or some of its nodes.",
    },
    "Learn": {
        "help": "Read or search the documentation.",
        "lab": "Run virtual Pis on this machine.",
    },
}
LOCATIONS = {
    "up": "rpiomega.commands.apply:up",
    **{name: f"rpiomega.commands.services:{name}" for name in ("ps", "logs", "run", "restart", "stop", "start", "ssh")},
    "import": "rpiomega.commands.importing:import_projects",
    "try": "rpiomega.commands.trial:try_app",
    "exec": "rpiomega.commands.services:execute",
    **{name: f"rpiomega.commands.deploy:{name}" for name in ("update", "history", "rollback", "move", "rm")},
    **{name: f"rpiomega.commands.files:{name}" for name in ("cp", "edit", "config")},
    "help": "rpiomega.commands.help:show_help",
    "lab": "rpiomega_lab.command:lab",
}


@click.command("lab", context_settings={"ignore_unknown_options": True, "allow_extra_args": True})
def _no_lab() -> None:
    """Run virtual Pis on this machine.

    Works only in a checkout: the installed package does not contain the lab.
    """
    hint = "in a checkout of rpiomega, run `make demo`; then use .venv/bin/rpiomega lab"
    raise Failure("the installed package does not contain the lab", hint)


class LazyCommands(UserDict[str, Any]):
    """The subcommands by name. A subcommand's module is imported when the subcommand is looked up."""

    def __getitem__(self, name: str) -> click.Command:
        if name not in self:
            raise KeyError(name)
        function = name.replace("-", "_")
        try:
            return pkgutil.resolve_name(LOCATIONS.get(name, f"rpiomega.commands.{function}:{function}"))
        except ModuleNotFoundError as error:
            if error.name != "rpiomega_lab":
                raise
            return _no_lab


def exit_code(error: BaseException) -> int:
    """Return the exit code for an error: 130 interrupted, 2 bad input, otherwise 1."""
    if isinstance(error, Stopped):
        return 130
    errors = list(error.errors.values()) if isinstance(error, NodesFailed) else [error]
    return 2 if all(isinstance(each, (BadInput, SiteError)) for each in errors) else 1


def _message(error: BaseException) -> Iterator[str]:
    """Yield the lines that describe an error."""
    if isinstance(error, SiteError):
        yield from error.message.splitlines()
    elif isinstance(error, Stopped):
        if isinstance(error.__cause__, NodesFailed):
            yield from _message(error.__cause__)
        yield "interrupted"
    elif isinstance(error, NodesFailed):
        yield from _node_failures(error)
    elif isinstance(error, OSError):
        full = error.errno == errno.ENOSPC
        hint = "free some space, then run the command again" if full else "check the path and the disk"
        yield from _failure(error.strerror or str(error), hint, str(error.filename or ""))
    elif isinstance(error, Failure) and not isinstance(error, ChecksFailed):
        yield from _failure(error.message, error.hint, error.subject)
    yield from getattr(error, "__notes__", ())


def _node_failures(error: NodesFailed) -> Iterator[str]:
    """Yield each distinct error once, with the nodes that have it."""
    nodes: dict[tuple[str, str, str], list[str]] = {}
    for name, each in error.errors.items():
        nodes.setdefault((each.message, each.hint, titles.STEPS.get(each.step, "")), []).append(name)
    for (cause, hint, title), names in nodes.items():
        yield from _failure(cause, hint, ", ".join(names), title)
        yield f"  log:  {error.log_folder / names[0]}.log"


def _failure(cause: str, hint: str, *context: str) -> Iterator[str]:
    yield ": ".join(filter(None, [*context, cause]))
    if hint:
        yield f"  next: {hint}"


def _exit(error: BaseException) -> NoReturn:
    try:
        sys.stdout.flush()
    except OSError:  # Python would flush again at exit, and print a traceback
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    report.write(sys.stderr, _message(error))
    raise SystemExit(exit_code(error)) from error


def _hint_for_misuse(command: str, error: click.UsageError | UnknownNode) -> str:
    """Return what to type if a command was used like Docker's command of the same name; otherwise ""."""
    if isinstance(error, click.NoSuchOption):
        return other_words.hint_for_option(command, error.option_name)
    is_bad_argument = type(error) is click.BadParameter and isinstance(error.param, click.Argument)
    if is_bad_argument or isinstance(error, UnknownNode):
        return other_words.FOR_APPS.get(command, "")
    return ""


class Commands(click.Group):
    """The group of all commands."""

    def main(self, *arguments: Any, **options: Any) -> Any:
        """Run the command line; print an expected error on standard error, and exit with its code."""
        try:
            return super().main(*arguments, **options)
        except (Failure, Stopped, OSError) as error:
            _exit(error)
        except Exception as error:
            error.add_note(f"This is a bug in rpiomega. {report_hint()}")  # Python prints it after the traceback
            raise

    def invoke(self, context: click.Context) -> Any:
        """Run the subcommand. Raise Stopped for an interrupt, which click would turn into exit code 1."""
        try:
            return super().invoke(context)
        except (KeyboardInterrupt, EOFError, click.Abort) as interrupt:
            stopped = Stopped()
            stopped.__notes__ = getattr(interrupt, "__notes__", [])
            raise stopped from None
        except (click.UsageError, UnknownNode) as error:
            if hint := _hint_for_misuse(context.invoked_subcommand or "", error):
                cause = error.format_message() if isinstance(error, click.UsageError) else error.message
                raise BadInput(cause, hint) from None
            raise

    def resolve_command(
        self, context: click.Context, words: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the subcommand, also by an alias. Raise BadInput with what to type instead of a word from Docker."""
        name = other_words.ALIASES.get(words[0], words[0])
        is_unknown = name not in self.commands and not context.resilient_parsing
        if is_unknown and (hint := other_words.hint_for_command(words, self.commands)):
            raise BadInput(f"rpiomega has no command `{name}`", hint)
        return super().resolve_command(context, [name, *words[1:]])

    def shell_complete(self, context: click.Context, incomplete: str) -> list[CompletionItem]:
        """Complete a command or an option. click's own method would import every command."""
        summaries = [item for section in SECTIONS.values() for item in section.items()]
        names = [CompletionItem(name, help=summary) for name, summary in summaries if name.startswith(incomplete)]
        return names + click.Command.shell_complete(self, context, incomplete)

    def format_commands(self, context: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the commands section by section."""
        for title, summaries in SECTIONS.items():
            with formatter.section(title):
                formatter.write_dl(list(summaries.items()))


def _print_version(context: click.Context, _parameter: click.Parameter, given: bool) -> None:
    if given:
        click.echo(f"rpiomega {version.text()}")
        context.exit()


@click.group(
    cls=Commands,
    commands=LazyCommands({name: None for section in SECTIONS.values() for name in section}),
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.option(
    "--version", is_flag=True, is_eager=True, expose_value=False, callback=_print_version, help="Show the version."
)
def main() -> None:
    """Turn Raspberry Pis into one cluster.

    Exit codes of all commands: 0 success, 1 failed or refused, 2 bad input, 130 interrupted.
    """
