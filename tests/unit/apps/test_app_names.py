"""Which port of an unchanged file gets a name, and when the owner is asked."""

import functools
import io
import ipaddress
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from simulated_apps import SimulatedCluster, record_of, version_of

from omega.apps.model.version import Forward, WebPort
from omega.apps.run.preflight import NodeReport
from omega.plans.deploy import DeployFacts, plan_deploy
from rpiomega.apps.deploy.name_search import PortSearch
from rpiomega.apps.project import names
from rpiomega.apps.project.compose import Project
from rpiomega.errors import BadInput, Refused
from rpiomega.site.firewall import Firewall

PAGE = WebPort("web", 3000)
API = WebPort("web", 9090, is_page=False)


def publishing(*mappings, **settings):
    """Return a service with these [ADDRESS:]PUBLISHED:TARGET."""
    ports = []
    for mapping in mappings:
        *address, published, target = mapping.split(":")
        ports.append({"host_ip": "".join(address), "published": published, "target": int(target)})
    return {"ports": ports, **settings}


def plan(service, option="", **facts):
    project = Project([Path("compose.yaml")], {"name": "my_shop", "services": {"web": service}}, {}, "", [])
    return names.plan_name(project, names.NameFacts(names.NameOption.parse(option), **facts))


@pytest.fixture
def search(monkeypatch):
    """search(plan, the ports that speak HTTP, what the owner types) returns the record."""

    def run(name_plan, found, typed=None, yes=False):
        stdin = io.StringIO(f"{typed}\n")
        stdin.isatty = lambda: typed is not None
        monkeypatch.setattr(sys, "stdin", stdin)
        cluster = SimulatedCluster()
        cluster.web_ports_find = lambda *_: found
        return PortSearch(name_plan, lambda record, _: record, yes).run(cluster, record_of(version_of()), wait=True)

    return run


@pytest.mark.parametrize("service", [publishing("2222:22", "6881:6881", "81:3000"), {"network_mode": "host"}])
def test_the_only_port_that_speaks_http_gets_the_name_without_a_question(search, service):
    assert search(plan(service), [PAGE], typed="0").web_port == PAGE


@pytest.mark.parametrize(("typed", "chosen"), [(None, PAGE), ("", PAGE), ("2", API), ("0", None)])
def test_the_owner_chooses_among_several_and_a_page_is_the_default(search, typed, chosen):
    record = search(plan(publishing("9090:9090", "3000:3000")), [API, PAGE], typed)
    assert record.web_port == chosen
    assert (record.ingress_option == names.NONE) == (chosen is None)


@pytest.mark.parametrize("service", [publishing("127.0.0.1:3000:3000"), publishing("127.0.0.1:80:3000"), {}])
def test_a_port_that_the_file_keeps_private_needs_consent(search, service):
    assert not plan(service).port
    assert not search(plan(service), [PAGE]).web_port
    assert not search(plan(service), [PAGE], typed="").web_port
    assert not search(plan(service), [PAGE], typed="y", yes=True).web_port
    assert search(plan(service), [PAGE], typed="y").web_port == PAGE
    assert search(plan(service, "shop"), [PAGE]).web_port == PAGE


LAN = "192.168.1.0/24"
ANYWHERE = "0.0.0.0/0"


def restriction(allow, **settings):
    return functools.partial(Firewall(allow=allow, **settings).is_stricter_than_ingress, lan=ipaddress.ip_network(LAN))


@pytest.mark.parametrize(
    ("allow", "service", "needs_consent"),
    [
        ({"8080/tcp": []}, publishing("8080:3000"), True),
        ({"8080/tcp": ["192.168.1.20"]}, publishing("8080:3000"), True),
        ({"8080/tcp": [LAN, "::/0"]}, publishing("8080:3000"), True),  # the ingress also serves a VPN
        ({"8080/tcp": []}, publishing("8079-8081:3000"), True),
        ({"3000/tcp": []}, {"network_mode": "host"}, True),
        ({"default": [], "443/tcp": [LAN]}, publishing("8080:3000"), True),
        ({"default": [], "443/tcp": [LAN]}, publishing(":3000"), True),
        ({"default": [], "443/tcp": [LAN]}, publishing("80:3000", "81:3000"), False),
        ({"3000/tcp": [], "8080/udp": []}, publishing("8080:3000"), False),
        ({"8080/tcp": [ANYWHERE]}, publishing("8080:3000"), False),
        ({"8080/tcp": [LAN], "443/tcp": [LAN]}, publishing("8080:3000"), False),
        ({"default": ["192.168.1.20"]}, publishing("8080:3000"), False),
        ({"default": [LAN], "443/tcp": [ANYWHERE]}, publishing("8080:3000"), False),
    ],
)
def test_a_name_gets_around_the_firewall_only_with_consent(search, allow, service, needs_consent):
    name_plan = plan(service, is_restricted=restriction(allow))
    assert search(name_plan, [PAGE], yes=True).web_port == (None if needs_consent else PAGE)
    assert search(plan(service, "shop:3000", is_restricted=restriction(allow)), [PAGE]).web_port == PAGE
    assert search(plan(service, is_restricted=restriction(allow, enabled=False)), [PAGE]).web_port == PAGE


def test_a_stack_must_name_a_restricted_port():
    facts = {"is_stack": True, "is_restricted": restriction({"8080/tcp": []})}
    with pytest.raises(BadInput):
        plan(publishing("8080:3000"), "shop", **facts)
    assert plan(publishing("8080:3000"), "shop:8080", **facts).port.port == 3000


def test_a_name_alone_does_not_open_a_private_port_beside_a_published_one(search):
    service = publishing("127.0.0.1:3000:3000", "9090:9090")
    assert search(plan(service, "shop"), [PAGE, API]).web_port == API
    record = search(plan(service, "shop:3000"), [PAGE, API])
    assert (record.web_port, record.ingress_option) == (PAGE, "shop:3000")


@pytest.mark.parametrize(("option", "port"), [("shop:81", 9090), ("shop:9090", 9090), ("shop:7000", 7000)])
def test_the_option_names_a_published_port_or_that_of_a_container(option, port):
    result = plan(publishing("80:3000", "81:9090"), option, remembered=PAGE)
    assert [candidate.port for candidate in result.candidates] == [port]


@pytest.mark.parametrize(
    ("service", "is_slow", "deployments"),
    [
        (publishing("3000:3000"), False, 1),
        (publishing("3000:3000"), True, 2),
        (publishing("3000:3000", "9090:9090"), False, 2),
        ({"network_mode": "host"}, False, 2),
    ],
)
def test_a_new_app_has_its_supervisor_before_any_wait_and_otherwise_gets_it_once(service, is_slow, deployments):
    cluster = SimulatedCluster()
    named = record_of(replace(version_of(), forwards=[Forward("web", 3000)]), route="my-shop")

    def find(_node, _version, _targets, timeout):
        assert cluster.supervisor or not timeout
        return [] if is_slow and not timeout else [PAGE]

    cluster.web_ports_find = find
    facts = DeployFacts(cluster.site, cluster.placement, record_of(version_of()), None, NodeReport())
    plan_deploy(replace(facts, name_search=PortSearch(plan(service), lambda *_: named, yes=True))).run(cluster)
    assert [call.function for call in cluster.calls].count("deploy_supervisor") == deployments
    assert (cluster.record, cluster.supervisor, cluster.nodes["a"].installed) == (named, named.routes, named.version)


def test_a_node_cannot_choose_another_port(search):
    assert not search(plan(publishing("3000:3000")), [API, replace(PAGE, service="db")]).web_port


def test_a_name_replaces_the_ports_of_the_ingress():
    service = plan(publishing("443:7000", "53:53")).project.services["web"]
    assert service == {**publishing("53:53"), "x-ingress": [{"name": "my-shop", "port": 7000, "scheme": "https"}]}
    assert plan(publishing("80:80"), keeps_ingress_ports=True).project.services["web"] == publishing("80:80")
    assert plan(publishing("443:443", "80:3000"), is_stack=True).port == PAGE


def test_a_proxy_keeps_80_and_443_without_a_name_or_at_its_own_address():
    proxy = publishing("80:80", "443:443")
    project = replace(plan(proxy, "none").project, address="192.168.1.80")
    assert project.services["web"] == proxy
    unnamed = names.plan_name(project, names.NameFacts())
    assert (unnamed.project, unnamed.needs_search) == (project, False)
    for facts in (names.NameFacts(names.NameOption("shop")), names.NameFacts(remembered=WebPort("web", 80))):
        assert names.plan_name(project, facts).project.services["web"]["ports"] == []


def test_the_page_on_port_80_comes_first(search):
    assert search(plan(publishing("8000:8000", "80:3000")), [WebPort("web", 8000), PAGE]).web_port == PAGE


def test_https_wins_if_http_only_redirects_to_it(search):
    secure = WebPort("web", 443, "https")
    found = [WebPort("web", 80, is_page=False), secure]
    assert search(plan(publishing("80:80", "443:443")), found, typed="0").web_port == secure


def test_an_app_does_not_lose_its_name_or_its_port_80_in_silence(search):
    assert plan(publishing("9090:9090", "3000:3000"), remembered=PAGE).port == PAGE
    assert plan({}, remembered=PAGE).port == PAGE
    for required in (plan(publishing("9090:9090"), remembered=PAGE), plan(publishing("80:80", "443:443"))):
        with pytest.raises(Refused):
            search(required, [])


@pytest.mark.parametrize(
    ("service", "arguments"),
    [
        (publishing("3000:3000"), {"option": "none", "remembered": PAGE}),
        (publishing("80:3000") | {"x-ingress": "none"}, {"remembered": PAGE}),
        ({"x-ingress": "none"}, {}),
        (publishing("3000:3000"), {"taken": {"my-shop": "a node"}}),
        (publishing("80:3000") | {"x-ingress": {"name": "own", "port": 3000}}, {"remembered": PAGE}),
        (publishing("3000:3000", labels={"traefik.http.routers.a.rule": "Host(`own.local`)"}), {}),
    ],
)
def test_no_name_is_added(service, arguments):
    result = plan(service, **arguments)
    assert not result.port
    assert not result.candidates


@pytest.mark.parametrize("option", ["Shop.local", "shop:", "shop:70000", "pi"])
def test_an_option_that_cannot_work_is_refused(option):
    with pytest.raises(BadInput):
        plan(publishing("80:80"), option, taken={"pi": "a node"})
