"""`deploy` refuses a label `rpiomega.*` that would have no effect; a deployed app with one goes on."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from omega.apps.images.images import ImageFacts
from omega.apps.model import validation
from omega.apps.model.version import AppVersion
from omega.apps.records.record_store import AppRecord
from omega.apps.run.preflight import NodeReport
from omega.system import service_data
from rpiomega.apps.deploy import run
from rpiomega.apps.lock import DeploymentLock
from rpiomega.apps.project import app, compose, stack
from rpiomega.errors import BadInput

DATA = "rpiomega.data"


def project_of(labels, volume_labels=None, **service):
    mounts = [
        {"type": "bind", "source": "/mnt/photos", "target": "/photos"},
        {"type": "volume", "source": "db", "target": "/db/"},
    ]
    model = {section: {} for section in compose.SECTIONS}
    model.update(name="shop", volumes={"db": {"name": "shop_db", "labels": volume_labels or {}}})
    model["services"] = {"web": {"image": "web", "volumes": mounts, "labels": labels, **service}}
    return compose.Project([Path("/projects/shop/compose.yaml")], model, {}, "", [])


@pytest.mark.parametrize("convert", [app.convert, stack.convert])
@pytest.mark.parametrize(
    ("key", "value", "named"),
    [
        (DATA, "libary:/photos", ["libary", "disposable", "shared"]),
        (DATA, "shared:/photos, /db", ["/db", "disposable"]),
        ("rpiomega.backup", "Pauze", ["Pauze", "pause", "hot", "dump", "no"]),
        ("rpiomega.backup", "false", ["false", "pause"]),
        ("rpiomega.backup.start", "never", ["never", "no"]),
        ("rpiomega.remote", "yes", ["yes", "allow"]),
        ("rpiomega.backup.dumb", "pg_dump -p hunter2", ["rpiomega.backup.dump"]),
        ("RPiOmega.data", "shared", [DATA]),
    ],
)
def test_an_unknown_label_or_value_is_refused_with_the_valid_ones(convert, key, value, named):
    for project in (project_of({key: value}), project_of({}, deploy={"labels": {key: value}})):
        (problem,) = convert(project).problems
        assert all(text in problem for text in ("service web", key, *named))
        assert "hunter2" not in problem


@pytest.mark.parametrize("convert", [app.convert, stack.convert])
@pytest.mark.parametrize("labels", [{"rpiomega.backup": "cold"}, {DATA: "disposable"}])
def test_a_volume_has_only_a_backup_mode(convert, labels):
    (problem,) = convert(project_of({}, labels)).problems
    assert "volume db" in problem


def test_the_documented_labels_are_accepted_and_only_an_app_has_libraries():
    labels = {f"rpiomega.backup.{name}": "true" for name in ("dump", "restore", "check")}
    labels |= {"rpiomega.backup": "dump", "rpiomega.backup.start": "no", "rpiomega.remote": "allow", "other": "x"}
    project = project_of({**labels, DATA: "library:/photos, own:/db"}, {"rpiomega.backup": "no"})
    assert app.convert(project).problems == []
    assert len(stack.convert(project).problems) == 2


@pytest.fixture
def build(monkeypatch):
    """`build(label, known)` runs the part of `deploy` that reads the images; `known`: their facts."""
    monkeypatch.setattr(run, "Builder", lambda *_: SimpleNamespace(run=dict))
    monkeypatch.setattr(run, "manager_logins", lambda *_: {})
    monkeypatch.setattr(run, "_with_routes", lambda _known, record, _project: record)

    def invoke(label, known):
        monkeypatch.setattr(run, "read_images", lambda *_: known)
        project = project_of({DATA: label})
        builds = SimpleNamespace(unbuilt_images={}, users=[])
        decision = SimpleNamespace(
            record=AppRecord(0, 0, version=app.convert(project).version, node="a"),
            node=SimpleNamespace(builds=builds, old=None, logins={}, report=NodeReport()),
            spec=SimpleNamespace(project=project, request=SimpleNamespace(original=None)),
            grants=SimpleNamespace(admit=lambda record: (record, None)),
        )
        return run.build(SimpleNamespace(session=None, dry_run=False), decision, DeploymentLock("shop"))

    return invoke


IMAGES = {"web": ImageFacts(["/cache"], [])}


@pytest.mark.parametrize("mount", ["/photo", "/photos/2024", "db", "/photos disposable:/db"])
def test_a_path_that_is_no_mount_is_refused_with_the_mounts(build, mount):
    with pytest.raises(BadInput) as raised:
        build(f"library:{mount}", IMAGES)
    (problem,) = raised.value.__notes__
    assert all(text in problem for text in ("service web", mount, "/cache, /db, /photos"))


@pytest.mark.parametrize("mount", ["", "/photos/", "/mnt/photos", "/db", "shop_db", "/cache"])
def test_a_mount_is_named_by_either_end_and_may_come_from_the_image(build, mount):
    assert build(f"disposable:{mount}", IMAGES).record


def test_a_dry_run_that_lacks_the_image_cannot_tell_which_mounts_there_are(build):
    assert build("disposable:/cache", {}).record


def test_a_deployed_app_with_such_labels_starts_and_all_its_data_is_backed_up():
    labels = {DATA: "libary:/photos, disposable:/nowhere", "rpiomega.bakup": "no"}
    version = AppVersion.from_text(app.convert(project_of(labels)).version.to_text())
    assert list(validation.problems(version.compose)) == []
    assert {"/mnt/photos", "shop_db"} <= set(version.backed_up_volumes())


@pytest.mark.parametrize(
    "label", ["disposable, library:/photos", "own:/photos, disposable", "disposable, libary:/photos"]
)
def test_an_entry_that_names_a_mount_overrides_one_for_all_mounts(label):
    assert service_data.exemption({DATA: label}, "/mnt/photos", "/photos") == ""
    assert service_data.exemption({DATA: label}, "shop_db", "/db") == "disposable"
