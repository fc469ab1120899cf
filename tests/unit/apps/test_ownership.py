"""Whose a path is, and what the first deployment guesses."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from simulated_docker import version_of
from test_app_checkpoints import activate, create_node

from omega.apps.data import data_plans, libraries
from omega.apps.model import ownership
from omega.apps.model.ownership import LIBRARY, OWN, Claim
from omega.apps.model.trees import Tree, common, covered
from omega.system import files
from omega.system.service_data import DISPOSABLE, LABEL

PATHS = ["/a", "/a/b", "/a/b/c", "/a/b/c/d", "/a/b c", "/ab"]
APPS = ["films", "photos"]
any_claims = st.lists(
    st.builds(Claim, st.sampled_from(PATHS), st.sampled_from(APPS), st.sampled_from([OWN, LIBRARY, DISPOSABLE]))
)


@pytest.fixture
def node(tmp_path, monkeypatch):
    return create_node(tmp_path, monkeypatch)


def test_the_narrowest_writable_mount_owns_a_path():
    claims = [Claim("/mnt/storage", "films", OWN), Claim("/mnt/storage/photos", "photos", OWN)]
    assert ownership.own_trees("films", claims) == [Tree("/mnt/storage", ["photos"])]
    assert ownership.own_trees("photos", claims) == [Tree("/mnt/storage/photos")]
    assert list(ownership.paths_left("films", claims)) == ["/mnt/storage/photos"]
    assert not ownership.paths_left("photos", claims)


@pytest.mark.parametrize(
    "other", [Claim("/a", "photos", OWN), Claim("/a", "photos", DISPOSABLE), Claim("/a", "", LIBRARY)]
)
def test_a_path_with_a_second_writer_is_a_library(other):
    claims = [Claim("/a", "films", OWN), other]
    assert not ownership.own_trees("films", claims)
    assert ownership.library_trees("films", claims) == [Tree("/a")]


@pytest.mark.parametrize("uses", [(OWN, LIBRARY), (LIBRARY, OWN), (DISPOSABLE, OWN, LIBRARY)])
def test_a_path_that_an_app_mounts_both_as_its_own_and_as_a_library_is_never_rewound(uses):
    claims = [Claim("/a", "films", use) for use in uses]
    assert not ownership.own_trees("films", claims)
    assert ownership.library_trees("films", claims) == [Tree("/a")]


def test_a_library_that_an_app_only_reads_has_no_data_of_another_app():
    claims = [Claim("/a/b", "photos", OWN), Claim("/c", "photos", OWN)]
    assert ownership.read_only_trees(["/a", "/c", "/c/d"], claims) == [Tree("/a", ["b"])]


@given(any_claims)
def test_a_path_is_in_one_tree_of_its_owner_and_in_no_other(claims):
    for path in PATHS:
        owner = ownership.owner_of(path, claims)
        holders = [app for app in APPS for tree in ownership.own_trees(app, claims) if tree.covers(path)]
        assert holders == ([owner.app] if owner.use == OWN else [])


@given(any_claims, any_claims)
def test_common_trees_cover_what_both_lists_cover(before, after):
    first = ownership.own_trees("films", before)
    second = ownership.own_trees("films", after)
    for path in PATHS:
        assert covered(path, common(first, second)) == (covered(path, first) and covered(path, second))


@pytest.mark.parametrize(
    ("name", "content", "is_library"),
    [
        ("Photos", [], True),
        ("urlaub", ["2019/a.JPG", "2019/b.heic", "Thumbs.db"], True),
        ("archive", ["a.jpg", "b.jpg", "digikam4.db"], True),
        ("photos", ["a.jpg", "index.sqlite"], False),
        ("config", ["poster.jpg", "cover.jpg", "index.sqlite"], False),
        ("media", ["pg/PG_VERSION"], False),
        ("config", ["logo.png", "settings.json"], False),
        ("data", [], False),
    ],
)
def test_photos_and_films_are_guessed_to_be_a_library_and_databases_are_not(node, name, content, is_library):
    path = str(node.root / name)
    for file in content:
        files.write(f"{path}/{file}", "")
    assert libraries.suggest(version_of(binds=[path]), [path]) == {path: is_library}


@pytest.mark.parametrize(("label", "asks"), [("", True), (LIBRARY, False)])
def test_a_database_in_a_library_is_data_that_the_checkpoint_lacks_unless_a_label_says_otherwise(node, label, asks):
    path = str(node.root / "photos")
    version = replace(version_of(binds=[path], service={"labels": {LABEL: label}}), uses={path: LIBRARY})
    activate(version)
    assert not data_plans.for_update(version).unsaved
    files.write(f"{path}/index.db", "")
    assert bool(data_plans.for_update(version).unsaved) == asks
