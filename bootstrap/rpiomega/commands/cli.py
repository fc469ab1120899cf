"""The `rpiomega` command: one file for each subcommand in `commands`; what happens is in the modules they call."""

from __future__ import annotations

import errno
import importlib
import os
import sys
from typing import Any

import click

from rpiomega.commands import version
from rpiomega.commands.accept import accept
from rpiomega.commands.backup import backup
from rpiomega.commands.bootstrap import bootstrap
from rpiomega.commands.check import check
from rpiomega.commands.doctor import doctor
from rpiomega.commands.firstboot import firstboot
from rpiomega.commands.init import init
from rpiomega.commands.maintenance import maintenance
from rpiomega.commands.move_master import move_master
from rpiomega.commands.rebalance import rebalance
from rpiomega.commands.remove import remove
from rpiomega.commands.replace import replace
from rpiomega.commands.reset import reset
from rpiomega.commands.restore import restore
from rpiomega.commands.roster import roster
from rpiomega.commands.saved_master import restore_saved, save_master
from rpiomega.commands.scan import scan
from rpiomega.commands.shutdown import shutdown
from rpiomega.commands.status import status
from rpiomega.commands.upgrade import upgrade
from rpiomega.commands.verify import verify
from rpiomega.commands.volume import volume

# The commands by what an owner wants to do, in the order of `rpiomega --help`.
SECTIONS: dict[str, tuple[click.Command, ...]] = {
    "Set up": (init, scan, firstboot, check, bootstrap, accept, roster),
    "Look": (status, doctor, verify),
    "Keep it going": (upgrade, maintenance, rebalance, volume, backup, restore),
    "Boards come and go": (replace, remove, move_master, reset, shutdown, save_master, restore_saved),
}


def _version(context: click.Context, _parameter: click.Parameter, wanted: bool) -> None:
    if wanted:
        click.echo(f"rpiomega {version.text()}")
        context.exit()


class Commands(click.Group):
    """The group of all commands. An interrupted command ends with exit code 130, also at a prompt."""

    def main(self, *arguments: Any, **options: Any) -> Any:
        """Do what click does; a full disk, behind standard output or elsewhere, is an error of one line as well."""
        try:
            return super().main(*arguments, **options)
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            try:
                sys.stdout.flush()
            except OSError:  # Python would try it again at its end, and complain
                os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            click.echo(f"{error.filename or 'output'}: {error.strerror}; free some space, run it again", err=True)
            sys.exit(1)

    def invoke(self, context: click.Context) -> Any:
        """Run the command that the arguments name."""
        try:
            return super().invoke(context)
        except (KeyboardInterrupt, EOFError, click.Abort):
            click.echo("\ninterrupted", err=True)
            context.exit(130)

    def format_commands(self, context: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the commands section by section, those without a section last."""
        placed = {command.name for commands in SECTIONS.values() for command in commands}
        rest = tuple(command for name, command in self.commands.items() if name not in placed)
        for title, commands in {**SECTIONS, "Try it without a board": rest}.items():
            with formatter.section(title):
                formatter.write_dl([(str(one.name), one.get_short_help_str(120)) for one in commands])


@click.group(cls=Commands, context_settings={"help_option_names": ["-h", "--help"]})
@click.option("--version", is_flag=True, is_eager=True, expose_value=False, callback=_version, help="Show the version.")
def main() -> None:
    """Turn Raspberry Pis into one cluster. Exit codes: 0 done, 1 a node failed, 2 bad input, 130 interrupted."""


def _add_lab() -> None:
    """Add `rpiomega lab` if what it needs is installed; say what is missing otherwise."""
    try:
        lab = importlib.import_module("rpiomega_lab.command").lab
    except ImportError as error:
        missing = error.name or str(error)

        @main.command(name="lab", context_settings={"ignore_unknown_options": True})
        @click.argument("arguments", nargs=-1)
        def missing_lab(arguments: tuple[str, ...]) -> None:
            """Virtual Pis on this machine (not installed)."""
            raise click.ClickException(f"rpiomega lab needs `{missing}`: pip install 'rpiomega[lab]'")

    else:
        main.add_command(lab)


for _command in (command for commands in SECTIONS.values() for command in commands):
    main.add_command(_command)
_add_lab()
