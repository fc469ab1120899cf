"""The images of apps on a real engine: tags and pins, `image` beside `build`, and the problems of a registry."""

import json

import app_site
import pytest
import tiny_registry
from app_project import Project

from omega.apps.images import images, registry, registry_errors, repository
from omega.backup import container_config
from omega.system import dockerd, layout

pytestmark = pytest.mark.cluster
UPDATE_CHECK = f"cd {app_site.PROGRAMS} && python3 -m omega.apps.images.update_check"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with app_site.running(["pi1", "pi2"], tmp_path_factory.mktemp("workstation")) as site:
        yield site


@pytest.fixture
def app(site, name):
    with Project(site, name[:13]) as project:
        project.publish("a", Labels={"app": project.name})  # an image that no other test has pulled
        yield project
    site.registry.passwords.clear()
    site.master.run("rm -rf /root/.docker")


def container(app):
    return app.host.docker.inspect_container(f"{app.name}-main-1")


def logins(site, password):
    return {site.registry.host: {"auth": tiny_registry.auth(password)}}


def log_in(site, password):
    config = json.dumps({"auths": logins(site, password)})
    site.master.run("mkdir -p /root/.docker && cat > /root/.docker/config.json", config)


def test_two_apps_run_under_one_tag_and_each_keeps_its_digest(site, app):
    tag = app.main["image"]
    app.deploy("--node=pi1")
    first = container(app)
    assert first["Config"]["Image"] == tag
    assert "@sha256:" in container_config.describe(app.host.daemon.client(), first["Id"])["image"]
    app.host.run("docker image prune --all --force")

    with Project(site, "other") as other:
        app.publish("b")
        other.main["image"] = f"{tag}:latest"
        other.deploy("--node=pi1")
        app.publish("c")
        app.host.run(f"docker pull {tag}")
        pulled = app.host.docker.inspect_image(tag)["Id"]
        app.host.run("docker image prune --force")
        site.registry.failures[app.name] = 503

        app.command("start")
        assert container(app)["State"]["StartedAt"] == first["State"]["StartedAt"]

        app.host.run(f"docker rm --force {app.name}-main-1 other-main-1")
        with site.process("start", app.name) as one, site.process("start", "other") as two:
            assert [one.wait(), two.wait()] == [0, 0]
        assert [app.running(), other.running()] == ["1 a", "1 b"]
        assert container(other)["Config"]["Image"] == f"{tag}:latest"
        assert app.host.docker.inspect_image(tag)["Id"] == pulled


def test_a_renewed_login_reaches_a_worker_and_its_update_check(site, app):
    app.host = site["pi2"]
    site.registry.passwords[app.name] = "first"
    log_in(site, "first")
    app.deploy("--node=pi2", "--with-registry-auth")

    site.registry.passwords[app.name] = "second"
    assert f"docker login {site.registry.host}" in app.command("update", code=1).output
    app.deploy("--pull", code=2)  # the tag under which the app runs is no local image to fall back to

    log_in(site, "second")
    app.command("update")
    app.publish("b")
    app.host.run(UPDATE_CHECK)
    assert app.name in app.host.run(f"cat {layout.APP_VERSIONS}/{app.name}/observations.json")


@pytest.mark.long
def test_a_withdrawn_image_blocks_neither_an_update_nor_a_restore(site, app):
    site.registry.publish("side", Env=["RELEASE=side"])
    app.compose["services"]["side"] = {**app.main, "image": f"{site.registry.host}/side"}
    app.deploy("--node=pi1")
    site.backups.back_up("pi1")
    first = container(app)["Image"]
    site.registry.withdraw("side")
    site.registry.withdraw(app.name)
    app.publish("b")
    assert "/side" in app.command("update", code=1).output
    assert app.running() == "1 b"

    app.host.run(f"docker image rm {first}")
    app.run("echo newer >> /data/log")
    assert "--current-version" in app.command("restore app", "--yes", code=1).output
    assert app.log()[-1] == "newer"
    app.command("restore app", "--yes", "--current-version")
    assert "newer" not in app.log()
    assert app.running() == "1 b"


def test_an_image_beside_a_build_is_pulled_if_the_node_can_run_it(site, app):
    def is_built(*options):
        return "would build" in app.deploy("--dry-run", "--node=pi1", *options).output

    app.main["build"] = "."
    assert not is_built()  # and needs no Dockerfile
    app.write("Dockerfile", "FROM scratch")
    assert is_built("--build")
    app.publish("a", architecture="s390x")
    assert is_built()
    site.registry.withdraw(app.name)
    assert is_built()
    app.publish("a")
    app.main["pull_policy"] = "build"
    assert is_built()


def test_a_dry_run_adds_no_pull_and_neither_does_an_update_without_a_new_image(site, app):
    pulls = site.registry.pulls
    app.deploy("--dry-run", "--node=pi1")
    app.deploy("--node=pi1")
    assert pulls[app.name] == 2  # for its size, and the pull itself

    app.host.run(f"rm -r {repository.CACHE}")  # as a boot does
    app.command("update")
    app.host.run(UPDATE_CHECK)
    assert pulls[app.name] == 2

    app.publish("b", Labels={"app": app.name})  # as in the fixture: the node has the plain one from another test
    app.host.run(UPDATE_CHECK)
    app.command("update", "--dry-run")
    app.command("update")
    assert (app.running(), pulls[app.name]) == ("1 b", 4)


def test_the_errors_of_the_engine_are_classified(site, app, monkeypatch, tmp_path):
    def kinds(image, stored):
        with pytest.raises(registry.RegistryError) as pull:
            registry.pull(image, stored, "", lambda _: None)
        problems = [pull.value.problem, images.resolve([image], stored)[image].problem]
        print(problems)
        return {problem.kind for problem in problems}

    monkeypatch.setattr(dockerd, "SOCKET", site.master.daemon.base_url.removeprefix("unix://"))
    monkeypatch.setattr(repository, "CACHE", str(tmp_path))
    tag = app.main["image"]
    assert kinds(f"{tag}:typo", {}) == {registry_errors.NOT_FOUND}
    assert kinds(f"{tag}@sha256:{'0' * 64}", {}) == {registry_errors.WITHDRAWN}
    assert kinds("127.0.0.1:1/shop", {}) == {registry_errors.DOWN}
    for status, kind in ((429, registry_errors.RATE_LIMIT), (503, registry_errors.DOWN)):
        site.registry.failures[app.name] = status
        assert kinds(tag, {}) == {kind}
    site.registry.failures.clear()

    site.registry.passwords[app.name] = "valid"
    assert kinds(tag, {}) == {registry_errors.NO_LOGIN}
    assert kinds(tag, logins(site, "expired")) == {registry_errors.LOGIN_REJECTED}
    for own, stored in (("valid", "expired"), ("expired", "valid")):
        monkeypatch.setattr(registry, "own_logins", logins(site, own).copy)
        assert registry.read_manifest(tag, logins(site, stored)).digest == site.registry.tags[app.name]
