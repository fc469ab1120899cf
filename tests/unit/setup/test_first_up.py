"""The first `rpiomega up` uses the token and the disk of `init`, against nodes that answer from a table."""

from dataclasses import replace

import pytest
from click.testing import CliRunner
from test_apply import ACME, Cluster, site_text, state

from omega.agent import rpc
from omega.backup.disk import list_disk_repositories
from omega.backup.usb_disk import MountUsbDisk, UsbDisk, list_usb_disks
from omega.health.monitoring.alerts import deliver_test_alert
from omega.ingress.acme import CertificateRecord
from omega.ingress.certificate import await_certificate, request_certificate
from rpiomega.backup import kit as kits
from rpiomega.backup import kit_commands, phrase, runs
from rpiomega.commands import cli
from rpiomega.errors import NodeError
from rpiomega.remote.phases import Phase
from rpiomega.setup import apply, certificate
from rpiomega.site import load, pending
from rpiomega.site.pending import DiskChoice, DnsToken, PendingSetup

INGRESS = {"address": "10.0.0.9", "domain": "example.org", "acme": ACME}
TOKEN = DnsToken("duckdns", {"DUCKDNS_TOKEN": "s3cret"})
PASSPORT = UsbDisk("/dev/sda1", "Passport", 1000, "ext4", "1234")
CHOICE = DiskChoice("pi2", model="Passport", size=1000)
KIT = {"cluster": "home", "disk": "10.0.0.2:/mnt/usb", "master": "pi1", "nodes": ["pi1"], "recovery": phrase.generate()}
EVERYTHING = ["mount", "bootstrap", "request", "apply", "served", "backup", "backup", "backup", "kit"]


class NewCluster(Cluster):
    """A cluster after `init`. `events`: what `up` has done; `errors`: {event: what it raises}."""

    def __init__(self, folder, monkeypatch):
        super().__init__(folder, monkeypatch)
        self.events = []
        self.errors = {}
        self.kit_file = folder / "rpiomega-kit-home.txt"
        self.edit(ingress=INGRESS)
        pending.write(self.site_file, PendingSetup(CHOICE, TOKEN))
        self.node.answers |= {
            list_usb_disks: [replace(PASSPORT, model="Photos", uuid="5678"), PASSPORT],
            list_disk_repositories: [],
            MountUsbDisk: self._event("mount"),
            request_certificate: self._event("request", CertificateRecord(expires=86400)),
            await_certificate: self._event("served", ""),
            "state.apply": lambda node, _: self._apply(node.remote.name),
        }
        monkeypatch.setattr(apply, "bootstrap_phase", lambda session, *_, **__: Phase("", self._bootstrap))
        monkeypatch.setattr(apply, "accept_phase", lambda *_: Phase("", lambda: None))
        monkeypatch.setattr(certificate, "_resolve_wildcard", lambda domain: [])
        monkeypatch.setattr(runs, "run", self._event("backup"))
        monkeypatch.setattr(kits, "read_from_master", lambda *_: KIT)
        monkeypatch.setattr(kit_commands, "check", self._event("kit"))

    def _event(self, name, result=None):
        def happen(*_):
            self.events.append(name)
            if name in self.errors:
                raise self.errors[name]
            return result

        return happen

    def _bootstrap(self):
        self._event("bootstrap")()
        self.served = self.site_file.read_text()

    def _apply(self, name):
        return self._event("apply", state("docker"))() if name == "pi1" else state("docker")

    def run(self, *arguments):
        self.events.clear()
        return CliRunner().invoke(cli.main, [*arguments, f"--site={self.site_file}", f"--log-dir={self.folder}"])


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.setattr("rpiomega.backup.jobs.connect_unless_down", lambda *_: None)
    return NewCluster(tmp_path, monkeypatch)


def test_one_apply_gives_the_disk_the_certificate_a_backup_and_the_kit(cluster):
    done = cluster.run("up")
    assert done.exit_code == 0, done.output
    assert cluster.events == EVERYTHING
    assert cluster.steps(MountUsbDisk) == [MountUsbDisk("1234", "ext4")]
    assert "/mnt/usb" in cluster.served
    assert load(cluster.site_file).backup_node == "pi2"
    assert kits.parse(cluster.kit_file.read_text()) == KIT
    assert "rpiomega-kit-*" in (cluster.folder / ".gitignore").read_text()
    assert not pending.path(cluster.site_file).exists()
    assert "s3cret" not in done.output + "".join(
        path.read_text() for path in cluster.folder.glob("*.*") if path.is_file()
    )

    assert cluster.run("up").exit_code == 0
    assert cluster.events == ["bootstrap", "apply"]


@pytest.mark.parametrize("error", [None, NodeError("ntfy did not accept the alert: 404")])
def test_the_first_up_needs_no_file_on_the_master_and_tests_the_alerts(cluster, error):
    cluster.edit(ingress=INGRESS, monitoring={"alerts": {"ntfy": "ntfy-url"}})
    pending.write(cluster.site_file, PendingSetup(CHOICE, TOKEN, "https://ntfy.sh/s3cret"))
    cluster.node.answers[deliver_test_alert] = cluster._event("alert", ["ntfy"])
    if error:
        cluster.errors["alert"] = error
    done = cluster.run("up")
    assert cluster.events == [*EVERYTHING, "alert"], done.output
    assert (done.exit_code, "rpiomega alerts test" in done.output) == ((1, True) if error else (0, False))


@pytest.mark.parametrize("event", ["mount", "bootstrap", "request", "served", "kit"])
def test_an_interrupted_up_is_finished_by_the_next(cluster, event):
    cluster.errors[event] = KeyboardInterrupt()
    assert cluster.run("up").exit_code == 130
    cluster.errors.clear()
    assert cluster.run("up").exit_code == 0
    assert event in cluster.events
    assert cluster.events[-1] == "kit"
    assert list(cluster.folder.glob("*.txt")) == [cluster.kit_file]
    assert not pending.path(cluster.site_file).exists()


@pytest.mark.parametrize("event", ["apply", "backup", "kit"])
def test_a_failure_leaves_the_backups_to_the_next_up(cluster, event):
    cluster.errors[event] = NodeError("no space")
    assert cluster.run("up").exit_code == 1
    assert cluster.events[-1] == event
    assert pending.read(cluster.site_file).disk == CHOICE


@pytest.mark.parametrize("event", ["request", "served"])
def test_without_a_certificate_the_rest_is_set_up_and_one_command_adds_it(cluster, event):
    cluster.errors[event] = NodeError("error 9109")
    done = cluster.run("up")
    assert (done.exit_code, done.output.count("error 9109")) == (1, 1)
    assert "rpiomega certificate" in done.stderr.partition("next: ")[2]
    assert "is valid until" not in done.output
    assert cluster.events[-1] == "kit"

    cluster.errors.clear()
    assert cluster.run("certificate").exit_code == 0
    assert rpc.decode_arguments(cluster.steps(request_certificate)[-1].request)["credentials"] == TOKEN.credentials
    assert not pending.path(cluster.site_file).exists()


@pytest.mark.parametrize(
    "answers",
    [
        {list_usb_disks: []},
        {list_usb_disks: [replace(PASSPORT, size=2000)]},
        {list_usb_disks: [replace(PASSPORT, file_system="")]},
        {list_usb_disks: [replace(PASSPORT, blocker="it is mounted at /srv")]},
        {MountUsbDisk: NodeError("/mnt/usb is not empty")},
        {list_disk_repositories: ["pi1.1"]},
    ],
)
def test_without_a_usable_disk_the_rest_is_set_up_and_one_command_adds_it(cluster, answers):
    cluster.node.answers |= answers
    done = cluster.run("up")
    assert done.exit_code == 1
    assert "rpiomega backup init --usb" in done.stderr.partition("next: ")[2]
    assert cluster.events[-4:] == ["bootstrap", "request", "apply", "served"]
    assert list_usb_disks not in answers or "mount" not in cluster.events
    assert not load(cluster.site_file).backup.enabled

    cluster.node.answers |= {list_usb_disks: [PASSPORT], MountUsbDisk: None, list_disk_repositories: []}
    assert cluster.run("backup", "init", "--disk=pi2:/mnt/usb").exit_code == 0
    assert not pending.path(cluster.site_file).exists()


@pytest.mark.parametrize("errors", [{}, {"apply": NodeError("no space")}])
def test_no_problem_hides_another(cluster, errors):
    cluster.node.answers[list_usb_disks] = []
    cluster.errors = {"request": NodeError("error 9109")} | errors
    done = cluster.run("up")
    assert done.exit_code == 1
    assert "rpiomega certificate" in done.stderr
    assert "rpiomega backup init --usb" in done.stderr


def test_a_disk_that_the_owner_has_mounted_is_used_in_its_place(cluster):
    pending.write(cluster.site_file, PendingSetup(DiskChoice("pi3", "/mnt/nas"), TOKEN))
    assert cluster.run("up").exit_code == 0
    assert cluster.events == EVERYTHING[1:]
    assert load(cluster.site_file).backup.disk == "/mnt/nas"


def test_a_running_cluster_keeps_its_own_backups_after_a_new_init(cluster):
    cluster.served = site_text(backup={"disk": "/mnt/usb", "node": "pi2"})
    cluster.node.answers[list_disk_repositories] = ["pi1.1"]
    assert cluster.run("up").exit_code == 0


def test_the_kit_of_an_earlier_cluster_is_not_overwritten(cluster):
    earlier = kits.render_page(KIT | {"recovery": phrase.generate()}, 0, "")
    cluster.kit_file.write_text(earlier)
    assert cluster.run("up").exit_code == 0
    assert cluster.kit_file.read_text() == earlier
    assert kits.parse((cluster.folder / "rpiomega-kit-home-2.txt").read_text()) == KIT


def test_the_token_goes_to_no_other_provider(cluster):
    cluster.edit(ingress=INGRESS | {"acme": ACME | {"provider": "desec"}})
    done = cluster.run("up")
    assert "request" not in cluster.events
    assert "rpiomega certificate" in done.stdout.splitlines()[-1]
    assert not pending.path(cluster.site_file).exists()


def test_up_for_some_nodes_leaves_the_answers(cluster):
    assert cluster.run("up", "pi3").exit_code == 0
    assert pending.read(cluster.site_file) == PendingSetup(CHOICE, TOKEN)
