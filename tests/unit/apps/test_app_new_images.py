"""What is known of a new image before it runs: its version, its size, and where it keeps its data."""

import hashlib
import http.server
import json
import threading

import pytest

from omega.apps.images import data_paths, image_space, image_versions, images, remote_image, repository
from omega.apps.images.data_paths import ServiceImage
from omega.apps.images.image_versions import OCI_VERSION
from omega.apps.images.remote_image import RemoteImage
from omega.apps.run import docker_api
from omega.system import containerd, files
from omega.system.errors import Refused

UBUNTU = {"org.opencontainers.image.ref.name": "ubuntu", OCI_VERSION: "24.04"}


@pytest.mark.parametrize(
    ("image", "variables", "labels", "expected"),
    [
        ("nginx", ["NJS_VERSION=0.8.4", "NGINX_VERSION=1.25.5"], None, "1.25.5"),
        ("postgres:17", ["GOSU_VERSION=1.17", "PG_VERSION=17.2-1.pgdg120+1"], {}, "17.2"),
        ("mariadb", ["MARIADB_VERSION=1:11.4.2+maria~ubu2404"], UBUNTU, "11.4.2"),
        ("linuxserver/sonarr", [], {"build_version": "Linuxserver.io version:- 4.0-ls2 Build-date:- 1"}, "4.0-ls2"),
        ("shop", ["NODE_VERSION=22.1.0"], UBUNTU, ""),
        ("shop", [], {**UBUNTU, OCI_VERSION: "v2.1"}, "v2.1"),
        ("ubuntu", [], UBUNTU, "24.04"),
        ("shop:3.1", [], {OCI_VERSION: "v2.8.4"}, "3.1"),
        ("shop:3.1", [], {OCI_VERSION: "3.1.7"}, "3.1.7"),
        ("shop", [], {OCI_VERSION: "main"}, ""),
        ("shop", [], {OCI_VERSION: "1\x1b[2J http://evil"}, ""),
    ],
)
def test_the_version_is_that_of_the_program_and_not_of_its_base(image, variables, labels, expected):
    assert image_versions.of(image, {"Env": variables, "Labels": labels}) == expected


@pytest.mark.parametrize(
    ("old", "new", "moves"),
    [
        ("/pg/data PGDATA=/pg/data; db:/pg/data", "/pg PGDATA=/pg/18; db:/pg/data new:/pg", True),
        ("/pg/data PGDATA=/pg/data; db:/pg/data", "/pg PGDATA=/pg/18; db:/pg", True),
        ("/pg/data PGDATA=/pg/data; db:/pg/data", "/pg PGDATA=/pg/18; db:/pg/data new:/pg PGDATA=/pg/data", False),
        ("/pg PGDATA=/pg/18; db:/pg", "/pg PGDATA=/pg/19; db:/pg", True),
        ("DATA_DIR=/a; db:/a", "DATA_DIR=/b; db:/a", True),
        ("DATA_DIR=/a; db:/a", "DATA_DIR=/b; db:/b", False),
        ("DATA_DIR=/usr/a; db:/a", "DATA_DIR=/usr/b; db:/a", False),
        ("/a; db:/a", "/b; db:/a new:/b", True),
        ("/a; db:/a", "/a/b; db:/a new:/a/b", True),
        ("/a/b; db:/a/b", "/a; db:/a/b new:/a", True),
        ("/a; db:/a", "/b; db:/b", False),
        ("/a; db:/a", "/a/ /cache; db:/a new:/cache", False),
        ("/a; db:/a", "; db:/a", False),
        ("/a; anonymous:/a", ";", True),
    ],
)
def test_a_moved_data_path_is_detected(old, new, moves, monkeypatch):
    def parse(text):
        """The image's volumes and variables; the service's mounts and variables."""
        image, service = (part.split() for part in text.split(";"))
        config = {"Volumes": {word: {} for word in image if "=" not in word}, "Env": image}
        monkeypatch.setattr(docker_api, "image", lambda name: {"Config": config})
        mounts = [dict(zip(("source", "target"), word.split(":"))) for word in service if ":" in word]
        variables = dict(word.split("=") for word in service if "=" in word)
        return ServiceImage({"volumes": mounts, "environment": variables}, images.inspect(["db"], {})["db"])

    assert bool(data_paths.describe_move(parse(old), parse(new))) == moves


def test_a_layer_needs_space_once_and_only_unless_the_node_has_it_on_the_same_base():
    new = [RemoteImage({}, ["base", "lib", top], [1000, 100, 10]) for top in ("web", "worker")]
    local = [["base", "old"], ["other", "lib"]]
    assert image_space.needed(new, local) == 120 * image_space.GROWTH + image_space.RESERVE


@pytest.mark.parametrize(("image_root", "full"), [("", "/docker"), ("/containerd", "/containerd")])
def test_the_space_counts_where_the_engine_keeps_its_images(monkeypatch, image_root, full):
    answers = {"/info": {"DockerRootDir": "/docker"}, "/images/json": []}
    monkeypatch.setattr(image_space, "engine", lambda method, path: answers[path])
    monkeypatch.setattr(containerd, "image_root", lambda info: image_root)
    monkeypatch.setattr(files, "free_bytes", lambda path: 10**9 if path == full else 10**12)
    image_space.require([RemoteImage({}, ["small"], [10**8])])
    with pytest.raises(Refused):
        image_space.require([RemoteImage({}, ["large"], [10**9])])


class TokenRegistry(http.server.BaseHTTPRequestHandler):
    """Like Docker Hub: it needs a token, and redirects to a storage that must not see that token."""

    def do_GET(self):
        authorization = self.headers["Authorization"]
        digest = self.path.rpartition("/")[2]
        if self.path == "/token?scope=pull" and authorization == "Basic secret":
            self.answer(200, {}, b'{"token": "good"}')
        elif self.path.startswith("/storage/") and not authorization:
            self.answer(200, {}, self.server.documents[digest])
        elif self.path.startswith("/v2/team/shop/") and authorization == "Bearer good":
            self.answer(307, {"Location": f"/storage/{digest}"})
        else:
            self.answer(401, {"WWW-Authenticate": f'Bearer realm="http://{self.headers["Host"]}/token",scope="pull"'})

    def answer(self, status, headers, content=b""):
        self.send_response(status)
        for header in headers.items():
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(content)


@pytest.fixture
def server(monkeypatch, tmp_path):
    monkeypatch.setattr(repository, "CACHE", str(tmp_path))
    with http.server.HTTPServer(("127.0.0.1", 0), TokenRegistry) as server:
        server.documents = {}
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


def test_an_image_is_read_for_this_architecture_and_over_http_only_where_the_engine_does(server, monkeypatch):
    def add(document):
        content = json.dumps(document).encode()
        digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
        server.documents[digest] = content
        return digest

    def entry(architecture):
        config = add({"config": {"Env": ["A=1"]}, "rootfs": {"diff_ids": [architecture]}})
        manifest = add({"config": {"digest": config}, "layers": [{"size": 7}]})
        return {"digest": manifest, "platform": {"os": "linux", "architecture": architecture}}

    host = f"127.0.0.1:{server.server_port}"
    image = f"{host}/team/shop@{add({'manifests': [entry('amd64'), entry('arm64')]})}"
    logins = {host: {"auth": "secret"}}
    settings = {}
    monkeypatch.setattr(docker_api, "engine", lambda *_: {"Arch": "arm64", "RegistryConfig": settings})
    assert remote_image.read(image, logins) is None
    settings["InsecureRegistryCIDRs"] = ["127.0.0.0/8"]
    assert remote_image.read(image, logins) == RemoteImage({"Env": ["A=1"]}, ["arm64"], [7])
    assert remote_image.read(image, {}) is None


def test_the_cache_of_manifests_is_limited_and_verified(server, monkeypatch, tmp_path):
    monkeypatch.setattr(repository, "MAX_CACHED", 2)
    place = repository.Repository(f"http://127.0.0.1:{server.server_port}/v2/team/shop", "secret")
    for content in (b"1", b"2", b"3"):
        digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
        server.documents[digest] = content
        (tmp_path / digest).write_text("0")
        assert place.read_manifest(digest) == int(content)
    assert len(list(tmp_path.iterdir())) == 2


@pytest.mark.parametrize(
    ("steps", "expected"),
    [([80, 0, 20, 0, 10], [40, 10, 5]), ([80, 0, 20], [0, 40, 10]), ([], [0, 0, 100]), ([2, 2, 2, 2], [0, 0, 100])],
)
def test_the_size_of_a_local_layer_never_counts_for_a_lower_one(steps, expected):
    assert image_space.estimate_downloads(3, steps, 200) == expected
