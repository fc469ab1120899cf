"""Serves the page with Flask and Waitress: on the workstation's loopback interface, or behind Traefik."""

from __future__ import annotations

import functools
import json
import logging
import socket
import threading
import time
from collections.abc import Callable, Collection
from urllib.parse import urlsplit

import flask
import waitress.server
from werkzeug.exceptions import TooManyRequests
from werkzeug.wrappers import Response

from omega.apps.run import replicas
from omega.system import files, layout
from omega.system.errors import Failure
from rpiomega.errors import BadInput, Stopped
from rpiomega.health.dashboard import apps, icon_search, page
from rpiomega.health.dashboard.icon_cache import IconCache
from rpiomega.health.dashboard.login import Login
from rpiomega.health.dashboard.snapshot import DashboardSnapshot

ADDRESS = "127.0.0.1"
MAX_AGE = 5.0  # seconds for which a snapshot is used again, so that many tabs do not multiply the load on the nodes
COOKIE, COOKIE_LIFETIME = "__Host-rpiomega", 365 * 86400
HEADERS = {
    # frame-ancestors is valid only in a header, not in the page's own copy of the policy.
    "Content-Security-Policy": f"{page.CONTENT_SECURITY_POLICY}; frame-ancestors 'none'",
    "Cross-Origin-Resource-Policy": "same-origin",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-store",
}


class LivePage:
    """The current page and its icons. A snapshot is taken only on request, by one thread at a time."""

    def __init__(self, take: Callable[[], DashboardSnapshot]):
        self._take = take
        self._lock = threading.Lock()
        self._snapshot: DashboardSnapshot | None = None
        self._expires = 0.0
        self._icons = IconCache()

    def html(self, host: str) -> str:
        """Return the page for a browser that has requested it under a host name."""
        with self._lock:
            if not self._snapshot or time.monotonic() >= self._expires:
                self._snapshot = self._take()
                self._expires = time.monotonic() + MAX_AGE
            return page.render(self._snapshot, live=True, host=host)

    def icon(self, host: str) -> str | None:
        """Return the icon of the app with a host name as a data URL, at once; None while it is being searched for.

        :return: "" if it has none, or if the last page had no such app that was up
        """
        if not self._snapshot:
            return ""
        cluster = self._snapshot.cluster
        searches = []
        for tile in apps.tiles(cluster):
            addresses = dict.fromkeys(tile.urls, cluster.site.ingress.address) | tile.proxied
            url = min((url for url in addresses if urlsplit(url).netloc == host), default="")
            if url and addresses[url] and tile.is_up:
                own_urls = [other for other, address in addresses.items() if address == addresses[url]]
                searches.append(functools.partial(icon_search.find, url, own_urls, addresses[url]))
        # Apps in the subfolders of one name would all get the icon of the first.
        return self._icons.get(host, searches[0]) if len(searches) == 1 else ""


def create_app(
    live_page: LivePage,
    hosts: Collection[str] = (ADDRESS, "localhost"),
    login: Login | None = None,
    refusal: Callable[[], str] = str,
) -> flask.Flask:
    """Return the WSGI application. A Failure of `live_page` becomes status 503.

    :param hosts: the names that get the page. Against DNS rebinding: no web site may point its own name here
    :param login: if set, the page needs its password: once in a form, or by HTTP's basic authentication
    :param refusal: returns why nobody may get the page now, or ""
    """
    app = flask.Flask(__name__, static_folder=None)

    @app.before_request
    def check_access() -> Response | None:
        if flask.request.endpoint == "unavailable":
            return None
        if _host() not in hosts:
            flask.abort(400)
        # Browsers request these two without cookies.
        if flask.request.endpoint in ("manifest", "logo"):
            return None
        if cause := refusal():
            return flask.Response(cause, 503, {"Refresh": str(page.RELOAD_INTERVAL)}, mimetype="text/plain")
        if not login:
            return None
        return _authenticate(login, _host())

    @app.route("/", methods=["GET", "POST"] if login else ["GET"])
    def index() -> Response:
        try:
            return flask.Response(live_page.html(_host()))
        except Failure as error:
            return flask.Response(error.message, 503, mimetype="text/plain")
        except Stopped:
            return flask.Response("rpiomega dashboard has stopped", 503, mimetype="text/plain")

    @app.get("/icons/<host>")
    def icon(host: str) -> Response:
        """The icon is sent as text, so that nothing from an app can become a document of this origin."""
        data_url = live_page.icon(host)
        return flask.Response(data_url, 202 if data_url is None else 200, mimetype="text/plain")

    @app.get("/manifest.json")
    def manifest() -> Response:
        name = "rpiomega" if ADDRESS in hosts else _host().partition(".")[0].capitalize()
        return flask.jsonify(page.manifest(name))

    @app.get("/logo-<int:size>.png")
    def logo(size: int) -> Response:
        return flask.send_from_directory("templates", f"logo-{size}.png")

    @app.get("/unavailable")
    def unavailable() -> Response:
        """Traefik requests this in place of an app's error, with the app's host name, and sets the status itself."""
        forecast = outage_forecast(_host())
        html = page.notice("unavailable", flask.request.host, dashboard=next(iter(hosts)), forecast=forecast)
        return flask.Response(html, headers={"Retry-After": str(page.RELOAD_INTERVAL)})

    @app.after_request
    def add_headers(response: flask.Response) -> flask.Response:
        response.headers.update(HEADERS)
        return response

    return app


def outage_forecast(host: str) -> str:
    """Return `ReplicaState.forecast` of the app with a host name; "" if there is no such replicated app.

    It reads only this manager's files, so it waits for no election.
    """
    try:
        apps = json.loads(files.read(layout.APPS_BY_HOST) or "{}")
        pool = replicas.read_status_file()
    except (OSError, ValueError):
        return ""
    return pool.apps.get(apps.get(host), replicas.ReplicaState()).forecast


def _host() -> str:
    return flask.request.host.partition(":")[0].lower()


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
