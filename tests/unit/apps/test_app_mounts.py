"""Where a node lets links lead an app's mounts, and which names it lets into the configuration of HAProxy."""

import os

import pytest

from omega.apps.model import mounts
from omega.apps.model.mounts import Mount
from omega.apps.model.version import AppVersion, Forward
from omega.apps.run import supervisor
from omega.system.errors import Failure

DATA = "/srv/rpiomega-data"
ON_DISK = {DATA: "/mnt/ssd/apps"}


@pytest.fixture
def problems(monkeypatch):
    """problems(links, own, others, installed) on a node with these {link: target}. Mounts are "PATH PATH:ro ..."."""

    def parse(text):
        return [Mount(word.removesuffix(":ro"), not word.endswith(":ro")) for word in text.split()]

    def find(links, own, others="", installed=""):
        with monkeypatch.context() as patch:
            patch.setattr(os.path, "islink", links.__contains__)
            patch.setattr(os, "readlink", links.__getitem__)
            return list(mounts.link_problems(parse(own), parse(others), parse(installed)))

    return find


@pytest.mark.parametrize(
    ("links", "own", "others"),
    [
        ({"/srv/media/films": "/root"}, "/srv/media/films:ro", ""),
        ({"/srv/media": "../etc"}, "/srv/media/rpiomega:ro", ""),
        ({"/srv/media": "/home/pi/letters"}, "/srv/media", ""),
        ({"/srv/media": "/proc/self/cwd", "/proc/self/cwd": "/srv/a"}, "/srv/media", ""),
        ({"/srv/media/films": "/mnt/letters"}, "/srv/media/films:ro", "/srv/media"),
        ({"/srv/media": "/srv/vault"}, "/srv/media:ro", "/srv/vault"),
        ({"/srv/media": "/mnt/disk"}, "/mnt/disk", "/srv/media/films:ro"),
        ({"/srv/a": "/srv/b/link", "/srv/b/link": "/srv/c"}, "/srv/a /srv/b", ""),
        ({"/srv/a": "/srv/b/directory/.."}, "/srv/a", ""),
        ({"/srv/a": "/mnt/ssd/apps/vault", **ON_DISK}, "/srv/a", ""),
        ({"/srv/a": "/mnt/ssd", **ON_DISK}, "/srv/a", ""),
        ({"/var/lib/containerd": "/mnt/ssd/containerd"}, "/mnt/ssd:ro", ""),
        ({f"{DATA}/shop/volumes/a": "/root"}, f"{DATA}/shop/volumes/a", ""),
        ({"/mnt/ssd/apps/shop/project/a": "..", **ON_DISK}, f"{DATA}/shop/project/a", ""),
    ],
)
def test_a_link_gives_no_more_than_the_written_path(problems, links, own, others):
    assert problems(links, own, others)
    assert problems({}, own, others) == []


@pytest.mark.parametrize(
    ("links", "own", "others"),
    [
        ({"/srv/media": "/mnt/disk"}, "/srv/media/films /mnt/disk/music", "/srv/media/films /"),
        ({"/srv/media": "/mnt/disk"}, "/srv/media/films", "/srv/media"),
        (ON_DISK, f"{DATA}/shop/volumes/a /mnt/ssd/photos", "/mnt/ssd"),
        ({"/var/run": "/run", "/etc/resolv.conf": "/run/a"}, "/var/run/docker.sock /etc/resolv.conf:ro", ""),
        ({"/srv/loop": "loop"}, "/srv/loop", ""),
    ],
)
def test_the_links_of_the_owner_and_the_system_are_followed(problems, links, own, others):
    assert problems(links, own, others) == []


def test_a_link_does_not_stop_the_app_that_it_points_at(problems):
    assert problems({"/srv/a": "/srv/vault"}, "/srv/vault", others="/srv/a", installed="/srv/vault") == []


def test_an_external_volume_cannot_hide_a_nested_mount():
    volume = {"name": "media", "external": True}
    options = {"o": "bind", "device": "/srv/media"}
    assert mounts.volume_problem(volume, options, [Mount("/srv/media/films", writable=False)])
    assert not mounts.volume_problem(volume, options, [Mount("/srv/music", writable=True)])


def test_the_owner_can_replace_a_link_with_its_target(problems):
    assert problems({"/srv/media": "/mnt/disk"}, "/mnt/disk", installed="/srv/media") == []


@pytest.mark.parametrize(("container", "network"), [("a)\nprogram b", "shop"), ("a", "shop) if TRUE #")])
def test_no_name_becomes_configuration_of_haproxy(container, network):
    services = {"web": {"container_name": container, "networks": {"default": None}}}
    compose = {"name": "shop", "services": services, "networks": {"default": {"name": network}}}
    with pytest.raises(Failure):
        supervisor.proxy_configuration(AppVersion(compose, forwards=[Forward("web", 80)]), "10.0.0.2/24", "")


def test_a_harmless_mount_does_not_end_the_search_for_links(problems):
    assert problems({"/srv/b": "/root"}, "/srv/a /srv/b", installed="/srv/a")
    links = {"/srv/old": "/mnt/disk", "/srv/other": "/mnt"}
    assert problems(links, "/mnt/disk", installed="/srv/old /srv/other")


@pytest.mark.parametrize(("device", "is_refused"), [("/mnt/media", False), ("/etc", True)])
def test_an_existing_volume_must_bind_the_directory_that_the_version_names(device, is_refused):
    options = {"type": "none", "o": "bind", "device": "/mnt/media"}
    problem = mounts.volume_problem({"name": "media", "driver_opts": options}, options | {"device": device}, [])
    assert bool(problem) == is_refused


def test_the_files_of_configs_and_secrets_are_mounts_too():
    compose = {"services": {}, "configs": {"a": {"file": "/srv/a"}}, "secrets": {"b": {"file": "/srv/b"}}}
    assert mounts.of_compose(compose) == [Mount("/srv/a", writable=False), Mount("/srv/b", writable=False)]
