"""With one board dead, as after a failover, commands neither wait for it nor fail without need."""

import json
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from click.testing import CliRunner
from fake_node import FakeNode

from omega.apps.run.placement import NodeDetails
from omega.apps.run.replicas import AUTO, PoolState, ReplicaState, ReplicationError
from omega.backup.jobs import BackupFollowResult, BackupStart, BackupStartResult, follow_backup
from omega.cluster.services.service_list import ServiceList, list_swarm_services
from omega.cluster.services.service_states import is_swarm_manager
from omega.plans.deploy import CopyToStandby
from rpiomega.commands import cli
from rpiomega.remote import reach
from rpiomega.remote.ssh import SshError

SITE = """\
rpiomega:
  cluster: omega
  backup: {bucket: home-backup}
  nodes:
    m: {address: 192.168.1.10, roles: [master, manager]}
    a: {address: 192.168.1.11, roles: [manager]}
    b: {address: 192.168.1.12, roles: [manager]}
"""


@pytest.fixture
def run(tmp_path, monkeypatch):
    """run(command) returns its result while m does not answer, and the seconds for which it would have waited."""
    (tmp_path / "site.sls").write_text(SITE)
    waits = []

    def connect(board, wait):
        if board.name == "m":
            waits.append(wait)
            raise SshError("unreachable", "no route")

    def invoke(command, is_listed_as_down=True):
        answers = {
            is_swarm_manager: True,
            list_swarm_services: ServiceList({}, {"id": NodeDetails("192.168.1.10", is_listed_as_down, {})}),
            BackupStart: BackupStartResult(False, ""),
            follow_backup: BackupFollowResult({"started": 1, "ended": 2, "ok": True, "groups": []}, ""),
        }
        FakeNode(answers).install(monkeypatch)
        options = ["--site", str(tmp_path / "site.sls"), "--log-dir", str(tmp_path)]
        return CliRunner().invoke(cli.main, [*command.split(), *options]), sum(waits)

    monkeypatch.setattr(reach.BoardConnection, "connect", connect)
    return invoke


def test_backup_now_backs_up_the_other_nodes_and_names_the_dead_one(run):
    done, waited = run("backup now --json")
    report = json.loads(done.stdout)
    assert (done.exit_code, waited, sorted(report["results"]), report["skipped"]) == (0, 0, ["a", "b"], ["m"])
    assert "rpiomega backup now m" in done.stderr


def test_a_node_that_only_the_workstation_cannot_reach_fails_the_backup(run):
    done, waited = run("backup now", is_listed_as_down=False)
    assert (done.exit_code, waited) == (1, 60)


@pytest.mark.parametrize(
    "command", ["backup now m", "update", "rollback shop --yes", "restore app shop --yes", "try shop"]
)
def test_a_command_that_needs_the_dead_node_fails_at_once(run, command):
    done, waited = run(command)
    assert (done.exit_code, waited, "lists it as down" in done.stderr) == (1, 0, True), done.output


def test_only_a_dead_standby_excuses_the_missing_copy_of_a_deployment():
    cluster = Mock(site=SimpleNamespace(managers=["m", "a", "b"]))
    cluster.placement.is_down = lambda node: node == "m"
    cluster.call.side_effect = ReplicationError("refused", "no copy")
    cluster.query.return_value = PoolState(apps={"shop": ReplicaState(2, "a", "m")})
    CopyToStandby("shop", "a", AUTO).run(cluster)
    cluster.warn.assert_called_once()

    cluster.query.return_value = PoolState(apps={"shop": ReplicaState(2, "a", "b")})
    with pytest.raises(ReplicationError):
        CopyToStandby("shop", "a", AUTO).run(cluster)
