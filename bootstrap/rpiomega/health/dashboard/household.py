"""Serves https://CLUSTER.local and the page of an unavailable app, on each manager, behind Traefik.

systemd starts this module for the first connection, as a user without privileges, and it exits when nobody looks.
Usage: household.py FOLDER, which has dashboard.password and dashboard.key
"""

from __future__ import annotations

import socket
import sys
import threading
import time
from pathlib import Path

from omega.board.formula import revisions
from rpiomega.health.dashboard import facts, login, server
from rpiomega.health.site_outline import read_outline

IDLE_TIME = login.GUESS_WINDOW  # seconds; an earlier exit would forget wrong guesses that still count
LISTEN_FD = 3  # sd_listen_fds(3)
CATCHING_UP = (
    "The node that serves this page has missed a change of its password, and is catching up. That needs the master. "
    "If this message stays, run: rpiomega apply"
)
NO_PASSWORD = "The password is empty. Write one to the master's /etc/rpiomega/secrets/dashboard.password, and apply."


class Gate:
    """Closes the page while its password is empty, or the master or a manager has a later one. Thread-safe."""

    def __init__(self, password: str, is_public: bool) -> None:
        self._lacks_password = not (password or is_public)
        self._lock = threading.Lock()
        self._latest = revisions.Applied()  # of all answers; it counts after its node has gone off
        self._expires = 0.0

    def refusal(self) -> str:
        """Return why nobody may get the page, or ""."""
        if self._lacks_password:
            return NO_PASSWORD
        return CATCHING_UP if self._is_revoked() else ""

    def _is_revoked(self) -> bool:
        """Return whether this node's password is outdated, by answers that are at most `server.MAX_AGE` old."""
        with self._lock:
            own = revisions.read()
            if time.monotonic() >= self._expires:
                newest = revisions.newest(revisions.PAGE, [self._latest, *revisions.ask_peers(own)])
                self._latest = self._latest.with_revision(revisions.PAGE, newest)
                self._expires = time.monotonic() + server.MAX_AGE
            return revisions.is_outdated(revisions.PAGE, own, [self._latest])


def main(secrets: Path) -> None:
    """Serve requests until there has been none for IDLE_TIME."""
    password = (secrets / "dashboard.password").read_text(encoding="utf-8").strip()
    session_key = (secrets / "dashboard.key").read_bytes()
    site = read_outline()
    hosts = [f"{site.cluster}.{domain}" for domain in ("local", site.ingress.domain) if domain]
    is_public = site.ingress.dashboard == "public"
    access = None if is_public else login.Login(password, session_key)
    app = server.create_app(server.LivePage(lambda: facts.take(site)), hosts, access, Gate(password, is_public).refusal)
    requested = threading.Event()
    app.teardown_request(lambda _: requested.set())
    server.serve(app, socket.socket(fileno=LISTEN_FD))
    while requested.wait(IDLE_TIME):
        requested.clear()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
