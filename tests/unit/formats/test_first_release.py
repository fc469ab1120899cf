"""What the first release has stored on a master and a node opens whole. write_first_release.py has created it."""

import json
import subprocess
import sys
import tarfile
from dataclasses import replace
from pathlib import Path

import pytest
from simulated_docker import SimulatedNode

from omega.apps.data import kept, store
from omega.apps.records import history, placement_history, record_store, supervisor_service
from omega.apps.run import first_release, journal, requirements, runtime
from omega.backup import facts as backup_facts
from omega.backup import modes
from omega.backup.settings import BackupSettings
from omega.board.site import check
from omega.board.site import file as site_file
from omega.plans import deploy, rollback
from omega.system import layout, mounts
from rpiomega.backup import master_archive
from rpiomega.backup.archive import encrypted
from rpiomega.remote.session import Session
from rpiomega.site import load

ROOT = Path(__file__).resolve().parents[3]
STORED = Path(__file__).with_name("first_release.tar")
# The sample's folders that `SimulatedNode` has under other names.
PLACES = {"rpiomega-data": "APP_DATA", "app_versions": "APP_VERSIONS", "app_releases": "APP_RELEASES"}


def unpack(root, relocate=lambda text: text):
    with tarfile.open(STORED) as archive:
        for member in filter(tarfile.TarInfo.isfile, archive):
            path = Path(relocate(f"{root}/{member.name.removeprefix('./')}"))
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(relocate(archive.extractfile(member).read().decode()))


@pytest.fixture
def secrets(tmp_path_factory):
    """The master's secrets folder, byte for byte."""
    root = tmp_path_factory.mktemp("master")
    unpack(root)
    return str(root / "secrets")


@pytest.fixture
def node(tmp_path, monkeypatch):
    """The node, with its /srv moved into a temporary folder."""

    def relocate(text):
        text = text.replace("/srv/", f"{tmp_path}/")
        for name, place in PLACES.items():
            text = text.replace(f"{tmp_path}/{name}", f"{tmp_path}/{place}")
        return text

    simulated = SimulatedNode(tmp_path, monkeypatch)
    simulated.mounted.append("/")
    unpack(tmp_path, relocate)
    monkeypatch.setattr(first_release, "NEEDS", f"{tmp_path}/app_needs")
    monkeypatch.setattr(layout, "BACKUP_STATE", f"{tmp_path}/backup_state")
    return simulated


def read_blog(secrets):
    return record_store.parse(record_store.read_all(secrets)["blog"])


def texts_in(*folders):
    return sorted(path.read_text() for folder in folders for path in Path(folder).rglob("*") if path.is_file())


def test_an_app_keeps_its_version_its_options_and_its_routes(secrets):
    record = read_blog(secrets)
    assert (record.node, record.ingress_option, record.auto_update) == ("pi1", "diary", True)
    assert record.version.id == history.read(secrets, "blog")[-2].version
    assert [entry["name"] for entry in record.routes.entries] == ["diary"]
    assert record.routes.labels["traefik.http.middlewares.login.basicauth.users"] == "ada:$apr1$sample"
    stored = json.loads(record_store.read_all(secrets)["blog"])["compose"]["services"]["supervisor"]
    service = supervisor_service.spec(record)
    assert service["TaskTemplate"]["ContainerSpec"]["Env"] == [f"FORWARDS={stored['environment']['FORWARDS']}"]
    assert set(record.routes.labels) == {key for key in stored["deploy"]["labels"] if key.startswith("traefik.")}
    assert record_store.parse(record.to_text()) == record
    assert record_store.auto_updated(secrets) == ["blog"]


def test_a_stack_stays_a_stack(secrets):
    record = record_store.parse(record_store.read_all(secrets)["front"])
    assert (type(record), record.with_registry_auth) == (record_store.StackRecord, True)
    assert record.services["web"]["environment"] == {"PRICE": "$$5"}


def test_the_history_has_each_version_and_the_former_node(secrets):
    versions = [record_store.read_earlier(secrets, "blog", entry.version) for entry in history.read(secrets, "blog")]
    assert [item.version.images for item in versions] == [[f"nginx:1.{minor}"] for minor in (25, 25, 26, 27)]
    path = record_store.placement_history_path(secrets, "blog")
    placement_history.add(path, "pi3", secrets)
    assert [assignment.node for assignment in placement_history.read(path)] == ["pi2", "pi1", "pi3"]


def test_only_the_nodes_that_have_had_an_app_learn_its_paths(secrets):
    records = record_store.read_all(secrets)
    assert record_store.former_host_data(secrets, records, "pi2") == {"blog": ["/srv/photos"]}
    assert record_store.former_host_data(secrets, records, "pi") == {}


def test_the_site_opens_on_the_workstation_and_on_the_master(secrets):
    folder = Path(secrets).parent
    assert load(folder / "site.sls", files=False).swarm.spec.task_history == 3
    schema = json.loads((ROOT / "_pillar/site_schema.json").read_text())
    assert check.problems(site_file.read(str(folder)), schema) == []


def test_a_master_archive_returns_the_site_and_the_records(secrets, tmp_path):
    """write_first_archive.py has created it."""
    passphrase = tmp_path / "passphrase"
    passphrase.write_text("a sample passphrase")
    passphrase.chmod(0o600)
    source = encrypted.read(STORED.with_name("first_archive.age"))
    archive = master_archive.load(Session(tmp_path / "site.sls"), source, passphrase)

    assert load(tmp_path / "site.sls", files=False).swarm.spec.task_history == 3
    for path in filter(Path.is_file, Path(secrets).rglob("*")):
        assert archive.read(f"{layout.SECRETS}/{path.relative_to(secrets)}") == path.read_bytes()
    assert record_store.parse(archive.read(f"{layout.SECRETS}/stacks/blog.json").decode()).ingress_option == "diary"


def test_a_shared_path_stays_out_of_the_backups_until_its_label_changes(node, monkeypatch):
    films = f"{node.root}/films"
    volume = backup_facts.Volume(films, path=films)
    users = (
        backup_facts.BackupContainer("c0ffee", "blog-web-1", "running", volumes=(films,), exempt={films: "shared"}),
    )

    def reason_to_skip(version):
        Path(runtime.App("blog").version_file).write_text(version.to_text())
        return modes.opt_out_reason(volume, "hot", users, backup_facts.gather(None, []), BackupSettings("pi1"))

    old = runtime.App("blog").installed()
    new = type(old)(json.loads(json.dumps(old.compose)))
    assert "shared" in reason_to_skip(old)
    assert "shared" in reason_to_skip(deploy.with_known_uses(new, old))
    assert not reason_to_skip(new)  # of an app that this release has deployed first
    new.services["web"]["labels"]["rpiomega.data"] = ""
    assert deploy.with_known_uses(new, old).uses.get(films) != "shared"


def test_kept_data_is_listed_and_no_file_is_lost(node):
    volume = node.add_volume("front_db")
    Path(f"{volume}.before-restore-20270101T120000Z").write_text("a stack's volume")
    Path(f"{node.root}/photos.moved-by-ada").write_text("the owner's")
    first_release.adopt({})

    found = [(item.reason, texts_in(item.path) if Path(item.path).is_dir() else item.path) for item in kept.read_all()]
    assert sorted(texts for reason, texts in found if reason == "moved") in (
        [["before the move"] * 2],
        [["before the move"]] * 2,  # a second has passed between the two renames
    )
    assert [texts for reason, texts in found if reason == "before-restore"] == [["before the restore"] * 2]
    assert sorted(Path(path).read_text() for reason, path in found if reason == "replaced") == [
        "a dump",
        "a stack's volume",
    ]
    assert [reason for reason, _ in found if reason in ("before-update", "failed")] == [
        "before-update",
        "before-update",
        "failed",
    ]
    assert {item.expires for item in kept.read_all() if item.reason in ("moved", "before-restore")} == {None}
    assert sorted(path.name for path in Path(layout.APP_DATA).iterdir()) == ["blog", "blog.kept"]
    assert sorted(path.name for path in node.root.glob("photos*")) == ["photos", "photos.moved-by-ada"]
    assert [item.path for item in requirements.registered("blog")] == ["/dev/ttyUSB0"]

    listed = kept.read_all()
    first_release.adopt({})
    assert kept.read_all() == listed


def test_the_copies_outside_an_apps_data_are_listed_where_they_are(node, monkeypatch):
    monkeypatch.setattr(layout, "BACKUP_SETTINGS", f"{node.root}/settings.json")
    Path(layout.BACKUP_SETTINGS).write_text(json.dumps({"paths": [f"{node.root}/home"]}))
    node.add_container("files", Mounts=[{"Type": "bind", "Source": str(node.root / "APP_DATA")}])
    node.add_container("player", Mounts=[{"Type": "bind", "Source": str(node.root / "music")}])
    originals = ["home/ada/notes.txt", "music/album/song.mp3", f"{node.add_volume('wiki')}/pages/start"]
    copies = [node.root / f"{name}.before-restore-20270101T120000Z" for name in originals]
    copies.append(node.root / ".rpiomega-moving-photos")  # of an interrupted move
    for copy in copies:
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_text("kept")
    first_release.adopt({})
    listed = [item.path for item in kept.read_all() if item.reason == "replaced" and not item.path.endswith(".dump")]
    assert sorted(listed) == sorted(map(str, copies))


def test_deleting_a_copy_that_is_a_link_spares_what_it_leads_to(node):
    copy = Path(f"{node.add_volume('wiki')}.before-restore-20270101T120000Z")
    copy.symlink_to(node.root / "photos")
    for _ in range(2):
        first_release.adopt({})
    (name,) = [item.name for item in kept.read_all() if "wiki" in item.name or "photos" in item.name]
    kept.delete_replaced(name)
    assert (node.root / "photos/one.jpg").exists()
    assert not copy.is_symlink()


def test_a_node_that_an_app_has_left_lists_its_host_data(node):
    Path(runtime.App("blog").version_file).unlink()
    first_release.adopt({"blog": [f"{node.root}/photos"]})
    moved = [item.path for item in kept.read_all() if item.reason == "moved"]
    assert texts_in(*moved) == ["before the move"] * 2


@pytest.mark.parametrize("is_absent", [False, True])
def test_the_next_apply_looks_again_only_while_a_disk_is_absent(node, monkeypatch, is_absent):
    if is_absent:
        monkeypatch.setattr(mounts, "expected", lambda: [f"{node.root}/photos"])
    first_release.adopt({})
    assert Path(first_release.NEEDS).exists() == is_absent


def test_the_next_apply_looks_again_for_a_disk_that_is_mounted_by_hand(node):
    app = runtime.App("blog")
    photos = f"{node.root}/photos"
    Path(app.version_file).write_text(replace(app.installed(), disks={photos: photos}).to_text())
    first_release.adopt({})
    assert Path(first_release.NEEDS).exists()


def test_kept_data_stays_listed_while_a_disk_that_is_mounted_by_hand_is_absent(node):
    disk = node.root / "usb"
    (disk / "films.moved").mkdir(parents=True)
    (disk / "films.moved/one.mkv").write_text("the only copy")
    node.mounted.append(str(disk))
    first_release.adopt({"cinema": [f"{disk}/films"]})
    (listed,) = store.read_all("cinema")

    node.mounted.remove(str(disk))
    disk.rename(node.root / "unplugged")
    store.expire()
    assert store.read_all("cinema") == [listed]


def test_the_history_offers_the_checkpoints(node, secrets):
    first_release.adopt({})
    entries = history.read(secrets, "blog")
    checkpoints = store.read_all("blog")
    with_data = [entry.number for entry in entries if rollback._checkpoint_of(entry, entries, checkpoints)]
    assert with_data == [2, 3]
    (failed,) = [item for item in checkpoints if item.reason == "failed"]
    assert rollback._release_of(failed, entries) == entries[-1].time


def test_an_interrupted_rollback_gets_its_data(node):
    first_release.adopt({})
    app = runtime.App("blog")
    with app.locked():
        store.rewind(app, journal.read("blog").checkpoint, 0.0)
    assert (Path(app.folder) / "volumes/pages/index.html").read_text() == "second version"
    assert (node.root / "photos/one.jpg").read_text() == "second version"


@pytest.mark.parametrize("name", ["omega.apps.supervisor", "omega.apps.node.supervisor"])
def test_a_supervisor_that_is_still_running_finds_its_program(name):
    command = [sys.executable, "-IB", "omega/run.py", name]
    done = subprocess.run(command, cwd=ROOT / "_utils", capture_output=True, text=True, timeout=60, check=False)
    assert "omega/apps/run/supervisor.py" in done.stderr  # which lacks its arguments
