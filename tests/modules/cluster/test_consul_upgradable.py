"""`consul_agent.upgradable` on a real Docker Engine: which release runs, which one an image has, what is refused."""

import uuid

import pytest
import tiny_image

from omega.board.docker import containers as docker_containers

pytestmark = pytest.mark.cluster

docker = pytest.importorskip("docker")
SITE = {"cluster": "omega", "nodes": {"pi1": {"address": "192.0.2.1", "roles": ["master", "manager"]}}}


@pytest.fixture(scope="module")
def engine():
    return docker.DockerClient(base_url="unix:///var/run/docker.sock")


@pytest.fixture
def place(engine):
    """place(tag, **labels): an image of this test's own repository; all of them and their containers are removed."""
    repository = f"rpiomega/test-{uuid.uuid4().hex[:12]}"

    def make(tag, **labels):
        changes = [f"LABEL org.opencontainers.image.{key}={value}" for key, value in labels.items()]
        # Another image for each tag: of the same one there is nothing to upgrade.
        changes.append(f"LABEL test={uuid.uuid4().hex}")
        engine.api.import_image_from_data(tiny_image.root(), repository=repository, tag=tag, changes=changes)
        return f"{repository}:{tag}"

    yield make
    for container in engine.containers.list(all=True, filters={"name": repository.partition("/")[2]}):
        container.remove(force=True)
    for image in engine.images.list(repository):
        engine.images.remove(image.id, force=True)


@pytest.fixture
def upgradable(engine, states):
    """upgradable(now, desired): the state's return on a node whose agent has the image `now`."""

    def call(now, desired, test=False, **arguments):
        name = f"{now.partition('/')[2].partition(':')[0]}-agent"
        for old in engine.containers.list(all=True, filters={"name": name}):
            old.remove(force=True)
        labels = {docker_containers.LABEL: "x"}
        engine.containers.create(now, name=name, entrypoint=["sleep"], command=["600"], labels=labels)
        with states(test=test, pillar={"rpiomega": SITE}, minion_id="pi1") as loaded:
            return loaded["consul_agent.upgradable"](name, desired, **arguments)

    return call


@pytest.mark.parametrize("test", [False, True])
def test_skipped_releases_and_downgrades_are_rejected(place, upgradable, test):
    now = place("1.20.6")
    jump = upgradable(now, place("1.23.0"), test)
    assert (jump["result"], jump["changes"]) == (False, {})
    assert "1.22 " in jump["comment"]
    assert "allow_unsupported_upgrade: true" in jump["comment"]
    back = upgradable(now, place("1.19.2"), test)
    assert (back["result"], back["changes"]) == (False, {})
    assert "1.19.2" in back["comment"]
    assert upgradable(now, place("1.22.7"), test)["result"] is True
    allowed = upgradable(now, place("1.19.3"), test, allow=True)
    assert allowed["result"] is True
    assert "allow_unsupported_upgrade" in allowed["comment"]


def test_an_image_not_yet_pulled_is_evaluated_by_its_tag(place, upgradable):
    refused = upgradable(place("1.20.6"), "hashicorp.invalid/consul:1.8.7", test=True)
    assert refused["result"] is False
    assert "1.8.7" in refused["comment"]


def test_the_version_comes_from_labels_if_the_tag_has_none(place, upgradable):
    now = place("latest", title="consul", version="1.20.6")
    refused = upgradable(now, place("stable", title="consul", version="1.19.2"), test=True)
    assert refused["result"] is False
    assert "1.19.2" in refused["comment"]
    # An image made from HashiCorp's, with a tag of the owner's own.
    assert "1.19.2" in upgradable(now, place("7.3", title="consul", version="1.19.2"))["comment"]


def test_an_image_without_a_version_needs_the_override(place, upgradable):
    """A label inherited from another base image is not mistaken for Consul's."""
    now, desired = place("1.20.6"), place("edge", title="ubuntu", version="1.20")
    refused = upgradable(now, desired)
    assert (refused["result"], refused["changes"]) == (False, {})
    assert desired in refused["comment"]
    assert upgradable(now, desired, allow=True)["result"] is True


def test_a_node_without_an_agent_and_an_unchanged_image_pass(engine, place, upgradable, states):
    with states(pillar={"rpiomega": SITE}) as loaded:
        fresh = loaded["consul_agent.upgradable"](f"rpiomega-none-{uuid.uuid4().hex[:8]}", "hashicorp/consul:1.22.7")
    assert (fresh["result"], fresh["changes"]) == (True, {})
    same = place("edge")
    assert upgradable(same, same)["result"] is True
