"""Reads a lost master's files from its backup or from a saved file, and restores the workstation's site file."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

from omega.core.files import replacing
from rpiomega.backup import master, restic_program, site_files
from rpiomega.backup.reading import Reader
from rpiomega.backup.saved import master as saved_master
from rpiomega.backup.saved import passphrase, sealed
from rpiomega.remote import report
from rpiomega.remote.session import Session
from rpiomega.site import Site, load


def read_backup(session: Session, kit: dict[str, Any], at: float) -> tuple[master.Found, Site | None, Reader]:
    """Read the lost master's backup. Restore the site file and the files that it names, if they are missing.

    Call this before the first use of `session.site`.

    :param at: use the newest backup up to this time, in seconds since 1970; 0: the newest
    :return: the backup; the site, None if a dry run leaves the site file missing; the reader of the kit's repositories
    :raises NodeError: there is no such backup, or it belongs to another cluster than the site file
    """
    site = load(session.site_file, files=False) if session.site_file.exists() else None
    if site:
        master.refuse_other(site, kit)
    reader = Reader(kit, restic_program.path(session.say))
    session.say(f"reading the backup with {reader.program}")
    backup = master.find(reader, site.master.name if site else "", at)
    heading = f"{backup.name}: snapshot {backup.row['id'][:8]} of {backup.at}, cluster {backup.cluster}"
    session.say(f"{heading}: {report.count(backup.checked, 'file')} verified against its manifest")
    return backup, _restore_site(session, backup.site, site_files.from_backup(reader, backup), not site), reader


def open_saved(session: Session, file: Path, passphrase_file: Path | None) -> saved_master.Saved:
    """Decrypt a file from `rpiomega save-master`.

    :param passphrase_file: None: prompt, after checking that the file belongs to this cluster
    :raises NodeError: the file is damaged, or belongs to another cluster or master
    """
    data = sealed.read(file)
    head = sealed.head(data, str(file))
    if session.site_file.exists():
        saved_master.refuse_other(load(session.site_file, files=False), head, str(file))
    return saved_master.opened(data, passphrase.given(passphrase_file, new=False), str(file))


def restore_saved_site(session: Session, saved: saved_master.Saved) -> Site | None:
    """Restore a missing site file and the files that it names; return the site as `read_backup` does."""
    return _restore_site(session, saved.site, site_files.saved_copies(saved.files), not session.site_file.exists())


def _restore_site(
    session: Session, text: str, content: Callable[[str, str], bytes | None], missing: bool
) -> Site | None:
    """Write the saved site file `text` if it is `missing` here. `content`: see `site_files.restore`."""
    path = session.site_file
    if not missing:
        own = path.read_text(encoding="utf-8")
        session.say(
            f"{path}: {'same as the saved copy' if own == text else 'differs from the saved copy; using yours'}"
        )
        if not session.dry_run:
            site_files.restore(own, path.parent, content, True, session.say)
        return load(path, files=not session.dry_run)
    if session.dry_run:
        session.say(f"{path}: would be written from the backup, with the files that it names")
        return None
    text = site_files.restore(text, path.parent, content, False, session.say)
    path.parent.mkdir(parents=True, exist_ok=True)
    with replacing(str(path.absolute())) as stream:
        stream.write(text.encode())
    session.say(f"{path}: written from the backup")
    return load(path)
