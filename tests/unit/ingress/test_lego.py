"""What lego is asked to do after each kind of failure. tests/modules/ingress/test_acme.py runs the real program."""

import json
from pathlib import Path

import pytest

from omega.ingress import lego
from omega.ingress.lego import AcmeError, AcmeSettings
from omega.ingress.lego_release import Lego
from omega.system import files, process
from rpiomega.site.ingress import Acme

SETTINGS = AcmeSettings("example.org", "duckdns", "me@example.org", "https://ca", Acme().resolvers, "")
NOT_SEEN = [
    "dns01: time limit exceeded: last error: authoritative nameservers: DNS call error: i/o timeout",
    'urn:ietf:params:acme:error:unauthorized :: Incorrect TXT record "" found at _acme-challenge.example.org',
    "urn:ietf:params:acme:error:dns :: DNS problem: SERVFAIL looking up TXT for _acme-challenge.example.org",
]
NO_ZONE = "could not find zone: could not find the start of authority for 'example.org.'"
WRONG_TOKEN = "duckdns: request to change TXT record for DuckDNS returned the following result (KO)"


class FakeLego:
    """Fails with each of `errors` in turn, then writes a certificate. `runs`: (arguments, environment) of each run."""

    def __init__(self, folder):
        self.folder = folder
        self.errors = []
        self.runs = []

    def run(self, command, _timeout, env, **_):
        self.runs.append((command, env))
        if self.errors:
            return process.Result(1, json.dumps({"error": self.errors.pop(0)}))
        for suffix in ("crt", "key"):
            files.write(str(Path(env["LEGO_PATH"], f"certificates/_.example.org.{suffix}")), suffix)
        return process.Result(0)

    def request(self, **credentials):
        return lego.request(Lego("lego", (5, 6, 0)), SETTINGS, credentials, self.folder)


@pytest.fixture
def program(tmp_path, monkeypatch):
    program = FakeLego(tmp_path)
    monkeypatch.setattr(process, "run", program.run)
    return program


@pytest.mark.parametrize("error", NOT_SEEN)
def test_a_late_record_gets_a_second_attempt_that_only_waits(program, error):
    program.errors = [error]
    assert program.request() == "crtkey"
    options = [[word.partition("=")[0] for word in command if "propagation" in word] for command, _ in program.runs]
    assert options == [["--dns.propagation.disable-rns"], ["--dns.propagation.wait"]]


@pytest.mark.parametrize(("error", "attempts"), [*((error, 2) for error in NOT_SEEN), (NO_ZONE, 1), (WRONG_TOKEN, 1)])
def test_only_the_providers_refusal_is_blamed_on_the_token(program, error, attempts):
    program.errors = [error] * 3
    with pytest.raises(AcmeError) as caught:
        program.request()
    assert len(program.runs) == attempts
    assert (lego.PROVIDERS_URL in caught.value.hint) == (error == WRONG_TOKEN)


def test_neither_the_houses_name_server_nor_a_cname_decides_the_zone_unless_the_owner_says_so(program):
    program.request()
    program.request(LEGO_DISABLE_CNAME_SUPPORT="0")
    assert "--dns.resolvers=9.9.9.9:53" in program.runs[0][0]
    assert [environment["LEGO_DISABLE_CNAME_SUPPORT"] for _, environment in program.runs] == ["true", "0"]
