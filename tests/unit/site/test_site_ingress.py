"""The section `ingress` of the site file, and the certificate that the master gives to the managers."""

import pytest
import yaml
from site_problems import kinds, on_master, on_workstation

from omega.cluster.secrets.store import Store
from rpiomega.site import checks, load

SITE = {
    "cluster": "omega",
    "network": {"gateway": "192.168.1.1"},
    "nodes": {"pi1": {"address": "192.168.1.10", "roles": ["master", "manager"]}, "pi2": {"address": "192.168.1.11"}},
}
ACME = {"email": "me@example.org", "provider": "duckdns"}
INGRESS = {"address": "192.168.1.20", "domain": "home.example.org", "acme": ACME}


def text_of(ingress):
    return yaml.safe_dump({"rpiomega": {**SITE, "ingress": ingress}})


def test_a_complete_section_is_valid(tmp_path):
    (tmp_path / "site.sls").write_text(text_of(INGRESS))
    assert load(tmp_path / "site.sls").ingress.acme.provider == "duckdns"
    assert on_master({**SITE, "ingress": INGRESS}) == []


@pytest.mark.parametrize(
    ("change", "path", "kind"),
    [
        ({"address": "192.168.1.11"}, "address", "duplicate"),
        ({"address": "192.168.1.1"}, "address", "duplicate"),
        ({"address": "192.168.2.20"}, "address", "outside_network"),
        ({"address": "192.168.1.255"}, "address", "reserved"),
        ({"domain": "home.local"}, "domain", "format"),
        ({"domain": ""}, "domain", "missing"),
        ({"acme": {**ACME, "email": ""}}, "acme.email", "missing"),
        ({"acme": {**ACME, "provider": "../b2/key"}}, "acme.provider", "format"),
    ],
)
def test_an_invalid_section_is_refused(tmp_path, change, path, kind):
    assert kinds(on_workstation(tmp_path, text_of(INGRESS | change))) == [(f"ingress.{path}", kind)]


def test_only_managers_get_the_certificate(tmp_path):
    store = Store(tmp_path)
    site = {**SITE, "ingress": INGRESS}
    assert store.acme_for(site, "pi1") is None
    (tmp_path / "certificates").mkdir()
    (tmp_path / "certificates/home.example.org.pem").write_text("PEM")
    assert [store.acme_for(site, name) for name in ("pi1", "pi2")] == ["PEM", None]


def test_a_node_cannot_have_the_name_of_the_dashboard(tmp_path):
    text = text_of(INGRESS).replace("cluster: omega", "cluster: pi2")
    assert kinds(on_workstation(tmp_path, text)) == [("nodes.pi2", "duplicate")]


@pytest.mark.parametrize(("servers", "warned"), [(["192.168.1.11"], True), (["192.168.1.11", "9.9.9.9"], False)])
def test_name_servers_that_all_run_on_the_cluster_are_a_warning(tmp_path, servers, warned):
    (tmp_path / "site.sls").write_text(yaml.safe_dump({"rpiomega": {**SITE, "network": {"dns": servers}}}))
    assert any(line.startswith("network.dns") for line in checks.warnings(load(tmp_path / "site.sls"))) == warned
