"""What a sealed copy gets of its app and its node, its route, its end, and when the drill starts one."""

import contextlib
import json
import os
import time
from types import SimpleNamespace

import pytest

from omega.apps.model import mounts, naming, owner_labels
from omega.apps.model.state import DataState
from omega.apps.model.version import AppVersion
from omega.apps.run import docker_api
from omega.apps.run.runtime import App
from omega.apps.sealed import copies, definition, expiry, resources, route
from omega.backup.restore import app_copy, app_data, app_drill
from omega.ingress import daemon
from omega.repository import manifest, restic
from omega.repository.errors import RestoreError
from omega.system import events, files, layout, local_api, routes
from omega.system.errors import Failure, Refused

COPY = "rpiomega-try-shop"
MB = 2**20


@pytest.fixture(autouse=True)
def node(tmp_path, monkeypatch):
    for name in ("APP_DATA", "APP_RUNTIME", "APP_VERSIONS", "SEALED_COPIES"):
        monkeypatch.setattr(layout, name, str(tmp_path / name))
    monkeypatch.setattr(events, "PATH", str(tmp_path / "events"))
    monkeypatch.setattr(docker_api, "containers", lambda *labels: [])


def bind(source, **options):
    return {"type": "bind", "source": source, "target": source, **options}


def version_of(volumes=None, **services):
    complete = {name: {"image": "shop", "labels": {}, "volumes": [], **keys} for name, keys in services.items()}
    return AppVersion({"name": "shop", "services": complete, "volumes": volumes or {}}).with_images({}, {})


def seal(version, *borrowed):
    return definition.sealed(version, definition.Seal(COPY, dict.fromkeys(version.services, MB), borrowed))


@pytest.mark.parametrize(
    "keys",
    [
        {"devices": ["/dev/ttyUSB0:/dev/ttyUSB0"]},
        {"deploy": {"resources": {"reservations": {"devices": [{"driver": "nvidia"}]}}}},
        {"privileged": True},
        {"cap_add": ["net_raw"]},
        {"pid": "host"},
        {"ipc": "container:shop-db-1"},
        {"volumes_from": ["container:shop-db-1"]},
        {"security_opt": ["no-new-privileges", "seccomp=unconfined"]},
        {"a_key_of_a_later_compose": True},
        *({"volumes": [bind(path, read_only=True)]} for path in ("/var/run/docker.sock", "/", "/dev/dri", "/proc")),
    ],
    ids=str,
)
def test_devices_privileges_and_dockers_socket_are_refused(keys):
    with pytest.raises(Refused):
        seal(version_of(web=keys))


def test_a_copy_has_no_connection_or_identity_of_the_app():
    web = {
        "container_name": "front",
        "ports": [{"host_ip": "LIVE", "target": 80}],
        "networks": {"LIVE": {"aliases": ["www"], "ipv4_address": "LIVE"}},
        "labels": {"traefik.http.routers.shop.rule": "LIVE"},
        "deploy": {"labels": {"a": "LIVE"}},
        "logging": {"driver": "LIVE"},
        "dns": ["LIVE"],
    }
    copy = seal(version_of(web=web, hub={"network_mode": "host"}, vpn={"network_mode": "container:LIVE"}))
    assert "LIVE" not in copy.to_text()
    assert {copy.endpoint(name)[1] for name in copy.services} == {COPY}
    assert copy.compose["networks"]["sealed"]["driver_opts"] == {"parent": definition.interface_of(COPY)}
    web = copy.services["web"]
    assert "container_name" not in web
    assert web["networks"]["sealed"]["aliases"] == ["front", "web", "www"]
    assert (web["dns"], web["cap_drop"], web["mem_limit"]) == (["127.0.0.2"], ["NET_RAW"], MB)


def test_a_copy_can_write_only_to_its_own_folder():
    volumes = {
        "shared": {"name": "shared", "external": True},
        "nas": {"name": "shop_nas", "driver_opts": {"type": "nfs", "device": ":/export"}},
        "music": {"name": "shop_music", "driver_opts": {"type": "tmpfs", "o": "bind", "device": "/mnt/music"}},
    }
    used = [{"type": "volume", "source": key, "target": f"/{key}"} for key in volumes]
    used += [bind("/mnt/films"), bind("/mnt/photos"), bind("/run/dbus", read_only=True)]
    copy = seal(version_of(volumes, web={"volumes": used}), "/mnt/films", "/mnt/music")
    del copy.compose["services"][definition.HOST]
    outside = {mount for mount in mounts.of_compose(copy.compose) if not App(COPY).contains(mount.path)}
    assert outside == {mounts.Mount("/mnt/films", False), mounts.Mount("/mnt/music", False)}
    assert all(map(mounts.bound_directory, copy.compose["volumes"].values()))
    assert all(map(naming.is_sealed, copy.names("volumes")))


def test_a_directory_with_a_pipe_is_not_borrowed(tmp_path, monkeypatch):
    monkeypatch.setattr(resources, "is_system_path", lambda path: False)
    assert resources.can_borrow(str(tmp_path))
    os.mkfifo(tmp_path / "control")
    assert not resources.can_borrow(str(tmp_path))
    assert not resources.can_borrow(str(tmp_path / "control"))


def test_the_limits_leave_memory_to_the_live_apps():
    version = version_of(web={"scale": 2}, db={})
    used = {"web": 100 * MB, "db": 200 * MB}
    assert resources.memory_limits(version, used, 928 * MB) == {"web": 200 * MB, "db": 400 * MB}
    with pytest.raises(Refused):
        resources.memory_limits(version, used, 500 * MB)


def restore(monkeypatch, tmp_path, damage):
    """Restore /mnt/photos from a stand-in for restic, which calls `damage` with the restored directory."""
    source = tmp_path / "photos"
    files.write(f"{source}/2026/cat", "cat")
    saved = {**manifest.scan([str(source)]), "mode": "pause", "time": 0}

    def run(repository, arguments, on_event):
        os.renames(source, f"{arguments[-1]}{source}")
        damage(f"{arguments[-1]}{source}")

    monkeypatch.setattr(restic, "run", run)
    snapshot = {"id": "1", "paths": [str(source)], "source": None}
    data = app_data.SavedData("/mnt/photos", "/mnt/photos", str(source), snapshot, saved)
    version = version_of(web={"volumes": [bind("/mnt/photos"), bind("/mnt/photos/new")]})
    planned = app_copy.AppCopy(version, [data], 3, {"web": MB})
    planned.restore(App(COPY), None, None)
    return planned


def test_data_that_is_not_from_the_backup_is_named(monkeypatch, tmp_path):
    planned = restore(monkeypatch, tmp_path, lambda path: None)
    assert files.read(definition.own_path(COPY, "/mnt/photos/2026/cat")) == "cat"
    assert [caveat.split()[0] for caveat in planned.caveats] == ["/mnt/photos/new"]


@pytest.mark.parametrize(
    "damage", [lambda path: files.write(f"{path}/2026/cat", ""), lambda path: os.symlink("/etc", f"{path}/new")]
)
def test_no_copy_starts_on_incomplete_data_or_through_a_link(monkeypatch, tmp_path, damage):
    with pytest.raises(RestoreError):
        restore(monkeypatch, tmp_path, damage)


def test_the_loader_of_a_dump_mounts_no_live_data():
    version = version_of(db={"volumes": [bind("/mnt/db"), bind("/mnt/wal")]})
    recorded = [bind("/mnt/wal"), {"type": "volume", "source": "other_data"}]
    found = app_copy.AppCopy(version, [], 0, {})._loader_mounts(App(COPY), recorded, {}, [])
    assert [mount["source"] for mount in found] == [definition.own_path(COPY, "/mnt/wal")]


def test_the_route_is_private_keeps_the_login_and_never_leads_to_the_app():
    live = {
        "traefik.swarm.network": routes.APPS_NETWORK,
        "traefik.http.routers.a.rule": "Host(`store.example.org`) || Host(`192.168.1.9`)",
        "traefik.http.routers.a.entryPoints": "websecure,public",
        "traefik.http.routers.a.Middlewares": "login",
        "traefik.http.routers.a.service": "a",
        "traefik.http.services.a.loadbalancer.server.port": "10000",
        "traefik.http.routers.b.rule": "Host(`store-api.local`) && PathPrefix(`/v1`)",
        "traefik.http.routers.b.service": "b",
        "traefik.http.services.b.loadbalancer.server.url": "http://LIVE",
        "traefik.tcp.routers.c.rule": "HostSNI(`LIVE`)",
    }
    labels = route.labels_for("shop", live, "home.org")
    expected = {f"{name}-try.{domain}" for name in ("shop", "store-api") for domain in ("local", "home.org")}
    assert routes.claimed_hosts(labels) == expected
    assert not routes.public_names(labels) and "LIVE" not in json.dumps(labels)
    assert labels[f"traefik.http.routers.{COPY}-a.middlewares"] == "login"
    assert {value for key, value in labels.items() if key.endswith(".service")} == {f"{COPY}-a", "noop@internal"}


def test_only_the_expired_route_of_a_copy_is_removed(monkeypatch):
    removed = []
    monkeypatch.setattr(local_api, "request", lambda socket, method, path, timeout: removed.append(path))
    ends = {COPY: "99", "rpiomega-try-wiki": "101", "shop-try_supervisor": "99"}
    services = [{"ID": name, "Spec": {"Name": name, "Labels": {naming.EXPIRES_LABEL: ends[name]}}} for name in ends]
    daemon.remove_expired(services, 100)
    assert removed == [f"/services/{COPY}"]


@pytest.mark.parametrize("event", ["", "hour", "boot", "rm", "full disk"])
def test_what_ends_a_copy(monkeypatch, event):
    removed = []
    monkeypatch.setattr(copies, "remove", removed.append)
    monkeypatch.setattr(files, "free_bytes", lambda path: MB if event == "full disk" else 9999 * MB)
    if event != "boot":
        copies.keep(COPY, "shop", 0)
    if event != "rm":
        files.write(App("shop").version_file, version_of(web={}).to_text())
    expiry.remove_if_due(App(COPY), time.time() + (3601 if event == "hour" else 3500))
    assert bool(removed) == bool(event)


def test_removing_a_copy_deletes_only_what_is_its_own(monkeypatch):
    owners = [COPY, "shop", f"{COPY}2"]
    volumes = [{"Name": f"{owner}.db", "Labels": {naming.APP_LABEL: owner}} for owner in owners]
    volumes += [{"Name": f"{COPY}.by-hand", "Labels": None}, {"Name": "other", "Labels": {"a": COPY}}]
    answers = {"/volumes": {"Volumes": volumes}, "/networks": [{"Name": owner, "Id": owner} for owner in owners]}
    deleted = []

    def engine(method, path):
        if method == "DELETE":
            deleted.append(path)
        return answers.get(path, {"Containers": {}})

    monkeypatch.setattr(copies, "engine", engine)
    monkeypatch.setattr(copies.network, "remove", lambda name: None)
    for owner in owners:
        files.write(f"{naming.folder_of(owner)}/file", "data")
    copies.remove(App(COPY))
    assert deleted == [f"/volumes/{COPY}.db", f"/networks/{COPY}"]
    assert set(os.listdir(layout.APP_DATA)) == set(owners) - {COPY}


def test_an_app_is_never_removed_as_a_copy():
    with pytest.raises(ValueError):
        copies.remove(App("shop-try"))


def test_a_drill_fails_only_for_a_copy_that_was_tried(monkeypatch):
    def crash(original, version, timeout):
        raise Failure("exit code 3")

    version = version_of(web={})
    snapshot = {"time": "2026-12-29T12:00:00Z", "tags": [f"volume={naming.folder_of('shop')}"]}
    monkeypatch.setattr(app_data, "find_data", lambda *_: [SimpleNamespace(snapshot=snapshot)])
    monkeypatch.setattr(app_data, "read_data_state", lambda *_: DataState(version.id))
    monkeypatch.setattr(app_copy.AppCopy, "plan", lambda version, data: app_copy.AppCopy(version, data, 0, {}))
    monkeypatch.setattr(app_copy.AppCopy, "restore", lambda *_: version)
    monkeypatch.setattr(copies, "created", contextlib.nullcontext)
    monkeypatch.setattr(copies, "start", crash)
    drill = app_drill.AppDrill([snapshot], None, None)
    assert "/dev/zero" in drill.check(version_of(web={"devices": ["/dev/zero"]}))
    assert owner_labels.START in drill.check(version_of(web={"labels": {owner_labels.START: "no"}}))
    assert drill.check(version_of(web={"image": "updated"}))
    with pytest.raises(RestoreError):
        drill.check(version)
    assert [event.severity for event in events.read(events.PATH)] == ["error"]

    monkeypatch.setattr(app_copy.AppCopy, "plan", lambda version, data: app_copy.AppCopy(version, data, 0, {}, ["/a"]))
    assert "/a" in drill.check(version)


def test_a_large_host_path_is_left_out_and_the_rest_must_fit(monkeypatch):
    folder = SimpleNamespace(path=naming.folder_of("shop"), measure=lambda: 500 * MB)
    films = SimpleNamespace(path="/mnt/films", measure=lambda: 10**12)
    monkeypatch.setattr(resources, "available_memory", lambda: 999 * MB)
    monkeypatch.setattr(files, "free_bytes", lambda path: 2000 * MB)
    assert app_copy.AppCopy.plan(version_of(web={}), [films, folder]).data == [folder]
    monkeypatch.setattr(files, "free_bytes", lambda path: 1000 * MB)
    with pytest.raises(Refused):
        app_copy.AppCopy.plan(version_of(web={}), [films, folder])
