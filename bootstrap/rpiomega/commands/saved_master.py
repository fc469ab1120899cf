"""`rpiomega save-master` and `rpiomega restore-master`: the master in one encrypted file, without a bucket."""

from __future__ import annotations

import time
from pathlib import Path

import click

from omega.core.files import replacing
from rpiomega.actions.master_files import open_saved, restore_saved_site
from rpiomega.backup.saved import master, passphrase, sealed
from rpiomega.commands import options
from rpiomega.commands.restore_master import write_files
from rpiomega.errors import NodeError
from rpiomega.node.steps.master_saved import MasterSaved
from rpiomega.remote.report import count
from rpiomega.remote.session import Session

_FILE = click.Path(path_type=Path, dir_okay=False)
_PASSPHRASE = click.option(
    "--passphrase-file", type=options.EXISTING_FILE, help="A file with the passphrase; default: prompt."
)


@click.command()
@click.argument("file", type=_FILE)
@options.connection()
@_PASSPHRASE
@click.option("--check", is_flag=True, help="Only test that FILE is intact and that the passphrase opens it.")
@options.pass_session
def save_master(session: Session, file: Path, passphrase_file: Path | None, check: bool) -> None:
    """Save the master's secrets and keys to an encrypted file.

    FILE also contains Salt's settings, the site file and the compose files. Keep it, with its passphrase, away from the
    boards. A file of the same master is replaced, even if it had another passphrase; any other file is refused.
    """
    if check:
        session.say(f"{file}: {_described(open_saved(session, file, passphrase_file))}; verified")
        return
    if not file.parent.is_dir():
        raise NodeError(f"{file.parent} is not a folder", "create it, or name another file")
    former = sealed.read(file) if file.exists() else None
    before = None if former is None else sealed.head(former, str(file))
    text = passphrase.given(passphrase_file, new=True)
    node = session.master()
    digest = node.step(MasterSaved(), dry_run=True)
    saved, content = master.collect(node.remote, session.site, time.time())
    if before:
        master.refuse_loss(before, saved, str(file))
    new_passphrase = former is not None and not sealed.opens(former, text)
    _write(file, master.seal(saved, content, text))
    if new_passphrase:  # at once: a later step may fail or be interrupted
        session.say(f"{file} had another passphrase: only the new passphrase opens it now")
    master.opened(sealed.read(file), text, str(file))
    node.step(MasterSaved(saved.at, digest))
    session.say(f"{file}: {_described(saved)}; verified")
    session.say("`rpiomega status` reports when it is stale; to recover the master: rpiomega replace NODE --saved FILE")


@click.command("restore-master")
@click.argument("file", type=options.EXISTING_FILE)
@options.connection()
@options.dry_run
@_PASSPHRASE
@click.option("--force", is_flag=True, help="Also replace files that differ; they are moved to a folder in /root.")
@options.pass_session
def restore_saved(session: Session, file: Path, passphrase_file: Path | None, force: bool) -> None:
    """Restore the master's secrets and keys from a saved file.

    FILE was written by `rpiomega save-master`; the board is blank and has the master's address. `rpiomega replace` does
    this and all later steps; `rpiomega restore master --kit` does the same from a backup. A missing site file is
    written.
    """
    saved = open_saved(session, file, passphrase_file)
    session.say(f"{file}: {_described(saved)}")
    if restore_saved_site(session, saved) is None:
        session.say(f"nothing is written: cannot check the board without {session.site_file}")
        return
    write_files(session, saved.files, force)


def _described(saved: master.Saved) -> str:
    return f"master {saved.name} of cluster {saved.cluster}, {count(len(saved.files), 'file')}, saved {saved.when}"


def _write(file: Path, data: bytes) -> None:
    """Replace a file atomically, with mode 0600: an interrupted run leaves the old one."""
    with replacing(str(file.resolve())) as stream:  # a link stays one
        stream.write(data)
