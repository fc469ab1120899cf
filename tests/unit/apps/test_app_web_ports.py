"""The search for an app's web ports, and the check of its URL, against real sockets."""

import contextlib
import http.server
import os
import socket
import ssl
import subprocess
import threading
from pathlib import Path

import pytest

from omega.apps.model.version import Forward
from omega.apps.run import sockets, urls, web_ports
from omega.system import routes
from omega.system.polling import NotYet

PAGE = "HTTP/1.0 200 OK\r\nContent-Type: text/html"


def redirection(location):
    return f"HTTP/1.0 302 Found\r\nLocation: {location}"


@contextlib.contextmanager
def serving(respond, context=None):
    """Yield the port of a server whose responses have the head `respond(request)`."""

    class Handler(http.server.BaseHTTPRequestHandler):
        timeout = 2  # a TLS handshake has no end of line

        def do_GET(self):
            self.wfile.write(f"{respond(self)}\r\n\r\n".encode())

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        if context:
            server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


def through_ingress(respond):
    with serving(respond) as port:
        return urls.request(f"http://shop.local:{port}", "127.0.0.1")


@pytest.mark.parametrize(
    ("responses", "works"),
    [
        ({"/": "HTTP/1.0 400 Bad Request"}, False),
        ({"/": "HTTP/1.0 421 Misdirected Request"}, False),
        ({"/": redirection("/")}, False),
        ({"/": redirection("/a"), "/a": redirection("/")}, False),
        ({"/": redirection("/login"), "/login": "HTTP/1.0 500 Error"}, False),
        ({"/": redirection("http://localhost:2368/")}, False),
        ({"/": redirection("/é ?a=1"), "/%C3%A9%20?a=1": PAGE}, True),
        ({"/": redirection("http://shop.local:1/")}, False),
        ({"/": redirection("http://login.local:1/")}, True),  # it is not followed
        ({"/": "HTTP/1.0 400 Bad Request\r\nSec-WebSocket-Version: 13"}, True),
        ({"/": "HTTP/1.0 401 Unauthorized"}, True),
    ],
)
def test_a_url_works_if_a_browser_gets_the_app(responses, works):
    assert through_ingress(lambda request: responses[request.path]).works == works


@pytest.mark.parametrize(("scheme", "works"), [("http", True), ("https", False)])
def test_a_redirection_to_an_open_port_of_the_same_name_works_if_that_speaks_its_protocol(scheme, works):
    requests = []
    with serving(requests.append) as port:
        assert through_ingress(lambda _: redirection(f"{scheme}://shop.local:{port}/")).works == works
    assert not requests


def test_the_ports_of_an_app_with_its_own_address_are_tried_there(monkeypatch):
    monkeypatch.setattr(urls, "request", lambda _, address, _own: urls.Answer(True, "no", address != "192.0.2.53"))
    labels = {"traefik.http.routers.a.rule": "Host(`shop.local`)"}
    specs = {"plain": {"Labels": labels}, "own": {"Labels": {**labels, "rpiomega.address": "192.0.2.53"}}}
    assert urls.probe(specs, {}, "192.0.2.9") == {"plain": "https://shop.local: no", "own": ""}


def test_a_redirection_that_sets_a_cookie_is_no_loop():
    def respond(request):
        return PAGE if request.headers["Cookie"] == "a=1" else redirection("/\r\nSet-Cookie: a=1; Path=/")

    assert through_ingress(respond).is_page


def identify(head, context=None):
    with serving(lambda _: head, context) as port:
        found = web_ports.identify(Forward("web", port), "127.0.0.1")
    return found and (found.scheme, found.is_page)


def test_a_port_speaks_http_or_https_or_neither(tmp_path):
    generate = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=x -keyout key -out certificate"
    subprocess.run(generate.split(), cwd=tmp_path, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "certificate", tmp_path / "key")
    assert identify(PAGE, context) == ("https", True)
    assert identify(PAGE) == ("http", True)
    assert identify("HTTP/1.0 400 Bad Request") == ("http", False)
    assert identify("SSH-2.0-OpenSSH") is None
    with pytest.raises(NotYet):
        web_ports.identify(Forward("web", 1), "127.0.0.1")


def test_only_the_containers_own_ports_count_and_none_on_loopback(tmp_path, monkeypatch):
    monkeypatch.setattr(sockets, "PROC", tmp_path)
    process = tmp_path / "7"
    (process / "fd").mkdir(parents=True)
    (process / "net").symlink_to(Path("/proc/self/net"))
    (process / "cgroup").write_text("0::/system.slice/docker-abc123.scope")
    with (
        socket.create_server(("", 0)) as own,
        socket.create_server(("127.0.0.1", 0)) as local,
        socket.create_server(("", 0)),
    ):
        for descriptor in (own.fileno(), local.fileno()):
            (process / f"fd/{descriptor}").symlink_to(os.readlink(f"/proc/self/fd/{descriptor}"))
        assert sockets.listening_ports("abc123") == [own.getsockname()[1]]
        assert sockets.listening_ports("def456") == []


def test_a_web_port_is_recognized_as_compose_the_engine_and_a_survey_write_it():
    assert all(map(routes.is_web_port, (80, 443, "80", "443", "80/tcp", "443/tcp")))
    assert not any(map(routes.is_web_port, (None, "", 8080, "8443/tcp", "443/udp")))
