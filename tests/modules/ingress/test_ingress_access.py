"""Who reaches a route: the real Traefik and nftables with the formula's configuration, between two network namespaces.

Neither namespace has a way out. A stand-in for the Docker API gives Traefik the labels of a deployment.
"""

import contextlib
import http.server
import json
import os
import shutil
import socketserver
import subprocess
import sys
import threading
from urllib.parse import urlsplit

import formula_minion
import pytest
import salt.loader

from omega.board.formula import revisions
from omega.ingress.daemon import fallback_routers
from omega.stacks.routing import Routing
from omega.system import routes
from omega.system.polling import until
from rpiomega_lab import ingress

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="network namespaces need root")

NODE = "192.168.1.10"
INGRESS = "192.168.1.20"
NODE_IPV6 = "2001:db8:0:1::10"
HOME = "192.168.1.50"
HOME_IPV6 = "2001:db8:0:1::50"
INTERNET = "198.18.1.50"
INTERNET_IPV6 = "2001:db8:0:2::50"
NEIGHBOUR = "100.64.0.2"  # another customer behind carrier-grade NAT
DOCKER_BRIDGE = "172.18.0.1"
PRIVATE = [HOME, DOCKER_BRIDGE, "10.8.0.2", "fd00:8::2"]
PRIVATE_IPV4 = PRIVATE[:-1]
SITE = {
    "cluster": "home",
    "nodes": {"pi1": {"address": NODE, "roles": ["master", "manager"]}},
    "ingress": {"address": INGRESS},
}
NO_RESPONSE = 0
PORT = 5495  # the dashboard's: one server plays it and all apps
SERVER = f"""
from wsgiref.simple_server import make_server
def app(request, respond):
    respond("200 OK", [])
    return [" ".join(request.get("HTTP_X_FORWARDED_" + name, "") for name in ("FOR", "PROTO", "PORT")).encode()]
make_server("", {PORT}, app).serve_forever()
"""
# The password of each is `secret`. A stack's file has $$ for $.
USERS = {
    "anna": "$$apr1$$WXv/V52S$$2Lmz2fI8mtUTqzcUCs2M8/",
    "ben": "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=",
}
LOGIN = ",".join(f"{name}:{hashed}" for name, hashed in USERS.items())
# Traefik listens on port 80 of the node here, in place of its container.
DOCKERS_RULE = f"""table ip nat {{ chain docker {{
    type nat hook prerouting priority -100; tcp dport 5488 dnat to {NODE}:80; }}; }}
"""
DOCKER_PROXY = SERVER.replace(str(PORT), "5488")
EXTENSION = [
    {"name": "diary", "port": PORT, "tls": False, "basic_auth": LOGIN},
    {"name": "vault", "port": PORT},
    {"name": "sensor", "port": PORT, "tls": False},
    {"name": "photos", "port": PORT, "public": True},
    {"name": "feed", "port": PORT, "public": True, "tls": False},
]
LABELS = {
    "traefik.http.routers.blog.rule": "Host(`blog.local`)",
    "traefik.http.routers.blog.entrypoints": "https",
    "traefik.http.routers.shared.rule": "Host(`blog.local`) && PathPrefix(`/shared`)",
    "traefik.http.routers.shared.entrypoints": "public",
    "traefik.http.services.blog.loadbalancer.server.port": str(PORT),
}
BY_HAND = {
    "traefik.enable": "true",
    "traefik.http.routers.manual.rule": "Host(`manual.local`)",
    "traefik.http.services.manual.loadbalancer.server.port": str(PORT),
    "traefik.tcp.routers.stream.rule": "HostSNI(`stream.local`)",
    "traefik.tcp.routers.stream.tls": "true",
    "traefik.tcp.services.stream.loadbalancer.server.port": str(PORT),
}


class Network:
    """The namespaces of a node and of its clients."""

    def __init__(self):
        self.node = f"ingress-node-{os.getpid()}"
        self.clients = f"ingress-clients-{os.getpid()}"

    def on_node(self, *command):
        return ["ip", "netns", "exec", self.node, *command]

    def get(self, client, url, *options, target=""):
        """Return the status, and the redirection's target or the body, for a request from this address."""
        node = f"[{NODE_IPV6}]" if ":" in client else NODE
        command = ["ip", "netns", "exec", self.clients, "curl", "--silent", "--insecure", "--http1.1", "--noproxy", "*"]
        command += ["--max-time", "30", "--interface", client, "--connect-to", f"::{target or node + ':'}"]
        command += ["--write-out", "%{stderr}%{http_code} %{redirect_url}", *options, url]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        status, _, location = done.stderr.partition(" ")
        return int(status), location or done.stdout

    def status(self, *request):
        return self.get(*request)[0]


def ip(arguments):
    subprocess.run(["ip", *arguments.split()], check=True)


@pytest.fixture(scope="module")
def network():
    network = Network()
    addresses = {
        network.node: [NODE, INGRESS, NODE_IPV6],
        network.clients: [*PRIVATE, HOME_IPV6, INTERNET, INTERNET_IPV6, NEIGHBOUR],
    }
    with contextlib.ExitStack() as cleanup:
        for name in addresses:
            ip(f"netns add {name}")
            cleanup.callback(ip, f"netns delete {name}")
        ip(f"-n {network.node} link add eth0 type veth peer eth0 netns {network.clients}")
        for name, own in addresses.items():
            ip(f"-n {name} link set lo up")
            ip(f"-n {name} link set eth0 up")
            for address in own:
                ip(f"-n {name} address add {address} dev eth0 {'nodad' if ':' in address else ''}")
            ip(f"-n {name} -4 route add default dev eth0")
            ip(f"-n {name} -6 route add default dev eth0")
        yield network


@pytest.fixture(scope="module")
def render(tmp_path_factory, machine_grains):
    """render(**site) returns the states of `ingress` by ID, and Salt's functions."""

    def render(**site):
        opts = formula_minion.options(tmp_path_factory.mktemp("minion"))
        opts.update(id="pi1", grains={**machine_grains, "id": "pi1"}, pillar={"rpiomega": SITE | site})
        functions = salt.loader.minion_mods(opts, utils=salt.loader.utils(opts))
        chunks = functions["state.show_low_sls"]("ingress")
        assert all(isinstance(chunk, dict) for chunk in chunks), chunks
        return {chunk["__id__"]: chunk for chunk in chunks}, functions

    return render


def service_specs():
    """Return two services as `deploy` creates them, and one that was created by hand."""
    routing = Routing("apps", {"web": EXTENSION}, SITE)
    common = {"TaskTemplate": {}, "EndpointSpec": {"Mode": "dnsrr"}}
    return [
        routing.routed({"Name": "apps_web", **common}),
        routing.routed({"Name": "apps_blog", "Labels": LABELS, **common}),
        {"Name": "manual", "Labels": BY_HAND, **common},
    ]


@contextlib.contextmanager
def docker_api(path, specs):
    """Serve these services at a UNIX socket, each with a task at the node's address."""
    attachment = {"Network": {"ID": "1"}, "Addresses": [f"{NODE}/24"]}
    answers = {
        "version": {"ApiVersion": "1.47"},
        "services": [{"ID": spec["Name"], "Spec": spec} for spec in specs],
        "networks": [{"Id": "1", "Name": routes.NETWORK}],
        "tasks": [{"ID": "1", "Status": {"State": "running"}, "NetworksAttachments": [attachment]}],
    }

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.send_header("Api-Version", "1.47")
            self.end_headers()
            self.wfile.write(json.dumps(answers.get(os.path.basename(urlsplit(self.path).path), {})).encode())

        def log_message(self, *_):
            pass

    with socketserver.UnixStreamServer(str(path), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield
        server.shutdown()


@contextlib.contextmanager
def running(command):
    with subprocess.Popen(command) as process:
        try:
            yield
        finally:
            process.kill()


@pytest.fixture(scope="module")
def traefik(network, render, tmp_path_factory):
    """The network, with Traefik on its node. The apps `down` and `public-down` have no task."""
    folder = tmp_path_factory.mktemp("traefik")
    specs = service_specs()
    states, _ = render()
    public_rules = ["Host(`public-down.local`)", "Host(`a.local`) && Path(`/{{ fail }}`)"]
    public_rules += [rule for spec in specs for rule in routes.public_rules(spec)]
    files = {name: states[f"ingress.{name}"]["dataset"] for name in ("access", "middlewares")}
    files["unavailable"] = fallback_routers(["https://down.local", "https://public-down.local"], public_rules)
    (folder / "dynamic").mkdir()
    for name, content in files.items():
        (folder / "dynamic" / f"{name}.yml").write_text(json.dumps(content))
    (folder / "api").mkdir()
    options = states["ingress.stack"]["compose"]["services"]["traefik"]["command"]
    options = [option.replace("/var/lib/rpiomega/ingress", str(folder)) for option in options]
    with (
        docker_api(folder / "api/docker.sock", specs),
        running(network.on_node(sys.executable, "-c", SERVER)),
        running(network.on_node(ingress.traefik_binary(), *options)),
    ):
        for client in (HOME, HOME_IPV6):
            until(lambda client=client: network.status(client, "https://photos.local") == 200, 60, "Traefik's routes")
        yield network


@pytest.mark.parametrize("name", ["vault", "sensor", "blog", "manual", "stream", "home", "down"])
def test_a_route_answers_only_private_clients(traefik, name):
    expected = dict.fromkeys(PRIVATE, 503 if name == "down" else 200)
    expected |= dict.fromkeys([INTERNET, INTERNET_IPV6, NEIGHBOUR], 403)
    assert {client: traefik.status(client, f"https://{name}.local") for client in expected} == expected


@pytest.mark.parametrize("client", [HOME, INTERNET])
def test_a_public_route_answers_everyone_and_gets_the_real_address(traefik, client):
    for url in ("https://photos.local", "https://blog.local/shared"):
        assert traefik.get(client, url, "-H", "X-Forwarded-For: 10.0.0.1") == (200, f"{client} https 443")
    assert traefik.get(client, "http://feed.local") == (200, f"{client} http 80")
    assert traefik.get(client, "http://photos.local") == (301, "https://photos.local/")
    assert traefik.status(client, "https://public-down.local") == 503


@pytest.mark.parametrize("url", ["http://sensor.local", f"http://{NODE}/ping"])
def test_port_80_is_private_too(traefik, url):
    assert traefik.status(HOME, url) == 200
    assert traefik.status(INTERNET, url, "--location") == 403


@pytest.mark.parametrize(
    "trick",
    [
        ["https://vault.local", "-H", f"X-Forwarded-For: {HOME}", "-H", f"X-Real-Ip: {HOME}"],
        ["https://photos.local", "-H", "Host: vault.local"],
        [f"https://{NODE}", "-H", "Host: vault.local"],
        ["https://blog.local/shared/../admin", "--path-as-is"],
    ],
)
def test_an_outsider_cannot_pass_for_a_private_client(traefik, trick):
    assert traefik.status(INTERNET, *trick) == 403


def test_a_client_cannot_state_its_address_with_the_proxy_protocol(traefik):
    assert traefik.status(INTERNET, "http://feed.local", "--haproxy-protocol") == 400


@pytest.mark.skipif(not shutil.which("nft"), reason="nftables is not installed")
@pytest.mark.parametrize(("rule", "reached_by"), [(DOCKERS_RULE, [*PRIVATE_IPV4, INTERNET]), ("", PRIVATE_IPV4)])
def test_only_the_ingress_address_leads_to_traefik(traefik, render, rule, reached_by):
    """Without Docker's rule, a client would reach docker-proxy, and so count as private."""
    states, functions = render()
    templates = {"firewall/files/ruleset.nft": "firewall.ruleset", "keepalived/files/ports.nft": None}
    ruleset = rule
    for path, state in templates.items():
        context = states[state]["context"] if state else {"address": INGRESS, "ports": {"http": 5488, "https": 5489}}
        template = (formula_minion.ROOT / "salt" / path).read_text()
        ruleset += functions["file.apply_template_on_contents"](template, "jinja", context, None, "base")
    subprocess.run(traefik.on_node("nft", "--file", "-"), input=ruleset, text=True, check=True)

    def answers(client, target):
        options = ["--connect-timeout", "0.5"] if client == INTERNET and not rule else []
        return traefik.get(client, "http://feed.local", *options, target=target)[1]

    try:
        with running(traefik.on_node(sys.executable, "-c", DOCKER_PROXY)):
            until(lambda: answers(HOME, f"{INGRESS}:80"), 30, "the stand-in for docker-proxy")
            seen = {client: answers(client, f"{INGRESS}:80") for client in [*PRIVATE_IPV4, INTERNET]}
            assert [client for client, answer in seen.items() if answer] == reached_by
            assert not rule or all(answer.startswith(client) for client, answer in seen.items())
            for client, address in [(HOME, INGRESS), (HOME, NODE), (HOME_IPV6, f"[{NODE_IPV6}]")]:
                direct = traefik.get(client, "http://feed.local", "--connect-timeout", "0.5", target=f"{address}:5488")
                assert direct[0] == NO_RESPONSE
    finally:
        subprocess.run(traefik.on_node("nft", "flush", "ruleset"), check=True)


@contextlib.contextmanager
def firewall(network, render, **settings):
    """Load the node's ruleset for these settings, or for this context of its template."""
    context = settings.pop("context", {})
    states, functions = render(firewall=settings)
    template = (formula_minion.ROOT / "salt/firewall/files/ruleset.nft").read_text()
    context = states["firewall.ruleset"]["context"] | context
    ruleset = functions["file.apply_template_on_contents"](template, "jinja", context, None, "base")
    subprocess.run(network.on_node("nft", "--file", "-"), input=ruleset, text=True, check=True)
    try:
        yield
    finally:
        subprocess.run(network.on_node("nft", "flush", "ruleset"), check=True)


def reaching(network, port, clients):
    """Return those clients to which a port of the node answers. The first client must be one of them."""
    with running(network.on_node(sys.executable, "-m", "http.server", str(port), "--bind", "::")):
        url = f"http://node:{port}/absent"
        until(lambda: network.status(clients[0], url), 30, "the server")
        return [client for client in clients if network.status(client, url, "--connect-timeout", "0.5")]


@pytest.mark.skipif(not shutil.which("nft"), reason="nftables is not installed")
@pytest.mark.parametrize(
    ("allow", "is_public"), [({}, False), ({"9000/tcp": ["::/0"]}, False), ({"8080/tcp": ["::/0"]}, True)]
)
def test_a_published_port_answers_the_internet_over_ipv6_only_if_it_is_named(network, render, allow, is_public):
    at_home = [HOME_IPV6, "fd00:8::2"]
    with firewall(network, render, allow=allow):
        reached_by = reaching(network, 8080, [*at_home, INTERNET_IPV6])
    assert reached_by == ([*at_home, INTERNET_IPV6] if is_public else at_home)


@pytest.mark.skipif(not shutil.which("nft"), reason="nftables is not installed")
@pytest.mark.parametrize("allow", [{}, {"default": []}])
def test_a_former_node_but_no_other_device_may_ask_whether_it_was_removed(network, render, allow):
    with firewall(network, render, allow=allow, context={"former_nodes": [HOME]}):
        assert reaching(network, revisions.PORT, [HOME, "10.8.0.2"]) == [HOME]


def test_without_the_firewall_only_the_nodes_network_and_listed_networks_are_private(render):
    states, _ = render(firewall={"enabled": False}, ingress={**SITE["ingress"], "private_networks": ["10.8.0.0/24"]})
    rule = states["ingress.access"]["dataset"]["tcp"]["routers"]["rpiomega-websecure"]["rule"]
    assert rule == "ClientIP(`192.168.1.20/24`) || ClientIP(`10.8.0.0/24`)"


@pytest.mark.parametrize("url", ["https://diary.local", "http://diary.local"])
def test_a_route_with_basic_auth_answers_only_its_users(traefik, url):
    assert traefik.status(HOME, url) == 401
    assert traefik.status(HOME, url, "--user", "anna:wrong") == 401
    assert [traefik.status(HOME, url, "--user", f"{name}:secret") for name in USERS] == [200, 200]
