"""Pulls through the Engine API, against a server that replays an engine's messages."""

import json
import socketserver
import threading
from http.server import BaseHTTPRequestHandler
from urllib.parse import parse_qs, urlsplit

import pytest

from omega.apps.images import image_pull
from omega.system import dockerd, job

DOWNLOAD = [
    {"status": "Pulling from library/notes", "id": "latest"},
    {"status": "Already exists", "id": "a"},
    {"status": "Pulling fs layer", "id": "b"},
    {"status": "Pulling fs layer", "id": "c"},
    {"status": "Downloading", "id": "b", "progressDetail": {"current": 1_000_000, "total": 3_000_000}},
    {"status": "Downloading", "id": "c", "progressDetail": {"current": 2_000_000, "total": 9_000_000}},
    {"status": "Download complete", "id": "b"},
    {"status": "Extracting", "id": "b", "progressDetail": {"current": 1, "units": "s"}},
    {"status": "Pull complete", "id": "b"},
]


class Engine(BaseHTTPRequestHandler):
    def do_POST(self):
        self.server.path = self.path
        self.wfile.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        for message in self.server.messages:
            line = f"{json.dumps(message)}\r\n"
            self.wfile.write(f"{len(line):x}\r\n{line}\r\n".encode())
        self.rfile.read()
        self.server.disconnected.set()


@pytest.fixture
def engine(tmp_path, monkeypatch):
    """An engine that sends its `messages`, and then stalls."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(dockerd, "SOCKET", "docker.sock")
    with socketserver.UnixStreamServer(dockerd.SOCKET, Engine) as server:
        server.messages = DOWNLOAD
        server.disconnected = threading.Event()
        threading.Thread(target=server.handle_request, daemon=True).start()
        yield server


def test_progress_adds_up_the_layers_that_are_missing(engine, monkeypatch):
    monkeypatch.setattr(image_pull, "REPORT_INTERVAL", 0)
    lines = []
    engine.messages = [*DOWNLOAD, {"errorDetail": {"message": "the end"}}]
    with job.called_by(job.Caller(lambda event: lines.append(event["text"]))):
        assert image_pull.pull("notes") == "the end"
    assert "5.0 MB" in lines[-1]
    assert "1 of 2" in lines[-1]


@pytest.mark.parametrize(("suffix", "tag"), [("", "latest"), (":2", "2"), (":2@sha256:ab", "sha256:ab")])
def test_one_tag_is_pulled_and_an_error_after_status_200_is_returned(engine, suffix, tag):
    engine.messages = [*DOWNLOAD, {"errorDetail": {"message": "no space left on device"}}]
    assert image_pull.pull(f"hub:5000/notes{suffix}") == "no space left on device"
    assert parse_qs(urlsplit(engine.path).query) == {"fromImage": ["hub:5000/notes"], "tag": [tag]}


def test_a_stalled_pull_can_be_cancelled(engine):
    def cancel(seconds):
        raise SystemExit

    with pytest.raises(SystemExit):
        image_pull.pull("notes", sleep=cancel)
    assert engine.disconnected.wait(30)
