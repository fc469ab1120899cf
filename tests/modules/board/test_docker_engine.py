"""`docker_engine.configured` on a real engine: merge, validation, reload or restart, and rollback."""

import json
import pathlib
import signal
import subprocess

import docker
import failing_engine
import pytest
from dockerds import Dockerds, Unsupported, missing

from omega.board.docker import data, service
from omega.board.docker import settings as docker_settings
from omega.system import layout

pytestmark = pytest.mark.cluster


class Service(service.DockerUnit):
    """A fake systemd for an engine in separate namespaces."""

    daemon = None

    def program(self):
        return "/usr/sbin/dockerd", ["-H", "fd://"]

    def active(self):
        return self.daemon.dockerd.poll() is None

    def restart(self):
        try:
            self.daemon.restart()
        except Unsupported as error:
            return str(error)
        return None

    def reload(self):
        self.daemon.send_signal(signal.SIGHUP)


@pytest.fixture(scope="module")
def daemon():
    if missing():
        pytest.skip(missing())
    with Dockerds(["engine"]) as nodes:
        yield nodes["engine"]


@pytest.fixture
def configured(daemon, states, tmp_path, monkeypatch):
    """Run the state; what others wrote into the file is one key."""
    monkeypatch.setattr(Service, "daemon", daemon)
    monkeypatch.setattr(service, "DockerUnit", Service)
    monkeypatch.setattr(layout, "DOCKER_RECORD", str(tmp_path / "record"))
    monkeypatch.setattr(docker_settings, "MOUNT_DROP_INS", (str(tmp_path / "drop-in"),))
    path = daemon.root / "daemon.json"
    path.write_text(json.dumps({"shutdown-timeout": 20}))

    def run(test=False, **settings):
        with states(test=test) as loaded:
            return loaded["docker_engine.configured"](str(path), base_url=daemon.base_url, **settings)

    return run


def info(daemon):
    client = daemon.client()
    try:
        return client.info()
    finally:
        client.close()


def on_file(daemon):
    return json.loads((daemon.root / "daemon.json").read_text())


def test_settings_are_merged_and_restart_the_engine_only_if_required(configured, daemon):
    process = daemon.dockerd.pid
    first = configured(settings={"log-driver": "local", "log-opts": {"max-size": "1m"}})
    assert first["result"] is True, first
    assert first["changes"]["engine"] == "restart"
    assert daemon.dockerd.pid != process
    assert info(daemon)["LoggingDriver"] == "local"
    assert on_file(daemon) == {"shutdown-timeout": 20, "log-driver": "local", "log-opts": {"max-size": "1m"}}

    process = daemon.dockerd.pid
    same = {"log-driver": "local", "log-opts": {"max-size": "1m"}}
    assert configured(settings=same)["changes"] == {}
    predicted = configured(test=True, settings=same, mirrors=["http://10.0.0.1:5000"])
    assert (predicted["result"], predicted["changes"]["engine"]) == (None, "reload")
    assert "registry-mirrors" not in on_file(daemon)
    second = configured(settings=same, mirrors=["http://10.0.0.1:5000"], insecure_registries=["10.0.0.1:5001"])
    assert second["result"] is True, second
    assert second["changes"]["engine"] == "reload"
    assert daemon.dockerd.pid == process
    assert info(daemon)["RegistryConfig"]["Mirrors"] == ["http://10.0.0.1:5000/"]
    assert "10.0.0.1:5001" in info(daemon)["RegistryConfig"]["IndexConfigs"]

    third = configured(settings=same)
    assert third["result"] is True, third
    assert on_file(daemon) == {"shutdown-timeout": 20, **same}
    assert not info(daemon)["RegistryConfig"]["Mirrors"]  # null since 26


def test_the_image_store_needs_a_restart_and_other_features_a_reload(configured, daemon):
    store = {"features": {"containerd-snapshotter": False}}
    assert configured(settings=store)["changes"]["engine"] == "restart"
    assert info(daemon)["ID"]
    more = {"features": {"containerd-snapshotter": False, "buildkit": True}}
    assert configured(settings=more)["changes"]["engine"] == "reload"


@pytest.mark.parametrize(("version", "action"), [("26.1.5", "reload"), ("28.5.2", "restart"), ("29.5.2", "reload")])
def test_an_engine_that_loses_its_pools_in_a_reload_is_restarted(
    configured, daemon, tmp_path, monkeypatch, version, action
):
    program = tmp_path / "dockerd"
    program.write_text(f"#!/bin/sh\necho 'Docker version {version}, build 1'\n")  # it accepts all settings, too
    program.chmod(0o755)
    monkeypatch.setattr(Service, "program", lambda self: (str(program), []))
    pools = [{"base": "10.9.0.0/16", "size": 24}]
    (daemon.root / "daemon.json").write_text(json.dumps({"default-address-pools": pools}))
    assert configured(test=True, mirrors=["http://10.0.0.1:5000"])["changes"]["engine"] == action


ROTATED = {"log-driver": "json-file", "log-opts": {"max-size": "10m", "max-file": "3"}}


@pytest.mark.long
@pytest.mark.parametrize(
    ("settings", "named"),
    [
        ({"log-opts": {"max-size": "10x"}}, "10x"),
        ({"log-opts": {"max-file": 0}}, "max-file"),
        ({"log-driver": "loki"}, "loki"),
        ({"log-driver": "journald", "log-opts": {"max-size": "5m"}}, "max-size"),
    ],
    ids=json.dumps,
)
def test_log_settings_that_break_containers_or_the_engine_are_rolled_back(configured, daemon, settings, named):
    answer = configured(settings=settings, defaults=ROTATED)
    assert (answer["result"], answer["changes"]) == (False, {})
    assert named in answer["comment"]
    assert on_file(daemon) == {"shutdown-timeout": 20}
    after = info(daemon)
    assert (after["LoggingDriver"], after["Images"], after["Containers"]) == ("json-file", 0, 0)


def test_invalid_owner_settings_are_not_blamed_on_the_site_file(configured, daemon):
    (daemon.root / "daemon.json").write_text('{"labels": ["no-value"]}')
    answer = configured(settings={"debug": True}, defaults=ROTATED)
    (daemon.root / "daemon.json").write_text("{}")
    assert answer["result"] is False
    assert answer["comment"].startswith(f"{daemon.root}/daemon.json is invalid: ")
    assert "site file" not in answer["comment"]


def test_passwords_are_neither_returned_nor_world_readable(configured, daemon, tmp_path, monkeypatch):
    path, word = daemon.root / "daemon.json", "hunter2-not-shown"
    path.write_text(json.dumps({"log-driver": "splunk", "log-opts": {"splunk-token": word}, "shutdown-timeout": 20}))
    path.chmod(0o600)
    seen, run = [], subprocess.Popen

    def watched(command, *arguments, **options):
        if "--config-file" in command:
            name = pathlib.Path(command[command.index("--config-file") + 1])
            seen.append(not name.is_relative_to("/proc/self/fd") and name.stat().st_mode & 0o077)
        return run(command, *arguments, **options)

    monkeypatch.setattr(subprocess, "Popen", watched)
    site = {"labels": [f"token={word}"], "log-driver": "json-file", "log-opts": {}}
    for test in (True, False):
        answer = configured(settings=site, test=test)
        assert answer["result"] is (None if test else True), answer
        assert word not in str(answer)
    assert set(seen) == {False}
    kept = [path, path.with_name("daemon.json.before-rpiomega"), tmp_path / "record"]
    assert [oct(file.stat().st_mode & 0o777) for file in kept] == ["0o600"] * 3
    path.chmod(0o644)
    kept[1].unlink()


@pytest.mark.long
def test_settings_removed_from_the_owners_file_are_backed_up(configured, daemon):
    own = '{"log-driver": "local", "mtu": 1400}'
    (daemon.root / "daemon.json").write_text(own)
    answer = configured(settings={"log-driver": "none"})
    assert answer["result"] is True, answer
    copy = daemon.root / "daemon.json.before-rpiomega"
    assert str(copy) in answer["comment"]
    assert copy.read_text() == own
    copy.unlink()
    assert configured(settings={"log-driver": "local"})["result"] is True
    assert not copy.exists()


def test_a_symlinked_daemon_json_stays_a_symlink(configured, daemon, tmp_path):
    path, real = daemon.root / "daemon.json", tmp_path / "own.json"
    real.write_text('{"shutdown-timeout": 20}')
    path.unlink()
    path.symlink_to(real)
    try:
        assert configured(settings={"debug": True})["result"] is True
        assert path.is_symlink()
        assert json.loads(real.read_text()) == {"shutdown-timeout": 20, "debug": True}
    finally:
        path.unlink()
        path.write_text("{}")


def test_a_directory_instead_of_the_file_is_a_one_line_error(configured, daemon):
    path = daemon.root / "daemon.json"
    path.unlink()
    path.mkdir()
    try:
        answer = configured(settings={"debug": True})
        assert answer["result"] is False
        assert str(path) in answer["comment"]
        assert "Is a directory" in answer["comment"]
    finally:
        path.rmdir()
        path.write_text("{}")


@pytest.mark.long
def test_a_file_that_cannot_be_written_leaves_the_engine_and_the_record_as_they_were(configured, daemon, tmp_path):
    path = daemon.root / "daemon.json"
    process = daemon.dockerd.pid
    if subprocess.run(["mount", "--bind", path, path], check=False).returncode:
        pytest.skip("no mount here")
    try:
        answer = configured(settings={"log-driver": "local"})
    finally:
        subprocess.run(["umount", path], check=True)
    assert answer["result"] is False
    assert str(path) in answer["comment"]
    assert daemon.dockerd.pid == process
    assert not (tmp_path / "record").exists()


# -- swarm compatibility -------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("own", "said"),
    [
        ({"live-restore": True}, "set it to false"),
        ({"iptables": False}, "published ports and overlay networks do not work"),
        ({"userns-remap": "default"}, "Consul's container"),
    ],
    ids=json.dumps,
)
def test_swarm_incompatible_owner_settings_are_reported_before_writing(configured, daemon, own, said):
    text = json.dumps(own)
    (daemon.root / "daemon.json").write_text(text)
    answer = configured(settings={"debug": True}, defaults=ROTATED, swarm=True)
    assert answer["result"] is False
    assert f"{next(iter(own))} in {daemon.root}/daemon.json: " in answer["comment"]
    assert said in answer["comment"]
    assert (daemon.root / "daemon.json").read_text() == text
    assert configured(settings={"debug": True}, swarm=None)["result"] is True or "userns-remap" in own


@pytest.mark.long
def test_the_site_can_override_live_restore_so_the_engine_joins(configured, daemon):
    (daemon.root / "daemon.json").write_text('{"live-restore": true}')
    daemon.restart()
    assert info(daemon)["LiveRestoreEnabled"] is True
    client = daemon.client()
    try:
        with pytest.raises(docker.errors.APIError, match="live-restore"):
            client.swarm.init(advertise_addr=daemon.address)
        answer = configured(settings={"live-restore": False}, swarm=True)
        assert (answer["result"], answer["changes"]["engine"]) == (True, "reload"), answer
        client.swarm.init(advertise_addr=daemon.address)
        client.swarm.leave(force=True)
    finally:
        client.close()


@pytest.mark.long
def test_an_unapplied_live_restore_setting_is_reported(configured, daemon, monkeypatch):
    (daemon.root / "daemon.json").write_text('{"live-restore": true}')
    daemon.restart()
    monkeypatch.setattr(docker_settings, "RELOAD_TIMEOUT", 0)
    monkeypatch.setattr(Service, "reload", lambda self: None)
    answer = configured(settings={"live-restore": False}, swarm=True)
    assert answer["result"] is False, answer
    assert "live-restore is ['True'] after a reload, not ['False']" in answer["comment"]
    assert on_file(daemon) == {"live-restore": True}


def test_a_default_that_conflicts_with_a_unit_flag_is_refused_until_it_is_null(configured, daemon, monkeypatch):
    monkeypatch.setattr(Service, "program", lambda self: ("/usr/sbin/dockerd", ["-H", "fd://", "--log-driver=local"]))
    answer = configured(defaults=ROTATED)
    assert answer["result"] is False
    assert "log-driver" in answer["comment"]
    assert configured(settings={"log-driver": None}, defaults=ROTATED)["result"] is True
    assert on_file(daemon) == {"shutdown-timeout": 20}


def test_an_engine_that_has_only_been_started_has_no_data(daemon):
    assert list((daemon.root / "data/volumes").iterdir())
    client = daemon.client()
    try:
        assert not data.has_data(str(daemon.root / "data"))
        volume = client.volumes.create("own")
        assert data.has_data(str(daemon.root / "data"))
        volume.remove()
    finally:
        client.close()


def test_the_owners_data_root_may_be_anywhere(configured, daemon, tmp_path, monkeypatch):
    # The daemon of these tests has its data root on the command line.
    (daemon.root / "daemon.json").write_text('{"data-root": "/nvme/docker"}')
    monkeypatch.setattr(data, "mount_of", lambda path: "/")
    monkeypatch.setattr(Service, "restart", lambda self: None)
    answer = configured(settings={"debug": True, "log-driver": "local"})
    assert answer["result"] is True, answer
    assert on_file(daemon) == {"data-root": "/nvme/docker", "debug": True, "log-driver": "local"}
    assert not (tmp_path / "drop-in").exists(), "the engine waits for a disk that the site does not name"


@pytest.mark.parametrize(
    ("settings", "named"),
    [
        ({"log-drivr": "local"}, "log-drivr"),
        ({"hosts": ["tcp://0.0.0.0:2375"]}, "hosts"),
        ({"labels": ["no-value"]}, "no-value"),
        ({"max-concurrent-downloads": "three"}, "max-concurrent-downloads"),
        ({"features": ["buildkit"]}, "features"),
    ],
)
def test_settings_the_engine_refuses_change_nothing_and_are_reported(configured, daemon, settings, named):
    process = daemon.dockerd.pid
    answer = configured(settings=settings)
    assert answer["result"] is False
    assert named in answer["comment"]
    assert on_file(daemon) == {"shutdown-timeout": 20}
    assert daemon.dockerd.pid == process


@pytest.mark.long
def test_settings_are_rolled_back_if_the_engine_fails_to_start(configured, daemon):
    answer = configured(settings={"storage-driver": "none-such"})
    assert answer["result"] is False
    assert "driver not supported" in answer["comment"]
    assert "rolled back" in answer["comment"]
    assert on_file(daemon) == {"shutdown-timeout": 20}
    assert info(daemon)["ID"]


@pytest.mark.long
def test_an_interrupted_restart_is_completed(configured, daemon, tmp_path, monkeypatch):
    def power_cut(self):
        raise KeyboardInterrupt

    wanted = {"log-driver": "local"}
    with monkeypatch.context() as once:
        once.setattr(Service, "restart", power_cut)
        with pytest.raises(KeyboardInterrupt):
            configured(settings=wanted)
    assert on_file(daemon)["log-driver"] == "local"
    assert json.loads((tmp_path / "record").read_text())["pending"] == "restart"
    again = configured(settings=wanted)
    assert again["result"] is True, again
    assert again["changes"] == {"engine": "restart"}
    assert info(daemon)["LoggingDriver"] == "local"
    assert configured(settings=wanted)["changes"] == {}


@pytest.mark.long
def test_an_engine_that_does_not_respond_after_a_reload_is_reported(configured, daemon, monkeypatch):
    monkeypatch.setattr(docker_settings, "RELOAD_TIMEOUT", 0)
    with failing_engine.serve() as url:
        monkeypatch.setattr(daemon, "base_url", url)
        answer = configured(settings={"debug": True})
    assert answer["result"] is False
    assert "no space left on device" in answer["comment"]


def test_a_data_root_without_its_disk_is_refused(configured, daemon):
    answer = configured(settings={}, data_root="/no-disk-here/docker")
    assert answer["result"] is False
    assert "no disk is mounted there" in answer["comment"]
    assert "data-root" not in on_file(daemon)
