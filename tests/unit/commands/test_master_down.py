"""A command that needs the master says how to replace it, if it is down."""

import pytest
from click.testing import CliRunner
from fake_node import FakeNode

from omega.cluster.membership import Membership, read_membership
from omega.cluster.services.service_list import ServiceList, list_swarm_services
from omega.cluster.services.service_states import is_swarm_manager
from rpiomega.commands import cli
from rpiomega.remote import reach
from rpiomega.remote.ssh import SshError

SITE = """\
rpiomega:
  cluster: omega
  backup: {bucket: home-backup}
  nodes:
    m: {address: 192.168.1.10, roles: [master, manager]}
    a: {address: 192.168.1.11, roles: [%s]}
"""
REPLACE = "rpiomega replace m --from FILE"


@pytest.fixture
def run(tmp_path, monkeypatch):
    """run(command, down=NODE, kind=KIND of its SshError, role=that of the node `a`) returns the command's result."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    (tmp_path / "compose.yaml").write_text("name: shop\nservices: {web: {image: nginx}}")
    FakeNode(
        {is_swarm_manager: True, list_swarm_services: ServiceList({}, {}), read_membership: Membership([])}
    ).install(monkeypatch)

    def invoke(command, down="m", kind="unreachable", role="manager"):
        def connect(board, _wait):
            if board.name == down:
                raise SshError(kind, "no route", "switch it on")

        monkeypatch.setattr(reach.BoardConnection, "connect", connect)
        (tmp_path / "site.sls").write_text(SITE % role)
        name, *arguments = command.split()
        return CliRunner().invoke(cli.main, [name, *arguments, "--site", str(tmp_path / "site.sls")])

    return invoke


@pytest.mark.parametrize("role", ["manager", "worker"])
@pytest.mark.parametrize(
    "command",
    [
        *("deploy compose.yaml", "update", "rm shop --yes", "restore app shop --yes"),
        *("apply", "apply a", "upgrade", "backup kit", "backup list m"),
    ],
)
def test_a_command_that_needs_the_master_names_its_replacement_once(run, command, role):
    done = run(command, role=role)
    assert (done.exit_code, done.stderr.count(REPLACE)) == (1, 1), done.output


@pytest.mark.parametrize("command", ["maintenance a", "rebalance"])
def test_a_command_for_any_manager_names_the_replacement_of_the_only_one(run, command):
    done = run(command, role="worker")
    assert (done.exit_code, done.stderr.count(REPLACE)) == (1, 1), done.output


@pytest.mark.parametrize(("down", "kind"), [("m", "auth"), ("a", "unreachable")])
def test_a_master_that_responds_is_not_to_be_replaced(run, down, kind):
    done = run(f"restore node {down} --yes" if down == "a" else "update", down, kind)
    assert (done.exit_code, "rpiomega replace" in done.output) == (1, False), done.output
