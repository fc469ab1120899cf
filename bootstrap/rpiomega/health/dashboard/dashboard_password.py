"""`rpiomega dashboard --password`."""

from __future__ import annotations

from omega.system import layout
from rpiomega.errors import BadInput, Refused
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import shell


def read(session: Session) -> str:
    """Return the password of the cluster's page, from the master.

    :raises BadInput: the site has no ingress, or a public page
    :raises Refused: ``not_applied``
    """
    ingress = session.site.ingress
    if not ingress.address or ingress.dashboard == "public":
        cause = "the page has no password" if ingress.address else "the page needs ingress.address"
        raise BadInput(f"{session.site_file}: {cause}", "see `rpiomega help dashboard`")
    remote = session.master().remote
    result = remote.run(remote.as_root(shell("cat", f"{layout.SECRETS}/{layout.DASHBOARD_PASSWORD}")))
    if result.returncode:
        raise Refused("not_applied", "the cluster has no page yet", "rpiomega apply")
    return result.stdout.decode(errors="replace").strip()
