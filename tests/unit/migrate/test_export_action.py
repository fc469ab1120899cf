"""The decisions of `export`: what is copied where, how the app is reached, and that it starts again."""

import contextlib
import functools
from dataclasses import replace
from ipaddress import IPv4Network
from types import SimpleNamespace

import pytest
import yaml

from omega.apps.model import naming
from omega.apps.model.state import AppState
from omega.apps.model.trees import Tree
from omega.apps.model.version import Forward
from omega.apps.records.record_store import AppRecord, AppRoutes
from omega.apps.run import control
from rpiomega.apps.project import app, compose
from rpiomega.errors import NodeError, Refused, Stopped
from rpiomega.migrate import compose_text, export, plain_project
from rpiomega.migrate.export_copy import ExportCopy
from rpiomega.migrate.plain_project import Surroundings
from rpiomega.remote.session import Session
from rpiomega.site.firewall import Firewall

FOLDER = naming.folder_of("shop")
IMAGE = "nginx:1@sha256:" + "1" * 64
ROUTER = "traefik.http.routers.a"
RULE = f"{ROUTER}.rule"


def bind(source, **settings):
    return {"type": "bind", "source": str(source), "target": f"/mnt{source}", **settings}


@pytest.fixture
def record(tmp_path):
    def build(*mounts, image=IMAGE, volumes=None, networks=None, **service):
        model = {section: {} for section in compose.SECTIONS}
        model.update(name="shop", volumes=volumes or {}, networks=networks or {})
        model["services"] = {"web": {"image": "nginx:1", "volumes": list(mounts), **service}}
        version = app.convert(compose.Project([tmp_path / "compose.yaml"], model, {}, "", [])).version
        return AppRecord(0, 0, version=version.with_images({"web": image}, {}), node="a")

    return build


def convert(record, **surroundings):
    project = plain_project.convert(record, Surroundings(**surroundings))
    return project, yaml.safe_load(project.texts()["compose.yaml"])


def test_all_data_is_in_the_folder_whatever_docker_calls_it(record, tmp_path):
    volumes = {"db": {"name": "another-name"}, "old": {"name": "legacy", "external": True}}
    mounts = [{"type": "volume", "source": key, "target": f"/{key}"} for key in volumes]
    mounts += [bind(tmp_path / "data"), bind(tmp_path / "data/inner"), bind("/srv/shop"), bind("/srv/shop/films")]
    imported = record(*mounts, volumes=volumes)
    imported = replace(imported, version=imported.version.beside_original())
    project, document = convert(imported, left=["/srv/shop/films"])
    assert "container_name" not in document["services"]["web"]
    assert project.trees == {
        "volumes/db": Tree(f"{FOLDER}/volumes/db"),
        "volumes/old": Tree("legacy"),
        "data": Tree(f"{FOLDER}/project/data"),
        "host/srv/shop": Tree("/srv/shop", ["films"]),
    }
    written = document["services"]["web"]["volumes"]
    expected = ["./volumes/db", "./volumes/old", "./data", "./data/inner", "./host/srv/shop", "/srv/shop/films"]
    assert [mount["source"] for mount in written] == expected
    assert not any(mount["bind"]["create_host_path"] for mount in written)
    assert "rpiomega" not in str(document).replace(str(tmp_path), "")


@pytest.mark.parametrize("name", ["", "volumes", "unused", "compose.yaml", ".env"])
def test_the_apps_files_cannot_take_the_place_of_the_exports(record, tmp_path, name):
    project, _ = convert(record(bind(tmp_path / name)))
    assert list(project.trees) == [f"project/{name}".rstrip("/")]


def test_a_built_image_is_copied_and_a_pulled_one_is_pinned(record):
    assert convert(record())[0].pins == {"web": IMAGE}
    built = f"192.168.1.10:{plain_project.image_names.built_images.PORTS['pull']}/shop/web@sha256:1"
    project, document = convert(record(image=built))
    assert project.images == {"images/web": built}
    assert "192.168" not in str(document)


@pytest.mark.parametrize(
    ("routes", "address"),
    [
        (AppRoutes(), None),
        (AppRoutes({RULE: "Host(`a.local`) || Host(`b.local`)", f"{ROUTER}.entrypoints": "websecure"}), None),
        (AppRoutes({RULE: "Host(`a.local`) && ClientIP(`192.168.1.5`)"}), "127.0.0.1"),
        (AppRoutes({RULE: "Host(`a.local`) && PathPrefix(`/public`)"}), "127.0.0.1"),
        (AppRoutes({f"{ROUTER}.tls.options": "client-certificates@file"}), "127.0.0.1"),
        (AppRoutes({f"{ROUTER}.entrypoints": "vpn"}), "127.0.0.1"),
        (AppRoutes({"traefik.http.routers.a.middlewares": "b"}), "127.0.0.1"),
        (AppRoutes(entries=[{"name": "shop", "port": 10000, "basic_auth": "anna:hash"}]), "127.0.0.1"),
    ],
)
def test_a_route_becomes_a_port_that_is_on_loopback_unless_the_route_was_open(record, routes, address):
    routed = record(ports=[{"target": 22, "published": "22", "host_ip": "192.168.1.11"}])
    routed = replace(routed, version=replace(routed.version, forwards=[Forward("web", 80)]), routes=routes)
    project, document = convert(routed, addresses=["192.168.1.11"])
    ports = document["services"]["web"]["ports"]
    assert [(port["target"], port.get("host_ip")) for port in ports] == [(22, "127.0.0.1"), (80, address)]
    assert any(ports[1]["published"] in note for note in project.notes)
    assert compose.converted_problems(project.texts()["compose.yaml"]) == []


def test_an_external_network_stays_only_if_another_app_uses_it(record):
    networked = record(networks={"proxy": {"name": "proxy", "external": True}})
    assert convert(networked)[1]["networks"] == {"proxy": {}}
    assert compose.converted_problems(convert(networked)[0].texts()["compose.yaml"]) == []
    assert convert(networked, others=[networked.version])[1]["networks"]["proxy"]["external"]


@pytest.mark.parametrize(
    ("mode", "left"),
    [("auto", {"/srv/films"}), ("all", set()), ("none", {"/srv/db", "/srv/films", "/srv/settings"})],
)
def test_own_data_comes_along_whatever_its_size(record, mode, left):
    mounts = [bind("/srv/db"), bind("/srv/films", read_only=True), bind("/srv/settings", read_only=True)]
    sizes = {"/srv/db": 10**12, "/srv/films": 10**12, "/srv/settings": 100}
    deployed = SimpleNamespace(record=record(*mounts), node="a", cluster=SimpleNamespace(query=lambda *_: sizes))
    assert export._paths_left(deployed, [], mode).keys() == left


@pytest.mark.parametrize("change", [{"phase": "swapping"}, {"version": "another"}, None])
def test_the_data_of_an_unfinished_restore_or_update_is_not_exported(record, monkeypatch, tmp_path, change):
    deployed = record()
    state = change and AppState(**{"version": deployed.version.id, **change})
    found = SimpleNamespace(record=deployed, node="a", cluster=SimpleNamespace(query=lambda *_: state))
    monkeypatch.setattr(export.DeployedApp, "locked", lambda *_: contextlib.nullcontext(found))
    with pytest.raises(Refused) as refusal:
        export.export(Session(), export.ExportRequest("shop", export.Destination(str(tmp_path / "out"))))
    assert refusal.value.kind == "unsettled"
    assert not (tmp_path / "out").exists()


def stop_and_fail(record, error, start_error=None):
    """Return the calls and the error of an export that fails while its app is stopped."""
    calls = []

    def call(_node, function, _name, services, *_):
        calls.append((function, services))
        if function is control.start and start_error:
            raise start_error

    resumed = []
    transport = SimpleNamespace(resume_after=resumed.append)
    cluster = SimpleNamespace(session=Session(), call=call, say=print, transport=transport)
    request = export.ExportRequest("shop", export.Destination("out"), leave_stopped=True)
    deployed = SimpleNamespace(record=record(), node="a", cluster=cluster)
    copy = ExportCopy(cluster, "shop", None, None)
    with pytest.raises(type(error)), export._stopped(deployed, copy, ["web"], request):
        raise error
    assert resumed == [error]
    return calls


@pytest.mark.parametrize("error", [NodeError("lost"), KeyboardInterrupt()], ids=["failure", "interrupt"])
def test_the_app_starts_again_after_a_failure(record, error):
    assert stop_and_fail(record, error) == [(control.stop, []), (control.start, ["web"])]


def test_an_app_that_stays_stopped_is_named(record):
    error = KeyboardInterrupt()
    stop_and_fail(record, error, start_error=Stopped())
    assert "rpiomega start shop" in error.__notes__[0]


@pytest.mark.parametrize(
    ("allow", "expected"),
    [
        ({}, [None, "::", None]),
        ({"default": ["192.168.0.0/16"], "22/tcp": ["192.168.1.5"]}, [None, "::", None]),
        ({"8080/tcp": ["192.168.1.5"]}, ["127.0.0.1", "::", None]),
        ({"53/udp": ["192.168.1.0/24"]}, [None, "::1", None]),
        ({"443/tcp": ["192.168.1.5"]}, [None, "::", "127.0.0.1"]),
        ({"default": ["192.168.1.5"], "8080/tcp": ["0.0.0.0/0"]}, [None, "::1", "127.0.0.1"]),
    ],
    ids=str,
)
def test_what_the_firewall_has_restricted_is_on_loopback(record, allow, expected):
    dns = {"target": 53, "published": "53", "protocol": "udp", "host_ip": "::"}
    routed = record(ports=[{"target": 81, "published": "8080"}, dns])
    routed = replace(routed, version=replace(routed.version, forwards=[Forward("web", 80)]))
    is_restricted = functools.partial(Firewall(allow=allow).restricts, lan=IPv4Network("192.168.1.0/24"))
    _, document = convert(routed, is_restricted=is_restricted)
    assert [port.get("host_ip") for port in document["services"]["web"]["ports"]] == expected


def test_an_export_quotes_texts_as_an_import_does(record):
    values = {"A": "1e3", "B": "0o7", "C": "_1e3", "D": "a b", "E": "no", "F": "two\nlines"}
    project, document = convert(record(environment=values))
    assert document["services"]["web"]["environment"] == values
    assert project.texts()["compose.yaml"] == compose_text.dumps(document)
