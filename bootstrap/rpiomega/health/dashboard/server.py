"""Serves the page with Flask and Waitress: on the workstation's loopback interface, or behind Traefik."""

from __future__ import annotations

import logging
import socket
import threading
import time
from collections.abc import Callable, Collection

import flask
import waitress.server
from werkzeug.exceptions import TooManyRequests
from werkzeug.wrappers import Response

from omega.core.errors import Failure
from rpiomega.errors import BadInput, Stopped
from rpiomega.health.dashboard import page
from rpiomega.health.dashboard.login import Login
from rpiomega.health.dashboard.snapshot import Snapshot

ADDRESS = "127.0.0.1"
MAX_AGE = 5.0  # seconds for which a page is served again, so that many tabs do not multiply the load on the nodes
COOKIE, COOKIE_LIFETIME = "__Host-rpiomega", 365 * 86400
HEADERS = {
    # frame-ancestors is valid only in a header, not in the page's own copy of the policy.
    "Content-Security-Policy": f"{page.CONTENT_SECURITY_POLICY}; frame-ancestors 'none'",
    "Cross-Origin-Resource-Policy": "same-origin",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-store",
}


class LivePage:
    """Returns the current page when called. A snapshot is taken only on request, by one thread at a time."""

    def __init__(self, take: Callable[[], Snapshot]):
        self._take = take
        self._lock = threading.Lock()
        self._html = ""
        self._expires = 0.0

    def __call__(self) -> str:
        """Return the HTML."""
        with self._lock:
            if time.monotonic() >= self._expires:
                self._html = page.render(self._take(), live=True)
                self._expires = time.monotonic() + MAX_AGE
            return self._html


def create_app(
    current_page: Callable[[], str], hosts: Collection[str] = (ADDRESS, "localhost"), login: Login | None = None
) -> flask.Flask:
    """Return the WSGI application. A Failure of `current_page` becomes status 503.

    :param hosts: the names that get the page. Against DNS rebinding: no web site may point its own name here
    :param login: if set, the page needs its password: once in a form, or by HTTP's basic authentication
    """
    app = flask.Flask(__name__, static_folder=None)

    @app.route("/", methods=["GET", "POST"] if login else ["GET"])
    def index() -> Response:
        host = flask.request.host.partition(":")[0].lower()
        if host not in hosts:
            flask.abort(400)
        if login and (response := _authenticate(login, host)):
            return response
        try:
            return flask.Response(current_page())
        except Failure as error:
            return flask.Response(error.message, 503, mimetype="text/plain")
        except Stopped:
            return flask.Response("rpiomega dashboard has stopped", 503, mimetype="text/plain")

    @app.get("/unavailable")
    def unavailable() -> Response:
        """Traefik requests this in place of an app's error, with the app's host name, and sets the status itself."""
        html = page.notice("unavailable", flask.request.host, dashboard=next(iter(hosts)))
        return flask.Response(html, headers={"Retry-After": str(page.RELOAD_INTERVAL)})

    @app.after_request
    def add_headers(response: flask.Response) -> flask.Response:
        response.headers.update(HEADERS)
        return response

    return app


def _authenticate(login: Login, host: str) -> Response | None:
    """Return None if the current request may see the page; otherwise the login form, or the redirect after it."""
    request = flask.request
    is_form = request.method == "POST"
    if not is_form and login.is_session(request.cookies.get(COOKIE, "")):
        return None
    guess = request.form.get("password")
    if not is_form and request.authorization:
        guess = request.authorization.password
    try:
        if not guess or not login.try_password(guess):
            return flask.Response(page.notice("login", host, failed=is_form, wait=0), 401)
    except TooManyRequests as error:
        html = page.notice("login", host, failed=False, wait=error.retry_after)
        return flask.Response(html, 429, error.get_headers())
    if not is_form:
        return None
    response = flask.redirect("/", 303)
    response.set_cookie(COOKIE, login.token, COOKIE_LIFETIME, secure=True, httponly=True, samesite="Lax")
    return response


def start(app: flask.Flask, port: int) -> str:
    """Call `serve` for a port of the loopback interface; return the URL.

    :param port: 0 for any free port
    :raises BadInput: the port is not available
    """
    try:
        listener = socket.create_server((ADDRESS, port))
    except OSError as error:
        raise BadInput(f"cannot listen on port {port}: {error.strerror}", "choose another with --port") from None
    serve(app, listener)
    return f"http://{ADDRESS}:{listener.getsockname()[1]}/"


def serve(app: flask.Flask, listener: socket.socket) -> None:
    """Serve an application in the background until the program exits."""
    logging.getLogger("waitress.queue").setLevel(logging.ERROR)  # requests are expected to wait for each other
    server = waitress.server.create_server(app, sockets=[listener], threads=8, max_request_body_size=4096)
    threading.Thread(target=server.run, daemon=True).start()
