"""`rpiomega up` in a new network, against nodes that answer from a table."""

import ipaddress
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace

import pytest
import yaml
from fake_node import FakeNode, has_sent
from simulated_apps import APP, record_of, version_of

from omega.apps.records import record_store
from omega.apps.run import release
from omega.board import identity
from omega.board.mark import Mark
from omega.board.network.renumbering import MarkRenumbering, Uplink, probe_addresses, read_uplink
from omega.board.network.static_address import ConfigureNetwork, NetworkResult
from omega.cluster.membership import Membership, read_membership
from omega.plans import approval
from omega.plans import renumber as plan
from rpiomega.apps import lock, records
from rpiomega.errors import NodeError, NodesFailed, Refused
from rpiomega.remote import known_hosts, reach
from rpiomega.remote.locate import Locator
from rpiomega.remote.phases import Phase
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import SshError
from rpiomega.repair import renumber
from rpiomega.setup import apply, formula, preflight

OLD, NEW = "192.168.1", "10.0.0"
CHANGES = {f"{OLD}.11": f"{NEW}.11", f"{OLD}.12": f"{NEW}.12"}
BUILT = f":5490/shop/web:0123456789ab@sha256:{'1' * 64}"


def site_text(subnet, **sections):
    nodes = {"pi1": {"address": f"{subnet}.11", "roles": ["master", "manager"]}, "pi2": {"address": f"{subnet}.12"}}
    body = {"cluster": "home", "nodes": nodes, "ingress": {"address": f"{subnet}.20"}, **sections}
    return yaml.safe_dump({"rpiomega": body})


def shop():
    """Return an app that names the old network in each way that a record can."""
    version = version_of(f"{OLD}.11{BUILT}", address=f"{OLD}.53", logins={f"{OLD}.11:5490": {"auth": "secret"}})
    hosts = ["", f"{OLD}.12", f"{OLD}.53", "127.0.0.1"]
    version.services["web"]["ports"] = [{"host_ip": host, "published": "80", "target": 80} for host in hosts]
    return record_of(version, node="pi2", permissions={f"address:{OLD}.53": "receives traffic"})


class Home:
    """Two boards in the old network, and a site file for the new one. `changes`: all that was done, in its order."""

    def __init__(self, folder, monkeypatch):
        self.folder = folder
        self.site_file = folder / "site.sls"
        self.site_file.write_text(site_text(NEW))
        self.served = site_text(OLD)
        has_sent(self.site_file, self.served)
        self.is_marked = False
        self.record = shop()
        self.installed = self.record.version
        self.absent = set()
        self.changes = []
        self.power_cut_before = None
        answers = {
            read_membership: self._membership,
            read_uplink: Uplink("eth0", [], []),
            probe_addresses: {},
            ConfigureNetwork: self._configure,
            MarkRenumbering: self._mark,
            release.renumber: self._renumber,
            record_store.save: self._save,
        }
        self.node = FakeNode(answers).install(monkeypatch)
        rebuild = SimpleNamespace(
            check=lambda with_clocks: None,
            teardown_phases=lambda start_apps: [self._phase("export"), self._phase("teardown")],
            salt_phase=lambda: Phase("", lambda: None),
            build_phases=lambda: [self._phase("build")],
        )
        monkeypatch.setattr(renumber, "Rebuild", lambda *_: rebuild)
        monkeypatch.setattr(apply, "bootstrap_phase", lambda *_, **__: Phase("", self._bootstrap))
        monkeypatch.setattr(apply, "accept_phase", lambda *_: Phase("", lambda: None))
        monkeypatch.setattr(formula, "find", lambda: None)
        monkeypatch.setattr(records, "read", lambda *_: {APP: self.record})
        monkeypatch.setattr(lock, "hold", lambda *_: nullcontext())
        monkeypatch.setattr(known_hosts, "add_address", lambda *_: None)
        monkeypatch.setattr(Locator, "locate", lambda locator, node, log=None: self._locate(locator._pool, node))
        monkeypatch.setattr(reach, "board", self._board)
        monkeypatch.setattr("rpiomega.apps.cluster.connect_master", lambda session: None)

    def _change(self, what):
        if self.power_cut_before == len(self.changes):
            self.power_cut_before = None
            raise NodeError("power cut")
        self.changes.append(what)

    def _phase(self, what):
        return Phase(what, lambda: self._change(what))

    def _board(self, _pool, _site, node, *_, **__):
        machine = reach.Machine("", Mark(node.name, "home"))
        return SimpleNamespace(name=node.name, connect=lambda wait: "", machine=machine, is_worker=False)

    def _locate(self, pool, node):
        if node.name in self.absent:
            raise SshError("unreachable", "not found")
        pool.located[node.name] = None

    def _membership(self, node, _arguments):
        name = node.remote.name
        member = Membership([name], name, "home", swarm=True)
        if name != "pi1":
            return member
        return replace(member, site=self.served, accepted=["pi1", "pi2"], is_renumbering=self.is_marked)

    def _configure(self, _node, step):
        if self.is_marked and not self.node.dry_runs[-1]:
            self._change(f"{step.interface} {step.address}")
        return NetworkResult("networkd", step.interface, [])

    def _mark(self, _node, step):
        self._change("mark")
        self.is_marked = step.is_unfinished

    def _renumber(self, node, arguments):
        self._change(f"version on {node.remote.name}")
        self.installed = self.installed.in_network(arguments["address"], arguments["changes"])

    def _save(self, _node, arguments):
        self._change("record")
        self.record = record_store.parse(arguments["text"])

    def _bootstrap(self):
        self._change("bootstrap")
        self.served = self.site_file.read_text()

    def session(self):
        return Session(self.site_file, log_dir=self.folder, yes=True)

    def up(self, **app_addresses):
        """Return whether a change of the addresses was needed."""
        with self.session() as session:
            renumbering = renumber.Renumbering(session, app_addresses)
            return renumbering.is_needed() and bool(renumbering.run({}, reboot=False))

    def writes(self):
        """Return whether a node got a job that may change it."""
        return not all(self.node.dry_runs)


@pytest.fixture
def home(tmp_path, monkeypatch):
    return Home(tmp_path, monkeypatch)


def running(version):
    """Return the image of a version and the addresses of its ports, as the node gives them to Compose."""
    service = version.with_bound_ports().services["web"]
    return service["image"], [port["host_ip"] for port in service["ports"]]


FOLLOWED = (f"{NEW}.11{BUILT}", [f"{NEW}.53", f"{NEW}.12", f"{NEW}.53", "127.0.0.1"])


def test_an_unchanged_cluster_needs_one_query(home):
    home.served = home.site_file.read_text()
    assert not home.up()
    assert len(home.node.sent) == 1


def test_the_addresses_are_confirmed_before_anything_is_taken_down(home):
    assert home.up()
    assert home.changes[:2] == ["mark", "export"]
    assert sorted(home.changes[2:4]) == [f"eth0 {NEW}.11", f"eth0 {NEW}.12"]
    assert home.changes[4:] == ["version on pi2", "record", "bootstrap", "teardown", "build", "mark"]


@pytest.mark.parametrize("done", range(10))
def test_up_finishes_after_a_power_cut_at_any_step(home, done):
    home.power_cut_before = done
    with pytest.raises((NodeError, NodesFailed)):
        home.up()
    assert home.up()
    assert running(home.installed) == running(home.record.version) == FOLLOWED
    assert home.changes[-3:] == ["teardown", "build", "mark"]
    assert not home.up()


@pytest.mark.parametrize(
    "obstacle",
    [
        lambda home: home.absent.add("pi2"),
        lambda home: home.node.answers.update({ConfigureNetwork: NodeError("the address is in use")}),
        lambda home: home.node.answers.update({read_uplink: Uplink("eth0", [], ["docker0"])}),
        lambda home: home.node.answers.update({probe_addresses: {f"{NEW}.20": "aa:bb"}}),
        lambda home: home.node.answers.update({probe_addresses: {f"{NEW}.53": "aa:bb"}}),
        lambda home: home.site_file.write_text(site_text(NEW, network={"dns": [f"{OLD}.1"]})),
        lambda home: home.site_file.write_text(site_text(NEW, network={"gateway": f"{NEW}.53"})),
        lambda home: home.site_file.write_text(site_text(NEW, network={"manage": False})),
        lambda home: home.site_file.write_text(site_text(NEW, backup={"bucket": "without-keys"})),
    ],
)
def test_nothing_changes_unless_all_can_follow(home, obstacle):
    obstacle(home)
    with pytest.raises((Refused, NodesFailed)):
        home.up()
    assert not home.writes()


def test_a_firewall_for_the_old_network_is_refused(home, monkeypatch):
    monkeypatch.setattr(renumber.links, "source_address", lambda destination: f"{NEW}.200")
    over_link_local = ["fe80::2%eth0", "50000", "fe80::1%eth0", "22"]
    home.node.answers[read_membership] = lambda *asked: replace(home._membership(*asked), ssh=over_link_local)
    home.site_file.write_text(site_text(NEW, firewall={"allow": {"22/tcp": [f"{OLD}.0/24", "fe80::/10"]}}))
    with pytest.raises(NodeError, match="firewall"):
        home.up()
    assert not home.writes()
    home.site_file.write_text(site_text(NEW, firewall={"allow": {"22/tcp": [f"{NEW}.0/24"]}}))
    assert home.up()


def test_the_owner_chooses_another_address_for_an_app(home):
    home.node.answers[probe_addresses] = {f"{NEW}.53": "aa:bb"}
    assert home.up(shop=f"{NEW}.54")
    assert home.installed.address == f"{NEW}.54"


def test_settings_that_cannot_follow_are_named(home, capsys):
    home.record.version.services["web"]["environment"]["BROKER"] = f"mqtt://{OLD}.77:1883"
    home.site_file.write_text(site_text(NEW, sources={"apt_proxy": f"http://{OLD}.3:3142"}))
    home.up()
    warnings = capsys.readouterr().err
    assert f"{OLD}.77" in warnings and "sources.apt_proxy" in warnings


@pytest.mark.parametrize("is_marked", [False, True])
def test_only_up_changes_the_address_of_a_member(home, is_marked):
    home.is_marked = is_marked
    with home.session() as session:
        found = {name: preflight.membership(session.node(name).remote) for name in session.site.nodes}
        assert bool(preflight.refusals(session.site, found)) is not is_marked


def test_a_record_follows_and_its_version_keeps_its_id():
    before = shop()
    after = plan.renumbered(before, f"{NEW}.53", CHANGES)
    assert running(after.version) == FOLLOWED
    assert after.version.id == before.version.id
    assert list(after.version.logins) == [f"{NEW}.11:5490"]
    assert list(after.permissions) == [f"address:{NEW}.53"]
    assert plan.renumbered(after, f"{NEW}.53", CHANGES) == after


def test_a_rollback_stays_in_the_new_network_and_a_second_move_follows():
    moved = plan.renumbered(shop(), f"{NEW}.53", CHANGES)
    assert running(approval.restored_record(shop(), moved).version) == FOLLOWED
    back = plan.renumbered(moved, f"{OLD}.53", {new: old for old, new in CHANGES.items()})
    assert back.version == shop().version


@pytest.mark.parametrize(("present", "expected"), [("", ""), (f"{OLD}.53", "10.0.4.53"), ("10.0.5.9", "10.0.5.9")])
def test_an_apps_default_address(present, expected):
    assert plan.default_address(present, ipaddress.IPv4Interface("10.0.4.11/22")) == expected


def test_the_cable_keeps_the_node_although_only_the_wifi_has_a_lease_in_the_new_network(monkeypatch):
    interfaces = {"eth0": f"{OLD}.11", "wlan0": f"{NEW}.99", "wg-rpiomega": f"{NEW}.11", "br-1": f"{NEW}.1"}
    entries = [{"device": device, "address": address, "prefix": 24} for device, address in interfaces.items()]
    monkeypatch.setattr(identity, "addresses", lambda board: entries)
    uplink = read_uplink(None, f"{OLD}.11", f"{NEW}.11/24")
    assert (uplink.interface, uplink.hiding) == ("eth0", [f"br-1 ({NEW}.0/24)"])
