"""Docker's data root is measured and copied within a timeout, or left unchanged."""

import errno
import json
import os

import pytest
from dockerds import missing

from omega.core import process
from omega.docker import data, settings
from omega.docker import service as docker_service


@pytest.fixture
def hanging(tmp_path, monkeypatch):
    """A `cp` and a `du` that hang, as on an unresponsive disk."""
    programs = tmp_path / "bin"
    programs.mkdir()
    for name in ("cp", "du"):
        (programs / name).write_text("#!/bin/sh\nexec sleep 60\n")
        (programs / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{programs}:{os.environ['PATH']}")
    monkeypatch.setattr(data, "COPY_TIMEOUT", 0.2)
    monkeypatch.setattr(data, "MEASURE_TIMEOUT", 0.2)


@pytest.fixture
def roots(tmp_path):
    """An old data root with a volume, and a place for a new one."""
    (tmp_path / "old/volumes/one").mkdir(parents=True)
    (tmp_path / "old/volumes/one/file").write_text("content")
    return str(tmp_path / "old"), str(tmp_path / "new")


def test_a_data_root_is_copied_completely(roots):
    old, new = roots
    data.copy(old, new)
    assert data.incomplete(new), "nothing names it yet: a power cut now must not leave two roots"
    assert data.complete(new) is True
    assert sorted(os.listdir(new)) == ["volumes"]
    assert data.contents(new) == ["volumes"]


@pytest.mark.usefixtures("hanging")
def test_a_hung_copy_times_out_and_is_cleaned_up(roots):
    old, new = roots
    with pytest.raises(data.DataError, match=f"{old} was not copied to {new}: `cp` timed out"):
        data.copy(old, new)
    assert os.listdir(new) == []


def test_leftovers_of_an_interrupted_copy_count_as_free_space(roots, monkeypatch):
    old, new = roots
    monkeypatch.setattr(data, "check_mounted", lambda path: None)
    monkeypatch.setattr(data, "_free_mb", lambda path: 1)
    os.makedirs(f"{new}/volumes")
    for folder, size in ((old, 3), (new, 2)):
        with open(f"{folder}/volumes/data", "wb") as file:
            file.write(bytes(size << 20))
    with open(os.path.join(new, data.COPYING), "wb"):
        pass
    assert data.needs_copy(old, new, move=True) is True


@pytest.mark.usefixtures("hanging")
def test_a_disk_that_cannot_be_measured_is_reported(roots, monkeypatch):
    monkeypatch.setattr(data, "check_mounted", lambda path: None)
    with pytest.raises(data.DataError, match=f"{roots[0]}: `du` timed out"):
        data.needs_copy(*roots, move=True)


class Systemd(docker_service.Service):
    """A fake systemd that records the engine's settings at each start."""

    def __init__(self, path):
        self.path, self.started_on, self.text = path, [], None

    def program(self):
        return "/usr/sbin/dockerd", []

    def active(self):
        return True

    def stop(self):
        return None

    def restart(self):
        self.started_on.append(json.loads(self.path.read_text()).get("data-root"))

    def mount_dropin(self):
        return self.text

    def set_mount_dropin(self, text):
        self.text = text


@pytest.mark.skipif(bool(missing()), reason=missing() or "")
def test_a_power_cut_during_the_copy_keeps_the_old_data_root(roots, tmp_path, monkeypatch):
    old, new = roots
    path = tmp_path / "daemon.json"
    path.write_text(json.dumps({"data-root": old}))
    service = Systemd(path)
    monkeypatch.setattr(data, "check_mounted", lambda path: None)

    def run():
        found = settings.Settings(
            str(path), {"data-root": new}, service, move_data=True, record=str(tmp_path / "record")
        )
        assert found.check() is True
        return found.write() and found.restart()

    def power_cut(command, timeout, **options):
        if command[0] == "cp":
            os.makedirs(f"{new}/volumes")
            raise KeyboardInterrupt
        return real_run(command, timeout, **options)

    with monkeypatch.context() as once:
        real_run = process.run
        once.setattr(process, "run", power_cut)
        with pytest.raises(KeyboardInterrupt):
            run()
    assert json.loads(path.read_text())["data-root"] == old, "what starts now is half of the data"
    assert service.text is None

    assert run() is None
    assert service.started_on == [new]
    assert data.mount_of(new) in service.text
    with open(f"{new}/volumes/one/file", encoding="utf-8") as file:
        assert file.read() == "content"


def killed(command, timeout):
    """A `cp` that dies without output."""
    return process.Result(-9)


def read_only(command, timeout):
    raise OSError(errno.EROFS, os.strerror(errno.EROFS), "volumes")


@pytest.mark.skipif(bool(missing()), reason=missing() or "")
@pytest.mark.parametrize(("run", "said"), [(killed, "code -9"), (read_only, "Read-only file")])
def test_a_failed_copy_restarts_the_engine_with_the_old_data_root(roots, tmp_path, monkeypatch, run, said):
    old, new = roots
    path = tmp_path / "daemon.json"
    path.write_text(json.dumps({"data-root": old}))
    service = Systemd(path)
    monkeypatch.setattr(data, "check_mounted", lambda path: None)
    found = settings.Settings(str(path), {"data-root": new}, service, move_data=True, record=str(tmp_path / "record"))
    assert found.check() is True
    assert found.write() == "restart"
    monkeypatch.setattr(process, "run", run)
    assert said in found.restart()
    assert service.started_on == [old]


@pytest.mark.skipif(bool(missing()), reason=missing() or "")
def test_no_container_keeps_running_in_the_old_data_root(roots, tmp_path, monkeypatch):
    """With live-restore a stopped engine leaves them running: what they write after the copy was lost."""
    old, new = roots
    path = tmp_path / "daemon.json"
    text = json.dumps({"data-root": old, "live-restore": True})
    path.write_text(text)
    running, steps = {"LiveRestoreEnabled": True}, []

    class Live(Systemd):
        def reload(self):
            running["LiveRestoreEnabled"] = json.loads(path.read_text())["live-restore"]

        def stop(self):
            steps.append((running["LiveRestoreEnabled"], path.read_text() == text))

    monkeypatch.setattr(data, "check_mounted", lambda path: None)
    monkeypatch.setattr(settings.engine, "info", lambda base_url: running)
    found = settings.Settings(
        str(path), {"data-root": new}, Live(path), move_data=True, record=str(tmp_path / "record"), info=dict(running)
    )
    assert found.check() is True
    assert found.write() and found.restart() is None
    assert steps == [(False, True)]
    assert json.loads(path.read_text()).items() >= {"data-root": new, "live-restore": True}.items()


def test_a_preexisting_owner_setting_is_preserved(tmp_path):
    path = tmp_path / "daemon.json"
    path.write_text('{"insecure-registries": ["nas:5000"]}')
    for site in ({"insecure-registries": ["nas:5000"]}, {}):
        found = settings.Settings(str(path), site, Systemd(path), record=str(tmp_path / "record"))
        found.write()
        assert json.loads(path.read_text()) == {"insecure-registries": ["nas:5000"]}


def test_a_preexisting_owner_entry_is_preserved(tmp_path):
    path, own = tmp_path / "daemon.json", {"log-opts": {"max-size": "50m", "tag": "x"}}
    path.write_text(json.dumps(own))
    for site in ({"log-opts": {"max-size": "50m", "max-file": "5"}}, {}):
        found = settings.Settings(str(path), site, Systemd(path), record=str(tmp_path / "record"))
        found.write()
    assert json.loads(path.read_text()) == own


def test_a_symlink_to_the_new_data_root_needs_no_copy(tmp_path, monkeypatch):
    """As a guide for a Pi with an SSD has it: `ln -s /mnt/ssd/docker /var/lib/docker`."""
    monkeypatch.setattr(data, "check_mounted", lambda path: None)
    (tmp_path / "ssd/docker/volumes/own").mkdir(parents=True)
    (tmp_path / "docker").symlink_to(tmp_path / "ssd/docker")
    for old in (tmp_path / "docker", f"{tmp_path}/ssd/docker/", f"{tmp_path}/ssd/../ssd/docker"):
        for move in (False, True):
            assert data.needs_copy(str(old), f"{tmp_path}/ssd/docker", move) is False
    with pytest.raises(data.DataError, match="inside"):
        data.needs_copy(f"{tmp_path}/ssd/docker", f"{tmp_path}/ssd/docker/data", True)
