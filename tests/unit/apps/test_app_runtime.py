"""Decisions about an app: what keeps it from starting, and which of its services are finished jobs."""

import dataclasses

import pytest

from omega.apps.images import registry, tag_history, tags, update_check
from omega.apps.images.registry_errors import UNREACHABLE, RegistryProblem
from omega.apps.model.naming import DEFINITION_LABEL, SERVICE_LABEL
from omega.apps.model.state import RESTARTING, STOPPED
from omega.apps.model.version import AppVersion
from omega.apps.run import docker_api, gate, inspection, local_names, running_file, runtime
from omega.system import files, layout, mounts
from omega.system.errors import Failure

ENDED = 1767225600  # 2026-01-01T00:00:00Z


@pytest.fixture
def app(tmp_path, monkeypatch):
    for name in ("APP_DATA", "APP_VERSIONS", "APP_RUNTIME"):
        (tmp_path / name / "shop").mkdir(parents=True)
        monkeypatch.setattr(layout, name, str(tmp_path / name))
    monkeypatch.setattr(layout, "APP_REQUIREMENTS", str(tmp_path / "requirements"))
    monkeypatch.setattr(runtime.service_data, "is_system_path", lambda path: False)  # /tmp is one
    return runtime.App("shop")


def version(definition="1", **service):
    service = {"image": "shop", "labels": {DEFINITION_LABEL: definition}, "volumes": [], **service}
    return AppVersion({"name": "shop", "services": {"a": service}})


@pytest.mark.parametrize(
    ("service", "code", "stopped_at", "is_finished"),
    [
        ({}, 0, None, True),
        ({}, 0, ENDED + 60, True),
        ({}, 0, ENDED - 1, False),
        ({}, 3, None, False),
        ({"restart": "always"}, 0, None, False),
        ({"ports": [{"target": 80}]}, 0, None, False),
    ],
)
def test_a_job_is_finished_if_it_has_succeeded_by_itself(app, monkeypatch, service, code, stopped_at, is_finished):
    container = {"Id": "1", "Status": f"Exited ({code})", "Labels": {SERVICE_LABEL: "a", DEFINITION_LABEL: "1"}}
    times = {"StartedAt": "2025-12-31T00:00:00Z", "FinishedAt": "2026-01-01T00:00:00Z"}
    monkeypatch.setattr(docker_api, "engine", lambda method, path: {"State": times})
    monkeypatch.setattr(app, "containers", lambda: [container])
    if stopped_at:
        with open(f"{layout.APP_VERSIONS}/shop/stops", "w", encoding="ascii") as file:
            file.write(f"{stopped_at}.0\n")
    assert app.record_finished(version(**service)) == ["a"] * is_finished

    monkeypatch.setattr(app, "containers", list)  # as on another node
    assert app.finished(version(**service)) == ["a"] * is_finished
    assert app.finished(version("2", **service)) == []


def test_an_app_waits_for_its_disk_its_data_and_its_device(app, tmp_path, monkeypatch):
    disk, mounted = tmp_path / "ssd", {}
    monkeypatch.setattr(mounts, "expected", lambda: [str(disk)])
    monkeypatch.setattr(mounts, "known", lambda pid="self": mounted)
    mount = {"type": "bind", "source": f"{disk}/photos", "target": "/data"}
    needy = version(volumes=[mount], devices=[f"{tmp_path}/ttyUSB0:/dev/ttyUSB0"])

    (disk / "photos").mkdir(parents=True)  # on the card, below the mount point
    assert "mount" in gate.missing_requirement(app, needy).hint
    mounted[str(disk)] = "ext4"
    (disk / "photos").rmdir()
    assert "rpiomega restore app shop" in gate.missing_requirement(app, needy).hint
    (disk / "photos").mkdir()
    assert "ttyUSB0" in gate.missing_requirement(app, needy).message
    (tmp_path / "ttyUSB0").touch()
    assert gate.missing_requirement(app, needy) is None


def test_a_boot_restores_a_directory_of_the_system_but_waits_for_a_socket(app, tmp_path, monkeypatch):
    monkeypatch.setattr(runtime.service_data, "is_system_path", lambda path: True)
    cache = tmp_path / "cache"
    bus = tmp_path / "bus"
    usual = version(volumes=[{"type": "bind", "source": str(path), "target": str(path)} for path in (cache, bus)])
    bus.touch()
    gate.open_gate(app, usual)

    cache.rmdir()
    bus.unlink()
    with pytest.raises(Failure, match=str(bus)):
        gate.open_gate(app, usual)
    bus.touch(exist_ok=False)
    gate.open_gate(app, usual)
    assert cache.is_dir()


def test_a_directory_in_place_of_the_time_zone_is_replaced(app, tmp_path):
    stand_in = tmp_path / "APP_RUNTIME/shop/timezone"
    stand_in.mkdir()
    gate.open_gate(app, version())
    assert stand_in.is_file()


@pytest.mark.parametrize("image", [None, {"Id": "1"}])
def test_a_stopped_service_reports_a_pruned_image(app, monkeypatch, image):
    app.update_data_state(stopped=["a"])
    monkeypatch.setattr(app, "containers", list)
    monkeypatch.setattr(docker_api, "image", lambda name: image)
    state = inspection.state(app, version()).services["a"]
    assert (state.state, bool(state.error)) == (STOPPED, image is None)


def test_a_container_cannot_lead_a_mount_out_of_the_apps_folder(app, tmp_path):
    (tmp_path / "APP_DATA/shop/project").symlink_to("/etc")
    assert gate.missing_requirement(
        app, version(volumes=[{"type": "bind", "source": f"{app.folder}/project", "target": "/data"}])
    )


def test_a_container_that_restarts_between_two_requests_has_not_ended(app, monkeypatch):
    labels = {SERVICE_LABEL: "a", DEFINITION_LABEL: "1"}
    listed = {"Id": "1", "State": "restarting", "Status": "Restarting (1)", "Ports": [], "Labels": labels}
    state = {"Running": True, "Restarting": False, "ExitCode": 0, "Error": "", "OOMKilled": False}
    monkeypatch.setattr(app, "containers", lambda: [listed])
    monkeypatch.setattr(docker_api, "engine", lambda *_: {"State": {**state, "FinishedAt": "2026-01-01T00:00:00Z"}})
    assert inspection.state(app, version()).services["a"].state == RESTARTING


@pytest.mark.parametrize(
    ("service", "dns"),
    [
        ({"networks": {"default": None}}, [local_names.RESOLVER]),
        ({"network_mode": "host"}, [local_names.RESOLVER]),
        ({"networks": {"default": None}, "dns": ["9.9.9.9"]}, ["9.9.9.9"]),
        ({"networks": {"default": None}, "cap_add": ["NET_ADMIN"]}, None),
        ({"networks": {"lan": None}}, None),
        ({"network_mode": "service:vpn"}, None),
    ],
)
def test_a_service_gets_the_resolver_if_it_can_reach_it_and_keeps_its_own_settings(tmp_path, monkeypatch, service, dns):
    plain = version(environment={"SSL_CERT_FILE": "/own.pem"}, **service)
    plain.compose["networks"] = {"default": {"name": "shop_default"}, "lan": {"name": "lan", "external": True}}
    monkeypatch.setattr(local_names, "CA", str(tmp_path / "ca.pem"))
    assert local_names.added_to(plain, lambda _: "macvlan", lambda _: {}) == plain
    (tmp_path / "ca.pem").touch()
    added = local_names.added_to(plain, lambda _: "macvlan", lambda _: {}).services["a"]
    assert (added.get("dns"), added["environment"]["SSL_CERT_FILE"]) == (dns, "/own.pem")
    assert added["environment"].keys() == local_names.VARIABLES.keys()


@pytest.mark.parametrize(
    ("variable", "target", "left_out"),
    [
        ("SSL_CERT_FILE", "/data", "SSL_CERT_FILE"),
        ("NODE_EXTRA_CA_CERTS", "/data", "NODE_EXTRA_CA_CERTS"),
        ("CURL_CA_BUNDLE", "/etc/ssl/private", "REQUESTS_CA_BUNDLE"),
        ("PATH", "/etc/ssl/certs", "SSL_CERT_FILE"),
    ],
)
def test_the_ca_of_an_image_or_a_mount_is_not_replaced(tmp_path, monkeypatch, variable, target, left_out):
    monkeypatch.setattr(local_names, "CA", str(tmp_path))
    monkeypatch.setattr(docker_api, "image", {"web@sha256:1": {"Config": {"Env": [f"{variable}=/own.pem"]}}}.get)
    pinned = version(image="web@sha256:1", volumes=[{"type": "tmpfs", "target": target}])
    written = AppVersion.from_text(running_file.render(tags.applied_to(pinned)))
    assert local_names.VARIABLES.keys() - written.services["a"]["environment"].keys() == {left_out}


def test_an_update_stays_known_while_its_registry_is_down_and_a_fixed_image_has_none(tmp_path, monkeypatch):
    def unreachable(*_):
        raise registry.RegistryError(RegistryProblem(UNREACHABLE, "no route to host"))

    fixed = dataclasses.replace(version(image="db@sha256:1"), fixed_images=["db@sha256:1"])
    apps = [version(image="old@sha256:1"), version(image="new@sha256:2"), version(image="local"), fixed]
    monkeypatch.setattr(runtime, "versions", lambda skip_unreadable: apps)
    monkeypatch.setattr(tag_history, "_path", lambda version: str(tmp_path / version.id))
    for answer in (lambda *_: registry.Manifest("sha256:2", []), unreachable):
        monkeypatch.setattr(registry, "read_manifest", answer)
        update_check.check()
        assert [tag_history.is_outdated(app) for app in apps] == [True, False, False, False]


@pytest.mark.parametrize(("network", "ports"), [("host", ["8123/tcp"]), ("bridge", [])])
def test_the_listening_ports_count_only_on_the_host_network(app, monkeypatch, network, ports):
    container = {"Id": "1", "State": "running", "Status": "Up", "Ports": [], "Labels": {SERVICE_LABEL: "a"}}
    monkeypatch.setattr(app, "containers", lambda: [container])
    monkeypatch.setattr(inspection.sockets, "listening_ports", {"1": [8123]}.get)
    assert inspection.state(app, version(network_mode=network)).services["a"].ports == ports


@pytest.mark.parametrize("text", ["", "\0\0\0", '{"name": "shop"}'])
def test_a_damaged_version_is_not_taken_for_a_first_deployment_and_stops_no_other_app(app, text):
    other = runtime.App("blog")
    files.write(other.version_file, AppVersion({"name": "blog", "services": {}}).to_text())
    files.write(app.version_file, text)
    with pytest.raises(Failure):
        app.installed()
    assert [version.name for version in runtime.versions(skip_unreadable=True)] == ["blog"]
