"""The ingress, its address and its names on three managers; then `rpiomega certificate`, against Pebble.

The tests are steps, in their order. The journey moves the address in a power cut.
"""

import functools
import json
import secrets
from pathlib import Path

import pebble
import pytest
import yaml
from lab_cluster import Cluster

from omega.system import arp
from rpiomega_lab import engine, image, ingress, network, vendor

pytestmark = pytest.mark.long
DOMAIN, CERTIFIED = "certificate.test", "certified"
HOST_NAME = f"{CERTIFIED}.{DOMAIN}"
TOKEN = secrets.token_hex(8)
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
# Follows the source of omega.system.arp. Prints the MAC address of each answer to one request for an address.
ASK_ARP = """
import sys
own_address, address = sys.argv[1:]
channel = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
channel.bind(("eth0", ETHERTYPE))
channel.send(packet(REQUEST, channel.getsockname()[4], own_address, address))
for operation, mac, sender, target in filter(None, map(parse, _receive(channel, 2))):
    if (operation, sender, target) == (REPLY, address, own_address):
        print(mac.hex(":"))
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

    def headers(self, name):
        """Wait until https://NAME responds; return the headers that the app has received."""
        arguments = self.address, name, self.lab.ca_file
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
def cluster(restore_lab):
    return Apps(restore_lab("managers"))


def test_an_app_has_a_name_and_sees_the_clients_address(cluster):
    cluster.must("ca", "--out", str(cluster.lab.ca_file))
    ports = [{"published": 8090, "target": 8000, "mode": "host"}]
    assert cluster.deploy_web("shop", ports=ports, **{"x-ingress": {"name": "shop", "port": 8000}}).returncode == 0
    cluster.wait_for_name("shop.local")
    assert cluster.headers("shop.local")["X-Forwarded-For"] == cluster.lab.address(1)
    assert len(cluster.holders()) == 1


def test_on_a_node_only_the_cable_answers_arp_for_its_addresses(cluster, docker):
    lab, node = cluster.lab, cluster.master
    if (lab.release, lab.stack) != image.PI_OS:
        pytest.skip("only Raspberry Pi OS trixie has wlan0")
    router = docker.containers.get(f"{lab.network}-router")
    program = Path(arp.__file__).read_text() + ASK_ARP

    def answers(address):
        return engine.run(router, ["python3", "-c", program, lab.address(2), address]).split()

    assert answers(lab.wlan_address(node)) == [network.mac(lab.wlan_address(node))]
    assert answers(lab.node_address(node)) == [network.mac(lab.leased_address(node))]
    cables = [[network.mac(lab.leased_address(name))] for name in cluster.names]
    assert answers(cluster.address) in cables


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


def request_certificate(cluster, token, provider="exec"):
    """Return the finished `rpiomega certificate`."""
    path = pebble.token_file(cluster.lab.folder, token)
    options = ["--provider", provider, "--email", "me@example.org", "--token-file", path]
    return cluster.rpiomega("certificate", DOMAIN, *options)


def certificates(cluster):
    """Return the set of the certificates that the managers present for the domain."""
    fetch = f"openssl s_client -connect 127.0.0.1:5489 -servername {HOST_NAME} </dev/null 2>/dev/null | openssl x509"
    return {cluster.on(node, fetch) for node in cluster.names}


def test_debians_lego_is_the_fallback_and_lacks_cloudflare(cluster):
    cluster.on(cluster.master, pebble.INSTALL, timeout=300)
    cluster.edit_site(ingress={"acme": pebble.SETTINGS})
    done = request_certificate(cluster, TOKEN, "cloudflare")
    assert done.returncode == 1
    assert "ingress.acme.mirror" in done.stderr
    cluster.on(cluster.master, "test -x /usr/bin/lego")


def test_a_deployed_app_gets_its_name_and_the_certificate_on_every_manager(cluster, tmp_path):
    service = {"image": "python:3-slim", "command": "python -m http.server 8000", "init": True}
    service["x-ingress"] = {"name": CERTIFIED, "port": 8000}
    project = tmp_path / "compose.yaml"
    project.write_text(yaml.safe_dump({"name": CERTIFIED, "services": {"web": service}}))
    cluster.must("deploy", str(project))
    cluster.on(cluster.master, pebble.WRAP_LEGO)
    done = request_certificate(cluster, f"right-{TOKEN}")
    assert done.returncode == 0
    root = tmp_path / "root.pem"
    root.write_text(cluster.on(cluster.master, pebble.PRINT_ROOT))
    cluster.wait("the app", functools.partial(ingress.get, cluster.address, HOST_NAME, root), 30)
    cluster.wait("the same certificate on all managers", lambda: len(certificates(cluster)) == 1, 30)
    assert "rpiomega certificate" not in cluster.rpiomega("status").stdout


def test_the_token_is_in_no_log_or_cache(cluster):
    pattern = f"right[-]{TOKEN}"  # does not match sudo's log of this command
    search = f"grep -rls '{pattern}' /etc/rpiomega /run/rpiomega/jobs /var/cache/salt /var/log"
    found = cluster.on(cluster.master, f"{search}; journalctl | grep '{pattern}'; true")
    assert found.split() == ["/etc/rpiomega/secrets/acme/exec"]


def test_after_a_wrong_token_a_renewal_still_reaches_every_manager(cluster):
    (old,) = certificates(cluster)
    done = request_certificate(cluster, f"wrong-{TOKEN}")
    assert done.returncode == 1
    assert "exit status 77" in done.stderr
    cluster.on(cluster.master, "systemctl is-active rpiomega-acme.timer && systemctl start rpiomega-acme.service")
    cluster.wait("the new certificate", lambda: old not in certificates(cluster), 30)
    assert len(certificates(cluster)) == 1


def test_a_removed_domain_and_removed_stacks_leave_no_certificates_or_renewals(cluster):
    for name in ("shop", "blog", CERTIFIED):
        cluster.must("rm", name, "--yes")
    assert cluster.set_ingress(address=cluster.address).returncode == 0
    assert "rpiomega-acme" not in cluster.on(cluster.master, "systemctl list-timers")
    without_apps = {f"{cluster.lab.name}.local.yml", "access.yml", "middlewares.yml", "unavailable.yml"}
    for node in cluster.names:
        assert set(cluster.on(node, "ls /var/lib/rpiomega/ingress/dynamic").split()) == without_apps
