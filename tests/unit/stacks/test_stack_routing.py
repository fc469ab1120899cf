"""The labels and networks with which a stack's services are deployed while the site has an ingress."""

import contextlib
from types import SimpleNamespace

import pytest
import yaml

from omega.apps.model.naming import SUPERVISOR_LABEL
from omega.cluster.swarm.api import SwarmError
from omega.stacks import check, run
from omega.stacks.proxy import Mutation
from omega.stacks.routing import NETWORK, SERVICE, Routing, read_extensions
from omega.system import routes
from omega.system.dockerd import STACK_NAME

SITE = {"nodes": {"pi1": {}}, "ingress": {"address": "192.168.1.20"}}
SHOP = {"name": "shop", "port": 8000}
ROUTER = "traefik.http.routers.app"
OWN_NETWORK = "rpiomega-route-shop"
PORT = {"traefik.http.services.app.loadbalancer.server.port": "80"}


@pytest.fixture
def routing(tmp_path):
    """routing(service=extension, ...): the Routing of the stack `shop`."""

    def create(site=SITE, **extensions):
        path = tmp_path / "compose.yml"
        path.write_text(yaml.safe_dump({"services": {name: {"x-ingress": item} for name, item in extensions.items()}}))
        return Routing("shop", read_extensions("shop", [str(path)]), site)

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
    assert networks(routed) == ["shop_default", OWN_NETWORK]


def test_only_a_route_without_tls_is_also_on_port_80(routing):
    routed = routing(web=[SHOP, {"name": "sensor", "port": 80, "tls": False}]).routed(spec())
    assert routes.urls(routed) == ["http://sensor.local", "https://shop.local"]
    assert [value for key, value in routed["Labels"].items() if key.endswith("entrypoints")] == [routes.HTTP]
    assert routes.problem({**SHOP, "tls": "no"})


def test_only_a_route_that_says_so_is_public(routing):
    routed = routing(web=[SHOP, {"name": "photos", "port": 80, "public": True}]).routed(spec())
    assert routes.public_names(routed["Labels"]) == {"photos.local"}
    assert routes.problem({**SHOP, "public": "false"})


def test_the_name_of_the_dashboard_is_refused(routing):
    with pytest.raises(SwarmError):
        routing({**SITE, "cluster": "shop"}, web=SHOP)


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
        "traefik.swarm.network": OWN_NETWORK,
    }
    assert networks(routed) == [OWN_NETWORK]


def test_the_label_that_hides_a_supervisor_from_the_owners_traefik_does_not_disable_its_routes(routing):
    supervisor = spec({SUPERVISOR_LABEL: "shop", f"{ROUTER}.rule": "Host(`a.local`)"})
    supervisor["TaskTemplate"]["ContainerSpec"] = {"Labels": routes.HIDDEN_CONTAINER}
    assert routing().routed(supervisor)["Labels"]["traefik.enable"] == "true"


def test_only_the_supervisors_at_home_share_a_network(routing):
    site = {**SITE, "nodes": {"vps": {"remote": True}}}
    at_home, remote = (spec({SUPERVISOR_LABEL: "shop"}, network="host") for _ in range(2))
    remote["TaskTemplate"]["Placement"] = {"Constraints": ["node.hostname == vps"]}
    assert [networks(routing(site, web=SHOP).routed(item)) for item in (at_home, remote, spec(network=NETWORK))] == [
        [routes.APPS_NETWORK],
        [OWN_NETWORK],
        [OWN_NETWORK],
    ]
    assert networks(routing().routed(spec(network=NETWORK))) == [OWN_NETWORK], "also without a route"


@pytest.mark.parametrize(("added", "dropped"), [([], ["CAP_NET_RAW"]), (["CAP_NET_RAW"], None)])
def test_a_service_has_raw_sockets_only_if_it_asks(added, dropped):
    service = run.without_raw_sockets({"TaskTemplate": {"ContainerSpec": {"CapabilityAdd": added}}})
    assert service["TaskTemplate"]["ContainerSpec"].get("CapabilityDrop") == dropped


def test_a_service_with_only_plain_http_moves_to_https(routing):
    assert routing().routed(spec({f"{ROUTER}.entrypoints": "web"}))["Labels"][f"{ROUTER}.entrypoints"] == "websecure"


@pytest.mark.parametrize(
    ("name", "labels", "is_refused"),
    [
        ("blog_web", {f"{ROUTER}.rule": "Host(`SHOP.local`)"}, True),
        ("blog_web", {"traefik.http.routers.shop_web.rule": "Host(`blog.local`)"}, True),
        ("blog_web", {f"{ROUTER}.rule": "Host(`shop.local`) && PathPrefix(`/blog`)"}, True),
        ("blog_web", {"traefik.tcp.routers.app.rule": "HostSNI(`shop.local.`)"}, True),
        ("blog_web", {"TRAEFIK.http.services.shop_web.loadbalancer.server.port": "80", "traefik.enable": "1"}, True),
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


@pytest.mark.parametrize(
    ("labels", "is_refused"),
    [
        ({f"{ROUTER}.rule": "(Host(`a.local`) || Host(`b.local`)) && !PathPrefix(`/admin`)"}, False),
        ({"traefik.tcp.routers.ssh.rule": "HostSNI(`*`)", "traefik.tcp.routers.ssh.entrypoints": "ssh"}, False),
        ({f"{ROUTER}.rule": "Host(`a.local`)", f"{ROUTER}.service": "app@docker"}, False),
        ({f"{ROUTER}.rule": "PathPrefix(`/`)"}, True),
        ({f"{ROUTER}.rule": "PathPrefix(`/`)", f"{ROUTER}.entrypoints": "public"}, True),
        ({f"{ROUTER}.rule": "Host(`a.local`)", f"{ROUTER}.entrypoints": "rpiomega-443"}, True),
        ({f"{ROUTER}.rule": "Host(`a.local`) || Method(`POST`)"}, True),
        ({f"{ROUTER}.rule": "Host(`a.local`) && Path(`/a`) || Path(`/login`)"}, True),
        ({f"{ROUTER}.rule": "!Host(`a.local`)"}, True),
        ({f"{ROUTER}.rule": "HostRegexp(`.+`)"}, True),
        ({f"{ROUTER}.rule": "Host(`*.local`)"}, True),
        ({f"{ROUTER}.rule": r'Host("v\x61ult.local")'}, True),
        ({f"{ROUTER}.rule": "Path(`/`) // && Host(`a.local`)"}, True),
        ({"traefik.tcp.routers.app.rule": "HostSNI(`*`)"}, True),
        ({"traefik.http.routers[app].rule": "Host(`vault.local`)"}, True),
        ({f"{ROUTER}.rule": "Host(`a.local`)", f"{ROUTER}.service": "vault_supervisor"}, True),
        ({"traefik.http.middlewares.a.errors.service": "vault_supervisor"}, True),
    ],
)
def test_a_route_that_reaches_beyond_its_names_and_services_is_refused(routing, labels, is_refused):
    shop = routing()
    with pytest.raises(SwarmError, match="shop_web") if is_refused else contextlib.nullcontext():
        shop.check([shop.routed(spec(labels | PORT))], [])


@pytest.mark.parametrize(("users", "is_refused"), [("a:1", False), ("b:2", True)])
def test_a_middleware_of_another_stack_can_only_be_repeated(routing, users, is_refused):
    key = "traefik.http.middlewares.auth.basicauth.users"
    with pytest.raises(SwarmError, match="vault_web") if is_refused else contextlib.nullcontext():
        routing().check([spec({key: users})], [{"Spec": spec({key: "a:1"}, "vault_web")}])


@pytest.mark.parametrize(("labels", "network"), [({}, "shop_default"), (PORT, "host")])
def test_a_route_that_cannot_work_is_refused(routing, labels, network):
    shop = routing()
    with pytest.raises(SwarmError, match="shop_web"):
        shop.check([shop.routed(spec({f"{ROUTER}.rule": "Host(`a.local`)", **labels}, network=network))], [])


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
