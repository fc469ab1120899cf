"""The names of a file with several pages, the variables for its URL, and the notes on Watchtower and the like."""

import io
import json
import os
import sys
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from simulated_apps import SimulatedCluster, record_of, version_of

from omega.apps.model.version import WebPort
from omega.apps.records import record_store
from omega.apps.records.record_store import AppRoutes
from rpiomega.apps.deploy.name_search import PortSearch
from rpiomega.apps.project import compose, container_tools, ingress, names, url_variables
from rpiomega.apps.project.compose import Project

MEDIA = {"books": "8001", "films": "8002", "music": "8003"}
EACH_ITS_OWN = {name: name for name in MEDIA}


def project_of(services):
    """`services`: {name: its definition, or [ADDRESS:]PORT at which it publishes its port 3000}."""
    definitions = {}
    for name, service in services.items():
        definitions[name] = publishing(service) if isinstance(service, str) else service
    return Project([Path("compose.yaml")], {"name": "media", "services": definitions}, {}, "", [])


def publishing(mapping, target=3000, **settings):
    address, _, published = mapping.rpartition(":")
    return {"ports": [{"host_ip": address, "published": published, "target": target}], **settings}


def with_routes(record, project):
    routes = ingress.Routes(project, {})
    assert not list(ingress.problems(project, {}))
    version = replace(record.version, forwards=routes.forwards)
    return replace(record, version=version, routes=AppRoutes(routes.labels, routes.extension))


def served(record):
    """Return {name: its service}."""
    return {entry["name"]: record.version.forwards[entry["port"] - 10000].service for entry in record.routes.entries}


@pytest.fixture
def deploy(monkeypatch):
    """Plan and search as `deploy` does, and return the record. By default each service has a page on port 3000."""

    def run(services, previous=None, option="", found=None, typed=None, taken_since=(), **facts):
        stdin = io.StringIO(typed or "")  # a question without an answer aborts
        stdin.isatty = lambda: typed is not None
        monkeypatch.setattr(sys, "stdin", stdin)
        if previous:
            previous = record_store.parse(previous.to_text())
            facts |= {"remembered": previous.web_port, "pages": previous.pages}
        plan = names.plan_name(project_of(services), names.NameFacts(names.NameOption.parse(option), **facts))
        record = with_routes(replace(record_of(version_of()), web_port=plan.port, pages=plan.pages), plan.project)
        if not plan.needs_search:
            return record
        cluster = SimulatedCluster()
        cluster.web_ports_find = lambda *_: found or [WebPort(name, 3000) for name in services]
        search = PortSearch(plan, with_routes, read_taken=lambda: taken_since)
        return search.run_at_once(cluster, record) or search.run(cluster, record, wait=True)

    return run


TOLD_ITS_URL = publishing("8002", environment={"URL": "https://media.local"})
CINEMA = publishing("8002", **{"x-ingress": {"name": "cinema", "port": 3000}})
DECLINING = publishing("8002", **{"x-ingress": "none"})


@pytest.mark.parametrize(
    ("services", "expected"),
    [
        (MEDIA, EACH_ITS_OWN),
        ({"films": "8002"}, {"media": "films"}),
        ({"films": "8002", "db": publishing("5432", 5432)}, {"media": "films"}),
        ({"adminer": "8001", "web": "8002"}, {"adminer": "adminer", "media": "web"}),
        ({"books": "8001", "films": "80"}, {"books": "books", "media": "films"}),
        ({"books": "8001", "films": TOLD_ITS_URL}, {"books": "books", "media": "films"}),
        ({"admin": "8001", "my_films": "8002"}, {"media-admin": "admin", "my-films": "my_films"}),
        ({"books": "8001", "films": CINEMA}, {"books": "books", "cinema": "films"}),
        ({**MEDIA, "films": DECLINING}, {"books": "books", "music": "music"}),
    ],
)
def test_each_page_gets_a_name_without_a_question_and_keeps_it(deploy, services, expected):
    plan = names.plan_name(project_of(services), names.NameFacts())
    assert names.likely_names(plan) == sorted(expected)
    record = deploy(services, typed="")
    assert served(record) == expected
    assert deploy(services, record, typed="") == record


def test_an_api_or_a_second_port_gets_no_name(deploy):
    films = {"ports": [*publishing("8002")["ports"], *publishing("9002", 9000)["ports"]]}
    found = [WebPort("books", 3000, is_page=False), WebPort("films", 3000), WebPort("films", 9000)]
    record = deploy({"books": "8001", "films": films}, found=found)
    assert served(record) == {"media": "films"}
    assert deploy({"books": "8001", "films": films}, record, found=found) == record


def test_the_pages_behind_a_vpn_are_named_after_their_services(deploy):
    vpn = {"ports": [*publishing("8001")["ports"], *publishing("8002", 4000)["ports"]]}
    services = {"books": {"network_mode": "service:vpn"}, "films": {"network_mode": "service:vpn"}, "vpn": vpn}
    found = [WebPort("books", 3000), WebPort("films", 4000)]
    record = deploy(services, found=found)
    assert served(record) == {"books": "books", "films": "films"}
    assert deploy(services, record, found=found) == record
    assert names.likely_names(names.plan_name(project_of(services), names.NameFacts())) == ["books", "films"]


def test_a_taken_name_is_not_stolen(deploy):
    record = deploy(MEDIA, taken={"books": "a node"}, taken_since=["music", "media-music"])
    assert served(record) == {"media-books": "books", "films": "films"}
    assert served(deploy(MEDIA, record))["media-books"] == "books"


@pytest.mark.parametrize(
    ("services", "facts"),
    [({**MEDIA, "music": "127.0.0.1:8003"}, {}), (MEDIA, {"is_restricted": lambda port: port == 8003})],
)
def test_a_private_page_needs_consent_which_is_asked_once(deploy, services, facts):
    for typed in (None, "\n"):
        record = deploy(services, typed=typed, **facts)
        assert served(record) == {"books": "books", "films": "films"}
        assert deploy(services, record, typed="", **facts) == record
    record = deploy(services, typed="y\n", **facts)
    assert served(record) == EACH_ITS_OWN
    assert deploy(services, record, typed="", **facts) == record


def test_one_answer_names_all_pages_of_a_file_without_ports(deploy):
    services = {name: {} for name in MEDIA}
    assert not served(deploy(services))
    assert served(deploy(services, typed="y\n")) == EACH_ITS_OWN


def test_a_restricted_page_on_the_host_network_gets_no_name_later(deploy):
    services = {**MEDIA, "radio": {"network_mode": "host"}}
    assert served(deploy(services, deploy(MEDIA), is_restricted=lambda port: port == 3000)) == EACH_ITS_OWN


def test_apply_finds_a_page_that_the_firewall_restricts_later():
    record = record_store.StackRecord(0, 0, compose=project_of(MEDIA).model, pages={"films": WebPort("films", 3000)})
    assert names.restricted_ports(record, lambda _: True) == [8002]


def test_names_stay_with_their_services_when_the_file_changes(deploy):
    first = deploy({"books": "8001"})
    second = deploy(MEDIA, first)
    assert served(second) == {"media": "books", "films": "films", "music": "music"}
    assert served(deploy({**MEDIA, "books": {}, "films": {}}, second)) == served(second)
    assert served(deploy({**MEDIA, "films": CINEMA}, second)) == {"media": "books", "cinema": "films", "music": "music"}
    assert served(deploy({"films": "8002"}, second)) == {"films": "films"}
    assert served(deploy({"films": "8002", "novels": "8001"}, second)) == {"films": "films", "media": "novels"}
    assert served(deploy({**MEDIA, "films": DECLINING}, second)) == {"media": "books", "music": "music"}


def test_the_option_names_the_app_or_ends_all_names(deploy):
    assert served(deploy(MEDIA, option="tv:8002")) == {"books": "books", "tv": "films", "music": "music"}
    assert served(deploy(MEDIA, deploy(MEDIA), option="films")) == EACH_ITS_OWN
    assert not served(deploy(MEDIA, deploy(MEDIA), option="none"))


@pytest.fixture(scope="module")
def with_variables(tmp_path_factory):
    folder = tmp_path_factory.mktemp("shop")
    environment = {name: f"${{RPIOMEGA_{name}:-unset}}" for name in ("URL", "URLS", "HOST", "HOSTS", "DOMAIN")}
    service = {"image": "shop", "environment": {**environment, "API": "$API"}, "secrets": ["api"]}
    document = {"services": {"web": service}, "secrets": {"api": {"environment": "API"}}}
    (folder / "compose.yaml").write_text(json.dumps(document))
    (folder / ".env").write_text("API=${RPIOMEGA_URL}/api\n")
    return compose.load([folder / "compose.yaml"], "my_shop", environment={"PATH": os.environ["PATH"]})


def site_with(domain):
    return SimpleNamespace(ingress=SimpleNamespace(domain=domain))


def test_a_file_gets_its_urls_without_a_permission(with_variables):
    project = url_variables.resolve(with_variables, site_with("example.org"))
    assert project.services["web"]["environment"] == {
        "URL": "https://my-shop.example.org",
        "URLS": "https://my-shop.example.org,https://my-shop.local",
        "HOST": "my-shop.example.org",
        "HOSTS": "my-shop.example.org,my-shop.local",
        "DOMAIN": "example.org",
        "API": "https://my-shop.example.org/api",
    }
    assert project.content(project.model["secrets"]["api"]) == b"https://my-shop.example.org/api"
    assert not project.shell_variables


@pytest.mark.parametrize(
    ("routes", "option", "url"),
    [
        ([], "none", "https://my-shop.local"),
        ([], "store:80", "https://store.local"),
        ([{"name": "own", "port": 80, "tls": False}], "", "http://own.local"),
        ([{"name": "admin", "port": 81}, {"name": "my-shop", "port": 80}], "", "https://my-shop.local"),
    ],
)
def test_the_url_has_the_name_that_the_app_gets(with_variables, routes, option, url):
    model = {**with_variables.model, "services": {"web": {**with_variables.services["web"], "x-ingress": routes}}}
    project = url_variables.resolve(replace(with_variables, model=model), site_with(""), option)
    assert project.services["web"]["environment"]["URLS"] == url


@pytest.mark.parametrize(
    ("image", "has_note"),
    [
        ("containrrr/watchtower", True),
        ("ghcr.io/nicholas-fedor/watchtower:1@sha256:0", True),
        ("portainer/portainer-ce:lts", True),
        ("portainer/agent", True),
        ("louislam/dockge:1", True),
        ("crazymax/diun", True),
        ("willfarrell/autoheal", True),
        ("watchtower:5000/shop", False),
        ("grafana/agent", False),
    ],
)
def test_a_program_that_bypasses_rpiomega_gets_a_note(image, has_note):
    assert bool(container_tools.notes(project_of({"tool": {"image": image}}))) == has_note
