"""`rpiomega ps`, `logs`, `exec`, `run`, `restart`, `start`, `stop` and `ssh`."""

from __future__ import annotations

import contextlib
import os
import sys

import click

from rpiomega.apps import control, lifecycle
from rpiomega.apps import execute as containers
from rpiomega.apps import logs as log_reader
from rpiomega.apps import ps as listing
from rpiomega.commands import options
from rpiomega.errors import BadInput
from rpiomega.remote.session import Session

WAIT = 5  # seconds to wait for SSH


@options.command()
@click.argument("name", required=False, metavar="[APP|STACK|SERVICE]")
@click.option("--all", "-a", "with_system", is_flag=True, help="Also list the cluster's own services: the ingress.")
@options.connection(wait=WAIT)
@options.as_json
@options.pass_session
def ps(session: Session, name: str | None, with_system: bool) -> None:
    """List the apps and stacks with their nodes, URLs and data.

    Exits with 0 even if a service is down; `rpiomega status` checks the cluster.
    """
    rows = listing.read(session, name, with_system)
    if session.as_json:
        options.print_json(rows)
        return
    session.say(*listing.table(rows))


@options.command()
@click.argument("service", metavar="APP|SERVICE")
@click.option("--follow", "-f", is_flag=True, help="Print new lines until Ctrl-C.")
@click.option("--tail", "-n", type=click.IntRange(0), metavar="N", help="Only the last N lines of each container.")
@click.option("--since", metavar="TIME", help="Only lines since a time (2026-11-28T14:30:00Z) or a duration (10m).")
@click.option("--timestamps", "-t", is_flag=True, help="Print the time of each line.")
@click.option("--job", metavar="JOB", help="The output of one of the app's scheduled jobs.")
@options.connection(wait=WAIT)
@options.pass_session
def logs(
    session: Session, service: str, follow: bool, tail: int | None, since: str | None, timestamps: bool, job: str | None
) -> None:
    """Print the logs of an app or a service.

    Both output streams of the containers go to standard output. Control characters other than colours are escaped.
    APP_supervisor is the log of the program that starts an app.
    """
    given = {"tail": tail, "since": since, "timestamps": "true" if timestamps else None}
    arguments = [f"--{option}={value}" for option, value in given.items() if value is not None]
    if job and (since or timestamps):
        raise BadInput("--since and --timestamps are not for a job", "omit them: its log has the time of each run")
    if job:
        reader = log_reader.read_job(session, service, job, tail, follow)
    else:
        reader = log_reader.read(session, service, arguments, follow)
    colours = sys.stdout.isatty()
    with contextlib.closing(reader) as lines:
        try:
            for line in lines:
                sys.stdout.write(log_reader.log_text(line, colours) + "\n")
                sys.stdout.flush()
        except BrokenPipeError:  # as after `| head`; Python would flush again at exit
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


@options.command("exec")
@click.argument("app")
@click.argument("service")
@click.argument("command", nargs=-1, metavar="[-- COMMAND...]")
@click.option("--node", type=options.NODE, help="Use the task on this node; default: preferably one at home.")
@click.option("--user", "-u", metavar="USER[:GROUP]", help="The user in the container.")
@options.connection(wait=WAIT)
@options.pass_session
def execute(
    session: Session, app: str, service: str, command: tuple[str, ...], node: str | None, user: str | None
) -> None:
    """Run a command in a container of a service.

    APP is an app or a stack. The default command is `sh`. It gets a terminal if standard input and output are
    terminals. Exits with the command's exit code.
    """
    node = session.select_one(node) if node else None
    sys.exit(containers.execute(session, app, service, command or ["sh"], node, user, _has_terminal()))


@options.command()
@click.argument("app")
@click.argument("service", metavar="SERVICE|JOB")
@click.argument("command", nargs=-1, metavar="[-- COMMAND...]")
@click.option("--user", "-u", metavar="USER[:GROUP]", help="The user in the container.")
@options.connection(wait=WAIT)
@options.pass_session
def run(session: Session, app: str, service: str, command: tuple[str, ...], user: str | None) -> None:
    """Run a one-off container of an app's service, or a scheduled job.

    The container has the service's image, data and networks, but no published ports, and is removed afterwards. The
    default command is the service's own. Exits with the command's exit code.
    """
    sys.exit(containers.run(session, app, service, command, user, _has_terminal()))


def _control(action: str, done: str, description: str) -> click.Command:
    @options.command(action, help=description)
    @click.argument("app")
    @click.argument("names", nargs=-1, metavar="[SERVICE]...")
    @options.timeout
    @options.connection(wait=WAIT)
    @options.pass_session
    def command(session: Session, app: str, names: tuple[str, ...], timeout: int) -> None:
        control.run(session, action, app, names, timeout)
        session.say(f"{done} {' '.join([app, *names])}")

    return command


restart = _control("restart", "restarted", "Restart an app or a stack, or some of its services.")
stop = _control(
    "stop", "stopped", "Stop an app or some of its services.\n\nThey stay stopped until `start` or `deploy`."
)


@options.command()
@click.argument("app")
@click.argument("names", nargs=-1, metavar="[SERVICE]...")
@click.option("--without-quorum", is_flag=True, help="Run a replicated app on the last manager that is on.")
@options.timeout
@options.connection(wait=WAIT)
@options.dry_run
@options.yes
@options.pass_session
def start(session: Session, app: str, names: tuple[str, ...], without_quorum: bool, timeout: int) -> None:
    """Start a stopped app, or some of its services.

    A job runs again if you name it. --without-quorum first shows which writes the app would lack, and asks.
    """
    if without_quorum and names:
        raise BadInput("--without-quorum starts the whole app", "omit the services")
    if without_quorum:
        lifecycle.start_without_quorum(session, app, timeout)
        return
    if session.dry_run:
        raise BadInput("--dry-run is only for --without-quorum", f"`rpiomega ps {app}` shows what is stopped")
    control.run(session, "start", app, names, timeout)
    session.say(f"started {' '.join([app, *names])}")


@options.command()
@click.argument("node", type=options.NODE)
@click.argument("command", nargs=-1, metavar="[-- COMMAND...]")
@options.connection(wait=WAIT)
@options.pass_session
def ssh(session: Session, node: str, command: tuple[str, ...]) -> None:
    """Log in to a node, or run a command on it.

    As with ssh, the node's shell interprets the command. It gets a terminal if standard input and output are terminals.
    Exits with the command's exit code.
    """
    remote = session.node(session.select_one(node)).remote
    script = " ".join(command) or 'exec "$SHELL" -l'
    # Our connections set LC_ALL=C (`ssh_config.ISOLATION`); the user expects the node's locale.
    sys.exit(remote.attach(f"unset LC_ALL; {script}", terminal=_has_terminal()))


def _has_terminal() -> bool:
    return sys.stdin.isatty() and sys.stdout.isatty()
