"""What a backup saves where the mounts of apps nest and overlap."""

import pytest

from omega.apps.model.naming import APP_LABEL
from omega.apps.model.ownership import LIBRARY, OWN, Claim
from omega.backup.facts import BackupContainer, BackupFacts, PathInfo, Volume
from omega.backup.plan import plan
from omega.backup.settings import BackupSettings
from omega.repository.manifest import exclude_matcher
from omega.system.service_data import within


def is_saved(file, *apps, **settings):
    """`apps`: (its mounted path, "" or its backup mode or its exemption)."""
    containers = []
    claims = []
    for number, (path, label) in enumerate(apps):
        name = f"app{number}"
        use = {"shared": LIBRARY, "disposable": "disposable"}.get(label, OWN)
        labels = {APP_LABEL: name}
        if label and use == OWN:
            labels |= {"rpiomega.backup": label, "rpiomega.backup.dump": "dump"}
        exempt = {} if use == OWN else {path: label}
        containers.append(BackupContainer(name, name, "running", labels=labels, volumes=(path,), exempt=exempt))
        claims.append(Claim(path, name, use))
    paths = {path: PathInfo("folder") for path, _ in apps}
    volumes = tuple(Volume(path, path=path) for path in paths)
    paths["/srv"] = PathInfo("folder")
    disks = {"/": "ext4", "/mnt/a": "ext4", "/mnt/a/b/c/disk": "ext4"}
    facts = BackupFacts(volumes, tuple(containers), paths, disks, docker_root="/docker", claims=tuple(claims))
    groups = plan(facts, BackupSettings("pi1", paths=("/srv",), **settings)).groups
    return any(
        within(file, path) and not exclude_matcher(group.exclude)(file) for group in groups for path in group.paths
    )


def test_a_library_is_saved_unless_it_is_excluded():
    assert is_saved("/mnt/a/film", ("/mnt/a", "shared"))
    assert not is_saved("/mnt/a/film", ("/mnt/a", "shared"), volumes={"/mnt/a": "no"})
    assert not is_saved("/mnt/a/film", ("/mnt/a", "shared"), exclude=("/mnt/a",))
    assert not is_saved("/mnt/a/film", ("/mnt/a", "no"), ("/mnt/a", "no"), ("/mnt/a", "disposable"))


@pytest.mark.parametrize("label", ["no", "dump", "disposable", "shared"])
@pytest.mark.parametrize("neighbours", ["/mnt/a/b", "/mnt/a/b/c"])
def test_a_neighbours_label_drops_no_data_of_an_app(label, neighbours):
    apps = [("/mnt/a/b/c", ""), (neighbours, label)]
    for file in ("/mnt/a/b/c/photo", "/mnt/a/b/c/disk/photo"):
        assert is_saved(file, *apps)
        assert is_saved(file, *apps, ("/mnt/a", ""))


def test_a_dump_does_not_replace_the_library_of_its_service():
    labels = {APP_LABEL: "shop", "rpiomega.backup": "dump", "rpiomega.backup.dump": "dump"}
    claims = (Claim("/mnt/db", "shop", OWN), Claim("/mnt/photos", "shop", LIBRARY))
    paths = {claim.path: PathInfo("folder") for claim in claims}
    container = BackupContainer("1", "web", "running", labels=labels, volumes=tuple(paths))
    volumes = tuple(Volume(path, path=path) for path in paths)
    groups = plan(
        BackupFacts(volumes, (container,), paths, docker_root="/docker", claims=claims), BackupSettings("pi1", paths=())
    ).groups
    assert [(group.mode, group.paths) for group in groups] == [("dump", ()), ("pause", ("/mnt/photos",))]


def test_kept_data_is_not_saved():
    assert not is_saved("/mnt/a/.rpiomega-kept/shop-1/file", ("/mnt/a", ""))
    for apps in ([], [("/srv", "")]):
        assert not is_saved("/srv/rpiomega-data/shop.kept/1/file", *apps)
        assert is_saved("/srv/rpiomega-data/shop/notes.kept", *apps)
