"""`rpiomega restore master`: restores a lost master's files to a new board, with the recovery kit alone."""

from __future__ import annotations

from typing import Any

import click

from rpiomega.actions.master_files import read_backup
from rpiomega.backup import master
from rpiomega.commands import options
from rpiomega.node.steps.master_restore import MasterFile, MasterRestore
from rpiomega.remote.report import count
from rpiomega.remote.session import Session

_GROUPS = (master.SECRETS, "/etc/salt/pki/master", "/etc/salt/pki/minion", "/etc/salt", master.PILLAR)


@click.command("master")
@click.option("--kit", type=options.Kit(), required=True, help="The recovery kit (`-`: standard input).")
@click.option("--at", type=options.Moment(), default=0.0, help="The newest snapshot up to then: '2026-11-28 14:30'.")
@click.option("--force", is_flag=True, help="Also replace files that differ; they are moved to a folder in /root.")
@options.connection()
@options.dry_run
@options.pass_session
def restore_master(session: Session, kit: dict[str, Any], at: float, force: bool) -> None:
    """Restore the lost master's secrets, keys and site file to the board that takes its place.

    The board is blank and has the master's address; only the recovery kit is needed. A missing site file is written
    from the backup. Afterwards the other nodes accept the board as their master.
    """
    backup, site, _ = read_backup(session, kit, at)
    if site is None:
        session.say(f"{backup.name}: {_counted([item.path for item in backup.files])}")
        session.say(f"nothing is written: cannot check the board without {session.site_file}")
        return
    write_files(session, backup.files, force)


def write_files(session: Session, files: list[MasterFile], force: bool) -> None:
    """Write a lost master's files to the new master; print what was and was not written, and the next commands."""
    site, dry_run = session.site, session.dry_run
    done = session.master().step(MasterRestore(master.for_site(site, files), force), dry_run)
    name = site.master.name
    if done.kept:
        session.say(f"{name}: {count(len(done.old), 'file')} with other content moved to {done.kept}")
    elif done.other:
        session.say(f"{name}: {count(len(done.other), 'file')} with other content would be moved to /root")
    written = [*done.new, *done.other] if dry_run else done.written
    verb = "would be written" if dry_run else "written"
    session.say(f"{name}: {_counted(written)} {verb}" if written else f"{name}: all is there as it was saved")
    for line in master.elsewhere(site):
        session.say(f"not restored: {line}")
    if dry_run:
        return
    session.say("left to do:")
    for line in master.after(site, session.site_option):
        session.say(f"  {line}")


def _counted(paths: list[str]) -> str:
    """Return paths as numbers: "12 below /etc/rpiomega/secrets, 3 below /etc/salt/pki/master"."""
    numbers: dict[str, int] = {}
    for path in paths:
        place = next((one for one in _GROUPS if path == one or path.startswith(f"{one}/")), path)
        numbers[place] = numbers.get(place, 0) + 1
    return ", ".join(f"{number} below {place}" for place, number in numbers.items())
