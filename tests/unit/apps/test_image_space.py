"""Which images a node gives up when it lacks space for an update."""

from types import SimpleNamespace
from urllib.parse import unquote

import pytest
import simulated_docker
from simulated_docker import version_of

from omega.apps.data import data_plans
from omega.apps.data.model import COPY, DataPlan
from omega.apps.images import image_space, images, registry, remote_image, unused
from omega.apps.images.registry_errors import DISK_FULL, WITHDRAWN, RegistryProblem
from omega.apps.run import docker_api, release, replicas
from omega.apps.run.runtime import App
from omega.plans import facts
from omega.system import files
from omega.system.errors import Refused

MB = 10**6
NEEDED = {"db", "v2", "v3", "standby", "stack", "owners", "withdrawn", "loaded", "renamed"}


@pytest.fixture
def card(tmp_path, monkeypatch):
    """The app has run v1, v2 and v3. Each image has 100 MB, and v4 is missing."""
    node = simulated_docker.SimulatedNode(tmp_path, monkeypatch)
    for image in ("v1", "v2", "v3"):
        assert release.activate(version_of(image), release.ReleaseOptions(1)).is_active
    card = SimpleNamespace(images={*NEEDED, "v1"}, free=150 * MB)

    def describe(name):
        digests = [] if name == "loaded" else [f"{name}@sha256:1"]
        tags = ["mine:1"] if name == "renamed" else []
        return {"Id": name, "RepoTags": tags, "RepoDigests": digests, "Size": 100 * MB, "Config": {}, "RootFS": {}}

    def engine(method, path):
        if method == "DELETE":
            card.images.remove(unquote(path).split("/")[2].partition("@")[0])
            card.free += 100 * MB
        return {
            "/info": {"DockerRootDir": "/", "Swarm": {"ControlAvailable": True}},
            "/services": [{"Spec": {"TaskTemplate": {"ContainerSpec": {"Image": "stack"}}}}],
            "/images/json": [describe(name) for name in card.images],
        }.get(path)

    def read_manifest(name, logins):
        if name.startswith("withdrawn"):
            raise registry.RegistryError(RegistryProblem(WITHDRAWN, "manifest unknown"))

    for module in (docker_api, image_space):
        monkeypatch.setattr(module, "engine", engine)
    monkeypatch.setattr(docker_api, "image", lambda name: describe(name) if name in card.images else None)
    monkeypatch.setattr(docker_api, "containers", lambda: [{"ImageID": "owners"}])
    monkeypatch.setattr(replicas, "versions", lambda: [version_of("standby").to_text()])
    monkeypatch.setattr(registry, "read_manifest", read_manifest)
    monkeypatch.setattr(remote_image, "read", lambda *_: None)
    monkeypatch.setattr(files, "free_bytes", lambda path: card.free)
    monkeypatch.setattr(App, "pull", lambda _app, _version, service: card.images.add(service["image"]))
    monkeypatch.setattr(App, "compose", lambda *_: None)
    monkeypatch.setattr(unused, "KEEP_ALL", str(node.root / "keep-images"))
    return card


def test_only_an_image_that_nothing_needs_and_that_can_be_pulled_again_makes_way(card):
    images.pull(version_of("v4"))
    assert card.images == {*NEEDED, "v4"}


def test_no_image_is_removed_with_enough_space_or_in_a_dry_run(card):
    images.check_space(["v4"], {})
    card.free = 250 * MB
    images.pull(version_of("v4"))
    assert "v1" in card.images


def test_an_unused_image_stays_if_the_new_version_needs_it(card):
    version = version_of("v4")
    version.services["db"]["image"] = "v1"
    with pytest.raises(Refused) as caught:
        images.pull(version)
    assert caught.value.kind == DISK_FULL
    assert "v1" in card.images


def test_an_image_that_does_not_fit_by_its_outline_is_refused(card):
    card.free = 1000 * MB
    outlines = {"v4": images.ImageOutline(images.ImageFacts([], []), ["layer"], [500 * MB])}
    with pytest.raises(Refused):
        images.check_space(["v4"], {}, outlines)
    with pytest.raises(Refused):
        images.pull(version_of("v4"), outlines)
    assert "v4" not in card.images


def test_a_pull_that_exceeds_its_outline_ends_before_the_card_is_full(card, monkeypatch):
    def pull(app, _version, _service):
        card.free = 90 * MB
        app.sleep(0)

    card.free = 1000 * MB
    monkeypatch.setattr(App, "pull", pull)
    with pytest.raises(Refused) as caught:
        images.pull(version_of("v4"), {"v4": images.ImageOutline(images.ImageFacts([], []), ["layer"], [1])})
    assert caught.value.kind == DISK_FULL


def test_an_owner_can_keep_all_images(card):
    files.write(unused.KEEP_ALL, "")
    with pytest.raises(Refused):
        images.check_space(["v4"], {})
    with pytest.raises(Refused):
        images.pull(version_of("v4"))
    assert "v1" in card.images


@pytest.mark.parametrize("dry_run", [False, True])
def test_unused_images_also_make_way_for_a_checkpoint(card, monkeypatch, dry_run):
    def run(_node, function, *arguments):
        return function(*arguments)

    def for_update(_version):
        return DataPlan(kind=COPY) if card.free > 200 * MB else DataPlan(problem="it does not fit")

    monkeypatch.setattr(data_plans, "for_update", for_update)
    cluster = SimpleNamespace(query=run, call=run, dry_run=dry_run)
    assert bool(facts.plan_checkpoint(cluster, "pi1", version_of("v3")).problem) == dry_run
