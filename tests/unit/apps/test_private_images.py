"""Which private images a node removes. tests/modules/board/test_docker_unused.py has the rest, with a real engine."""

import base64

import pytest

from omega.apps.images import registry, repository, tags, unused
from omega.apps.model.version import AppVersion
from omega.apps.run import docker_api, replicas, runtime
from omega.system import clock, layout, local_api

OLD = "ghcr.io/me/shop@sha256:1"
NEW = "ghcr.io/me/shop@sha256:2"


def version(image, password="right"):
    logins = {"ghcr.io": {"auth": base64.b64encode(f"me:{password}".encode()).decode()}}
    return AppVersion({"name": "shop", "services": {"web": {"image": image}}}, logins=logins)


@pytest.fixture
def is_removed(monkeypatch, tmp_path):
    """A function that returns whether OLD, which has no container, would be removed."""

    def prune(installed=(), copies=(), names=(), refusal="unauthorized", days=0):
        def request(*_, headers):
            if headers != registry.auth_header(version(OLD).logins["ghcr.io"]):
                return local_api.Response(500, "", {"message": refusal})
            return local_api.Response(200, "", {"Descriptor": {"digest": "sha256:1"}})

        monkeypatch.setattr(local_api, "request", request)
        monkeypatch.setattr(repository, "places_of", lambda *_: [])
        monkeypatch.setattr(clock, "synchronised", lambda: True)
        monkeypatch.setattr(registry, "own_logins", dict)
        monkeypatch.setattr(docker_api, "image", lambda name: {"Id": name})
        monkeypatch.setattr(runtime, "versions", lambda: installed)
        monkeypatch.setattr(replicas, "versions", lambda: [copy.to_text() for copy in copies])
        image = {"Id": OLD, "RepoTags": names, "RepoDigests": [OLD], "Size": 1}
        monkeypatch.setattr(docker_api, "containers", list)
        monkeypatch.setattr(docker_api, "engine", lambda *_: [image])
        result = unused.prune(days, test=True, record=str(tmp_path / "record"))
        return bool(result["removed"])

    return prune


def test_an_old_image_is_removed_if_a_login_of_an_app_can_pull_it_again(is_removed):
    assert is_removed(installed=[version(NEW, "expired"), version(NEW)])
    assert not is_removed(installed=[version(NEW, "expired")])


def test_the_images_of_the_current_version_a_standby_and_a_rollback_are_kept(is_removed):
    assert not is_removed(installed=[version(OLD)])
    assert not is_removed(copies=[version(OLD), version(NEW)])
    assert not is_removed(installed=[version(NEW)], days=1)


def test_the_tag_under_which_an_app_ran_does_not_keep_its_image(is_removed, monkeypatch, tmp_path):
    monkeypatch.setattr(layout, "IMAGE_TAGS", str(tmp_path))
    tags.mark_managed("ghcr.io/me/shop", OLD)
    assert is_removed(names=["ghcr.io/me/shop:latest"])


def test_without_a_login_only_an_image_that_a_deployment_has_pulled_is_removed(is_removed):
    assert is_removed()
    assert not is_removed(names=["ghcr.io/me/shop:built-here"])
    assert not is_removed(refusal="no route to host")
