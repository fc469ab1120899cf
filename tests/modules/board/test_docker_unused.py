"""Removal of unused images, on a real Docker Engine."""

import json
import time
from types import SimpleNamespace

import pytest
import tiny_image

from omega.apps.images import registry, registry_errors, unused
from omega.apps.run import docker_api
from omega.system import clock

docker = pytest.importorskip("docker")
DAY = 24 * 3600


class Api:
    """The engine's API, which shows one image (other tests have theirs on this engine), and a registry's answer."""

    def __init__(self, api, tag):
        self.real, self.tag, self.digests, self.asked, self.offers = api, tag, [], [], True

    def images(self):
        return [{**one, "RepoDigests": self.digests} for one in self.real.images(self.tag)]

    def read_manifest(self, name, logins):
        self.asked.append(name)
        if not self.offers:
            raise registry.RegistryError(registry_errors.classify("manifest unknown", name, has_login=False))


@pytest.fixture
def client(monkeypatch):
    real = docker.DockerClient(base_url="unix:///var/run/docker.sock")
    monkeypatch.setattr(clock, "synchronised", lambda: None)
    with tiny_image.on_host(real) as tag:
        api = Api(real.api, tag)
        engine = docker_api.engine
        monkeypatch.setattr(registry, "read_manifest", api.read_manifest)
        monkeypatch.setattr(
            docker_api, "engine", lambda method, path: api.images() if path == "/images/json" else engine(method, path)
        )
        yield SimpleNamespace(api=api, tag=tag, containers=real.containers)


@pytest.fixture
def offered(client):
    """Let the image have the digest of a registry that offers it. No registry runs on this machine."""
    client.api.digests = [f"{client.tag.partition(':')[0]}@sha256:{'a' * 64}"]
    return client.api


def there(client):
    return bool(client.api.images())


def aged(record, days):
    """Let the days pass that the record counts."""
    record.write_text(
        json.dumps({image: since - days * DAY for image, since in json.loads(record.read_text()).items()})
    )


def test_an_image_is_removed_only_after_its_retention_period(client, offered, tmp_path):
    record = tmp_path / "unused.json"
    first = unused.prune(30, record=str(record))
    assert (first["removed"], first["unused"]) == ([], 1)
    aged(record, 29)
    assert unused.prune(30, record=str(record))["removed"] == []
    aged(record, 1)
    assert unused.prune(30, test=True, record=str(record))["removed"] == [client.tag]
    assert there(client)
    assert unused.prune(30, record=str(record))["removed"] == [client.tag]
    assert not there(client)
    assert offered.asked == offered.digests * 2
    assert json.loads(record.read_text()) == {}


def test_a_stopped_container_counts_as_use_and_resets_the_age(client, offered, tmp_path):
    record = tmp_path / "unused.json"
    unused.prune(30, record=str(record))
    aged(record, 31)
    container = client.containers.create(client.tag, entrypoint=["sleep"], command=["1"])
    try:
        assert unused.prune(30, record=str(record)) == {"removed": [], "mb": 0, "kept": {}, "unused": 0}
    finally:
        container.remove()
    assert unused.prune(30, record=str(record))["unused"] == 1, "the days begin when it is unused again"
    assert there(client)


def test_local_only_images_are_kept(client, tmp_path):
    record = str(tmp_path / "unused.json")
    assert unused.prune(0, record=record)["kept"] == {client.tag: "built or loaded on this node"}
    assert there(client)


def test_images_missing_from_their_registry_are_kept(client, offered, tmp_path):
    offered.offers = False
    kept = unused.prune(0, record=str(tmp_path / "unused.json"))["kept"]
    assert "manifest unknown" in kept[client.tag]
    assert there(client)


def test_a_clock_that_is_not_set_yet_and_a_corrupt_record_remove_nothing(client, offered, monkeypatch, tmp_path):
    record = tmp_path / "unused.json"
    record.write_text('{"sha256:')
    assert unused.prune(1, record=str(record))["removed"] == []
    aged(record, 400)
    monkeypatch.setattr(clock, "synchronised", lambda: False)
    assert unused.prune(1, record=str(record))["removed"] == []
    later = {"x": time.time() + DAY}
    assert unused.unused_since(["x"], later, 5.0) == {"x": 5.0}, "a clock that was ahead once"
