"""`consul_agent.upgradable` on a real Docker Engine: which release runs, which one an image has, what is refused."""

import uuid

import consul_server
import pytest
import tiny_image
from consul_site import ConsulSite, until
from dockerds import missing

from omega.docker import containers as docker_containers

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

    def make(tag, root=tiny_image.root, **labels):
        changes = [f"LABEL org.opencontainers.image.{key}={value}" for key, value in labels.items()]
        # Another image for each tag: of the same one there is nothing to upgrade.
        changes.append(f"LABEL test={uuid.uuid4().hex}")
        engine.api.import_image_from_data(root(), repository=repository, tag=tag, changes=changes)
        return f"{repository}:{tag}"

    yield make
    for container in engine.containers.list(all=True, filters={"name": repository.partition("/")[2]}):
        container.remove(force=True)
    for image in engine.images.list(repository):
        engine.images.remove(image.id, force=True)


@pytest.fixture
def upgradable(engine, states):
    """upgradable(now, desired): the state's return on a node whose agent has the image `now`."""

    def call(now, desired, test=False, minion="pi1", pillar=None, **arguments):
        name = f"{now.partition('/')[2].partition(':')[0]}-agent"
        for old in engine.containers.list(all=True, filters={"name": name}):
            old.remove(force=True)
        labels = {docker_containers.LABEL: "x"}
        engine.containers.create(now, name=name, entrypoint=["sleep"], command=["600"], labels=labels)
        with states(test=test, pillar={"rpiomega": SITE, **(pillar or {})}, minion_id=minion) as loaded:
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


def consul_root():
    """An image with this machine's Consul program."""
    return tiny_image.root(usr_bin_consul=consul_server.binary())


def test_the_image_is_run_if_neither_tag_nor_label_has_a_version(engine, place, upgradable):
    """A label inherited from another base image is not mistaken for Consul's."""
    asked, now = place("edge", root=consul_root, title="ubuntu", version="24.04"), place("3.0.0")
    before = {container.id for container in engine.containers.list(all=True, filters={"ancestor": asked})}
    predicted = upgradable(now, asked, test=True)
    assert predicted["result"] is True
    assert asked in predicted["comment"]
    release = ".".join(map(str, consul_server.version()))
    refused = upgradable(now, asked)
    assert refused["result"] is False
    assert release in refused["comment"]
    assert {one.id for one in engine.containers.list(all=True, filters={"ancestor": asked})} == before


def test_an_image_without_consul_fails_in_one_line(engine, place, upgradable):
    desired = place("edge")
    answer = upgradable(place("1.20.6"), desired)
    assert engine.containers.list(all=True, filters={"ancestor": desired}) == []
    assert (answer["result"], answer["changes"]) == (False, {})
    assert "`consul version`" in answer["comment"]
    assert "\n" not in answer["comment"]


def test_a_node_without_an_agent_and_an_unchanged_image_pass(engine, place, upgradable, states):
    with states(pillar={"rpiomega": SITE}) as loaded:
        fresh = loaded["consul_agent.upgradable"](f"rpiomega-none-{uuid.uuid4().hex[:8]}", "hashicorp/consul:1.22.7")
    assert (fresh["result"], fresh["changes"]) == (True, {})
    same = place("edge")
    assert upgradable(same, same)["result"] is True


@pytest.mark.long
@pytest.mark.skipif(bool(missing()), reason=missing())
def test_a_client_that_missed_intermediate_upgrades_follows_its_servers(place, upgradable):
    """Its own agent knows by gossip what the servers run; a server's error says how to follow."""
    with ConsulSite({"pi1": ["master", "manager"], "pi2": ["worker"]}) as site:
        site.apply()
        client = site["pi2"].client()
        until(lambda: "pi1" in client.alive(), "the client knows its server")
        now, desired = place("1.2.4"), place(".".join(map(str, consul_server.version())))
        newer = place("1.99.0")

        def asked(node, image):
            url = {"consul.url": f"http://{site[node].address}:8500"}
            return upgradable(now, image, minion=node, pillar={**site[node].pillar(), **url})

        assert asked("pi2", desired)["result"] is True, asked("pi2", desired)
        assert asked("pi2", newer)["result"] is False
        server = asked("pi1", desired)
        assert server["result"] is False
        assert "allow_unsupported_upgrade" in server["comment"]
        assert "developer.hashicorp.com" not in server["comment"], "an intermediate release would downgrade the others"
        site["pi1"].stop(kill=True)
        # Without a server the client agent may drop the token, and then reports nothing about the servers.
        until(lambda: not asked("pi2", desired)["result"], "the client misses its server")
