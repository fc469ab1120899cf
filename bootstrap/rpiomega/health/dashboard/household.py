"""Serves https://CLUSTER.local and the page of an unavailable app, on each manager, behind Traefik.

systemd starts this module for the first connection, as a user without privileges, and it exits when nobody looks.
Usage: household.py FOLDER, which has dashboard.password and dashboard.key
"""

from __future__ import annotations

import socket
import sys
import threading
from pathlib import Path

from rpiomega.health.dashboard import facts, login, server
from rpiomega.health.site_outline import read_outline

IDLE_TIME = login.GUESS_WINDOW  # seconds; an earlier exit would forget wrong guesses that still count
LISTEN_FD = 3  # sd_listen_fds(3)


def main(secrets: Path) -> None:
    """Serve requests until there has been none for IDLE_TIME."""
    password = (secrets / "dashboard.password").read_text(encoding="utf-8").strip()
    session_key = (secrets / "dashboard.key").read_bytes()
    site = read_outline()
    hosts = [f"{site.cluster}.{domain}" for domain in ("local", site.ingress.domain) if domain]
    is_public = site.ingress.dashboard == "public"
    if not (password or is_public):
        sys.exit("the password is empty: write one to the master's /etc/rpiomega/secrets/dashboard.password, and apply")
    access = None if is_public else login.Login(password, session_key)
    app = server.create_app(server.LivePage(lambda: facts.take(site)), hosts, access)
    requested = threading.Event()
    app.teardown_request(lambda _: requested.set())
    server.serve(app, socket.socket(fileno=LISTEN_FD))
    while requested.wait(IDLE_TIME):
        requested.clear()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
