"""The request that tells whether an app answers, against a real socket."""

import contextlib
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from omega.apps.run import urls

HEAD = b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n"


def request(respond):
    """Request a server that calls `respond(connection)`; return the result. Raise the server's error."""

    def serve():
        with server.accept()[0] as connection:
            connection.recv(65536)
            respond(connection)

    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor() as pool:
        served = pool.submit(serve)
        result = urls.request(f"http://127.0.0.1:{server.getsockname()[1]}")
        served.result()
    return result


def test_the_connection_is_not_reset(monkeypatch):
    monkeypatch.setattr(urls, "DRAIN_TIMEOUT", 60)

    def respond(connection):
        connection.sendall(HEAD + bytes(100_000))
        connection.shutdown(socket.SHUT_WR)
        assert connection.recv(1) == b""

    assert request(respond) == urls.Answer(True)


def test_an_endless_response_works():
    def respond(connection):
        connection.sendall(HEAD)
        with contextlib.suppress(ConnectionError):
            while True:
                connection.sendall(b"frame")

    assert request(respond) == urls.Answer(True)


@pytest.mark.parametrize(("status", "works"), [(200, True), (401, True), (404, True), (302, True), (502, False)])
def test_the_owners_proxy_gets_the_name_and_a_login_is_an_answer(status, works):
    received = []

    def serve():
        with server.accept()[0] as connection:
            received.append(connection.recv(65536))
            connection.sendall(f"HTTP/1.1 {status} X\r\nLocation: https://login.invalid/\r\n\r\n".encode())

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=serve, daemon=True).start()
        url = f"http://blog.invalid:{server.getsockname()[1]}"
        assert urls.answer_of(url, "127.0.0.1", is_own_proxy=True).works == works
    assert b"Host: blog.invalid" in received[0]
