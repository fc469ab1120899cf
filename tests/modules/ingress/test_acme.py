"""Requests and renewals with real lego, against Pebble and a DNS provider that checks its token.

Both programs are Debian's. Before changing the pinned release, also run this with RPIOMEGA_TEST_LEGO=ITS_EXECUTABLE.
"""

import base64
import contextlib
import http.server
import json
import os
import socket
import ssl
import subprocess
import threading
import urllib.request
from dataclasses import replace
from pathlib import Path
from urllib.parse import quote_plus

import pytest
from cryptography import x509

from omega.agent.board import Board
from omega.agent.call import Call
from omega.ingress import acme, certificate, lego_release
from omega.ingress.lego import AcmeError, AcmeSettings
from omega.system import files, layout, polling
from omega.system.errors import Failure

pytestmark = pytest.mark.cluster
HOST = "127.62.0.1"  # an address of its own, because a resolver needs port 53
DOMAIN = "home.example.org"
SETTINGS = AcmeSettings(DOMAIN, "httpreq", "me@example.org", f"https://{HOST}:14000/dir", [HOST], "file:///missing")
TOKEN = "right/token+$1"


@contextlib.contextmanager
def serving(server):
    with server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def pebble(tmp_path_factory):
    """Run the ACME server and its DNS server; yield the folder with the programs and cert.pem."""
    folder = tmp_path_factory.mktemp("pebble")
    prepare = f"""
        apt-get download lego pebble
        for package in *.deb; do dpkg-deb -x $package .; done
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem \
            -subj /CN=pebble -addext subjectAltName=IP:{HOST}
    """
    subprocess.run(["sh", "-ec", prepare], cwd=folder, check=True)
    config = {"listenAddress": f"{HOST}:14000", "certificate": "cert.pem", "privateKey": "key.pem"}
    (folder / "config.json").write_text(json.dumps({"pebble": config}))
    # As Let's Encrypt does, Pebble skips the challenge while the account has a valid authorization.
    environment = {"PEBBLE_AUTHZREUSE": "100", "PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0"}
    commands = {
        8055: f"usr/bin/pebble-challtestsrv -dns01={HOST}:53 -management={HOST}:8055 -http01= -https01= -tlsalpn01=",
        14000: f"usr/bin/pebble -config=config.json -dnsserver={HOST}:53",
    }
    with contextlib.ExitStack() as stack:
        for port, command in commands.items():
            process = stack.enter_context(subprocess.Popen(command.split(), cwd=folder, env=environment))
            stack.callback(process.kill)
            polling.until(lambda port=port: socket.create_connection((HOST, port)), 30, command, OSError).close()
        yield folder


class DnsApi(http.server.BaseHTTPRequestHandler):
    """The API of lego's provider `httpreq`. Like some real ones, it quotes a wrong token."""

    def do_POST(self):
        record = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        token = base64.b64decode(self.headers["Authorization"].split()[1]).decode().partition(":")[2]
        is_valid = token == self.server.token
        if is_valid:
            body = json.dumps({"host": record["fqdn"], "value": record["value"]})
            action = "set-txt" if self.path == "/present" else "clear-txt"
            urllib.request.urlopen(f"http://{HOST}:8055/{action}", body.encode()).close()
        self.send_response(200 if is_valid else 403)
        self.end_headers()
        if not is_valid:
            self.wfile.write(f"error 9109: {token} is invalid in /update?key={quote_plus(token)}".encode())


@pytest.fixture
def provider(monkeypatch):
    with serving(http.server.HTTPServer((HOST, 0), DnsApi)) as server:
        server.token = TOKEN
        monkeypatch.setenv("HTTPREQ_ENDPOINT", f"http://{HOST}:{server.server_port}")
        monkeypatch.setenv("HTTPREQ_POLLING_INTERVAL", "0")
        yield server


@pytest.fixture
def secrets(tmp_path, monkeypatch, pebble, provider):
    """The secrets of a master that cannot download lego, and has one on its PATH."""
    # Pebble's DNS server has no NS records, so lego must not look for the authoritative servers.
    command = os.environ.get("RPIOMEGA_TEST_LEGO", f"{pebble}/usr/bin/lego --dns.disable-cp")
    monkeypatch.setenv("LEGO_DNS_PROPAGATION_DISABLE_ANS", "true")
    files.write(str(tmp_path / "lego"), f'#!/bin/sh\nexec {command} "$@"\n', 0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    monkeypatch.setenv("LEGO_CA_CERTIFICATES", str(pebble / "cert.pem"))
    monkeypatch.setenv("no_proxy", HOST)
    monkeypatch.setattr(lego_release, "PROGRAM", str(tmp_path / "pinned"))
    folder = Path(Board(str(tmp_path)).path(layout.SECRETS))
    folder.mkdir(parents=True)
    return folder


def login(token):
    return {"HTTPREQ_USERNAME": "me", "HTTPREQ_PASSWORD": token}


def stored(secrets):
    return {path: path.read_text() for folder in ("acme", "certificates") for path in secrets.glob(f"{folder}/*")}


def leaf(secrets):
    return x509.load_pem_x509_certificate(acme.certificate_file(secrets, DOMAIN).read_bytes())


def test_a_certificate_is_requested_once_and_a_wrong_token_changes_nothing(secrets):
    record = acme.ensure(secrets, SETTINGS, login(TOKEN))
    names = leaf(secrets).extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == [f"*.{DOMAIN}"]
    assert record.expires == leaf(secrets).not_valid_after_utc.timestamp()
    before = stored(secrets)
    assert {files.mode_of(path) for path in secrets.rglob("*") if path.is_file()} == {0o600}

    with pytest.raises(AcmeError, match="error 9109") as caught:
        acme.ensure(secrets, SETTINGS, login("mistyped/token"))
    assert "mistyped" not in str(caught.value)
    assert acme.ensure(secrets, SETTINGS, login(TOKEN)) == record
    acme.renew(secrets, SETTINGS)
    assert stored(secrets) == before


def test_a_failed_renewal_is_recorded_until_one_succeeds(secrets, provider, monkeypatch):
    record = acme.ensure(secrets, SETTINGS, login(TOKEN))
    first = leaf(secrets)
    monkeypatch.setattr(acme, "RENEW_BEFORE", record.expires)
    provider.token = "another"
    with pytest.raises(AcmeError):
        acme.renew(secrets, SETTINGS)
    assert "error 9109" in acme.read_record(secrets, DOMAIN).renewal_error
    assert leaf(secrets) == first

    provider.token = TOKEN
    acme.renew(secrets, SETTINGS)
    assert acme.read_record(secrets, DOMAIN).renewal_error == ""
    assert leaf(secrets) != first


@pytest.mark.skipif("RPIOMEGA_TEST_LEGO" in os.environ, reason="needs Debian's lego")
@pytest.mark.parametrize("code", ["cloudflare", "porkbun", "hetzner"])
def test_debians_lego_is_refused_for_a_provider_that_it_cannot_use(secrets, code):
    with pytest.raises(AcmeError) as caught:
        acme.ensure(secrets, replace(SETTINGS, provider=code), login(TOKEN))
    assert caught.value.kind == "unsupported_provider"
    assert SETTINGS.mirror in caught.value.hint
    assert stored(secrets) == {}


def test_only_the_masters_own_certificate_counts_as_served(secrets, pebble, tmp_path, monkeypatch):
    acme.ensure(secrets, SETTINGS, login(TOKEN))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pebble / "cert.pem", pebble / "key.pem")
    ingress = http.server.HTTPServer((HOST, 0), http.server.BaseHTTPRequestHandler)
    ingress.socket = context.wrap_socket(ingress.socket, server_side=True)
    monkeypatch.setattr(certificate, "HTTPS_PORT", ingress.server_port)
    monkeypatch.setattr(certificate, "RELOAD_TIMEOUT", 0)
    step = Call.of(certificate.await_certificate, DOMAIN, HOST).on(Board(str(tmp_path)))
    with serving(ingress):
        with pytest.raises(Failure):
            step.result()
        context.load_cert_chain(acme.certificate_file(secrets, DOMAIN))
        assert "issuer" in step.result()  # served, but nobody trusts Pebble
