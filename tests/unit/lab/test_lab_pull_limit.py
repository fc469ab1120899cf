"""The stand-in for Docker Hub counts and refuses pulls as the real one does, and passes all else on."""

import contextlib
import http.client
import http.server
import json
import runpy
import threading

import pytest

from rpiomega_lab import image

limit = runpy.run_path(str(image.FILES / "registry_limit.py"))
MANIFESTS = {
    "index": {"manifests": []},
    "image": {"layers": [{"mediaType": "application/vnd.oci.image.layer.v1.tar+gzip"}]},
    "attestation": {"layers": [{"mediaType": "application/vnd.in-toto+json"}]},
}


class Backend(http.server.BaseHTTPRequestHandler):
    def do_HEAD(self):
        self.send_response(200 if self.path.rpartition("/")[2] in MANIFESTS else 404)
        self.send_header("Accepted", str(self.headers["Accept"]))
        self.end_headers()

    def do_GET(self):
        self.do_HEAD()
        self.wfile.write(json.dumps(MANIFESTS.get(self.path.rpartition("/")[2])).encode())

    def do_PUT(self):
        content = self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(201)
        self.send_header("Location", self.headers["Host"])
        self.end_headers()
        self.wfile.write(content)


@pytest.fixture
def hub():
    with (
        http.server.HTTPServer(("127.0.0.1", 0), Backend) as backend,
        limit["Hub"](("127.0.0.1", 0), backend.server_port) as hub,
    ):
        for server in (backend, hub):
            threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield hub
        for server in (backend, hub):
            server.shutdown()


def ask(hub, method, path, body=None, client="127.0.0.1"):
    with contextlib.closing(http.client.HTTPConnection(*hub.server_address, source_address=(client, 0))) as connection:
        connection.request(method, f"/v2/library/app/{path}", body)
        response = connection.getresponse()
        return response.status, response.headers, response.read()


def test_a_pull_counts_once_and_a_look_up_not_at_all(hub):
    for name in (*MANIFESTS, "missing"):
        ask(hub, "GET", f"manifests/{name}")
        ask(hub, "GET", f"blobs/{name}")
    _, headers, _ = ask(hub, "HEAD", "manifests/image")
    assert (headers["ratelimit-limit"], headers["ratelimit-remaining"]) == ("100;w=21600", "99;w=21600")


def test_after_100_pulls_a_client_is_refused_for_six_hours(hub):
    assert {ask(hub, "GET", "manifests/image")[0] for _ in range(100)} == {200}
    status, headers, body = ask(hub, "GET", "manifests/image")
    assert (status, headers["ratelimit-remaining"]) == (429, "0;w=21600")
    assert json.loads(body)["errors"][0]["code"] == "TOOMANYREQUESTS"
    assert ask(hub, "GET", "manifests/image", client="127.0.0.2")[0] == 200
    hub.pulls["127.0.0.1"][0] -= 6 * 3600
    assert [ask(hub, "GET", "manifests/image")[0] for _ in range(2)] == [200, 429]


def test_the_registry_gets_all_accepted_media_types(hub):
    with contextlib.closing(http.client.HTTPConnection(*hub.server_address)) as connection:
        connection.putrequest("HEAD", "/v2/library/app/manifests/index")
        connection.putheader("Accept", "index")
        connection.putheader("Accept", "image")
        connection.endheaders()
        assert connection.getresponse().headers["Accepted"] == "index, image"


def test_an_upload_arrives_whole_and_under_the_address_that_the_client_has_used(hub):
    content = bytes(range(256)) * 10_000
    status, headers, body = ask(hub, "PUT", "blobs/uploads/1", content)
    assert (status, headers["Location"], body) == (201, f"127.0.0.1:{hub.server_address[1]}", content)
