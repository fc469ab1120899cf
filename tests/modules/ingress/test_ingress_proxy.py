"""Traefik's proxy to Docker, in the real HAProxy. The engine is a stand-in; the journey has the real one."""

import contextlib
import http.server
import json
import socketserver
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import jinja2
import pytest

from omega.ingress import daemon
from omega.system import local_api, polling

FILES = Path(__file__).parents[3] / "salt/ingress/files"
TIMEOUT = 8  # seconds; less than the proxy's longest wait
LONG_EVENT = b"x" * 100_000  # a socket of HAProxy 2.6 hangs in a line that is longer than its buffer


class Engine(socketserver.ThreadingUnixStreamServer):
    """Serves `services`. A request for events sets `is_watched`, and gets one after `event` is set."""

    daemon_threads = True

    def __init__(self, path):
        super().__init__(str(path), EngineHandler)
        self.services = []
        self.requests = []
        self.is_watched = threading.Event()
        self.event = threading.Event()


class EngineHandler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        engine = self.server
        engine.requests.append(self.path)
        self.send_response(200)
        self.end_headers()
        if self.path.startswith("/events"):
            engine.is_watched.set()
            engine.event.wait()
            with contextlib.suppress(ConnectionError):
                self.wfile.write(LONG_EVENT)
                self.rfile.read()  # the stream stays open
        else:
            self.wfile.write(json.dumps(engine.services).encode())

    def log_message(self, *_):
        pass


@pytest.fixture
def engine(tmp_path):
    with Engine(tmp_path / "engine") as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        yield server
        server.event.set()
        server.shutdown()


@pytest.fixture
def get(engine, tmp_path, monkeypatch):
    """`get(path)`: return the proxy's response."""
    monkeypatch.setattr(daemon, "RESOLVER_DIRECTORY", tmp_path)
    socket = tmp_path / "proxy"
    script = tmp_path / "await-change.lua"
    for name in ("await-change.lua", "docker-proxy.cfg"):
        text = jinja2.Template((FILES / name).read_text()).render(socket=socket, script=script)
        text = text.replace("user haproxy", "").replace("group docker", "")
        text = text.replace("/run/rpiomega-names", str(tmp_path))
        (tmp_path / name).write_text(text.replace("/run/docker.sock", engine.server_address) + "\n")
    with subprocess.Popen(["/usr/sbin/haproxy", "-db", "-f", tmp_path / "docker-proxy.cfg"]) as proxy:
        try:
            polling.until(lambda: local_api.request(str(socket), "GET", "/", TIMEOUT), TIMEOUT, "HAProxy", OSError)
            yield lambda path: local_api.request(str(socket), "GET", path, TIMEOUT)
        finally:
            proxy.kill()


def test_a_poll_of_a_quiet_swarm_waits_for_an_event_and_gets_the_state_after_it(engine, get):
    daemon.mark_updates([{"UpdateStatus": {"State": "updating"}}])
    daemon.mark_updates([{"UpdateStatus": {"State": "completed"}}, {}])
    with ThreadPoolExecutor() as pool:
        poll = pool.submit(get, "/v1.44/services")
        assert engine.is_watched.wait(TIMEOUT)
        query = parse_qs(urlsplit(engine.requests[-1]).query)
        assert "update" in json.loads(query["filters"][0])["event"]
        assert get("/v1.44/tasks").status == 200
        engine.services = [{"ID": "new"}]
        engine.event.set()
        assert poll.result().data == [{"ID": "new"}]


@pytest.mark.parametrize("state", ["updating", "rollback_started"])
def test_no_poll_waits_during_an_update(engine, get, state):
    daemon.mark_updates([{}, {"UpdateStatus": {"State": state}}])
    assert get("/v1.44/services").data == engine.services
    assert not engine.is_watched.is_set()


def test_no_poll_waits_for_an_engine_that_has_stopped(engine, get):
    Path(engine.server_address).unlink()
    assert get("/v1.44/services").status == 503


def test_a_poll_asks_the_engine_only_about_routed_services(engine, get):
    daemon.mark_updates([{"UpdateStatus": {"State": "updating"}}])
    assert get("/v1.44/version").data["ApiVersion"]
    assert get("/v1.44/nodes/abc123").data == {}
    assert engine.requests == []
    get("/v1.44/services")
    [request] = engine.requests
    assert json.loads(parse_qs(urlsplit(request).query)["filters"][0]) == {"label": ["traefik.enable"]}


@pytest.mark.parametrize("path", ["/events", "/v1.44/secrets", "/v1.44/plugins/services"])
def test_traefik_gets_no_other_part_of_the_api(engine, get, path):
    assert get(path).status == 403
    assert engine.requests == []
