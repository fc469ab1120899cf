"""A power cut in the lab ends within its timeout, whatever the engine and the board's processes do."""

import json
import os
import socketserver
import subprocess
import threading
import time

import docker
import pytest

from rpiomega_lab import engine, pi
from rpiomega_lab.state import Lab


class Engine(socketserver.ThreadingTCPServer):
    """An engine with one container. It answers a kill when the container has ended, as 20.10 does, however late.

    deaf: kills after which the container runs all the same: a reboot has just started it again
    """

    allow_reuse_address = daemon_threads = True

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Answer)
        self.status, self.deaf, self.kills, self.over = "running", 0, 0, threading.Event()


class Answer(socketserver.StreamRequestHandler):
    def handle(self):
        request = self.rfile.readline().decode()
        while self.rfile.readline().strip():
            pass
        site = self.server
        if "/kill" in request:
            site.kills += 1
            if site.kills <= site.deaf:
                site.over.wait(60)
                return
            site.status = "exited"
        alive = site.status in ("running", "restarting")
        state = {"Status": site.status, "Running": alive, "Pid": os.getpid() if alive else 0}
        body = json.dumps({"Id": "c1", "Name": "/board", "State": state}).encode()
        self.wfile.write(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %d\r\n\r\n" % len(body) + body)


@pytest.fixture
def site(monkeypatch):
    monkeypatch.setattr(pi, "REQUEST_TIMEOUT", 0.3)
    with Engine() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        client = docker.DockerClient(f"tcp://127.0.0.1:{server.server_address[1]}", version="1.41", timeout=10)
        server.container = client.containers.get("c1")
        yield server
        server.over.set()
        server.shutdown()


@pytest.mark.parametrize("status", ["running", "restarting"])
def test_a_board_is_off_after_a_power_cut_also_while_it_reboots(site, status):
    site.status = status
    pi.kill(site.container)
    assert (site.status, site.kills) == ("exited", 1)
    pi.kill(site.container)
    assert site.kills == 1


def test_a_kill_that_the_engine_never_answers_is_sent_again(site):
    site.deaf = 2
    began = time.monotonic()
    pi.kill(site.container)
    assert (site.status, site.kills) == ("exited", 3)
    assert time.monotonic() - began < 8


def test_a_power_cut_that_times_out_lists_the_remaining_processes(site, monkeypatch):
    monkeypatch.setattr(pi, "OFF_TIMEOUT", 1, raising=False)
    site.deaf = 1000
    with pytest.raises(engine.LabError, match=rf"board .*\({os.getpid()}\) \w"):
        pi.kill(site.container)


def test_a_login_that_hangs_is_tried_again(monkeypatch):
    tries = []

    def run(command, **options):
        tries.append(command)
        if len(tries) == 1:
            raise subprocess.TimeoutExpired(command, options["timeout"])
        return subprocess.CompletedProcess(command, 0, "", "")

    monkeypatch.setattr(subprocess, "run", run)
    pi.wait_login(Lab("x"), "rpiomega-2")
    assert len(tries) == 2
