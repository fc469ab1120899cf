"""The drill of apps that share a network. Restores and starts are fakes; test_sealed_copy.py has real ones."""

import contextlib
from types import SimpleNamespace

import pytest

from omega.apps.model import naming
from omega.apps.model.version import AppVersion
from omega.apps.sealed import copies, definition, resources
from omega.backup.restore import app_copy, app_drill, neighbours
from omega.system import events
from omega.system.errors import Failure

MB = 2**20


def app(name, *shared, **settings):
    """Return an app with the services NAME, which is on the `shared` networks too, and db."""
    base = {"image": name, "labels": {}, "volumes": [], "networks": {"default": None}}
    services = {name: {**base, "networks": dict.fromkeys(["default", *shared]), **settings}, "db": base}
    networks = {"default": {"name": f"{name}_default"}, **{key: {"name": key, "external": True} for key in shared}}
    return AppVersion({"name": name, "services": services, "volumes": {}, "networks": networks}).with_images({}, {})


def seal(version, memory=None):
    limits = memory or dict.fromkeys(version.services, MB)
    return definition.sealed(version, definition.Seal(naming.DRILL_PREFIX + version.name, limits))


def idle_names(sealed):
    return set(sealed.services[definition.HOST]["networks"][definition.NETWORK]["aliases"]) - {"host.docker.internal"}


@pytest.fixture
def drill(monkeypatch, tmp_path):
    """`drill(apps, needs)` returns {app: its last outcome}. A copy starts if those of {app: what it needs} run."""
    running = {}
    monkeypatch.setattr(events, "PATH", str(tmp_path / "events"))
    monkeypatch.setattr(resources, "spare_space", lambda: 10**12)
    monkeypatch.setattr(resources, "used_memory", lambda name: {name: 100 * MB, "db": 100 * MB})
    monkeypatch.setattr(app_copy.AppCopy, "restore", lambda plan, *_: seal(plan.version, plan.memory))

    @contextlib.contextmanager
    def created(name):
        try:
            yield name
        finally:
            running.pop(name.removeprefix(naming.DRILL_PREFIX), None)

    def plan(_drill, version):
        definition.require_sealable(version)
        data = [SimpleNamespace(snapshot={"time": "2026-12-29T12:00:00Z"})]
        return app_copy.AppCopy(version, data, 0, dict.fromkeys(version.services, MB))

    def run(apps, needs, memory=4000 * MB):
        def start(original, sealed, _timeout):
            running[original.name] = sum(service.get("mem_limit", 0) for service in sealed.services.values())
            assert sum(running.values()) <= memory - resources.MEMORY_RESERVE
            if not needs.get(original.name, set()) <= running.keys() - idle_names(sealed):
                raise Failure("exit code 3")

        monkeypatch.setattr(copies, "start", start)
        monkeypatch.setattr(resources, "available_memory", lambda: memory)
        apps_drill = app_drill.AppDrill([], None, None, apps)
        outcomes = {}
        for version in apps_drill.schedule():
            try:
                outcomes[version.name] = apps_drill.check(version)
            except Failure as error:
                outcomes[version.name] = f"FAILED: {error.message}"
            assert running == {}
        return outcomes

    monkeypatch.setattr(copies, "created", created)
    monkeypatch.setattr(app_drill.AppDrill, "_plan", plan)
    return run


def errors():
    return [event for event in events.read(events.PATH) if event.severity == "error"]


def test_a_chain_of_apps_starts_in_the_order_that_works(drill):
    apps = [app("proxy", "front"), app("blog", "front", "back"), app("sql", "back"), app("apart")]
    outcomes = drill(apps, {"proxy": {"blog"}, "blog": {"sql"}})
    companions = {name: outcome.partition("; with copies of ")[2] for name, outcome in outcomes.items()}
    assert companions == {"proxy": "blog, sql", "blog": "sql", "sql": "", "apart": ""}
    assert errors() == []


def test_an_app_that_fails_with_its_neighbours_too_fails_once_and_alone(drill):
    outcomes = drill([app("blog", "front"), app("wiki", "front")], {"blog": {"the Internet"}})
    assert [name for name, outcome in outcomes.items() if "FAILED" in outcome] == ["blog"]
    assert len(errors()) == 1


def test_a_neighbour_that_cannot_be_sealed_is_never_started(drill):
    outcomes = drill([app("proxy", "front"), app("tools", "front", privileged=True)], {"proxy": {"tools"}})
    assert "FAILED" in outcomes["proxy"] and "was not started" in outcomes["tools"]


def test_with_little_memory_the_neighbour_that_an_app_names_comes_first(drill):
    apps = [app("blog", "net", environment={"URL": "postgres://sql:5432"}), app("films", "net"), app("sql", "net")]
    assert "with copies of sql; without films" in drill(apps, {"blog": {"sql"}}, memory=600 * MB)["blog"]


def test_the_names_of_absent_neighbours_resolve_but_hide_no_service():
    proxy, blog = app("proxy", "front"), app("blog", "front", container_name="ghost", hostname="db")
    apps = [proxy, blog, app("tools", "front", privileged=True), app("sql", "back")]
    alone = neighbours.with_idle_names(proxy, seal(proxy), apps, [])
    assert idle_names(alone) == {"blog", "ghost", "tools", "tools-tools-1"}
    assert idle_names(neighbours.with_idle_names(proxy, seal(proxy), apps, [blog])) == {"tools", "tools-tools-1"}


def test_only_the_services_of_a_shared_network_join_its_twin_which_is_sealed():
    proxy, blog = app("proxy", "front"), app("blog", "front", "back")
    twins = neighbours.twins([proxy, blog])
    sealed = neighbours.connected(blog, seal(blog), twins)
    assert list(twins) == ["front"]
    assert {name: len(service["networks"]) for name, service in sealed.services.items()} == {
        "blog": 2,
        "db": 1,
        definition.HOST: 1,
    }
    assert sealed.endpoint("blog")[1] == sealed.name
    for network in sealed.compose["networks"].values():
        name = network["name"]
        parent = {"parent": definition.interface_of(name)}
        assert naming.is_sealed(name)
        assert network == {"name": name, "driver": "macvlan", "driver_opts": parent, "internal": True}
