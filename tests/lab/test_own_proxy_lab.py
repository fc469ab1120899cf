"""The owner's proxy has ports 80 and 443 beside the ingress: under plain Compose, and as an app.

The tests are steps, in their order.
"""

import functools
import http.client
import json
import urllib.request

import port_scan
import pytest
import yaml
from lab_cluster import Cluster

from rpiomega_lab import ingress
from rpiomega_lab.engine import LabError

pytestmark = pytest.mark.long
PROXY_HOST, SHOP_HOST = 56, 57  # in the lab's network
# Responds on the given ports with the client's address, as it sees it and as a proxy has stated it.
SERVER = """\
import http.server, json, sys, threading
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps([self.client_address[0], self.headers["X-Forwarded-For"]]).encode())
for port in sys.argv[1:]:
    threading.Thread(target=http.server.ThreadingHTTPServer(("", int(port)), Handler).serve_forever).start()
"""
PROXY = {"image": "python:3-slim", "init": True, "command": ["python", "-c", SERVER, "80", "443"]}
PUBLISHED = {"ports": ["80:80", "443:443"]}
SHOP = PROXY | {"x-ingress": {"name": "shop", "port": 80}}
# Answers with a text that changes at each start.
BACKEND = """\
import http.server, uuid
START = uuid.uuid4().hex.encode()
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(START)
http.server.ThreadingHTTPServer(("", 8000), Handler).serve_forever()
"""
# A stand-in for nginx, which this lab lacks. As if each start of a backend changed its address, it gives 502 from then
# until RELOAD.
STALE_PROXY = """\
import http.server, os, urllib.request
def status(host):
    if not host.endswith(".example.org"):
        return 404
    name = host.partition(".")[0]
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        start = opener.open(f"http://{name}:8000", timeout=3).read().decode()
    except OSError:
        return 502
    try:
        os.symlink(start, f"/tmp/cached-{name}")
    except FileExistsError:
        pass
    return 200 if os.readlink(f"/tmp/cached-{name}") == start else 502
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(status(self.headers["Host"]))
        self.end_headers()
http.server.ThreadingHTTPServer(("", 80), Handler).serve_forever()
"""
RELOAD = "#!/bin/sh\nrm -f /tmp/cached-*\n"
NGINX_SERVER = "server { listen 80; server_name NAME.example.org; location / { proxy_pass http://NAME:8000; } }\n"
PING = "import sys, urllib.request; print(urllib.request.urlopen(f'http://{sys.argv[1]}/ping', timeout=9).read())"


class Home(Cluster):
    """Three managers with an ingress."""

    @property
    def address(self):
        return self.lab.address(ingress.HOST)

    def holder(self):
        """Return the node that has the ingress address."""
        (node,) = [node for node in self.names if self.on(node, f"ip address show to {self.address}")]
        return node

    def deploy_web(self, name, service, *options):
        path = self.lab.folder / f"{name}.yml"
        path.write_text(yaml.safe_dump({"name": name, "services": {"web": service}}))
        self.must("deploy", str(path), *options)

    def compose(self, node, service, command):
        """Run plain Compose on a node, for the project `old`."""
        project = json.dumps({"services": {"proxy": service}})
        self.on(node, f"docker compose -p old -f - {command} <<'END'\n{project}\nEND")

    def assert_proxy_answers(self, address):
        for port in (80, 443):
            answer = self.wait(f"the proxy at {address}:{port}", functools.partial(fetch, address, port), 30)
            assert answer == [self.lab.address(1), None]

    def assert_ingress_answers(self, address):
        answer = self.wait("shop.local", lambda: ingress.get(address, "shop.local", self.lab.ca_file), 90)
        assert json.loads(answer)[1] == self.lab.address(1)


def fetch(address, port):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(f"http://{address}:{port}", timeout=5) as response:
            return json.load(response)
    except OSError as error:
        raise LabError(str(error)) from None


def status_of(address, host):
    connection = http.client.HTTPConnection(address, timeout=10)
    try:
        connection.request("GET", "/", headers={"Host": host})
        return connection.getresponse().status
    except OSError as error:
        raise LabError(str(error)) from None
    finally:
        connection.close()


@pytest.fixture(scope="module")
def cluster(restore_lab):
    cluster = Home(restore_lab("managers"))
    cluster.must("ca", "--out", str(cluster.lab.ca_file))
    cluster.deploy_web("shop", SHOP, "--node", cluster.master, "--address", cluster.lab.address(SHOP_HOST))
    return cluster


@pytest.mark.parametrize("settings", [PUBLISHED, {"network_mode": "host"}], ids=["published", "host"])
def test_traefik_starts_beside_a_proxy_under_plain_compose(cluster, settings):
    for node in cluster.names:
        cluster.compose(node, PROXY | settings, "up --detach")
    for node in cluster.names:
        cluster.on(node, "docker kill $(docker ps -q --filter name=rpiomega-ingress_traefik)")
    for address in (cluster.address, cluster.lab.address(SHOP_HOST)):
        cluster.assert_ingress_answers(address)
    for node in cluster.names:
        cluster.assert_proxy_answers(cluster.lab.node_address(node))


def test_nodes_and_their_containers_reach_the_ingress(cluster):
    places = [("", cluster.address), ("", cluster.lab.address(SHOP_HOST))]
    for network in ("bridge", "docker_gwbridge"):
        places += [(f"docker run --rm --network {network} python:3-slim", address) for _, address in places[:2]]
    for node in {cluster.master, cluster.holder(), cluster.names[-1]}:
        for prefix, address in places:
            assert cluster.on(node, f'{prefix} python3 -c "{PING}" {address}') == "b'OK'", (node, prefix, address)


def test_traefiks_own_ports_are_closed(cluster):
    web = {"80/tcp", "443/tcp"}
    holder = cluster.holder()
    assert port_scan.open_ports(cluster, holder, cluster.address) == {"22/tcp", *web}
    shop = cluster.lab.address(SHOP_HOST)
    assert [port for port in (80, 443, 5488, 5489) if port_scan.connects(shop, port)] == [80, 443]
    for node in cluster.names:
        cluster.compose(node, PROXY, "down")
    for node in cluster.names[:2]:
        address = cluster.lab.node_address(node)
        assert port_scan.open_ports(cluster, node, address) == {"22/tcp"}
        assert port_scan.open_ports_from(cluster, cluster.master, "shop-web", node, address) == {"22/tcp"}
    assert port_scan.open_ports_from(cluster, cluster.master, "shop-web", holder, cluster.address) == {"22/tcp", *web}


def test_an_app_has_80_and_443_at_its_address_beside_the_ingress(cluster):
    address = cluster.lab.address(PROXY_HOST)
    cluster.deploy_web("proxy", PROXY | PUBLISHED, "--node", cluster.holder(), "--address", address)
    cluster.assert_proxy_answers(address)
    cluster.assert_ingress_answers(cluster.address)


def test_a_named_app_shares_the_proxys_address_and_moves_with_it(cluster):
    address = cluster.lab.address(PROXY_HOST)
    wiki = PROXY | {"x-ingress": {"name": "wiki", "port": 80}, "ports": ["8081:80"]}
    cluster.deploy_web("wiki", wiki, "--address", address)
    target = next(node for node in cluster.names if node != cluster.holder())
    cluster.must("move", "wiki", "--to", target, "--yes")

    assert [node for node in cluster.names if cluster.on(node, f"ip address show to {address}")] == [target]
    cluster.assert_proxy_answers(address)
    assert cluster.wait("the wiki's port", functools.partial(fetch, address, 8081), 30)[0] == cluster.lab.address(1)
    resolve = "avahi-resolve -4 --name wiki.local"
    cluster.wait("wiki.local at the ingress", lambda: cluster.address in cluster.on(target, resolve).split(), 90)

    cluster.must("rm", "wiki", "--yes")
    cluster.assert_proxy_answers(address)


def test_an_app_has_80_and_443_at_its_nodes_address(cluster):
    node = cluster.holder()
    cluster.must("rm", "proxy", "--yes")
    cluster.deploy_web("front", PROXY | PUBLISHED, "--node", node, "--ingress", "none")
    cluster.assert_proxy_answers(cluster.lab.node_address(node))
    cluster.assert_ingress_answers(cluster.address)


def test_a_kept_proxy_stays_at_its_nodes_address_with_its_other_ports(cluster):
    node = cluster.holder()
    address = cluster.lab.node_address(node)
    cluster.must("rm", "front", "--yes")
    # A Caddyfile that leads to another service makes this server count as a proxy.
    (cluster.lab.folder / "Caddyfile").write_text("blog.example.org {\n  reverse_proxy blog:8000\n}\n")
    caddy = PROXY | {"ports": ["80:80", "443:443", "8053:80"], "volumes": ["./Caddyfile:/etc/caddy/Caddyfile:ro"]}
    cluster.deploy_web("kept", caddy, "--proxy", address)
    cluster.deploy_web("kept", caddy | {"environment": {"VERSION": "2"}}, "--no-backup")  # the answer is remembered

    cluster.assert_proxy_answers(address)
    assert fetch(address, 8053) == [cluster.lab.address(1), None]
    cluster.assert_ingress_answers(cluster.address)


def test_a_kept_proxys_names_are_listed_probed_and_work_after_each_change(cluster):
    node = cluster.holder()
    address = cluster.lab.node_address(node)
    folder = cluster.lab.folder
    cluster.must("rm", "kept", "--yes")
    (folder / "family.conf").write_text("".join(NGINX_SERVER.replace("NAME", name) for name in ("blog", "wiki")))
    (folder / "reload.sh").write_text(RELOAD)
    (folder / "reload.sh").chmod(0o755)
    mounts = ["./family.conf:/etc/nginx/conf.d/family.conf:ro", "./reload.sh:/usr/local/bin/nginx:ro"]
    nginx = PROXY | {"command": ["python", "-c", STALE_PROXY], "ports": ["80:80"], "volumes": mounts}
    backend = PROXY | {"command": ["python", "-c", BACKEND]}

    def deploy(version, *options):
        services = {"nginx": nginx, "blog": backend | {"environment": {"VERSION": version}}, "wiki": backend}
        (folder / "family.yml").write_text(yaml.safe_dump({"name": "family", "services": services}))
        return cluster.must("deploy", str(folder / "family.yml"), *options)

    def blog_works():
        return status_of(address, "blog.example.org") == 200

    def status_names_the_blog():
        return "blog.example.org" in cluster.rpiomega("status").stdout

    deploy("1", "--proxy", address)
    cluster.wait("the blog", blog_works, 30)
    assert "http://wiki.example.org (through family)" in cluster.must("ps", "family")

    assert "http://blog.example.org" in deploy("2", "--no-backup")
    assert blog_works()

    cluster.on(node, "docker exec family-nginx-1 ln -sf elsewhere /tmp/cached-blog")
    assert not blog_works()
    cluster.wait("a finding about the blog", status_names_the_blog, 60)
    cluster.must("restart", "family", "blog")
    assert blog_works()
    assert not status_names_the_blog()


def test_verify_accepts_the_ingress(cluster):
    cluster.must("verify", cluster.holder(), "--only", "ingress or keepalived or names or firewall")
