"""`rpiomega reset`: its phases against a fake cluster, and the steps that delete files against a directory tree."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from fake_node import FakeNode

from omega.agent.board import Board
from omega.board import mark
from omega.board.hostname import edit_hosts
from omega.board.salt.keys import DeleteKey, read_minion_keys, wait_for_minions
from omega.cluster.membership import Membership, read_membership
from omega.cluster.reset import DeleteNodeData, Disconnect, Remains, RemoveSalt, SnapshotConsul, read_remains
from omega.cluster.services.service_states import is_swarm_manager
from omega.cluster.swarm.calls import (
    drop_entries,
    read_swarm_remains,
)
from omega.master.calls import (
    disable_minion,
    forget_node,
    leave_cluster,
    read_consul_remains,
)
from omega.system import layout, mounts, process
from omega.system.errors import Failure
from rpiomega.commands import cli
from rpiomega.errors import CallError
from rpiomega.migrate import export
from rpiomega.remote import reach
from rpiomega.remote.ssh import SshError

SITE = """\
rpiomega:
  cluster: omega
  nodes:
    m: {address: 192.168.1.10, roles: [master, manager]}
    w: {address: 192.168.1.11}
"""
FORGOTTEN = {"address": "", "state": "absent", "refused": "", "token": False, "policy": False, "secrets": False}
BLANK = Membership([])
SUCCESS = {"state": {"result": True, "comment": "done"}}
LOCAL_RESET = [Disconnect, "state.apply", RemoveSalt]


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    """A running cluster. `changes` lists (node, request), `boards` has the marks, `off` the unreachable nodes."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    site_file = tmp_path / "site.sls"
    site_file.write_text(SITE)
    entry = {"id": "x", "state": "ready", "role": "worker", "availability": "active", "recorded": True, "refused": ""}
    fake = FakeNode(
        {
            read_membership: lambda node, _: fake.boards[node.remote.name],
            read_remains: Remains({"/var/lib/docker": "volumes"}),
            read_minion_keys: {"w": {"accepted": "aa:bb"}},
            wait_for_minions: [],
            read_consul_remains: {**FORGOTTEN, "state": "alive"},
            is_swarm_manager: True,
            read_swarm_remains: {"published": "x", "entries": [entry], "data": {}},
        }
    ).install(monkeypatch)
    fake.changes, fake.off = [], set()
    fake.boards = {name: Membership([], name, "omega", "192.168.1.10", swarm=True) for name in ("m", "w", "old")}
    results = {
        **dict.fromkeys([SnapshotConsul, Disconnect, DeleteNodeData, RemoveSalt, DeleteKey]),
        **dict.fromkeys(["state.apply", "state.single"], SUCCESS),
        **dict.fromkeys([leave_cluster, disable_minion]),
        forget_node: [],
        drop_entries: ["x"],
    }
    for key, result in results.items():
        fake.answers[key] = lambda node, _, key=key, result=result: (
            fake.changes.append((node.remote.name, key)) or result
        )

    def connected(pool, site, name, *_):
        if name in fake.off:
            raise SshError("unreachable", "no route to host", "check the cable")
        return SimpleNamespace(name=name, at=name)

    monkeypatch.setattr(reach, "connected", connected)
    fake.reset = lambda *arguments: CliRunner().invoke(cli.main, ["reset", *arguments, "--site", str(site_file)])
    fake.on = lambda name: [key for node, key in fake.changes if node == name]
    return fake


def error(done):
    assert done.exit_code == 1, done.output
    return done.exception.__cause__


def test_a_node_leaves_gracefully_then_cleans_itself_without_the_master(cluster):
    done = cluster.reset("w", "--yes")
    assert done.exit_code == 0, done.output
    assert cluster.changes[0] == ("w", "state.single")
    assert cluster.changes[-4:] == [("m", DeleteKey), *(("w", key) for key in LOCAL_RESET)]
    assert cluster.options[-1]["local"]
    assert "/var/lib/docker" in done.output


def test_the_master_is_reset_last_and_the_loss_of_secrets_is_announced(cluster):
    preview = cluster.reset("--all", "--dry-run")
    assert (preview.exit_code, cluster.changes, "secrets and configs" in preview.output) == (0, [], True)
    assert cluster.reset("--all", "--yes").exit_code == 0
    assert cluster.changes[0] == ("m", SnapshotConsul)
    assert cluster.changes[-3:] == [("w", RemoveSalt), ("m", "state.apply"), ("m", RemoveSalt)]


def test_no_job_follows_the_removal_of_the_cached_agent(cluster):
    assert cluster.reset("--all", "--yes").exit_code == 0
    assert not cluster.dry_runs[-1]  # the job of RemoveSalt, not a later query


def test_data_is_deleted_only_on_request_and_before_the_mark(cluster):
    assert cluster.reset("--all", "--yes", "--delete-data").exit_code == 0
    assert cluster.on("m") == cluster.on("w") == [Disconnect, "state.apply", DeleteNodeData, RemoveSalt]


def test_a_failed_state_keeps_salt_on_all_boards(cluster):
    cluster.answers["state.apply"] = {"state": {"result": False, "comment": "dpkg is locked"}}
    assert list(error(cluster.reset("--all", "--yes")).errors) == ["w"]
    assert RemoveSalt not in cluster.on("m") + cluster.on("w")


def test_an_interrupted_reset_resumes(cluster):
    cluster.boards.update(w=BLANK, m=replace(cluster.boards["m"], master="", swarm=False))
    assert cluster.reset("--all", "--yes", "--delete-data").exit_code == 0
    assert cluster.changes == [("m", Disconnect), ("m", DeleteNodeData), ("m", RemoveSalt)]


def test_a_node_that_was_removed_is_reset_by_its_address(cluster):
    cluster.answers.update(
        {read_minion_keys: {"old": {}}, read_consul_remains: FORGOTTEN, read_swarm_remains: {"entries": []}}
    )
    done = cluster.reset("old", "--at", "192.168.1.12", "--yes")
    assert done.exit_code == 0, done.output
    assert cluster.changes == [("old", key) for key in LOCAL_RESET]
    assert cluster.reset("old", "--at", "192.168.1.300", "--yes").exit_code == 2


@pytest.mark.parametrize("master", ["off", "blank"])
def test_without_its_master_a_node_needs_force(cluster, master):
    if master == "off":
        cluster.off.add("m")
    cluster.answers[read_consul_remains] = CallError("no_salt", "Salt is not installed")
    assert (error(cluster.reset("w", "--yes")).kind, cluster.changes) == ("cluster", [])
    assert cluster.reset("w", "--yes", "--force").exit_code == 0
    assert cluster.changes == [("w", key) for key in LOCAL_RESET]


def test_an_unreachable_node_is_skipped_only_with_force_and_is_no_success(cluster):
    cluster.off.add("w")
    assert (list(error(cluster.reset("--all", "--yes")).errors), cluster.changes) == (["w"], [])
    assert error(cluster.reset("--all", "--yes", "--force")).kind == "unreachable"
    assert cluster.on("m")[-1] == RemoveSalt


@pytest.mark.parametrize("target", ["w", "--all"])
@pytest.mark.parametrize("other", [{"cluster": "other"}, {"node": "other"}])
def test_a_board_with_another_mark_is_refused_even_with_force(cluster, target, other):
    cluster.boards["w"] = replace(cluster.boards["w"], **other)
    assert (error(cluster.reset(target, "--yes", "--force")).errors["w"].kind, cluster.changes) == ("foreign", [])


def test_a_board_without_a_mark_is_never_changed(cluster):
    cluster.boards["w"] = BLANK
    assert cluster.reset("w", "--yes").exit_code == 0
    assert error(cluster.reset("w", "--yes", "--delete-data")).kind == "unmarked"
    assert cluster.changes == []


def test_the_master_of_other_nodes_is_refused(cluster):
    assert (error(cluster.reset("m", "--yes")).kind, cluster.sent) == ("master", [])


HOSTS = "127.0.0.1\tlocalhost\n127.0.1.1\tm\n10.0.0.5\tnas\n"
APP = f"{layout.APP_DATA}/bot"
DATA = ["/disk/volumes/db/_data/row", "/etc/rpiomega/secrets/backup/password", layout.POOL_IMAGE, f"{APP}/.state"]
KEPT = [
    "/disk/photos/1.jpg",
    "/etc/docker/daemon.json",
    "/etc/hosts",
    "/etc/salt/master.d/mine.conf",
    "/etc/ssh/sshd_config.d/10-rpiomega.conf",
    "/etc/systemd/system/salt-master.service",  # not written by rpiomega
    "/var/lib/rpiomega/network/guard.py",
]
REMOVED = [
    mark.PATH,
    mark.MINION,
    "/etc/rpiomega/secrets/consul/management.token",
    "/etc/salt/pki/master/master.pem",
    "/opt/rpiomega/salt.d/build/bin/python",
    "/srv/rpiomega/pillar/site.sls",
    "/var/lib/rpiomega/upgrade/swarm.tar",
]


@pytest.fixture
def board(tmp_path):
    board = Board(str(tmp_path))
    texts = {
        "/etc/docker/daemon.json": '{"data-root": "/disk"}',
        "/etc/hosts": edit_hosts(HOSTS, "m", "", {"w": "1.2.3.4"}),
    }
    for path in DATA + KEPT + REMOVED:
        file = Path(board.path(path))
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(texts.get(path, "text"))
    return board


def run(step, board):
    step.on(board).apply()
    step.verify()
    return sorted(f"/{path.relative_to(board.root)}" for path in Path(board.root).rglob("*") if path.is_file())


def test_removing_salt_keeps_data_and_access(board):
    assert run(RemoveSalt(), board) == sorted(DATA + KEPT)
    assert board.read("/etc/hosts") == HOSTS
    remains = read_remains(board)
    assert set(remains.data) == {"/disk", "/etc/rpiomega/secrets/backup", layout.POOL_IMAGE, APP}
    assert "/etc/ssh/sshd_config.d/10-rpiomega.conf" in remains.other


def test_deleting_data_keeps_other_files_on_dockers_disk(board):
    assert run(DeleteNodeData(), board) == sorted(KEPT + REMOVED)


def test_a_mounted_volume_is_never_emptied(board, monkeypatch):
    monkeypatch.setattr(mounts, "known", lambda: {"/": "ext4", board.path("/disk/volumes/db/_data"): "nfs4"})
    with pytest.raises(Failure):
        DeleteNodeData().on(board).apply()
    assert all(map(board.exists, DATA))


@pytest.mark.parametrize("point", ["/var/lib/rpiomega-registry", "/var/lib/rpiomega/backup/dumps"])
def test_a_reset_ends_before_its_states_could_empty_a_disk(board, monkeypatch, point):
    Path(board.path(point)).mkdir(parents=True, exist_ok=True)
    monkeypatch.setattr(mounts, "known", lambda: {board.path(point): "ext4"})
    with pytest.raises(Failure, match=point):
        Disconnect().on(board).check()


def test_a_formula_with_local_changes_counts_as_data(board):
    tree = Path(board.path("/srv/rpiomega/formula"))
    process.must(["git", "init", "--quiet", str(tree)], "")
    (tree / "mine.sls").touch()
    assert "/srv/rpiomega/formula/mine.sls" in run(RemoveSalt(), board)


def test_the_apps_are_exported_before_anything_changes(cluster, monkeypatch):
    cluster.answers[read_remains] = Remains(apps=["shop"])
    assert "rpiomega export shop" in cluster.reset("--all", "--dry-run").stdout

    monkeypatch.setattr("rpiomega.remote.session.Session.ask", lambda *_, default: True)
    monkeypatch.setattr("builtins.input", lambda _: "pi@nas:apps")
    monkeypatch.setattr(export, "export", lambda _, request: cluster.changes.append(("", request)))
    assert cluster.reset("--all", "--yes").exit_code == 0
    destination = export.Destination("apps/shop", "nas", "pi")
    assert cluster.changes[0] == ("", export.ExportRequest("shop", destination, leave_stopped=True))
