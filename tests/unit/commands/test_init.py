"""`rpiomega init` writes a valid site file from options, a scan or answers."""

from ipaddress import IPv4Interface

import pytest
import yaml
from click.testing import CliRunner
from site_problems import on_master

from rpiomega.commands import init
from rpiomega.commands.cli import main
from rpiomega.provision.scan.run import ScannedHost
from rpiomega.site import checks, load

SCANNED = [
    ScannedHost("10.0.1.57", vendor="Raspberry Pi", ssh="open"),
    ScannedHost("10.0.1.58", names=["printer"], ssh="open"),
    ScannedHost("10.0.1.59", vendor="Raspberry Pi", ssh="refused"),
    ScannedHost("10.0.1.60", names=["raspberrypi"], ssh="open"),
]


@pytest.fixture(autouse=True)
def site_file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(init, "scan", lambda *_: SCANNED)
    monkeypatch.setattr(init.local_network, "interfaces", lambda _: [("eth0", IPv4Interface("10.0.0.2/22"))])
    return tmp_path / "site.sls"


def run(*arguments, answers=None):
    return CliRunner().invoke(main, arguments, input=answers)


def addresses(site):
    return [(node.host, node.address) for node in site.nodes.values()]


@pytest.mark.parametrize(("boards", "managers"), [(1, 1), (2, 1), (3, 3), (6, 3)])
def test_options_give_a_file_that_passes_every_check(site_file, boards, managers):
    hosts = [f"10.0.1.{57 + index}" for index in range(boards)]
    result = run("init", *(f"--host={host}" for host in hosts), "--first-address=10.0.0.10", "--gateway=10.0.0.1")
    assert result.exit_code == 0, result.output
    site = load(site_file)
    assert addresses(site) == [(host, f"10.0.0.{10 + index}") for index, host in enumerate(hosts)]
    assert (site.master.host, len(site.managers)) == (hosts[0], managers)
    assert (site.network.manage, site.network.prefix, site.network.gateway) == (True, 22, "10.0.0.1")
    assert checks.warnings(site) == []
    assert on_master(yaml.safe_load(site_file.read_text())["rpiomega"]) == []
    assert run("check").exit_code == 0


def test_a_scan_takes_the_boards_with_ssh_and_does_not_make_their_leases_static(site_file):
    assert run("init", "--scan").exit_code == 0
    site = load(site_file)
    assert (addresses(site), site.network.manage) == ([("", "10.0.1.57"), ("", "10.0.1.60")], False)


def test_questions_offer_the_scanned_boards_and_repeat_after_an_invalid_address(site_file, monkeypatch):
    monkeypatch.setattr(init, "_has_terminal", lambda: True)
    result = run("init", answers="007\nomega\n\ny\n10.0.0\n10.0.0.10\ny\n10.0.0.20\nhome.local\nExample.org\n")
    assert result.exit_code == 0, result.output
    site = load(site_file)
    assert (site.cluster, site.users.admin, site.ingress.address) == ("007", "omega", "10.0.0.20")
    assert site.ingress.domain == "example.org"
    assert addresses(site) == [("10.0.1.57", "10.0.0.10"), ("10.0.1.60", "10.0.0.11")]


def test_the_domain_is_optional_and_needs_the_ingress(site_file, monkeypatch):
    assert run("init", "--host", "10.0.0.10", "--domain", "example.org").exit_code == 2
    monkeypatch.setattr(init, "_has_terminal", lambda: True)
    assert run("init", answers="\n\n\ny\n10.0.0.10\ny\n10.0.0.20\n\n").exit_code == 0
    assert load(site_file).ingress.domain == ""


def test_an_existing_file_is_replaced_only_with_force_and_only_by_a_valid_one(site_file):
    site_file.write_text("mine")
    assert run("init", "--scan").exit_code == 2
    assert run("init", "--scan", "--force", "--cluster=Not valid").exit_code == 2
    assert site_file.read_text() == "mine"
    assert run("init", "--scan", "--force").exit_code == 0
    assert load(site_file).cluster == "home"


@pytest.mark.parametrize(
    "arguments", [(), ("--host=pi.local",), ("--host=10.0.0.5", "--host=10.0.0.5"), ("--host=10.0.0.5", "--scan")]
)
def test_bad_input_writes_nothing(site_file, arguments):
    assert run("init", *arguments).exit_code == 2
    assert not site_file.exists()


def test_an_empty_scan_writes_nothing(site_file, monkeypatch):
    monkeypatch.setattr(init, "scan", lambda *_: [])
    assert run("init", "--scan").exit_code == 1
    assert not site_file.exists()


@pytest.mark.parametrize(
    "command", ["check", "bootstrap", "accept", "status", "doctor", "roster", "backup status", "replace pi --yes"]
)
def test_without_a_site_file_commands_name_init(command):
    result = run(*command.split())
    assert result.exit_code == 2
    assert "rpiomega init" in result.output
