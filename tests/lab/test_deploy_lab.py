"""`rpiomega deploy` and `rm` on a cluster. The tests are the steps in the life of one stack, in their order."""

import os
import signal
import subprocess

import pytest
from lab_cluster import Cluster

from rpiomega_lab import household, state

pytestmark = [pytest.mark.cluster, pytest.mark.long]
PASSWORD = "b4ttery$st4ple"
RECORD = "/etc/rpiomega/secrets/stacks/shop.json"
COMPOSE = """\
name: shop
services:
  web:
    image: python:3-slim
    container_name: storefront
    command: [python, /app.py, "${PASSWORD}"]
    restart: unless-stopped
    init: true
    shm_size: 32m
    environment: [PASSWORD]
    secrets: [password]
    ports: [{published: "8090", target: 8000, mode: host}]
    volumes: ["./app.py:/app.py:ro", "./data:/data"]
    deploy: {endpoint_mode: dnsrr}
  extra:
    image: python:3-slim
    command: python -m http.server 8091
    init: true
    network_mode: host
    profiles: [extra]
    deploy: {endpoint_mode: dnsrr}
secrets:
  password: {environment: PASSWORD}
"""
APP = """\
import http.server, json, os, sys
open("/data/versions", "a").write("VERSION ")
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        passwords = [sys.argv[1], os.environ["PASSWORD"], open("/run/secrets/password").read()]
        answer = {"version": "VERSION", "passwords": passwords, "history": open("/data/versions").read().split()}
        self.wfile.write(json.dumps(answer).encode())
http.server.HTTPServer(("", 8000), Handler).serve_forever()
"""
CRASH = "raise SystemExit('no such table: orders')"


class Shop(Cluster):
    """A cluster, and the project `shop` in the lab's folder."""

    def project(self, app):
        """Write the project with this program; return its Compose file."""
        folder = self.lab.folder / "project"
        folder.mkdir(exist_ok=True)
        for name, text in {"compose.yaml": COMPOSE, "app.py": app, ".env": f"PASSWORD='{PASSWORD}'\n"}.items():
            (folder / name).write_text(text)
        return str(folder / "compose.yaml")

    def version(self, name):
        return self.project(APP.replace("VERSION", name))

    def web_node(self):
        return self.on(self.master, "docker service ps shop_web -f desired-state=running --format '{{.Node}}'").strip()

    def answer(self):
        return household.request("GET", f"http://{self.lab.node_address(self.web_node())}:8090")

    def objects(self, kind):
        return self.on(self.master, f"docker {kind} ls -q --filter label=com.docker.stack.namespace=shop").split()


@pytest.fixture(scope="module")
def shop(make_lab):
    name = os.environ.get("RPIOMEGA_LAB")
    return Shop(state.existing(name)) if name else Shop(make_lab("deploy", 2)).set_up()


def test_a_first_deployment_that_crashes_is_removed(shop):
    done = shop.rpiomega("deploy", shop.project(CRASH), "--timeout", "3000", timeout=400)
    assert done.returncode == 1
    assert "no such table: orders" in done.stderr
    assert shop.objects("service") + shop.objects("config") + shop.objects("secret") == []
    shop.on(shop.master, f"test ! -e {RECORD}")


def test_a_deployment_prints_a_url_that_answers(shop):
    output = shop.must("deploy", shop.version("one"), "--profile", "extra")
    assert f"http://{shop.lab.node_address(shop.web_node())}:8090" in output
    assert shop.answer()["passwords"] == [PASSWORD] * 3
    assert len(shop.objects("service")) == 2
    assert shop.on(shop.master, f"stat -c %a {RECORD}").strip() == "600"


def test_a_dry_run_shows_the_diff_and_changes_nothing(shop):
    before = shop.on(shop.master, f"sha256sum {RECORD}; docker config ls -q")
    output = shop.must("deploy", shop.version("two"), "--dry-run")
    assert {"~ service shop_web", "- service shop_extra"} <= set(output.splitlines())
    assert shop.on(shop.master, f"sha256sum {RECORD}; docker config ls -q") == before


def test_an_update_prunes_services_and_old_configs(shop):
    shop.on(shop.master, f"cp -p {RECORD} /root/old-record")
    shop.must("deploy", shop.version("two"))
    assert shop.answer()["history"][-2:] == ["one", "two"]
    assert [len(shop.objects(kind)) for kind in ("service", "config", "secret")] == [1, 1, 1]


def test_an_update_that_crashes_is_rolled_back(shop):
    record = shop.on(shop.master, f"sha256sum {RECORD}")
    done = shop.rpiomega("deploy", shop.project(CRASH))
    assert done.returncode == 1
    assert "no such table: orders" in done.stderr
    assert shop.answer()["version"] == "two"
    assert shop.on(shop.master, f"sha256sum {RECORD}") == record
    assert len(shop.objects("config")) == 1


def test_an_interrupted_update_is_rolled_back(shop):
    command = shop.command("deploy", shop.version("three"))
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        next(line for line in process.stdout if line.startswith("waiting"))
        process.send_signal(signal.SIGINT)
        assert process.wait(shop.lab.timeout(300)) == 130
    shop.wait("the rollback", lambda: len(shop.objects("config")) == 1)
    assert shop.answer()["version"] == "two"


def apply_stack(shop):
    """Run the stack's state on the master; return its result."""
    (result,) = shop.salt(shop.master, "state.single", "swarm.stack", "name=shop").values()
    assert result["result"], result
    return result


def test_an_outdated_record_does_not_undo_a_deployment(shop):
    shop.on(shop.master, f"cp -p {RECORD} /root/new-record && cp -p /root/old-record {RECORD}")
    try:
        result = apply_stack(shop)
    finally:
        shop.on(shop.master, f"cp -p /root/new-record {RECORD}")
    assert (result["changes"], len(result["warnings"])) == ({}, 1)


def test_an_apply_reverts_a_manual_change_without_showing_a_secret(shop):
    shop.on(shop.master, "docker service update --detach --args 'sleep 1000' --env-rm PASSWORD shop_web")
    assert "changed swarm.stack.shop" in shop.must("apply")
    assert shop.answer()["passwords"] == [PASSWORD] * 3
    assert apply_stack(shop)["changes"] == {}
    pattern = f"[{PASSWORD[0]}]{PASSWORD[1:7]}"  # does not match itself in sudo's log
    search = f"grep -rl '{pattern}' /var/cache/salt/master/jobs /var/log /run/rpiomega || true"
    assert shop.on(shop.master, search) == ""


def test_rm_keeps_the_data_and_names_its_node(shop):
    node = shop.web_node()
    output = shop.must("rm", "shop", "--yes")
    assert f"/srv/rpiomega-data/shop/data on {node}" in output
    assert shop.objects("service") + shop.objects("config") + shop.objects("secret") == []
    shop.on(shop.master, f"test ! -e {RECORD}")
    shop.on(node, "test -s /srv/rpiomega-data/shop/data/versions")
    assert shop.rpiomega("rm", "shop", "--yes").returncode == 1
