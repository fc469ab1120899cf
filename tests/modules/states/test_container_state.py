"""`container.image_present` and `container.running` against a real Docker Engine."""

import uuid

import failing_engine
import image_archives
import pytest
import tiny_image

from omega.board.docker import containers as docker_containers
from omega.board.docker import engine as docker_engine
from omega.system import layout
from omega.system.polling import until

docker = pytest.importorskip("docker")


@pytest.fixture(scope="module")
def engine():
    client = docker.DockerClient(base_url="unix:///var/run/docker.sock")
    yield client


@pytest.fixture(scope="module")
def image(engine):
    with tiny_image.on_host(engine) as tag:
        yield tag


@pytest.fixture(autouse=True)
def records_of_pulls(tmp_path, monkeypatch):
    monkeypatch.setattr(layout, "PULLS", str(tmp_path / "pulls"))
    monkeypatch.setattr(layout, "RUNNING_PULLS", str(tmp_path / "running"))


@pytest.fixture
def name(engine):
    """A container name nobody else uses; the container is removed afterwards."""
    made = f"rpiomega-test-{uuid.uuid4().hex[:8]}"
    yield made
    for container in engine.containers.list(all=True, filters={"name": made}):
        container.remove(force=True)


@pytest.fixture
def run(states, name, image):
    def run(test=False, seconds="600", **settings):
        with states(test=test) as loaded:
            return loaded["container.running"](
                name, image, entrypoint=["sleep"], command=[seconds], restart="no", stop_timeout=1, **settings
            )

    return run


def test_container_creation_is_idempotent(engine, name, run):
    assert run()["changes"] == {name: "create"}
    first = engine.containers.get(name).id
    again = run()
    assert again["result"] is True
    assert again["changes"] == {}
    assert engine.containers.get(name).id == first


def test_test_mode_matches_the_real_run_and_writes_nothing(engine, name, run):
    predicted = run(test=True)
    assert predicted["result"] is None
    assert engine.containers.list(all=True, filters={"name": name}) == []
    assert run()["changes"] == predicted["changes"]
    assert run(test=True)["result"] is True


def test_changed_settings_recreate_the_container(engine, name, run):
    run()
    first = engine.containers.get(name).id
    assert run(seconds="601")["changes"] == {name: "replace"}
    assert engine.containers.get(name).id != first


def test_a_stopped_container_is_started_again(engine, name, run):
    run()
    first = engine.containers.get(name)
    first.kill()
    assert run()["changes"] == {name: "start"}
    assert engine.containers.get(name).id == first.id


def test_a_changed_configuration_file_recreates_the_container(name, run, tmp_path):
    (tmp_path / "settings").write_text("one")
    run(config=[str(tmp_path)])
    assert run(config=[str(tmp_path)])["changes"] == {}
    (tmp_path / "settings").write_text("two")
    assert run(config=[str(tmp_path)])["changes"] == {name: "replace"}


def test_container_removal_is_predicted_and_keeps_the_volume(engine, name, run, states):
    run(volumes=[f"{name}:/data"])
    with states(test=True) as loaded:
        predicted = loaded["container.absent"](name)
    assert (predicted["result"], engine.containers.get(name).status) == (None, "running")
    with states() as loaded:
        assert loaded["container.absent"](name, stop_timeout=1)["changes"] == predicted["changes"] == {name: "remove"}
        assert loaded["container.absent"](name)["changes"] == {}
    engine.volumes.get(name).remove()


def test_an_unmanaged_container_is_not_removed(engine, image, name, states):
    engine.containers.create(image, ["sleep", "60"], name=name)
    with states() as loaded:
        answer = loaded["container.absent"](name)
    assert (answer["result"], answer["changes"]) == (True, {})
    assert engine.containers.get(name)


def test_an_unmanaged_container_is_not_replaced(engine, image, name, run):
    others = engine.containers.create(image, ["sleep", "60"], name=name)
    for test in (True, False):
        answer = run(test=test)
        assert (answer["result"], answer["changes"]) == (False, {})
        said = f"{name}: a container of that name exists and is not managed by rpiomega"
        assert said in answer["comment"]
    assert engine.containers.get(name).id == others.id


def test_test_mode_predicts_the_effect_of_a_new_image(name, run, states, image):
    def predicted():
        with states(test=True) as loaded:
            return loaded["container.running"](name, "rpiomega/absent:1")["changes"]

    assert predicted() == {name: "create"}
    run()
    assert predicted() == {name: {"old": image, "new": "rpiomega/absent:1"}}


@pytest.mark.cluster
def test_a_crash_looping_container_is_started_immediately(engine, image, name, states):
    def look():
        return engine.containers.get(name).attrs

    def pausing():  # the engine doubles its pause each time: this one is over six seconds
        seen = look()
        return seen["RestartCount"] >= 7 and seen["State"]["Restarting"] and seen["State"]["StartedAt"]

    # Loaded once: a busy machine needs longer for that than the engine pauses.
    with states() as loaded:
        settings = {"entrypoint": ["sleep"], "command": ["0"], "stop_timeout": 1}
        loaded["container.running"](name, image, **settings)
        before = until(pausing, 120, "a long pause between restarts", pause=0.05)
        assert loaded["container.running"](name, image, **settings)["changes"] == {name: "start"}
    assert look()["State"]["StartedAt"] != before


def test_an_archive_is_loaded_when_the_image_is_missing(engine, states, tmp_path):
    tag = f"rpiomega/archived:{uuid.uuid4().hex[:8]}"
    tiny_image.build(engine, tag)
    archive = tmp_path / "image.tar"
    archive.write_bytes(b"".join(engine.images.get(tag).save(named=True)))
    engine.images.remove(tag, force=True)
    with states() as loaded:
        assert loaded["container.image_present"](tag, archive=str(archive))["changes"] == {tag: "loaded"}
        assert loaded["container.image_present"](tag, archive=str(archive))["changes"] == {}
    engine.images.remove(tag, force=True)


def test_an_archive_of_another_image_is_reported(engine, image, states, tmp_path):
    archive = tmp_path / "image.tar"
    archive.write_bytes(b"".join(engine.images.get(image).save(named=True)))
    with states() as loaded:
        answer = loaded["container.image_present"]("rpiomega/absent:1", archive=str(archive))
    assert answer["result"] is False
    assert "contains another image" in answer["comment"]


@pytest.mark.parametrize("own_archive", [True, False])
def test_an_archive_for_another_architecture_is_not_loaded(states, machine_grains, tmp_path, monkeypatch, own_archive):
    monkeypatch.setattr(docker.models.images.ImageCollection, "load", lambda *_: pytest.fail("loaded"))
    archive = str(image_archives.write(tmp_path / "image.tar.gz", "s390x"))
    archives = {machine_grains["osarch"] if own_archive else "s390x": archive}
    with states() as loaded:
        answer = loaded["container.image_present"]("rpiomega/absent:1", archive=archives)
    assert (answer["result"], answer["changes"]) == (False, {})
    assert machine_grains["osarch"] in answer["comment"]


def test_a_corrupt_archive_is_reported(states, tmp_path):
    archive = tmp_path / "image.tar"
    archive.write_bytes(b"no tarball" * 100)
    with states() as loaded:
        answer = loaded["container.image_present"]("rpiomega/absent:1", archive=str(archive))
    assert (answer["result"], answer["changes"]) == (False, {})
    assert f"rpiomega/absent:1: {archive} cannot be loaded" in answer["comment"]
    assert "docker save" in answer["comment"]


@pytest.mark.parametrize(("hang", "cause"), [(False, "no space left on device"), (True, "Read timed out")])
def test_an_engine_that_fails_a_request_is_reported_with_its_cause(hang, cause):
    spec = docker_containers.spec_of(tiny_image.TAG, None, None, "bridge", "", [], [], "no")
    with failing_engine.serve(hang) as url:
        client = docker_engine.connect(url, timeout=0.3)
        for answer in (docker_containers.running(client, "one", spec), docker_containers.absent(client, "one")):
            assert (answer["result"], answer["changes"]) == (False, {})
            assert cause in answer["comment"]
            assert "journalctl -u docker" in answer["comment"]


def test_a_registry_that_does_not_answer_is_reported(states):
    with states() as loaded:
        answer = loaded["container.image_present"]("127.0.0.1:9/nothing:1")
    assert answer["result"] is False
    assert "127.0.0.1:9/nothing:1 cannot be pulled" in answer["comment"]


def test_an_interrupted_pull_is_reported_with_its_cause(states, monkeypatch):
    with failing_engine.serve(pulls=True) as url, states() as loaded:
        client = docker_engine.connect(url)
        monkeypatch.setattr(docker_engine, "connect", lambda **options: client)
        answer = loaded["container.image_present"]("tiny:1")
    assert (answer["result"], answer["changes"]) == (False, {})
    assert "tiny:1 cannot be pulled: no space left on device; " in answer["comment"]


def test_a_missing_image_is_reported(states):
    with states() as loaded:
        answer = loaded["container.running"]("rpiomega-test-none", "rpiomega/absent:1")
    assert answer["result"] is False
    assert "rpiomega/absent:1 is not on this node" in answer["comment"]
