"""`rpiomega backup init --disk`: makes a mounted disk a target of the backups."""

from __future__ import annotations

import time

from omega.core.backup_disk import DiskLocation
from rpiomega.actions import states
from rpiomega.actions.apply import Apply
from rpiomega.backup import site_files
from rpiomega.backup.discovery import list_disk
from rpiomega.errors import BadInput
from rpiomega.remote.phases import Phase, run_phases
from rpiomega.remote.session import Session
from rpiomega.site import SiteError
from rpiomega.site.load import parse


def set_up(session: Session, location: DiskLocation) -> bool:
    """Write the disk to the site file, and apply that. Return False after a dry run.

    :param location: its host is a node's name; by default the site's ``backup.node``, or the master
    :raises BadInput: the site file would be invalid
    :raises NodeError: the disk is not mounted; the site file is then unchanged
    :raises ChecksFailed: a state has failed
    """
    node = location.host or session.site.backup.node or session.site.master.name
    text = site_files.with_disk(session.site_file.read_text(encoding="utf-8"), node, location.path)
    try:
        session.site = session.site.model_copy(update={"backup": parse(text, session.site_file).backup})
    except SiteError as error:
        raise BadInput(f"--disk: {error.problems[0].message}", error.problems[0].hint) from None
    apply = Apply(session, session.select_backed_up())
    check, send, _highstate = apply.phases()

    def apply_states() -> None:
        started = time.monotonic()
        apply.apply()
        states.print_result(session, apply.results, started)

    phases = [
        Phase(f"Check that {location.path} is mounted on {node}", lambda: list_disk(session), read_only=True),
        check,
        Phase(
            f"Write the disk to {session.site_file}",
            lambda: site_files.set_disk(session.site_file, node, location.path),
        ),
        send,
        Phase("Start the disk's server, and create the repositories", apply_states),
    ]
    return run_phases(session, phases)
