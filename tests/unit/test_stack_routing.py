"""The labels and networks with which a stack's services are deployed while the site has an ingress."""

from types import SimpleNamespace

import pytest
import yaml

from omega.core import routes
from omega.core.dockerd import STACK_NAME
from omega.swarm.api import SwarmError
from omega.swarm.stack import check
from omega.swarm.stack.proxy import Mutation
from omega.swarm.stack.routing import NETWORK, SERVICE, Routing

SITE = {"nodes": {"pi1": {}}, "ingress": {"address": "192.168.1.20"}}
SHOP = {"name": "shop", "port": 8000}
ROUTER = "traefik.http.routers.app"
PORT = {"traefik.http.services.app.loadbalancer.server.port": "80"}


@pytest.fixture
def routing(tmp_path):
    """routing(service=extension, ...): the Routing of the stack `shop`."""

    def create(site=SITE, **extensions):
        path = tmp_path / "compose.yml"
        path.write_text(yaml.safe_dump({"services": {name: {"x-ingress": item} for name, item in extensions.items()}}))
        return Routing("shop", [str(path)], site)

    return create


def spec(labels=None, name="shop_web", network="shop_default", container_labels=None):
    task = {"ContainerSpec": {"Labels": container_labels}, "Networks": [{"Target": network}]}
    return {"Name": name, "Labels": {STACK_NAME: name.partition("_")[0], **(labels or {})}, "TaskTemplate": task}


def networks(routed):
    return [item["Target"] for item in routed["TaskTemplate"]["Networks"]]


def test_the_extension_gives_a_service_its_names_its_port_and_the_network(routing):
    site = {"ingress": {**SITE["ingress"], "domain": "example.org"}}
    routed = routing(site, web=SHOP).routed(spec())
    assert routes.hosts(routed) == ["shop.example.org", "shop.local"]
    assert routed["Labels"]["traefik.http.services.shop_web.loadbalancer.server.port"] == "8000"
    assert routed["Labels"]["traefik.enable"] == "true"
    assert networks(routed) == ["shop_default", NETWORK]


def test_a_service_without_a_route_is_unchanged(routing):
    for unrouted in (spec(name="shop_db"), spec({"traefik.enable": "false"})):
        assert routing(web=SHOP).routed(unrouted) == unrouted


def test_without_an_ingress_the_extension_is_only_a_warning(routing):
    disabled = routing({}, web=SHOP)
    assert disabled.routed(spec()) == spec()
    assert len(disabled.warnings) == 1


@pytest.mark.parametrize(
    "extension",
    ["shop", {"name": "shop"}, {**SHOP, "port": 65536}, {**SHOP, "name": "a`) || Host(`b"}, {**SHOP, "name": "pi1"}],
)
def test_an_invalid_extension_is_refused(routing, extension):
    with pytest.raises(SwarmError, match="shop_web"):
        routing(web=extension)


def test_two_services_cannot_have_the_same_name(routing):
    with pytest.raises(SwarmError, match="shop_api"):
        routing(api=SHOP, web=SHOP)


def test_labels_for_another_installation_are_adapted(routing):
    labels = {
        "traefik.docker.network": "proxy",
        "traefik.http.routers.plain.entrypoints": "http",
        f"{ROUTER}.entrypoints": "https",
        f"{ROUTER}.tls.certresolver": "le",
        f"{ROUTER}.middlewares": "auth@docker,limit@file",
    }
    routed = routing().routed(spec(container_labels=labels, network=NETWORK))
    assert routed["Labels"] == {
        STACK_NAME: "shop",
        "traefik.enable": "true",
        "traefik.http.routers.plain.entrypoints": "web",
        f"{ROUTER}.entrypoints": "websecure",
        f"{ROUTER}.tls": "true",
        f"{ROUTER}.middlewares": "auth@swarm,limit@file",
    }
    assert networks(routed) == [NETWORK]


def test_a_service_with_only_plain_http_moves_to_https(routing):
    assert routing().routed(spec({f"{ROUTER}.entrypoints": "web"}))["Labels"][f"{ROUTER}.entrypoints"] == "websecure"


@pytest.mark.parametrize(
    ("name", "labels", "is_refused"),
    [
        ("blog_web", {f"{ROUTER}.rule": "Host(`SHOP.local`)"}, True),
        ("blog_web", {"traefik.http.routers.shop_web.rule": "Host(`blog.local`)"}, True),
        ("blog_web", {f"{ROUTER}.rule": "Host(`shop.local`) && PathPrefix(`/blog`)"}, False),
        ("blog_web", {f"{ROUTER}.rule": "Host(`shop.local`)", "traefik.enable": "false"}, False),
        ("shop_old", {f"{ROUTER}.rule": "Host(`shop.local`)"}, False),
    ],
)
def test_a_name_or_router_of_another_stack_is_refused(routing, name, labels, is_refused):
    shop = routing(web=SHOP)
    arguments = [shop.routed(spec())], [{"Spec": spec(labels, name)}]
    if is_refused:
        with pytest.raises(SwarmError, match=name):
            shop.check(*arguments)
    else:
        shop.check(*arguments)


@pytest.mark.parametrize(("labels", "network"), [({}, "shop_default"), (PORT, "host")])
def test_a_route_that_cannot_work_is_refused(routing, labels, network):
    shop = routing()
    with pytest.raises(SwarmError, match="shop_web"):
        shop.check([shop.routed(spec({f"{ROUTER}.rule": "Host(`a.local`)", **labels}, network=network))], [])


@pytest.mark.parametrize(
    ("mode", "constraint", "is_refused"),
    [
        ("host", "node.role == manager", True),
        ("ingress", "node.role == worker", True),
        ("host", "node.role == worker", False),
        ("host", "node.role!=manager", False),
    ],
)
def test_a_port_of_the_ingress_is_available_only_on_workers(mode, constraint, is_refused):
    traefik = publishing(SERVICE, "host", constraint)
    assert bool(problems_of_creating(publishing("shop_web", mode, constraint), traefik)) == is_refused


@pytest.mark.parametrize(("name", "mode"), [(SERVICE, "host"), ("shop_web", "ingress")])
def test_a_service_that_another_manager_created_during_the_dry_run_does_not_conflict_with_itself(name, mode):
    service = publishing(name, mode, "node.role == manager")
    assert problems_of_creating(service, service) == []


def publishing(name, mode, constraint):
    task = {"ContainerSpec": {"Image": "proxy"}, "Placement": {"Constraints": [constraint]}}
    ports = [{"PublishedPort": 443, "TargetPort": 443, "PublishMode": mode}]
    return {"Name": name, "TaskTemplate": task, "EndpointSpec": {"Ports": ports}}


def problems_of_creating(new, existing):
    creation = Mutation("create", "services", body=new)
    return check.problems([creation], [{"ID": "1", "Spec": existing}], SimpleNamespace(folder="/stack"))
