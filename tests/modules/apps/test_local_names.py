"""The CA for .local names and the program of the state `names`, checked with the real openssl."""

import json
import runpy
import subprocess
import time
import types
from datetime import datetime

import formula_minion
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from hypothesis import given
from hypothesis import strategies as st

from omega.cluster.secrets import pki
from omega.cluster.secrets.store import Store
from omega.ingress import certificates, daemon, mdns
from omega.system import arp
from rpiomega.errors import Refused
from rpiomega.setup.ca import fetch_certificate

SITE = {
    "ingress": {"address": "10.0.0.20"},
    "nodes": {
        "manager": {"address": "10.0.0.1", "roles": ["master", "manager"]},
        "worker": {"address": "10.0.0.2"},
    },
}


@pytest.fixture
def store(tmp_path):
    return Store(tmp_path / "secrets")


@pytest.fixture
def authority(store):
    store.local_ca_for(SITE, "manager")
    return store.root / "local-ca"


def verify(authority, certificate, *options, root="root.pem"):
    command = ["openssl", "verify", "-x509_strict", "-purpose", "sslserver", "-trusted", authority / root]
    (authority / "chain.pem").write_text(certificate)
    return subprocess.run(
        [*command, "-untrusted", authority / "chain.pem", *options],
        input=certificate,
        capture_output=True,
        text=True,
        check=False,
    )


def certificate_in(path):
    return json.loads(path.read_text())["tls"]["certificates"][0]["certFile"]


def test_only_managers_of_a_site_with_ingress_get_the_cas_key_and_the_dashboards_password(store):
    assert store.local_ca_for({**SITE, "ingress": {}}, "manager") is None
    assert store.local_ca_for(SITE, "worker") == {"root": store.local_ca_for(SITE, "manager")["root"]}
    assert [bool(store.dashboard_for(SITE, name)) for name in ("manager", "worker")] == [True, False]
    assert store.local_ca_for(SITE, "manager") == store.local_ca_for(SITE, "manager")
    assert not pki.same_authority(store.local_ca_for(SITE, "manager")["cert"], store.consul_for(SITE, "manager")["ca"])


def test_a_certificate_is_valid_for_its_name_and_within_apples_limit(authority):
    now = int(time.time())
    certificate, _ = certificates.issue("shop.local", authority, now)
    assert verify(authority, certificate, "-verify_hostname", "shop.local", "-attime", str(now - 600)).returncode == 0
    assert verify(authority, certificate, "-verify_hostname", "blog.local").returncode != 0
    assert verify(authority, certificate, "-attime", str(now + 824 * certificates.DAY)).returncode != 0


@pytest.mark.parametrize("name", ["example.org", "shop.local.example.org", "a.local,IP:10.0.0.1", "a.local,IP:fd00::1"])
def test_the_ca_cannot_vouch_for_other_names_or_addresses(authority, name):
    certificate, _ = certificates.issue(name, authority, time.time())
    assert "subtree violation" in verify(authority, certificate).stderr


def test_the_limits_hold_for_a_client_that_ignores_those_of_a_root(authority):
    """Java takes only the name and the key of a root. Nobody checks a root's own signature."""
    root = x509.load_pem_x509_certificate((authority / "root.pem").read_bytes())
    builder = x509.CertificateBuilder(
        root.subject, root.subject, root.public_key(), 1, datetime(2000, 1, 1), datetime(2099, 1, 1)
    )
    for extension in root.extensions:
        if not isinstance(extension.value, x509.NameConstraints):
            builder = builder.add_extension(extension.value, extension.critical)
    key = serialization.load_pem_private_key((authority / "key.pem").read_bytes(), None)
    (authority / "bare.pem").write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))
    chains = [certificates.issue(name, authority, time.time())[0] for name in ("shop.local", "bank.example.com")]
    assert [verify(authority, chain, root="bare.pem").returncode == 0 for chain in chains] == [True, False]
    assert key.public_key() != root.public_key()
    assert [path.name for path in authority.iterdir() if "PRIVATE KEY" in path.read_text()] == ["key.pem"]


def test_certificates_follow_the_names_and_leave_other_files(authority, tmp_path):
    directory = tmp_path / "dynamic"
    certificates.update_certificates({"shop.local", "blog.local"}, authority, directory, time.time())
    (directory / "other.yml").touch()
    before = (directory / "shop.local.yml").read_text()
    certificates.update_certificates({"shop.local"}, authority, directory, time.time())
    assert sorted(path.name for path in directory.iterdir()) == ["other.yml", "shop.local.yml"]
    assert (directory / "shop.local.yml").read_text() == before
    assert (directory / "shop.local.yml").stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("issued_in_days", [-300, 30], ids=["expires soon", "clock was ahead"])
def test_a_certificate_is_renewed(authority, tmp_path, issued_in_days):
    path, now = tmp_path / "shop.local.yml", time.time()
    certificates.update_certificates({"shop.local"}, authority, tmp_path, now + issued_in_days * certificates.DAY)
    before = certificate_in(path)
    certificates.update_certificates({"shop.local"}, authority, tmp_path, now)
    assert certificate_in(path) != before
    assert verify(authority, certificate_in(path)).returncode == 0


def test_a_new_ca_replaces_the_certificates(store, authority, tmp_path):
    certificates.update_certificates({"shop.local"}, authority, tmp_path, time.time())
    store.delete_local_ca()
    store.local_ca_for(SITE, "manager")
    assert verify(authority, certificate_in(tmp_path / "shop.local.yml")).returncode != 0
    certificates.update_certificates({"shop.local"}, authority, tmp_path, time.time())
    assert verify(authority, certificate_in(tmp_path / "shop.local.yml")).returncode == 0


def test_only_local_names_are_published():
    labels = {"traefik.http.routers.shop.rule": "Host(`shop.local`) || Host(`shop.example.org`)"}
    assert daemon.local_names([{"Spec": {"Labels": labels}}, {"Spec": {}}]) == {"shop.local"}


HEADER, SHOP = bytes.fromhex("1234 0000 0002 0000 0000 0000"), b"\x04SHOP\x05local\0"
A_AND_AAAA = HEADER + SHOP + bytes.fromhex("0001 8001  c00c 001c 8001")  # the second name is a pointer to the first


def test_a_query_for_aaaa_gets_an_nsec_record_with_only_the_type_a():
    """RFC 6762, 6.1; 6.7 for a client that does not use port 5353."""
    name = SHOP.lower()
    data = bytes.fromhex("000f") + name + bytes.fromhex("00 01 40")
    multicast = bytes.fromhex("0000 8400 0000 0001 0000 0000") + name + bytes.fromhex("002f 8001 00000078") + data
    question = bytes.fromhex("1234 8400 0001 0001 0000 0000") + name + bytes.fromhex("001c 0001")
    legacy = question + name + bytes.fromhex("002f 0001 0000000a") + data
    assert [mdns.denial(A_AND_AAAA, {"shop.local"}, is_legacy) for is_legacy in (False, True)] == [multicast, legacy]
    assert mdns.denial(A_AND_AAAA, {"blog.local"}, False) == mdns.denial(multicast, {"shop.local"}, False) == b""


@given(st.binary(max_size=40) | st.just(b"\xc0\x0c"), st.integers(0, len(A_AND_AAAA)))
def test_no_packet_ends_the_denials(noise, position):
    assert isinstance(mdns.denial(A_AND_AAAA[:position] + noise, {"shop.local"}, False), bytes)


def session_with(answer):
    namespace = types.SimpleNamespace
    site = namespace(master=namespace(name="manager"), ingress=namespace(address="10.0.0.20"))
    return namespace(site=site, site_option="", master=lambda: namespace(query=lambda *_, **__: answer.decode()))


def test_the_export_drops_a_second_certificate():
    limited, unlimited = pki.new_local_ca("omega")[0], pki.new_ca("omega")[0]
    assert fetch_certificate(session_with(limited + unlimited))[0] == limited


@pytest.mark.parametrize(
    ("answer", "kind"),
    [(b"", "no_ca"), (b"text", "invalid_ca"), (pki.new_ca("omega")[0], "invalid_ca")],
    ids=["missing", "malformed", "unconstrained"],
)
def test_the_export_refuses_anything_but_a_constrained_ca(answer, kind):
    with pytest.raises(Refused) as caught:
        fetch_certificate(session_with(answer))
    assert caught.value.kind == kind


@pytest.mark.parametrize(("holder", "available"), [(None, True), ("node", True), ("printer", False)])
def test_the_ingress_address_is_refused_if_a_foreign_device_has_it(monkeypatch, tmp_path, holder, available):
    replies = {"10.0.0.2": "node", "10.0.0.20": holder}
    monkeypatch.setattr(arp, "probe", lambda _, __, addresses: {a: replies[a] for a in addresses if replies.get(a)})
    dunders = {"__opts__": {"id": "manager"}, "__pillar__": {"rpiomega": SITE}}
    state = runpy.run_path(str(formula_minion.ROOT / "_states/ingress_address.py"), dunders)
    assert state["available"]("10.0.0.20", "lo", str(tmp_path / "absent.conf"))["result"] is available
