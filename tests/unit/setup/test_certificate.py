"""`rpiomega certificate` against nodes that answer from a table, the choice of lego, and the findings of `status`."""

import hashlib
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from test_apply import Cluster, site_text

from omega.agent import rpc
from omega.board.formula.installation import InstallFormula
from omega.board.formula.site_files import SiteFiles
from omega.health.facts.model import DomainCertificate, NodeFacts
from omega.health.facts.node import read_facts
from omega.ingress import lego_release
from omega.ingress.acme import CertificateRecord
from omega.ingress.certificate import await_certificate, request_certificate
from omega.system import files
from rpiomega.commands import certificate, cli
from rpiomega.errors import BadInput, NodeError
from rpiomega.health.status.evaluate import evaluate
from rpiomega.health.status.gather import gather
from rpiomega.setup import certificate as action
from rpiomega.setup import upload
from rpiomega.site import load
from rpiomega.site.dns_providers import parse_credentials

ADDRESS = "10.0.0.9"
OPTIONS = ("example.org", "--provider", "cloudflare", "--email", "me@example.org")
DAY = 86400


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    cluster = Cluster(tmp_path, monkeypatch)
    cluster.edit(ingress={"address": ADDRESS})
    cluster.node.answers.update({request_certificate: CertificateRecord(expires=DAY), await_certificate: ""})
    monkeypatch.setattr(action, "_resolve_wildcard", lambda domain: [])
    return cluster


def run(cluster, *arguments, stdin=None):
    site = ["--site", str(cluster.site_file), "--log-dir", str(cluster.folder)]
    return CliRunner().invoke(cli.main, ["certificate", *arguments, *site], input=stdin)


def test_answers_become_the_site_file_and_the_token_goes_only_to_the_master(cluster, monkeypatch):
    monkeypatch.setattr(certificate, "_has_terminal", lambda: True)
    result = run(cluster, stdin="example.org\nPorkbun\nme@example.org\npk1_s3cret\nsk1_s3cret\n")
    assert result.exit_code == 0, result.output
    (call,) = cluster.steps(request_certificate)
    request = SimpleNamespace(**rpc.decode_arguments(call.request))
    assert request.credentials == {"PORKBUN_API_KEY": "pk1_s3cret", "PORKBUN_SECRET_API_KEY": "sk1_s3cret"}
    ingress = load(cluster.site_file).ingress
    assert (ingress.domain, ingress.acme.provider) == ("example.org", "porkbun")
    assert cluster.steps(SiteFiles)[0].site == cluster.site_file.read_text()
    assert cluster.calls()
    written = "".join(path.read_text() for path in cluster.folder.iterdir() if path.is_file())
    assert "s3cret" not in result.output + written


@pytest.mark.parametrize(("addresses", "is_printed"), [([], True), (["192.0.2.1"], True), ([ADDRESS], False)])
def test_the_dns_record_is_printed_until_it_resolves(cluster, monkeypatch, addresses, is_printed):
    monkeypatch.setattr(action, "_resolve_wildcard", lambda domain: addresses)
    cluster.secrets = ["acme/cloudflare"]
    result = run(cluster, *OPTIONS)
    assert result.exit_code == 0, result.output
    assert (f"*.example.org  A  {ADDRESS}" in result.output) == is_printed


@pytest.mark.parametrize("news", ["", "domain", "edit", "formula"])
def test_the_highstate_runs_only_if_more_than_the_certificate_is_new(cluster, monkeypatch, news):
    cluster.served = site_text(ingress={"address": ADDRESS, "domain": "" if news == "domain" else "example.org"})
    if news == "edit":
        cluster.edit(ingress={"address": ADDRESS}, swarm={"spec": {"task_history": 3}})
    if news == "formula":
        monkeypatch.setattr(upload, "formula_step", lambda *_: InstallFormula("main", commit="d" * 40))
    assert run(cluster, *OPTIONS, "--token-file", "-", stdin="token\n").exit_code == 0
    assert [bool(call.get("mods")) for call in cluster.calls()] == [not news]


def test_a_failed_request_changes_neither_the_site_file_nor_the_cluster(cluster):
    before = cluster.site_file.read_text()
    cluster.node.answers[request_certificate] = NodeError("error 9109")
    result = run(cluster, *OPTIONS, "--token-file", "-", stdin="wrong\n")
    assert result.exit_code == 1
    assert "error 9109" in result.output
    assert cluster.site_file.read_text() == before
    assert cluster.node.sent[-1].function is request_certificate


def test_a_certificate_that_is_not_served_fails_the_command(cluster):
    cluster.node.answers[await_certificate] = NodeError("another certificate")
    assert run(cluster, *OPTIONS, "--token-file", "-", stdin="token\n").exit_code == 1


@pytest.mark.parametrize("arguments", [(), OPTIONS, (*OPTIONS, "--provider", "../b2/key", "--token-file", "-")])
def test_missing_or_invalid_input_requests_nothing(cluster, arguments):
    assert run(cluster, *arguments, stdin="A_KEY=token").exit_code == 2
    assert not cluster.steps(request_certificate)


@pytest.mark.parametrize("text", ["AB${C}=\r\n", "DESEC_TOKEN=AB${C}=", "# mine\n\nexport DESEC_TOKEN='AB${C}='\n"])
def test_a_token_is_read_unchanged(text):
    assert parse_credentials(text, "desec") == {"DESEC_TOKEN": "AB${C}="}


@pytest.mark.parametrize("text", ["", "s3cret", "s3cret==", "PORKBUN_API_KEY=", "PORKBUN_API_KEY='s3cret"])
def test_invalid_credentials_are_refused_without_quoting_them(text):
    with pytest.raises(BadInput) as caught:
        parse_credentials(text, "porkbun")
    assert "s3cret" not in str(caught.value)


@pytest.mark.parametrize(
    ("record", "severities"),
    [
        (CertificateRecord(), ["warning"]),
        (CertificateRecord(expires=125 * DAY), []),
        (CertificateRecord(expires=125 * DAY, renewal_error="revoked"), ["warning"]),
        (CertificateRecord(expires=110 * DAY), ["warning"]),
        (CertificateRecord(expires=99 * DAY), ["error"]),
    ],
)
def test_status_names_the_command_for_a_missing_or_unrenewed_certificate(cluster, monkeypatch, record, severities):
    monkeypatch.setattr("rpiomega.revision.digest", str)
    cluster.edit(ingress={"address": ADDRESS, "domain": "example.org"})
    cluster.node.answers.update(
        {read_facts: NodeFacts(certificate=DomainCertificate(record.expires, record.renewal_error))}
    )
    with cluster.session() as session:
        view = gather(session)
    view.now = 100 * DAY
    assert [finding.severity for finding in evaluate(view) if finding.hint == "rpiomega certificate"] == severities


def test_the_release_is_installed_only_with_its_checksum_and_only_once(tmp_path, monkeypatch):
    version = lego_release.VERSION
    program = tmp_path / "lib/lego"
    files.write(str(tmp_path / "release/lego"), f"#!/bin/sh\necho lego version {version}\n")
    files.write(str(tmp_path / "bin/lego"), "#!/bin/sh\necho lego version dev\n", 0o755)
    files.write(str(tmp_path / "bin/dpkg"), "#!/bin/sh\necho armhf\n", 0o755)
    name = f"{tmp_path}/v{version}/lego_v{version}_linux_armv7"
    archive = Path(shutil.make_archive(name, "gztar", tmp_path / "release", "lego"))
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    monkeypatch.setattr(lego_release, "PROGRAM", str(program))

    assert "SHA-256" in lego_release.install(tmp_path.as_uri()).fallback_reason
    assert not program.exists()
    monkeypatch.setitem(lego_release.SHA256, "armv7", hashlib.sha256(archive.read_bytes()).hexdigest())
    pinned = lego_release.install(tmp_path.as_uri())
    assert (pinned.path, pinned.fallback_reason) == (str(program), "")
    archive.unlink()
    assert lego_release.install(tmp_path.as_uri()) == pinned
