"""`replace` and `restore cluster` on fake nodes: secrets and data are restored before any state can recreate them."""

import contextlib
import time
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from fake_node import FakeNode

from omega.apps.model import built_images
from omega.backup import backup_kit
from omega.backup.backup_secrets import BackupKit, BackupSecrets
from omega.backup.jobs import read_backup_state
from omega.backup.master_restore import MasterFile
from omega.backup.status import BackupState
from omega.cluster.membership import Membership
from omega.cluster.services.service_states import wait_for_services
from omega.cluster.swarm.calls import (
    is_in_maintenance,
)
from omega.system import layout
from rpiomega.backup import restore_call as restore
from rpiomega.backup.archive import content, live
from rpiomega.backup.archive.encrypted import EncryptedArchive
from rpiomega.backup.backup_access import KeyRevocation
from rpiomega.errors import CallError, NodesFailed
from rpiomega.remote import reach
from rpiomega.remote.phases import run_phases
from rpiomega.remote.session import Session
from rpiomega.repair import new_board, recovery, restore_cluster
from rpiomega.repair import replace as run
from rpiomega.setup import apply, preflight
from rpiomega.site import Site

PREPARE = "rpiomega.modules,docker,firewall,backup.config"
CONSUL = f"{PREPARE},consul"
TOOLS = "rpiomega.modules,packages,b2"
KIT = {**dict.fromkeys(backup_kit.FIELDS, "text"), "nodes": ["m"]}
APPLY = run.Replacement._apply


class Cluster:
    """`events`: (node, operation) in order; the node is "*" for an operation on the cluster."""

    def __init__(self):
        self.events, self.restored, self.failed, self.not_saved, self.marker = [], {}, [], "", ""
        self.warnings = []
        self.skipped = []
        self.allowed = set()

    def of(self, name):
        return [operation for node, operation in self.events if node in (name, "*")]

    def record(self, operation, result=None):
        return lambda *_, **__: self.events.append(("*", operation)) or result

    def apply(self, node, arguments):
        highstate = "highstate" if arguments.get("exclude") else "highstate with build tools"
        self.events.append((node.remote.name, arguments.get("mods") or highstate))
        node.on_event({"event": "progress", "what": "an internal step"})
        changed = {"result": True, "changes": {"new": 1}, "comment": "an internal change"}
        return {"swarm.stack.shop": {"result": True, "warnings": self.warnings}, "docker.install": changed}

    def restore(self, _session, row, request):
        self.events.append((row.name, request.scope))
        self.skipped += request.skip
        self.allowed.update(request.allowed)
        if request.scope == self.not_saved:
            raise restore.BackupNotFound("no snapshot")
        left = self.failed if request.scope == "node" else []
        return {
            "snapshot": "",
            "actions": [],
            "left": [{"name": name, "why": "", "hint": "", "failed": True} for name in left],
        }


@pytest.fixture
def cluster(monkeypatch):
    cluster, blank = Cluster(), Membership(start=[])

    def connect(_pool, _site, node, *_, **__):
        return SimpleNamespace(name=node.name, connect=lambda wait: None)

    def bootstrap(_self, bulk):
        cluster.record("bootstrap")()
        bulk.run(lambda row: None, None)

    FakeNode(
        {
            "state.apply": cluster.apply,
            read_backup_state: lambda *_: BackupState(state={"restored": cluster.restored}),
            BackupKit: lambda _node, step: cluster.record(("kit", step.hash), True)(),
            BackupSecrets: SimpleNamespace(oldest={}, keys={}),
            wait_for_services: cluster.record("services", SimpleNamespace(services={})),
        }
    ).install(monkeypatch)
    monkeypatch.setattr(reach, "board", connect)
    monkeypatch.setattr(preflight, "membership", lambda _remote: blank)
    monkeypatch.setattr(new_board, "probe", lambda *_: new_board.NewBoard("", [], "", blank, cluster.marker))
    monkeypatch.setattr(restore, "run", cluster.restore)
    monkeypatch.setattr(recovery, "restore_moved_apps", lambda *_: [])
    monkeypatch.setattr(recovery, "data_of_other_nodes", lambda *_: ["moved_data"])
    monkeypatch.setattr(recovery, "allowed_paths", lambda *_: ["/etc/pihole"])
    monkeypatch.setattr(live, "write", cluster.record("secrets", 0))
    monkeypatch.setattr(KeyRevocation, "_run", cluster.record("b2_key"))
    monkeypatch.setattr(apply.Bootstrap, "run", bootstrap)
    monkeypatch.setattr(apply, "accept", lambda _session, bulk: bulk.run(lambda row: None, None))
    monkeypatch.setattr(run, "connect_manager", lambda _session, avoid: (avoid, FakeNode({is_in_maintenance: False})))
    for method in ("wait_offline", "revoke", "trust", "reconnect_minions", "apply", "finish"):
        monkeypatch.setattr(run.Replacement, f"_{method}", cluster.record(method))
    return cluster


@pytest.fixture
def session(tmp_path):
    with Session(log_dir=tmp_path, yes=True) as session:
        session.site = site()
        yield session


def site(managers=1, bucket="home-backup"):
    nodes = {name: {"name": name, "address": f"10.0.0.{number}"} for number, name in enumerate("mwx", 1)}
    for name in "mwx"[:managers]:
        nodes[name]["roles"] = ["master", "manager"] if name == "m" else ["manager"]
    return Site.model_validate({"cluster": "home", "nodes": nodes, "backup": {"bucket": bucket} if bucket else {}})


def replace(session, name, **options):
    run_phases(session, run.Replacement(session, run.ReplaceRequest(name, **options), []).phases(), confirm=True)


def restore_all(session, new_swarm=False, skip_failed=False, files=()):
    shared = recovery.Recovery(session, "", skip_failed=skip_failed)
    run_phases(
        session, restore_cluster.phases(shared, KeyRevocation(session, session.select()), files, new_swarm, force=False)
    )
    return shared


WORKER = ["wait_offline", "revoke", "b2_key", "trust", "bootstrap"]
MASTER = ["trust", "secrets", "b2_key", "bootstrap", "reconnect_minions"]
JOIN = ["apply", "services", TOOLS, "finish"]


@pytest.mark.parametrize(
    ("name", "options", "before_joining"),
    [
        ("w", {}, [*WORKER, PREPARE, "node"]),
        ("w", {"bucket": ""}, ["wait_offline", "revoke", "trust", "bootstrap"]),
        ("m", {}, [*MASTER, PREPARE, "node", CONSUL, "consul", "swarm"]),
        ("m", {"managers": 3}, [*MASTER, PREPARE, "node"]),
    ],
)
def test_a_replaced_node_joins_after_its_data_is_restored(cluster, session, name, options, before_joining):
    session.site = site(**options)
    replace(session, name)
    assert cluster.of(name) == before_joining + JOIN


def test_a_resumed_replacement_keeps_the_new_boards_keys_and_data(cluster, session):
    cluster.marker, cluster.restored = new_board.marker_text(session.site, "w", time.time()), {"run": "1"}
    replace(session, "w")
    assert cluster.of("w") == ["b2_key", "trust", "bootstrap", PREPARE, *JOIN]


def test_a_stolen_master_is_restored_without_salts_keys_and_then_rotates_the_other_secrets(
    cluster, session, monkeypatch
):
    session.site, written = site(managers=3), []
    monkeypatch.setattr(live, "write", lambda _node, files, resume: written.extend(files) or len(files))
    for method in ("evict", "rotate_consul", "rotate_swarm", "rotate_pull_password"):
        monkeypatch.setattr(run.Eviction, f"_{method}", cluster.record(method))
    files = [MasterFile(path, "file") for path in (content.PRIVATE_KEY, f"{content.MINION_KEYS}/m", content.CONSUL_CA)]
    run_phases(session, run.Replacement(session, run.ReplaceRequest("m", compromised=True), files).phases())
    assert [item.path for item in written] == [content.CONSUL_CA]
    assert cluster.of("m").count("bootstrap") == 2, "the other nodes get the new master key"
    rotations = ["rotate_consul", "rotate_swarm", "rotate_pull_password"]
    assert cluster.of("m")[-7:] == ["services", "evict", *rotations, TOOLS, "finish"]


def test_a_dry_run_of_replace_changes_nothing(cluster, session):
    session.dry_run = True
    replace(session, "w")
    assert cluster.of("w") == ["wait_offline"]


def test_a_master_without_a_backup_of_consul_starts_a_new_cluster(cluster, session):
    cluster.not_saved = "consul"
    replace(session, "m")
    assert cluster.of("m")[-5:] == ["consul", *JOIN]


def test_a_master_without_a_backup_of_the_swarm_needs_new_swarm(cluster, session):
    cluster.not_saved = "swarm"
    with pytest.raises(NodesFailed):
        replace(session, "m")
    assert "apply" not in cluster.of("m")
    replace(session, "m", new_swarm=True)
    assert cluster.of("m")[-5:] == ["new_swarm", *JOIN]


@pytest.mark.parametrize("swarm", ["swarm", "new_swarm"])
def test_a_cluster_is_restored_before_the_highstate(cluster, session, swarm):
    restore_all(session, new_swarm=swarm == "new_swarm")
    assert cluster.of("m") == [
        "secrets",
        "b2_key",
        "bootstrap",
        CONSUL,
        "node",
        "consul",
        swarm,
        "highstate",
        "services",
        TOOLS,
    ]
    assert cluster.of("w") == ["secrets", "b2_key", "bootstrap", PREPARE, "node", "highstate", "services", TOOLS]


def test_a_cluster_without_backups_gets_its_secrets_before_the_highstate(cluster, session):
    session.site = site(bucket="")
    restore_all(session)
    assert cluster.of("m") == ["secrets", "bootstrap", "highstate", "services", TOOLS]


@pytest.mark.parametrize(
    ("warning", "unbuilt"), [(built_images.MISSING.format(name="notes"), {"notes"}), ("another", set())]
)
def test_the_registry_starts_on_its_restored_folder_and_missing_images_are_reported(cluster, session, warning, unbuilt):
    cluster.warnings = [warning]
    shared = restore_all(session, files=[MasterFile(f"{layout.SECRETS}/{built_images.ENABLED}", "file")])
    registry = "rpiomega.modules,docker,firewall,registry"
    assert cluster.of("m")[-7:] == ["node", "consul", "swarm", registry, "highstate", "services", TOOLS]
    assert shared.unbuilt == unbuilt


def test_a_node_whose_volume_is_not_restored_joins_only_with_skip_failed(cluster, session):
    cluster.failed = ["volume db"]
    with pytest.raises(NodesFailed):
        restore_all(session)
    with pytest.raises(NodesFailed):
        replace(session, "w")
    assert not {"highstate", "apply"}.intersection(cluster.of("w"))
    assert len(restore_all(session, skip_failed=True).lost) == len(session.site.nodes)


def test_a_restore_that_b2_refuses_is_repeated_with_lent_access(cluster, session, monkeypatch):
    def restore_with_revoked_key(*arguments):
        if "lend" not in cluster.of("w"):
            raise CallError("denied", "Access Denied")
        return cluster.restore(*arguments)

    @contextlib.contextmanager
    def lend_access(_session, _row, denied):
        yield cluster.record("lend", denied)()
        cluster.record("end_loan")()

    monkeypatch.setattr(restore, "run", restore_with_revoked_key)
    monkeypatch.setattr(recovery, "lend_access", lend_access)
    replace(session, "w")
    assert cluster.of("w") == [*WORKER, PREPARE, "lend", "node", "end_loan", *JOIN]


@pytest.fixture(params=["replace", "restore cluster"])
def recover(request, cluster, session, monkeypatch, tmp_path):
    """recover(source) runs the action that restores the master from a kit or an archive."""
    archive = content.MasterArchive(session.site, 0, [])
    session.site_file = tmp_path / "missing.sls"
    monkeypatch.setattr(run.master_archive, "load", lambda *_, **_options: archive)
    monkeypatch.setattr(run.upload, "check_workstation", lambda _session: None)
    monkeypatch.setattr(run, "unresponsive_minions", lambda *_: [])
    monkeypatch.setattr(run.Replacement, "_apply", APPLY)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    if request.param == "replace":
        return lambda source: run.replace(session, run.ReplaceRequest("m", source=source))
    return lambda source: restore_cluster.restore_cluster(session, restore_cluster.ClusterRestoreRequest(source))


def test_the_services_are_back_before_the_build_tools_and_then_the_kit_counts_as_checked(cluster, recover):
    recover(KIT)
    events = [event for event in cluster.of("m") if event != "finish"]
    assert events[-4:] == ["highstate", "services", TOOLS, ("kit", backup_kit.digest(KIT))]


def test_an_archive_does_not_check_the_kit(cluster, recover):
    recover(Mock(spec=EncryptedArchive))
    assert not [event for event in cluster.of("m") if event[0] == "kit"]


def test_steps_and_changes_are_only_in_the_log(cluster, recover, capsys, tmp_path):
    recover(KIT)
    output, log = capsys.readouterr().out, (tmp_path / "m.log").read_text()
    assert "an internal" not in output and str(tmp_path) in output
    assert "an internal step" in log and "an internal change" in log


def test_a_new_card_is_told_which_system_locations_the_owner_has_allowed(cluster, session):
    replace(session, "w")
    assert cluster.allowed == {"/etc/pihole"}


def test_only_a_replacement_leaves_out_the_apps_of_other_nodes(cluster, session):
    restore_all(session)
    assert cluster.skipped == []
    replace(session, "w")
    assert cluster.skipped == ["moved_data"]
