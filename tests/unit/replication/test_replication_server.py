"""The replication daemon's threads, and its API over TLS on loopback, with the operations replaced."""

import itertools
import json
import socketserver
import threading
from types import SimpleNamespace

import pytest

from omega.apps.run import replicas
from omega.apps.run.replicas import ReplicationError
from omega.cluster.secrets import pki
from omega.replication import daemon, records
from omega.system import consul_agent


def execute(sender, operation, app, arguments, reader):
    if operation == "receive":
        raise ReplicationError("pool", "full", "grow it")
    if operation == "copy":
        raise OSError("broken card")
    return [sender, app, arguments, b"".join(daemon._blocks(reader)).decode()]


@pytest.fixture
def server(tmp_path, monkeypatch):
    """The daemon of the manager a, on which the test runs too."""
    ca = pki.new_ca("test")
    certificate, key = pki.new_certificate(*ca, "a", ["a"], [])
    (tmp_path / "ca.pem").write_bytes(ca[0])
    (tmp_path / "cert.pem").write_bytes(certificate)
    (tmp_path / "key.pem").write_bytes(key)
    (tmp_path / "settings").write_text(json.dumps({"node": "a", "managers": {"a": "127.0.0.1", "b": "127.0.0.1"}}))
    monkeypatch.setattr(replicas, "CERTIFICATES", str(tmp_path))
    monkeypatch.setattr(replicas, "SETTINGS", str(tmp_path / "settings"))
    with daemon._Server(("127.0.0.1", 0), socketserver.BaseRequestHandler) as server:
        server.daemon = SimpleNamespace(node="a", execute=execute)
        monkeypatch.setattr(replicas, "PORT", server.server_address[1])
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield
        server.shutdown()


def error_of(node, operation, **arguments):
    with pytest.raises(ReplicationError) as raised:
        replicas.call(node, operation, "diary", 30, **arguments)
    return raised.value


def test_a_request_arrives_with_its_sender_and_stream(server):
    assert replicas.call("", "echo", "diary", 30, [b"x", b"y", b""], age=1) == ["a", "diary", {"age": 1}, "xy"]


def test_a_refusal_ends_the_stream_and_names_the_peer(server):
    error = error_of("a", "receive", stream=itertools.repeat(bytes(1000)))
    assert (error.kind, error.message, error.hint) == ("pool", "a: full", "grow it")


def test_an_error_of_the_system_reaches_the_caller(server):
    assert error_of("a", "copy").message == "broken card"


def test_nothing_is_sent_to_a_worker_or_to_a_server_with_another_name(server):
    assert error_of("worker", "receive").kind == "refused"
    assert error_of("b", "receive").kind == "unreachable"


def test_a_stopped_consul_agent_is_an_error_and_not_an_empty_list(short_folder, monkeypatch):
    monkeypatch.setattr(consul_agent, "URL", f"unix://{short_folder}/missing")
    with pytest.raises(ReplicationError):
        records.read("diary")


def test_a_loop_survives_errors_and_logs_a_repeated_one_once(monkeypatch, caplog):
    errors = [OSError("card"), OSError("card"), KeyError("of a newer release"), SystemExit()]
    pauses = []

    def action():
        raise errors.pop(0)

    monkeypatch.setattr(threading.Thread, "start", threading.Thread.run)
    monkeypatch.setattr(daemon, "time", SimpleNamespace(monotonic=itertools.count(10_000).__next__))
    with pytest.raises(SystemExit):
        daemon._repeat("diary", action, 5, SimpleNamespace(wait=pauses.append, clear=lambda: None))
    assert pauses == [4, 4, 4], "the action took one second of each interval"
    assert len(caplog.records) == 2
