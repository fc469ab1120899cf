"""Serves the page on the workstation's loopback interface, with Flask and Waitress."""

from __future__ import annotations

import logging
import socket
import threading
import time
from collections.abc import Callable

import flask
import waitress.server

from omega.core.errors import Failure
from rpiomega.errors import BadInput, Stopped
from rpiomega.health.dashboard import page, snapshot
from rpiomega.remote.session import Session
from rpiomega.site import instances, load

ADDRESS = "127.0.0.1"
MAX_AGE = 5.0  # seconds for which a page is served again, so that many tabs do not multiply the load on the nodes
HEADERS = {
    # frame-ancestors is valid only in a header, not in the page's own copy of the policy.
    "Content-Security-Policy": f"{page.CONTENT_SECURITY_POLICY}; frame-ancestors 'none'",
    "Cross-Origin-Resource-Policy": "same-origin",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-store",
}


class LivePage:
    """Returns the current page when called. The nodes are queried only on request, by one thread at a time."""

    def __init__(self, session: Session):
        self._session = session
        self._lock = threading.Lock()
        self._html, self._expires = "", 0.0

    def __call__(self) -> str:
        """Return the HTML. Raise SiteError if the site file has become invalid."""
        with self._lock:
            if time.monotonic() >= self._expires:
                self._session.site = instances.located(load(self._session.site_file))  # it may have been edited
                self._html = page.render(snapshot.take(self._session), live=True)
                self._expires = time.monotonic() + MAX_AGE
            return self._html


def create_app(current_page: Callable[[], str]) -> flask.Flask:
    """Return the WSGI application, whose only route is ``GET /``. A Failure of `current_page` becomes status 503."""
    app = flask.Flask(__name__, static_folder=None)
    # Against DNS rebinding: a web site whose name resolves to the loopback address must not read the page.
    app.config["TRUSTED_HOSTS"] = [ADDRESS, "localhost"]

    @app.get("/")
    def index() -> flask.Response:
        try:
            return flask.Response(current_page())
        except Failure as error:
            return flask.Response(error.message, 503, mimetype="text/plain")
        except Stopped:
            return flask.Response("rpiomega dashboard has stopped", 503, mimetype="text/plain")

    @app.after_request
    def add_headers(response: flask.Response) -> flask.Response:
        response.headers.update(HEADERS)
        return response

    return app


def start(app: flask.Flask, port: int) -> str:
    """Serve an application in the background until the program exits; return its URL.

    :param port: 0 for any free port
    :raises BadInput: the port is not available
    """
    try:
        listener = socket.create_server((ADDRESS, port))
    except OSError as error:
        raise BadInput(f"cannot listen on port {port}: {error.strerror}", "choose another with --port") from None
    logging.getLogger("waitress.queue").setLevel(logging.ERROR)  # requests are expected to wait for each other
    server = waitress.server.create_server(app, sockets=[listener])
    threading.Thread(target=server.run, daemon=True).start()
    return f"http://{ADDRESS}:{listener.getsockname()[1]}/"
