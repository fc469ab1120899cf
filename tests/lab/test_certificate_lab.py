"""`rpiomega certificate` with Debian's lego, against Pebble on the master. The tests are steps, in their order.

RPIOMEGA_LAB may name a cluster of `lab up --ingress`. The last step leaves it as it was.
"""

import os
import secrets

import pebble
import pytest
import yaml
from lab_cluster import Cluster

from rpiomega_lab import ingress, state

pytestmark = [pytest.mark.cluster, pytest.mark.long]
DOMAIN = "certificate.test"
TOKEN = secrets.token_hex(8)
APP = "certified"
SERVICE = {
    "image": "python:3-slim",
    "command": ["python", "-m", "http.server", "8000"],
    "init": True,
    "restart": "unless-stopped",
    "x-ingress": {"name": APP, "port": 8000},
}


@pytest.fixture(scope="module")
def cluster(make_lab):
    if name := os.environ.get("RPIOMEGA_LAB"):
        cluster = Cluster(state.existing(name))
    else:
        cluster = Cluster(make_lab("certlab", 3, ingress=True)).set_up()
    cluster.on(cluster.master, pebble.REMOVE)  # of an interrupted run
    cluster.on(cluster.master, pebble.INSTALL)
    path = cluster.lab.folder / APP / "compose.yaml"
    path.parent.mkdir(exist_ok=True)
    path.write_text(yaml.safe_dump({"services": {"web": SERVICE}}))
    cluster.must("deploy", str(path))
    cluster.edit_site(ingress={"acme": pebble.SETTINGS})
    return cluster


def request(cluster, token, provider="exec"):
    """Return the finished `rpiomega certificate`."""
    path = pebble.token_file(cluster.lab.folder, token)
    options = ["--provider", provider, "--email", "me@example.org", "--token-file", path]
    return cluster.rpiomega("certificate", DOMAIN, *options)


def managers(cluster):
    nodes = yaml.safe_load(cluster.lab.site_file.read_text())["rpiomega"]["nodes"]
    return [name for name, node in nodes.items() if "manager" in node.get("roles", [])]


def certificates(cluster):
    """Return the set of the certificates that the managers present for the domain."""
    fetch = f"openssl s_client -connect 127.0.0.1:443 -servername {APP}.{DOMAIN} </dev/null 2>/dev/null | openssl x509"
    return {cluster.on(node, fetch) for node in managers(cluster)}


def test_debians_lego_is_the_fallback_and_lacks_cloudflare(cluster):
    done = request(cluster, TOKEN, "cloudflare")
    assert done.returncode == 1
    assert "ingress.acme.mirror" in done.stderr
    cluster.on(cluster.master, "test -x /usr/bin/lego")


def test_a_deployed_app_gets_its_name_and_the_certificate_on_every_manager(cluster, tmp_path):
    cluster.on(cluster.master, pebble.WRAP_LEGO)
    done = request(cluster, f"right-{TOKEN}")
    assert done.returncode == 0
    root = tmp_path / "root.pem"
    root.write_text(cluster.on(cluster.master, pebble.PRINT_ROOT))
    for address in map(cluster.lab.node_address, managers(cluster)):
        cluster.wait(f"the app at {address}", lambda address=address: ingress.get(address, f"{APP}.{DOMAIN}", root), 30)
    assert "rpiomega certificate" not in cluster.rpiomega("status").stdout


def test_the_token_is_in_no_log_or_cache(cluster):
    pattern = f"right[-]{TOKEN}"  # does not match sudo's log of this command
    search = f"grep -rls '{pattern}' /etc/rpiomega /run/rpiomega/jobs /var/cache/salt /var/log"
    found = cluster.on(cluster.master, f"{search}; journalctl | grep '{pattern}'; true")
    assert found.split() == ["/etc/rpiomega/secrets/acme/exec"]


def test_after_a_wrong_token_a_renewal_still_reaches_every_manager(cluster):
    (old,) = certificates(cluster)
    done = request(cluster, f"wrong-{TOKEN}")
    assert done.returncode == 1
    assert "exit status 77" in done.stderr
    cluster.on(cluster.master, "systemctl is-active rpiomega-acme.timer && systemctl start rpiomega-acme.service")
    cluster.wait("the new certificate", lambda: old not in certificates(cluster), 30)
    assert len(certificates(cluster)) == 1


def test_removing_the_domain_stops_the_renewals(cluster):
    cluster.must("rm", APP, "--volumes", "--yes")
    content = yaml.safe_load(cluster.lab.site_file.read_text())
    for key in ("domain", "acme"):
        content["rpiomega"]["ingress"].pop(key, None)
    cluster.lab.site_file.write_text(yaml.safe_dump(content, sort_keys=False))
    cluster.must("apply")
    cluster.on(cluster.master, pebble.REMOVE)
    assert "rpiomega-acme" not in cluster.on(cluster.master, "systemctl list-timers")
    for node in managers(cluster):
        assert "acme.yml" not in cluster.on(node, "ls /var/lib/rpiomega/ingress/dynamic")
