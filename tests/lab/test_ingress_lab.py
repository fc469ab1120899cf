"""The ingress, its address and its names on three managers. The tests are steps, in their order.

RPIOMEGA_LAB may name a cluster of `lab up --ingress` without apps. The last step leaves it as it was.
"""

import json
import os

import pytest
import yaml
from lab_cluster import Cluster, reboot

from rpiomega_lab import ingress, state, vendor

pytestmark = [pytest.mark.cluster, pytest.mark.long]
# Responds with the request's headers.
APP = """\
import http.server, json
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(dict(self.headers)).encode())
http.server.ThreadingHTTPServer(("", 8000), Handler).serve_forever()
"""
SERVICE = {
    "image": "python:3-slim",
    "command": ["python", "-c", APP],
    "init": True,
    "deploy": {"endpoint_mode": "dnsrr"},
}
# As written for another installation of Traefik.
LABELS = {
    "traefik.enable": "true",
    "traefik.http.routers.blog.rule": "Host(`blog.local`)",
    "traefik.http.routers.blog.entrypoints": "https",
    "traefik.http.routers.blog.tls.certresolver": "letsencrypt",
    "traefik.http.services.blog.loadbalancer.server.port": "8000",
}
# Removes an interface while Avahi probes a name, as a container does when it stops.
INTERRUPT_PROBE = """
ip link add probe0 type veth peer name probe1
ip address add 192.0.2.1/24 dev probe0; ip link set probe0 up; ip link set probe1 up
systemctl restart rpiomega-names
until pgrep -f '^avahi-publish.* blog.local'; do sleep 0.05; done
sleep 0.4
ip link delete probe0
"""


class Apps(Cluster):
    """A cluster with an ingress."""

    @property
    def address(self):
        return self.lab.address(ingress.HOST)

    def deploy_web(self, stack, **service):
        """Run `rpiomega deploy` for a stack with the service `web`; return the finished process."""
        path = self.lab.folder / f"{stack}.yml"
        path.write_text(yaml.safe_dump({"name": stack, "services": {"web": SERVICE | service}}))
        return self.rpiomega("deploy", str(path), "--kind", "stack", "--timeout", "60")

    def headers(self, name, address=None):
        """Wait until https://NAME responds; return the headers that the app has received."""
        arguments = address or self.address, name, self.lab.ca_file
        return json.loads(self.wait(f"https://{name}", lambda: ingress.get(*arguments)))

    def wait_for_name(self, name):
        assert self.wait(f"{name} to resolve", lambda: ingress.resolve(self.lab, name), 30) == self.address

    def holders(self):
        return [node for node in self.names if self.on(node, f"ip address show to {self.address}")]

    def set_ingress(self, **section):
        """Replace the site file's section `ingress`; return the finished `rpiomega apply`."""
        content = yaml.safe_load(self.lab.site_file.read_text())
        content["rpiomega"]["ingress"] = section
        self.lab.site_file.write_text(yaml.safe_dump(content, sort_keys=False))
        return self.rpiomega("apply")


@pytest.fixture(scope="module")
def cluster(make_lab):
    if name := os.environ.get("RPIOMEGA_LAB"):
        return Apps(state.existing(name))
    return Apps(make_lab("ingresslab", 3, ingress=True)).set_up()


def test_an_app_has_a_name_and_sees_the_clients_address(cluster):
    cluster.must("ca", "--out", str(cluster.lab.ca_file))
    ports = [{"published": 8090, "target": 8000, "mode": "host"}]
    assert cluster.deploy_web("shop", ports=ports, **{"x-ingress": {"name": "shop", "port": 8000}}).returncode == 0
    cluster.wait_for_name("shop.local")
    for address in (cluster.address, *map(cluster.lab.node_address, cluster.names)):
        assert cluster.headers("shop.local", address)["X-Forwarded-For"] == cluster.lab.address(1)
    assert len(cluster.holders()) == 1


def test_a_later_stack_with_traefiks_labels_gets_its_name(cluster):
    assert cluster.deploy_web("blog", labels=LABELS).returncode == 0
    cluster.wait_for_name("blog.local")
    assert cluster.headers("blog.local")["Host"] == "blog.local"


def test_a_name_is_published_although_an_interface_disappears_meanwhile(cluster):
    node = cluster.master
    others = cluster.others(node)
    try:
        for other in others:
            cluster.on(other, "systemctl stop rpiomega-names")
        cluster.on(node, INTERRUPT_PROBE)
        cluster.wait_for_name("blog.local")
    finally:
        for other in others:
            cluster.on(other, "systemctl start rpiomega-names")


@pytest.mark.parametrize(
    ("service", "expected"),
    [
        ({"x-ingress": {"name": "shop", "port": 8000}}, "shop_web"),
        ({"ports": ["8090:8000"]}, "shop_web"),
    ],
)
def test_a_name_or_port_that_is_taken_is_refused(cluster, service, expected):
    done = cluster.deploy_web("wiki", **service)
    assert done.returncode in (1, 2)
    assert [word for word in ("wiki.yml", expected) if word not in done.stderr] == []
    assert cluster.on(cluster.master, "docker network ls --quiet --filter name=wiki") == ""


def test_a_manager_serves_the_names_again_after_a_reboot(cluster):
    (node,) = cluster.holders()
    reboot(cluster.lab, node)
    cluster.headers("shop.local", cluster.lab.node_address(node))
    (holder,) = cluster.holders()
    assert holder != node
    cluster.wait_healthy()
    cluster.must("verify")


def test_an_address_in_use_is_refused_and_the_old_address_stays(cluster):
    used = cluster.lab.address(vendor.HOST)
    done = cluster.set_ingress(address=used)
    assert done.returncode == 1
    assert "keepalived.address" in done.stdout + done.stderr
    assert [node for node in cluster.names if cluster.on(node, f"ip address show to {used}")] == []
    cluster.wait_for_name("shop.local")
    cluster.headers("shop.local")


def test_the_ingress_can_be_disabled(cluster):
    assert cluster.set_ingress().returncode == 0
    assert cluster.holders() == []
    services = cluster.on(cluster.master, "docker service ls --format '{{.Name}} {{.Replicas}}'").splitlines()
    assert services == ["blog_web 1/1", "shop_web 1/1"]
    leftovers = "pgrep -l 'traefik|haproxy|keepalived|avahi-publish'; find /var/lib/rpiomega/ingress -type f"
    assert [cluster.on(node, leftovers) for node in cluster.names] == [""] * 3


def test_the_ingress_returns_with_the_same_ca(cluster):
    assert cluster.set_ingress(address=cluster.address).returncode == 0
    for name in ("shop.local", "blog.local"):
        cluster.wait_for_name(name)
        cluster.headers(name)


def test_removed_stacks_leave_no_certificates(cluster):
    for stack in ("shop", "blog"):
        cluster.must("rm", stack, "--yes")
    assert cluster.set_ingress(address=cluster.address).returncode == 0
    without_apps = {f"{cluster.lab.name}.local.yml", "access.yml", "middlewares.yml", "unavailable.yml"}
    for node in cluster.names:
        assert set(cluster.on(node, "ls /var/lib/rpiomega/ingress/dynamic").split()) == without_apps
