"""`rpiomega remove --compromised`: the order of the phases, resuming, the report, and the nodes' side of a rotation."""

import json
import re
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from click.testing import CliRunner
from fake_node import FakeNode, has_sent

from omega.apps.images.built_registry import delete_pull_password, renew_service_logins
from omega.apps.run.replicas import PoolState, ReplicaState
from omega.backup.master_restore import MasterFile
from omega.board.formula.site_files import SiteFiles
from omega.board.salt.eviction import BlockNode, WriteEviction, read_eviction
from omega.board.salt.keys import DeleteKey, RotateSessionKey
from omega.cluster.consul import discovery
from omega.cluster.membership import Membership, read_membership
from omega.cluster.secrets.store import Store
from omega.cluster.services.service_states import is_swarm_manager
from omega.cluster.swarm import removal
from omega.cluster.swarm.api import SwarmEntry, SwarmError
from omega.cluster.swarm.calls import (
    rotate_ca,
    rotate_worker_token,
)
from omega.cluster.swarm.record import SwarmMembership as Published
from omega.master.calls import (
    revoke_node,
    rotate_consul,
)
from omega.system import layout
from rpiomega.apps import replication
from rpiomega.backup import runs
from rpiomega.backup.backup_access import KeyRevocation
from rpiomega.commands import cli
from rpiomega.errors import CallError, NodeError
from rpiomega.remote import reach
from rpiomega.remote.cloud import driver
from rpiomega.remote.cloud.driver import CloudError, Instance
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import SshError
from rpiomega.repair import pull_password
from rpiomega.repair.replace import Replacement, ReplaceRequest
from rpiomega.site import load
from rpiomega.site.document import comment_out

STATES = Path(__file__).parents[3] / "salt"
SITE = """\
rpiomega:
  cluster: omega
  nodes:
    m: {address: 192.168.1.10, roles: [master, manager]}
    stolen:
      address: 192.168.1.11
      roles: [worker]
    # in the attic
    w: {address: 192.168.1.12}
  b2:
    credentials:
      stolen: photos.key
"""
EXPOSURE = {"manager": False, "services": ["db"], "seen": ["secret pw"], "others": ["config c"], "data": {"db": "v"}}
APPLIED = {"state": {"result": True, "comment": ""}}


@pytest.fixture
def site_file(tmp_path):
    path = tmp_path / "site.sls"
    path.write_text(SITE)
    return path


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    """A cluster that serves SITE. `changes` lists the requests that change something; `off` are unreachable nodes."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    fake = FakeNode({is_swarm_manager: True, "swarm.exposure": dict(EXPOSURE), "saltutil.refresh_pillar": True})
    fake.install(monkeypatch)
    fake.changes, fake.off, fake.served, fake.record = [], set(), SITE, None
    fake.results = {
        DeleteKey: None,
        RotateSessionKey: None,
        revoke_node: False,
        "swarm.evict": ["stolen (x)"],
        rotate_consul: None,
        rotate_worker_token: None,
        rotate_ca: None,
    }

    def apply_states(node, call):
        names = call["mods"].split(",")[1:]
        fake.changes.extend(f"{name} on {node.remote.name}" for name in names)
        # As on a worker of a cluster that has never built an image.
        return {} if set(names) <= {"registry", "names"} else APPLIED

    for key in fake.results:
        fake.answers[key] = lambda _node, _request, key=key: fake.changes.append(key) or fake.results[key]

    def membership(*_):
        has_sent(tmp_path / "site.sls", fake.served)
        return Membership(["m"], site=fake.served, accepted=["m", "w"])

    fake.answers |= {
        read_membership: membership,
        SiteFiles: lambda _, step: setattr(fake, "served", step.site),
        BlockNode: None,
        delete_pull_password: False,
        read_eviction: lambda *_: fake.record,
        WriteEviction: lambda _, step: setattr(fake, "record", step.from_json(step.to_json()).record),
        "state.apply": apply_states,
    }

    def connected(pool, site, name, *_):
        assert name != "stolen"
        if name in fake.off:
            raise SshError("unreachable", "no route to host", "")
        return SimpleNamespace(name=name)

    monkeypatch.setattr(reach, "connected", connected)
    return fake


def evict(site_file, *arguments, name="stolen"):
    return CliRunner().invoke(cli.main, ["remove", name, "--compromised", "--site", str(site_file), *arguments])


def without_nodes(changes):
    return [change.split(" on ")[0] if isinstance(change, str) else change for change in changes]


def test_new_secrets_are_created_only_after_the_node_has_lost_their_channels(cluster, site_file):
    done = evict(site_file, "--yes")
    assert done.exit_code == 0, done.output
    assert without_nodes(cluster.changes[2:]) == [
        *(revoke_node, "swarm.evict", *["firewall", "wireguard", "monitoring", "dashboard", "backup.server"] * 2),
        *(rotate_consul, "consul", "consul", rotate_worker_token),
    ]
    assert cluster.changes[:2] == [DeleteKey, RotateSessionKey]
    assert BlockNode("stolen") in cluster.sent
    assert (rotate_consul, {"rebuild": False}) in cluster.sent
    assert list(load(site_file).nodes) == ["m", "w"]
    assert cluster.served == site_file.read_text()
    for item in ("secret pw", "config c", "photos.key", "db: v"):
        assert item in done.output


@pytest.mark.parametrize("is_reachable", [True, False])
def test_the_master_is_backed_up_with_its_new_secrets(cluster, site_file, monkeypatch, is_reachable):
    def back_up(node, *_):
        cluster.changes.append(f"backup of {node.remote.name}")
        if not is_reachable:
            raise NodeError("the disk is missing")

    cluster.served = SITE.partition("  b2:")[0] + "  backup: {disk: /mnt/usb}\n"
    site_file.write_text(cluster.served)
    monkeypatch.setattr(KeyRevocation, "phases", lambda _: [])
    monkeypatch.setattr(runs, "run", back_up)
    done = evict(site_file, "--yes")
    assert done.exit_code == 0, done.output
    assert cluster.changes[-2:] == [rotate_worker_token, "backup of m"]
    assert ("rpiomega backup now" in done.output) != is_reachable


def test_the_password_for_built_images_is_replaced_once_the_node_gets_no_task(cluster, site_file, monkeypatch):
    cluster.answers[delete_pull_password] = lambda *_: cluster.changes.append("delete") or True
    cluster.answers[renew_service_logins] = lambda *_: cluster.changes.append("services")
    monkeypatch.setattr(pull_password, "renew_apps", lambda _: ["shop did not get it"])
    done = evict(site_file, "--yes")
    assert without_nodes(cluster.changes[-5:]) == [rotate_worker_token, "delete", "registry", "registry", "services"]
    assert done.exit_code == 1 and "shop did not get it" in done.output


def test_an_app_that_has_failed_over_is_not_reported_as_lost(cluster, site_file, monkeypatch):
    managers = "".join(f"    m{host}: {{address: 192.168.1.{host}, roles: [manager]}}\n" for host in (13, 14))
    site_file.write_text(SITE.replace("  b2:", managers + "  replication: {size: 1G}\n  b2:"))
    cluster.answers["swarm.exposure"]["data"] = {"diary_supervisor": "folder", "wiki_supervisor": "folder"}
    apps = {"diary": ReplicaState(primary="m", leased=True), "wiki": ReplicaState(primary="stolen")}
    monkeypatch.setattr(replication, "gather", lambda _: replication.Replicas({"m": PoolState(apps=apps)}))
    done = evict(site_file, "--yes")
    assert done.exit_code == 0, done.output
    assert "wiki_supervisor" in done.stdout
    assert "diary_supervisor" not in done.stdout


def test_a_cloud_nodes_name_is_free_only_once_its_instance_is_deleted(cluster, site_file, monkeypatch):
    entry = "cloud: {provider: aws, region: eu-central-1, type: t4g.small, lifetime: 8h}"
    cluster.served = SITE.replace("address: 192.168.1.11", entry).partition("  b2:")[0]
    site_file.write_text(cluster.served)
    instance, provider = Instance("aws", "eu-central-1", "stolen", "running", "i-1"), Mock()
    provider.list.side_effect = [CloudError("credentials", "expired"), [instance]]
    monkeypatch.setenv("RPIOMEGA_CACHE", str(site_file.parent))
    monkeypatch.setattr(driver, "load", lambda *_: provider)
    assert evict(site_file, "--yes").exit_code == 1
    assert rotate_worker_token in cluster.changes and BlockNode("stolen", blocked=False) not in cluster.sent
    assert evict(site_file, "--yes").exit_code == 0
    provider.delete.assert_called_once_with(instance)
    assert [step for step in cluster.sent if isinstance(step, BlockNode)][-1] == BlockNode("stolen", blocked=False)


@pytest.mark.parametrize("evidence", ["site", "swarm", "consul"])
def test_a_manager_or_consul_server_gets_both_authorities_replaced(cluster, site_file, evidence):
    cluster.answers["swarm.exposure"] = lambda _, call: {**EXPOSURE, "manager": call["manager"] or evidence == "swarm"}
    cluster.results[revoke_node] = evidence == "consul"
    if evidence == "site":
        cluster.served = SITE.replace("[worker]", "[manager]")
    assert evict(site_file, "--yes").exit_code == 0
    assert (rotate_consul, {"rebuild": True}) in cluster.sent
    assert cluster.changes[-1] == rotate_ca


@pytest.mark.parametrize("secret", ["local_ca", "dashboard", "registry"])
def test_each_state_that_installs_a_managers_rotated_secret_is_applied_on_all_nodes(cluster, site_file, secret):
    cluster.served = SITE.replace("[worker]", "[manager]")
    assert evict(site_file, "--yes").exit_code == 0
    paths = [path for path in STATES.rglob("*.sls") if f"rpiomega_secrets:{secret}:" in path.read_text()]
    names = {".".join(path.relative_to(STATES).with_suffix("").parts).removesuffix(".init") for path in paths}
    names.discard("registry.server")  # `registry` includes it
    after_the_rotation = cluster.changes[cluster.changes.index(rotate_consul) :]
    assert names and {f"{name} on {node}" for name in names for node in ("m", "w")} <= set(after_the_rotation)


@pytest.mark.parametrize(
    ("role", "monitor", "had"),
    [("worker", "m", [False, False]), ("worker", "stolen", [False, True]), ("manager", "m", [True, True])],
)
def test_who_had_the_dashboards_password_and_the_secrets_of_the_alerts(cluster, site_file, role, monitor, had):
    sections = "  ingress: {address: 192.168.1.20}\n  monitoring: {alerts: {ntfy: url}}\n"
    site_file.write_text(SITE.replace("[worker]", f"[{role}]") + sections)
    cluster.served = site_file.read_text().replace("{alerts:", f"{{node: {monitor}, alerts:")
    output = evict(site_file, "--yes").output.partition("secret pw")[2]
    assert [path in output for path in ("dashboard.password", "secrets/monitoring")] == had


DOMAIN = "  ingress: {address: 192.168.1.20, domain: example.org, acme: {provider: desec, email: a@example.org}}\n"


def stolen_masters_report(site_file, *names):
    session = Session()
    session.site = load(site_file)
    files = [MasterFile(f"{layout.SECRETS}/{name}", "file") for name in names]
    files += [MasterFile(f"{layout.SECRETS}/consul", "folder"), MasterFile("/etc/salt/minion.d/a.conf", "file")]
    report = Replacement(session, ReplaceRequest("m", compromised=True), files).eviction.report()
    return set(re.findall(rf"{layout.SECRETS}/([^\s,]+)", " ".join(report)))


def test_each_secret_of_a_stolen_master_is_named_unless_it_is_replaced(site_file):
    replaced = ["consul/ca-key.pem", "backup/recovery", "local-ca/key.pem", "evicted.w", ".lock"]
    others = ["acme/duckdns", "b2/unused.key", "future/token", "future.password"]
    assert stolen_masters_report(site_file, *replaced, *others) == {*others, "b2/photos.key"}


def test_the_dns_token_is_named_even_if_the_archive_is_older(site_file):
    site_file.write_text(SITE + DOMAIN)
    assert {"acme/desec", "certificates/example.org.pem"} <= stolen_masters_report(site_file)


def test_a_manager_had_the_domains_key_but_not_the_dns_token(cluster, site_file):
    cluster.served = SITE.replace("[worker]", "[manager]") + DOMAIN
    site_file.write_text(cluster.served)
    output = evict(site_file, "--yes").output
    assert "certificates/example.org.pem" in output
    assert "acme/desec" not in output


@pytest.mark.parametrize("function", [revoke_node, "swarm.evict", rotate_consul])
def test_a_resumed_eviction_rotates_and_reports_what_the_first_run_has_deleted(cluster, site_file, function):
    result, cluster.results[function] = cluster.results[function], CallError("killed", "killed")
    assert evict(site_file, "--yes").exit_code == 1
    assert RotateSessionKey in cluster.changes
    if "swarm.evict" in cluster.changes:
        cluster.answers["swarm.exposure"] = {}
    cluster.results[function], cluster.changes = result, []
    done = evict(site_file, "--yes")
    assert done.exit_code == 0, done.output
    assert {rotate_consul, "consul on w", rotate_worker_token} <= set(cluster.changes)
    assert "secret pw" in done.output
    assert "photos.key" in done.output
    # Consul may be split while the rotation is incomplete.
    assert (revoke_node in cluster.changes) == (function != rotate_consul)


def test_a_node_that_is_off_is_reported_and_delays_no_rotation(cluster, site_file):
    cluster.off.add("w")
    done = evict(site_file, "--yes")
    assert (done.exit_code, cluster.changes[-2:]) == (1, ["consul on m", rotate_worker_token])
    assert "secret pw" in done.output
    cluster.off.clear()
    assert evict(site_file, "--yes").exit_code == 0
    assert "consul on w" in cluster.changes


def test_a_dry_run_changes_nothing(cluster, site_file):
    assert (evict(site_file, "--dry-run").exit_code, cluster.changes, cluster.record) == (0, [], None)
    assert site_file.read_text() == SITE


def test_a_mistyped_name_is_not_reported_as_evicted(cluster, site_file):
    done = evict(site_file, "--yes", name="stolne")
    assert (done.exception.__cause__.kind, cluster.changes) == ("unknown", [])


def test_a_node_that_was_removed_earlier_is_treated_as_a_manager(cluster, site_file):
    cluster.served = SITE.replace("stolen", "other")
    site_file.write_text(cluster.served)
    assert evict(site_file, "--yes", "--force-dead").exit_code == 0
    assert (rotate_consul, {"rebuild": True}) in cluster.sent


def test_an_entry_that_shares_its_line_is_refused_with_that_line(cluster, site_file):
    site_file.write_text(json.dumps({"rpiomega": {"cluster": "omega", "nodes": NODES}}))
    done = evict(site_file, "--yes")
    assert (done.exit_code, cluster.changes) == (2, [])
    assert f"{site_file}:1" in done.output


def test_commenting_out_keeps_every_other_line():
    text = comment_out(SITE, [("rpiomega", "nodes", "stolen"), ("rpiomega", "nodes", "missing")])
    assert [line for line in text.splitlines() if line not in SITE.splitlines()] == [
        f"# {line}" for line in SITE.splitlines()[4:7]
    ]


def test_the_entries_of_a_compromised_node_are_found_by_exclusion():
    states = {"m": "ready", "w": "down", "w-before": "down", "w-clone": "ready", "stolen": "ready", "second": "ready"}
    nodes = [SwarmEntry(node_id, "w", "worker", "active", state) for node_id, state in states.items()]
    published = {"m": Published("m"), "w": Published("w", previous=("w-before", "w-clone")), "stolen": Published("m")}
    found = removal.untrusted_entries(nodes, published, ["m", "w"])
    assert [node.id for node in found] == ["w-clone", "stolen", "second"]


@pytest.fixture
def swarm(monkeypatch):
    """The engine and the store of the manager `m`. The entry `stolen` has taken the hostname of the worker `w`."""
    entries = [
        SwarmEntry("m", "m", "manager", "active", "ready", "192.168.1.10"),
        SwarmEntry("stolen", "w", "worker", "active", "ready", "192.168.1.11", labels={"rpiomega.volume.lost": "here"}),
        SwarmEntry("w", "w", "worker", "active", "ready", "192.168.1.12", labels={"rpiomega.volume.kept": "here"}),
    ]
    engine, store = Mock(), Mock(node="m")
    engine.nodes = lambda: list(entries)
    engine.local.return_value.node_id = "m"
    engine.listed.return_value = engine.services.return_value = []
    store.snapshot.return_value.published = published = {"m": Published("m"), "w": Published("w")}
    monkeypatch.setattr(removal, "remove", lambda _engine, node, force: entries.remove(node))
    monkeypatch.setattr(removal, "_delete_keys", lambda *_: None)
    return SimpleNamespace(engine=engine, store=store, entries=entries, published=published)


ADDRESSES = {"m": "192.168.1.10", "w": "192.168.1.12"}


@pytest.mark.parametrize("key", [{}, {"w": Published("outdated")}])
def test_a_remaining_node_without_its_key_keeps_its_entry_but_the_compromised_node_does_not(swarm, key):
    del swarm.published["w"]
    swarm.published.update(key)
    assert removal.exposure(swarm.engine, swarm.store, ADDRESSES, manager=False)["labels"] == ["rpiomega.volume.lost"]
    with pytest.raises(SwarmError, match="rpiomega apply w") as caught:
        removal.evict(swarm.engine, swarm.store, "stolen", ADDRESSES)
    assert (caught.value.kind, [node.id for node in swarm.entries]) == ("refused", ["m", "w"])
    swarm.published["w"] = Published("w")
    assert removal.evict(swarm.engine, swarm.store, "stolen", ADDRESSES) == []


def test_the_hostname_and_address_of_a_node_with_a_known_entry_protect_no_other_entry(swarm):
    swarm.entries.append(SwarmEntry("forged", "w", "worker", "active", "ready", ADDRESSES["w"]))
    removal.evict(swarm.engine, swarm.store, "stolen", ADDRESSES)
    assert [node.id for node in swarm.entries] == ["m", "w"]


def test_a_node_that_has_never_joined_does_not_block_an_eviction(swarm):
    del swarm.published["w"], swarm.entries[2]
    removal.evict(swarm.engine, swarm.store, "stolen", ADDRESSES)
    assert [node.id for node in swarm.entries] == ["m"]


NODES = {"m": {"address": "192.168.1.10", "roles": ["master", "manager"]}, "stolen": {"address": "192.168.1.11"}}


def test_an_agent_accepts_only_the_successors_of_its_secrets(tmp_path):
    store, site = Store(tmp_path / "secrets"), {"cluster": "omega", "nodes": NODES}

    def configure(name):
        secrets = store.consul_for(site, "m")
        (tmp_path / name / "tls").mkdir(parents=True)
        (tmp_path / name / "tls/ca.pem").write_text(secrets["ca"])
        (tmp_path / name / "consul.json").write_text(json.dumps({"encrypt": secrets["gossip_key"]}))
        return str(tmp_path / name), {**secrets, **store.consul_management(site)}

    first_dir, first = configure("first")
    store.revoke_consul_secrets(rebuild=False)
    second_dir, second = configure("second")
    assert [name for name in first if first[name] != second[name]] == ["gossip_key"]
    assert [discovery.revocation(path, second) for path in (first_dir, second_dir)] == [discovery.GOSSIP_KEY, ""]
    assert not discovery.cluster_mismatch(first_dir, second)
    assert discovery.cluster_mismatch(second_dir, first), "an old copy of the master must not bring the key back"

    store.revoke_consul_secrets(rebuild=True)
    store.revoke_consul_secrets(rebuild=False)
    _, third = configure("third")
    assert [name for name in first if first[name] == third[name]] == []
    assert {discovery.revocation(path, third) for path in (first_dir, second_dir)} == {discovery.CLUSTER}
