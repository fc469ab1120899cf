"""A path outside two projects, such as ../media, is one directory on the node."""

from dataclasses import replace

import pytest

from omega.apps.model import mounts, naming, permissions
from omega.apps.model.permissions import Footprint
from omega.apps.records.record_store import AppRecord
from omega.plans.remove import RemovalFacts, plan_removal
from omega.system.errors import Refused
from rpiomega.apps import locations
from rpiomega.apps.project import app
from rpiomega.apps.project.compose import Project

FILMS = naming.folder_of("films")
BOOKS = naming.folder_of("books")


class Site:
    """Projects in checkouts of a site folder, and the master's records."""

    def __init__(self, root):
        self.root = root
        self.records = {}

    def deploy(self, place, source, read_only=False, checkout="one", is_in_site=True):
        """Deploy the project in a directory of a checkout, and return the path that it mounts on the node."""
        folder = self.root / checkout / place
        folder.mkdir(parents=True, exist_ok=True)
        mount = {"type": "bind", "source": str((folder / source).resolve()), "target": "/d", "read_only": read_only}
        model = {"name": folder.name, "services": {"web": {"image": "a", "volumes": [mount]}}}
        model |= {section: {} for section in ("networks", "volumes", "configs", "secrets")}
        project = Project([folder / "compose.yaml"], model, {}, source, [])
        project = replace(project, site_folder=self.root / checkout if is_in_site else None)
        self.converted = app.convert(project, self.records)
        self.records[folder.name] = AppRecord(0, 0, source=project.origin, version=self.converted.version)
        (path,) = self.converted.version.paths()
        return path


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    return Site(tmp_path)


@pytest.mark.parametrize(
    ("first", "place", "second", "path"),
    [
        ("../media", "books", "../media", f"{FILMS}/parent/media"),
        ("../media", "books", "../media/books", f"{FILMS}/parent/media/books"),
        ("../media/films", "books", "../media", f"{FILMS}/parent/media"),
        ("../media", "more/books", "../../media", f"{FILMS}/parent/media"),
        ("./db", "books", "../films/db", f"{FILMS}/project/db"),
        ("../media", "more/books", "../media", f"{BOOKS}/parent/media"),
        ("../../media", "books", "../media", f"{BOOKS}/parent/media"),
        ("../media", "books", "../media2", f"{BOOKS}/parent/media2"),
        ("./db", "books", "./db", f"{BOOKS}/project/db"),
    ],
)
def test_the_same_path_is_the_same_directory_from_any_checkout(site, first, place, second, path):
    own = site.deploy("films", first)
    for checkout in ("two", "one"):
        assert site.deploy(place, second, checkout=checkout) == path
        assert site.deploy("films", first, checkout=checkout) == own


def test_projects_outside_a_site_folder_share_too(site):
    assert site.deploy("films", "../media", is_in_site=False) == site.deploy("books", "../media", is_in_site=False)
    assert site.deploy("music", "../media", checkout="unrelated", is_in_site=False).startswith(
        naming.folder_of("music")
    )


def test_the_second_app_uploads_nothing_and_needs_the_owners_permission(site):
    (site.root / "one/films/db").mkdir(parents=True)
    site.deploy("films", "./db")
    path = site.deploy("books", "../films/db")
    assert not site.converted.sources
    assert not mounts.Mount(path, writable=True).belongs_to("books")
    comparison = permissions.compare(
        "books", None, site.records["books"], [Footprint.of("films", site.records["films"])]
    )
    assert list(comparison.missing) == [f"shared:films:{path}"]


def test_an_app_never_leaves_the_data_that_it_has(site):
    site.deploy("films", "../media")
    shared = site.deploy("books", "../media")
    films = site.records.pop("films")
    assert site.deploy("books", "../media") == shared

    site.records.clear()
    own = site.deploy("books", "../media")
    site.records["films"] = films
    assert site.deploy("books", "../media") == own
    assert site.converted.notes


def test_a_reader_that_came_first_is_named_and_joins_at_its_next_deployment(site):
    (site.root / "one/media").mkdir(parents=True)
    assert site.deploy("books", "../media", read_only=True).startswith(f"{BOOKS}/files/")
    path = site.deploy("films", "../media")
    assert "books" in str(site.converted.notes)
    assert site.deploy("books", "../media", read_only=True) == path
    assert site.deploy("films", "../media", read_only=True) == path


def test_a_folder_that_another_app_mounts_is_not_deleted(site):
    site.deploy("films", "../media")
    site.deploy("books", "../media")
    facts = RemovalFacts("films", is_deployed=False, neighbours=[site.records["books"].version])
    assert plan_removal(facts, with_data=False, timeout=1)
    with pytest.raises(Refused):
        plan_removal(facts, with_data=True, timeout=1)


def test_the_folder_of_a_replicated_app_is_not_shared(site):
    site.deploy("films", "../media")
    films = site.records["films"]
    site.records["films"] = replace(films, version=replace(films.version, replicate="auto"))
    site.deploy("books", "../media")
    assert site.converted.problems


def test_a_place_is_shown_as_it_was_written(site):
    assert locations.as_written("films", site.deploy("apps/films", "../../media")) == "../../media"
