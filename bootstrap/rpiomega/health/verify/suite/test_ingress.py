"""Checks of the state `ingress`."""

import pytest

from omega.system import limits, routes

SECONDS_PER_DAY = 86400
HTTP_STATUS = f"""
import http.client, socket, sys
connection = http.client.HTTPConnection("127.0.0.1", {routes.PUBLISHED_PORTS[80]}, timeout=60)
if sys.argv[3:]:
    connection.sock = socket.socket(socket.AF_UNIX)
    connection.sock.settimeout(60)
    connection.sock.connect(sys.argv[3])
connection.request(sys.argv[1], sys.argv[2])
print(connection.getresponse().status)
"""


@pytest.fixture(scope="module")
def ingress(site, node):
    """The settings of the ingress, on a node that runs it."""
    if not site["ingress"]["address"]:
        pytest.skip("the site has no ingress.address")
    if "manager" not in node["roles"]:
        pytest.skip("only managers run the ingress")
    return site["ingress"]


@pytest.mark.hint("on a manager: sudo docker service ps --no-trunc rpiomega-ingress_traefik")
def test_traefik_responds_and_redirects_to_https(host, ingress):
    if host.check_output("docker node inspect self --format '{{.Spec.Availability}}'") == "drain":
        pytest.skip("the node is drained")
    for path, expected in (("/ping", "200"), ("/", "301")):
        status = host.run("python3 -I -c %s GET %s", HTTP_STATUS, path).stdout.strip()
        assert status == expected, f"Traefik returns {status or 'nothing'} for {path}"


def test_traefik_can_only_read_the_docker_api(host, ingress):
    socket = f"{ingress['api_dir']}/docker.sock"
    requests = [("GET", "/services", "200"), ("GET", "/swarm", "403"), ("POST", "/services/create", "403")]
    for method, path, expected in requests:
        status = host.run("python3 -I -c %s %s %s %s", HTTP_STATUS, method, path, socket).stdout.strip()
        assert status == expected, f"the proxy returns {status or 'nothing'} for {method} {path}"
    assert host.service("rpiomega-docker-proxy").is_enabled, "rpiomega-docker-proxy is not enabled"


@pytest.mark.hint("rpiomega certificate")
def test_the_certificate_of_the_domain_is_valid_for_two_more_weeks(host, ingress):
    if not ingress["domain"]:
        pytest.skip("the site has no ingress.domain")
    if host.check_output("docker node inspect self --format '{{.Spec.Availability}}'") == "drain":
        pytest.skip("the node is drained")
    name = f"rpiomega-verify.{ingress['domain']}"
    fetch = f"timeout 60 openssl s_client -connect 127.0.0.1:{routes.PUBLISHED_PORTS[443]} -servername %s </dev/null"
    subject = host.run(f"{fetch} | openssl x509 -noout -checkhost %s", name, name).stdout
    assert "does match" in subject, f"Traefik has no certificate for *.{ingress['domain']}"
    expiry = host.run(f"{fetch} | openssl x509 -noout -checkend {limits.CERTIFICATE_DAYS * SECONDS_PER_DAY}", name)
    assert expiry.rc == 0, f"the certificate expires within {limits.CERTIFICATE_DAYS} days"
