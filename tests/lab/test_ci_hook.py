"""docs/how-to/ci.md: its Dockerfile and its Git hook test, build and deploy an app on each push."""

import base64
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from lab_cluster import Cluster

from omega.core import built_images
from rpiomega.node.steps.registry import REPOSITORIES

pytestmark = pytest.mark.long
GUIDE = (Path(__file__).resolve().parents[2] / "docs/how-to/ci.md").read_text()
COMPOSE = "services: {web: {build: ., stop_grace_period: 1s, deploy: {endpoint_mode: dnsrr}}}\n"
CONTAINER = "$(docker ps -q --filter label=com.docker.swarm.service.name=shop_web)"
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
        (self.work / "compose.yaml").write_text(COMPOSE)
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


@pytest.fixture(scope="module")
def cluster(make_lab):
    return Cluster(make_lab("cihook", 2)).set_up()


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
    assert len(cluster.on(cluster.master, f"ls {REPOSITORIES}/shop/web/_manifests/tags").split()) == 2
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
