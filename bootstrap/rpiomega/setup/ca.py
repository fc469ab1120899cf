"""`rpiomega ca`: fetch the certificate of the CA for .local names."""

from __future__ import annotations

from omega.cluster.secrets import pki
from omega.cluster.secrets.local_ca import read_local_ca
from rpiomega.errors import Refused, about_node
from rpiomega.remote.session import Session


def fetch_certificate(session: Session) -> tuple[bytes, str]:
    """Return the CA's certificate as PEM, and its SHA-256 fingerprint.

    The owner's devices will trust the certificate, so the master must not be able to supply one for other names.

    :raises Refused: ``no_ingress``, ``no_ca`` or ``invalid_ca``
    """
    master = session.site.master.name
    if not session.site.ingress.address:
        hint = f"set ingress.address in the site file, then run `rpiomega apply{session.site_option}`"
        raise Refused("no_ingress", "the cluster has no ingress, and therefore no CA", hint)
    with about_node(master):
        text = session.master().query(read_local_ca)
    if not text:
        raise Refused("no_ca", f"{master} has not generated the CA yet", f"rpiomega apply{session.site_option}")
    try:
        return pki.validate_local_ca(text.encode(errors="replace"))
    except ValueError:
        cause = f"{master} sent a certificate that is invalid, or not limited to .local names"
        raise Refused("invalid_ca", cause, "do not trust this CA; see `rpiomega help access a-stolen-board`") from None
