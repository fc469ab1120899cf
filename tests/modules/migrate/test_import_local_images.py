"""An image that no registry has comes from the old host by its ID, and stays the app's until the owner replaces it."""

import json
import os
import uuid
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import parse_qs, urlsplit

import app_site
import pytest
import tiny_registry
import yaml

from omega.apps.images import built_registry
from omega.apps.model import built_images

pytestmark = pytest.mark.cluster


class BuiltRegistry(tiny_registry._Handler):
    """A stand-in for the master's registry. It also accepts pushes, and has neither TLS nor passwords."""

    def do_POST(self):
        self._accept(202, Location=f"{urlsplit(self.path).path}{uuid.uuid4()}")

    def do_PATCH(self):
        content = self.server.contents[self.path] = self._body()
        self._accept(202, Location=self.path, Range=f"0-{len(content) - 1}")

    def do_PUT(self):
        url = urlsplit(self.path)
        content = self.server.contents.pop(url.path, b"") + self._body()
        digest = tiny_registry._digest(content)
        assert parse_qs(url.query).get("digest", [digest]) == [digest]
        self.server.contents[digest] = content
        self._accept(201, **{"Docker-Content-Digest": digest})

    def _body(self):
        if self.headers["Transfer-Encoding"] != "chunked":
            return self.rfile.read(int(self.headers["Content-Length"] or 0))
        content = b""
        while size := int(self.rfile.readline(), 16):
            content += self.rfile.read(size + 2)[:size]
        self.rfile.readline()
        return content

    def _accept(self, status, **headers):
        self.send_response(status)
        for key, value in {**headers, "Content-Length": "0"}.items():
            self.send_header(key, value)
        self.end_headers()


def listen_on(host, port):
    """Return a registry on a node's address. The calling thread stays in that node's network namespace."""
    with open(f"/proc/{host.daemon.keeper.pid}/ns/net") as namespace:
        os.setns(namespace, os.CLONE_NEWNET)
    return tiny_registry.Registry(host.daemon.address, "", port, BuiltRegistry)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with app_site.running(["pi1", "pi2"], tmp_path_factory.mktemp("workstation"), strangers=["old"]) as site:
        with ThreadPoolExecutor(1) as thread:
            pull, push = thread.map(listen_on, [site.master] * 2, built_images.PORTS.values())
        site.pushed = pull.contents = push.contents
        site.master.run(f"mkdir -p {built_images.STORAGE}; touch {built_registry.READY}")  # in place of the states
        site.registry.publish("base")
        yield site
        pull.close()
        push.close()


def start_original(site, host, name, **images):
    """Run a service for each {service: its keys} on a local image, and then give each tag to another image."""
    common = {"command": ["/bin/sleep", "600"], "stop_signal": "SIGKILL", "restart": "always"}
    services = {service: common | keys for service, keys in images.items()}
    tags = [keys.get("image", f"{name}-{service}") for service, keys in images.items()]

    def build(release):
        for tag in tags:
            host.run(f"docker commit --change 'ENV RELEASE={release}' {name}-base {tag}")

    host.run(f"docker create --name {name}-base {site.registry.host}/base /bin/sleep 1")
    build("running")
    host.run(
        f"mkdir -p /srv/{name}; cat > /srv/{name}/Dockerfile", f"FROM {site.registry.host}/base\nENV RELEASE=built"
    )
    host.run(f"cd /srv/{name}; cat > compose.yaml; docker compose up --detach", yaml.safe_dump({"services": services}))
    build("later")
    return {service: inspect(host, name, service)["Image"] for service in services}


def inspect(host, name, service):
    return host.docker.inspect_container(f"{name}-{service}-1")


def bring_in(site, host, name, *options, code=0):
    return site.rpiomega("import", host.daemon.address, name, "--yes", "--allow=all", *options, code=code).output


def test_a_rebuilt_image_comes_from_another_machine_and_stays_until_it_is_built(site):
    old = site.strangers["old"]
    node = site["pi2"]
    running = start_original(site, old, "shop", web={"build": "."}, job={"image": "mine", "pull_policy": "never"})
    before = dict(site.pushed)
    assert "service web: its image (" in bring_in(site, old, "shop", "--node=pi2", "--dry-run")
    assert site.pushed == before
    bring_in(site, old, "shop", "--node=pi2")
    assert {service: inspect(node, "shop", service)["Image"] for service in running} == running
    assert not site.master.docker.images("*/shop/*")

    containers = [inspect(node, "shop", service)["Id"] for service in running]
    deploy = ("deploy", str(site.folder / "apps/shop/compose.yaml"))
    assert "up to date" in site.rpiomega(*deploy).output
    assert "skipping web" in site.rpiomega("update", "shop").output
    assert [inspect(node, "shop", service)["Id"] for service in running] == containers

    site.rpiomega(*deploy, "--build", "--no-backup")
    assert "RELEASE=built" in inspect(node, "shop", "web")["Config"]["Env"]
    assert inspect(node, "shop", "job")["Id"] == containers[1]
    kept = json.loads(site.master.run(f"cat {built_registry.HISTORY.format('shop')}"))["tags"]
    assert {service: len(tags) for service, tags in kept.items()} == {"web": 2, "job": 1}


def test_a_rebuilt_image_is_imported_in_place_and_follows_a_move(site):
    running = start_original(site, site.master, "blog", web={"image": "blog"})
    later = site.master.docker.inspect_image("blog")["Id"]
    bring_in(site, site.master, "blog")
    assert inspect(site.master, "blog", "web")["Image"] == running["web"] != later
    assert site.master.docker.inspect_image("blog")["Id"] == later
    site.rpiomega("move", "blog", "--to=pi2", "--yes")
    assert inspect(site["pi2"], "blog", "web")["Image"] == running["web"]


def test_a_local_image_of_another_architecture_is_refused_in_the_table(site):
    old = site.strangers["old"]
    site.registry.publish("foreign", "s390x")
    service = {"image": f"{site.registry.host}/foreign", "command": ["/bin/sleep", "600"], "stop_signal": "SIGKILL"}
    script = "mkdir -p /srv/foreign; cd /srv/foreign; cat > compose.yaml; docker compose up --detach"
    old.run(script, yaml.safe_dump({"services": {"web": service}}))
    site.registry.withdraw("foreign")
    before = inspect(old, "foreign", "web")["State"]
    assert "only for s390x" in bring_in(site, old, "foreign", code=1).partition("cannot be imported")[2]
    assert inspect(old, "foreign", "web")["State"] == before
