"""docs/how-to/build.md: a worker runs built images, and they survive the loss of the master, which is the manager."""

import os

import pytest
from lab_cluster import Cluster

from rpiomega.node.steps.registry import REPOSITORIES
from rpiomega_lab import state

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("restic")]
DOCKERFILE = """\
FROM python:3-slim
COPY version /version
RUN ! grep broken /version
CMD ["sleep", "infinity"]
"""
COMPOSE = """\
name: {stack}
services:
  web:
    build: .
    stop_grace_period: 1s
    volumes: [data:/data]
    deploy: {{endpoint_mode: dnsrr, placement: {{constraints: [node.role == {role}]}}}}
volumes: {{data: {{}}}}
"""
ROLES = {"shop": "worker", "notes": "manager"}


@pytest.fixture(scope="module")
def cluster(make_lab):
    """The cluster that `RPIOMEGA_LAB` names, or a new cluster with backups."""
    if name := os.environ.get("RPIOMEGA_LAB"):
        return Cluster(state.existing(name))
    cluster = Cluster(make_lab("images", 2, b2=True))
    roles = zip(cluster.names, (["master", "manager"], ["worker"]), strict=True)
    cluster.edit_site(nodes={name: {"roles": own} for name, own in roles})
    return cluster.set_up()


def deploy(cluster, folder, stack, version):
    (folder / "Dockerfile").write_text(DOCKERFILE)
    (folder / "compose.yaml").write_text(COMPOSE.format(stack=stack, role=ROLES[stack]))
    (folder / "version").write_text(version)
    return cluster.rpiomega("deploy", str(folder / "compose.yaml")).returncode


def in_container(cluster, stack, command):
    """Run a command in the stack's container, on the node that must have it."""
    node = cluster.master if ROLES[stack] == "manager" else cluster.names[1]
    container = f"$(docker ps -q --filter label=com.docker.swarm.service.name={stack}_web)"
    return cluster.on(node, f"docker exec {container} {command}")


def test_a_worker_runs_each_version_that_builds(cluster, tmp_path):
    for version in ("one", "two"):
        assert deploy(cluster, tmp_path, "shop", version) == 0
        assert in_container(cluster, "shop", "cat /version") == version
    container = in_container(cluster, "shop", "hostname")
    assert deploy(cluster, tmp_path, "shop", "broken") == 1
    assert in_container(cluster, "shop", "hostname") == container


def test_a_new_master_has_the_backed_up_images_and_names_the_stacks_without(cluster, tmp_path):
    assert deploy(cluster, tmp_path, "notes", "first") == 0
    in_container(cluster, "notes", "cp /version /data/kept")
    cluster.on(cluster.master, f"rm -r {REPOSITORIES}/notes")
    cluster.must("backup", "now", cluster.master)
    cluster.must("backup", "kit", "--out", cluster.kit)
    cluster.new_cards(cluster.master)

    done = cluster.rpiomega("replace", cluster.master, "--from", cluster.kit, *cluster.admin_key, "--yes")
    assert done.returncode == 1
    assert ("stack notes" in done.stderr, "stack shop" in done.stderr) == (True, False)
    assert "rpiomega deploy" in done.stderr

    # The worker pulls with the login that Swarm has stored.
    remove = "docker rm -f $(docker ps -aq -f name=shop_web) && docker image prune -af --filter label=rpiomega.built"
    assert "deleted" in cluster.on(cluster.names[1], remove).lower()
    cluster.wait("the worker to pull the image", lambda: in_container(cluster, "shop", "cat /version") == "two")

    assert deploy(cluster, tmp_path, "notes", "second") == 0
    assert in_container(cluster, "notes", "cat /data/kept /version") == "firstsecond"
    cluster.assert_converged()
