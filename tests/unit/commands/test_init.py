"""`rpiomega init` writes a valid site file from options, a scan or answers."""

import json
from ipaddress import IPv4Interface
from subprocess import CompletedProcess

import pytest
import yaml
from click.testing import CliRunner
from site_problems import on_master

from rpiomega.commands import certificate, init
from rpiomega.commands.cli import main
from rpiomega.setup import alert_setup, backup_disk
from rpiomega.setup.scan.run import ScannedHost
from rpiomega.site import checks, load, pending
from rpiomega.site.pending import DiskChoice, DnsToken, PendingSetup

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
    result = run("init", answers="007\nomega\n\ny\n10.0.0\n10.0.0.10\ny\n10.0.0.20\nhome.local\nExample.org\n\nn\n\n\n")
    assert result.exit_code == 0, result.output
    site = load(site_file)
    assert (site.cluster, site.users.admin, site.ingress.address) == ("007", "omega", "10.0.0.20")
    assert site.ingress.domain == "example.org"
    assert addresses(site) == [("10.0.1.57", "10.0.0.10"), ("10.0.1.60", "10.0.0.11")]


def test_the_domain_is_optional_and_needs_the_ingress(site_file, monkeypatch):
    assert run("init", "--host", "10.0.0.10", "--domain", "example.org").exit_code == 2
    monkeypatch.setattr(init, "_has_terminal", lambda: True)
    assert run("init", answers="\n\n\ny\n10.0.0.10\ny\n10.0.0.20\n\nn\n\n\n").exit_code == 0
    assert load(site_file).ingress.domain == ""


def plug_in(monkeypatch, sizes, **columns):
    """Give boards a USB disk: {address: bytes}."""

    def lsblk(address, _login, _script):
        disk = {"name": "/dev/sda", "tran": "usb", "model": "Passport", "mountpoint": None} | columns
        devices = [disk | {"size": sizes[address]}] if address in sizes else []
        return CompletedProcess([], 0, f"Welcome\n{json.dumps({'blockdevices': devices})}\n")

    monkeypatch.setattr(backup_disk, "run_script", lsblk)


def test_the_token_and_the_disk_wait_in_a_private_file_outside_the_site(site_file, monkeypatch):
    monkeypatch.setattr(init, "_has_terminal", lambda: True)
    monkeypatch.setattr(certificate, "_has_terminal", lambda: True)
    plug_in(monkeypatch, {"10.0.1.57": 1000, "10.0.1.60": 2000})
    answers = "\n\n\ny\n10.0.0.10\ny\n10.0.0.20\nexample.org\n../desec\nDeSEC\nme\nme@example.org\ns3cret\n1\n\n"
    result = run("init", answers=answers)
    assert result.exit_code == 0, result.output
    disk = DiskChoice("rpiomega-2", model="Passport", size=2000)
    assert pending.read(site_file) == PendingSetup(disk, DnsToken("desec", {"DESEC_TOKEN": "s3cret"}))
    assert pending.path(site_file).stat().st_mode & 0o077 == 0
    assert "s3cret" not in result.output + "".join(path.read_text() for path in site_file.parent.rglob("*"))
    acme = load(site_file).ingress.acme
    assert (acme.provider, acme.email) == ("desec", "me@example.org")


@pytest.mark.parametrize("columns", [{"mountpoint": "/srv/Media"}, {"fstype": "vfat"}])
def test_a_disk_that_up_cannot_mount_is_not_offered_and_a_mounted_one_can_be_named(site_file, monkeypatch, columns):
    monkeypatch.setattr(init, "_has_terminal", lambda: True)
    plug_in(monkeypatch, {"10.0.1.60": 2000}, **columns)
    result = run("init", answers="\n\n\nn\nn\ny\nn\nsrv\npi:/srv/Media\nrpiomega-2:/srv/Media\n\n")
    assert result.exit_code == 0, result.output
    assert pending.read(site_file) == PendingSetup(DiskChoice("rpiomega-2", "/srv/Media"))


def give_memory(monkeypatch, megabytes):
    """Give boards their memory: {address: MB}. The others do not answer."""

    def meminfo(address, _login, _script):
        if address in megabytes:
            return CompletedProcess([], 0, f"Welcome\nMemTotal:       {megabytes[address] * 1024} kB\nMemFree: 1 kB\n")
        return None

    monkeypatch.setattr(alert_setup, "run_script", meminfo)


def test_the_url_for_alerts_is_asked_for_until_it_is_valid_and_stays_secret(site_file, monkeypatch):
    monkeypatch.setattr(init, "_has_terminal", lambda: True)
    plug_in(monkeypatch, {})
    give_memory(monkeypatch, {})
    result = run("init", answers="\n\n\nn\nn\nn\n\ns3cret\nhttps://ntfy.sh/my s3cret\nhttps://ntfy.sh/s3cret\n")
    assert result.exit_code == 0, result.output
    assert result.output.count("https://ntfy.sh/TOPIC;") == 2
    assert pending.read(site_file) == PendingSetup(alert_url="https://ntfy.sh/s3cret")
    assert load(site_file).monitoring.receivers == {"ntfy"}
    assert "s3cret" not in result.output + "".join(path.read_text() for path in site_file.parent.rglob("*"))


@pytest.mark.parametrize(
    ("typed", "url"),
    [
        ("\ufeff https://ntfy.sh/t0pic/\r\n", "https://ntfy.sh/t0pic"),
        ("ntfy.sh/t0pic", "https://ntfy.sh/t0pic"),
        ('"Http://10.0.0.5:8080/ntfy/t0pic?auth=QmVh"', "http://10.0.0.5:8080/ntfy/t0pic?auth=QmVh"),
        *[
            (typed, "")
            for typed in ("", "t0pic", "https://ntfy.sh/", "ftp://ntfy.sh/t0pic", "ntfy.sh/t0pic\nntfy.sh/b")
        ],
    ],
)
def test_the_url_for_alerts_is_read_as_people_save_it(site_file, monkeypatch, tmp_path, typed, url):
    give_memory(monkeypatch, {})
    (tmp_path / "url").write_text(typed)
    result = run("init", "--host=10.0.0.10", "--alerts-file=url")
    assert (result.exit_code, site_file.exists()) == ((0, True) if url else (2, False))
    assert pending.read(site_file).alert_url == url
    assert "t0pic" not in result.output


@pytest.mark.parametrize(
    ("megabytes", "history_node"),
    [
        ([900], ""),
        ([None], ""),
        ([3800], "rpiomega-master"),
        ([900, 900], "rpiomega-2"),
        ([900, 900, 1900], "rpiomega-3"),
    ],
)
def test_prometheus_runs_only_where_a_board_can_afford_it(site_file, monkeypatch, megabytes, history_node):
    memory = {f"10.0.0.{10 + index}": size for index, size in enumerate(megabytes)}
    give_memory(monkeypatch, {address: size for address, size in memory.items() if size})
    hosts = [f"--host={address}" for address in memory]
    assert run("init", *hosts, "--alerts-file=-", answers="ntfy.sh/topic").exit_code == 0
    site = load(site_file)
    assert (site.history_node, site.monitoring_node) == (history_node, history_node or "rpiomega-master")
    assert on_master(yaml.safe_load(site_file.read_text())["rpiomega"]) == []


def test_a_second_board_needs_prometheus(site_file):
    run("init", "--host=10.0.0.10", "--host=10.0.0.11")
    site_file.write_text(site_file.read_text() + "  monitoring: {history: false}\n")
    result = run("check")
    assert (result.exit_code, "monitoring.history" in result.output) == (2, True)


DOMAIN = ("--host=10.0.0.10", "--ingress=10.0.0.20", "--domain=example.org")
ACCOUNT = ("--provider=desec", "--email=me@example.org")


@pytest.mark.parametrize(
    ("option", "disk"),
    [
        ("--usb", DiskChoice("rpiomega-master", model="Passport", size=1000)),
        ("--disk=/mnt/nas", DiskChoice("rpiomega-master", "/mnt/nas")),
    ],
)
def test_each_answer_has_an_option_and_a_new_init_forgets_the_old_answers(site_file, monkeypatch, option, disk):
    plug_in(monkeypatch, {"10.0.0.10": 1000})
    assert run("init", *DOMAIN, *ACCOUNT, "--token-file=-", option, answers="s3cret").exit_code == 0
    assert pending.read(site_file) == PendingSetup(disk, DnsToken("desec", {"DESEC_TOKEN": "s3cret"}))
    assert run("init", *DOMAIN, "--force").exit_code == 0
    assert not pending.path(site_file).exists()


@pytest.mark.parametrize(
    "options",
    [ACCOUNT, ("--token-file=-",), ("--usb",), ("--disk=other:/mnt/nas",), (*ACCOUNT, "--token-file=-", "--usb")],
)
def test_incomplete_options_write_nothing(site_file, options):
    assert run("init", *DOMAIN, *options, answers="s3cret").exit_code == 2
    assert not site_file.exists()
    assert not pending.path(site_file).exists()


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
