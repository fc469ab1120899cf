"""`rpiomega deploy` from a second copy of the site does not undo what the first has deployed."""

import os
import shutil
import subprocess
from dataclasses import replace

import pytest
from test_app_list import Home, project_text, write

from omega.apps.records import history, record_store, source_store

ENV = "apps/blog/.env"
COMPOSE = "apps/blog/compose.yaml"
WITH_SECRET = {"environment": {"PASSWORD": "${PASSWORD}"}}


@pytest.fixture
def home(tmp_path, monkeypatch):
    """`second` is a checkout that has fetched both apps."""
    home = Home(tmp_path, monkeypatch)
    write(home.folder, {ENV: "PASSWORD=revoked\n"})
    home.add("blog", **WITH_SECRET)
    home.add("wiki")
    home.second = home.clone()
    home.fetch(home.second)
    return home


def deployed_text(home):
    return record_store.read_all(home.secrets)["blog"]


def test_an_edit_of_another_app_does_not_bring_a_revoked_secret_back(home):
    write(home.folder, {ENV: "PASSWORD=replaced\n"})
    assert home.deploy() == ["blog"]
    write(home.second, {"apps/wiki/compose.yaml": project_text(command="serve")})

    assert home.deploy(folder=home.second, code=1) == ["wiki"]
    assert ENV in home.result.output
    assert history.author() in home.result.output
    assert not home.deploy(COMPOSE, "--yes", folder=home.second, code=1)
    assert "revoked" not in deployed_text(home)

    (home.second / ENV).unlink()
    home.fetch(home.second)
    write(home.second, {ENV: "PASSWORD=third\n"})
    assert home.deploy(folder=home.second) == ["blog"]
    assert not home.deploy("--name=blog", code=1)
    assert home.deploy("--name=blog", "--overwrite") == ["blog"]


def test_nor_after_a_deployment_whose_outcome_is_open(home):
    write(home.folder, {ENV: "PASSWORD=replaced\n"})
    home.failing.add("blog")
    home.deploy(code=1)
    home.failing.clear()
    assert not home.deploy(folder=home.second, code=1)
    write(home.folder, {ENV: "PASSWORD=corrected\n"})
    assert home.deploy() == ["blog"]


def test_nor_a_secret_from_the_shell(home, monkeypatch):
    monkeypatch.setenv("TOKEN", "revoked")
    home.add("mail", "--allow=env:TOKEN", environment={"TOKEN": "${TOKEN}"})
    second = shutil.copytree(home.folder, home.folder.parent / "copy")
    monkeypatch.setenv("TOKEN", "replaced")
    assert home.deploy() == ["mail"]
    monkeypatch.setenv("TOKEN", "revoked")
    assert not home.deploy(folder=second, code=1)


def test_nor_an_outdated_entry(home):
    assert home.deploy(COMPOSE, "--ingress=none") == ["blog"]
    assert not home.deploy(folder=home.second, code=1)


def test_a_removed_app_does_not_return(home):
    record_store.save(home.secrets, "blog", None)
    assert not home.deploy(folder=home.second, code=1)


def test_a_change_that_git_has_brought_can_be_edited(home):
    newer = {COMPOSE: project_text(command="serve", **WITH_SECRET)}
    write(home.folder, newer)
    assert home.deploy() == ["blog"]
    write(home.second, newer)
    commit = "git init -q && git add -A && git -c user.name=owner -c user.email=owner@example.org commit -qm pulled"
    subprocess.run(["sh", "-c", commit], cwd=home.second, check=True)
    write(home.second, {COMPOSE: project_text(command="debug", **WITH_SECRET)})
    assert home.deploy(folder=home.second) == ["blog"]


def test_without_digests_on_the_master_only_a_later_edit_is_deployed(home):
    write(home.folder, {ENV: "PASSWORD=replaced\n"})
    home.deploy()
    summary = replace(source_store.read_summary(home.secrets, "blog"), files={})  # as release 0.1.0 has left it
    source_store.save(home.secrets, "blog", source_store.read(home.secrets, "blog"), summary)
    assert not home.deploy(folder=home.second, code=1)

    write(home.folder, {ENV: "PASSWORD=third\n"})
    later = record_store.parse(deployed_text(home)).created + 1
    os.utime(home.folder / ENV, (later, later))
    assert home.deploy() == ["blog"]


@pytest.mark.parametrize("options", [[], ["--volumes"]])
def test_a_removed_app_returns_only_on_purpose(home, options):
    fresh = shutil.copytree(home.second, home.folder.parent / "fresh", ignore=shutil.ignore_patterns("*.seen"))
    home.remove("blog", *options)
    for folder in (home.second, fresh):
        assert not home.deploy(folder=folder, code=1)
        assert f"blog was removed by {history.author()}" in home.result.output
        assert not home.deploy(COMPOSE, "--yes", folder=folder, code=1)
    assert home.deploy(COMPOSE) == ["blog"]

    home.remove("blog", *options)
    assert home.deploy("--name=blog", "--overwrite", folder=fresh) == ["blog"]

    home.remove("blog", *options)
    shutil.copy(home.folder / "site.sls", home.second)  # as `git pull` does
    assert home.deploy(folder=home.second) == []
    assert home.deploy(COMPOSE, folder=home.second) == ["blog"]


def test_nor_does_one_from_outside_the_site_folder(home):
    file = str(write(home.folder.parent / "mail", {"compose.yaml": project_text()}) / "compose.yaml")
    for folder in (home.folder, home.second):
        assert home.deploy(file, folder=folder) == ["mail"]
    home.remove("mail", "--volumes")
    assert not home.deploy(file, folder=home.second, code=1)
    assert home.deploy(file) == ["mail"]
