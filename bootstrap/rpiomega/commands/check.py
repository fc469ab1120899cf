"""`rpiomega check`."""

from __future__ import annotations

from rpiomega.commands import options
from rpiomega.output import report
from rpiomega.remote.session import Session
from rpiomega.site import checks


@options.command()
@options.site
@options.pass_session
def check(session: Session) -> None:
    """Validate the site file."""
    site = session.site
    for warning in checks.warnings(site):
        session.warn(f"{session.site_file}: note: {warning}")
    nodes = report.count(len(site.all_nodes), "node")
    managers = report.count(len(site.managers), "manager")
    session.say(f"{session.site_file}: cluster {site.cluster}: {nodes}, {managers}, master {site.master.name}")
