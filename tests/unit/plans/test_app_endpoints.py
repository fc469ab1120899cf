"""Which URLs an app has, and which of them must answer for a version to stay."""

import itertools
import socket
import threading
from dataclasses import replace

import pytest
from simulated_apps import SimulatedCluster, record_of, version_of

from omega.apps.run import url_probe
from omega.apps.run.urls import Answer
from omega.plans import endpoints
from omega.system import job
from omega.system.errors import Refused

ROUTES = ["https://shop.local", "https://shop.example.org"]
PORTS = ["http://192.0.2.1:8080", "https://[::1]:8443", "tcp://192.0.2.1:5432"]


def check(ingress, working):
    version = version_of()
    version.services["web"]["ports"] = [
        {"published": "8080", "target": 80},
        {"published": "8443", "target": 443, "host_ip": "::1"},
        {"published": "5432", "target": 5432},
        {"published": "5353", "target": 5353, "protocol": "udp"},
        {"target": 9000},
    ]
    cluster = SimulatedCluster()
    cluster.site = replace(cluster.site, ingress=ingress, domain="example.org")
    cluster.url_probe_request_all = lambda node, urls, *_: {url: Answer(url in working) for url in urls}
    return endpoints.check_app(cluster, record_of(version))


def test_all_routes_must_answer():
    assert list(check("192.0.2.9", ROUTES).answers) == ROUTES + PORTS
    with pytest.raises(Refused, match=ROUTES[0]):
        check("192.0.2.9", ROUTES[1:] + PORTS)


def test_without_routes_one_port_must_answer():
    assert list(check("", PORTS[:1]).answers) == PORTS
    with pytest.raises(Refused):
        check("", [])


@pytest.mark.parametrize(("ingress", "waits_for_all"), [("192.0.2.9", True), ("", False)])
def test_a_node_waits_for_all_routes_but_only_for_the_first_port(monkeypatch, ingress, waits_for_all):
    remaining = {"http://fast": itertools.count(1, -1), "http://slow": itertools.count(3, -1)}
    monkeypatch.setattr(url_probe.urls, "request", lambda url, *_: Answer(next(remaining[url]) == 0))
    monkeypatch.setattr(job, "sleep", lambda seconds: None)
    answers = url_probe.request_all(list(remaining), ingress, 5)
    assert answers == {"http://fast": Answer(True), "http://slow": Answer(waits_for_all)}


def test_a_closed_port_does_not_answer():
    answers = url_probe.request_all(["http://127.0.0.1:1", "tcp://127.0.0.1:1"], "", 0)
    assert not any(answer.ok for answer in answers.values())


def test_a_route_needs_more_than_an_open_port(monkeypatch):
    def reset(url, *_):
        raise ConnectionResetError

    monkeypatch.setattr(url_probe.urls, "request", reset)
    monkeypatch.setattr(url_probe, "GREETING_TIMEOUT", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as server:
        url = f"http://127.0.0.1:{server.getsockname()[1]}"
        assert url_probe.request_all([url], "", 0)[url] == Answer(True, url_probe.NOT_HTTP)
        assert not url_probe.request_all([url], "127.0.0.1", 0)[url].ok


def test_a_proxy_that_closes_the_connection_is_no_answer(monkeypatch):
    monkeypatch.setattr(url_probe, "GREETING_TIMEOUT", 30)
    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=lambda: server.accept()[0].close(), daemon=True).start()
        url = f"tcp://127.0.0.1:{server.getsockname()[1]}"
        assert not url_probe.request_all([url], "", 0)[url].ok
