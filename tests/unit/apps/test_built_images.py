"""Builds: the context, the registry's secrets, placement by architecture, and the collection of old images."""

import base64
import datetime
import io
import os
import tarfile
from pathlib import Path
from unittest import mock

import pytest
import yaml

from omega.agent.board import Board
from omega.apps.images.built_registry import REPOSITORIES, CollectImages, EnableRegistry, delete_pull_password
from omega.apps.model import built_images
from omega.backup.config_files import backup_paths
from omega.cluster.secrets.store import Store
from omega.master import removal
from omega.stacks import built
from omega.stacks.run import with_platforms
from omega.system import layout, process
from rpiomega.apps.project import context
from rpiomega.errors import BadInput

SITE = {
    "nodes": {
        "master": {"address": "10.0.0.1", "roles": ["master", "worker"]},
        "manager": {"address": "10.0.0.2", "roles": ["manager"]},
        "worker": {"address": "10.0.0.3"},
    }
}


def archived(section, folder):
    stream = io.BytesIO()
    context.write_archive(context.parse({"context": str(folder), **section}, "web"), stream)
    stream.seek(0)
    with tarfile.open(fileobj=stream) as archive:
        return set(archive.getnames())


def test_the_context_honours_dockerignore_but_keeps_the_dockerfile(tmp_path):
    for name in ("Dockerfile", "app.py", ".env", "a.log", "keep.log"):
        (tmp_path / name).touch()
    (tmp_path / ".dockerignore").write_text("# comment\n.*\n*.log\n!keep.log\nDockerfile\n")
    assert archived({}, tmp_path) == {".dockerignore", "Dockerfile", "app.py", "keep.log"}


def test_a_dockerfile_outside_the_context_is_added(tmp_path):
    (tmp_path / "app").mkdir()
    (tmp_path / "Dockerfile").touch()
    assert archived({"dockerfile": "../Dockerfile"}, tmp_path / "app") == {context.EXTERNAL_DOCKERFILE}


@pytest.mark.parametrize("section", [{}, {"dockerfile_inline": "", "ssh": ["default"]}])
def test_an_unusable_build_section_is_refused(tmp_path, section):
    with pytest.raises(BadInput):
        archived(section, tmp_path)


def test_a_redeployment_keeps_the_platforms_of_an_unchanged_image():
    def spec(image, **placement):
        return {"TaskTemplate": {"ContainerSpec": {"Image": image}, "Placement": placement}}

    deployed = spec("a", Platforms=[{"Architecture": "arm64"}])
    assert with_platforms(spec("a"), deployed) == deployed
    assert with_platforms(spec("b"), deployed) == spec("b")


def test_only_managers_get_logins_and_only_after_the_first_build(tmp_path):
    store = Store(tmp_path)
    assert store.registry_for(SITE, "master") is None
    (tmp_path / built_images.ENABLED).touch()
    assert {name: set(store.registry_for(SITE, name)) for name in SITE["nodes"]} == {
        "master": {"ca", "cert", "key", "passwords"},
        "manager": {"ca", "logins"},
        "worker": {"ca"},
    }


@pytest.mark.parametrize("manager", [False, True])
def test_an_eviction_replaces_the_pull_password_and_that_of_a_manager_all_secrets(tmp_path, monkeypatch, manager):
    def secrets():
        master = store.registry_for(SITE, "master")
        return {**master.pop("passwords"), **master}

    monkeypatch.setattr(removal.transfer, "export_keys", mock.Mock())
    board = Board(str(tmp_path))
    store = Store(board.path(layout.SECRETS))
    store.consul_for(SITE, "master")
    assert not delete_pull_password(board)
    (store.root / built_images.ENABLED).touch()
    before = secrets()
    removal.rotate_secrets(mock.Mock(), manager, str(store.root))
    assert delete_pull_password(board)
    changed = {name for name, value in secrets().items() if value != before[name]}
    assert changed == ({"pull", "push", "ca", "cert", "key"} if manager else {"pull"})


@pytest.mark.parametrize("change", [{"manager": {"address": "10.0.0.2"}}, {}], ids=["demoted", "removed"])
def test_a_former_manager_cannot_push(tmp_path, change):
    store = Store(tmp_path)
    store.consul_for(SITE, "master")
    (tmp_path / built_images.ENABLED).touch()
    others = {"master": SITE["nodes"]["master"], "second": {"address": "10.0.0.4", "roles": ["manager"]}}
    before = store.registry_for({"nodes": SITE["nodes"] | others}, "master")["passwords"]
    assert store.registry_for({"nodes": others | SITE["nodes"]}, "master")["passwords"] == before

    site = {"nodes": others | change}
    after = store.registry_for(site, "master")["passwords"]
    assert (after["push"] != before["push"], after["pull"]) == (True, before["pull"])
    (login,) = store.registry_for(site, "second")["logins"]["push"]["auths"].values()
    assert base64.b64decode(login["auth"]).decode() == f"push:{after['push']}"


def test_the_registry_is_backed_up_unless_it_is_excluded():
    assert built_images.STORAGE in backup_paths("master", SITE, {}, has_registry=True)
    assert built_images.STORAGE not in backup_paths("master", SITE, {})
    assert built_images.STORAGE not in backup_paths("master", SITE, {"exclude": [built_images.STORAGE]}, True)


def compose_at(address):
    images = {"web": f"{address}:5490/shop/web:0123456789ab@sha256:ff", "db": "10.0.0.9:5000/db:1@sha256:ff"}
    return {"services": {name: {"image": image} for name, image in images.items()}}


def test_built_images_follow_the_master_to_its_new_address():
    assert built.with_current_registry(compose_at("10.0.0.9"), SITE) == compose_at("10.0.0.1")


@pytest.mark.parametrize(("tags", "missing"), [(["0123456789ab"], False), (["other"], True), ([], True), (None, False)])
def test_an_image_is_missing_only_if_the_registry_says_so(monkeypatch, tags, missing):
    monkeypatch.setattr(built, "_tags", lambda *request: {("10.0.0.1:5490", "shop/web"): tags}[request])
    assert built.is_image_missing(compose_at("10.0.0.1")) == missing


def test_the_states_use_the_same_constants():
    defaults = yaml.safe_load((Path(__file__).parents[3] / "salt/rpiomega/defaults.yaml").read_text())["registry"]
    for key in ("ports", "config", "storage", "push_config"):
        assert defaults[key] == getattr(built_images, key.upper())


def test_collection_keeps_the_running_the_previous_and_newer_images(tmp_path, monkeypatch):
    board = Board(str(tmp_path))
    monkeypatch.setattr(process, "logged", lambda *_, **__: process.Result(0))
    manifests = Path(board.path(REPOSITORIES), "shop/web/_manifests")

    def push(tag, time):
        for folder in (f"tags/{tag}/current", f"tags/{tag}/index/sha256/{tag}", f"revisions/sha256/{tag}"):
            (manifests / folder).mkdir(parents=True)
            (manifests / folder / "link").touch()
            os.utime(manifests / folder / "link", (time, time))

    def collect(with_imported=False, **deployed):
        step = CollectImages("shop", deployed, with_imported).on(board)
        step.apply()
        step.verify()
        assert set(os.listdir(manifests / "tags")) == set(os.listdir(manifests / "revisions/sha256"))
        return set(os.listdir(manifests / "tags"))

    for time, tag in enumerate(("one", "two"), 1):
        push(tag, time)
        collect(web=tag)
    for time, tag in enumerate(("failed", "three", "concurrent"), 3):
        push(tag, time)
    assert collect(web="three") == collect(web="three") == {"two", "three", "concurrent"}
    for tag in ("four", "five", "six"):  # a rollback can return to each version that has ended recently
        push(tag, datetime.datetime.now().timestamp())
        remaining = collect(web=tag)
    assert remaining == {"three", "four", "five", "six"}
    push("imported-a-b", 1)
    assert collect() == {"imported-a-b"}
    assert collect(with_imported=True) == set()


def test_enabling_the_registry_leaves_only_private_files_in_the_secrets_folder(tmp_path):
    board = Board(str(tmp_path))
    EnableRegistry().on(board).apply()
    modes = {path.name: path.stat().st_mode & 0o777 for path in Path(board.path(layout.SECRETS)).iterdir()}
    assert modes == {built_images.ENABLED: 0o600}
