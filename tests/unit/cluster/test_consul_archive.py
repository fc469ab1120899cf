"""`consul.archive` in a cluster with several architectures."""

from types import SimpleNamespace

import image_archives
import pytest
import yaml
from site_problems import kinds, on_master, on_workstation

from omega.cluster.membership import Membership
from rpiomega.backup import site_files
from rpiomega.errors import NodeError
from rpiomega.remote.session import Session
from rpiomega.setup import upload
from rpiomega.setup.bootstrap import Bootstrap

NODES = {"pi1": {"address": "192.168.1.10", "roles": ["master", "manager"]}}
MIXED = {"amd64": "amd64.tar.gz", "armhf": "arm.tar.gz"}


def site_text(archive):
    return yaml.safe_dump({"rpiomega": {"cluster": "omega", "nodes": NODES, "consul": {"archive": archive}}})


@pytest.fixture
def session(tmp_path):
    """Return a function that opens a site with this `consul.archive`."""
    image_archives.write(tmp_path / "amd64.tar.gz", "amd64")
    image_archives.write(tmp_path / "arm.tar.gz", "arm")
    image_archives.write(tmp_path / "both.tar.gz", "amd64", "arm64")
    (tmp_path / "other.tar.zst").write_bytes(b"\x28\xb5\x2f\xfd")

    def create(archive):
        (tmp_path / "site.sls").write_text(site_text(archive))
        return Session(tmp_path / "site.sls")

    return create


def test_the_master_serves_the_archive_of_each_architecture(session):
    assert {file.name for file in upload.served_files(session(MIXED)).values()} == set(MIXED.values())
    assert on_master(yaml.safe_load(site_text(MIXED))["rpiomega"]) == []


@pytest.mark.parametrize(
    ("archive", "key", "kind"),
    [
        ({"aarch64": "a.tar"}, "consul.archive.aarch64", "choice"),
        ({"arm64": 3}, "consul.archive.arm64", "type"),
        (["a.tar"], "consul.archive", "type"),
    ],
)
def test_an_invalid_value_is_one_problem_on_both_sides(tmp_path, archive, key, kind):
    text = site_text(archive)
    assert kinds(on_workstation(tmp_path, text)) == kinds(on_master(yaml.safe_load(text)["rpiomega"])) == [(key, kind)]


def test_each_archive_must_exist_and_have_its_own_file_name(tmp_path):
    (tmp_path / "consul.tar").touch()
    problems = on_workstation(tmp_path, site_text({"amd64": "consul.tar", "arm64": "arm/consul.tar"}))
    assert set(kinds(problems)) == {("consul.archive.arm64", "not_found"), ("consul.archive.arm64", "duplicate")}


@pytest.mark.parametrize(
    ("archive", "architecture"),
    [(MIXED, "armhf"), ("amd64.tar.gz", "amd64"), ("both.tar.gz", "arm64"), ("other.tar.zst", "arm64"), ("", "arm64")],
)
def test_a_matching_or_unknown_archive_is_accepted(session, archive, architecture):
    upload.check_consul_archive(session(archive), architecture)


@pytest.mark.parametrize("archive", [MIXED, "amd64.tar.gz", {"arm64": "arm.tar.gz"}])
def test_a_board_without_a_matching_archive_is_refused_before_any_step(session, archive):
    run = Bootstrap(session(archive))
    memberships = {"pi1": Membership(start=[], architecture="arm64")}
    run.preflight = SimpleNamespace(passed=lambda name: None, memberships=memberships)
    with pytest.raises(NodeError, match="arm64"):
        run._steps(SimpleNamespace(name="pi1", start=print, advance=print), run.site.master)


def test_a_new_workstation_gets_all_archives_from_the_backup(tmp_path):
    text = site_text({"amd64": "/lost/amd64.tar", "arm64": "arm64.tar"})
    restored = site_files.restore(text, tmp_path, lambda key, name: name.encode(), False, print)
    paths = yaml.safe_load(restored)["rpiomega"]["consul"]["archive"].values()
    assert [(tmp_path / path).read_text() for path in paths] == ["amd64.tar", "arm64.tar"]


@pytest.mark.parametrize("saved", [b"", b"saved copy"])
@pytest.mark.parametrize("value", ["~/private", "../private"])
def test_a_restored_site_file_cannot_have_a_file_of_the_workstation_uploaded(tmp_path, monkeypatch, value, saved):
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "private").write_text("the owner's")
    folder = tmp_path / "site"
    folder.mkdir()
    restored = site_files.restore(site_text(value), folder, lambda key, name: saved, False, print)
    assert yaml.safe_load(restored)["rpiomega"]["consul"]["archive"] == "restored/private"
