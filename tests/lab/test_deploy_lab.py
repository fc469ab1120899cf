"""`rpiomega deploy` and `rm` on a master and a worker, with backups. The tests are steps, in their order.

First the life of one stack, then the Git hook of docs/how-to/apps.md, then built images (docs/how-to/apps.md). At last
the master's card burns, and with it the only manager and Consul's only server.

tests/modules/stacks/test_swarm_stack_records.py has a stack's updates, crashes and outdated records.
"""

import base64
import os
import re
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from lab_cluster import Cluster

from omega.apps.images.built_registry import REPOSITORIES
from omega.apps.model import built_images
from rpiomega_lab import household

pytestmark = pytest.mark.long
PASSWORD = "b4ttery$st4ple"
RECORD = "/etc/rpiomega/secrets/stacks/shop.json"
COMPOSE = """\
name: shop
services:
  web:
    image: python:3-slim
    command: [python, /app.py, "${PASSWORD}"]
    init: true
    environment: [PASSWORD]
    secrets: [password]
    ports: [{published: "8090", target: 8000, mode: host}]
    configs: [{source: app, target: /app.py}]
    volumes: ["/srv/shop:/data"]
    deploy: {endpoint_mode: dnsrr, placement: {constraints: [node.hostname == rpiomega-2]}}
configs:
  app: {file: app.py}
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
        answer = {"version": "VERSION", "passwords": passwords}
        self.wfile.write(json.dumps(answer).encode())
http.server.HTTPServer(("", 8000), Handler).serve_forever()
"""
ALLOW = "--allow=path:/srv/shop"  # later deployments do not repeat it


class Shop(Cluster):
    """A cluster, and the project `shop` in the lab's folder."""

    def version(self, name):
        """Write a version of the project; return its Compose file."""
        app = APP.replace("VERSION", name)
        folder = self.lab.folder / "project"
        folder.mkdir(exist_ok=True)
        for file, text in {"compose.yaml": COMPOSE, "app.py": app, ".env": f"PASSWORD='{PASSWORD}'\n"}.items():
            (folder / file).write_text(text)
        return str(folder / "compose.yaml")

    def web_node(self):
        return self.on(self.master, "docker service ps shop_web -f desired-state=running --format '{{.Node}}'").strip()

    def answer(self):
        return household.request("GET", f"http://{self.lab.node_address(self.web_node())}:8090")

    def objects(self, kind):
        return self.on(self.master, f"docker {kind} ls -q --filter label=com.docker.stack.namespace=shop").split()


@pytest.fixture(scope="module")
def cluster(restore_lab):
    shop = Shop(restore_lab("pair"))
    shop.on("rpiomega-2", "mkdir -p /srv/shop")
    return shop


def test_a_deployment_prints_a_url_that_answers(cluster):
    output = cluster.must("deploy", cluster.version("one"), ALLOW)
    assert f"http://{cluster.lab.node_address(cluster.web_node())}:8090" in output
    assert cluster.answer()["passwords"] == [PASSWORD] * 3
    assert cluster.on(cluster.master, f"stat -c %a {RECORD}").strip() == "600"


def test_an_interrupted_update_is_rolled_back(cluster):
    command = cluster.command("deploy", cluster.version("two"))
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        next(line for line in process.stdout if line.startswith("waiting"))
        process.send_signal(signal.SIGINT)
        assert process.wait(cluster.lab.timeout(300)) == 130
    cluster.wait("the rollback", lambda: len(cluster.objects("config")) == 1)
    assert cluster.answer()["version"] == "one"


def apply_stack(cluster):
    """Run the stack's state on the master; return its result."""
    (result,) = cluster.salt(cluster.master, "state.single", "swarm.stack", "name=shop").values()
    assert result["result"], result
    return result


def test_an_apply_reverts_a_manual_change_without_showing_a_secret(cluster):
    cluster.on(cluster.master, "docker service update --detach --args 'sleep 1000' --env-rm PASSWORD shop_web")
    assert "stack shop was deployed" in cluster.must("apply")
    assert cluster.answer()["passwords"] == [PASSWORD] * 3
    assert apply_stack(cluster)["changes"] == {}
    pattern = f"[{PASSWORD[0]}]{PASSWORD[1:7]}"  # does not match itself in sudo's log
    search = f"grep -rl '{pattern}' /var/cache/salt/master/jobs /var/log /run/rpiomega || true"
    assert cluster.on(cluster.master, search) == ""


def test_rm_keeps_the_data_and_names_its_node(cluster):
    node = cluster.web_node()
    output = cluster.must("rm", "shop", "--yes")
    assert f"/srv/shop on {node}" in output
    assert cluster.objects("service") + cluster.objects("config") + cluster.objects("secret") == []
    cluster.on(cluster.master, f"test ! -e {RECORD}")
    cluster.on(node, "test -s /srv/shop/versions")
    assert cluster.rpiomega("rm", "shop", "--yes").returncode == 1


# -- the Git hook -------------------------------------------------------------------------------------------

GUIDE = (Path(__file__).resolve().parents[2] / "docs/how-to/apps.md").read_text()
HOOK_COMPOSE = "services: {web: {build: ., stop_grace_period: 1s}}\n"
CONTAINER = "$(docker ps -q --filter label=rpiomega.app=shop)"
REQUEST = """
import http.client, ssl, sys
registry, method, path, login = sys.argv[1:]
context = ssl.create_default_context(cafile=f"/etc/docker/certs.d/{registry}/rpiomega.crt")
connection = http.client.HTTPSConnection(registry, context=context)
connection.request(method, path, headers={"Authorization": f"Basic {login}"})
print(connection.getresponse().status)
"""


class Repository:
    """A working copy whose remote `home` has the guide's hook."""

    def __init__(self, cluster, folder):
        self.cluster, self.work, bare = cluster, folder / "work", folder / "shop.git"
        self.work.mkdir()
        self.git("init", "--bare", bare)
        self.git("-C", bare, "config", "rpiomega.site", cluster.lab.site_file)
        hook = bare / "hooks/pre-receive"
        hook.write_text(re.search(r"```sh\n(#!/bin/sh\n.*?)```", GUIDE, re.DOTALL)[1])
        hook.chmod(0o755)
        self.git("init", "--initial-branch=main")
        self.git("remote", "add", "home", bare)
        (self.work / "Dockerfile").write_text(re.search(r"```dockerfile\n(.*?)```", GUIDE, re.DOTALL)[1])
        (self.work / "compose.yaml").write_text(HOOK_COMPOSE)
        (self.work / ".dockerignore").write_text("README\n")
        (self.work / "app.py").write_text("import time\ntime.sleep(1e6)\n")
        (self.work / "test.sh").write_text("! grep broken version\n")

    def git(self, *arguments, check=True):
        identity = ["-c", "user.name=Test", "-c", "user.email=test@example.org"]
        environment = os.environ | {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}
        timeout = self.cluster.lab.timeout(900)
        command = ["git", *identity, *arguments]
        return subprocess.run(command, cwd=self.work, env=environment, timeout=timeout, check=check).returncode

    def push(self, name, text):
        """Commit a file and push it; return whether the push was accepted."""
        (self.work / name).write_text(text)
        self.git("add", ".")
        self.git("commit", "--message", text)
        return self.git("push", "home", "main", check=False) == 0


def test_each_push_is_tested_built_and_deployed(cluster, tmp_path):
    repository = Repository(cluster, tmp_path)

    def running():
        """Return (container ID, version) of the app."""
        script = f'for id in {CONTAINER}; do echo "$id"; docker exec "$id" cat /app/version; done'
        return [word for node in cluster.names for word in cluster.on(node, script).split()]

    assert repository.push("version", "one")
    first = running()
    assert first[1] == "one"

    assert repository.push("README", "not in the image")
    assert running() == first

    assert not repository.push("version", "broken")
    assert running() == first

    for version in ("two", "three"):
        assert repository.push("version", version)
        assert running()[1] == version
    assert len(cluster.on(cluster.master, f"ls {REPOSITORIES}/shop/web/_manifests/tags").split()) == 3
    cluster.assert_converged()


def test_the_pull_password_cannot_push(cluster):
    address = cluster.lab.node_address(cluster.master)
    password = cluster.on(cluster.master, f"cat {built_images.CONFIG}/pull.password")
    login = base64.b64encode(f"pull:{password}".encode()).decode()

    def status(access, method, path, login):
        registry = f"{address}:{built_images.PORTS[access]}"
        return int(cluster.on(cluster.names[-1], shlex.join(["python3", "-c", REQUEST, registry, method, path, login])))

    assert status("pull", "GET", "/v2/", "") == 401
    assert status("pull", "GET", "/v2/", login) == 200
    assert status("pull", "POST", "/v2/shop/web/blobs/uploads/", login) == 405
    assert status("push", "POST", "/v2/shop/web/blobs/uploads/", login) == 401


# -- built images -------------------------------------------------------------------------------------------

DOCKERFILE = """\
FROM python:3-slim
COPY version /version
RUN ! grep broken /version
CMD ["sleep", "infinity"]
"""
BUILD_COMPOSE = """\
name: {stack}
services:
  web:
    build: .
    stop_grace_period: 1s
    volumes: [data:/data]
    deploy: {{endpoint_mode: dnsrr, placement: {{constraints: [node.hostname == {node}]}}}}
volumes: {{data: {{}}}}
"""
NODES = {"wiki": "rpiomega-2", "notes": "rpiomega-master"}


def deploy(cluster, folder, stack, version):
    (folder / "Dockerfile").write_text(DOCKERFILE)
    (folder / "compose.yaml").write_text(BUILD_COMPOSE.format(stack=stack, node=NODES[stack]))
    (folder / "version").write_text(version)
    done = cluster.rpiomega("deploy", str(folder / "compose.yaml"), "--yes")
    cluster.wait_for_first_backups(stack)
    return done.returncode


def in_container(cluster, stack, command):
    """Run a command in the stack's container, on the node that must have it."""
    node = NODES[stack]
    container = f"$(docker ps -q --filter label=com.docker.swarm.service.name={stack}_web)"
    return cluster.on(node, f"docker exec {container} {command}")


def test_a_worker_runs_each_version_that_builds(cluster, tmp_path):
    for version in ("one", "two"):
        assert deploy(cluster, tmp_path, "wiki", version) == 0
        assert in_container(cluster, "wiki", "cat /version") == version
    container = in_container(cluster, "wiki", "hostname")
    assert deploy(cluster, tmp_path, "wiki", "broken") == 1
    assert in_container(cluster, "wiki", "hostname") == container


def test_a_new_master_has_the_swarm_and_the_saved_images_and_names_the_stacks_without(cluster, restic, tmp_path):
    assert deploy(cluster, tmp_path, "notes", "first") == 0
    in_container(cluster, "notes", "cp /version /data/kept")
    cluster.on(cluster.master, f"rm -r {REPOSITORIES}/notes")
    cluster.consul_kv("put home/light on")
    swarm = cluster.swarm_id()
    credentials = "cd /etc/rpiomega/backup && sha256sum repository password aws"
    old_credentials = cluster.on(cluster.master, credentials).splitlines()
    cluster.must("backup", "now", cluster.master)
    cluster.must("backup", "kit", "--out", cluster.kit)
    cluster.new_cards(cluster.master)

    done = cluster.rpiomega("replace", cluster.master, "--from", cluster.kit, *cluster.admin_key, "--yes")
    assert done.returncode == 1
    assert ("stack notes" in done.stderr, "stack wiki" in done.stderr) == (True, False)
    assert "rpiomega deploy" in done.stderr
    assert (cluster.swarm_id(), cluster.consul_kv("get home/light")) == (swarm, "on")
    new_credentials = set(cluster.on(cluster.master, credentials).splitlines()).difference(old_credentials)
    assert [line.split()[1] for line in new_credentials] == ["aws"]

    # The worker pulls with the login that Swarm has stored.
    remove = "docker rm -f $(docker ps -aq -f name=wiki_web) && docker image prune -af --filter label=rpiomega.built"
    assert "deleted" in cluster.on(cluster.names[1], remove).lower()
    cluster.wait("the worker to pull the image", lambda: in_container(cluster, "wiki", "cat /version") == "two")

    assert deploy(cluster, tmp_path, "notes", "second") == 0
    assert in_container(cluster, "notes", "cat /data/kept /version") == "firstsecond"
    assert set(cluster.swarm_nodes()) == {f"{cluster.master} Ready Active Reachable", "rpiomega-2 Ready Active"}
    cluster.assert_converged()
